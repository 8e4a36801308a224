//! A node's role, together with the state specific to that role.
//!
//! Votes exist only in the candidate variants, and follower progress only in the leader variant.
//! That state is dropped on a role change, so nothing leaks from one term of leadership into the
//! next.
//!
//! See `raft::election` for when the role changes.

use crate::leader::LeaderState;
use crate::quorum::Votes;
use crate::status::Role;
use crate::types::{ConfState, Index, NodeId, Term};

/// The role and its role-specific state.
#[derive(Clone, Debug)]
enum RaftState {
    Follower { leader: NodeId },
    PreCandidate(Votes),
    Candidate(Votes),
    Leader(Box<LeaderState>),
}

/// A node's role. Only the `become_*` methods change it.
#[derive(Clone, Debug)]
pub(crate) struct RoleState {
    state: RaftState,
    /// The last read round from this node's previous term as leader. The next term continues from
    /// it, so that an old heartbeat response cannot confirm a new read.
    last_read_round: u64,
}

impl RoleState {
    /// Starts as a follower with no known leader.
    pub(crate) fn new() -> Self {
        Self { state: RaftState::Follower { leader: NodeId::NONE }, last_read_round: 0 }
    }

    /// Returns the role without its state.
    pub(crate) fn role(&self) -> Role {
        match self.state {
            RaftState::Follower { .. } => Role::Follower,
            RaftState::PreCandidate(_) => Role::PreCandidate,
            RaftState::Candidate(_) => Role::Candidate,
            RaftState::Leader(_) => Role::Leader,
        }
    }

    /// Returns a follower's known leader, or `NodeId::NONE` in any other role.
    pub(crate) fn followed(&self) -> NodeId {
        match self.state {
            RaftState::Follower { leader } => leader,
            RaftState::PreCandidate(_) | RaftState::Candidate(_) | RaftState::Leader(_) => {
                NodeId::NONE
            }
        }
    }

    /// Returns the votes received, if this node is a candidate or pre-candidate.
    pub(crate) fn votes(&self) -> Option<&Votes> {
        match &self.state {
            RaftState::PreCandidate(votes) | RaftState::Candidate(votes) => Some(votes),
            RaftState::Follower { .. } | RaftState::Leader(_) => None,
        }
    }

    /// Like [`Self::votes`], but mutable.
    pub(crate) fn votes_mut(&mut self) -> Option<&mut Votes> {
        match &mut self.state {
            RaftState::PreCandidate(votes) | RaftState::Candidate(votes) => Some(votes),
            RaftState::Follower { .. } | RaftState::Leader(_) => None,
        }
    }

    /// Returns the leader state, if this node is the leader.
    pub(crate) fn leadership(&self) -> Option<&LeaderState> {
        match &self.state {
            RaftState::Leader(leadership) => Some(leadership),
            RaftState::Follower { .. } | RaftState::PreCandidate(_) | RaftState::Candidate(_) => {
                None
            }
        }
    }

    /// Returns the mutable leader state, if this node is the leader.
    pub(crate) fn leadership_mut(&mut self) -> Option<&mut LeaderState> {
        match &mut self.state {
            RaftState::Leader(leadership) => Some(leadership),
            RaftState::Follower { .. } | RaftState::PreCandidate(_) | RaftState::Candidate(_) => {
                None
            }
        }
    }

    /// Becomes a follower of `leader`, which may be `NodeId::NONE`.
    pub(crate) fn become_follower(&mut self, leader: NodeId) {
        // Drop all other leader state. Clients retry pending reads, and the next leader probes the
        // followers itself.
        if let RaftState::Leader(leadership) = &self.state {
            assert!(
                leadership.read_round() >= self.last_read_round,
                "read rounds are never reused"
            );
            self.last_read_round = leadership.read_round();
        }
        self.state = RaftState::Follower { leader };
    }

    /// Becomes a pre-candidate with no votes.
    pub(crate) fn become_pre_candidate(&mut self) {
        assert_ne!(self.role(), Role::Leader, "a leader does not campaign");
        self.state = RaftState::PreCandidate(Votes::default());
    }

    /// Becomes a candidate with no votes.
    pub(crate) fn become_candidate(&mut self) {
        assert_ne!(self.role(), Role::Leader, "a leader does not campaign");
        self.state = RaftState::Candidate(Votes::default());
    }

    /// Becomes the leader, and starts probing every member in `conf` at index `next`.
    pub(crate) fn become_leader(&mut self, conf: &ConfState, next: Index, max_inflight: usize) {
        assert_eq!(self.role(), Role::Candidate, "only a candidate is elected");
        let leadership = LeaderState::new(conf, next, max_inflight, self.last_read_round);
        self.state = RaftState::Leader(Box::new(leadership));
    }
}

/// An election that was started because the leader is down.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Failover {
    /// The leader that is down.
    pub(crate) down: NodeId,
    /// The term in which this node runs its pre-votes.
    pub(crate) term: Term,
    pub(crate) ticks_left: u32,
    /// Whether a split vote is retried immediately.
    pub(crate) may_retry: bool,
}
