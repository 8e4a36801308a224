//! Which watchers want the events of a key.
//!
//! Invariants:
//! - A look-up costs the logarithm of the distinct keys and ranges and those that are found,
//!   however many watchers there are.
//! - Watchers of the same key or range share one entry.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::intervals::{End, Intervals};
use super::slots::Slot;

/// The keys that a watcher wants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Keys {
    /// One key.
    One(Bytes),
    /// The keys from the first to before the end.
    Range(Bytes, End),
}

impl Keys {
    /// `key` and `range_end` of a request for these keys.
    pub(super) fn to_request(&self) -> (Bytes, Bytes) {
        match self {
            Self::One(key) => (key.clone(), Bytes::new()),
            Self::Range(from, End::Before(end)) => (from.clone(), end.clone()),
            Self::Range(from, End::Never) => (from.clone(), Bytes::from_static(b"\0")),
        }
    }
}

/// Watchers by the keys they want.
#[derive(Debug)]
pub(super) struct Matcher {
    keys: BTreeMap<Bytes, BTreeSet<Slot>>,
    ranges: Intervals,
    watchers: usize,
}

/// What a slice collects.
#[derive(Clone, Copy, Debug)]
pub(super) struct Wanted<'a> {
    /// For which watchers.
    pub(super) among: &'a Matcher,
    /// The last revision.
    pub(super) to: i64,
    /// Once the batch takes this many bytes of memory, no further revision is begun.
    pub(super) bytes: usize,
}

impl<'a> Wanted<'a> {
    /// As much as a slice takes.
    pub(super) fn all(among: &'a Matcher, to: i64) -> Self {
        Self { among, to, bytes: usize::MAX }
    }
}

impl Matcher {
    /// The seed decides the shape of the structure and nothing that can be seen.
    pub(super) fn new(seed: u64) -> Self {
        Self { keys: BTreeMap::new(), ranges: Intervals::new(seed), watchers: 0 }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.watchers == 0
    }

    pub(super) fn insert(&mut self, keys: &Keys, slot: Slot) {
        let fresh = match keys {
            Keys::One(key) => self.keys.entry(key.clone()).or_default().insert(slot),
            Keys::Range(from, end) => self.ranges.insert(from, end, slot),
        };
        assert!(fresh, "a watcher is in a matcher once");
        self.watchers += 1;
    }

    pub(super) fn remove(&mut self, keys: &Keys, slot: Slot) {
        let found = match keys {
            Keys::One(key) => {
                let slots = self.keys.get_mut(key);
                let (found, is_empty) =
                    slots.map_or((false, false), |slots| (slots.remove(&slot), slots.is_empty()));
                // Clients that watch ever new keys would leave an entry for each.
                if is_empty {
                    self.keys.remove(key);
                }
                found
            }
            Keys::Range(from, end) => self.ranges.remove(from, end, slot),
        };
        assert!(found, "only a watcher that is in a matcher is removed from it");
        self.watchers -= 1;
    }

    /// Calls `found` with the watchers of `key`, and with those of each range that contains it.
    pub(super) fn visit<'a>(&'a self, key: &[u8], found: &mut impl FnMut(&'a BTreeSet<Slot>)) {
        if let Some(slots) = self.keys.get(key) {
            found(slots);
        }
        self.ranges.visit(key, found);
    }

    /// All watchers.
    pub(super) fn slots(&self) -> Vec<Slot> {
        // A list, because the caller moves the watchers to other matchers while it goes over them.
        let mut slots: Vec<Slot> = self.keys.values().flatten().copied().collect();
        self.ranges.for_each(&mut |slot| slots.push(slot));
        slots
    }
}
