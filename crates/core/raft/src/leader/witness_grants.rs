//! Obtains the witness's grants and confirmations, so that the leader can continue with a
//! [half](crate::witness).
//!
//! A half commits only under a grant, which excludes the other voters from elections. So the leader
//! asks for one only when there is something to commit. Until then the witness confirms each read
//! round, like one more voter, unless it is too slow for that.
//!
//! Invariants:
//! - A grant is used only after the witness has accepted it, and never again after the leader has
//!   asked for anything else.
//! - A grant or release is requested only when the new quorum has every committed entry and an
//!   entry of this term.
//!
//! `quorum` decides what a half may do with that support.

use super::Leader;
use crate::quorum::{VoterShare, WitnessSupport, reached_by_all};
use crate::types::{EntryId, Index, NodeId};
use crate::witness::{WitnessCall, WitnessPosition, WitnessResponse};

/// Request intervals without a response from the witness after which a half stops being a quorum.
/// Safety does not depend on it unless the record is rolled back.
const SILENT_INTERVALS_MAX: u32 = 3;
/// Election timeouts between updates of the committed entry in the record. A member that is
/// restored from an older copy than this cannot win the witness's vote.
const REFRESH_TIMEOUTS: u32 = 10;

/// Consecutive slow confirmations after which the leader asks for a grant. Readiness probes and
/// lease renewals would otherwise keep timing out.
const SLOW_CONFIRMATIONS_MAX: u32 = 3;

/// The leader's choice of a quorum, and the witness's view of it.
#[derive(Clone, Debug, Default)]
pub(super) struct GrantState {
    /// The serial of the last grant or release in this term.
    serial: u64,
    /// The commit index in that request, and the ticks since then.
    reported: Index,
    reported_ticks: u32,
    choice: QuorumChoice,
    /// The voters outside any grant that the record has or may still accept.
    pub(super) excluded: Vec<NodeId>,
    /// The latest read round that the witness has confirmed.
    confirmed_round: u64,
    /// Ticks for which the leader still waits for a confirmation in flight.
    confirm_ticks: u32,
    /// The number of consecutive confirmations that took more than half an election timeout.
    slow_confirmations: u32,
}

/// A quorum that the leader wants the witness to record.
#[derive(Clone, Debug, Default)]
struct QuorumChoice {
    /// The half, or `None` for a majority.
    half: Option<Vec<NodeId>>,
    /// Requests with a higher serial are for this choice.
    after_serial: u64,
    /// The position at which the witness last accepted this choice.
    accepted: Option<WitnessPosition>,
    /// Ticks until the next request, or `None` while the record is current.
    request_ticks: Option<u32>,
    /// Ticks since the witness last showed a record with which the leader can continue.
    silent_ticks: u32,
}

impl GrantState {
    /// Chooses `half` as the quorum, or a majority for `None`. The previous grant is no longer
    /// used, and a request to the witness becomes due.
    fn choose(&mut self, half: Option<Vec<NodeId>>) {
        let after_serial = self.serial;
        self.choice =
            QuorumChoice { half, after_serial, request_ticks: Some(0), ..QuorumChoice::default() };
    }
}

impl Leader<'_> {
    /// Starts over with the current witness.
    pub(crate) fn reset_grants(&mut self) {
        self.state.grants =
            GrantState { serial: self.state.grants.serial, ..GrantState::default() };
        self.state.grants.choose(None);
    }

    /// Stops counting on a follower that seems to be down, until it keeps up again.
    pub(crate) fn handle_down(&mut self, node: NodeId) {
        if let Some(progress) = self.follower_mut(node) {
            progress.assume_down();
        }
    }

    /// Advances the timers of the requests to the witness. Schedules a request if the committed
    /// entry in its record is outdated.
    pub(super) fn tick_grants(&mut self) {
        let GrantState { choice, reported, reported_ticks, confirm_ticks, .. } =
            &mut self.state.grants;
        choice.request_ticks = choice.request_ticks.map(|ticks| ticks.saturating_sub(1));
        choice.silent_ticks = choice.silent_ticks.saturating_add(1);
        *confirm_ticks = confirm_ticks.saturating_sub(1);
        *reported_ticks = reported_ticks.saturating_add(1);

        let is_old = *reported_ticks / REFRESH_TIMEOUTS >= self.config.election_ticks;
        if is_old && *reported < self.log.commit() {
            choice.request_ticks = choice.request_ticks.or(Some(0));
        }
    }

    /// Chooses a quorum of the voters that keep up, and sends the witness the due requests.
    pub(crate) fn update_grants(&mut self) {
        if self.witness.is_none() {
            return;
        }

        match self.quorum().share(|node| self.keeps_up(node)) {
            VoterShare::Minority => {}
            VoterShare::Half => self.continue_with_half(),
            VoterShare::Majority => {
                if self.state.grants.choice.half.is_some() {
                    self.state.grants.choose(None);
                }
                self.state.grants.slow_confirmations = 0;
            }
        }

        let choice = &self.state.grants.choice;
        let is_due = choice.request_ticks == Some(0);
        let match_index = |node| self.match_index(node);
        if is_due && self.quorum().may_record(choice.half.as_deref(), self.term, match_index) {
            self.request_choice();
        }
    }

    /// Chooses the half that keeps up if it needs a grant. Until it has one, the witness confirms
    /// its reads.
    fn continue_with_half(&mut self) {
        let half = self.quorum().select(|node| self.keeps_up(node));
        let stored = reached_by_all(&half, |node| self.match_index(node));
        let would_commit = stored.is_some_and(|index| index > self.log.commit());
        let is_slow = self.state.grants.slow_confirmations >= SLOW_CONFIRMATIONS_MAX;
        let is_chosen = self.state.grants.choice.half.as_ref() == Some(&half);

        if (would_commit || is_slow) && !is_chosen {
            self.state.grants.choose(Some(half));
        } else if self.witness_support().granted_half != Some(&half) {
            self.request_confirmation();
        }
    }

    /// Asks the witness to record the chosen quorum: a grant for a half, or a release for a
    /// majority. Excluded voters accumulate, because an earlier request may still succeed.
    fn request_choice(&mut self) {
        let interval = self.request_interval();
        let grants = &mut self.state.grants;
        debug_assert!(self.log.commit() >= grants.reported, "the commit index never decreases");
        grants.serial += 1;
        grants.reported = self.log.commit();
        grants.reported_ticks = 0;
        grants.choice.request_ticks = Some(interval);

        if let Some(half) = &grants.choice.half {
            let is_excluded = |it: &NodeId| !half.contains(it) || grants.excluded.contains(it);
            grants.excluded = self.conf.voters.iter().copied().filter(is_excluded).collect();
        }

        let call = match &grants.choice.half {
            Some(half) => WitnessCall::Grant(half.clone()),
            None => WitnessCall::Release,
        };
        self.ask_witness(self.state.grants.serial, call);
    }

    /// Asks the witness to confirm the current read round, if reads wait for it and no such request
    /// is in flight.
    fn request_confirmation(&mut self) {
        let round = self.state.reads.round();
        let grants = &mut self.state.grants;
        let is_needed = self.state.reads.is_waiting() && grants.confirmed_round < round;
        if is_needed && grants.confirm_ticks == 0 {
            grants.confirm_ticks = self.config.election_ticks;
            self.ask_witness(0, WitnessCall::Confirm(round));
        }
    }

    /// Sends `call` with the last committed entry. `serial` orders this term's grants and releases,
    /// and is 0 for a call that only reads the record.
    fn ask_witness(&mut self, serial: u64, call: WitnessCall) {
        let link = self.witness.expect("only a leader with a witness sends requests");
        let index = self.log.commit();
        let entry = EntryId { index, term: self.log.term(index).unwrap_or_default() };
        let position = WitnessPosition { term: self.term, serial };
        self.outbox.ask_witness(link.request(position, entry, call));
    }

    /// Commits and confirms what was waiting for the witness, or for a membership change to be
    /// applied.
    pub(crate) fn use_witness(&mut self) {
        if self.witness.is_some() {
            self.advance_commit();
            self.confirm_reads();
        }
    }

    /// Handles a response whose record has no later term than this leader's.
    pub(crate) fn handle_witness_response(&mut self, response: &WitnessResponse) {
        let GrantState {
            choice, excluded, confirmed_round, confirm_ticks, slow_confirmations, ..
        } = &mut self.state.grants;
        let asked = response.request.position;
        let is_accepted = response.accepted && asked.term == self.term;
        if is_accepted && asked.serial > choice.after_serial {
            choice.accepted = choice.accepted.max(Some(asked));
            choice.request_ticks = None;
            match &choice.half {
                Some(half) => excluded.retain(|node| !half.contains(node)),
                None => excluded.clear(),
            }
        }

        // The record was rolled back, or this response was delayed.
        if choice.accepted.is_some_and(|accepted| response.record.position < accepted) {
            choice.request_ticks = choice.request_ticks.or(Some(0));
            return;
        }

        // A witness that can only be read is of no use to a half that waits for its grant.
        if choice.accepted.is_some() || choice.half.is_none() {
            choice.silent_ticks = 0;
        }

        if is_accepted && let WitnessCall::Confirm(round) = response.request.call {
            *confirmed_round = round.max(*confirmed_round);
            *confirm_ticks = 0;
            let read_ticks = self.witness.map_or(0, |link| link.read_ticks);
            let is_slow = read_ticks > self.config.election_ticks / 2;
            *slow_confirmations = if is_slow { slow_confirmations.saturating_add(1) } else { 0 };
        }
        self.use_witness();
    }

    /// Returns the support that this leader currently has from the witness.
    pub(super) fn witness_support(&self) -> WitnessSupport<'_> {
        if self.witness.is_none() {
            return WitnessSupport::default();
        }

        let GrantState { choice, confirmed_round, .. } = &self.state.grants;
        let is_active = choice.silent_ticks / SILENT_INTERVALS_MAX < self.request_interval();
        let is_usable = is_active && choice.accepted.is_some();
        let granted_half = if is_usable { choice.half.as_deref() } else { None };
        WitnessSupport { is_active, granted_half, confirmed_round: *confirmed_round }
    }

    /// Returns true unless there is no witness, or it has ignored a request for a grant. It then
    /// counts again once it has accepted the release.
    pub(super) fn may_get_grant(&self) -> bool {
        let GrantState { choice, excluded, .. } = &self.state.grants;
        let is_granting = choice.half.is_some() && self.witness_support().is_active;
        self.witness.is_some() && (excluded.is_empty() || is_granting)
    }

    /// Returns true if `node` is this node or keeps up with it. The time limit is shorter than an
    /// election timeout, so that the leader reaches the witness before a follower that is cut off.
    pub(super) fn keeps_up(&self, node: NodeId) -> bool {
        let limit =
            self.config.heartbeat_ticks.saturating_mul(2).max(self.config.election_ticks / 2);
        let progress = self.state.progress.get(&node);
        node == self.config.id || progress.is_some_and(|progress| progress.pace.is_within(limit))
    }

    /// Returns the ticks after which a request counts as lost.
    fn request_interval(&self) -> u32 {
        let delay = self.witness.map_or(0, |link| link.write_allowance());
        self.config.election_ticks.saturating_add(delay)
    }
}
