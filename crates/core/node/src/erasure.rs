//! Erases the compacted values from a running member's store and WAL, for a defragmentation.
//!
//! Checkpoints follow each other until the store has [replaced every segment](Erasure). The last
//! one lets the WAL release its sealed segments.

use quoin_raft::Index;
use quoin_store::{Erasure, ErasureStep};

use crate::log_work::{FinishedErasure, RequestedErasure};
use crate::{ClientWaiters, Node};

impl<C: ClientWaiters> Node<C> {
    /// Makes the WAL start a new segment with its next entry.
    pub fn seal_log(&mut self) {
        self.seals_log = true;
    }

    /// Starts an erasure, whose end a turn reports in [`LogWork::erased`](crate::LogWork). The WAL
    /// keeps the entries after `log_limit`.
    pub fn erase(&mut self, log_limit: Index) {
        self.erasure = Some(RequestedErasure { log_limit, store: None });
    }

    /// Advances the erasure, if there is one. Returns whether it needs a checkpoint now.
    pub(crate) fn step_erasure(&mut self) -> bool {
        let Some(requested) = &mut self.erasure else { return false };
        let has_begun = requested.store.is_some();
        if self.checkpoints.is_busy(&self.store) || (!has_begun && self.store.has_garbage()) {
            return false;
        }

        let erasure = requested.store.get_or_insert_with(|| Erasure::begin(&self.store));
        let has_failed = has_begun && self.checkpoints.has_failed();
        let step = if has_failed { ErasureStep::Stuck } else { erasure.step(&self.store) };
        if step == ErasureStep::Checkpoint {
            return true;
        }
        if self.checkpoints.has_unlogged() {
            return false;
        }

        let release = self.checkpoints.logged().min(requested.log_limit);
        self.erased = Some(FinishedErasure { is_complete: step == ErasureStep::Done, release });
        self.erasure = None;
        false
    }
}
