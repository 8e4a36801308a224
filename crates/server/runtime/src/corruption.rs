//! Handles corruption detected at run time: by a read, by the periodic scrub, or through the
//! leader, which knows what this member has acknowledged.
//!
//! If the cluster can spare the member, it writes a corruption marker and restarts, and is then
//! rebuilt from its peers. Otherwise it keeps running: it never serves corrupt data, and all other
//! data stays available.
//!
//! See `quoin_cluster::rebuild` for that decision and `quoin_datadir::rebuild` for the
//! rebuild.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use quoin_datadir::{DataDir, rebuild};
use quoin_log as log;
use quoin_store::CheckpointId;
use quoin_vfs::FileSystem;

use crate::halt::{Halted, halt, restart_member};

/// The member's shared corruption state: the first corruption found, and the progress of a rebuild.
#[derive(Clone, Debug, Default)]
pub struct CorruptionState(Arc<CorruptionStateInner>);

#[derive(Debug, Default)]
struct CorruptionStateInner {
    first: Mutex<Option<String>>,
    reports: AtomicU64,
    /// The newest checkpoint that is known to have existed.
    checkpoint: Mutex<Option<CheckpointId>>,
    is_leaving: AtomicBool,
    was_rebuilt: AtomicBool,
}

impl CorruptionState {
    /// Returns a description of the first corruption found, with its file and position.
    pub fn found(&self) -> Option<String> {
        self.0.first.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Sets whether this member is preparing to discard its data for a rebuild. While set, other
    /// members must not count on it.
    pub fn set_leaving(&self, is_leaving: bool) {
        self.0.is_leaving.store(is_leaving, Ordering::Release);
    }

    /// Records that this member's data was rebuilt from its peers.
    pub(crate) fn set_rebuilt(&self) {
        self.0.was_rebuilt.store(true, Ordering::Release);
    }

    /// Returns whether this member was rebuilt during this run, or earlier with its alarm possibly
    /// still raised.
    pub fn was_rebuilt(&self) -> bool {
        self.0.was_rebuilt.load(Ordering::Acquire)
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.0.is_leaving.load(Ordering::Acquire)
    }

    /// Records that checkpoint `id` exists. From now on, the scrub requires it or a newer one.
    pub(crate) fn expect_checkpoint(&self, id: CheckpointId) {
        *self.0.checkpoint.lock().unwrap_or_else(PoisonError::into_inner) = Some(id);
    }

    pub(crate) fn expected_checkpoint(&self) -> Option<CheckpointId> {
        *self.0.checkpoint.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns how often corruption has been reported.
    pub(crate) fn reports(&self) -> u64 {
        self.0.reports.load(Ordering::Acquire)
    }

    /// Records a corruption. Only the first reason is kept.
    pub fn report(&self, reason: String) {
        self.0.reports.fetch_add(1, Ordering::Release);
        self.0.first.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert(reason);
    }
}

/// Writes the corruption marker and re-executes the program. The process ID is unchanged, so a
/// supervisor sees only a pause.
pub fn restart_for_rebuild(fs: &dyn FileSystem, dir: &DataDir, reason: &str) -> Halted {
    log::error!("found corruption; restarting to rebuild this member from its peers",
        "error" => reason.to_owned());
    if let Err(error) = rebuild::mark_corrupt(fs, dir, reason) {
        return halt("failed to write the corruption marker", &error.to_string());
    }
    restart_member(&format!("rebuild it from its peers; its data is corrupt: {reason}"))
}
