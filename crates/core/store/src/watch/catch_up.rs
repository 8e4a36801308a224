//! Catching up: unsynced watchers read the history, each stream at its own pace.

use std::collections::BTreeSet;

use quoin_api::error::Error;

use super::WatchHub;
use super::batch::{Covered, by_watcher};
use super::large::{LargeRevision, Progress};
use super::matcher::Wanted;
use super::response::Grouping;
use super::slots::Slot;
use super::watcher::{CancelReason, WatchStreamId};
use crate::view::View;

impl WatchHub {
    /// Sends the unsynced watchers of a stream a slice of the history, if the stream has room.
    /// Returns true if there is more to do at once.
    pub fn catch_up(&mut self, id: WatchStreamId) -> bool {
        if !self.has_room(id) {
            return false;
        }
        if !self.streams[id.0].unsynced.slots.is_empty() {
            // The oldest view, because a later one may be from after a compaction that took events
            // which are still to be dispatched, and which these watchers want too.
            let view = self.views.front().expect("a hub has a view while it has streams").clone();
            self.cancel_compacted(id, view.compact_revision());
            if self.has_room(id) && self.streams[id.0].unsynced.cursor <= self.dispatched() {
                self.catch_up_slice(id, &view);
            }
            if self.streams[id.0].unsynced.cursor > self.dispatched() {
                self.move_to_synced(id);
            }
        }
        self.send_progress(id);
        !self.streams[id.0].unsynced.slots.is_empty() && self.has_room(id)
    }

    /// Cancels the watchers that need events from before a compaction, as far as there is room to
    /// tell their client.
    fn cancel_compacted(&mut self, id: WatchStreamId, compacted: i64) {
        if self.streams[id.0].unsynced.cursor >= compacted {
            return;
        }
        // Events of the compacted revision itself are still there, as in etcd.
        for slot in self.unsynced(id) {
            if self.watchers[slot as usize].next < compacted && self.has_room(id) {
                self.cancel_watcher(slot, CancelReason::Compacted(compacted));
            }
        }
        self.find_cursor(id);
    }

    /// Sends the events of some revisions from the cursor on, or does a part of a large one.
    fn catch_up_slice(&mut self, id: WatchStreamId, view: &View) {
        if let Some(large) = self.streams[id.0].unsynced.large.take() {
            return self.catch_up_large(id, large, view);
        }
        let unsynced = &self.streams[id.0].unsynced;
        let from = unsynced.cursor;
        // What the stream refuses is read and encoded in vain. The rest of its room is for the last
        // revision and the heads of responses.
        let bytes = self.room(id) / 4 * 3;
        let wanted = Wanted { among: &unsynced.matcher, to: self.dispatched(), bytes };
        let (mut batch, covered) = self.collect(view, from, wanted);
        batch.sort();
        let end = match covered {
            Ok(Covered::UpTo(end)) => end,
            Ok(Covered::Within(next)) => {
                // While a watcher catches up, etcd puts its newest revision into the header.
                let mut large = Box::new(LargeRevision::new(batch, next, view.revision()));
                self.assign_events(&mut large);
                self.streams[id.0].unsynced.large = Some(large);
                return;
            }
            Err(error) => return self.cancel_unreadable(id, from, error),
        };
        let mut refused = BTreeSet::new();
        let grouping = Grouping::CatchUp { newest: view.revision() };
        // Those that are furthest behind come first. Otherwise the same ones would be refused each
        // time, and every slice would walk the growing gap between them and the others.
        let mut watchers: Vec<_> = by_watcher(batch.deliveries()).collect();
        watchers.sort_by_key(|(slot, _)| self.watchers[*slot as usize].next);
        for (slot, deliveries) in watchers {
            if let Err(revision) = self.send(slot, grouping, &batch, deliveries) {
                let watcher = &mut self.watchers[slot as usize];
                watcher.next = watcher.next.max(revision);
                refused.insert(slot);
            }
        }
        // Those that wanted none of the events have come as far as the others. Without that, the
        // next slice would begin with the same events again.
        for slot in self.unsynced(id) {
            if !refused.contains(&slot) {
                let watcher = &mut self.watchers[slot as usize];
                watcher.next = watcher.next.max(end.saturating_add(1));
            }
        }
        self.find_cursor(id);
    }

    /// Does a slice of a large revision. What was collected is kept while the stream has no room.
    fn catch_up_large(&mut self, id: WatchStreamId, mut large: Box<LargeRevision>, view: &View) {
        match self.advance_large(&mut large, view, Some(id)) {
            Ok(Progress::More | Progress::Refused(_)) => {
                // If its last watcher was cancelled, no one is left to take the rest.
                let unsynced = &mut self.streams[id.0].unsynced;
                unsynced.large = Some(large).filter(|_| !unsynced.slots.is_empty());
            }
            Ok(Progress::Done) => {
                // Those that wanted nothing of it have been offered it too.
                for slot in self.unsynced(id) {
                    let watcher = &mut self.watchers[slot as usize];
                    watcher.next = watcher.next.max(large.revision.saturating_add(1));
                }
                self.find_cursor(id);
            }
            Err(error) => self.cancel_unreadable(id, large.revision, error),
        }
    }

    /// Cancels the watchers of a stream that need a revision which cannot be read.
    fn cancel_unreadable(&mut self, id: WatchStreamId, revision: i64, error: Error) {
        // Its client may watch again from there, and another member can have a sound copy. A gap
        // that nobody is told of would be worse.
        for slot in self.unsynced(id) {
            if self.watchers[slot as usize].next <= revision && self.has_room(id) {
                self.cancel_watcher(slot, CancelReason::Failed(error.message()));
            }
        }
        self.find_cursor(id);
    }

    /// Makes the unsynced watchers of a stream synced: they have been offered everything.
    fn move_to_synced(&mut self, id: WatchStreamId) {
        for slot in self.unsynced(id) {
            let watcher = &mut self.watchers[slot as usize];
            self.streams[id.0].unsynced.remove(watcher, slot);
            watcher.is_unsynced = false;
            self.synced.insert(&watcher.keys, slot);
        }
    }

    /// Makes a watcher unsynced; `next` is the first revision that it has not been offered.
    pub(super) fn unsync(&mut self, slot: Slot, next: i64) {
        let watcher = &mut self.watchers[slot as usize];
        self.synced.remove(&watcher.keys, slot);
        // One that begins in the future, or has been sent a part of what follows, is further
        // already.
        watcher.next = watcher.next.max(next);
        watcher.is_unsynced = true;
        let stream = watcher.stream;
        self.streams[stream.0].unsynced.insert(watcher, slot);
        self.set_ready(stream);
    }

    /// Makes all watchers unsynced that may want an event up to `revision`, which counts as
    /// published then. Each of them reads for itself what is left of the history.
    pub(super) fn unsync_all(&mut self, revision: i64) {
        let next = self.published.saturating_add(1);
        self.large = None;
        for slot in self.synced.slots() {
            if self.watchers[slot as usize].next <= revision {
                self.unsync(slot, next);
            }
        }
        self.published = revision;
    }

    fn unsynced(&self, id: WatchStreamId) -> Vec<Slot> {
        self.streams[id.0].unsynced.slots.iter().copied().collect()
    }

    fn find_cursor(&mut self, id: WatchStreamId) {
        let slots = self.unsynced(id);
        let next = slots.into_iter().map(|slot| self.watchers[slot as usize].next);
        self.streams[id.0].unsynced.cursor = next.min().unwrap_or(i64::MAX);
    }
}
