//! The key index: maps each key to its latest change and its uncompacted earlier changes.
//!
//! The index resolves a key and a read revision to the revision of a record; the records themselves
//! are in the history. A deleted key stays in the index, with a tombstone as its latest change,
//! until a compaction past the deletion removes it.
//!
//! Invariants:
//! - The changes of a key are in ascending revision order.
//! - A key is live if and only if its latest change is not a tombstone.

use std::ops::ControlFlow;

use crate::revision::{MAX_VERSION, Revision};
use crate::state_hash::KeySums;
use crate::tree::{Builder, Slot, Tree, TreeValue};

mod past;
mod states;
#[cfg(test)]
mod tests;

use past::PastChanges;
use states::PackedStates;

/// The key index. Cloning is cheap and yields an immutable point-in-time copy.
pub(crate) type KeyIndex = Tree<KeyState>;

/// A put or deletion of a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyChange {
    pub(crate) revision: Revision,
    pub(crate) tombstone: bool,
}

/// The metadata of a key at the current revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyMetadata {
    /// Revision of the latest change. Zero only if the key has never been written.
    pub(crate) modified: Revision,
    /// Whether the latest change is a deletion.
    pub(crate) tombstone: bool,
    /// Main revision at which the current generation was created (etcd's `create_revision`).
    pub(crate) created: i64,
    /// Number of puts in the current generation.
    pub(crate) version: i64,
    /// ID of the lease that the key is attached to, or 0 for none.
    pub(crate) lease: i64,
}

/// The unpacked, mutable form of a key's index entry. The index stores entries in packed form.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeyState {
    pub(crate) latest: KeyMetadata,
    past: PastChanges,
}

impl TreeValue for KeyState {
    type Column = PackedStates;

    fn is_live(&self) -> bool {
        self.latest.is_live()
    }

    fn modified(&self) -> i64 {
        self.latest.modified.main
    }
}

impl KeyMetadata {
    /// Returns whether the key currently exists. Revision 0 means that it was never written.
    pub(crate) fn is_live(&self) -> bool {
        !self.tombstone && self.modified.main > 0
    }

    /// Returns the key's input to the state hash that members compare. Returns `None` for a deleted
    /// key, because some members may already have removed its tombstone.
    pub(crate) fn hash_input(&self) -> Option<[u64; 5]> {
        if !self.is_live() {
            return None;
        }

        let Self { modified, created, version, lease, .. } = *self;
        let numbers = [modified.main, modified.sub.into(), created, version, lease];
        Some(numbers.map(|number| number as u64))
    }

    fn change(&self) -> KeyChange {
        KeyChange { revision: self.modified, tombstone: self.tombstone }
    }

    /// Returns the key's metadata after a put at `revision`.
    fn after_put(&self, revision: Revision, lease: i64) -> Self {
        // A deleted key restarts at version 1, even if the delete and the put are in one
        // transaction and share a main revision.
        let is_live = self.is_live();
        let created = if is_live { self.created } else { revision.main };
        let version = if is_live { self.version.saturating_add(1).min(MAX_VERSION) } else { 1 };
        Self { modified: revision, tombstone: false, created, version, lease }
    }
}

impl KeyState {
    /// Records a put, which starts a new generation if the key is not live.
    pub(crate) fn put(&mut self, revision: Revision, lease: i64) {
        self.push(self.latest.after_put(revision, lease));
    }

    /// Records a deletion.
    pub(crate) fn delete(&mut self, revision: Revision) {
        self.push(KeyMetadata { modified: revision, tombstone: true, ..KeyMetadata::default() });
    }

    /// Appends a change with the given metadata, as when loading it, instead of deriving the create
    /// revision and version from the previous change.
    pub(crate) fn restore(&mut self, change: KeyChange, created: i64, version: i64, lease: i64) {
        let KeyChange { revision, tombstone } = change;
        self.push(KeyMetadata { modified: revision, tombstone, created, version, lease });
    }

    /// Returns all changes of the key in ascending revision order.
    pub(crate) fn changes(&self) -> Vec<KeyChange> {
        let mut changes = self.past.to_vec();
        if self.latest.modified.main > 0 {
            changes.push(self.latest.change());
        }
        changes
    }

    /// Removes the changes that a compaction at main revision `at` makes unreachable, calling
    /// `dead` for each. Keeps the newest change at or before `at`, unless that change is a deletion
    /// before `at`. Returns whether any change remains.
    pub(crate) fn compact(&mut self, at: i64, mut dead: impl FnMut(Revision)) -> bool {
        // The latest change is newer than the compaction, so only earlier changes can be removed.
        if self.latest.modified.main > at {
            self.past.compact(at, &mut dead);
            return true;
        }

        for change in self.past.drain() {
            dead(change.revision);
        }

        // The key has not changed since the compaction revision, so its latest change is still
        // visible. Remove that change only if it is a deletion.
        let gone = is_obsolete_tombstone(self.latest.change(), at);
        if gone {
            dead(self.latest.modified);
        }
        !gone
    }

    fn push(&mut self, latest: KeyMetadata) {
        debug_assert!(latest.modified > self.latest.modified, "changes are in ascending order");

        // A new key has no previous change to keep.
        if self.latest.modified.main > 0 {
            self.past.push(self.latest.change());
        }
        self.latest = latest;
    }
}

/// An index loaded from storage, with the state hash sums of its keys.
#[derive(Default)]
pub(crate) struct LoadedIndex {
    pub(crate) index: KeyIndex,
    pub(crate) sums: KeySums,
}

/// Builds an index from keys in ascending order.
pub(crate) struct IndexBuilder {
    keys: Builder<KeyState>,
    sums: KeySums,
}

impl IndexBuilder {
    pub(crate) fn new() -> Self {
        Self { keys: Builder::default(), sums: KeySums::default() }
    }

    /// Adds a key, which must be greater than all keys added so far.
    pub(crate) fn push(&mut self, key: Vec<u8>, state: KeyState) {
        self.sums.restore(state.latest.hash_input());
        self.keys.push(key, state);
    }

    pub(crate) fn finish(self) -> LoadedIndex {
        LoadedIndex { index: self.keys.finish(), sums: self.sums }
    }
}

impl KeyIndex {
    /// Records a put like [`KeyState::put`], but directly on the packed entry. Returns the key's
    /// metadata before and after the put.
    pub(crate) fn put(
        &mut self,
        key: &[u8],
        revision: Revision,
        lease: i64,
    ) -> (KeyMetadata, KeyMetadata) {
        self.edit(key, |states, at| states.put(at, revision, lease))
    }
}

/// Read-only queries that work directly on a key's packed entry.
impl Slot<'_, KeyState> {
    /// Returns the key's metadata at the current revision.
    pub(crate) fn latest(&self) -> KeyMetadata {
        let (states, at) = self.column();
        states.latest(at)
    }

    /// Calls `visit` for each earlier change in ascending order, then returns the key's current
    /// metadata.
    pub(crate) fn visit_earlier(&self, visit: impl FnMut(KeyChange)) -> KeyMetadata {
        let (states, at) = self.column();
        states.visit_earlier(at, visit)
    }

    /// Calls `visit` for each change at or after main revision `since`, in ascending order, until
    /// it breaks.
    pub(crate) fn visit_since<B>(
        &self,
        since: i64,
        visit: impl FnMut(KeyChange) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        let (states, at) = self.column();
        states.visit_since(at, since, visit)
    }

    /// Returns the key's newest change at or before main revision `at`.
    pub(crate) fn newest_at(&self, at: i64) -> Option<KeyChange> {
        let (states, slot) = self.column();
        states.newest_at(slot, at)
    }

    /// Returns the revision of the put that is visible at main revision `at`, or `None` if the key
    /// did not exist then.
    pub(crate) fn visible_at(&self, at: i64) -> Option<Revision> {
        self.newest_at(at).filter(|change| !change.tombstone).map(|change| change.revision)
    }

    /// Returns whether the key was deleted at main revision `at`, even if the same transaction
    /// recreated it.
    pub(crate) fn was_deleted_at(&self, at: i64) -> bool {
        let is_there = |change: &KeyChange| change.revision.main == at;
        // Do the cheap check first. Very few keys changed at exactly this revision, and only those
        // need to be unpacked.
        self.newest_at(at).as_ref().is_some_and(is_there)
            && self.value().changes().iter().any(|change| is_there(change) && change.tombstone)
    }

    /// Returns the revision of the one change at or before `at` that a compaction at `at` keeps, if
    /// any.
    pub(crate) fn survivor(&self, at: i64) -> Option<Revision> {
        self.newest_at(at)
            .filter(|change| !is_obsolete_tombstone(*change, at))
            .map(|change| change.revision)
    }

    /// Returns whether a compaction at main revision `at` would remove no changes of this key.
    pub(crate) fn is_compact(&self, at: i64) -> bool {
        let (states, slot) = self.column();
        // This runs for every key after each compaction, so it must not unpack the change list.
        let oldest = states.oldest(slot).revision;
        oldest.main > at || self.survivor(at) == Some(oldest)
    }
}

/// Returns whether a compaction at `at` removes `change` even if it is the key's newest change. A
/// deletion exactly at `at` is kept, because a watch may start at that revision.
fn is_obsolete_tombstone(change: KeyChange, at: i64) -> bool {
    change.tombstone && change.revision.main < at
}
