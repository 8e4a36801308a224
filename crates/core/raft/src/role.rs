//! The part that a node plays in its term, with the state that only this part has.
//!
//! A follower has no votes to count and no followers to look after: there is no field for them.
//! State of a role ends with the role, so nothing of an old leadership can leak into the next.
//!
//! Not here: when a role changes (`raft::election`).

use crate::leader::Leadership;
use crate::quorum::Votes;
use crate::status::Role;
use crate::types::{ConfState, Index, NodeId};

/// The role and what belongs to it.
#[derive(Clone, Debug)]
enum State {
    Follower { leader: NodeId },
    PreCandidate(Votes),
    Candidate(Votes),
    Leader(Box<Leadership>),
}

/// A node's role. It changes only by the methods that start with `become`.
#[derive(Clone, Debug)]
pub(crate) struct RoleState {
    state: State,
    /// The last read round of this node's latest leadership. The next one continues from there, or
    /// an old response to a heartbeat could confirm a new read.
    last_read_round: u64,
}

impl RoleState {
    /// Starts as a follower that knows no leader.
    pub(crate) fn new() -> Self {
        Self { state: State::Follower { leader: NodeId::NONE }, last_read_round: 0 }
    }

    /// Returns the role alone.
    pub(crate) fn role(&self) -> Role {
        match self.state {
            State::Follower { .. } => Role::Follower,
            State::PreCandidate(_) => Role::PreCandidate,
            State::Candidate(_) => Role::Candidate,
            State::Leader(_) => Role::Leader,
        }
    }

    /// Returns the leader that a follower knows of.
    pub(crate) fn followed(&self) -> NodeId {
        match self.state {
            State::Follower { leader } => leader,
            State::PreCandidate(_) | State::Candidate(_) | State::Leader(_) => NodeId::NONE,
        }
    }

    /// Returns the votes for a candidate of either kind.
    pub(crate) fn votes_mut(&mut self) -> Option<&mut Votes> {
        match &mut self.state {
            State::PreCandidate(votes) | State::Candidate(votes) => Some(votes),
            State::Follower { .. } | State::Leader(_) => None,
        }
    }

    /// Returns the state of a leader.
    pub(crate) fn leadership(&self) -> Option<&Leadership> {
        match &self.state {
            State::Leader(leadership) => Some(leadership),
            State::Follower { .. } | State::PreCandidate(_) | State::Candidate(_) => None,
        }
    }

    /// Returns the state of a leader, to be changed by its rules.
    pub(crate) fn leadership_mut(&mut self) -> Option<&mut Leadership> {
        match &mut self.state {
            State::Leader(leadership) => Some(leadership),
            State::Follower { .. } | State::PreCandidate(_) | State::Candidate(_) => None,
        }
    }

    /// Follows a leader, or waits for one.
    pub(crate) fn become_follower(&mut self, leader: NodeId) {
        // Everything else of a leadership ends here: clients repeat the reads that wait, and the
        // next leader finds out by itself what the followers hold.
        if let State::Leader(leadership) = &self.state {
            self.last_read_round = leadership.read_round();
        }
        self.state = State::Follower { leader };
    }

    /// Begins to ask whether an election would be won.
    pub(crate) fn become_pre_candidate(&mut self) {
        assert_ne!(self.role(), Role::Leader, "a leader has no need to campaign");
        self.state = State::PreCandidate(Votes::default());
    }

    /// Begins to ask for votes.
    pub(crate) fn become_candidate(&mut self) {
        assert_ne!(self.role(), Role::Leader, "a leader has no need to campaign");
        self.state = State::Candidate(Votes::default());
    }

    /// Begins to lead the members, whose logs are unknown yet.
    pub(crate) fn become_leader(&mut self, conf: &ConfState, next: Index, max_inflight: usize) {
        assert_eq!(self.role(), Role::Candidate, "only a candidate is elected");
        let leadership = Leadership::new(conf, next, max_inflight, self.last_read_round);
        self.state = State::Leader(Box::new(leadership));
    }
}
