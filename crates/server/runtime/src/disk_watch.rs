//! Lets other threads see how long the log thread waits for the disk.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The log thread's current write, and its last sync.
#[derive(Debug, Default)]
pub struct DiskWatch {
    started_at: Mutex<Option<Instant>>,
    last_sync_ms: AtomicU64,
    has_peers: AtomicBool,
}

impl DiskWatch {
    /// Returns the duration of the write in progress or of the last sync, whichever is longer.
    pub fn waited(&self) -> Duration {
        self.current().max(Duration::from_millis(self.last_sync_ms.load(Ordering::Relaxed)))
    }

    /// Records that the write in progress has been synced.
    pub(crate) fn synced(&self) {
        self.last_sync_ms.store(self.current().as_millis() as u64, Ordering::Relaxed);
    }

    /// Starts to time a second sync. The first may have been a no-op, so it counts only if slow.
    pub(crate) fn restart(&self) {
        self.last_sync_ms.fetch_max(self.current().as_millis() as u64, Ordering::Relaxed);
        self.start();
    }

    /// Returns how long the WAL write in progress has taken, or zero if there is none.
    fn current(&self) -> Duration {
        self.started_at.lock().map_or(Duration::ZERO, |at| at.elapsed())
    }

    /// Starts to time a WAL write, so that other threads can detect a stalled disk.
    pub(crate) fn start(&self) {
        *self.started_at.lock() = Some(Instant::now());
    }

    /// Records that no WAL write is in progress.
    pub(crate) fn finish(&self) {
        *self.started_at.lock() = None;
    }

    /// Returns whether other members count on this disk, so that it is tested while it is idle.
    pub(crate) fn has_peers(&self) -> bool {
        self.has_peers.load(Ordering::Relaxed)
    }

    /// Sets whether the cluster has other members. Only then does the log thread test an idle disk.
    pub(crate) fn set_has_peers(&self, has_peers: bool) {
        self.has_peers.store(has_peers, Ordering::Relaxed);
    }
}
