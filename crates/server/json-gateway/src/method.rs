//! Resolves the HTTP routes of the RPC table to message descriptors.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use prost_reflect::{DescriptorPool, MessageDescriptor};
use quoin_api::SERVICES;
use quoin_api::rpc::{Rpc, Streaming};

/// A call that has a path.
#[derive(Debug)]
pub struct Method {
    rpc: Rpc,
    pub(crate) request: MessageDescriptor,
    pub(crate) response: MessageDescriptor,
}

static METHODS: LazyLock<BTreeMap<&'static str, Method>> = LazyLock::new(|| {
    let pool = DescriptorPool::decode(SERVICES).expect("the generator writes what can be read");
    let mut methods = BTreeMap::new();
    for rpc in Rpc::ALL {
        for route in rpc.http_routes() {
            let service = pool.get_service_by_name(rpc.service());
            let method = service.and_then(|it| it.methods().find(|it| it.name() == rpc.name()));
            let method = method.expect("every routed RPC has a descriptor");
            methods
                .insert(*route, Method { rpc, request: method.input(), response: method.output() });
        }
    }
    methods
});

impl Method {
    /// Returns the call at a path that is decoded and clean.
    pub fn at(path: &[u8]) -> Option<&'static Self> {
        METHODS.get(std::str::from_utf8(path).ok()?)
    }

    /// Every path, and the call there.
    pub fn all() -> impl Iterator<Item = (String, &'static Self)> {
        METHODS.iter().map(|(path, method)| ((*path).to_owned(), method))
    }

    /// Returns the path that the call has in gRPC.
    pub fn grpc_path(&self) -> &'static str {
        self.rpc.path()
    }

    /// Returns who may send more than one message.
    pub fn streaming(&self) -> Streaming {
        self.rpc.streaming()
    }
}
