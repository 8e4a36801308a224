//! Tracks which followers know that the leader's removal is committed. See `members` for its use.

use std::collections::{BTreeMap, BTreeSet};

use crate::types::{Index, NodeId};

/// Tracks which followers know that the leader's own removal is committed.
#[derive(Clone, Debug)]
pub(super) struct LeaderRemoval {
    /// The commit index that the followers must learn.
    commit: Index,
    /// For each follower, the first heartbeat round that carried this commit index.
    notified: BTreeMap<NodeId, u64>,
    /// The followers that acknowledged that round or a later one.
    acknowledged: BTreeSet<NodeId>,
}

impl LeaderRemoval {
    /// Starts tracking a removal that is committed at or before `commit`.
    pub(super) fn new(commit: Index) -> Self {
        Self { commit, notified: BTreeMap::new(), acknowledged: BTreeSet::new() }
    }

    /// Records that the heartbeat for `round` sent the commit index `commit` to `node`.
    pub(super) fn notified(&mut self, node: NodeId, commit: Index, round: u64) {
        if commit >= self.commit {
            self.notified.entry(node).or_insert(round);
        }
    }

    /// Records that `node` acknowledged heartbeat `round`.
    pub(super) fn record_ack(&mut self, node: NodeId, round: u64) {
        if self.notified.get(&node).is_some_and(|&first| first <= round) {
            self.acknowledged.insert(node);
        }
    }

    /// Returns true if `node` has acknowledged a heartbeat that commits the removal.
    pub(super) fn is_known_by(&self, node: NodeId) -> bool {
        self.acknowledged.contains(&node)
    }
}
