//! Finds the past events of a stream's lagging watchers in the key index, so that a catch-up does
//! not read the changes of other keys.
//!
//! The index is ordered by key, so the oldest events are known only after a search has visited
//! every changed key of every watcher. A [`Backlog`] keeps a bounded number of them, and a new
//! search starts once those are delivered.
//!
//! If most of the history matches, reading all of it is cheaper than the repeated searches. A
//! search therefore stops once it has cost as much as reading the revisions that it covers, and no
//! new one starts while the events are [dense](is_dense).
//!
//! Invariants:
//! - `found` has every event before `end` that a searched watcher still needs.
//! - `end` never grows, so a watcher can join a search in progress.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use super::intervals::UpperBound;
use super::matcher::{ListedEvents, WatchedKeys};
use super::slots::{Slab, WatcherSlot};
use super::watcher::WatcherState;
use crate::index::{KeyChange, KeyState};
use crate::revision::{Revision, next_main};
use crate::tree::Slot;
use crate::view::View;

/// The cost of reading a small record, in steps. A step passes over one key or change in the index.
const RECORD_STEPS: usize = 16;
/// The cost of keeping an event, which includes sorting it.
const EVENT_STEPS: usize = 8;
/// Events are dense if at least one in this many records is one of them.
const DENSE_RECORDS_MAX: usize = 4;
/// The cost of finding a watcher's first key.
const WATCHER_STEPS: usize = 32;

/// The oldest events that the lagging watchers of a stream need, and the search for them.
#[derive(Debug)]
pub(super) struct Backlog {
    /// The watchers whose search is not complete, each with the last key that it has visited.
    unsearched: BTreeMap<WatcherSlot, Option<Vec<u8>>>,
    /// The revisions of the events. Between slices, they are ascending and distinct.
    found: Vec<Revision>,
    /// The main revision that was dispatched when the search started.
    dispatched: i64,
    /// Events from here on are left out.
    end: Revision,
    /// The cost of the search so far.
    steps: usize,
    found_max: usize,
    slice_steps: usize,
}

impl Backlog {
    /// Starts a search for the events of `slots` up to main revision `dispatched`. Its memory and
    /// its slices are proportional to `slice_events`.
    pub(super) fn new(slots: &BTreeSet<WatcherSlot>, dispatched: i64, slice_events: usize) -> Self {
        Self {
            unsearched: slots.iter().map(|slot| (*slot, None)).collect(),
            found: Vec::new(),
            dispatched,
            end: Revision::first_of(next_main(dispatched)),
            steps: 0,
            found_max: slice_events / 8,
            slice_steps: slice_events.saturating_mul(RECORD_STEPS / 4).max(1),
        }
    }

    /// Adds a watcher to the search.
    pub(super) fn insert(&mut self, slot: WatcherSlot) {
        self.unsearched.insert(slot, None);
    }

    /// Removes a watcher from the search.
    pub(super) fn remove(&mut self, slot: WatcherSlot) {
        self.unsearched.remove(&slot);
    }

    /// Returns the last main revision that the search covers.
    pub(super) fn to(&self) -> i64 {
        self.dispatched.min(self.end.main)
    }

    /// Returns the events, or `None` if the search is not complete.
    pub(super) fn listed(&self) -> Option<ListedEvents<'_>> {
        let listed = ListedEvents { revisions: &self.found, end: self.end };
        if self.unsearched.is_empty() { Some(listed) } else { None }
    }

    /// Returns the cost of reading every event from main revision `cursor` on, less the cost of the
    /// search so far. Returns 0 if the search is complete.
    pub(super) fn remaining_steps(&self, view: &View, cursor: i64) -> usize {
        if self.unsearched.is_empty() {
            return 0;
        }

        let records = view.history.read_cost(Revision::first_of(cursor), self.end);
        records.saturating_mul(RECORD_STEPS).saturating_sub(self.steps)
    }

    /// Runs one slice of the search. No watcher needs an event before main revision `cursor`.
    pub(super) fn search(&mut self, view: &View, watchers: &Slab<WatcherState>, cursor: i64) {
        let delivered = self.found.partition_point(|revision| revision.main < cursor);
        self.found.drain(..delivered);

        let steps = self.remaining_steps(view, cursor).min(self.slice_steps);
        if steps == 0 {
            return;
        }

        let end_before = self.end;
        let steps_max = self.steps + steps;
        while self.steps < steps_max
            && let Some((slot, visited)) = self.unsearched.pop_first()
        {
            let watcher = &watchers[slot as usize];
            if let Some(visited) = self.search_watcher(view, watcher, visited, steps_max) {
                self.unsearched.insert(slot, Some(visited));
            }
        }

        self.keep_oldest();
        self.found.shrink_to_fit();
        debug_assert!(self.end <= end_before, "`end` never grows");
    }

    /// Adds the events of the watcher's keys after `visited`. Returns the last key that it visited
    /// if it stopped at `steps_max`.
    fn search_watcher(
        &mut self,
        view: &View,
        watcher: &WatcherState,
        visited: Option<Vec<u8>>,
        steps_max: usize,
    ) -> Option<Vec<u8>> {
        self.steps += WATCHER_STEPS;
        let mut entries = entries(view, &watcher.keys, visited.as_deref(), watcher.next).peekable();
        while let Some(entry) = entries.next() {
            self.steps += 1;
            if entry.modified() >= watcher.next {
                self.add_changes(&entry, watcher);
            }
            if self.steps >= steps_max && entries.peek().is_some() {
                return Some(entry.key());
            }
        }
        None
    }

    /// Adds the changes of one key that the watcher needs.
    fn add_changes(&mut self, entry: &Slot<'_, KeyState>, watcher: &WatcherState) {
        let mut changes = 0;
        let mut events = 0;
        let visit = |KeyChange { revision, tombstone }| {
            // Also bound the changes that the watcher filters out, of which there may be millions.
            if events > self.found_max || changes > self.slice_steps {
                self.end = self.end.min(revision);
            }
            if revision >= self.end {
                return ControlFlow::Break(());
            }

            changes += 1;
            if watcher.options.wants(tombstone) {
                self.found.push(revision);
                events += 1;
            }
            ControlFlow::Continue(())
        };
        let _stopped: ControlFlow<()> = entry.visit_since(watcher.next, visit);
        self.steps += changes + events * EVENT_STEPS;

        if self.found.len() > 2 * self.found_max {
            self.keep_oldest();
        }
    }

    /// Sorts the events and keeps the oldest `found_max`.
    fn keep_oldest(&mut self) {
        // A stable sort merges the ascending runs that earlier calls and single keys have left.
        self.found.sort();
        self.found.dedup();

        if let Some(first_dropped) = self.found.get(self.found_max) {
            self.end = self.end.min(*first_dropped);
        }
        let kept = self.found.partition_point(|revision| *revision < self.end);
        self.found.truncate(kept);
        debug_assert!(kept <= self.found_max, "a backlog keeps a bounded number of events");
    }
}

/// Returns whether `events` events are much of the history from main revision `from` to `to`.
pub(super) fn is_dense(view: &View, from: i64, to: i64, events: usize) -> bool {
    let end = Revision::first_of(next_main(to));
    let records = view.history.read_cost(Revision::first_of(from), end);
    records <= events.saturating_mul(DENSE_RECORDS_MAX)
}

/// Returns whether any of `keys` changed at or after main revision `since`. The result is valid
/// only if that revision is not compacted.
pub(super) fn has_changed_since(view: &View, keys: &WatchedKeys, since: i64) -> bool {
    entries(view, keys, None, since).any(|entry| entry.modified() >= since)
}

/// Returns the index entries of `keys` after the key `visited`, except for most of those that last
/// changed before main revision `since`.
fn entries<'a>(
    view: &'a View,
    keys: &'a WatchedKeys,
    visited: Option<&[u8]>,
    since: i64,
) -> impl Iterator<Item = Slot<'a, KeyState>> + use<'a> {
    let (single, range) = match keys {
        WatchedKeys::One(key) => {
            assert!(visited.is_none(), "the search of a single key is never interrupted");
            (view.index.find(key), None)
        }
        WatchedKeys::Range(from, end) => {
            let successor = visited.map(|key| [key, &[0]].concat());
            let from = successor.as_deref().unwrap_or(from);
            let end = match end {
                UpperBound::Excluded(end) => Some(&end[..]),
                UpperBound::Unbounded => None,
            };
            (None, Some(view.index.range(from, end).near_changes_since(since)))
        }
    };
    single.into_iter().chain(range.into_iter().flatten())
}
