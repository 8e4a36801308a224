//! Asks the witness to decide an election in which a candidate has half of the votes, and probes
//! the witness.
//!
//! Invariants:
//! - A node does not use the witness's vote while its log has an unapplied membership change,
//!   because a half of the old voters may be disjoint from a majority of the new ones.
//! - A candidate does not win, even with a majority, if it lacks the record's committed entry.
//! - The vote of a blank node does not count. That node may have had the only copy of an entry.

use crate::lost_log::LostLog;
use crate::notice::Notice;
use crate::raft::Raft;
use crate::status::Role;
use crate::types::NodeId;
use crate::validate;
use crate::witness::{Candidacy, WitnessCall, WitnessPosition, WitnessResponse};
use crate::witness_link::{ConfChangeDecoder, WitnessLink};

impl Raft {
    /// Sets the name of the witness's record as of the applied state, or `None` if there is none.
    ///
    /// Call this at startup, after installing a snapshot, and for each membership change before
    /// [`Raft::set_applied`]. Only a membership change may introduce a name, and one that changes
    /// the voters must drop it.
    pub fn set_witness(&mut self, name: Option<u64>, decode: ConfChangeDecoder) {
        let name = name.filter(|_| self.conf().voters.len().is_multiple_of(2));
        if name == self.witness.as_ref().map(|link| link.name) {
            return;
        }

        self.witness = name.map(|name| WitnessLink::new(self.config.id, name, decode));
        if let Some(mut leader) = self.as_leader() {
            leader.reset_grants();
        }
    }

    /// Processes the outcome of a request in [`Ready::witness`](crate::Ready::witness).
    pub fn step_witness(&mut self, response: &WitnessResponse) {
        let WitnessResponse { request, accepted, record } = response;
        let is_usable =
            self.lost_log == LostLog::Intact && record.position.term.0 <= validate::LIMIT;
        let link = self.witness.as_mut().filter(|link| link.name == request.name && is_usable);
        let Some(link) = link else { return };
        link.observe(response);

        let term = self.ballot.term();
        let asked = request.position.term;
        if record.position.term > term {
            self.become_follower(record.position.term, NodeId::NONE);
            self.wait_for_witness();
        } else if let Some(mut leader) = self.as_leader() {
            leader.handle_witness_response(response);
        } else if *accepted && self.may_use_witness() {
            match (&request.call, self.role()) {
                (WitnessCall::PreVote(_), Role::PreCandidate) if asked == term.next() => {
                    self.request_votes(false);
                }
                (WitnessCall::Vote(candidacy), Role::Candidate) if asked == term => {
                    self.become_leader(Some(&candidacy.half));
                }
                _ => {}
            }
        }
    }

    /// Probes the witness about once per election timeout.
    pub(crate) fn tick_witness(&mut self) {
        let is_voter = self.conf().is_voter(self.config.id);
        let Some(link) = &mut self.witness else { return };
        if link.tick(self.config.election_ticks) && is_voter {
            let position = WitnessPosition { term: self.ballot.term(), serial: 0 };
            self.outbox.ask_witness(link.request(position, self.log.last(), WitnessCall::Probe));
        }
    }

    /// Delays this node's next election, so that the candidate of this term can write the record.
    pub(crate) fn wait_for_witness(&mut self) {
        if let Some(link) = &self.witness {
            self.timer.extend(link.write_allowance());
        }
    }

    /// Returns whether the response of `voter` counts as a vote for this candidate.
    pub(crate) fn is_valid_vote(&mut self, voter: NodeId, reject: bool, is_blank: bool) -> bool {
        let Some(link) = &self.witness else { return !reject };
        let is_doubtful = is_blank || self.log.is_behind(link.committed);
        if is_doubtful && !reject {
            self.outbox.notice(Notice::VoteDiscounted { voter });
        }
        !reject && !is_doubtful
    }

    /// Returns true if this candidate can still get half of the votes, and may use the witness.
    pub(crate) fn can_win_with_witness(&self) -> bool {
        let voters = &self.conf().voters;
        let rejected = self.role.votes().map_or(0, |votes| votes.cast_by(voters, false).len());
        self.may_use_witness() && 2 * rejected <= voters.len()
    }

    /// Asks for the witness's vote if this candidate has the votes of a half, including its own.
    pub(crate) fn ask_witness_if_tied(&mut self) {
        let (Some(link), Some(votes)) = (&self.witness, self.role.votes()) else { return };
        let voters = &self.conf().voters;
        let half = votes.cast_by(voters, true);
        let is_tied = 2 * half.len() == voters.len() && half.contains(&self.config.id);
        if !is_tied || !self.may_use_witness() {
            return;
        }

        let candidacy = Candidacy { half, seen: link.seen };
        let (term, call) = match self.role() == Role::PreCandidate {
            true => (self.ballot.term().next(), WitnessCall::PreVote(candidacy)),
            false => (self.ballot.term(), WitnessCall::Vote(candidacy)),
        };
        let position = WitnessPosition { term, serial: 0 };
        self.outbox.ask_witness(link.request(position, self.log.last(), call));
    }

    fn may_use_witness(&self) -> bool {
        let has_record = self.witness.as_ref().is_some_and(|link| !link.is_retired);
        has_record && self.log.next_conf_change().is_none()
    }
}
