//! Measures how many voters a follower reaches, so that leadership can move across a broken link.
//!
//! A follower that has a leader, and gets a pre-vote request, knows of a voter that has none. It
//! *polls* the voters with a pre-vote request in the current term and with an empty log, which
//! etcd rejects just as quoin does. Its heartbeat responses then report how many have responded.
//! The leader compares that *reach* with its own (`leader::transfer`).
//!
//! Invariants:
//! - A voter counts only after a round trip. One that merely sends would draw the leadership from
//!   one voter to the next.
//! - A node that has handed over for a broken link takes no part in another handover for
//!   `REST_TIMEOUTS`, so flapping links move the leadership at most once per voter in that time.

use std::collections::BTreeMap;

use crate::config::Config;
use crate::message::Body;
use crate::raft::Raft;
use crate::types::{Index, NodeId, Term};

/// A response counts for this many election timeouts. A voter repeats its pre-vote sooner.
const RESPONSE_TIMEOUTS: u32 = 2;
const REST_TIMEOUTS: u32 = 30;

/// A node's knowledge of its links to the other followers.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reach {
    /// Whether a pre-vote request has arrived since the last poll.
    is_poll_due: bool,
    /// The voters that have responded, with the ticks for which that still counts.
    responders: BTreeMap<NodeId, u32>,
    rest_ticks: u32,
}

impl Reach {
    pub(crate) fn tick(&mut self) {
        self.rest_ticks = self.rest_ticks.saturating_sub(1);
        self.responders.retain(|_, ticks| {
            *ticks -= 1;
            *ticks > 0
        });
    }

    /// Records a pre-vote request that the leader lease has made this node ignore.
    pub(crate) fn request_poll(&mut self) {
        self.is_poll_due = true;
    }

    pub(crate) fn start_rest(&mut self, config: &Config) {
        self.rest_ticks = config.election_ticks.saturating_mul(REST_TIMEOUTS);
    }

    pub(crate) fn is_resting(&self) -> bool {
        self.rest_ticks > 0
    }
}

impl Raft {
    /// Polls the other followers if that is due. Call this for a heartbeat: if the leader were
    /// down, the rejections could arrive during this node's own pre-vote.
    pub(crate) fn poll_if_due(&mut self) {
        if !std::mem::take(&mut self.reach.is_poll_due) || !self.would_take_over() {
            return;
        }

        let leader = self.leader();
        for to in self.other_voters().into_iter().filter(|voter| *voter != leader) {
            let body = Body::PreVote { last_index: Index::ZERO, last_term: Term::ZERO };
            self.outbox.send(to, self.ballot.term(), body);
        }
    }

    /// Records that `from` has responded to a pre-vote request, if that was a poll.
    pub(crate) fn count_responder(&mut self, from: NodeId) {
        if !self.role.followed().is_none() {
            let ticks = self.config.election_ticks.saturating_mul(RESPONSE_TIMEOUTS);
            self.reach.responders.insert(from, ticks);
        }
    }

    /// Returns the number of voters that this follower reaches, including itself and its leader, or
    /// 0 if it has not polled them or would not take over.
    pub(crate) fn reported_reach(&self) -> u64 {
        if self.reach.responders.is_empty() || !self.would_take_over() {
            return 0;
        }

        let ends = [self.config.id, self.leader()];
        let is_reached =
            |voter: &&NodeId| ends.contains(voter) || self.reach.responders.contains_key(voter);
        self.conf().voters.iter().filter(is_reached).count() as u64
    }

    fn would_take_over(&self) -> bool {
        let is_fit = self.can_campaign() && !self.declines_to_lead && !self.space.lacks_space;
        is_fit && !self.reach.is_resting()
    }
}
