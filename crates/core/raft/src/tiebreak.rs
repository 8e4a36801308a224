//! Asks the witness to decide an election in which a candidate has half of the votes, and probes
//! the witness.
//!
//! Invariant: a node does not use the witness's vote while its log has an unapplied membership
//! change, because a half of the old voters may be disjoint from a majority of the new ones.

use crate::lost_log::LostLog;
use crate::raft::Raft;
use crate::status::Role;
use crate::types::NodeId;
use crate::validate;
use crate::witness::{
    Candidacy, WitnessCall, WitnessLink, WitnessPosition, WitnessRequest, WitnessResponse,
};

impl Raft {
    /// Sets the name of the witness's record as of the applied state, or `None` if there is none.
    ///
    /// Call this at startup, after installing a snapshot, and for each membership change before
    /// [`Raft::set_applied`]. Only a membership change may introduce a name, and one that changes
    /// the voters must drop it.
    pub fn set_witness(&mut self, name: Option<u64>) {
        let name = name.filter(|_| self.conf().voters.len().is_multiple_of(2));
        if name == self.witness.map(|link| link.name) {
            return;
        }
        let seen = WitnessPosition::default();
        self.witness = name.map(|name| WitnessLink { name, seen, probe_ticks: 0 });
        if let Some(mut leader) = self.as_leader() {
            leader.reset_halves(None);
        }
    }

    /// Processes the outcome of a request in [`Ready::witness`](crate::Ready::witness).
    pub fn step_witness(&mut self, response: &WitnessResponse) {
        let WitnessResponse { request, accepted, record } = response;
        let is_usable =
            self.lost_log == LostLog::Intact && record.position.term.0 <= validate::LIMIT;
        let link = self.witness.as_mut().filter(|link| link.name == request.name && is_usable);
        let Some(link) = link else { return };
        link.seen = link.seen.max(record.position);
        let (term, asked) = (self.ballot.term(), request.position.term);
        if record.position.term > term {
            self.become_follower(record.position.term, NodeId::NONE);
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

    /// Probes the witness once per election timeout.
    pub(crate) fn tick_witness(&mut self) {
        let is_voter = self.conf().is_voter(self.config.id);
        let Some(link) = self.witness.as_mut().filter(|_| is_voter) else { return };
        link.probe_ticks = link.probe_ticks.saturating_sub(1);
        if link.probe_ticks == 0 {
            link.probe_ticks = self.config.election_ticks;
            let position = WitnessPosition { term: self.ballot.term(), serial: 0 };
            let (name, from, call) = (link.name, self.config.id, WitnessCall::Probe);
            self.outbox.ask_witness(WitnessRequest {
                name,
                from,
                position,
                entry: self.log.last(),
                call,
            });
        }
    }

    /// Returns true if this candidate can still get half of the votes, and may use the witness.
    pub(crate) fn can_win_with_witness(&self) -> bool {
        let voters = &self.conf().voters;
        let rejected = self.role.votes().map_or(0, |votes| votes.cast_by(voters, false).len());
        self.may_use_witness() && 2 * rejected <= voters.len()
    }

    /// Asks for the witness's vote if this candidate has the votes of a half, including its own.
    pub(crate) fn ask_witness_if_tied(&mut self) {
        let (Some(link), Some(votes)) = (self.witness, self.role.votes()) else { return };
        let (from, voters) = (self.config.id, &self.conf().voters);
        let half = votes.cast_by(voters, true);
        if 2 * half.len() != voters.len() || !half.contains(&from) || !self.may_use_witness() {
            return;
        }
        let candidacy = Candidacy { half, seen: link.seen };
        let (term, call) = match self.role() == Role::PreCandidate {
            true => (self.ballot.term().next(), WitnessCall::PreVote(candidacy)),
            false => (self.ballot.term(), WitnessCall::Vote(candidacy)),
        };
        let position = WitnessPosition { term, serial: 0 };
        self.outbox.ask_witness(WitnessRequest {
            name: link.name,
            from,
            position,
            entry: self.log.last(),
            call,
        });
    }

    fn may_use_witness(&self) -> bool {
        self.witness.is_some() && self.log.next_conf_change().is_none()
    }
}
