//! Who is sent an event.
//!
//! Events in a row mostly go to the same watchers, who may be thousands. They are looked at one by
//! one only when the event matches other keys or ranges than the one before it.

use std::collections::BTreeSet;
use std::ptr;

use super::batch::Recipient;
use super::matcher::Matcher;
use super::slots::{Slot, Slots};
use super::watcher::{Watcher, WatcherOptions};
use crate::view::Event;

/// Finds the recipients of events that come in the order of their revisions.
#[derive(Debug)]
pub(super) struct Recipients<'a> {
    among: &'a Matcher,
    watchers: &'a Slots<Watcher>,
    /// The watchers of each key and range that the last event matched.
    matched: Vec<&'a BTreeSet<Slot>>,
    is_delete: bool,
    /// The revision at which one of them begins that was left out so far.
    next_joins: i64,
    /// Those of them that got the last event.
    list: Vec<Recipient>,
}

impl<'a> Recipients<'a> {
    pub(super) fn new(among: &'a Matcher, watchers: &'a Slots<Watcher>) -> Self {
        let (matched, list) = (Vec::new(), Vec::new());
        Self { among, watchers, matched, is_delete: false, next_joins: i64::MAX, list }
    }

    /// The watchers that want an event and have not been offered it.
    pub(super) fn of(&mut self, event: &Event) -> &[Recipient] {
        let revision = event.revision.main;
        let is_same_match = self.match_key(&event.pair.key);
        if is_same_match && self.is_delete == event.is_delete && revision < self.next_joins {
            return &self.list;
        }
        (self.is_delete, self.next_joins) = (event.is_delete, i64::MAX);
        self.list.clear();
        for &slot in self.matched.iter().copied().flatten() {
            let watcher = &self.watchers[slot as usize];
            let WatcherOptions { puts, deletes, previous, .. } = watcher.options;
            let is_wanted = if event.is_delete { deletes } else { puts };
            if watcher.next > revision {
                self.next_joins = self.next_joins.min(watcher.next);
            } else if is_wanted {
                self.list.push(Recipient { slot, previous });
            }
        }
        &self.list
    }

    /// Notes what a key matches. Returns true if the key before it matched the same.
    fn match_key(&mut self, key: &[u8]) -> bool {
        let before = self.matched.len();
        self.among.visit(key, &mut |slots| self.matched.push(slots));
        let (old, new) = self.matched.split_at(before);
        // The matcher is borrowed, so the same address means the same watchers.
        let is_same =
            old.len() == new.len() && old.iter().zip(new).all(|(old, new)| ptr::eq(*old, *new));
        self.matched.drain(..before);
        is_same
    }
}
