//! Computes the recipients of each event.
//!
//! Consecutive events usually go to the same watchers, of which there may be thousands. The
//! recipient list is therefore reused as long as events match the same keys and ranges.

use std::collections::BTreeSet;
use std::ptr;

use super::batch::Recipient;
use super::matcher::Matcher;
use super::slots::{Slab, WatcherSlot};
use super::watcher::WatcherState;
use crate::view::HistoryEvent;

/// Finds the recipients of a sequence of events, which must be in revision order.
#[derive(Debug)]
pub(super) struct Recipients<'a> {
    matcher: &'a Matcher,
    watchers: &'a Slab<WatcherState>,
    /// The watcher sets of the key and ranges that the previous event matched.
    matched: Vec<&'a BTreeSet<WatcherSlot>>,
    is_delete: bool,
    /// The earliest start revision of a matched watcher that is not yet in `list`. The list must be
    /// rebuilt at this revision.
    next_start_revision: i64,
    /// The recipients of the previous event.
    list: Vec<Recipient>,
}

impl<'a> Recipients<'a> {
    pub(super) fn new(matcher: &'a Matcher, watchers: &'a Slab<WatcherState>) -> Self {
        Self {
            matcher,
            watchers,
            matched: Vec::new(),
            is_delete: false,
            next_start_revision: i64::MAX,
            list: Vec::new(),
        }
    }

    /// Returns the watchers whose keys and filters match `event` and that have not yet processed
    /// its revision.
    pub(super) fn of(&mut self, event: &HistoryEvent) -> &[Recipient] {
        let revision = event.revision.main;
        let is_same_match = self.match_key(&event.pair.key);
        if is_same_match && self.is_delete == event.is_delete && revision < self.next_start_revision
        {
            return &self.list;
        }

        self.is_delete = event.is_delete;
        self.next_start_revision = i64::MAX;
        self.list.clear();
        for &slot in self.matched.iter().copied().flatten() {
            let watcher = &self.watchers[slot as usize];
            if watcher.next > revision {
                self.next_start_revision = self.next_start_revision.min(watcher.next);
            } else if watcher.options.wants(event.is_delete) {
                self.list.push(Recipient { slot, previous: watcher.options.previous });
            }
        }
        &self.list
    }

    /// Stores the watcher sets that match `key`. Returns `true` if they are the same as for the
    /// previous key.
    fn match_key(&mut self, key: &[u8]) -> bool {
        let before = self.matched.len();
        self.matcher.visit(key, &mut |slots| self.matched.push(slots));
        let (old, new) = self.matched.split_at(before);
        // The matcher is immutably borrowed, so equal addresses imply equal watcher sets.
        let is_same =
            old.len() == new.len() && old.iter().zip(new).all(|(old, new)| ptr::eq(*old, *new));
        self.matched.drain(..before);
        is_same
    }
}
