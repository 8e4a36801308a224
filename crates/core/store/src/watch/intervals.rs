//! An interval tree that finds the watched ranges containing a key.
//!
//! The tree is a treap ordered by (start, end), with seeded random priorities. Each node stores the
//! maximum end in its subtree, so a search skips subtrees whose ranges all lie before the key.
//!
//! Invariants:
//! - A node's priority is at least that of its children.
//! - `max_end` is the maximum end in the subtree.
//! - Every node has at least one watcher.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use bytes::Bytes;
use fastrand::Rng;

use super::slots::WatcherSlot;

/// The upper bound of a key range. `Unbounded` sorts after every bounded end.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum UpperBound {
    /// An exclusive upper bound.
    Excluded(Bytes),
    /// No upper bound.
    Unbounded,
}

impl UpperBound {
    /// Returns whether `key` is below this upper bound.
    pub(super) fn is_after(&self, key: &[u8]) -> bool {
        match self {
            Self::Excluded(end) => key < &end[..],
            Self::Unbounded => true,
        }
    }
}

type IntervalLink = Option<Box<IntervalNode>>;

/// An interval tree that maps key ranges to their watchers.
#[derive(Debug)]
pub(super) struct Intervals {
    root: IntervalLink,
    random: Rng,
}

#[derive(Debug)]
struct IntervalNode {
    from: Bytes,
    end: UpperBound,
    max_end: UpperBound,
    priority: u64,
    slots: BTreeSet<WatcherSlot>,
    left: IntervalLink,
    right: IntervalLink,
}

impl Intervals {
    /// Creates an empty interval tree. `seed` determines the random priorities that balance it.
    pub(super) fn new(seed: u64) -> Self {
        Self { root: None, random: Rng::with_seed(seed) }
    }

    /// Adds a watcher of the range `from..end`. Returns `false` if it was already present.
    pub(super) fn insert(&mut self, from: &Bytes, end: &UpperBound, slot: WatcherSlot) -> bool {
        // Watchers of the same range share a node, so a lookup visits all of them in one step.
        if let Some(node) = find(&mut self.root, from, end) {
            return node.slots.insert(slot);
        }

        let node = IntervalNode {
            from: from.clone(),
            end: end.clone(),
            max_end: end.clone(),
            priority: self.random.u64(..),
            slots: BTreeSet::from([slot]),
            left: None,
            right: None,
        };
        self.root = Some(insert_node(self.root.take(), Box::new(node)));
        true
    }

    /// Removes a watcher of the range `from..end`. Returns `false` if it was not present.
    pub(super) fn remove(&mut self, from: &Bytes, end: &UpperBound, slot: WatcherSlot) -> bool {
        let Some(node) = find(&mut self.root, from, end) else { return false };
        let found = node.slots.remove(&slot);
        if node.slots.is_empty() {
            self.root = unlink(self.root.take(), from, end);
        }
        found
    }

    /// Calls `found` with the watchers of each range that contains `key`.
    pub(super) fn visit<'a>(
        &'a self,
        key: &[u8],
        found: &mut impl FnMut(&'a BTreeSet<WatcherSlot>),
    ) {
        visit(&self.root, key, found);
    }

    /// Calls `found` for each watcher.
    pub(super) fn for_each(&self, found: &mut impl FnMut(WatcherSlot)) {
        for_each(&self.root, found);
    }
}

impl IntervalNode {
    /// Orders the range `from..end` relative to this node: `Less` means that it belongs on the
    /// left.
    fn compare(&self, from: &Bytes, end: &UpperBound) -> Ordering {
        from.cmp(&self.from).then_with(|| end.cmp(&self.end))
    }

    /// Recomputes `max_end` after a change to the node's children.
    fn update(&mut self) {
        let children = [&self.left, &self.right].into_iter().flatten();
        debug_assert!(
            children.clone().all(|child| child.priority <= self.priority),
            "a node's priority is at least that of its children"
        );
        debug_assert!(!self.slots.is_empty(), "every node has at least one watcher");

        let below = children.map(|child| &child.max_end);
        let max_end =
            below.chain([&self.end]).max().expect("the iterator includes the node's own end");
        // Skip the clone if unchanged, the common case, to avoid an atomic reference count update.
        if self.max_end != *max_end {
            self.max_end = max_end.clone();
        }
    }
}

fn find<'a>(
    link: &'a mut IntervalLink,
    from: &Bytes,
    end: &UpperBound,
) -> Option<&'a mut IntervalNode> {
    let node = link.as_deref_mut()?;
    match node.compare(from, end) {
        Ordering::Less => find(&mut node.left, from, end),
        Ordering::Equal => Some(node),
        Ordering::Greater => find(&mut node.right, from, end),
    }
}

fn insert_node(link: IntervalLink, mut node: Box<IntervalNode>) -> Box<IntervalNode> {
    let Some(mut top) = link else { return node };

    // Insert the node at the depth that its priority dictates, splitting the subtree there. The
    // shape then depends only on the random priorities, so no order of client requests can
    // unbalance the tree.
    if node.priority > top.priority {
        (node.left, node.right) = split(Some(top), &node.from, &node.end);
        node.update();
        return node;
    }

    if top.compare(&node.from, &node.end) == Ordering::Less {
        top.left = Some(insert_node(top.left.take(), node));
    } else {
        top.right = Some(insert_node(top.right.take(), node));
    }
    top.update();
    top
}

/// Splits a tree into the ranges that sort before `from..end` and those that sort after it.
fn split(link: IntervalLink, from: &Bytes, end: &UpperBound) -> (IntervalLink, IntervalLink) {
    let Some(mut top) = link else { return (None, None) };
    if top.compare(from, end) == Ordering::Less {
        let (before, after) = split(top.left.take(), from, end);
        top.left = after;
        top.update();
        (before, Some(top))
    } else {
        let (before, after) = split(top.right.take(), from, end);
        top.right = before;
        top.update();
        (Some(top), after)
    }
}

/// Joins two trees. Every range in `before` must sort before those in `after`.
fn join(before: IntervalLink, after: IntervalLink) -> IntervalLink {
    match (before, after) {
        (None, link) | (link, None) => link,
        (Some(mut left), Some(mut right)) => {
            // Preserve the heap order of priorities, or removals would gradually unbalance the
            // tree.
            if left.priority > right.priority {
                left.right = join(left.right.take(), Some(right));
                left.update();
                Some(left)
            } else {
                right.left = join(Some(left), right.left.take());
                right.update();
                Some(right)
            }
        }
    }
}

/// Removes the node of exactly the range `from..end` from a subtree, and returns the new root.
fn unlink(link: IntervalLink, from: &Bytes, end: &UpperBound) -> IntervalLink {
    let mut top = link?;
    match top.compare(from, end) {
        Ordering::Less => top.left = unlink(top.left.take(), from, end),
        Ordering::Equal => return join(top.left.take(), top.right.take()),
        Ordering::Greater => top.right = unlink(top.right.take(), from, end),
    }
    top.update();
    Some(top)
}

/// Calls `found` with the watchers of each range in the subtree that contains `key`.
fn visit<'a>(
    link: &'a IntervalLink,
    key: &[u8],
    found: &mut impl FnMut(&'a BTreeSet<WatcherSlot>),
) {
    let Some(node) = link.as_deref() else { return };
    debug_assert!(
        [&node.left, &node.right].into_iter().flatten().all(|child| child.max_end <= node.max_end),
        "no range in a subtree ends after its `max_end`"
    );

    // Every range in this subtree lies before the key.
    if !node.max_end.is_after(key) {
        return;
    }

    visit(&node.left, key, found);
    // Ranges in the right subtree start at or after `node.from`, so skip them if that is past the
    // key.
    if &node.from[..] <= key {
        if node.end.is_after(key) {
            found(&node.slots);
        }
        visit(&node.right, key, found);
    }
}

fn for_each(link: &IntervalLink, found: &mut impl FnMut(WatcherSlot)) {
    let Some(node) = link.as_deref() else { return };
    for_each(&node.left, found);
    for slot in &node.slots {
        found(*slot);
    }
    for_each(&node.right, found);
}
