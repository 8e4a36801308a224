//! Who leads: ticks, campaigns, votes, and changes of role.
//!
//! Invariants:
//! - A vote counts, for this node as for others, only once it is durable: a candidate counts
//!   its own vote when storage has acknowledged it, and asks for votes not before that either.
//!   Otherwise a candidate that forgets its campaign in a crash, and part of its log with it,
//!   could win with votes that were given to the longer log.
//! - Pre-votes change no state, so they need no storage.
//! - While its own write hangs, a node starts no election: it could not vote for itself.
//! - A node that has lost its log neither votes nor campaigns until the log is there again; see
//!   [`lost_log`](crate::lost_log).
//!
//! Not here: what a leader does with its followers.

use crate::error::StepError;
use crate::leader::{Leadership, Outlook};
use crate::lost_log::LostLog;
use crate::message::Body;
use crate::notice::{Notice, Poll, VoteAnswer};
use crate::quorum::VoteResult;
use crate::raft::Raft;
use crate::status::Role;
use crate::types::{EntryId, NodeId, Term};
use crate::validate;

/// Why a node campaigns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Campaign {
    /// It asks whether it would win.
    Pre,
    /// It has waited long enough.
    Real,
    /// The leader told it to.
    Transfer,
}

impl Raft {
    /// Advances the node's clock by one tick.
    pub fn tick(&mut self) {
        self.writes.tick();
        if let Some(mut leader) = self.as_leader() {
            let outlook = leader.tick();
            self.step_down_if_due(outlook);
            return;
        }
        self.timer.tick();
        if self.is_promotable() && self.timer.is_timed_out() {
            // The campaign gets a whole timeout too. Without that a candidate whose messages were
            // lost would campaign again with every tick.
            self.timer.restart();
            self.campaign();
        }
    }

    /// Starts an election (or asks for one, with pre-vote), unless this node leads already, is
    /// no voter, has a membership change to apply first, or a disk that hangs. A group of one voter
    /// elects its leader as soon as the campaign is durable.
    pub fn campaign(&mut self) {
        self.start_campaign(if self.config.pre_vote { Campaign::Pre } else { Campaign::Real });
    }

    /// Asks the leader to hand over to a voter, or hands over if this node leads. The leader
    /// takes no proposals until that has happened or `election_ticks` have passed. Without a
    /// leader, or to a node that is no voter, nothing happens.
    pub fn transfer_leader(&mut self, to: NodeId) {
        if let Some(mut leader) = self.as_leader() {
            leader.transfer_to(to);
        } else if !self.leader().is_none() {
            let body = Body::TransferLeader { transferee: to };
            self.outbox.send(self.leader(), self.ballot.term(), body);
        }
    }

    /// Enters a term, or starts over in the present one, as a follower.
    pub(crate) fn become_follower(&mut self, term: Term, leader: NodeId) {
        self.ballot.enter(term);
        self.timer.reset();
        self.role.become_follower(leader);
        self.outbox.notice(Notice::Became { role: Role::Follower, term });
    }

    /// Acknowledges that `from` leads this term.
    pub(crate) fn follow(&mut self, from: NodeId) -> Result<(), StepError> {
        match self.role() {
            // There is one leader in a term. This message, or this node's own election, is a lie.
            Role::Leader => Err(StepError::Malformed("another node claims to lead this term")),
            Role::PreCandidate | Role::Candidate => {
                self.become_follower(self.ballot.term(), from);
                Ok(())
            }
            Role::Follower => {
                self.timer.restart();
                self.role.become_follower(from);
                Ok(())
            }
        }
    }

    /// Returns true if a leader was heard of so recently that nobody should depose it.
    pub(crate) fn is_in_lease(&self) -> bool {
        self.config.check_quorum
            && !self.leader().is_none()
            && self.ticks_since_leader() < self.config.election_ticks
    }

    /// Returns the ticks since the last sign of a leader. A leader was last sure of itself when it
    /// heard of a quorum.
    pub(crate) fn ticks_since_leader(&self) -> u32 {
        self.role.leadership().map_or(self.timer.elapsed(), Leadership::check_elapsed)
    }

    /// Responds to a request for this node's vote in its present term.
    pub(crate) fn handle_vote(&mut self, from: NodeId, last: EntryId) {
        let grant = self.can_vote() && self.is_free_to_vote(from) && self.log.is_up_to_date(last);
        self.notice_vote(Poll::Real, from, last, answer_of(grant));
        if grant {
            // The candidate gets time to win. A refusal gives none: this node may have the longer
            // log, and be the only one that can be elected.
            self.timer.restart();
            self.ballot.vote_for(from);
        }
        let body = Body::VoteResponse { reject: !grant };
        self.outbox.send_after_sync(from, self.ballot.term(), body);
    }

    /// Answers the question whether this node would vote for `from` in `term`. Learners answer,
    /// too: the candidate may know that they have been promoted before they know it themselves.
    pub(crate) fn handle_pre_vote(&mut self, from: NodeId, term: Term, last: EntryId) {
        let own_term = self.ballot.term();
        // In a later term the vote of this one does not bind.
        let is_free = term > own_term || self.is_free_to_vote(from);
        let grant = self.can_vote() && is_free && self.log.is_up_to_date(last);
        self.notice_vote(Poll::Pre, from, last, answer_of(grant));
        // Two that ask at the same moment would both get consent, split the vote, and wait for
        // another timeout. So the lower ID gives way. Its timer runs on: the other may never win.
        if grant && term > own_term && self.role() == Role::PreCandidate && from > self.config.id {
            self.role.become_follower(NodeId::NONE);
            self.outbox.notice(Notice::Became { role: Role::Follower, term: own_term });
        }
        // Consent names the term it is for; a refusal names this node's own, from which a candidate
        // that is behind learns.
        let term = if grant { term } else { own_term };
        self.outbox.send_after_sync(from, term, Body::PreVoteResponse { reject: !grant });
    }

    /// Handles the response to a vote request of this term.
    pub(crate) fn handle_vote_response(&mut self, from: NodeId, granted: bool) {
        if self.role() == Role::Candidate {
            self.count_vote(from, granted);
        }
    }

    /// Handles the response to a pre-vote request.
    pub(crate) fn handle_pre_vote_response(&mut self, from: NodeId, term: Term, granted: bool) {
        // A response to an earlier question says nothing about this one.
        let own_term = self.ballot.term();
        let asked = if granted { own_term.next() } else { own_term };
        if self.role() == Role::PreCandidate && term == asked {
            self.count_vote(from, granted);
        }
    }

    /// Campaigns because the leader said so. There is no need to ask first.
    pub(crate) fn handle_timeout_now(&mut self, from: NodeId) {
        if self.role() == Role::Follower {
            self.outbox.notice(Notice::TimeoutNowReceived { from, term: self.ballot.term() });
            self.start_campaign(Campaign::Transfer);
        }
    }

    /// Handles the response to a heartbeat, after which a removed leader may go.
    pub(crate) fn handle_heartbeat_response(&mut self, from: NodeId, context: &[u8]) {
        if let Some(mut leader) = self.as_leader() {
            let outlook = leader.handle_heartbeat_response(from, context);
            self.step_down_if_due(outlook);
        }
    }

    /// Counts this candidate's vote for itself, now that it is durable.
    pub(crate) fn count_durable_vote(&mut self) {
        let (id, durable) = (self.config.id, self.writes.durable());
        let is_durable = durable.term == self.ballot.term() && durable.vote == id;
        if self.role() == Role::Candidate && is_durable {
            self.count_vote(id, true);
        }
    }

    /// Records the response to a request for a vote, before the vote is cast.
    pub(crate) fn notice_vote(
        &mut self,
        poll: Poll,
        candidate: NodeId,
        candidate_last: EntryId,
        answer: VoteAnswer,
    ) {
        self.outbox.notice(Notice::VoteAnswered {
            poll,
            answer,
            candidate,
            candidate_last,
            last: self.log.last(),
            vote: self.ballot.vote(),
            term: self.ballot.term(),
        });
    }

    fn step_down_if_due(&mut self, outlook: Outlook) {
        match outlook {
            Outlook::Leads => {}
            Outlook::StepsDown => self.become_follower(self.ballot.term(), NodeId::NONE),
        }
    }

    /// Returns true if the vote of this term can go to `node`. Who knows the leader of the term
    /// needs no other one, even if it has not voted.
    fn is_free_to_vote(&self, node: NodeId) -> bool {
        let vote = self.ballot.vote();
        (vote.is_none() && self.leader().is_none()) || vote == node
    }

    fn is_promotable(&self) -> bool {
        let is_voter = self.conf().is_voter(self.config.id);
        is_voter && self.can_vote() && !self.log.is_installing() && !self.writes.is_stalled()
    }

    /// Returns true if the log holds whatever this node has ever acknowledged.
    fn can_vote(&self) -> bool {
        self.lost_log == LostLog::No
    }

    fn start_campaign(&mut self, campaign: Campaign) {
        let term = self.ballot.term();
        // A committed membership change that is not applied yet may add or remove voters. Counting
        // those of before, two nodes could each find a majority.
        let can_campaign = self.role() != Role::Leader
            && self.is_promotable()
            && !self.log.has_unapplied_conf_change()
            && term.0 < validate::LIMIT;
        if !can_campaign {
            return;
        }
        self.outbox.notice(Notice::ElectionStarted { term });
        match campaign {
            Campaign::Pre => self.ask_whether_to_campaign(),
            Campaign::Real => self.ask_for_votes(false),
            Campaign::Transfer => self.ask_for_votes(true),
        }
    }

    /// Asks whether an election would be won. The term stays until then: a node that is cut off
    /// would otherwise come back with a high term, and depose a working leader (Raft thesis, 9.6).
    fn ask_whether_to_campaign(&mut self) {
        let term = self.ballot.term();
        self.role.become_pre_candidate();
        self.timer.draw_timeout();
        self.outbox.notice(Notice::Became { role: Role::PreCandidate, term });
        let last = self.log.last();
        let EntryId { index: last_index, term: last_term } = last;
        for to in self.other_voters() {
            self.outbox.notice(Notice::VoteRequested { poll: Poll::Pre, to, last, term });
            self.outbox.send(to, term.next(), Body::PreVote { last_index, last_term });
        }
        // This node's own consent promises nothing, so it counts at once.
        self.count_vote(self.config.id, true);
    }

    fn ask_for_votes(&mut self, transfer: bool) {
        let term = self.ballot.term().next();
        self.ballot.enter(term);
        self.ballot.vote_for(self.config.id);
        self.timer.reset();
        self.role.become_candidate();
        self.outbox.notice(Notice::Became { role: Role::Candidate, term });
        let last = self.log.last();
        let EntryId { index: last_index, term: last_term } = last;
        for to in self.other_voters() {
            self.outbox.notice(Notice::VoteRequested { poll: Poll::Real, to, last, term });
            let body = Body::Vote { last_index, last_term, transfer };
            self.outbox.send_after_sync(to, term, body);
        }
        // Its own vote is counted when it is durable: see `count_durable_vote`.
    }

    /// Records the first response of a node and acts when the election is decided.
    fn count_vote(&mut self, from: NodeId, granted: bool) {
        let (role, term) = (self.role(), self.ballot.term());
        let poll = if role == Role::PreCandidate { Poll::Pre } else { Poll::Real };
        let Some(votes) = self.role.votes_mut() else { return };
        votes.record(from, granted);
        self.outbox.notice(Notice::VoteReceived { poll, from, granted, term });
        let (granted, rejected) = (votes.granted(), votes.rejected());
        self.outbox.notice(Notice::VotesCounted { poll, granted, rejected });
        match votes.result(&self.membership.conf().voters) {
            VoteResult::Pending => {}
            VoteResult::Lost => self.become_follower(term, NodeId::NONE),
            VoteResult::Won if role == Role::PreCandidate => self.ask_for_votes(false),
            VoteResult::Won => self.become_leader(),
        }
    }

    fn become_leader(&mut self) {
        // If it steps down later, it waits with a timeout of its own like all others.
        self.timer.reset();
        let next = self.log.last_index().next();
        let max_inflight = self.config.max_inflight_messages;
        self.role.become_leader(self.membership.conf(), next, max_inflight);
        if let Some(mut leader) = self.as_leader() {
            leader.begin_term();
        }
        let term = self.ballot.term();
        self.outbox.notice(Notice::Became { role: Role::Leader, term });
    }

    fn other_voters(&self) -> Vec<NodeId> {
        let voters = self.conf().voters.iter().copied();
        voters.filter(|&node| node != self.config.id).collect()
    }
}

fn answer_of(grant: bool) -> VoteAnswer {
    if grant { VoteAnswer::Cast } else { VoteAnswer::Rejected }
}
