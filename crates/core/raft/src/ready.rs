//! What a node wants done: the contract between the core and its driver.
//!
//! The driver takes [`Ready`] values one after the other and may take the next before it has
//! written the last: writes stay in order, but several can be in flight, while messages that
//! need no storage go out at once.

use crate::message::Message;
use crate::status::Role;
use crate::types::{Entry, HardState, Index, NodeId, Snapshot};

/// The index at which a read may be served.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadState {
    /// Once this index is applied here, the read reflects all that was committed before it was
    /// requested.
    pub index: Index,
    /// The context of the request.
    pub context: bytes::Bytes,
}

/// Who leads, and which part this node plays. It needs no storage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SoftState {
    /// The leader that this node knows of, or none.
    pub leader: NodeId,
    /// The part that this node plays.
    pub role: Role,
}

/// One batch of work for the driver.
///
/// Order of durability: what a Ready asks to be written is written after what earlier ones have
/// asked for. Within a Ready the order is snapshot, entries, hard state; a crash may keep any
/// prefix of it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ready {
    /// Counts the Readys of this node from 1. Acknowledge it with
    /// [`Raft::persisted`](crate::Raft::persisted).
    pub number: u64,
    /// The hard state, if it has changed. Write it after `entries`.
    pub hard_state: Option<HardState>,
    /// Entries to append to storage. An entry with an index that storage already holds replaces
    /// it *and everything after it*. They follow `snapshot`, if there is one.
    pub entries: Vec<Entry>,
    /// A snapshot that replaces the whole log in storage and the whole state machine. First apply
    /// or discard what earlier Readys have handed out as `committed`, then install it. The restore
    /// is finished by [`Raft::persisted`](crate::Raft::persisted) for this Ready, which must not be
    /// called before log *and* state machine have durably taken the snapshot over; it also sets the
    /// applied index. Until then nothing is handed out in `committed`.
    pub snapshot: Option<Snapshot>,
    /// Set if the write must be synced to the device before it is acknowledged. If it is not
    /// set, only the commit index has changed, and not past a membership change: the hard state
    /// is still to be written, before anything of later Readys, but may be acknowledged without
    /// a sync of its own. (A node that forgot that a membership change is committed could wait
    /// for the vote of a node that is gone.)
    pub must_sync: bool,
    /// Messages that depend on nothing and may be sent at once: a leader's appends and
    /// heartbeats, heartbeat responses, forwarded requests. Order per receiver should be kept.
    /// A [`Body::Snapshot`](crate::Body::Snapshot) among them lacks its data, which the driver
    /// adds, for the same or a later index; its fate must be reported with
    /// [`Raft::report_snapshot`](crate::Raft::report_snapshot).
    pub messages: Vec<Message>,
    /// Messages that may be sent only when everything that *this and all earlier Readys* asked
    /// to be written is durable: vote requests, votes, acknowledgements of appends.
    pub messages_after_sync: Vec<Message>,
    /// Entries to be applied, in order, each once. They are committed, and durable on this node
    /// since an earlier [`Raft::persisted`](crate::Raft::persisted). Report progress with
    /// [`Raft::set_applied`](crate::Raft::set_applied).
    pub committed: Vec<Entry>,
    /// Reads that may be served once their index is applied. They need no storage.
    pub read_states: Vec<ReadState>,
    /// Leader and role, if either has changed since the last Ready.
    pub soft_state: Option<SoftState>,
}

impl Ready {
    /// Returns true if there is something to write, so that the Ready must be acknowledged.
    #[must_use]
    pub fn needs_write(&self) -> bool {
        self.hard_state.is_some() || !self.entries.is_empty() || self.snapshot.is_some()
    }

    /// Returns true if there is nothing to do.
    pub(crate) fn is_empty(&self) -> bool {
        !self.needs_write()
            && self.messages.is_empty()
            && self.messages_after_sync.is_empty()
            && self.committed.is_empty()
            && self.read_states.is_empty()
            && self.soft_state.is_none()
    }
}
