//! Finds the watchers of a key.
//!
//! Invariants:
//! - A lookup is logarithmic in the number of distinct keys and ranges, plus the number of matches.
//!   It does not depend on the number of watchers.
//! - Watchers of the same key or range share one entry.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::intervals::{Intervals, UpperBound};
use super::slots::WatcherSlot;
use crate::revision::Revision;

/// The key or key range that a watcher watches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum WatchedKeys {
    /// A single key.
    One(Bytes),
    /// A range with an inclusive start and an exclusive or unbounded end.
    Range(Bytes, UpperBound),
}

impl WatchedKeys {
    /// Converts to the `key` and `range_end` fields of a create request.
    pub(super) fn to_request(&self) -> (Bytes, Bytes) {
        match self {
            Self::One(key) => (key.clone(), Bytes::new()),
            Self::Range(from, UpperBound::Excluded(end)) => (from.clone(), end.clone()),
            Self::Range(from, UpperBound::Unbounded) => (from.clone(), Bytes::from_static(b"\0")),
        }
    }
}

/// An index of watchers by watched key or range.
#[derive(Debug)]
pub(super) struct Matcher {
    keys: BTreeMap<Bytes, BTreeSet<WatcherSlot>>,
    ranges: Intervals,
    watchers: usize,
}

/// Parameters for collecting one slice of events.
#[derive(Clone, Copy, Debug)]
pub(super) struct CollectParams<'a> {
    /// The watchers to match events against.
    pub(super) matcher: &'a Matcher,
    /// The last revision to collect.
    pub(super) to: i64,
    /// Memory limit in bytes. Once the batch reaches it, no further revision is started.
    pub(super) bytes: usize,
    /// The first matching events, if they are known. Otherwise every event is read.
    pub(super) listed: Option<ListedEvents<'a>>,
}

/// The revisions of all matching events before `end`.
#[derive(Clone, Copy, Debug)]
pub(super) struct ListedEvents<'a> {
    /// In ascending order.
    pub(super) revisions: &'a [Revision],
    pub(super) end: Revision,
}

impl<'a> CollectParams<'a> {
    /// Collects up to revision `to`, with no memory limit beyond the slice limits.
    pub(super) fn all(matcher: &'a Matcher, to: i64) -> Self {
        Self { matcher, to, bytes: usize::MAX, listed: None }
    }
}

impl Matcher {
    /// Creates an empty matcher. `seed` affects only the shape of the interval tree.
    pub(super) fn new(seed: u64) -> Self {
        Self { keys: BTreeMap::new(), ranges: Intervals::new(seed), watchers: 0 }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.watchers == 0
    }

    pub(super) fn insert(&mut self, keys: &WatchedKeys, slot: WatcherSlot) {
        let fresh = match keys {
            WatchedKeys::One(key) => self.keys.entry(key.clone()).or_default().insert(slot),
            WatchedKeys::Range(from, end) => self.ranges.insert(from, end, slot),
        };
        assert!(fresh, "a watcher is inserted only once");
        self.watchers += 1;
    }

    pub(super) fn remove(&mut self, keys: &WatchedKeys, slot: WatcherSlot) {
        let found = match keys {
            WatchedKeys::One(key) => self.remove_from_key(key, slot),
            WatchedKeys::Range(from, end) => self.ranges.remove(from, end, slot),
        };
        assert!(found, "the removed watcher is in the matcher");
        self.watchers -= 1;
    }

    /// Removes a watcher of the single key `key`. Returns `false` if it was not present.
    fn remove_from_key(&mut self, key: &Bytes, slot: WatcherSlot) -> bool {
        let Some(slots) = self.keys.get_mut(key) else { return false };
        let found = slots.remove(&slot);
        // Remove empty entries, or clients that keep watching new keys would leak memory.
        if slots.is_empty() {
            self.keys.remove(key);
        }
        found
    }

    /// Calls `found` with the watchers of `key`, and with those of each range that contains it.
    pub(super) fn visit<'a>(
        &'a self,
        key: &[u8],
        found: &mut impl FnMut(&'a BTreeSet<WatcherSlot>),
    ) {
        if let Some(slots) = self.keys.get(key) {
            found(slots);
        }
        self.ranges.visit(key, found);
    }

    /// Returns the slots of all watchers.
    pub(super) fn slots(&self) -> Vec<WatcherSlot> {
        // Return an owned list, because the caller moves watchers between matchers while iterating.
        let mut slots: Vec<WatcherSlot> = self.keys.values().flatten().copied().collect();
        self.ranges.for_each(&mut |slot| slots.push(slot));
        slots
    }
}
