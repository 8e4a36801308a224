//! Bulk-loads a tree from sorted keys, in one bottom-up pass.

use std::sync::Arc;

use super::Tree;
use super::column::{Column, TreeValue};
use super::node::{Inner, Leaf, MAX_LEAF_BYTES, TreeNode};
use super::packed::{PackedKeys, separator};

/// Number of entries per bulk-loaded node. Less than the maximum, so that the next inserts do not
/// split.
const FILL: usize = 56;

/// Builds a tree from keys supplied in ascending order.
pub(crate) struct Builder<V: TreeValue> {
    keys: Vec<Vec<u8>>,
    values: V::Column,
    size: usize,
    /// Completed leaves, each with the separator to its left.
    leaves: Vec<(Vec<u8>, Arc<TreeNode<V>>)>,
    last: Vec<u8>,
}

impl<V: TreeValue> Default for Builder<V> {
    fn default() -> Self {
        Self {
            keys: Vec::new(),
            values: V::Column::default(),
            size: 0,
            leaves: Vec::new(),
            last: Vec::new(),
        }
    }
}

impl<V: TreeValue> Builder<V> {
    /// Adds a key, which must be greater than all keys added so far.
    pub(crate) fn push(&mut self, key: Vec<u8>, value: V) {
        debug_assert!(self.keys.last().is_none_or(|last| *last < key), "keys are ascending");

        // Count full key lengths, because the leaf's common prefix is not known until its last key.
        if self.keys.len() == FILL || self.size + key.len() > MAX_LEAF_BYTES {
            self.finish_leaf();
        }

        self.size += key.len();
        self.keys.push(key);
        self.values.insert(self.keys.len() - 1, value);
    }

    /// Returns the tree containing all added keys.
    pub(crate) fn finish(mut self) -> Tree<V> {
        self.finish_leaf();

        let mut level = self.leaves;
        while level.len() > 1 {
            level = level_above(level);
        }
        Tree { root: level.pop().map(|(_, root)| root) }
    }

    /// Packs the buffered keys and values, if any, into a completed leaf.
    fn finish_leaf(&mut self) {
        let Some(last) = self.keys.last().cloned() else { return };

        // The first leaf has no left neighbor, so its separator is unused.
        let before =
            if self.leaves.is_empty() { Vec::new() } else { separator(&self.last, &self.keys[0]) };

        // Release spare capacity, since a freshly loaded leaf may not change for a long time.
        let mut values = std::mem::take(&mut self.values);
        let live = values.live_before(values.len());
        let modified = (0..values.len()).map(|at| values.modified(at)).max().unwrap_or(0);
        values.shrink();
        let leaf = Leaf { keys: Arc::new(PackedKeys::pack(&self.keys)), values, live, modified };
        self.leaves.push((before, Arc::new(TreeNode::Leaf(leaf))));

        self.keys.clear();
        self.size = 0;
        self.last = last;
    }
}

/// Groups the nodes of `level` under new parents. Each node comes with the separator to its left.
fn level_above<V: TreeValue>(
    level: Vec<(Vec<u8>, Arc<TreeNode<V>>)>,
) -> Vec<(Vec<u8>, Arc<TreeNode<V>>)> {
    let mut above = Vec::with_capacity(level.len() / FILL + 1);
    let mut nodes = level.into_iter().peekable();
    while nodes.peek().is_some() {
        let (mut separators, mut children): (Vec<_>, Vec<_>) = nodes.by_ref().take(FILL).unzip();
        // The separator before the first child moves up to the parent level.
        let before = separators.remove(0);

        let counts = children.iter().map(|child| child.count()).collect();
        let separators = PackedKeys::pack(&separators);
        children.shrink_to_fit();
        above.push((before, Arc::new(TreeNode::Inner(Inner::new(separators, children, counts)))));
    }
    above
}
