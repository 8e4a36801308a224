//! Iteration over a key range of the tree.

use super::column::{Column, TreeValue};
use super::node::{Inner, Leaf, Slot, TreeNode};

/// An iterator that yields a [`Slot`] for each key, in ascending order.
pub(crate) struct Cursor<'a, V: TreeValue> {
    /// The stack of the current leaf's ancestors, each with the index of the next child to visit.
    ancestors: Vec<(&'a Inner<V>, usize)>,
    leaf: Option<&'a Leaf<V>>,
    /// The next position in the current leaf; `stop` is the exclusive end.
    next: usize,
    stop: usize,
    end: Option<&'a [u8]>,
    live_only: bool,
    /// If set, leaves that were last modified before this main revision are skipped.
    since: Option<i64>,
}

impl<'a, V: TreeValue> Cursor<'a, V> {
    /// Creates a cursor at the first key that is at least `from`.
    pub(super) fn at_key(
        root: Option<&'a TreeNode<V>>,
        from: &[u8],
        end: Option<&'a [u8]>,
    ) -> Self {
        let mut cursor = Self::new(end, false);
        let mut node = root;
        while let Some(current) = node {
            node = match current {
                TreeNode::Inner(inner) => {
                    let at = inner.child_for(from);
                    // Descend into child `at` now, and resume at the following child.
                    cursor.ancestors.push((inner, at + 1));
                    Some(&inner.children[at])
                }
                TreeNode::Leaf(leaf) => {
                    cursor.enter(leaf, leaf.keys.lower_bound(from));
                    None
                }
            };
        }

        cursor
    }

    /// Creates a cursor over live keys only, skipping the first `position` of them.
    pub(super) fn at_live(
        root: Option<&'a TreeNode<V>>,
        position: usize,
        end: Option<&'a [u8]>,
    ) -> Self {
        let mut cursor = Self::new(end, true);
        let mut skip = position;
        let mut node = root;
        while let Some(current) = node {
            node = match current {
                TreeNode::Inner(inner) => {
                    let mut at = 0;
                    // If `position` is past all live keys, this descends into the last leaf, finds
                    // no slot there, and the cursor yields nothing.
                    while at + 1 < inner.children.len() && skip >= inner.counts[at].live {
                        skip -= inner.counts[at].live;
                        at += 1;
                    }
                    cursor.ancestors.push((inner, at + 1));
                    Some(&inner.children[at])
                }
                TreeNode::Leaf(leaf) => {
                    let mut live = (0..leaf.values.len()).filter(|at| leaf.values.is_live(*at));
                    let first = live.nth(skip).unwrap_or(leaf.values.len());
                    cursor.enter(leaf, first);
                    None
                }
            };
        }

        cursor
    }

    fn new(end: Option<&'a [u8]>, live_only: bool) -> Self {
        Self { ancestors: Vec::new(), leaf: None, next: 0, stop: 0, end, live_only, since: None }
    }

    /// Restricts the cursor to live keys, skipping whole subtrees that have none.
    pub(crate) fn live_only(mut self) -> Self {
        self.live_only = true;
        self
    }

    /// Skips the subtrees in which no value was modified at or after main revision `since`. The
    /// cursor still yields the unchanged keys of the other leaves, so that the caller can bound its
    /// work.
    pub(crate) fn near_changes_since(mut self, since: i64) -> Self {
        self.since = Some(since);
        if self.leaf.is_some_and(|leaf| leaf.modified < since) {
            self.next = self.stop;
        }
        self
    }

    /// Makes `leaf` the current leaf, starting at position `from`.
    fn enter(&mut self, leaf: &'a Leaf<V>, from: usize) {
        debug_assert!(leaf.values.len() > 0, "a tree has no empty leaf");
        self.leaf = Some(leaf);
        self.next = from;
        self.stop = self.end.map_or(leaf.values.len(), |end| leaf.keys.lower_bound(end));

        // The end of the range is in this leaf, so no later leaf needs to be visited.
        if self.stop < leaf.values.len() {
            self.ancestors.clear();
        }
    }

    /// Advances to the next leaf. Returns `false` if there is none.
    fn next_leaf(&mut self) -> bool {
        // The stack holds at most one node per level, so its size is bounded by the tree depth.
        while let Some((inner, at)) = self.ancestors.pop() {
            let mut candidates = at..inner.children.len();
            // Tombstones stay in the tree until compaction. Skip subtrees without live keys, so
            // that a large deleted range is not scanned.
            let is_live = |at: usize| !self.live_only || inner.counts[at].live > 0;
            let is_changed =
                |at: usize| self.since.is_none_or(|since| inner.children[at].modified() >= since);
            let Some(child) = candidates.find(|&at| is_live(at) && is_changed(at)) else {
                continue;
            };

            debug_assert!(
                inner.children[child].modified() <= inner.modified,
                "no value below a node was modified after the node's `modified` revision"
            );
            self.ancestors.push((inner, child + 1));
            match &*inner.children[child] {
                TreeNode::Inner(below) => self.ancestors.push((below, 0)),
                TreeNode::Leaf(leaf) => {
                    self.enter(leaf, 0);
                    return true;
                }
            }
        }
        false
    }
}

impl<'a, V: TreeValue> Iterator for Cursor<'a, V> {
    type Item = Slot<'a, V>;

    fn next(&mut self) -> Option<Slot<'a, V>> {
        loop {
            let leaf = self.leaf?;
            while self.next < self.stop {
                let slot = Slot { leaf, at: self.next };
                self.next += 1;
                if !self.live_only || slot.is_live() {
                    return Some(slot);
                }
            }

            if !self.next_leaf() {
                self.leaf = None;
            }
        }
    }
}
