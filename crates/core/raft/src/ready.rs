//! The `Ready` type, which is the contract between the core and its driver.
//!
//! The driver may take the next [`Ready`] before the previous one is written. Several writes can be
//! in flight as long as they stay in order, and messages that do not depend on storage are sent
//! immediately.

use crate::message::Message;
use crate::status::Role;
use crate::types::{Entry, HardState, Index, NodeId, RaftSnapshot};
use crate::witness::WitnessRequest;

/// The index at which a read may be served.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadState {
    /// Once this index is applied locally, the state reflects everything committed before the read
    /// was requested.
    pub index: Index,
    /// The context of the request.
    pub context: bytes::Bytes,
}

/// The current leader and this node's role. This state is not persisted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SoftState {
    /// The known leader, or `NodeId::NONE`.
    pub leader: NodeId,
    /// This node's role.
    pub role: Role,
}

/// One batch of work for the driver.
///
/// The driver must write batches in order. Within a batch, the order is snapshot, entries, hard
/// state. A crash may preserve any prefix of that sequence.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ready {
    /// The sequence number of this batch, starting at 1. Pass it to
    /// [`Raft::persisted`](crate::Raft::persisted) once the writes are durable.
    pub number: u64,
    /// The hard state, if it has changed. Write it after `entries`.
    pub hard_state: Option<HardState>,
    /// Entries to append to storage, after `snapshot` if there is one. An entry whose index is
    /// already in storage replaces that entry *and all later ones*.
    pub entries: Vec<Entry>,
    /// A snapshot that replaces the whole stored log and the state machine.
    ///
    /// Before installing it, apply or discard the `committed` entries of earlier batches. Call
    /// [`Raft::persisted`](crate::Raft::persisted) for this batch only after both the log *and* the
    /// state machine have durably installed it. That call also sets the applied index. No further
    /// `committed` entries are delivered until then.
    pub snapshot: Option<RaftSnapshot>,
    /// Whether the write must be synced before it is acknowledged.
    ///
    /// If false, only the commit index changed, and it did not pass a membership change. The driver
    /// must still write the hard state before any later batch, but need not sync it. Committing a
    /// membership change needs a sync, because a node that forgot the commit could wait for the
    /// vote of a removed node.
    pub must_sync: bool,
    /// Whether the driver must write and sync something, even if the batch has nothing to store.
    pub is_probe: bool,
    /// Messages that may be sent immediately: a leader's appends and heartbeats, heartbeat
    /// responses and forwarded requests. The driver should preserve their order per receiver.
    ///
    /// A [`Body::Snapshot`](crate::Body::Snapshot) has no data. The driver adds it, for the
    /// same or a later index, and must report the result with
    /// [`Raft::report_snapshot`](crate::Raft::report_snapshot).
    pub messages: Vec<Message>,
    /// Messages that may be sent only after the writes of *this and all earlier batches* are
    /// durable: vote requests, votes and append responses.
    pub messages_after_sync: Vec<Message>,
    /// Requests for the witness, which may be sent immediately. Report each outcome with
    /// [`Raft::step_witness`](crate::Raft::step_witness).
    pub witness: Vec<WitnessRequest>,
    /// Entries to apply, in order and exactly once. Report progress with
    /// [`Raft::set_applied`](crate::Raft::set_applied).
    ///
    /// They are committed, but only membership changes are sure to be durable on this node. The
    /// driver must not store the effects of an entry beyond
    /// [`Raft::durable_index`](crate::Raft::durable_index), or a crash could leave the state ahead
    /// of the log.
    pub committed: Vec<Entry>,
    /// Reads that may be served once their index is applied. They do not depend on this batch's
    /// writes.
    pub read_states: Vec<ReadState>,
    /// The leader and role, if either changed since the previous batch.
    pub soft_state: Option<SoftState>,
}

impl Ready {
    /// Returns true if the batch contains a write, which the driver must acknowledge.
    #[must_use]
    pub fn needs_write(&self) -> bool {
        let has_data =
            self.hard_state.is_some() || !self.entries.is_empty() || self.snapshot.is_some();
        has_data || self.is_probe
    }

    /// Returns true if there is nothing to do.
    pub(crate) fn is_empty(&self) -> bool {
        !self.needs_write()
            && self.messages.is_empty()
            && self.messages_after_sync.is_empty()
            && self.witness.is_empty()
            && self.committed.is_empty()
            && self.read_states.is_empty()
            && self.soft_state.is_none()
    }
}
