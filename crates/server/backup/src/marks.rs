//! The queue of [marks](crate), which map log indexes to wall-clock times.
//!
//! Invariants:
//! - Consecutive marks have different indexes.
//! - A queue holds at most [`MARKS_MAX`] marks.
//!
//! A member takes a linearizable read five times per second for its marks. On a slow disk, their
//! times are uncertain by about four syncs. With syncs of over a second, a restore needs a revision
//! or another member's timeline.

use std::collections::VecDeque;

use crate::clock::Timestamp;

/// Maximum number of marks in a queue: 800 KiB, or about an hour of writes at full resolution.
pub(crate) const MARKS_MAX: usize = 16_384;

/// An observation of the member's state after the entry at `index`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Mark {
    pub(crate) index: u64,
    /// A lower bound for the state's revision.
    pub(crate) revision: i64,
    /// The state hash that members use for corruption checks, if the server reports it.
    pub(crate) state_hash: Option<u64>,
    /// The state contains no write that was sent after this time.
    pub(crate) seen: Timestamp,
    /// The state contains every write that the cluster acknowledged before this time.
    pub(crate) complete: Timestamp,
}

/// A bounded queue of marks, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Marks(pub(crate) VecDeque<Mark>);

impl Marks {
    /// Appends `mark`, or merges it into the last mark if both have the same index.
    pub(crate) fn push(&mut self, mark: Mark) {
        if let Some(last) = self.0.back_mut().filter(|last| last.index == mark.index) {
            last.complete = last.complete.max(mark.complete);
            last.revision = last.revision.max(mark.revision);
            return;
        }

        if self.0.len() >= MARKS_MAX {
            // The queue fills during a long object store outage. Dropping every other mark lowers
            // the time resolution but loses no entries.
            self.0 = self.0.iter().step_by(2).copied().collect();
        }
        self.0.push_back(mark);
    }
}
