//! States that a leader sent: from their arrival until the log names them or they are refused.
//!
//! Invariants:
//! - Consensus decides about each in the turn after it arrived. The log then adopts its files or
//!   discards them, so none is left over.
//! - While the log does not name the installed state durably, nothing may be written that builds on
//!   it.

use quoin_raft::{EntryId, Index, SnapshotMeta};
use quoin_store::{ReceivedId, Store};

/// The states that have arrived.
#[derive(Debug, Default)]
pub(crate) struct ReceivedSnapshots {
    /// Consensus has not decided about them.
    undecided: Vec<(SnapshotMeta, Store)>,
    /// The work for the log that names the state that was installed last, until it is durable.
    installing: Option<u64>,
}

impl ReceivedSnapshots {
    /// Takes a state that is durable in the data-dir.
    pub(crate) fn push(&mut self, meta: SnapshotMeta, store: Store) {
        self.undecided.push((meta, store));
    }

    /// Takes out the state that consensus restored with the work of this number.
    pub(crate) fn install(&mut self, id: EntryId, work: u64) -> Store {
        let arrived = self.undecided.iter().position(|(meta, _)| meta.id() == id);
        let arrived = arrived.expect("consensus restores only a snapshot that arrived");
        self.installing = Some(work);
        self.undecided.remove(arrived).1
    }

    /// Gives up the states that consensus did not take by now: they were out of date, or not for
    /// this member.
    pub(crate) fn refuse_rest(&mut self) -> impl Iterator<Item = ReceivedId> + '_ {
        self.undecided.drain(..).map(|(meta, _)| received_id(&meta))
    }

    /// The log is durable up to the work of this number.
    pub(crate) fn persisted(&mut self, work: u64) {
        self.installing.take_if(|installing| *installing <= work);
    }

    /// Whether the log does not name the present state's origin yet.
    pub(crate) fn is_installing(&self) -> bool {
        self.installing.is_some()
    }
}

/// The name of the state that a snapshot message announced.
pub(crate) fn received_id(meta: &SnapshotMeta) -> ReceivedId {
    let Index(index) = meta.index;
    ReceivedId { index, term: meta.term.0 }
}
