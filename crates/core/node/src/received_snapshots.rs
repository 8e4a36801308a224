//! Tracks snapshots received from the leader until the WAL records them or Raft rejects them.
//!
//! Invariants:
//! - Raft accepts or rejects each snapshot in the turn after it arrives. The log work then adopts
//!   or discards its files, so no files leak.
//! - No checkpoint based on an installed snapshot is written until the WAL durably records that
//!   snapshot.

use quoin_raft::{EntryId, Index, SnapshotMeta};
use quoin_store::{ReceivedId, Store};

/// Received snapshots that are not yet fully installed or discarded.
#[derive(Debug, Default)]
pub(crate) struct ReceivedSnapshots {
    /// Snapshots that Raft has not yet accepted or rejected.
    undecided: Vec<(SnapshotMeta, Store)>,
    /// Sequence number of the log work that records the last installed snapshot, until that work is
    /// durable.
    installing: Option<u64>,
}

impl ReceivedSnapshots {
    /// Registers a snapshot whose files are durable in the data directory.
    pub(crate) fn push(&mut self, meta: SnapshotMeta, store: Store) {
        self.undecided.push((meta, store));
    }

    /// Returns the store of the snapshot that Raft accepted. `work` is the sequence number of the
    /// log work that records it.
    pub(crate) fn install(&mut self, id: EntryId, work: u64) -> Store {
        let arrived = self.undecided.iter().position(|(meta, _)| meta.id() == id);
        let arrived = arrived.expect("Raft restores only a snapshot that was received");
        self.installing = Some(work);
        self.undecided.remove(arrived).1
    }

    /// Removes and returns the snapshots that Raft did not accept, because they were stale or not
    /// meant for this member.
    pub(crate) fn take_rejected(&mut self) -> impl Iterator<Item = ReceivedId> + '_ {
        self.undecided.drain(..).map(|(meta, _)| received_id(&meta))
    }

    /// Records that all log work up to sequence number `work` is durable.
    pub(crate) fn persisted(&mut self, work: u64) {
        if self.installing.is_some_and(|installing| installing <= work) {
            self.installing = None;
        }
    }

    /// Returns true until the WAL durably records the last installed snapshot.
    pub(crate) fn is_installing(&self) -> bool {
        self.installing.is_some()
    }
}

/// Returns the ID under which the files of the snapshot `meta` are stored.
pub(crate) fn received_id(meta: &SnapshotMeta) -> ReceivedId {
    let Index(index) = meta.index;
    ReceivedId { index, term: meta.term.0 }
}
