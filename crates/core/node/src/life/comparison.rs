//! Decides when a member compares its state with those of the other nodes, and what follows.
//!
//! [`agreement`](crate::agreement) judges the hashes. A member that differs from a majority
//! withdraws. If it shares their history, it is rebuilt from them, at most once per process.
//!
//! Invariants:
//! - A conflict between histories changes no data unless the operator has chosen one.
//! - Of two processes with one member ID, only the one at the listed address takes part in Raft.

use std::collections::BTreeSet;
use std::time::Duration;

use quoin_api::history::HistoryId;

use super::repair::RepairNeed;
use super::{Departure, LifeAction, OwnSide, RebuildCause};
use crate::agreement::{Agreement, Relation, StateReport, StateVerdict, content_to_hash};
use crate::survey::{PeerSurvey, Question, REJECTED_MAX};

/// How long an agreement lasts if no entry is applied.
const IDLE_PERIOD: Duration = Duration::from_secs(60);

/// The result of comparing this member with the other nodes.
#[derive(Clone, Debug)]
pub struct StateComparison {
    /// The result among the peers.
    pub agreement: Agreement,
    /// Whether different hashes have consequences. They have none on a member that is rebuilt.
    pub is_enforced: bool,
    /// The nodes that have another history or a duplicate member ID, or serve next to this one.
    pub conflicts: Vec<(Relation, StateReport)>,
    /// Whether this member lacks v2 keys that a peer has, if the round shows that.
    pub has_stale_v2: Option<bool>,
    /// The revision at which this member must hash its keys and values.
    pub content_to_hash: Option<i64>,
    pub(super) action: Option<LifeAction>,
}

/// The findings of the earlier comparisons.
#[derive(Debug, Default)]
pub(super) struct ComparisonState {
    /// The number and the start of the last round with a comparison.
    last_round: Option<(u64, Duration)>,
    /// The log index, if that round has shown all members to have one history and state.
    agreed_index: Option<u64>,
    conflict_urls: BTreeSet<String>,
    has_diverged: bool,
    is_copy: Option<bool>,
    need: RepairNeed,
}

impl ComparisonState {
    pub(super) fn has_diverged(&self) -> bool {
        self.has_diverged
    }

    pub(super) fn has_conflict(&self) -> bool {
        !self.conflict_urls.is_empty()
    }

    /// Returns whether the round has yet to compare the states. The next one follows within
    /// `pause`.
    pub(super) fn is_due(&self, own: &OwnSide<'_>, survey: &PeerSurvey, pause: Duration) -> bool {
        let Some((number, compared_at)) = self.last_round else { return true };
        if number == survey.number {
            return false;
        }

        let is_idle = self.agreed_index == Some(own.applied);
        let period = if is_idle { IDLE_PERIOD } else { own.start.comparison_period() };

        survey.must_compare
            || !survey.rejected.nodes.is_empty()
            || self.has_conflict()
            || survey.started_at + pause >= compared_at + period
    }

    /// Returns the questions of a comparison. A copy of the member may respond at its own URLs.
    pub(super) fn questions(&self, own: &OwnSide<'_>, survey: &PeerSurvey) -> Vec<Question> {
        let listed = own.peer_urls().chain(own.listed_urls()).chain(&own.start.autopilot_urls);
        let others = survey.rejected.nodes.keys().chain(&self.conflict_urls);
        listed.chain(others).cloned().map(Question::States).collect()
    }

    /// Returns whether another process with this member's ID has responded at its listed URLs, once
    /// all of them have responded. That process counts as the original.
    ///
    /// The finding lasts until a restart, because the original votes and acknowledges meanwhile.
    pub(super) fn check_copy(&mut self, own: &OwnSide<'_>, survey: &PeerSurvey) -> Option<bool> {
        let urls = own.listed_urls();
        let mut states = urls.iter().flat_map(|url| survey.states_at(url));
        if states.any(|other| own.state.relation(other) == Relation::Twin) {
            self.is_copy = Some(true);
        } else if survey.unanswered(urls.iter().cloned().map(Question::States)).is_empty() {
            self.is_copy.get_or_insert(false);
        }
        self.is_copy
    }

    /// Returns the repair that the member needs, for its files or its state.
    pub(super) fn need(&self, own: &OwnSide<'_>) -> RepairNeed {
        if own.is_corrupt {
            RepairNeed::Rebuild(RebuildCause::Corrupt)
        } else if self.has_diverged && self.need == RepairNeed::None {
            RepairNeed::Successor(own.peers().map(|peer| peer.id).collect())
        } else {
            self.need.clone()
        }
    }

    /// Records that this member differs, if the responses so far prove that. It must not serve
    /// while the round waits for a silent node.
    pub(super) fn check_early(&mut self, own: &OwnSide<'_>, survey: &PeerSurvey, is_intact: bool) {
        if is_enforced(own, is_intact) {
            let others: Vec<StateReport> = survey.states().map(|(_, it)| it.clone()).collect();
            let agreement = Agreement::of(own.state, &others, own.membership);
            self.has_diverged |= agreement.has_diverged(own.id()) == Some(true);
        }
    }

    /// Compares the states of a round that has the responses to [`Self::questions`].
    pub(super) fn conclude(
        &mut self,
        own: &OwnSide<'_>,
        survey: &PeerSurvey,
        is_intact: bool,
    ) -> StateComparison {
        let others: Vec<StateReport> = survey.states().map(|(_, state)| state.clone()).collect();
        let agreement = Agreement::of(own.state, &others, own.membership);
        let is_enforced = is_enforced(own, is_intact);
        if is_enforced {
            self.record(own, &agreement);
        }

        let is_named = others.iter().chain([own.state]).all(|it| it.history != HistoryId::UNKNOWN);
        let is_agreed =
            is_named && agreement.is_complete && agreement.verdict == StateVerdict::Same;
        self.agreed_index = is_agreed.then_some(agreement.index);
        self.last_round = Some((survey.number, survey.started_at));

        // The member reads the operator's choice only after it has seen a conflict.
        let knows_own_choice = self.has_conflict();
        let conflicts = self.find_conflicts(own, survey, &others);
        let is_discarded = conflicts.iter().any(|(_, it)| it.discards.contains(&own.history()));
        let is_split = is_enforced && agreement.verdict == StateVerdict::Split;

        let action = if is_discarded && knows_own_choice && own.state.discards.is_empty() {
            Some(LifeAction::Leave(Departure::Discarded))
        } else if !own.is_leader() {
            None
        } else if is_split && !own.has_cluster_alarm {
            Some(LifeAction::RaiseAlarm)
        } else {
            agreement.adoption(own.state, &others, own.state.process).map(LifeAction::Adopt)
        };
        let has_stale_v2 = has_stale_v2(own, &agreement);
        let content_to_hash = content_to_hash(own.state, &others, own.compacted);
        StateComparison { agreement, is_enforced, conflicts, has_stale_v2, content_to_hash, action }
    }

    /// Records whether the member differs, and the repair that it needs.
    fn record(&mut self, own: &OwnSide<'_>, agreement: &Agreement) {
        let Some(has_diverged) = agreement.has_diverged(own.id()) else { return };
        self.has_diverged = has_diverged;

        self.need = match &agreement.verdict {
            // After a rebuild, the cause of the difference persists, so rebuilds would loop.
            StateVerdict::Minority { corrupt, .. }
                if corrupt.contains(&own.id()) && !own.was_rebuilt =>
            {
                RepairNeed::Rebuild(RebuildCause::Diverged(agreement.index))
            }
            // An etcd member could become the leader, and send another snapshot without v2.
            StateVerdict::StaleV2 { current, stale } if agreement.is_complete => {
                v2_need(own, current, stale)
            }
            StateVerdict::Same
            | StateVerdict::Undecided
            | StateVerdict::Split
            | StateVerdict::Minority { .. }
            | StateVerdict::UnevenLeases { .. }
            | StateVerdict::StaleV2 { .. } => RepairNeed::None,
        };
    }

    /// Returns one report per process in conflict, and remembers their URLs for the next round.
    fn find_conflicts(
        &mut self,
        own: &OwnSide<'_>,
        survey: &PeerSurvey,
        all: &[StateReport],
    ) -> Vec<(Relation, StateReport)> {
        self.conflict_urls.clear();
        let mut seen = BTreeSet::new();
        let mut conflicts = Vec::new();

        for (url, other) in survey.states().filter(|(_, other)| seen.insert(other.process)) {
            let reverted = is_either_reverted(own, other).then_some(Relation::Reverted);
            let Some(relation) = own.state.conflict(other, all).or(reverted) else { continue };
            conflicts.push((relation, other.clone()));
            if self.conflict_urls.len() < REJECTED_MAX {
                self.conflict_urls.insert(url.clone());
            }
        }
        conflicts
    }
}

fn is_enforced(own: &OwnSide<'_>, is_intact: bool) -> bool {
    is_intact && !own.start.check_interval.is_zero()
}

/// Returns whether this member or `other` leads alone, although the other one lists it and it has
/// never heard of that one. A leader knows every member that its history has had.
fn is_either_reverted(own: &OwnSide<'_>, other: &StateReport) -> bool {
    let is_listed = own.membership.member(other.member).is_some();
    if other.members.contains(&own.id()) {
        own.state.leads_alone && !is_listed && !own.membership.is_removed(other.member)
    } else {
        other.leads_alone && is_listed && !other.supersedes_asker
    }
}

/// Returns the repair of a v2 store. One `stale` member at a time is rebuilt, and its snapshot must
/// come from a `current` one.
fn v2_need(own: &OwnSide<'_>, current: &[u64], stale: &[u64]) -> RepairNeed {
    if own.is_leader() && stale.contains(&own.id()) {
        RepairNeed::Successor(current.to_vec())
    } else if current.contains(&own.leader) && stale.first() == Some(&own.id()) {
        RepairNeed::Rebuild(RebuildCause::StaleV2)
    } else {
        RepairNeed::None
    }
}

/// An incomplete round may lack the peer with the v2 keys. It clears the finding only if this
/// member knows its history, and thus has lost no keys to etcd.
fn has_stale_v2(own: &OwnSide<'_>, agreement: &Agreement) -> Option<bool> {
    let is_stale = matches!(&agreement.verdict,
        StateVerdict::StaleV2 { stale, .. } if stale.contains(&own.id()));
    let is_shown = is_stale || agreement.is_complete || own.history() != HistoryId::UNKNOWN;
    is_shown.then_some(is_stale)
}
