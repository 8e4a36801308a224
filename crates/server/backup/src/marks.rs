//! Marks give the log its times: entries have none, so the member is looked at again and again.

use std::collections::VecDeque;

use crate::clock::Timestamp;

/// Marks in one queue: 800 KiB, or about an hour of writes at full resolution.
pub(crate) const MARKS_MAX: usize = 16_384;

/// What was known about the state after one entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Mark {
    pub(crate) index: u64,
    /// The state has at least this revision.
    pub(crate) revision: i64,
    /// The hash by which members compare this state, if the server tells it.
    pub(crate) state_hash: Option<u64>,
    /// The state has no write that was sent after this time.
    pub(crate) seen: Timestamp,
    /// The state has every write that the cluster acknowledged before this time.
    pub(crate) complete: Timestamp,
}

/// A bounded queue of marks, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Marks(pub(crate) VecDeque<Mark>);

impl Marks {
    pub(crate) fn push(&mut self, mark: Mark) {
        if let Some(last) = self.0.back_mut().filter(|last| last.index == mark.index) {
            last.complete = last.complete.max(mark.complete);
            last.revision = last.revision.max(mark.revision);
            return;
        }
        if self.0.len() >= MARKS_MAX {
            // The store has been down for long. Times get coarser; no entry is lost by this.
            self.0 = self.0.iter().step_by(2).copied().collect();
        }
        self.0.push_back(mark);
    }
}
