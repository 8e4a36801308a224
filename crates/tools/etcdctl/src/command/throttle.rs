//! Retries requests that hit a rate limit or overload, for commands that must not stop halfway.
//!
//! `too many requests` means that the request had no effect, so even a write is safe to retry.

use std::sync::Once;
use std::time::Duration;

use bytes::Bytes;
use quoin_api::error::Error as EtcdError;
use quoin_api::etcdserverpb::{RangeRequest, RangeResponse, TxnRequest, TxnResponse};
use quoin_cli::output;
use quoin_client::{Client, Error};

use super::scan::ClusterStore;
use crate::target;

const BACKOFF_MIN: Duration = Duration::from_millis(25);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// The maximum number of retries per request, about ten minutes in total.
const RETRIES_MAX: u32 = 600;

/// A client that retries throttled requests.
#[derive(Debug)]
pub(super) struct Throttled(pub(super) Client);

impl ClusterStore for Throttled {
    async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Error> {
        retry(|| self.0.range(request.clone())).await
    }

    async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Error> {
        retry(|| self.0.txn(request.clone())).await
    }

    async fn deletions(&self, key: Bytes, until: i64) -> Result<Vec<i64>, Error> {
        self.0.deletions(key, until).await
    }

    async fn has_lease(&self, id: i64) -> Result<bool, Error> {
        retry(|| self.0.has_lease(id)).await
    }
}

/// Retries a request with exponential backoff while the server responds with `too many requests`.
pub(super) async fn retry<T, F>(request: impl Fn() -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    static WARNING: Once = Once::new();
    let mut backoff = BACKOFF_MIN;
    for _ in 0..RETRIES_MAX {
        match request().await {
            Err(Error::Server(EtcdError::TooManyRequests)) => {}
            result => return result,
        }
        WARNING.call_once(|| {
            output::eprint(&target::aim(
                "Warning: the server reports too many requests; continuing more slowly. See \
                 `etcdctl limit list`.\n",
            ));
        });
        tokio::time::sleep(backoff).await;
        backoff = (backoff * 2).min(BACKOFF_MAX);
    }
    request().await
}
