//! The state of `member/snap/db`, shared between the thread that updates it and the metrics.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use quoin_cluster::wall_clock::now_ms;
use quoin_store::View;

/// The file is late once it is this much older than `--snap-db-max-age`.
const LATE: Duration = Duration::from_secs(60);

/// The freshness of `member/snap/db`, as reported in the metrics.
#[derive(Debug, Default)]
pub struct DbStatus {
    /// When the file was last known to be current, in milliseconds since the epoch.
    pub current_at_ms: AtomicU64,
    max_age: Duration,
    /// One more than the file's last entry, or 0 if the file is not a copy of the store.
    next_index: AtomicU64,
    is_placeholder: AtomicBool,
    is_withheld: AtomicBool,
}

impl DbStatus {
    /// Returns the status of a member that starts now, with `--snap-db-max-age`.
    #[must_use]
    pub fn new(max_age: Duration) -> Self {
        Self { current_at_ms: now_ms().into(), max_age, ..Self::default() }
    }

    /// Records the last entry of the file, if it is a copy of the store. A file that `is_withheld`
    /// is a placeholder on purpose.
    pub fn set_file(&self, index: Option<u64>, is_placeholder: bool, is_withheld: bool) {
        self.next_index.store(index.map_or(0, |index| index.saturating_add(1)), Relaxed);
        self.is_placeholder.store(is_placeholder, Relaxed);
        self.is_withheld.store(is_withheld, Relaxed);
    }

    /// Returns how long the file has been behind `view`, or zero if it is current.
    pub(crate) fn age(&self, view: &View) -> Duration {
        if self.next_index.load(Relaxed) > view.applied().index {
            return Duration::ZERO;
        }
        Duration::from_millis(now_ms().saturating_sub(self.current_at_ms.load(Relaxed)))
    }

    /// Returns true if the file should have caught up with `view` long ago.
    pub(crate) fn is_late(&self, view: &View) -> bool {
        !self.is_withheld.load(Relaxed) && self.age(view) > self.max_age.saturating_add(LATE)
    }

    /// Returns true if the file is only a placeholder instead of a copy of the store.
    pub fn is_placeholder(&self) -> bool {
        self.is_placeholder.load(Relaxed)
    }
}
