//! Applies the older entries of a long log straight from the WAL, at startup.
//!
//! Raft holds its log in memory, so it starts with only the newest entries, and counts the older
//! ones as applied and compacted. The node's first turns apply those, one batch per turn. They
//! request a checkpoint whenever the unflushed records grow too large, so memory does not depend on
//! the length of the log.
//!
//! Invariants:
//! - Only committed entries are applied this way.
//! - Until they are all applied, Raft is ahead of the store. It gets no input, and its output stays
//!   queued.

use std::sync::Arc;

use quoin_vfs::FileSystem;
use quoin_wal::LoggedEntries;

use crate::node::Node;
use crate::older_entries::OlderEntries;
use crate::{ClientWaiters, NodeFatal, Turn};

/// Maximum bytes of committed entries that Raft starts with.
pub const RESTORED_BYTES_MAX: usize = 8 << 20;

impl<C: ClientWaiters> Node<C> {
    /// Returns true while the node applies entries straight from the WAL.
    ///
    /// Meanwhile, the environment may only run turns and report checkpoints. It should report each
    /// checkpoint before the next turn, or the applied records accumulate in memory.
    #[must_use]
    pub fn is_reading_log(&self) -> bool {
        self.older_entries.is_some()
    }

    /// Makes the first turns apply `entries`, which lead from the store to Raft's first entry.
    pub(crate) fn start_reading_log(&mut self, fs: &Arc<dyn FileSystem>, entries: LoggedEntries) {
        let reached = entries.last().map_or(self.applied(), |last| last.index);
        assert_eq!(reached, self.raft.last_compacted().index, "the entries close the gap");

        if !entries.is_empty() {
            self.older_entries = Some(OlderEntries::new(Arc::clone(fs), entries));
        }
    }

    /// Reads the next batch of entries from the WAL, and applies it.
    pub(crate) fn replay_turn(&mut self, turn: &mut Turn<C>) {
        turn.idle = false;
        let entries = self.older_entries.as_mut().expect("entries remain");
        let batch = match entries.take_batch() {
            Ok(batch) => batch,
            Err(error) => {
                turn.fatal = Some(NodeFatal::Apply(error.to_string()));
                return;
            }
        };
        if entries.is_empty() {
            self.older_entries = None;
        }

        // No request is waiting, so free the records of the last checkpoint all at once.
        self.store.continue_install(usize::MAX);
        self.unapplied.extend(batch);
        self.apply_turn(usize::MAX, || true, turn);
        // Raft does not have these entries, so it cannot retain them for followers.
        self.retention.clear();
    }
}
