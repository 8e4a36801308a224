//! Resolves the HTTP routes of the RPC table to messages.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use quoin_api::rpc::{Rpc, Streaming};

use crate::schema::{self, MessageSchema};

/// A gRPC method that the gateway exposes.
#[derive(Debug)]
pub struct GatewayMethod {
    rpc: Rpc,
    pub(crate) request: &'static MessageSchema,
    pub(crate) response: &'static MessageSchema,
}

static METHODS: LazyLock<BTreeMap<&'static str, GatewayMethod>> = LazyLock::new(|| {
    let mut methods = BTreeMap::new();
    for rpc in Rpc::ALL {
        for route in rpc.http_routes() {
            let method = schema::METHODS.iter().find(|(path, ..)| *path == rpc.path());
            let &(_, request, response) = method.expect("every routed RPC has a schema");
            methods.insert(*route, GatewayMethod { rpc, request, response });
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
