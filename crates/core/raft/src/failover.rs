//! Starts an election without waiting for the timeout when the leader's process is gone.
//!
//! A voter that learns of this drops its leader lease and starts a pre-vote. Voters without the
//! same evidence are still within their lease and ignore it, so the leader is replaced only if a
//! majority has evidence. Wrong evidence costs one pre-vote and changes no term.
//!
//! All survivors get the evidence at about the same time. To avoid a split vote, they rank each
//! other by log and then by ID: a node yields to a better candidate and rejects a worse one. These
//! rules apply for one election timeout, so an unreachable best candidate cannot block the others.

use crate::election::Campaign;
use crate::message::Body;
use crate::notice::Notice;
use crate::raft::Raft;
use crate::role::Failover;
use crate::status::Role;
use crate::types::{EntryId, NodeId};

impl Raft {
    /// Reports evidence that the process of `id` is gone: its connection broke, and its address
    /// refuses a new one. Wrong reports are safe.
    pub fn report_down(&mut self, id: NodeId) {
        self.change_source_if(id);
        self.suspect(id);

        let is_own_leader = self.role() == Role::Follower && !id.is_none() && self.leader() == id;
        if !is_own_leader || !self.conf().is_voter(self.config.id) {
            return;
        }

        let term = self.ballot.term();
        let ticks_left = self.config.election_ticks;
        self.outbox.notice(Notice::LeaderDown { leader: id, term });
        self.failover = Some(Failover { down: id, term, ticks_left, may_retry: true });
        self.role.become_follower(NodeId::NONE);
        // Use a pre-vote even if it is disabled: a higher term would depose a healthy leader.
        self.start_campaign(Campaign::Pre);
    }

    /// Records evidence that `id` is down. A leader stops waiting for it, and any other node
    /// remembers it in case it is elected.
    pub(crate) fn suspect(&mut self, id: NodeId) {
        if let Some(mut leader) = self.as_leader() {
            leader.handle_down(id);
        } else if self.conf().is_voter(id) {
            self.suspects.insert(id);
        }
    }

    /// Repeats the pre-vote on every tick, because requests may be lost.
    pub(crate) fn tick_failover(&mut self) {
        if let Some(failover) = &mut self.failover {
            failover.ticks_left -= 1;
            if failover.ticks_left == 0 {
                self.failover = None;
            }
        }

        if self.is_failing_over() {
            self.start_campaign(Campaign::Pre);
        }
    }

    /// Returns true if the leader is down and no election has started in a later term.
    pub(crate) fn is_failing_over(&self) -> bool {
        self.failover.is_some_and(|failover| failover.term == self.ballot.term())
    }

    /// Returns true if this node is failing over and is a better candidate than `other`, whose log
    /// stops at `last`.
    pub(crate) fn outranks(&self, other: NodeId, last: EntryId) -> bool {
        let own = self.log.last();
        self.is_failing_over()
            && self.can_campaign()
            && (own.term, own.index, self.config.id) > (last.term, last.index, other)
    }

    /// Repeats the pre-vote request to a worse candidate, which may have ignored the first one
    /// during its lease.
    pub(crate) fn challenge(&mut self, other: NodeId) {
        if self.role() == Role::PreCandidate {
            let EntryId { index: last_index, term: last_term } = self.log.last();
            let term = self.ballot.term().next();
            self.outbox.send(other, term, Body::PreVote { last_index, last_term });
        }
    }

    /// Stops the failover if `sender` is the node that was reported down.
    pub(crate) fn stop_failover_if_alive(&mut self, sender: NodeId) {
        self.failover.take_if(|failover| failover.down == sender);
    }

    /// Counts the former leader as a rejection, so that a new candidate detects a split vote.
    pub(crate) fn discount_down_leader(&mut self) {
        if let Some(failover) = self.failover
            && let Some(votes) = self.role.votes_mut()
        {
            votes.record(failover.down, false);
        }
    }

    /// Starts one more pre-vote after a lost election.
    pub(crate) fn retry_failover(&mut self) {
        if let Some(failover) = &mut self.failover
            && failover.may_retry
        {
            failover.term = self.ballot.term();
            failover.may_retry = false;
            self.start_campaign(Campaign::Pre);
        }
    }
}
