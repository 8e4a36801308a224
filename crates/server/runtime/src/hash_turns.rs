//! Hashes that are asked for: clients and other members compare the data of members by them.
//!
//! Each reads everything that is stored, so few are computed at once, off the threads that serve
//! connections. Those of recent compactions are kept, and cost nothing (`hashes`).

use std::sync::Arc;
use std::time::{Duration, Instant};

use quoin_api::error::Error;
use quoin_metrics::Histogram;
use quoin_store::{HashKv, View};
use tokio::sync::Semaphore;

use crate::member::Member;

/// Hashes that are computed at once in this process.
const HASHES_AT_ONCE: usize = 2;
/// How long whoever asks may wait for others' hashes.
const HASH_WAIT_MAX: Duration = Duration::from_secs(30);

static HASHING: Semaphore = Semaphore::const_new(HASHES_AT_ONCE);

impl Member {
    /// Returns the hash of the changes up to a revision, 0 for the newest, and a view in which they
    /// are.
    ///
    /// # Errors
    /// If the revision is gone or has not come yet, or too many hashes are asked for.
    pub async fn hash_kv(&self, revision: i64) -> Result<(HashKv, Arc<View>), Error> {
        if let Some(hash) = self.hashes.find(revision) {
            return Ok((hash, self.view()));
        }
        let histogram = &self.metrics.store.hash_revision;
        hash_in_turn(&HASHING, || self.view(), revision, histogram).await
    }

    /// Returns the hash of everything that is stored.
    ///
    /// # Errors
    /// If too many hashes are asked for.
    pub async fn hash(&self) -> Result<(HashKv, Arc<View>), Error> {
        hash_in_turn(&HASHING, || self.view(), 0, &self.metrics.store.hash).await
    }
}

/// Hashes the changes up to a revision when it is its turn. Returns also the view that was hashed,
/// which whoever waits does not hold.
async fn hash_in_turn(
    turns: &'static Semaphore,
    view: impl FnOnce() -> Arc<View>,
    revision: i64,
    histogram: &Histogram,
) -> Result<(HashKv, Arc<View>), Error> {
    let turn = tokio::time::timeout(HASH_WAIT_MAX, turns.acquire()).await;
    let turn = turn.map_err(|_| Error::TooManyRequests)?.map_err(|_| Error::Stopped)?;
    let (view, began) = (view(), Instant::now());
    let hashed = Arc::clone(&view);
    let hash = tokio::task::spawn_blocking(move || {
        // It goes on if nobody waits for it any more.
        let _turn = turn;
        hashed.hash_kv(revision)
    });
    let hash = hash.await.map_err(|_| Error::Stopped)??;
    histogram.observe(began.elapsed());
    Ok((hash, view))
}

#[cfg(test)]
mod tests {
    use quoin_store::Store;

    use super::*;

    /// Each of any number of clients had everything that is stored read for it at the same time.
    #[test]
    fn hashes_are_computed_in_turn() {
        static TURNS: Semaphore = Semaphore::const_new(1);
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().start_paused(true).build().unwrap();
        runtime.block_on(async {
            let (histogram, view) = (Histogram::plain(1, 2), Arc::new(Store::new().view()));
            let other = TURNS.acquire().await.unwrap();
            let unseen = || unreachable!("whoever waits holds no view");
            let refused = hash_in_turn(&TURNS, unseen, 0, &histogram).await.unwrap_err();
            assert_eq!(refused, Error::TooManyRequests);
            drop(other);
            let (found, hashed) =
                hash_in_turn(&TURNS, || Arc::clone(&view), 0, &histogram).await.unwrap();
            assert_eq!((found, hashed.revision()), (view.hash_kv(0).unwrap(), 1));
            assert_eq!(TURNS.available_permits(), 1);
        });
    }
}
