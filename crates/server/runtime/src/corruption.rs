//! Handles corruption detected at run time: by a read, by the periodic scrub, or through the
//! leader, which knows what this member has acknowledged.
//!
//! If the cluster can spare the member, it writes a corruption marker and restarts, and is then
//! rebuilt from its peers. Otherwise it keeps running: it never serves corrupt data, and all other
//! data stays available.
//!
//! See `quoin_node::life` for that decision, and `quoin_datadir::rebuild` for the rebuild.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use quoin_datadir::{DataDir, rebuild};
use quoin_log as log;
use quoin_store::CheckpointId;
use quoin_vfs::FileSystem;

use crate::Changes;
use crate::halt::{Halted, halt, restart_member};

/// The member's shared corruption state: the corruption found, and the progress of a rebuild.
#[derive(Clone, Debug, Default)]
pub struct CorruptionState(Arc<CorruptionStateInner>);

#[derive(Debug, Default)]
struct CorruptionStateInner {
    found: Mutex<Option<Finding>>,
    reports: AtomicU64,
    /// The newest checkpoint that is known to have existed.
    checkpoint: Mutex<Option<CheckpointId>>,
    is_leaving: AtomicBool,
    was_rebuilt: AtomicBool,
    changes: Changes,
}

#[derive(Debug)]
struct Finding {
    kind: FindingKind,
    reason: String,
}

/// The kinds of corruption, from least to most severe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FindingKind {
    /// A file is corrupt, and the next checkpoint may replace it from memory.
    Repairable,
    /// A read needed corrupt data, or a new checkpoint did not help.
    DataLost,
}

impl CorruptionState {
    /// Returns a description of the corruption found, with its file and position.
    pub fn found(&self) -> Option<String> {
        self.0.found.lock().as_ref().map(|found| found.reason.clone())
    }

    /// Like [`Self::found`], but only if the member cannot repair the corruption by itself.
    pub fn unrepairable(&self) -> Option<String> {
        let finding = self.0.found.lock();
        let found = finding.as_ref().filter(|found| found.kind > FindingKind::Repairable);
        found.map(|found| found.reason.clone())
    }

    /// Sets whether this member is preparing to discard its data for a rebuild. While set, other
    /// members must not count on it.
    pub fn set_leaving(&self, is_leaving: bool) {
        self.0.is_leaving.store(is_leaving, Ordering::Release);
    }

    /// Records that this member's data was rebuilt from its peers.
    pub(crate) fn set_rebuilt(&self) {
        self.0.was_rebuilt.store(true, Ordering::Release);
        self.0.changes.record();
    }

    /// Returns the count of the changes of the finding, and of completed rebuilds.
    pub fn changes(&self) -> &Changes {
        &self.0.changes
    }

    /// Returns whether this member was rebuilt during this run, or earlier with its alarm possibly
    /// still raised.
    pub fn was_rebuilt(&self) -> bool {
        self.0.was_rebuilt.load(Ordering::Acquire)
    }

    /// Returns whether this member is preparing to discard its data for a rebuild.
    pub(crate) fn is_leaving(&self) -> bool {
        self.0.is_leaving.load(Ordering::Acquire)
    }

    /// Records that checkpoint `id` exists. From now on, the scrub requires it or a newer one.
    pub(crate) fn expect_checkpoint(&self, id: CheckpointId) {
        *self.0.checkpoint.lock() = Some(id);
    }

    /// Returns the newest checkpoint known to have existed, so that the scrub notices if it is
    /// missing.
    pub(crate) fn expected_checkpoint(&self) -> Option<CheckpointId> {
        *self.0.checkpoint.lock()
    }

    /// Returns how often corruption has been reported.
    pub(crate) fn reports(&self) -> u64 {
        self.0.reports.load(Ordering::Acquire)
    }

    /// Records a corruption. The first reason of the most severe kind is kept.
    pub fn report(&self, kind: FindingKind, reason: String) {
        let mut finding = self.0.found.lock();
        self.0.reports.fetch_add(1, Ordering::Release);
        if finding.as_ref().is_none_or(|found| found.kind < kind) {
            *finding = Some(Finding { kind, reason });
            self.0.changes.record();
        }
    }

    /// Forgets corrupt files after a clean scrub that started when there were `reports` reports.
    ///
    /// A later report keeps the finding.
    pub(crate) fn clear_repaired(&self, reports: u64) {
        let mut finding = self.0.found.lock();
        if self.reports() == reports && finding.take().is_some() {
            self.0.changes.record();
        }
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
    // The new run would create the directory again, or start on the one that has replaced it.
    if let Some(path) = dir.moved(fs) {
        return halt("failed to restart the process", &format!("{path:?} was moved"));
    }
    restart_member(&format!("rebuild it from its peers; its data is corrupt: {reason}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clean_scrub_clears_only_the_findings_before_its_start() {
        let state = CorruptionState::default();
        state.report(FindingKind::Repairable, "index".to_owned());
        assert_eq!((state.found(), state.unrepairable()), (Some("index".to_owned()), None));

        let before_read = state.reports();
        state.report(FindingKind::DataLost, "record".to_owned());
        state.clear_repaired(before_read);
        assert_eq!(state.unrepairable().as_deref(), Some("record"));
        state.clear_repaired(state.reports());
        assert_eq!(state.found(), None);
    }
}
