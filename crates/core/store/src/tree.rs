//! A copy-on-write ordered map from byte-string keys to values.
//!
//! The map is a B+tree of `Arc` nodes. A write copies only those nodes on its path that a reader
//! still shares, so cloning the tree copies one pointer. Leaves store keys with prefix compression,
//! and values in a layout chosen by the value type. Inner nodes store the total and live key counts
//! of each child, so counting a range or finding the k-th live key takes logarithmic time. Every
//! node has the revision of its newest change, so a search for changes skips unchanged subtrees.
//!
//! Invariants:
//! - Keys are unique and ascending, within a leaf and across leaves.
//! - A separator is greater than every key to its left, and at most every key to its right.
//! - The counts in inner nodes are exact.
//! - No value below a node was modified after the node's `modified` revision. That is only an upper
//!   bound, because splits and removals do not lower it.
//! - All leaves are at the same depth, and a non-empty tree has no empty leaf.

use std::sync::Arc;

mod builder;
mod column;
mod cursor;
mod diff;
mod node;
mod packed;
#[cfg(test)]
mod tests;

pub(crate) use builder::Builder;
pub(crate) use column::{Column, TreeValue};
pub(crate) use cursor::Cursor;
pub(crate) use node::Slot;
use node::{KeyCounts, TreeNode};

/// A copy-on-write ordered map. Cloning is cheap, and later writes to either copy do not affect the
/// other.
#[derive(Clone)]
pub(crate) struct Tree<V: TreeValue> {
    root: Option<Arc<TreeNode<V>>>,
}

impl<V: TreeValue> Default for Tree<V> {
    fn default() -> Self {
        Self { root: None }
    }
}

impl<V: TreeValue> Tree<V> {
    /// Returns the total and live key counts.
    pub(crate) fn count(&self) -> KeyCounts {
        self.root.as_ref().map_or_else(KeyCounts::default, |root| root.count())
    }

    /// Returns a copy of the value for `key`, if present.
    pub(crate) fn get(&self, key: &[u8]) -> Option<V> {
        self.find(key).map(|slot| slot.value())
    }

    /// Returns a reference to the entry for `key`, if present.
    pub(crate) fn find(&self, key: &[u8]) -> Option<Slot<'_, V>> {
        self.root.as_ref()?.find(key)
    }

    /// Modifies the value for `key` in place, first inserting the default value if the key is
    /// absent.
    pub(crate) fn upsert<R>(&mut self, key: &[u8], change: impl FnOnce(&mut V) -> R) -> R {
        self.edit(key, |values, at| values.change(at, change))
    }

    /// Like `upsert`, but operates on the leaf's storage format: `edit` receives the leaf's value
    /// column and the key's position in it. `edit` must not modify any other value.
    pub(crate) fn edit<R>(
        &mut self,
        key: &[u8],
        edit: impl FnOnce(&mut V::Column, usize) -> R,
    ) -> R {
        let root = self.root.get_or_insert_with(|| Arc::new(TreeNode::empty()));
        let (result, split) = Arc::make_mut(root).edit(key, edit);

        if let Some(split) = split {
            let left = root.clone();
            *root = Arc::new(TreeNode::new_root(left, split));
        }
        result
    }

    /// Removes `key` and returns its value.
    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<V> {
        // Check for the key first, because descending with `make_mut` copies every shared node even
        // if the key is absent.
        self.find(key)?;

        let root = self.root.as_mut()?;
        let value = Arc::make_mut(root).remove(key);

        // Merges can leave a root with a single child. Collapse it to shorten every search.
        while let Some(only) = root.only_child() {
            *root = only;
        }
        if root.is_empty() {
            self.root = None;
        }
        value
    }

    /// Counts the keys in `from..end`. An `end` of `None` means unbounded.
    pub(crate) fn count_range(&self, from: &[u8], end: Option<&[u8]>) -> KeyCounts {
        if end.is_some_and(|end| end <= from) {
            return KeyCounts::default();
        }

        // Two descents suffice for any range size, which makes the exact `count` of a limited range
        // cheap.
        let below = end.map_or_else(|| self.count(), |end| self.rank(end));
        below.minus(self.rank(from))
    }

    /// Counts the keys that are less than `key`.
    pub(crate) fn rank(&self, key: &[u8]) -> KeyCounts {
        self.root.as_ref().map_or_else(KeyCounts::default, |root| root.rank(key))
    }

    /// Iterates over the keys in `from..end` in ascending order.
    pub(crate) fn range<'a>(&'a self, from: &[u8], end: Option<&'a [u8]>) -> Cursor<'a, V> {
        Cursor::at_key(self.root.as_deref(), from, end)
    }

    /// Iterates in ascending order over the live keys less than `end`, skipping the first
    /// `position` live keys of the tree.
    pub(crate) fn live_from<'a>(&'a self, position: usize, end: Option<&'a [u8]>) -> Cursor<'a, V> {
        Cursor::at_live(self.root.as_deref(), position, end)
    }

    /// Iterates over all keys in ascending order.
    pub(crate) fn iter(&self) -> Cursor<'_, V> {
        self.range(&[], None)
    }

    /// Returns the keys that were added, changed or removed since `old`, in no special order. The
    /// nodes that both trees share are skipped.
    pub(crate) fn changes_since<'a>(
        &'a self,
        old: &'a Self,
        is_same: fn(&V, &V) -> bool,
    ) -> impl Iterator<Item = Vec<u8>> + 'a {
        diff::differences(self.root.as_deref(), old.root.as_deref(), is_same)
    }
}
