//! RPCs of quoin's `quoinpb.Inspect` service. etcd and gRPC proxies return `Unimplemented`.

use bytes::Bytes;
use quoin_api::quoinpb::{UsageRequest, UsageResponse, WatchedRequest, WatchedResponse};
use quoin_api::rpc::Rpc;

use crate::call::Method;
use crate::{Client, Error};

impl Client {
    /// Returns one page of key counts and sizes, grouped by directory.
    pub async fn usage(&self, request: UsageRequest) -> Result<UsageResponse, Error> {
        let method = Method::of(Rpc::Usage);
        self.unary(&self.pool, method, request).await
    }

    /// Returns the key ranges under `prefix` that have the most watchers on the member at
    /// `endpoint`.
    pub async fn watched(&self, endpoint: &str, prefix: Bytes) -> Result<WatchedResponse, Error> {
        let method = Method::of(Rpc::Watched);
        let pool = self.pool_of(endpoint)?;
        self.unary(&pool, method, WatchedRequest { prefix }).await
    }
}
