//! Computes hashes on request, for clients and members that compare the members' data.
//!
//! Each hash reads the whole store, so only a few run at once, and off the network threads. The
//! hashes of recent compactions are cached (`hashes`).

use std::sync::Arc;
use std::time::{Duration, Instant};

use quoin_api::error::Error;
use quoin_metrics::Histogram;
use quoin_store::{HashKv, View};
use tokio::sync::Semaphore;

use crate::member::NodeHandle;

/// Maximum number of concurrent hash computations in this process.
const CONCURRENT_HASHES_MAX: usize = 2;
/// How long a request may wait for a permit to hash.
const HASH_WAIT_MAX: Duration = Duration::from_secs(30);

static HASHING: Semaphore = Semaphore::const_new(CONCURRENT_HASHES_MAX);

impl NodeHandle {
    /// Returns the hash of the key history up to `revision` (0 for the latest), and a view that
    /// contains that revision.
    ///
    /// # Errors
    /// Fails if the revision is compacted or in the future, or if no permit becomes free in time.
    pub async fn hash_kv(&self, revision: i64) -> Result<(HashKv, Arc<View>), Error> {
        if let Some(hash) = self.hashes.find(revision) {
            return Ok((hash, self.view()));
        }
        let histogram = &self.metrics.store.hash_revision;
        hash_with_permit(&HASHING, || self.view(), revision, histogram).await
    }

    /// Returns the hash of the v3 keys and their history, and the view that was hashed.
    ///
    /// # Errors
    /// Fails if no permit becomes free in time.
    pub async fn hash(&self) -> Result<(HashKv, Arc<View>), Error> {
        hash_with_permit(&HASHING, || self.view(), 0, &self.metrics.store.hash).await
    }
}

/// Waits for a permit, then hashes the history up to `revision` and returns the hashed view too.
/// The view is loaded only after the wait, so that waiting requests do not pin old views.
async fn hash_with_permit(
    permits: &'static Semaphore,
    view: impl FnOnce() -> Arc<View>,
    revision: i64,
    histogram: &Histogram,
) -> Result<(HashKv, Arc<View>), Error> {
    let permit = tokio::time::timeout(HASH_WAIT_MAX, permits.acquire()).await;
    let permit = permit.map_err(|_| Error::TooManyRequests)?.map_err(|_| Error::Stopped)?;

    let view = view();
    let started_at = Instant::now();
    let hashed = Arc::clone(&view);
    let hash = tokio::task::spawn_blocking(move || {
        // The task owns the permit because it keeps running if the caller is canceled.
        let _permit = permit;
        hashed.hash_kv(revision)
    });
    let hash = hash.await.map_err(|_| Error::Stopped)??;

    histogram.observe(started_at.elapsed());
    Ok((hash, view))
}

#[cfg(test)]
mod tests {
    use quoin_store::Store;

    use super::*;

    /// Without a limit, any number of clients could each trigger a concurrent scan of the store.
    #[test]
    fn hash_concurrency_is_limited() {
        static PERMITS: Semaphore = Semaphore::const_new(1);
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().start_paused(true).build().unwrap();
        runtime.block_on(async {
            let (histogram, view) = (Histogram::plain(1, 2), Arc::new(Store::new().view()));
            let other = PERMITS.acquire().await.unwrap();
            let unseen = || unreachable!("a waiting request does not load a view");
            let error = hash_with_permit(&PERMITS, unseen, 0, &histogram).await.unwrap_err();
            assert_eq!(error, Error::TooManyRequests);
            drop(other);
            let (found, hashed) =
                hash_with_permit(&PERMITS, || Arc::clone(&view), 0, &histogram).await.unwrap();
            assert_eq!((found, hashed.revision()), (view.hash_kv(0).unwrap(), 1));
            assert_eq!(PERMITS.available_permits(), 1);
        });
    }
}
