//! A reference model of membership changes and of the quorums that may commit an entry.

use std::collections::{BTreeMap, BTreeSet};

use quoin_api::raftpb::{ConfChange, ConfChangeType};

use super::LEARNERS_MAX;

/// The cluster membership, with its full history.
#[derive(Debug, Default)]
pub(crate) struct Members {
    /// The membership after each entry that changed it, keyed by log index.
    past: BTreeMap<usize, BTreeMap<u64, Seat>>,
    removed: BTreeSet<u64>,
    counts: Counts,
}

/// The modeled attributes of one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Seat {
    pub(crate) is_learner: bool,
    /// Number of v2 store keys for this member: one for its peer URLs, plus one if it has a name.
    pub(super) files: u64,
}

/// Counts of membership changes by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) learners_added: usize,
    pub(crate) learners_refused: usize,
    pub(crate) voters_added: usize,
    pub(crate) promoted: usize,
    pub(crate) removed: usize,
}

/// The effect of a membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Added(Seat),
    Promoted,
    Removed(Seat),
    Refused,
}

impl Members {
    /// Returns the current members.
    pub(crate) fn current(&self) -> BTreeMap<u64, Seat> {
        self.past.last_key_value().map(|(_, seats)| seats.clone()).unwrap_or_default()
    }

    pub(crate) fn is_member(&self, id: u64) -> bool {
        self.past.last_key_value().is_some_and(|(_, seats)| seats.contains_key(&id))
    }

    pub(crate) fn is_removed(&self, id: u64) -> bool {
        self.removed.contains(&id)
    }

    /// Returns whether the membership was ever exactly `ids`, which must be sorted.
    pub(crate) fn were(&self, ids: &[u64]) -> bool {
        self.past.values().any(|seats| seats.keys().eq(ids))
    }

    pub(crate) fn counts(&self) -> Counts {
        self.counts
    }

    /// Returns whether the members for which `holds` is true form a quorum for `entry`.
    ///
    /// Either of the last two configurations before the entry counts. The leader may not have
    /// applied the latest change, but it has applied the previous one, or it would not have
    /// proposed another.
    pub(crate) fn may_commit(&self, entry: usize, holds: impl Fn(u64) -> bool) -> bool {
        let is_majority = |seats: &BTreeMap<u64, Seat>| {
            let voters = seats.iter().filter(|(_, seat)| !seat.is_learner);
            let holders = voters.clone().filter(|(id, _)| holds(**id)).count();
            holders > voters.count() / 2
        };
        self.past.range(..entry).rev().take(2).any(|(_, seats)| is_majority(seats))
    }

    /// Applies the membership change at index `entry`, if it is valid.
    pub(super) fn change(&mut self, change: &ConfChange, entry: usize) -> Outcome {
        let mut seats = self.current();
        let outcome = self.outcome(change, &mut seats);
        if outcome == Outcome::Refused {
            return outcome;
        }
        // Only founding members have names. They start together, so drop the partial
        // configurations.
        if matches!(outcome, Outcome::Added(Seat { files: 2, .. })) {
            self.past.clear();
        }
        self.past.insert(entry, seats);
        outcome
    }

    fn outcome(&mut self, change: &ConfChange, seats: &mut BTreeMap<u64, Seat>) -> Outcome {
        let id = change.node_id;
        let context = String::from_utf8_lossy(&change.context);
        let is_promotion = context.contains("\"isPromote\":true");
        let is_learner = change.r#type() == ConfChangeType::ConfChangeAddLearnerNode;
        if self.removed.contains(&id) {
            return Outcome::Refused;
        }
        if change.r#type() == ConfChangeType::ConfChangeRemoveNode {
            let Some(seat) = seats.remove(&id) else { return Outcome::Refused };
            self.removed.insert(id);
            self.counts.removed += 1;
            return Outcome::Removed(seat);
        }
        if is_promotion {
            let learner = seats.get_mut(&id).filter(|seat| seat.is_learner);
            let Some(seat) = learner else { return Outcome::Refused };
            seat.is_learner = false;
            self.counts.promoted += 1;
            return Outcome::Promoted;
        }
        if seats.contains_key(&id) {
            return Outcome::Refused;
        }
        if is_learner && seats.values().filter(|seat| seat.is_learner).count() >= LEARNERS_MAX {
            self.counts.learners_refused += 1;
            return Outcome::Refused;
        }
        let files = if context.contains("\"name\"") { 2 } else { 1 };
        let seat = Seat { is_learner, files };
        seats.insert(id, seat);
        self.counts.learners_added += usize::from(is_learner);
        self.counts.voters_added += usize::from(!is_learner && files == 1);
        Outcome::Added(seat)
    }
}
