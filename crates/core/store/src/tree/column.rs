//! Traits for tree values and for their storage within a leaf.

/// A value that can be stored in the tree.
pub(crate) trait TreeValue: Clone + Default {
    /// The container in which a leaf stores values of this type.
    type Column: Column<Self>;

    /// Returns whether the value is included in the tree's live key counts.
    fn is_live(&self) -> bool;

    /// Returns the main revision of the value's latest change, or 0 if it has no revisions.
    fn modified(&self) -> i64 {
        0
    }
}

impl TreeValue for () {
    type Column = Vec<()>;

    /// A tree of `()` is a set of keys, which has no tombstones.
    fn is_live(&self) -> bool {
        true
    }
}

/// The values of a leaf, stored at the same positions as their keys.
pub(crate) trait Column<V>: Clone + Default {
    /// Returns the number of values.
    fn len(&self) -> usize;

    /// Returns a copy of the value at position `at`.
    fn get(&self, at: usize) -> V;

    /// Returns whether the value at position `at` is live.
    fn is_live(&self, at: usize) -> bool;

    /// Returns [`TreeValue::modified`] of the value at position `at`.
    fn modified(&self, at: usize) -> i64;

    /// Inserts `value` at position `at`, shifting later values to the right.
    fn insert(&mut self, at: usize, value: V);

    /// Modifies the value at position `at`.
    fn change<R>(&mut self, at: usize, change: impl FnOnce(&mut V) -> R) -> R;

    /// Removes and returns the value at position `at`.
    fn remove(&mut self, at: usize) -> V;

    /// Removes and returns the values from position `at` on.
    fn split_off(&mut self, at: usize) -> Self;

    /// Appends the values of the right sibling leaf.
    fn append(&mut self, right: Self);

    /// Releases spare capacity.
    fn shrink(&mut self);

    /// Counts the live values before position `at`.
    fn live_before(&self, at: usize) -> usize {
        (0..at).filter(|at| self.is_live(*at)).count()
    }
}

/// The default column, for value types that need no packed format.
impl<V: TreeValue> Column<V> for Vec<V> {
    fn len(&self) -> usize {
        self.len()
    }

    fn get(&self, at: usize) -> V {
        self[at].clone()
    }

    fn is_live(&self, at: usize) -> bool {
        self[at].is_live()
    }

    fn modified(&self, at: usize) -> i64 {
        self[at].modified()
    }

    fn insert(&mut self, at: usize, value: V) {
        // Grow in small steps, because doubling would waste memory in every leaf.
        if self.len() == self.capacity() {
            self.reserve_exact(8);
        }
        self.insert(at, value);
    }

    fn change<R>(&mut self, at: usize, change: impl FnOnce(&mut V) -> R) -> R {
        change(&mut self[at])
    }

    fn remove(&mut self, at: usize) -> V {
        self.remove(at)
    }

    fn split_off(&mut self, at: usize) -> Self {
        self.split_off(at)
    }

    fn append(&mut self, right: Self) {
        self.extend(right);
    }

    fn shrink(&mut self) {
        self.shrink_to_fit();
    }
}
