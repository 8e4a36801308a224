//! Who is a member: the rules of changes once more, and which majority may commit an entry.

use std::collections::{BTreeMap, BTreeSet};

use quoin_api::raftpb::{ConfChange, ConfChangeType};

use super::LEARNERS_MAX;

/// The members, with all their past.
#[derive(Debug, Default)]
pub(crate) struct Members {
    /// Who was a member after the entries that changed it.
    past: BTreeMap<usize, BTreeMap<u64, Seat>>,
    removed: BTreeSet<u64>,
    counts: Counts,
}

/// A member as the others see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Seat {
    pub(crate) is_learner: bool,
    /// The files that the v2 store has of it: one of addresses, and one more if it has a name.
    pub(super) files: u64,
}

/// What became of changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) learners_added: usize,
    pub(crate) learners_refused: usize,
    pub(crate) voters_added: usize,
    pub(crate) promoted: usize,
    pub(crate) removed: usize,
}

/// What a change did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Added(Seat),
    Promoted,
    Removed(Seat),
    Refused,
}

impl Members {
    /// The members after the last change.
    pub(crate) fn current(&self) -> BTreeMap<u64, Seat> {
        self.past.last_key_value().map(|(_, seats)| seats.clone()).unwrap_or_default()
    }

    pub(crate) fn is_member(&self, id: u64) -> bool {
        self.past.last_key_value().is_some_and(|(_, seats)| seats.contains_key(&id))
    }

    pub(crate) fn is_removed(&self, id: u64) -> bool {
        self.removed.contains(&id)
    }

    /// Whether these, in ascending order, were all members at some time.
    pub(crate) fn were(&self, ids: &[u64]) -> bool {
        self.past.values().any(|seats| seats.keys().eq(ids))
    }

    pub(crate) fn counts(&self) -> Counts {
        self.counts
    }

    /// Whether those who hold an entry may commit it. Its leader may not have applied the last
    /// change before it. It has applied the one before that, or there would be no later one.
    pub(crate) fn may_commit(&self, entry: usize, holds: impl Fn(u64) -> bool) -> bool {
        let is_majority = |seats: &BTreeMap<u64, Seat>| {
            let voters = seats.iter().filter(|(_, seat)| !seat.is_learner);
            let holders = voters.clone().filter(|(id, _)| holds(**id)).count();
            holders > voters.count() / 2
        };
        self.past.range(..entry).rev().take(2).any(|(_, seats)| is_majority(seats))
    }

    /// Makes the change of an entry, if it is valid.
    pub(super) fn change(&mut self, change: &ConfChange, entry: usize) -> Outcome {
        let mut seats = self.current();
        let outcome = self.outcome(change, &mut seats);
        if outcome == Outcome::Refused {
            return outcome;
        }
        // Only the founders have names. They begin together, and not one after the other.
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
