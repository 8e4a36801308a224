//! Hashes, logs and times the compactions that the node applies.

use std::sync::atomic::Ordering;
use std::time::{SystemTime, UNIX_EPOCH};

use quoin_store::{CompactionHash, View};

use super::ConsensusThread;
use crate::hashes::{AppliedCompaction, store_bytes};

impl ConsensusThread {
    /// Hashes an applied compaction, if the hash is needed.
    pub(super) fn handle_compaction(&mut self, hash: CompactionHash) {
        if !self.is_replaying {
            self.deps.member.database_barrier.add_compaction(&hash);
        }
        let view = self.node.store().view();
        // Garbage collection continues for both compactions, so the earlier one has no end of its
        // own.
        self.log_unhashed(&view);

        let bytes = store_bytes(&view);
        if self.deps.hashes.should_compute(bytes) {
            self.deps.hashes.compute(hash, bytes);
        } else {
            self.unhashed = Some(AppliedCompaction::new(&hash));
            // The garbage of a store with few keys is gone before this event.
            self.note_compaction(&view);
        }
    }

    fn log_unhashed(&mut self, view: &View) {
        if let Some(compaction) = self.unhashed.take() {
            compaction.log_end(None, store_bytes(view));
        }
    }

    /// Records the end of a compaction once the view has no garbage left to collect.
    pub(super) fn note_compaction(&mut self, view: &View) {
        if view.has_garbage() {
            return;
        }
        self.log_unhashed(view);

        let Some(started_at) = self.compacted_at.take() else { return };
        let metrics = &self.deps.member.metrics.store;
        metrics.compaction.observe(started_at.elapsed());
        metrics.compacted_at_s.store(seconds_since_epoch(), Ordering::Relaxed);
    }
}

fn seconds_since_epoch() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}
