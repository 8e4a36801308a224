//! Lets the leader use half of the voters as a quorum, with the witness's permission.
//!
//! Invariants:
//! - A half is used only after the witness has accepted it, and never again after the leader has
//!   asked for anything else.
//! - A grant or release is requested only when the new quorum has every committed entry and an
//!   entry of this term.
//! - A half commits nothing after an unapplied membership change, and confirms no read while there
//!   is one.

use std::collections::BTreeMap;

use super::Leader;
use crate::progress::Progress;
use crate::quorum;
use crate::types::{EntryId, Index, NodeId};
use crate::witness::{WitnessCall, WitnessPosition, WitnessRequest, WitnessResponse};

/// Election timeouts without a response from the witness after which a half stops being a quorum.
/// Safety does not depend on it unless the record is rolled back.
const SILENT_TIMEOUTS_MAX: u32 = 3;
/// Election timeouts between updates of the committed entry in the record. A member that is
/// restored from an older copy than this cannot win the witness's vote.
const REFRESH_TIMEOUTS: u32 = 10;

/// The leader's choice of a quorum, and the witness's view of it.
#[derive(Clone, Debug, Default)]
pub(super) struct Halves {
    /// The other voters. Empty if there is no witness.
    followers: BTreeMap<NodeId, Pace>,
    /// The serial of the last request in this term.
    serial: u64,
    /// The commit index in that request, and the ticks since then.
    reported: Index,
    reported_ticks: u32,
    choice: Choice,
}

/// A quorum that the leader wants the witness to record.
#[derive(Clone, Debug, Default)]
struct Choice {
    /// The half, or `None` for a majority.
    half: Option<Vec<NodeId>>,
    /// Requests with a higher serial are for this choice.
    after_serial: u64,
    /// The position at which the witness last accepted this choice.
    accepted: Option<WitnessPosition>,
    /// Ticks until the next request, or `None` while the record is current.
    request_ticks: Option<u32>,
    /// Ticks since the witness last showed that the record is current.
    silent_ticks: u32,
}

/// Tracks whether a follower keeps up: it responds, and stores each entry within a timeout.
#[derive(Clone, Copy, Debug, Default)]
struct Pace {
    /// The leader's last index `age` ticks ago.
    mark: Index,
    age: u32,
    has_responded: bool,
    is_current: bool,
}

impl Pace {
    fn tick(&mut self, match_index: Index, last_index: Index, timeout: u32) {
        self.age = self.age.saturating_add(1);
        let is_in_time = self.age <= timeout;
        if self.has_responded && match_index >= self.mark {
            *self = Self { mark: last_index, age: 0, has_responded: false, is_current: is_in_time };
        } else {
            self.is_current &= is_in_time;
        }
    }
}

impl Halves {
    /// Records that `node` has responded.
    pub(super) fn responded(&mut self, node: NodeId) {
        if let Some(pace) = self.followers.get_mut(&node) {
            pace.has_responded = true;
        }
    }

    fn choose(&mut self, half: Option<Vec<NodeId>>) {
        let after_serial = self.serial;
        self.choice = Choice { half, after_serial, request_ticks: Some(0), ..Choice::default() };
    }
}

impl Leader<'_> {
    /// Starts over with the current witness. If `responsive` is given, the other voters are
    /// assumed to be down.
    pub(crate) fn reset_halves(&mut self, responsive: Option<&[NodeId]>) {
        let others = self.conf.voters.iter().filter(|&&node| node != self.config.id);
        let pace = |node| Pace {
            mark: self.log.last_index(),
            is_current: responsive.is_none_or(|nodes| nodes.contains(node)),
            ..Pace::default()
        };
        let followers = others.filter(|_| self.witness.is_some()).map(|node| (*node, pace(node)));
        self.state.halves.followers = followers.collect();
        self.state.halves.choose(None);
    }

    /// Stops counting on a follower whose process is gone.
    pub(crate) fn handle_down(&mut self, node: NodeId) {
        if let Some(pace) = self.state.halves.followers.get_mut(&node) {
            (pace.is_current, pace.has_responded) = (false, false);
        }
    }

    pub(super) fn tick_halves(&mut self) {
        let (last_index, timeout) = (self.log.last_index(), self.pace_timeout());
        let Halves { followers, choice, reported, reported_ticks, .. } = &mut self.state.halves;
        for (node, pace) in followers {
            let match_index = self.state.progress.get(node).map(Progress::match_index);
            pace.tick(match_index.unwrap_or(Index::ZERO), last_index, timeout);
        }
        choice.request_ticks = choice.request_ticks.map(|ticks| ticks.saturating_sub(1));
        choice.silent_ticks = choice.silent_ticks.saturating_add(1);
        *reported_ticks = reported_ticks.saturating_add(1);
        let is_old = *reported_ticks / REFRESH_TIMEOUTS >= self.config.election_ticks;
        if is_old && *reported < self.log.commit() {
            choice.request_ticks = choice.request_ticks.or(Some(0));
        }
    }

    /// Chooses a quorum of the voters that keep up, and sends the witness the request that is due.
    pub(crate) fn update_halves(&mut self) {
        let Some(name) = self.witness else { return };
        let (id, halves) = (self.config.id, &mut self.state.halves);
        let is_current = |node: &NodeId| halves.followers.get(node).is_none_or(|it| it.is_current);
        let current = || self.conf.voters.iter().copied().filter(is_current);
        let (doubled, voters) = (2 * current().count(), self.conf.voters.len());
        let half = (doubled == voters).then(|| current().collect());
        if doubled >= voters && half != halves.choice.half {
            halves.choose(half);
        }
        if self.state.halves.choice.request_ticks == Some(0) && self.is_choice_complete() {
            let halves = &mut self.state.halves;
            let index = self.log.commit();
            let entry = EntryId { index, term: self.log.term(index).unwrap_or_default() };
            (halves.serial, halves.reported, halves.reported_ticks) = (halves.serial + 1, index, 0);
            halves.choice.request_ticks = Some(self.config.election_ticks);
            let call = halves.choice.half.clone().map_or(WitnessCall::Release, WitnessCall::Grant);
            let position = WitnessPosition { term: self.term, serial: halves.serial };
            self.outbox.ask_witness(WitnessRequest { name, from: id, position, entry, call });
        }
    }

    /// Commits and confirms what was waiting for the grant, or for a membership change to be
    /// applied.
    pub(crate) fn use_grant(&mut self) {
        if self.granted_half().is_some() {
            self.advance_commit();
            self.confirm_reads();
        }
    }

    pub(crate) fn handle_witness_response(&mut self, response: &WitnessResponse) {
        let choice = &mut self.state.halves.choice;
        let (asked, found) = (response.request.position, response.record.position);
        if response.accepted && asked.term == self.term && asked.serial > choice.after_serial {
            choice.accepted = choice.accepted.max(Some(asked));
            choice.request_ticks = None;
        }
        match choice.accepted {
            Some(accepted) if found >= accepted => choice.silent_ticks = 0,
            // The record was rolled back, or this response was delayed.
            Some(_) => choice.request_ticks = choice.request_ticks.or(Some(0)),
            None => {}
        }
        self.use_grant();
    }

    /// Returns the half that is a quorum now, if any.
    pub(super) fn granted_half(&self) -> Option<&[NodeId]> {
        let choice = &self.state.halves.choice;
        let is_fresh = choice.silent_ticks / SILENT_TIMEOUTS_MAX < self.config.election_ticks;
        choice.half.as_deref().filter(|_| choice.accepted.is_some() && is_fresh)
    }

    /// Returns the half that may confirm reads, if any.
    pub(super) fn reading_half(&self) -> Option<Vec<NodeId>> {
        self.granted_half().filter(|_| self.log.next_conf_change().is_none()).map(<[_]>::to_vec)
    }

    /// Returns the highest index that the granted half may commit. The half has an entry of this
    /// term, so that index may be from an earlier one.
    pub(super) fn reached_by_half(&self) -> Option<Index> {
        let reached = self.granted_half()?.iter().map(|&node| self.match_index(node)).min()?;
        Some(self.log.next_conf_change().map_or(reached, |change| change.min(reached)))
    }

    /// Returns true if the chosen quorum has every committed entry and an entry of this term.
    fn is_choice_complete(&self) -> bool {
        let reached = match &self.state.halves.choice.half {
            Some(half) => half.iter().map(|&node| self.match_index(node)).min(),
            None => quorum::reached_by_majority(&self.conf.voters, |node| self.match_index(node)),
        };
        reached.is_some_and(|at| at >= self.log.commit() && self.log.term(at) == Some(self.term))
    }

    /// Shorter than an election timeout, so that the leader reaches the witness before a follower
    /// that it has lost contact with.
    fn pace_timeout(&self) -> u32 {
        (self.config.election_ticks / 2).max(self.config.heartbeat_ticks.saturating_mul(2))
    }
}
