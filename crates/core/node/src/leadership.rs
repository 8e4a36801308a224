//! Tracks the current leader, when it became known, and whether it is reachable.
//!
//! See `quoin_raft` for elections.

use quoin_raft::NodeId;

/// This node's knowledge of the current leader.
#[derive(Debug)]
pub(crate) struct Leadership {
    leader: NodeId,
    /// The tick at which the last leader became known.
    since: u64,
    is_reachable: bool,
}

impl Leadership {
    pub(crate) fn new() -> Self {
        Self { leader: NodeId::NONE, since: 0, is_reachable: true }
    }

    /// Records the current leader, which may be `NodeId::NONE`. Returns true if the leader changed.
    pub(crate) fn update(&mut self, leader: NodeId, now: u64) -> bool {
        if leader == self.leader {
            return false;
        }
        self.leader = leader;
        if !leader.is_none() {
            self.since = now;
        }
        true
    }

    /// Records whether the transport can reach a remote leader.
    pub(crate) fn set_reachable(&mut self, is_reachable: bool) {
        self.is_reachable = is_reachable;
    }

    /// Returns true if a proposal from the local member `own` can reach `leader`. The leader is a
    /// parameter because it may be newer than the last `update`.
    pub(crate) fn accepts_proposals(&self, leader: NodeId, own: NodeId) -> bool {
        !leader.is_none() && (leader == own || self.is_reachable)
    }

    /// Returns true if a new leader appeared at most `within` ticks after the tick `request`, which
    /// suggests that the previous leader lost the request.
    pub(crate) fn changed_after(&self, request: u64, within: u64) -> bool {
        request < self.since && self.since <= request + within
    }
}
