//! The earlier changes of one key: a list that is appended at the end and trimmed at the front.
//!
//! The most recent changes are in a short list, which the index packs inline with the key. When
//! that list is full, its contents move to a balanced copy-on-write tree of `Arc` nodes. For a key
//! with many changes, the writer then copies only a few small nodes while readers hold an older
//! version, and a lookup by revision takes logarithmic time.

use std::ops::ControlFlow;
use std::sync::Arc;

use super::{KeyChange, is_obsolete_tombstone};

/// Maximum number of earlier changes stored inline with the key.
pub(super) const RECENT_MAX: usize = 8;
/// Maximum number of changes in a leaf, or of children in an inner node.
const WIDTH: usize = 32;

/// All changes of one key except the latest.
#[derive(Clone, Debug, Default)]
pub(super) struct PastChanges {
    /// The changes older than those in `recent`, if any.
    pub(super) older: Option<ChangeTree>,
    /// The most recent changes, in ascending order.
    pub(super) recent: Vec<KeyChange>,
}

/// A long, append-only list of changes, stored as a copy-on-write tree.
#[derive(Clone, Debug)]
pub(super) struct ChangeTree {
    root: Arc<ChangeListNode>,
}

#[derive(Clone, Debug)]
enum ChangeListNode {
    Leaf(Vec<KeyChange>),
    Inner(Vec<Arc<Self>>),
}

impl PastChanges {
    pub(super) fn push(&mut self, change: KeyChange) {
        if self.recent.len() == RECENT_MAX {
            // Move all recent changes at once. If a view shares the tree, they then need only one
            // copy of the path.
            let older = self.older.get_or_insert_default();
            for change in self.recent.drain(..) {
                older.push(change);
            }
        }
        self.recent.push(change);
    }

    /// Removes the changes that a compaction at main revision `at` makes unreachable, calling
    /// `dead` for each.
    pub(super) fn compact(&mut self, at: i64, dead: &mut impl FnMut(crate::Revision)) {
        // Rebuild the list instead of trimming it in place: views may share the nodes, and trimmed
        // nodes would stay underfull forever.
        let changes = self.to_vec();
        let newer = changes.partition_point(|change| change.revision.main <= at);
        let Some(newest) = newer.checked_sub(1) else { return };
        // Reads at `at` still need the newest change up to `at`, unless it is an earlier deletion.
        let first = if is_obsolete_tombstone(changes[newest], at) { newer } else { newest };

        for change in &changes[..first] {
            dead(change.revision);
        }
        *self = changes[first..].iter().copied().collect();
    }

    /// Removes all changes and returns them.
    pub(super) fn drain(&mut self) -> Vec<KeyChange> {
        let all = self.to_vec();
        *self = Self::default();
        all
    }

    /// Returns all changes in ascending order.
    pub(super) fn to_vec(&self) -> Vec<KeyChange> {
        let older = self.older.iter().flat_map(ChangeTree::iter);
        older.chain(self.recent.iter().copied()).collect()
    }
}

impl FromIterator<KeyChange> for PastChanges {
    fn from_iter<I: IntoIterator<Item = KeyChange>>(changes: I) -> Self {
        let mut past = Self::default();
        for change in changes {
            past.push(change);
        }
        past
    }
}

impl Default for ChangeTree {
    fn default() -> Self {
        Self { root: Arc::new(ChangeListNode::Leaf(Vec::new())) }
    }
}

impl ChangeTree {
    fn push(&mut self, change: KeyChange) {
        if let Some(next) = Arc::make_mut(&mut self.root).push(change) {
            // The root is full. Add a new root above it, which keeps all leaves at the same depth.
            self.root = Arc::new(ChangeListNode::Inner(vec![self.root.clone(), next]));
        }
    }

    /// Returns the newest change at or before main revision `at`.
    pub(super) fn newest_at(&self, at: i64) -> Option<KeyChange> {
        let mut node = &*self.root;
        loop {
            match node {
                ChangeListNode::Leaf(changes) => {
                    let older = changes.partition_point(|change| change.revision.main <= at);
                    return older.checked_sub(1).map(|last| changes[last]);
                }
                ChangeListNode::Inner(children) => {
                    let older = children.partition_point(|child| child.first().revision.main <= at);
                    node = &children[older.checked_sub(1)?];
                }
            }
        }
    }

    /// Calls `visit` for each change at or after main revision `since`, until it breaks.
    pub(super) fn visit_since<B>(
        &self,
        since: i64,
        visit: &mut impl FnMut(KeyChange) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        self.root.visit_since(since, visit)
    }

    pub(super) fn oldest(&self) -> KeyChange {
        self.root.first()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = KeyChange> + '_ {
        let mut open: Vec<&ChangeListNode> = vec![&self.root];
        let mut leaf: std::slice::Iter<'_, KeyChange> = [].iter();
        std::iter::from_fn(move || {
            loop {
                if let Some(change) = leaf.next() {
                    return Some(*change);
                }
                match open.pop()? {
                    ChangeListNode::Leaf(changes) => leaf = changes.iter(),
                    ChangeListNode::Inner(children) => {
                        // `open` is a stack, so push the children in reverse order.
                        open.extend(children.iter().rev().map(|child| &**child));
                    }
                }
            }
        })
    }
}

impl ChangeListNode {
    /// Appends a change. If this node is full, returns a new right sibling that holds the change.
    fn push(&mut self, change: KeyChange) -> Option<Arc<Self>> {
        match self {
            Self::Leaf(changes) if changes.len() < WIDTH => {
                // Grow manually, because `Vec`'s own growth could allocate more than `WIDTH`
                // entries.
                if changes.len() == changes.capacity() {
                    changes.reserve_exact(changes.len().clamp(1, WIDTH - changes.len()));
                }
                changes.push(change);
                None
            }
            // Start a new leaf instead of splitting. The list is append-only, so the left half of a
            // split would stay half empty.
            Self::Leaf(_) => Some(Arc::new(Self::Leaf(vec![change]))),
            Self::Inner(children) => {
                let last = children.last_mut().expect("an inner node has children");
                let next = Arc::make_mut(last).push(change)?;

                if children.len() < WIDTH {
                    children.push(next);
                    return None;
                }
                Some(Arc::new(Self::Inner(vec![next])))
            }
        }
    }

    fn visit_since<B>(
        &self,
        since: i64,
        visit: &mut impl FnMut(KeyChange) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        match self {
            Self::Leaf(changes) => {
                let older = changes.partition_point(|change| change.revision.main < since);
                changes[older..].iter().copied().try_for_each(visit)
            }
            Self::Inner(children) => {
                // The last child that starts before `since` may end after it.
                let older = children.partition_point(|child| child.first().revision.main < since);
                let mut newer = children[older.saturating_sub(1)..].iter();
                newer.try_for_each(|child| child.visit_since(since, visit))
            }
        }
    }

    fn first(&self) -> KeyChange {
        let mut node = self;
        loop {
            match node {
                Self::Leaf(changes) => return changes[0],
                Self::Inner(children) => node = &children[0],
            }
        }
    }
}
