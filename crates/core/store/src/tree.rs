//! An ordered map from byte keys to values that can be shared while it changes.
//!
//! It is a B+tree over `Arc` nodes. A writer copies only the nodes on its path, and only those that
//! a reader still holds, so cloning the tree is a snapshot that costs one pointer. Leaves store the
//! common prefix of their keys once and the rest packed, and their values in the form that the type
//! of the values chooses. Inner nodes count the keys below each child, all of them and the live
//! ones, so counting a range or finding the k-th live key takes one descent.
//!
//! Not here: what a key or a value means.
//!
//! Invariants:
//! - Keys are unique and ascending, within a leaf and across leaves.
//! - A separator is above every key to its left and not above any key to its right.
//! - A count kept by an inner node is exact.
//! - All leaves have the same depth, and no leaf of a tree that is not empty is empty.

use std::sync::Arc;

mod builder;
mod column;
mod cursor;
mod node;
mod packed;
#[cfg(test)]
mod tests;

pub(crate) use builder::Builder;
pub(crate) use column::{Column, Entry};
pub(crate) use cursor::Cursor;
pub(crate) use node::Slot;
use node::{Count, Node};

/// The map. Cloning it takes a snapshot that later writes to either copy do not change.
#[derive(Clone)]
pub(crate) struct Tree<V: Entry> {
    root: Option<Arc<Node<V>>>,
}

impl<V: Entry> Default for Tree<V> {
    fn default() -> Self {
        Self { root: None }
    }
}

impl<V: Entry> Tree<V> {
    /// How many keys the map has.
    pub(crate) fn count(&self) -> Count {
        self.root.as_ref().map_or_else(Count::default, |root| root.count())
    }

    /// The value of `key`.
    pub(crate) fn get(&self, key: &[u8]) -> Option<V> {
        self.find(key).map(|slot| slot.value())
    }

    /// Where `key` is.
    pub(crate) fn find(&self, key: &[u8]) -> Option<Slot<'_, V>> {
        self.root.as_ref()?.find(key)
    }

    /// Changes the value of `key` in place. A key that was not there is inserted with the default
    /// value first.
    pub(crate) fn upsert<R>(&mut self, key: &[u8], change: impl FnOnce(&mut V) -> R) -> R {
        self.edit(key, |values, at| values.change(at, change))
    }

    /// The same, where the value is kept: `edit` gets the values of a leaf, and which of them is
    /// the one of `key`. It must leave all others as they are.
    pub(crate) fn edit<R>(
        &mut self,
        key: &[u8],
        edit: impl FnOnce(&mut V::Column, usize) -> R,
    ) -> R {
        let root = self.root.get_or_insert_with(|| Arc::new(Node::empty()));
        let (result, split) = Arc::make_mut(root).edit(key, edit);
        if let Some(split) = split {
            let left = root.clone();
            *root = Arc::new(Node::above(left, split));
        }
        result
    }

    /// Removes `key` and returns its value.
    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<V> {
        // A key that is not there must cost no copy: going down with `make_mut` copies each node
        // that a snapshot shares, found or not.
        self.find(key)?;
        let root = self.root.as_mut()?;
        let value = Arc::make_mut(root).remove(key);
        // Merging on the way up can leave inner nodes with a single child at the top. Each of them
        // would be one more step in every search.
        while let Some(only) = root.only_child() {
            *root = only;
        }
        if root.is_empty() {
            self.root = None;
        }
        value
    }

    /// How many keys lie in `from..end`; no end means all from `from` on.
    pub(crate) fn count_range(&self, from: &[u8], end: Option<&[u8]>) -> Count {
        if end.is_some_and(|end| end <= from) {
            return Count::default();
        }
        // Two descents, however many keys lie between. This is what makes the exact count of a
        // limited range cheap.
        let below = end.map_or_else(|| self.count(), |end| self.rank(end));
        below.minus(self.rank(from))
    }

    /// How many keys are below `key`.
    pub(crate) fn rank(&self, key: &[u8]) -> Count {
        self.root.as_ref().map_or_else(Count::default, |root| root.rank(key))
    }

    /// Walks over the keys in `from..end` in ascending order.
    pub(crate) fn range<'a>(&'a self, from: &[u8], end: Option<&'a [u8]>) -> Cursor<'a, V> {
        Cursor::at_key(self.root.as_deref(), from, end)
    }

    /// Walks over the live keys below `end` in ascending order, beginning with the live key that
    /// has `position` live keys before it.
    pub(crate) fn live_from<'a>(&'a self, position: usize, end: Option<&'a [u8]>) -> Cursor<'a, V> {
        Cursor::at_live(self.root.as_deref(), position, end)
    }

    /// Walks over all keys.
    pub(crate) fn iter(&self) -> Cursor<'_, V> {
        self.range(&[], None)
    }
}
