//! Asks the witness to decide an election in which a candidate has the votes of a
//! [half](crate::witness), and probes the witness.
//!
//! `quorum` decides when a candidate may use the witness's vote.

use crate::lost_log::LostLog;
use crate::notice::VoteKind;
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
        let name = if self.quorum().can_tie() { name } else { None };
        if name == self.witness.as_ref().map(|link| link.name) {
            return;
        }

        self.witness = name.map(|name| WitnessLink::new(self.config.id, name, decode));
        if let Some(mut leader) = self.as_leader() {
            leader.reset_grants();
        }
    }

    /// Processes the outcome of a request in [`Ready::witness`](crate::Ready::witness).
    ///
    /// A candidate asks only when it has the votes of a half, so the witness's vote decides its
    /// poll.
    pub fn step_witness(&mut self, response: &WitnessResponse) {
        let WitnessResponse { request, accepted, record } = response;
        let is_usable =
            self.lost_log == LostLog::Intact && record.position.term.0 <= validate::LIMIT;
        let Some(link) = &mut self.witness else { return };
        if link.name != request.name || !is_usable {
            return;
        }
        link.observe(response);

        let term = self.ballot.term();
        let asked = request.position.term;
        if record.position.term > term {
            self.become_follower(record.position.term, NodeId::NONE);
            self.wait_for_witness();
        } else if let Some(mut leader) = self.as_leader() {
            leader.handle_witness_response(response);
        } else if *accepted
            && let WitnessCall::PreVote(candidacy) | WitnessCall::Vote(candidacy) = &request.call
            && self.quorum().can_break_tie(&candidacy.half)
        {
            match (&request.call, self.role()) {
                (WitnessCall::PreVote(_), Role::PreCandidate) if asked == term.next() => {
                    self.request_votes(false);
                }
                (WitnessCall::Vote(_), Role::Candidate) if asked == term => self.become_leader(),
                _ => {}
            }
        }
    }

    /// Probes the witness about once per election timeout.
    pub(crate) fn tick_witness(&mut self) {
        let is_voter = self.conf().is_voter(self.config.id);
        let Some(link) = &mut self.witness else { return };
        let is_probe_due = link.tick(self.config.election_ticks);
        if is_probe_due && is_voter {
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

    /// Asks for the witness's vote or pre-vote.
    pub(crate) fn request_tiebreak(&mut self, poll: VoteKind, candidacy: Candidacy) {
        let link = self.witness.as_ref().expect("only a quorum with a witness reports a tie");
        let (term, call) = match poll {
            VoteKind::Pre => (self.ballot.term().next(), WitnessCall::PreVote(candidacy)),
            VoteKind::Real => (self.ballot.term(), WitnessCall::Vote(candidacy)),
        };
        let position = WitnessPosition { term, serial: 0 };
        self.outbox.ask_witness(link.request(position, self.log.last(), call));
    }
}
