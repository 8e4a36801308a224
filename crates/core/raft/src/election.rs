//! Elections: ticks, campaigns, votes and role changes.
//!
//! Invariants:
//! - A vote counts only once it is durable. A candidate neither counts its own vote nor requests
//!   votes until storage acknowledges the write. Otherwise a candidate that crashed, losing its
//!   campaign and part of its log, could win with votes granted to the longer log.
//! - Pre-votes change no durable state, so they need no storage.
//! - A node with a stalled disk starts no election, because it could not persist its own vote.
//! - A node that lost its log neither votes nor campaigns until the log is refilled. See
//!   [`lost_log`](crate::lost_log).
//!
//! See `leader` for the behavior of an elected leader.

use crate::error::StepError;
use crate::leader::{LeaderOutcome, LeaderState};
use crate::lost_log::LostLog;
use crate::message::Body;
use crate::notice::{Notice, VoteDecision, VoteKind};
use crate::quorum::ElectionStep;
use crate::raft::Raft;
use crate::status::Role;
use crate::types::{EntryId, NodeId, Term};
use crate::validate;

/// A node that declines to lead campaigns after this many election timeouts without a leader.
/// The others start an election within two.
const LAST_RESORT_TIMEOUTS: u32 = 3;

/// The kind of campaign to start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Campaign {
    /// A pre-vote.
    Pre,
    /// A real election, without a pre-vote.
    Real,
    /// An election that the leader requested with `TimeoutNow`.
    Transfer,
}

impl Raft {
    /// Advances the node's clock by one tick.
    pub fn tick(&mut self) {
        self.writes.tick();
        self.tick_witness();
        self.reach.tick();
        self.leaderless_ticks =
            if self.leader().is_none() { self.leaderless_ticks.saturating_add(1) } else { 0 };
        if let Some(mut leader) = self.as_leader() {
            let outcome = leader.tick();
            self.step_down_if_due(outcome);
            return;
        }

        if !self.is_storing_vote() {
            self.timer.tick();
        }
        self.tick_relay();
        self.tick_failover();
        if !self.timer.is_timed_out() {
            return;
        }

        // A node that cannot campaign must also notice that its leader is gone.
        if self.role() == Role::Follower {
            self.suspect(self.leader());
            self.role.become_follower(NodeId::NONE);
        }
        if self.is_promotable() {
            // Restart the timer, or a candidate whose messages were lost would campaign on every
            // tick.
            self.timer.restart();
            self.campaign();
        }
    }

    /// Returns true while an election waits for this node's disk. That time does not count toward
    /// the timeout, because the candidate's sync and the voter's together could always exceed it.
    fn is_storing_vote(&self) -> bool {
        let vote = self.ballot.vote();
        self.leader().is_none() && !vote.is_none() && !self.is_vote_durable(vote)
    }

    /// Returns true if a vote for `node` in the current term is durable.
    fn is_vote_durable(&self, node: NodeId) -> bool {
        let durable = self.writes.durable();
        durable.term == self.ballot.term() && durable.vote == node
    }

    /// Starts an election, or a pre-vote if enabled.
    ///
    /// Does nothing if this node is the leader, is not a voter, has an unapplied membership change
    /// or has a stalled disk. A sole voter becomes the leader as soon as its vote is durable.
    pub fn campaign(&mut self) {
        self.start_campaign(if self.config.pre_vote { Campaign::Pre } else { Campaign::Real });
    }

    /// Sets whether this node stays out of elections. It then neither votes, campaigns nor leads,
    /// but still follows a leader that the others elect.
    pub fn set_abstains(&mut self, abstains: bool) {
        self.abstains = abstains;
        if abstains && self.role() != Role::Follower {
            self.become_follower(self.ballot.term(), NodeId::NONE);
        }
    }

    /// Sets whether this node leaves the leadership to the other voters. It still votes.
    ///
    /// It campaigns only if they elect no leader, because its log may have committed entries that
    /// theirs lack. The caller must then transfer the leadership.
    pub fn set_declines_to_lead(&mut self, declines: bool) {
        self.declines_to_lead = declines;
    }

    /// Transfers leadership to the voter `to`. A follower forwards the request to the leader.
    ///
    /// The leader rejects proposals until the transfer completes or `election_ticks` elapse. Does
    /// nothing if there is no known leader or `to` is not a voter.
    pub fn transfer_leader(&mut self, to: NodeId) {
        if let Some(mut leader) = self.as_leader() {
            leader.transfer_to(to);
        } else if !self.leader().is_none() {
            let body = Body::TransferLeader { transferee: to };
            self.outbox.send(self.leader(), self.ballot.term(), body);
        }
    }

    /// Becomes a follower of `leader` in `term`, which may be the current term, and resets the
    /// election timer.
    pub(crate) fn become_follower(&mut self, term: Term, leader: NodeId) {
        self.ballot.enter(term);
        self.timer.reset();
        self.role.become_follower(leader);
        self.outbox.notice(Notice::Became { role: Role::Follower, term });
    }

    /// Accepts `from` as the leader of the current term and restarts the election timer.
    pub(crate) fn follow(&mut self, from: NodeId) -> Result<(), StepError> {
        self.failover = None;
        // Followers exchange no messages, so this node would not learn that a suspect is back.
        self.suspects.clear();

        match self.role() {
            // A term has only one leader, so either this message or this node's election is
            // invalid.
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

    /// Returns true if the leader lease is active: `check_quorum` is enabled and the last contact
    /// with a leader was within one election timeout.
    pub(crate) fn is_in_lease(&self) -> bool {
        self.config.check_quorum
            && !self.leader().is_none()
            && self.ticks_since_leader() < self.config.election_ticks
    }

    /// Returns the ticks since the last contact with the leader. On the leader itself, returns the
    /// ticks since its last quorum check.
    pub(crate) fn ticks_since_leader(&self) -> u32 {
        self.role.leadership().map_or(self.timer.elapsed(), LeaderState::check_elapsed)
    }

    /// Responds to a vote request in the current term.
    pub(crate) fn handle_vote(&mut self, from: NodeId, last: EntryId) {
        let grant = self.can_vote() && self.is_free_to_vote(from) && self.log.is_up_to_date(last);
        self.notice_vote(VoteKind::Real, from, last, decision_of(grant));
        if grant {
            // Give the candidate time to win. A rejection does not restart the timer, because this
            // node may have the longer log and be the only electable one.
            self.timer.restart();
            self.wait_for_witness();
            self.ballot.vote_for(from);
        }

        let body = Body::VoteResponse { reject: !grant, is_blank: self.is_blank() };
        self.outbox.send_after_sync(from, self.ballot.term(), body);
    }

    /// Responds to a pre-vote request from `from` for `term`. Learners respond too, because the
    /// candidate may know of their promotion before they do.
    pub(crate) fn handle_pre_vote(&mut self, from: NodeId, term: Term, last: EntryId) {
        let own_term = self.ballot.term();
        // A vote in the current term does not restrict a later term.
        let is_free = term > own_term || self.is_free_to_vote(from);
        let outranks = self.outranks(from, last);
        let grant = self.can_vote() && is_free && self.log.is_up_to_date(last) && !outranks;
        self.notice_vote(VoteKind::Pre, from, last, decision_of(grant));

        // Two simultaneous pre-candidates would both succeed and then split the real vote, so the
        // lower ID yields. Its timer keeps running in case the other never wins.
        let yields = from > self.config.id || self.is_failing_over();
        if grant && term > own_term && self.role() == Role::PreCandidate && yields {
            self.role.become_follower(NodeId::NONE);
            self.outbox.notice(Notice::Became { role: Role::Follower, term: own_term });
        }

        // A grant echoes the requested term. A rejection carries this node's term, so that a
        // lagging candidate catches up.
        let term = if grant { term } else { own_term };
        let body = Body::PreVoteResponse { reject: !grant, is_blank: self.is_blank() };
        self.outbox.send_after_sync(from, term, body);
        if outranks {
            self.challenge(from);
        }
    }

    /// Handles a vote response in the current term.
    pub(crate) fn handle_vote_response(&mut self, from: NodeId, reject: bool, is_blank: bool) {
        if self.role() == Role::Candidate {
            let granted = self.is_valid_vote(from, reject, is_blank);
            self.count_vote(from, granted);
        }
    }

    /// Handles the response to a pre-vote request.
    pub(crate) fn handle_pre_vote_response(
        &mut self,
        from: NodeId,
        term: Term,
        reject: bool,
        is_blank: bool,
    ) {
        self.stop_failover_if_alive(from);
        self.count_responder(from);

        // Ignore responses to an earlier pre-vote.
        let own_term = self.ballot.term();
        let asked = if reject { own_term } else { own_term.next() };
        if self.role() == Role::PreCandidate && term == asked {
            let granted = self.is_valid_vote(from, reject, is_blank);
            self.count_vote(from, granted);
        }
    }

    /// Starts an election immediately at the leader's request, skipping the pre-vote.
    pub(crate) fn handle_timeout_now(&mut self, from: NodeId) {
        if self.role() == Role::Follower {
            self.outbox.notice(Notice::TimeoutNowReceived { from, term: self.ballot.term() });
            self.start_campaign(Campaign::Transfer);
        }
    }

    /// Handles a heartbeat response, which may let a removed leader step down.
    pub(crate) fn handle_heartbeat_response(
        &mut self,
        from: NodeId,
        context: &[u8],
        lacks_space: bool,
    ) {
        if let Some(mut leader) = self.as_leader() {
            let outcome = leader.handle_heartbeat_response(from, context, lacks_space);
            self.step_down_if_due(outcome);
        }
    }

    /// Counts a candidate's own vote if it has become durable.
    pub(crate) fn count_durable_vote(&mut self) {
        let id = self.config.id;
        if self.role() == Role::Candidate && self.is_vote_durable(id) {
            self.count_vote(id, true);
        }
    }

    /// Emits a notice of the decision on a vote request. Call this before casting the vote, because
    /// the notice reports the previous vote.
    pub(crate) fn notice_vote(
        &mut self,
        poll: VoteKind,
        candidate: NodeId,
        candidate_last: EntryId,
        decision: VoteDecision,
    ) {
        self.outbox.notice(Notice::VoteDecided {
            poll,
            decision,
            candidate,
            candidate_last,
            last: self.log.last(),
            vote: self.ballot.vote(),
            term: self.ballot.term(),
        });
    }

    fn step_down_if_due(&mut self, outcome: LeaderOutcome) {
        match outcome {
            LeaderOutcome::Continue => {}
            LeaderOutcome::StepDown => self.become_follower(self.ballot.term(), NodeId::NONE),
        }
    }

    /// Returns true if this node may vote for `node` in the current term. A node that knows the
    /// term's leader grants no new vote, even if it has not voted.
    fn is_free_to_vote(&self, node: NodeId) -> bool {
        let vote = self.ballot.vote();
        (vote.is_none() && self.leader().is_none()) || vote == node
    }

    /// Returns true if this node's log has no entry from an elected leader: it is new or was wiped.
    pub(crate) fn is_blank(&self) -> bool {
        self.log.last().term.is_blank()
    }

    /// Returns true if this node is a voter that is fit to become the leader.
    fn is_promotable(&self) -> bool {
        let is_voter = self.conf().is_voter(self.config.id);
        let is_fit = self.can_vote() && !self.log.is_installing() && !self.writes.is_stalled();
        is_voter && is_fit && !self.waits_for_other_candidates()
    }

    /// Returns true if this node declines to lead, and the other voters may still elect a leader.
    fn waits_for_other_candidates(&self) -> bool {
        let patience = self.config.election_ticks.saturating_mul(LAST_RESORT_TIMEOUTS);
        self.declines_to_lead && self.conf().voters.len() > 1 && self.leaderless_ticks < patience
    }

    /// Returns true unless this node abstains, or is recovering from a lost log.
    fn can_vote(&self) -> bool {
        !self.abstains && self.lost_log == LostLog::Intact
    }

    pub(crate) fn can_campaign(&self) -> bool {
        // An unapplied, committed membership change may alter the voters. With an outdated voter
        // set, two nodes could each win a majority.
        self.role() != Role::Leader
            && self.is_promotable()
            && !self.log.has_unapplied_conf_change()
            && self.ballot.term().0 < validate::LIMIT
    }

    pub(crate) fn start_campaign(&mut self, campaign: Campaign) {
        if !self.can_campaign() {
            return;
        }

        self.outbox.notice(Notice::ElectionStarted { term: self.ballot.term() });
        match campaign {
            Campaign::Pre => self.start_pre_vote(),
            Campaign::Real => self.request_votes(false),
            Campaign::Transfer => self.request_votes(true),
        }
    }

    /// Starts a pre-vote. The term is not incremented, so a partitioned node does not return with a
    /// high term and depose a healthy leader (Raft thesis, 9.6).
    fn start_pre_vote(&mut self) {
        let term = self.ballot.term();
        self.role.become_pre_candidate();
        self.timer.draw_timeout();
        self.outbox.notice(Notice::Became { role: Role::PreCandidate, term });

        let last = self.log.last();
        let EntryId { index: last_index, term: last_term } = last;
        for to in self.other_voters() {
            self.outbox.notice(Notice::VoteRequested { poll: VoteKind::Pre, to, last, term });
            self.outbox.send(to, term.next(), Body::PreVote { last_index, last_term });
        }

        // A pre-vote needs no storage, so this node's own counts immediately.
        self.count_vote(self.config.id, true);
    }

    /// Becomes a candidate in the next term. `transfer` marks an election that the leader asked
    /// for, in which the voters ignore its lease.
    pub(crate) fn request_votes(&mut self, transfer: bool) {
        assert!(self.can_vote(), "a node that cannot vote does not campaign");

        let term = self.ballot.term().next();
        self.ballot.enter(term);
        self.ballot.vote_for(self.config.id);
        self.timer.reset();
        self.wait_for_witness();
        self.role.become_candidate();
        self.discount_down_leader();
        self.outbox.notice(Notice::Became { role: Role::Candidate, term });

        let last = self.log.last();
        let EntryId { index: last_index, term: last_term } = last;
        for to in self.other_voters() {
            self.outbox.notice(Notice::VoteRequested { poll: VoteKind::Real, to, last, term });
            let body = Body::Vote { last_index, last_term, transfer };
            self.outbox.send_after_sync(to, term, body);
        }
        // The candidate's own vote counts only once it is durable. See `count_durable_vote`.
    }

    /// Returns whether the response of `voter` counts as a vote for this candidate.
    fn is_valid_vote(&mut self, voter: NodeId, reject: bool, is_blank: bool) -> bool {
        if reject {
            return false;
        }

        let is_trusted = self.quorum().trusts_vote(is_blank);
        if !is_trusted {
            self.outbox.notice(Notice::VoteDiscounted { voter });
        }
        is_trusted
    }

    /// Records a node's vote, and changes role if that decides the election.
    fn count_vote(&mut self, from: NodeId, granted: bool) {
        let role = self.role();
        let term = self.ballot.term();
        let poll = if role == Role::PreCandidate { VoteKind::Pre } else { VoteKind::Real };
        let Some(votes) = self.role.votes_mut() else { return };

        let is_first_response = votes.record(from, granted);
        let new_vote = if is_first_response { Some(granted) } else { None };
        self.outbox.notice(Notice::VoteReceived { poll, from, granted, term });
        let granted = votes.granted();
        let rejected = votes.rejected();
        self.outbox.notice(Notice::VotesCounted { poll, granted, rejected });

        let votes = self.role.votes().expect("recording a vote does not change the role");
        match self.quorum().election_step(self.config.id, votes, new_vote) {
            ElectionStep::Wait => {}
            ElectionStep::BackOff => {
                self.timer.reset();
                self.wait_for_witness();
            }
            ElectionStep::BreakTie(candidacy) => self.request_tiebreak(poll, candidacy),
            ElectionStep::Concede => {
                self.become_follower(term, NodeId::NONE);
                if role == Role::Candidate {
                    self.retry_failover();
                }
            }
            ElectionStep::Win if role == Role::PreCandidate => self.request_votes(false),
            ElectionStep::Win => self.become_leader(),
        }
    }

    pub(crate) fn become_leader(&mut self) {
        assert_eq!(self.ballot.vote(), self.config.id, "a leader has voted for itself");

        self.failover = None;
        // Draw a new timeout for use after this leader steps down.
        self.timer.reset();

        let next = self.log.last_index().next();
        let max_inflight = self.config.max_inflight_messages;
        self.role.become_leader(self.membership.conf(), next, max_inflight);
        if let Some(mut leader) = self.as_leader() {
            leader.begin_term();
            leader.reset_grants();
        }

        // A missing vote is no evidence, because the witness can vote sooner than a healthy voter.
        // Excluding that voter would leave the cluster unable to survive the loss of this node.
        for voter in std::mem::take(&mut self.suspects) {
            self.suspect(voter);
        }

        let term = self.ballot.term();
        self.outbox.notice(Notice::Became { role: Role::Leader, term });
    }

    pub(crate) fn other_voters(&self) -> Vec<NodeId> {
        let voters = self.conf().voters.iter().copied();
        voters.filter(|&node| node != self.config.id).collect()
    }
}

fn decision_of(grant: bool) -> VoteDecision {
    if grant { VoteDecision::Cast } else { VoteDecision::Rejected }
}
