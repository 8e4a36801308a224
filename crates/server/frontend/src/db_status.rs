//! The state of `member/snap/db`, shared between the thread that refreshes it and the metrics.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use quoin_cluster::wall_clock::now_ms;
use quoin_store::View;

/// The freshness of `member/snap/db`, as reported in the metrics.
#[derive(Debug, Default)]
pub struct DbStatus {
    /// The applied index stored in the file, or `u64::MAX` if the file is not a copy of the store.
    pub index: AtomicU64,
    /// When the file was last known to be current, in milliseconds since the epoch.
    pub current_at_ms: AtomicU64,
    /// Whether the file is a placeholder instead of a copy of the store.
    pub is_placeholder: AtomicBool,
}

impl DbStatus {
    /// Returns how long `member/snap/db`, the copy of the store in etcd's format, has been behind
    /// `view`, or zero if it is current.
    pub(crate) fn age(&self, view: &View) -> Duration {
        if self.index.load(Relaxed) == view.applied().index {
            return Duration::ZERO;
        }
        Duration::from_millis(now_ms().saturating_sub(self.current_at_ms.load(Relaxed)))
    }

    /// Returns true if `member/snap/db` is only a placeholder instead of a copy of the store.
    pub fn is_placeholder(&self) -> bool {
        self.is_placeholder.load(Relaxed)
    }
}
