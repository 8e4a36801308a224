//! Lets a thread wait until the log has every entry of a view, before it stores that view.
//!
//! A view can be ahead of the local log; see `node::unsynced`. Load the view first, and then wait.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// A caller that times out starts over with a newer view, so this must cover two slow syncs.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// The progress of the log thread, and how far it must get to cover the published view. Both are
/// `ready` numbers of `LogWork`.
#[derive(Debug, Default)]
pub struct LogBarrier {
    durable: AtomicU64,
    needed: AtomicU64,
}

impl LogBarrier {
    /// Blocks until the log has the entries of every view that was loaded before this call. Returns
    /// false if the disk is too slow for that, or if `may_wait` does.
    pub(crate) fn wait_while(&self, may_wait: impl Fn() -> bool) -> bool {
        let needed = self.needed.load(Ordering::Acquire);
        let started_at = Instant::now();
        while self.durable() < needed {
            let is_over = started_at.elapsed() >= WAIT_MAX || !may_wait();
            if is_over || !quoin_critical_task::sleep(POLL_INTERVAL) {
                return false;
            }
        }
        true
    }

    /// Waits until the log has the entries of every view that was loaded before this call.
    pub async fn passed(&self) {
        let needed = self.needed.load(Ordering::Acquire);
        while self.durable() < needed {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Records the work that the next view needs. Call this before publishing that view.
    pub(crate) fn set_needed(&self, ready: u64) {
        self.needed.store(ready, Ordering::Release);
    }

    pub(crate) fn durable(&self) -> u64 {
        self.durable.load(Ordering::Acquire)
    }

    pub(crate) fn set_durable(&self, ready: u64) {
        self.durable.store(ready, Ordering::Release);
    }
}
