//! The leader as this node knows it: who, since when, and whether there is a way to it.
//!
//! Not here: how one is elected (`quoin_raft`).

use quoin_raft::NodeId;

/// What is known of the leader.
#[derive(Debug)]
pub(crate) struct Leadership {
    leader: NodeId,
    /// The tick at which the last leader became known.
    since: u64,
    is_reachable: bool,
}

impl Leadership {
    /// Nobody leads yet.
    pub(crate) fn new() -> Self {
        Self { leader: NodeId::NONE, since: 0, is_reachable: true }
    }

    /// Compares the leader with the one before, which may be none. Returns true if it is another
    /// one.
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

    /// Notes whether the leader, if it is another member, can be reached.
    pub(crate) fn set_reachable(&mut self, is_reachable: bool) {
        self.is_reachable = is_reachable;
    }

    /// Whether a proposal of member `own` gets to `leader`, who may have been elected just now.
    pub(crate) fn takes_proposals(&self, leader: NodeId, own: NodeId) -> bool {
        !leader.is_none() && (leader == own || self.is_reachable)
    }

    /// Whether the leader came so soon after a request that the one before may have lost it.
    pub(crate) fn came_after(&self, request: u64, within: u64) -> bool {
        request < self.since && self.since <= request + within
    }
}
