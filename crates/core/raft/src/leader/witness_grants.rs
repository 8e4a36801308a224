//! Lets the leader continue with half of the voters and the witness.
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
//! - A half commits nothing after an unapplied membership change, and confirms no read while there
//!   is one. It never commits the removal of one of its own voters.

use super::Leader;
use crate::quorum;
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

    /// Stops counting on a follower whose process is gone.
    pub(crate) fn handle_down(&mut self, node: NodeId) {
        if let Some(progress) = self.follower_mut(node) {
            progress.pace.assume_down();
        }
    }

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

        let count = self.current_voters().count();
        let chosen = self.state.grants.choice.half.as_deref();
        if self.is_half(count) {
            let half: Vec<NodeId> = self.current_voters().collect();
            let would_commit = self.reached_by_all(&half) > Some(self.log.commit());
            let is_slow = self.state.grants.slow_confirmations >= SLOW_CONFIRMATIONS_MAX;
            if (would_commit || is_slow) && chosen != Some(&half) {
                self.state.grants.choose(Some(half));
            } else if self.granted_half() != Some(&half) {
                self.request_confirmation();
            }
        } else if count >= quorum::majority(self.conf.voters.len()) {
            if chosen.is_some() {
                self.state.grants.choose(None);
            }
            self.state.grants.slow_confirmations = 0;
        }

        if self.state.grants.choice.request_ticks == Some(0) && self.is_choice_complete() {
            self.request_choice();
        }
    }

    fn request_choice(&mut self) {
        let interval = self.request_interval();
        let grants = &mut self.state.grants;
        grants.serial += 1;
        grants.reported = self.log.commit();
        grants.reported_ticks = 0;
        grants.choice.request_ticks = Some(interval);

        if let Some(half) = &grants.choice.half {
            let is_excluded = |it: &NodeId| !half.contains(it) || grants.excluded.contains(it);
            grants.excluded = self.conf.voters.iter().copied().filter(is_excluded).collect();
        }

        let call = grants.choice.half.clone().map_or(WitnessCall::Release, WitnessCall::Grant);
        self.ask_witness(self.state.grants.serial, call);
    }

    fn request_confirmation(&mut self) {
        let round = self.state.reads.round();
        let grants = &mut self.state.grants;
        let is_needed = self.state.reads.is_waiting() && grants.confirmed_round < round;
        if is_needed && grants.confirm_ticks == 0 {
            grants.confirm_ticks = self.config.election_ticks;
            self.ask_witness(0, WitnessCall::Confirm(round));
        }
    }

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
        let GrantState { choice, excluded, confirmed_round, confirm_ticks, .. } =
            &mut self.state.grants;
        let asked = response.request.position;
        let is_accepted = response.accepted && asked.term == self.term;
        if is_accepted && asked.serial > choice.after_serial {
            choice.accepted = choice.accepted.max(Some(asked));
            choice.request_ticks = None;
            excluded.retain(|node| choice.half.as_ref().is_some_and(|half| !half.contains(node)));
        }

        // The record was rolled back, or this response was delayed.
        if Some(response.record.position) < choice.accepted {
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
            let took = self.witness.map_or(0, |link| link.read_ticks);
            let count = &mut self.state.grants.slow_confirmations;
            *count =
                if took > self.config.election_ticks / 2 { count.saturating_add(1) } else { 0 };
        }
        self.use_witness();
    }

    /// Returns true if `count` is exactly half of the voters.
    pub(super) fn is_half(&self, count: usize) -> bool {
        2 * count == self.conf.voters.len()
    }

    /// Returns true if the witness counts toward the quorum check.
    pub(super) fn is_witness_active(&self) -> bool {
        let silent_ticks = self.state.grants.choice.silent_ticks;
        self.witness.is_some() && silent_ticks / SILENT_INTERVALS_MAX < self.request_interval()
    }

    /// Returns the latest read round that the granted half has confirmed, or any half together with
    /// the witness.
    pub(super) fn confirmed_by_half(&self) -> Option<u64> {
        if self.witness.is_none() || self.log.next_conf_change().is_some() {
            return None;
        }

        let acked = |node| self.acked_round(node);
        let by_grant = self.granted_half().and_then(|half| half.iter().copied().map(acked).min());
        let by_any = quorum::reached_by(self.conf.voters.len() / 2, &self.conf.voters, acked);
        by_any.min(Some(self.state.grants.confirmed_round)).max(by_grant)
    }

    /// Returns the highest index that the granted half may commit. The half has an entry of this
    /// term, so that index may be from an earlier one.
    pub(super) fn reached_by_half(&self) -> Option<Index> {
        let half = self.granted_half()?;
        let reached = self.reached_by_all(half)?;
        let Some(change) = self.log.next_conf_change() else { return Some(reached) };

        let removes_own = half.contains(&self.witness?.removed_by(&change.data));
        let limit = if removes_own { change.index.prev() } else { change.index };
        Some(reached.min(limit))
    }

    /// Returns true if `change` removes a voter that keeps up while no majority does. It could not
    /// be committed, and would block all later entries.
    pub(super) fn strands(&self, change: &[u8]) -> bool {
        let Some(link) = self.witness else { return false };
        let removed = link.removed_by(change);
        self.current_voters().count() < quorum::majority(self.conf.voters.len())
            && self.current_voters().any(|node| node == removed)
    }

    /// Returns true if `node`, whose log is blank, must get no entries yet. With only some of them,
    /// it could win the witness's vote until this leader has committed without it.
    pub(super) fn holds_back(&self, node: NodeId) -> bool {
        self.witness.is_some() && self.conf.is_voter(node) && self.read_index().is_none()
    }

    fn granted_half(&self) -> Option<&[NodeId]> {
        let choice = &self.state.grants.choice;
        if choice.accepted.is_none() || !self.is_witness_active() {
            return None;
        }
        choice.half.as_deref()
    }

    /// Returns true if the chosen quorum has every committed entry and an entry of this term.
    fn is_choice_complete(&self) -> bool {
        let reached = match &self.state.grants.choice.half {
            Some(half) => self.reached_by_all(half),
            None => quorum::reached_by_majority(&self.conf.voters, |node| self.match_index(node)),
        };
        reached.is_some_and(|at| at >= self.log.commit() && self.log.term(at) == Some(self.term))
    }

    fn reached_by_all(&self, half: &[NodeId]) -> Option<Index> {
        half.iter().map(|&node| self.match_index(node)).min()
    }

    /// Returns this node and the voters that keep up with it. Their time limit is shorter than an
    /// election timeout, so that the leader reaches the witness before a follower that is cut off.
    fn current_voters(&self) -> impl Iterator<Item = NodeId> {
        let limit =
            self.config.heartbeat_ticks.saturating_mul(2).max(self.config.election_ticks / 2);
        self.conf.voters.iter().copied().filter(move |node| {
            let progress = self.state.progress.get(node);
            *node == self.config.id || progress.is_some_and(|it| it.pace.is_within(limit))
        })
    }

    /// Returns the ticks after which a request counts as lost.
    fn request_interval(&self) -> u32 {
        let delay = self.witness.map_or(0, |link| link.write_allowance());
        self.config.election_ticks.saturating_add(delay)
    }
}
