//! Status types for operators, metrics and tests.

use std::collections::BTreeMap;
use std::fmt;

use crate::progress::ProgressState;
use crate::types::{Index, NodeId, Term};

/// A node's role in its current term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// Follows a leader, or waits for one.
    #[default]
    Follower,
    /// Runs a pre-vote to check whether it could win an election.
    PreCandidate,
    /// Requests votes in an election.
    Candidate,
    /// Accepts proposals and replicates the log.
    Leader,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Follower => "follower",
            Self::PreCandidate => "pre-candidate",
            Self::Candidate => "candidate",
            Self::Leader => "leader",
        })
    }
}

/// A point-in-time copy of a node's Raft state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftStatus {
    /// The node's ID.
    pub id: NodeId,
    /// The current term.
    pub term: Term,
    /// The node voted for in this term, or `NodeId::NONE`.
    pub vote: NodeId,
    /// The current role.
    pub role: Role,
    /// The known leader, or `NodeId::NONE`.
    pub leader: NodeId,
    /// The highest index known to be committed.
    pub commit: Index,
    /// The highest index that the state machine has applied.
    pub applied: Index,
    /// The index of the last compacted entry.
    pub compacted: Index,
    /// The last index of the log.
    pub last_index: Index,
    /// The last index that is locally durable.
    pub persisted: Index,
    /// The target of the leadership transfer in progress, or `NodeId::NONE`.
    pub transferee: NodeId,
    /// Replication progress of every member, including this node. Empty unless this node is the
    /// leader.
    pub progress: BTreeMap<NodeId, PeerStatus>,
}

/// One member's replication progress, as tracked by the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    /// The member's log is durable and matches the leader's up to this index.
    pub match_index: Index,
    /// The next index to send.
    pub next_index: Index,
    /// The replication mode.
    pub state: ProgressState,
    /// Whether appends are paused until the member responds again.
    pub paused: bool,
    /// Whether the member has responded since the last quorum check.
    pub recent_active: bool,
    /// Whether the member is a learner, which does not count toward the quorum.
    pub is_learner: bool,
}

/// The voters that could not take over from a leader, as that leader knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FollowerLag {
    /// Those that do not store its entries in time.
    pub lagging: Vec<NodeId>,
    /// Those that the witness may refuse to vote for.
    pub excluded: Vec<NodeId>,
}
