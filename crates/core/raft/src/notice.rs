//! Events for the operator's log, such as elections, votes and leadership transfers.
//!
//! This crate does no logging, so it returns events as values and the server formats them. They do
//! not affect behavior, and a driver may ignore them: a node buffers at most [`NOTICES_MAX`] and
//! drops the rest.

use crate::status::Role;
use crate::types::{EntryId, Index, NodeId, Term};

/// Maximum number of buffered notices. A turn normally produces only a few. Only a flood of
/// messages from old terms exceeds the limit, and dropping those notices is harmless.
pub const NOTICES_MAX: usize = 256;

/// An event on this node that an operator may want logged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// The node started as a follower.
    Started {
        /// The members as of the applied index.
        peers: Vec<NodeId>,
        /// The restored term.
        term: Term,
        /// The commit index.
        commit: Index,
        /// The applied index.
        applied: Index,
        /// The last log entry.
        last: EntryId,
    },
    /// The node started an election or a pre-vote.
    ElectionStarted {
        /// The node's term before the election.
        term: Term,
    },
    /// The node has evidence that its leader's process is gone.
    LeaderDown {
        /// The leader.
        leader: NodeId,
        /// The node's term.
        term: Term,
    },
    /// The node changed its role, or entered a new term in the same role.
    Became {
        /// The new role.
        role: Role,
        /// The node's term.
        term: Term,
    },
    /// The node sent a vote or pre-vote request.
    VoteRequested {
        /// Whether this is a pre-vote or a real vote.
        poll: VoteKind,
        /// The voter that the request was sent to.
        to: NodeId,
        /// The node's last log entry.
        last: EntryId,
        /// The node's term.
        term: Term,
    },
    /// The node received a vote or pre-vote response, or counted its own vote.
    VoteReceived {
        /// Whether this is a pre-vote or a real vote.
        poll: VoteKind,
        /// The voter that responded.
        from: NodeId,
        /// Whether the vote was granted.
        granted: bool,
        /// The node's term.
        term: Term,
    },
    /// The node does not count a vote, because the voter may have lost committed entries.
    VoteDiscounted {
        /// The voter.
        voter: NodeId,
    },
    /// The node tallied the votes received so far.
    VotesCounted {
        /// Whether this is a pre-vote or a real vote.
        poll: VoteKind,
        /// Number of votes granted.
        granted: usize,
        /// Number of votes rejected.
        rejected: usize,
    },
    /// The node handled a vote or pre-vote request from a candidate.
    VoteDecided {
        /// Whether this is a pre-vote or a real vote.
        poll: VoteKind,
        /// The node's decision.
        decision: VoteDecision,
        /// The candidate that requested the vote.
        candidate: NodeId,
        /// The last entry of the candidate's log.
        candidate_last: EntryId,
        /// This node's last log entry.
        last: EntryId,
        /// This node's vote before the request, or `NodeId::NONE`.
        vote: NodeId,
        /// The node's term.
        term: Term,
    },
    /// The node received a message with a higher term.
    LaterTerm {
        /// etcd's name for the message type.
        kind: &'static str,
        /// The sender.
        from: NodeId,
        /// The term of the message.
        message_term: Term,
        /// The node's term before the message.
        term: Term,
    },
    /// The node dropped a message with a lower term.
    EarlierTerm {
        /// etcd's name for the message type.
        kind: &'static str,
        /// The sender.
        from: NodeId,
        /// The term of the message.
        message_term: Term,
        /// The node's term.
        term: Term,
    },
    /// The leader stepped down because it lost contact with a majority.
    QuorumLost,
    /// A new membership took effect.
    Configured {
        /// The new voters.
        voters: Vec<NodeId>,
        /// The new learners.
        learners: Vec<NodeId>,
    },
    /// The leader started a leadership transfer.
    TransferStarted {
        /// The transferee.
        to: NodeId,
        /// The node's term.
        term: Term,
    },
    /// The leader's disk stalled, so the leader stops accepting proposals and transfers leadership.
    DiskStalled {
        /// The transferee.
        to: NodeId,
        /// The node's term.
        term: Term,
    },
    /// The leader transfers leadership to a voter that reaches more voters.
    Outreached {
        /// The transferee.
        to: NodeId,
        /// The node's term.
        term: Term,
    },
    /// The leader sent `TimeoutNow` to the transferee.
    TimeoutNowSent {
        /// The transferee.
        to: NodeId,
        /// Whether the transferee already had the whole log when the transfer started.
        was_caught_up: bool,
    },
    /// The node received `TimeoutNow` from the leader.
    TimeoutNowReceived {
        /// The leader.
        from: NodeId,
        /// The node's term.
        term: Term,
    },
    /// The node finished refilling its lost log and can vote again.
    Refilled {
        /// The node's last log entry.
        last: EntryId,
    },
    /// The node received a snapshot from the leader.
    SnapshotReceived {
        /// Whether the node accepted the snapshot. It usually declines because its log already
        /// covers it.
        accepted: bool,
        /// The last entry that the snapshot contains.
        id: EntryId,
        /// The commit index after handling the snapshot.
        commit: Index,
    },
}

/// The kind of a vote request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoteKind {
    /// A pre-vote, which asks whether the voter would grant its vote.
    Pre,
    /// A real, binding vote.
    Real,
}

/// A node's decision on a vote request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoteDecision {
    /// The vote was granted.
    Cast,
    /// The vote was rejected.
    Rejected,
    /// The request was ignored because the current leader's lease has not expired.
    InLease {
        /// Ticks until the leader lease expires.
        remaining_ticks: u32,
    },
}
