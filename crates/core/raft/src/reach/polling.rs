//! A follower's poll of the other voters, and the reach that it reports.

use crate::message::Body;
use crate::raft::Raft;
use crate::types::{Index, NodeId, Term};

const POLLS_PER_TIMEOUT: u32 = 3;

impl Raft {
    /// Polls the other followers if that is due. Call this for a heartbeat: if the leader were
    /// down, the rejections could arrive during this node's own pre-vote.
    pub(crate) fn poll_if_due(&mut self) {
        let is_due = self.reach.polling_ticks > 0 && self.reach.pause_ticks == 0;
        if !is_due || !self.would_take_over() {
            return;
        }
        self.reach.pause_ticks = self.poll_interval_ticks();

        let leader = self.leader();
        for to in self.other_voters().into_iter().filter(|voter| *voter != leader) {
            let body = Body::PreVote { last_index: Index::ZERO, last_term: Term::ZERO };
            self.outbox.send(to, self.ballot.term(), body);
        }
    }

    /// Records that `from` has responded to a pre-vote request, if that was a poll.
    pub(crate) fn count_responder(&mut self, from: NodeId) {
        if !self.role.followed().is_none() {
            // One response may be lost.
            let ticks = 2 * self.poll_interval_ticks() + 1;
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

    fn poll_interval_ticks(&self) -> u32 {
        (self.config.election_ticks / POLLS_PER_TIMEOUT).max(1)
    }

    fn would_take_over(&self) -> bool {
        let is_fit = self.can_campaign() && !self.declines_to_lead && !self.space.lacks_space;
        is_fit && !self.reach.is_resting()
    }
}
