//! Lets the WAL record of a checkpoint wait until `member/snap/db` has the checkpoint's entries.
//!
//! The node has installed the checkpoint by then, so no write waits for this. The barrier also
//! keeps the views from before recent compactions for the file.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quoin_datadir::budget::{Pressure, SpaceGauge};
use quoin_datadir::etcd_db::WaitingRecord;
use quoin_store::CompactionHash;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Each view keeps obsolete files on disk. Without it, the file only needs a larger update.
const COMPACTIONS_MAX: usize = 4;

/// The progress of `member/snap/db`.
#[derive(Debug, Default)]
pub struct DatabaseBarrier {
    /// The file's last entry, or `u64::MAX` if nothing should wait for it.
    copied: AtomicU64,
    /// The number of checkpoints that have started to wait.
    checkpoints: AtomicU64,
    is_stopping: AtomicBool,
    compactions: Mutex<Vec<CompactionHash>>,
}

impl DatabaseBarrier {
    /// Records the file's last entry, or that nothing should wait for the file.
    pub fn set_copied(&self, index: Option<u64>) {
        self.copied.store(index.unwrap_or(u64::MAX), Relaxed);
    }

    /// Takes the compactions since the last call, oldest first.
    pub fn take_compactions(&self) -> Vec<CompactionHash> {
        std::mem::take(&mut self.compactions.lock())
    }

    pub(crate) fn add_compaction(&self, compaction: &CompactionHash) {
        let mut compactions = self.compactions.lock();
        if compactions.len() < COMPACTIONS_MAX {
            compactions.push(compaction.clone());
        }
    }

    /// Cancels all waits. The file is updated once more after the log has closed.
    pub(crate) fn stop(&self) {
        self.is_stopping.store(true, Relaxed);
    }

    /// Blocks until the checkpoint at `index` should be recorded.
    pub(crate) fn wait(&self, index: u64, space: &SpaceGauge) {
        let number = self.checkpoints.fetch_add(1, Relaxed) + 1;
        let started_at = Instant::now();
        let record = || WaitingRecord {
            index,
            copied: self.copied.load(Relaxed),
            waited_ms: u64::try_from(started_at.elapsed().as_millis()).unwrap_or(u64::MAX),
            newer_checkpoints: self.checkpoints.load(Relaxed) - number,
            is_urgent: self.is_stopping.load(Relaxed) || space.pressure() != Pressure::Ample,
        };
        while !record().is_due() && quoin_critical_task::sleep(POLL_INTERVAL) {}
    }
}
