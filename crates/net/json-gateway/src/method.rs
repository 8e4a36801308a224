//! Resolves the HTTP routes of the RPC table to message descriptors.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use prost_reflect::{DescriptorPool, MessageDescriptor};
use quoin_api::SERVICES;
use quoin_api::rpc::{Rpc, Streaming};

/// A gRPC method that the gateway exposes.
#[derive(Debug)]
pub struct GatewayMethod {
    rpc: Rpc,
    pub(crate) request: MessageDescriptor,
    pub(crate) response: MessageDescriptor,
}

static METHODS: LazyLock<BTreeMap<&'static str, GatewayMethod>> = LazyLock::new(|| {
    let pool = DescriptorPool::decode(SERVICES).expect("the generated descriptor set is valid");
    let mut methods = BTreeMap::new();
    for rpc in Rpc::ALL {
        for route in rpc.http_routes() {
            let service = pool.get_service_by_name(rpc.service());
            let method = service.and_then(|it| it.methods().find(|it| it.name() == rpc.name()));
            let method = method.expect("every routed RPC has a descriptor");
            methods.insert(
                *route,
                GatewayMethod { rpc, request: method.input(), response: method.output() },
            );
        }
    }
    methods
});

impl GatewayMethod {
    /// Returns the method for `path`, which must be percent-decoded and normalized.
    pub fn at(path: &[u8]) -> Option<&'static Self> {
        METHODS.get(std::str::from_utf8(path).ok()?)
    }

    /// Returns every gateway path with its method.
    pub fn all() -> impl Iterator<Item = (String, &'static Self)> {
        METHODS.iter().map(|(path, method)| ((*path).to_owned(), method))
    }

    /// Returns the method's gRPC path, such as `/etcdserverpb.KV/Range`.
    pub fn grpc_path(&self) -> &'static str {
        self.rpc.path()
    }

    /// Returns the method's streaming mode.
    pub fn streaming(&self) -> Streaming {
        self.rpc.streaming()
    }
}
