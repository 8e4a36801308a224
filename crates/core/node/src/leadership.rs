//! Tracks the current leader, when it became known, and whether it is reachable.
//!
//! See `quoin_raft` for elections.

use quoin_raft::NodeId;

/// The state of the transport's connection to a remote leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaderLink {
    /// Messages cannot reach the leader.
    Down,
    /// The leader speaks only etcd's protocol.
    Basic,
    /// The leader also accepts fenced proposals.
    Extended,
}

/// This node's knowledge of the current leader.
#[derive(Debug)]
pub(crate) struct Leadership {
    leader: NodeId,
    /// The tick at which the last leader became known.
    since: Option<u64>,
    /// The tick of the last message from a leader.
    heard_at: Option<u64>,
    link: LeaderLink,
}

impl Leadership {
    pub(crate) fn new() -> Self {
        Self { leader: NodeId::NONE, since: None, heard_at: None, link: LeaderLink::Basic }
    }

    /// Records the current leader, which may be `NodeId::NONE`. Returns true if the leader changed.
    pub(crate) fn update(&mut self, leader: NodeId, now: u64) -> bool {
        if leader == self.leader {
            return false;
        }

        self.leader = leader;
        if !leader.is_none() {
            self.since = Some(now);
        }
        true
    }

    /// Returns true if this node has known a leader since its start.
    pub(crate) fn has_had_leader(&self) -> bool {
        self.since.is_some()
    }

    /// Records a message from the leader.
    pub(crate) fn hear(&mut self, now: u64) {
        self.heard_at = Some(now);
    }

    /// Returns true if a leader has sent a message within the last `ticks`.
    pub(crate) fn has_heard_within(&self, ticks: u32, now: u64) -> bool {
        self.heard_at.is_some_and(|at| now < at.saturating_add(u64::from(ticks)))
    }

    pub(crate) fn set_link(&mut self, link: LeaderLink) {
        self.link = link;
    }

    /// Returns true if proposals from the local member `own` to `leader` can be fenced.
    ///
    /// A fenced proposal can be appended only in its term, which makes it safe to retry after a
    /// leader change. An etcd leader does not support that.
    pub(crate) fn accepts_fence(&self, leader: NodeId, own: NodeId) -> bool {
        leader == own || self.link == LeaderLink::Extended
    }

    /// Returns true if a proposal from the local member `own` can reach `leader`. The leader is a
    /// parameter because it may be newer than the last `update`.
    pub(crate) fn accepts_proposals(&self, leader: NodeId, own: NodeId) -> bool {
        !leader.is_none() && (leader == own || self.link != LeaderLink::Down)
    }

    /// Returns true if a new leader appeared at most `within` ticks after the tick `request`, which
    /// suggests that the previous leader lost the request.
    pub(crate) fn changed_after(&self, request: u64, within: u64) -> bool {
        self.since.is_some_and(|since| request < since && since <= request + within)
    }
}
