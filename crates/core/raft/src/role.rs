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
use crate::types::{ConfState, Index, NodeId};

/// The role and its role-specific state.
#[derive(Clone, Debug)]
enum State {
    Follower { leader: NodeId },
    PreCandidate(Votes),
    Candidate(Votes),
    Leader(Box<LeaderState>),
}

/// A node's role. Only the `become_*` methods change it.
#[derive(Clone, Debug)]
pub(crate) struct RoleState {
    state: State,
    /// The last read round from this node's previous term as leader. The next term continues from
    /// it, so that an old heartbeat response cannot confirm a new read.
    last_read_round: u64,
}

impl RoleState {
    /// Starts as a follower with no known leader.
    pub(crate) fn new() -> Self {
        Self { state: State::Follower { leader: NodeId::NONE }, last_read_round: 0 }
    }

    /// Returns the role without its state.
    pub(crate) fn role(&self) -> Role {
        match self.state {
            State::Follower { .. } => Role::Follower,
            State::PreCandidate(_) => Role::PreCandidate,
            State::Candidate(_) => Role::Candidate,
            State::Leader(_) => Role::Leader,
        }
    }

    /// Returns a follower's known leader, or `NodeId::NONE` in any other role.
    pub(crate) fn followed(&self) -> NodeId {
        match self.state {
            State::Follower { leader } => leader,
            State::PreCandidate(_) | State::Candidate(_) | State::Leader(_) => NodeId::NONE,
        }
    }

    /// Returns the votes received, if this node is a candidate or pre-candidate.
    pub(crate) fn votes_mut(&mut self) -> Option<&mut Votes> {
        match &mut self.state {
            State::PreCandidate(votes) | State::Candidate(votes) => Some(votes),
            State::Follower { .. } | State::Leader(_) => None,
        }
    }

    /// Returns the leader state, if this node is the leader.
    pub(crate) fn leadership(&self) -> Option<&LeaderState> {
        match &self.state {
            State::Leader(leadership) => Some(leadership),
            State::Follower { .. } | State::PreCandidate(_) | State::Candidate(_) => None,
        }
    }

    /// Returns the mutable leader state, if this node is the leader.
    pub(crate) fn leadership_mut(&mut self) -> Option<&mut LeaderState> {
        match &mut self.state {
            State::Leader(leadership) => Some(leadership),
            State::Follower { .. } | State::PreCandidate(_) | State::Candidate(_) => None,
        }
    }

    /// Becomes a follower of `leader`, which may be `NodeId::NONE`.
    pub(crate) fn become_follower(&mut self, leader: NodeId) {
        // Drop all other leader state. Clients retry pending reads, and the next leader probes the
        // followers itself.
        if let State::Leader(leadership) = &self.state {
            self.last_read_round = leadership.read_round();
        }
        self.state = State::Follower { leader };
    }

    /// Becomes a pre-candidate with no votes.
    pub(crate) fn become_pre_candidate(&mut self) {
        assert_ne!(self.role(), Role::Leader, "a leader does not campaign");
        self.state = State::PreCandidate(Votes::default());
    }

    /// Becomes a candidate with no votes.
    pub(crate) fn become_candidate(&mut self) {
        assert_ne!(self.role(), Role::Leader, "a leader does not campaign");
        self.state = State::Candidate(Votes::default());
    }

    /// Becomes the leader, and starts probing every member in `conf` at index `next`.
    pub(crate) fn become_leader(&mut self, conf: &ConfState, next: Index, max_inflight: usize) {
        assert_eq!(self.role(), Role::Candidate, "only a candidate is elected");
        let leadership = LeaderState::new(conf, next, max_inflight, self.last_read_round);
        self.state = State::Leader(Box::new(leadership));
    }
}
