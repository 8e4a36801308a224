//! The calls of `quoinpb.Inspect`. etcd and gRPC proxies answer them with `Unimplemented`.

use bytes::Bytes;
use quoin_api::quoinpb::{UsageRequest, UsageResponse, WatchedRequest, WatchedResponse};
use quoin_api::rpc::Rpc;

use crate::call::Method;
use crate::{Client, Error};

impl Client {
    /// Counts keys and bytes by directory; one page.
    pub async fn usage(&self, request: UsageRequest) -> Result<UsageResponse, Error> {
        let method = Method::of(Rpc::Usage);
        self.unary(&self.pool, method, request).await
    }

    /// Asks the member behind `endpoint` which ranges below a prefix have the most watchers.
    pub async fn watched(&self, endpoint: &str, prefix: Bytes) -> Result<WatchedResponse, Error> {
        let method = Method::of(Rpc::Watched);
        let pool = self.pool_of(endpoint)?;
        self.unary(&pool, method, WatchedRequest { prefix }).await
    }
}
