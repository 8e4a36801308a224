//! Who knows that the leader was removed. What follows from it is in `members`.

use std::collections::{BTreeMap, BTreeSet};

use crate::types::{Index, NodeId};

/// A leader's own removal: who knows that it is committed.
#[derive(Clone, Debug)]
pub(super) struct Removal {
    /// The commit index that the others must learn.
    commit: Index,
    /// The first heartbeat round in which each follower was notified.
    notified: BTreeMap<NodeId, u64>,
    /// The followers that have answered such a round.
    acknowledged: BTreeSet<NodeId>,
}

impl Removal {
    /// Starts with the commit index as of the removal. Nobody knows yet.
    pub(super) fn new(commit: Index) -> Self {
        Self { commit, notified: BTreeMap::new(), acknowledged: BTreeSet::new() }
    }

    /// Records that a heartbeat of `round` tells a follower to commit up to `commit`.
    pub(super) fn notified(&mut self, node: NodeId, commit: Index, round: u64) {
        if commit >= self.commit {
            self.notified.entry(node).or_insert(round);
        }
    }

    /// Records that a follower has answered `round`.
    pub(super) fn answered(&mut self, node: NodeId, round: u64) {
        if self.notified.get(&node).is_some_and(|&first| first <= round) {
            self.acknowledged.insert(node);
        }
    }

    /// Returns true if a follower is known to have learned of the removal.
    pub(super) fn is_known_by(&self, node: NodeId) -> bool {
        self.acknowledged.contains(&node)
    }
}
