//! The messages that nodes exchange, with one `Body` variant per kind.
//!
//! This covers every message that etcd's raft sends over the network, with all of its raftpb
//! fields. etcd's local messages (campaign, beat, storage) are methods here instead. `Subscribe`,
//! `Feed` and a `Propose` with a term are quoin's extensions.

use bytes::Bytes;

use crate::types::{Entry, EntryKind, Index, NodeId, RaftSnapshot, Term};

/// A message from one node to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The receiver.
    pub to: NodeId,
    /// The sender. On the wire, a [`Body::TransferLeader`] uses this field for the transferee.
    pub from: NodeId,
    /// The sender's term, or 0 for forwarded reads and for proposals that are not fenced. A
    /// pre-vote carries the term that its sender would campaign in, and a granted pre-vote response
    /// echoes that term.
    pub term: Term,
    /// The message kind and its fields.
    pub body: Body,
}

/// The content of a [`Message`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    /// The leader's entries after (`prev_index`, `prev_term`). An empty append is a probe or a
    /// commit index update.
    Append {
        /// The index before the first entry.
        prev_index: Index,
        /// The term of the entry at `prev_index`.
        prev_term: Term,
        /// Entries with consecutive indexes from `prev_index + 1`.
        entries: Vec<Entry>,
        /// The leader's commit index.
        commit: Index,
    },
    /// The response to an append or a snapshot.
    AppendResponse {
        /// If accepted, the last index up to which the follower's log is durable and matches the
        /// leader's. If rejected, the `prev_index` that did not match.
        index: Index,
        /// Set if the append failed the log consistency check.
        reject: Option<Rejection>,
    },
    /// A leader's heartbeat.
    Heartbeat {
        /// The leader's commit index, capped at the receiver's match index.
        commit: Index,
        /// Identifies a read round. The receiver echoes it unchanged.
        context: Bytes,
        /// A voter that lacks disk space, if the voters with space are no quorum.
        full_voter: NodeId,
    },
    /// The response to a heartbeat.
    HeartbeatResponse {
        /// The heartbeat's context, byte for byte.
        context: Bytes,
        /// Set if the sender lacks disk space.
        lacks_space: bool,
        /// The sender's applied index if its disk is behind that, and otherwise zero. It affects
        /// only flow control, because a crash can still lose those entries.
        receipt: Index,
        /// The number of voters that the sender reaches, if it knows of one without a leader and
        /// would take over. Otherwise zero.
        reach: u64,
    },
    /// A candidate's request for a vote.
    Vote {
        /// The candidate's last index.
        last_index: Index,
        /// The term of the candidate's last entry.
        last_term: Term,
        /// Set if a leadership transfer triggered this election. Voters then ignore the leader
        /// lease.
        transfer: bool,
    },
    /// The response to a vote request.
    VoteResponse {
        /// Set if the vote was rejected.
        reject: bool,
        /// Set if the sender has no entry from an elected leader.
        is_blank: bool,
    },
    /// Asks whether the receiver would vote for the sender in the message's term. Does not change
    /// any node's term or vote.
    PreVote {
        /// The candidate's last index.
        last_index: Index,
        /// The term of the candidate's last entry.
        last_term: Term,
    },
    /// The response to a pre-vote.
    PreVoteResponse {
        /// Set if the vote would be rejected.
        reject: bool,
        /// Set if the sender has no entry from an elected leader.
        is_blank: bool,
    },
    /// A snapshot that replaces entries the leader has compacted. The core emits it without data.
    /// The driver fills in [`RaftSnapshot::data`], and may substitute a later index with its term
    /// and membership.
    Snapshot(RaftSnapshot),
    /// Proposals forwarded to the leader.
    Propose {
        /// The proposals, which the leader appends all together or not at all.
        entries: Vec<Proposal>,
    },
    /// A request to transfer leadership. Followers forward it to the leader.
    TransferLeader {
        /// The node that should become the leader.
        transferee: NodeId,
    },
    /// The leader's instruction to a caught-up transferee to campaign immediately.
    TimeoutNow,
    /// A read request forwarded to the leader.
    ReadIndex {
        /// An opaque ID that the requester chose for the read.
        context: Bytes,
    },
    /// The leader's response to a forwarded read request.
    ReadIndexResponse {
        /// The index that must be applied before the read is served.
        index: Index,
        /// The context from the request.
        context: Bytes,
    },
    /// A read replica's position, sent to the follower that feeds it and to the leader.
    Subscribe {
        /// The follower that feeds the replica.
        source: NodeId,
        /// The replica's log is committed and durable up to this index.
        commit: Index,
    },
    /// Committed entries from a follower to a read replica.
    Feed {
        /// The index before the first entry.
        prev_index: Index,
        /// The term of the entry at `prev_index`.
        prev_term: Term,
        /// Entries with consecutive indexes from `prev_index + 1`.
        entries: Vec<Entry>,
    },
}

impl Body {
    /// Returns etcd's name for this kind of message, such as `MsgApp`.
    pub(crate) fn etcd_name(&self) -> &'static str {
        match self {
            Self::Append { .. } => "MsgApp",
            Self::AppendResponse { .. } => "MsgAppResp",
            Self::Heartbeat { .. } => "MsgHeartbeat",
            Self::HeartbeatResponse { .. } => "MsgHeartbeatResp",
            Self::Vote { .. } => "MsgVote",
            Self::VoteResponse { .. } => "MsgVoteResp",
            Self::PreVote { .. } => "MsgPreVote",
            Self::PreVoteResponse { .. } => "MsgPreVoteResp",
            Self::Snapshot(_) => "MsgSnap",
            Self::Propose { .. } => "MsgProp",
            Self::TransferLeader { .. } => "MsgTransferLeader",
            Self::TimeoutNow => "MsgTimeoutNow",
            Self::ReadIndex { .. } => "MsgReadIndex",
            Self::ReadIndexResponse { .. } => "MsgReadIndexResp",
            Self::Subscribe { .. } => "MsgSubscribe",
            Self::Feed { .. } => "MsgFeed",
        }
    }
}

/// An entry to append, before the leader assigns its term and index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposal {
    /// The type of the payload.
    pub kind: EntryKind,
    /// The payload, opaque to this crate.
    pub data: Bytes,
}

/// A follower's hint about its log, sent when it rejects an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rejection {
    /// The highest index at which the logs might match.
    pub hint_index: Index,
    /// The term of the sender's entry at `hint_index`, or 0 if unknown.
    pub hint_term: Term,
}
