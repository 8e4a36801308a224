//! B+tree nodes: lookup, insertion, removal, splitting and merging.

use std::sync::Arc;

use super::column::{Column, TreeValue};
use super::packed::{PackedKeys, separator};

/// Maximum number of keys in a leaf, or of children in an inner node.
pub(super) const MAX_WIDTH: usize = 64;
/// Key bytes above which a leaf with more than one key splits. Bounds the cost of copying a leaf on
/// write.
pub(super) const MAX_LEAF_BYTES: usize = 16 * 1024;
/// A node with fewer entries than this tries to merge with a sibling.
const MIN_WIDTH: usize = 16;
/// Size limits for a merged node. They are below the split thresholds, so that the next inserts do
/// not split it.
const MERGED_WIDTH: usize = 48;
const MERGED_LEAF_BYTES: usize = 12 * 1024;

/// A node of the B+tree.
#[derive(Clone)]
pub(super) enum TreeNode<V: TreeValue> {
    Leaf(Leaf<V>),
    Inner(Inner<V>),
}

/// A leaf node. The keys are behind their own `Arc`, because most writes change only a value.
#[derive(Clone, Default)]
pub(super) struct Leaf<V: TreeValue> {
    pub(super) keys: Arc<PackedKeys>,
    pub(super) values: V::Column,
    pub(super) live: usize,
    /// No value was modified after this main revision.
    pub(super) modified: i64,
}

/// An inner node: its children, the separators between them, and each child's key counts.
#[derive(Clone)]
pub(super) struct Inner<V: TreeValue> {
    pub(super) separators: Arc<PackedKeys>,
    pub(super) children: Vec<Arc<TreeNode<V>>>,
    pub(super) counts: Vec<KeyCounts>,
    /// The sum of `counts`.
    pub(super) total: KeyCounts,
    /// No value of any child was modified after this main revision.
    pub(super) modified: i64,
}

/// The result of splitting a node: the new right sibling and the separator to its left.
pub(super) struct Split<V: TreeValue> {
    pub(super) separator: Vec<u8>,
    pub(super) right: Arc<TreeNode<V>>,
}

/// The key counts of a subtree or key range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyCounts {
    /// Number of keys, live or not.
    pub(crate) total: usize,
    /// Number of keys whose value is live.
    pub(crate) live: usize,
}

impl KeyCounts {
    fn plus(self, other: Self) -> Self {
        Self { total: self.total + other.total, live: self.live + other.live }
    }

    pub(super) fn minus(self, other: Self) -> Self {
        Self { total: self.total - other.total, live: self.live - other.live }
    }
}

/// A reference to one entry of a leaf.
pub(crate) struct Slot<'a, V: TreeValue> {
    pub(super) leaf: &'a Leaf<V>,
    pub(super) at: usize,
}

impl<'a, V: TreeValue> Slot<'a, V> {
    /// Returns a copy of the value.
    pub(crate) fn value(&self) -> V {
        self.leaf.values.get(self.at)
    }

    /// Returns whether the key counts as live. In the key index, a deleted key does not.
    pub(crate) fn is_live(&self) -> bool {
        // Fast path: usually all keys of the leaf are live, so the value need not be inspected.
        self.leaf.live == self.leaf.values.len() || self.leaf.values.is_live(self.at)
    }

    /// Returns the main revision of the value's latest change.
    pub(crate) fn modified(&self) -> i64 {
        self.leaf.values.modified(self.at)
    }

    /// Returns the leaf's value column and this entry's position in it.
    pub(crate) fn column(&self) -> (&'a V::Column, usize) {
        (&self.leaf.values, self.at)
    }

    /// Returns a copy of the full key.
    pub(crate) fn key(&self) -> Vec<u8> {
        self.leaf.keys.key(self.at)
    }

    /// Replaces the contents of `buffer` with the full key.
    pub(crate) fn copy_key(&self, buffer: &mut Vec<u8>) {
        buffer.clear();
        buffer.extend_from_slice(self.leaf.keys.prefix());
        buffer.extend_from_slice(self.leaf.keys.suffix(self.at));
    }

    /// Returns the length of the key in bytes.
    pub(crate) fn key_len(&self) -> usize {
        self.leaf.keys.key_len(self.at)
    }
}

impl<V: TreeValue> TreeNode<V> {
    /// Creates an empty leaf.
    pub(super) fn empty() -> Self {
        Self::Leaf(Leaf::default())
    }

    /// Creates a new root over the two halves of a split root.
    pub(super) fn new_root(left: Arc<Self>, split: Split<V>) -> Self {
        let counts = vec![left.count(), split.right.count()];
        let separators = PackedKeys::pack(&[split.separator]);
        Self::Inner(Inner::new(separators, vec![left, split.right], counts))
    }

    pub(super) fn count(&self) -> KeyCounts {
        match self {
            Self::Leaf(leaf) => KeyCounts { total: leaf.values.len(), live: leaf.live },
            Self::Inner(inner) => inner.total,
        }
    }

    /// Returns a main revision after which no value of this subtree was modified.
    pub(super) fn modified(&self) -> i64 {
        match self {
            Self::Leaf(leaf) => leaf.modified,
            Self::Inner(inner) => inner.modified,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.width() == 0
    }

    /// Returns the child of an inner node that has exactly one.
    pub(super) fn only_child(&self) -> Option<Arc<Self>> {
        match self {
            Self::Inner(inner) if inner.children.len() == 1 => Some(inner.children[0].clone()),
            Self::Inner(_) | Self::Leaf(_) => None,
        }
    }

    /// Returns the entry for `key` in this subtree, if present.
    pub(super) fn find(&self, key: &[u8]) -> Option<Slot<'_, V>> {
        let mut node = self;
        loop {
            match node {
                Self::Leaf(leaf) => {
                    return leaf.keys.search(key).ok().map(|at| Slot { leaf, at });
                }
                Self::Inner(inner) => node = &inner.children[inner.child_for(key)],
            }
        }
    }

    /// Counts the keys in this subtree that are less than `key`.
    pub(super) fn rank(&self, key: &[u8]) -> KeyCounts {
        let mut below = KeyCounts::default();
        let mut node = self;
        loop {
            match node {
                Self::Leaf(leaf) => {
                    let total = leaf.keys.lower_bound(key);
                    // Fast path: usually all keys of the leaf are live, so the values need not be
                    // inspected.
                    let all_live = leaf.live == leaf.values.len();
                    let live = if all_live { total } else { leaf.values.live_before(total) };
                    return below.plus(KeyCounts { total, live });
                }
                Self::Inner(inner) => {
                    let at = inner.child_for(key);
                    below = below.plus(sum(&inner.counts[..at]));
                    node = &inner.children[at];
                }
            }
        }
    }

    /// Modifies the value for `key`, first inserting the default value if the key is absent.
    /// Returns the new right sibling if this node split.
    pub(super) fn edit<R>(
        &mut self,
        key: &[u8],
        edit: impl FnOnce(&mut V::Column, usize) -> R,
    ) -> (R, Option<Split<V>>) {
        match self {
            Self::Leaf(leaf) => leaf.edit(key, edit),
            Self::Inner(inner) => inner.edit(key, edit),
        }
    }

    /// Removes `key` from this subtree and returns its value.
    pub(super) fn remove(&mut self, key: &[u8]) -> Option<V> {
        match self {
            Self::Leaf(leaf) => {
                let at = leaf.keys.search(key).ok()?;
                Arc::make_mut(&mut leaf.keys).remove(at);
                let value = leaf.values.remove(at);
                if value.is_live() {
                    leaf.live -= 1;
                }
                Some(value)
            }
            Self::Inner(inner) => {
                let at = inner.child_for(key);
                let value = Arc::make_mut(&mut inner.children[at]).remove(key);

                inner.counts[at] = inner.children[at].count();
                inner.rebalance(at);
                inner.total = sum(&inner.counts);
                value
            }
        }
    }

    fn width(&self) -> usize {
        match self {
            Self::Leaf(leaf) => leaf.values.len(),
            Self::Inner(inner) => inner.children.len(),
        }
    }

    /// Returns whether this node and its right sibling are small enough to merge.
    fn merges_with(&self, right: &Self) -> bool {
        let size = match (self, right) {
            (Self::Leaf(left), Self::Leaf(right)) => {
                PackedKeys::joint_size(&left.keys, &right.keys)
            }
            (Self::Inner(_), Self::Inner(_)) => 0,
            (Self::Leaf(_), Self::Inner(_)) | (Self::Inner(_), Self::Leaf(_)) => return false,
        };
        self.width() + right.width() <= MERGED_WIDTH && size <= MERGED_LEAF_BYTES
    }

    /// Merges the right sibling into this node. `separator` is the parent's separator between the
    /// two.
    fn merge(&mut self, separator: Vec<u8>, right: Self) {
        match (self, right) {
            (Self::Leaf(left), Self::Leaf(right)) => {
                left.keys = Arc::new(PackedKeys::concat(&left.keys, &right.keys));
                left.values.append(right.values);
                left.live += right.live;
                left.modified = left.modified.max(right.modified);
            }
            (Self::Inner(left), Self::Inner(right)) => {
                let joint = PackedKeys::concat(&left.separators, &PackedKeys::pack(&[separator]));
                left.separators = Arc::new(PackedKeys::concat(&joint, &right.separators));
                left.children.extend(right.children);
                left.counts.extend(right.counts);
                left.total = left.total.plus(right.total);
                left.modified = left.modified.max(right.modified);
            }
            (Self::Leaf(_), Self::Inner(_)) | (Self::Inner(_), Self::Leaf(_)) => {
                unreachable!("siblings are at the same depth")
            }
        }
    }
}

impl<V: TreeValue> Leaf<V> {
    /// Calls `edit` with the values and the position of `key`, which is inserted if absent. Returns
    /// the result, and the new right sibling if this leaf split.
    fn edit<R>(
        &mut self,
        key: &[u8],
        edit: impl FnOnce(&mut V::Column, usize) -> R,
    ) -> (R, Option<Split<V>>) {
        // Put a new first or last key into its own leaf if it would overflow this one. Such a key
        // can shorten the common prefix, which every other key would then have to repeat, growing
        // the leaf many times over. A key between two existing keys always shares their prefix.
        let found = self.keys.search(key);
        if let Err(at) = found
            && self.values.len() > 0
            && (at == 0 || at == self.values.len())
            && self.keys.size_with(key) > MAX_LEAF_BYTES
        {
            return self.insert_in_new_leaf(at, key, edit);
        }

        let at = match found {
            Ok(at) => at,
            Err(at) => {
                Arc::make_mut(&mut self.keys).insert(at, key);
                self.values.insert(at, V::default());
                if self.values.is_live(at) {
                    self.live += 1;
                }
                at
            }
        };

        // The edit may change whether the key is live, so subtract it before and add it back after.
        // If all keys are live, the old value need not be inspected.
        let all_live = self.live == self.values.len();
        if all_live || self.values.is_live(at) {
            self.live -= 1;
        }
        let result = edit(&mut self.values, at);
        if self.values.is_live(at) {
            self.live += 1;
        }
        self.modified = self.modified.max(self.values.modified(at));
        debug_assert_eq!(self.keys.len(), self.values.len(), "each key has one value");

        // Split only after inserting a key, and never split a leaf with a single oversized key.
        let too_large = self.values.len() > MAX_WIDTH || self.keys.size() > MAX_LEAF_BYTES;
        if found.is_err() && too_large && self.values.len() > 1 {
            return (result, Some(self.split(at)));
        }
        (result, None)
    }

    /// Inserts `key`, which sorts before or after all keys of this leaf, into a new sibling leaf.
    /// Used when the key would overflow this leaf, typically by shortening the common prefix.
    fn insert_in_new_leaf<R>(
        &mut self,
        at: usize,
        key: &[u8],
        edit: impl FnOnce(&mut V::Column, usize) -> R,
    ) -> (R, Option<Split<V>>) {
        let mut sibling = Self::default();
        Arc::make_mut(&mut sibling.keys).insert(0, key);
        sibling.values.insert(0, V::default());

        let result = edit(&mut sibling.values, 0);
        if sibling.values.is_live(0) {
            sibling.live = 1;
        }
        sibling.modified = sibling.values.modified(0);

        // A split always returns the right node, so swap if the new key belongs on the left.
        if at == 0 {
            std::mem::swap(self, &mut sibling);
        }

        let last = self.values.len() - 1;
        let separator = separator(&self.keys.key(last), &sibling.keys.key(0));
        (result, Some(Split { separator, right: Arc::new(TreeNode::Leaf(sibling)) }))
    }

    /// Splits the leaf in the middle, or just before the last key if that key was just inserted, so
    /// that ascending inserts produce full leaves.
    fn split(&mut self, inserted: usize) -> Split<V> {
        let last = self.values.len() - 1;
        let at = if inserted == last { last } else { self.values.len() / 2 };
        let separator = separator(&self.keys.key(at - 1), &self.keys.key(at));

        let keys = Arc::new(Arc::make_mut(&mut self.keys).split_off(at));
        let values = self.values.split_off(at);
        debug_assert!(self.values.len() > 0 && values.len() > 0, "a split leaves no empty leaf");

        let live = values.live_before(values.len());
        self.live -= live;
        debug_assert_eq!(self.live, self.values.live_before(at), "a leaf's live count is exact");
        let right = Self { keys, values, live, modified: self.modified };
        Split { separator, right: Arc::new(TreeNode::Leaf(right)) }
    }
}

impl<V: TreeValue> Inner<V> {
    pub(super) fn new(
        separators: PackedKeys,
        children: Vec<Arc<TreeNode<V>>>,
        counts: Vec<KeyCounts>,
    ) -> Self {
        debug_assert_eq!(separators.len() + 1, children.len(), "separators lie between children");
        debug_assert!(
            children.iter().map(|child| child.count()).eq(counts.iter().copied()),
            "the counts in inner nodes are exact"
        );

        let total = sum(&counts);
        let modified = children.iter().map(|child| child.modified()).max().unwrap_or(0);
        Self { separators: Arc::new(separators), children, counts, total, modified }
    }

    /// Returns the index of the child whose range contains `key`.
    pub(super) fn child_for(&self, key: &[u8]) -> usize {
        self.separators.upper_bound(key)
    }

    /// Applies `edit` to `key` in the child that covers it. Returns the result, and the new right
    /// sibling if this node split.
    fn edit<R>(
        &mut self,
        key: &[u8],
        edit: impl FnOnce(&mut V::Column, usize) -> R,
    ) -> (R, Option<Split<V>>) {
        let at = self.child_for(key);
        let child = Arc::make_mut(&mut self.children[at]);
        let (result, split) = child.edit(key, edit);

        // Update the total incrementally instead of summing all children, because this runs for
        // every put.
        let count = child.count();
        self.total = self.total.minus(self.counts[at]).plus(count);
        self.counts[at] = count;
        self.modified = self.modified.max(child.modified());

        let Some(split) = split else { return (result, None) };
        debug_assert!(
            matches!(*self.children[at], TreeNode::Leaf(_))
                == matches!(*split.right, TreeNode::Leaf(_)),
            "all leaves are at the same depth"
        );

        let right_count = split.right.count();
        self.total = self.total.plus(right_count);
        self.modified = self.modified.max(split.right.modified());
        Arc::make_mut(&mut self.separators).insert(at, &split.separator);
        self.counts.insert(at + 1, right_count);
        self.children.insert(at + 1, split.right);

        if self.children.len() > MAX_WIDTH {
            return (result, Some(self.split(at + 1)));
        }
        (result, None)
    }

    /// Splits the node in the middle, or just before the last child if that is the newly `inserted`
    /// one, so that ascending inserts produce full nodes.
    fn split(&mut self, inserted: usize) -> Split<V> {
        let last = self.children.len() - 1;
        let at = if inserted == last { last } else { self.children.len() / 2 };

        // The separator between the two halves moves up to the parent and stays in neither half.
        let mut separators = Arc::make_mut(&mut self.separators).split_off(at - 1);
        let separator = separators.key(0);
        separators.remove(0);

        let children = self.children.split_off(at);
        let counts = self.counts.split_off(at);
        let right = Self::new(separators, children, counts);
        self.total = self.total.minus(right.total);
        debug_assert_eq!(self.total, sum(&self.counts), "the counts in inner nodes are exact");
        Split { separator, right: Arc::new(TreeNode::Inner(right)) }
    }

    /// Removes child `at` if it is empty, or merges it with a sibling if it is underfull.
    fn rebalance(&mut self, at: usize) {
        let width = self.children[at].width();
        // The gap between the merge and split thresholds prevents thrashing when one key is
        // repeatedly inserted and removed.
        if width >= MIN_WIDTH {
            return;
        }

        if width == 0 {
            self.children.remove(at);
            self.counts.remove(at);
            // The left sibling takes over the removed child's key range, or the right sibling if it
            // was the first child.
            if self.separators.len() > 0 {
                Arc::make_mut(&mut self.separators).remove(at.saturating_sub(1));
            }
            return;
        }

        let merges_with_next = |left: usize| {
            self.children.get(left + 1).is_some_and(|right| self.children[left].merges_with(right))
        };
        let left = if merges_with_next(at) {
            at
        } else if at > 0 && merges_with_next(at - 1) {
            at - 1
        } else {
            return;
        };

        // If a reader still shares the node, this makes a shallow copy of it.
        let right = Arc::unwrap_or_clone(self.children.remove(left + 1));
        self.counts.remove(left + 1);
        let separator = self.separators.key(left);
        Arc::make_mut(&mut self.separators).remove(left);

        Arc::make_mut(&mut self.children[left]).merge(separator, right);
        self.counts[left] = self.children[left].count();
    }
}

pub(super) fn sum(counts: &[KeyCounts]) -> KeyCounts {
    counts.iter().fold(KeyCounts::default(), |sum, &count| sum.plus(count))
}
