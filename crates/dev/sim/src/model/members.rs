//! A reference model of membership changes and of the quorums that may commit an entry.

use std::collections::{BTreeMap, BTreeSet};

use quoin_api::raftpb::{ConfChange, ConfChangeType};
use quoin_store::DEFAULT_MAX_LEARNERS;

/// Maximum number of learners in the cluster.
const LEARNERS_MAX: usize = DEFAULT_MAX_LEARNERS;

/// The cluster membership, with its full history.
#[derive(Debug, Default)]
pub(crate) struct MembershipModel {
    /// The membership after each entry that changed it, keyed by log index.
    history: BTreeMap<usize, BTreeMap<u64, MemberSlot>>,
    removed: BTreeSet<u64>,
    counts: MembershipCounts,
}

/// The modeled attributes of one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MemberSlot {
    pub(crate) is_learner: bool,
    /// Number of v2 store keys for this member: one for its peer URLs, plus one if it has a name.
    pub(super) files: u64,
}

/// Counts of membership changes by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MembershipCounts {
    pub(crate) learners_added: usize,
    pub(crate) learners_rejected: usize,
    pub(crate) voters_added: usize,
    pub(crate) promoted: usize,
    pub(crate) removed: usize,
}

/// The effect of a membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MembershipOutcome {
    Added(MemberSlot),
    Promoted,
    Removed(MemberSlot),
    Rejected,
}

impl MembershipModel {
    /// Returns the current members.
    pub(crate) fn current(&self) -> BTreeMap<u64, MemberSlot> {
        self.history.last_key_value().map(|(_, members)| members.clone()).unwrap_or_default()
    }

    pub(crate) fn is_member(&self, id: u64) -> bool {
        self.history.last_key_value().is_some_and(|(_, members)| members.contains_key(&id))
    }

    pub(crate) fn is_removed(&self, id: u64) -> bool {
        self.removed.contains(&id)
    }

    /// Returns whether the membership was ever exactly `ids`, which must be sorted.
    pub(crate) fn was_membership(&self, ids: &[u64]) -> bool {
        self.history.values().any(|members| members.keys().eq(ids))
    }

    pub(crate) fn counts(&self) -> MembershipCounts {
        self.counts
    }

    /// Returns whether the members for which `holds` is true form a quorum for `entry`.
    ///
    /// Either of the last two configurations before the entry counts. The leader may not have
    /// applied the latest change, but it has applied the previous one, or it would not have
    /// proposed another.
    pub(crate) fn may_commit(
        &self,
        entry: usize,
        has_witness: bool,
        holds: impl Fn(u64) -> bool,
    ) -> bool {
        let is_majority = |members: &BTreeMap<u64, MemberSlot>| {
            let voters = members.iter().filter(|(_, member)| !member.is_learner);
            let holders = voters.clone().filter(|(id, _)| holds(**id)).count();
            2 * holders + usize::from(has_witness) > voters.count()
        };
        self.history.range(..entry).rev().take(2).any(|(_, members)| is_majority(members))
    }

    /// Applies the membership change at index `entry`, if it is valid.
    pub(super) fn change(&mut self, change: &ConfChange, entry: usize) -> MembershipOutcome {
        let mut members = self.current();
        let outcome = self.outcome(change, &mut members);
        if outcome == MembershipOutcome::Rejected {
            return outcome;
        }
        // Only founding members have names. They start together, so drop the partial
        // configurations.
        if matches!(outcome, MembershipOutcome::Added(MemberSlot { files: 2, .. })) {
            self.history.clear();
        }
        self.history.insert(entry, members);
        outcome
    }

    fn outcome(
        &mut self,
        change: &ConfChange,
        members: &mut BTreeMap<u64, MemberSlot>,
    ) -> MembershipOutcome {
        let id = change.node_id;
        let context = String::from_utf8_lossy(&change.context);
        let is_promotion = context.contains("\"isPromote\":true");
        let is_learner = change.r#type() == ConfChangeType::ConfChangeAddLearnerNode;

        // A change of the witness is an update of member 0.
        if id == 0 || self.removed.contains(&id) {
            return MembershipOutcome::Rejected;
        }

        if change.r#type() == ConfChangeType::ConfChangeRemoveNode {
            let Some(member) = members.remove(&id) else { return MembershipOutcome::Rejected };
            self.removed.insert(id);
            self.counts.removed += 1;
            return MembershipOutcome::Removed(member);
        }

        if is_promotion {
            let learner = members.get_mut(&id).filter(|member| member.is_learner);
            let Some(member) = learner else { return MembershipOutcome::Rejected };
            member.is_learner = false;
            self.counts.promoted += 1;
            return MembershipOutcome::Promoted;
        }

        if members.contains_key(&id) {
            return MembershipOutcome::Rejected;
        }
        if is_learner && members.values().filter(|member| member.is_learner).count() >= LEARNERS_MAX
        {
            self.counts.learners_rejected += 1;
            return MembershipOutcome::Rejected;
        }

        let files = if context.contains("\"name\"") { 2 } else { 1 };
        let member = MemberSlot { is_learner, files };
        members.insert(id, member);
        self.counts.learners_added += usize::from(is_learner);
        self.counts.voters_added += usize::from(!is_learner && files == 1);
        MembershipOutcome::Added(member)
    }
}
