//! Catch-up: lagging watchers read past events from the history, at their own stream's pace.

use std::collections::BTreeSet;

use quoin_api::error::Error;

use super::WatchHub;
use super::backlog::{Backlog, is_dense};
use super::batch::{Covered, by_watcher};
use super::large_revision::{LargeRevision, SliceOutcome};
use super::matcher::CollectParams;
use super::response::Grouping;
use super::slots::WatcherSlot;
use super::stream::LaggingWatchers;
use super::watcher::{CancelReason, WatchStreamId};
use crate::view::View;

/// The most that one slice collects, so that it does not occupy the network thread for long.
const SLICE_BYTES_MAX: usize = 384 << 10;

impl WatchHub {
    /// Sends one slice of past events to the lagging watchers of a stream, if its queue has
    /// capacity. Returns `true` if another call can make progress immediately.
    ///
    /// A slice is a bounded amount of work. Watchers that have caught up become current.
    pub fn catch_up(&mut self, id: WatchStreamId) -> bool {
        if !self.has_capacity(id) {
            return false;
        }

        if self.is_behind(id) {
            // Use the oldest view: a newer one may follow a compaction that removed events that
            // these watchers still need.
            let view = self.views.front().expect("a hub with streams has a view").clone();
            self.cancel_compacted(id, view.compact_revision());
            if self.has_capacity(id) && self.streams[id.0].lagging.cursor <= self.dispatched() {
                self.catch_up_slice(id, &view);
            }
            if self.streams[id.0].lagging.cursor > self.dispatched() {
                self.move_to_current(id);
            }
        }

        self.send_progress(id);
        self.is_behind(id) && self.has_capacity(id)
    }

    /// Returns whether the stream has lagging watchers.
    pub fn is_behind(&self, id: WatchStreamId) -> bool {
        !self.streams[id.0].lagging.slots.is_empty()
    }

    /// Cancels the stream's watchers that need compacted events, as long as its queue has capacity
    /// for the cancel responses.
    fn cancel_compacted(&mut self, id: WatchStreamId, compacted: i64) {
        if self.streams[id.0].lagging.cursor >= compacted {
            return;
        }

        // As in etcd, events at the compacted revision itself are still available.
        for slot in self.lagging(id) {
            if self.watchers[slot as usize].next < compacted && self.has_capacity(id) {
                self.cancel_watcher(slot, CancelReason::Compacted(compacted));
            }
        }
        self.find_cursor(id);
    }

    /// Sends the stream's lagging watchers one slice (a bounded batch) of past events, starting at
    /// its cursor. A revision that exceeds a slice is "large", and continues in later calls.
    fn catch_up_slice(&mut self, id: WatchStreamId, view: &View) {
        if let Some(large) = self.streams[id.0].lagging.large.take() {
            return self.catch_up_large(id, large, view);
        }

        self.search_backlog(id, view);
        let lagging = &self.streams[id.0].lagging;
        let backlog = lagging.backlog.as_deref();
        let from = lagging.cursor;
        if backlog.is_some_and(|backlog| backlog.remaining_steps(view, from) > 0) {
            return;
        }

        // Collect at most 3/4 of the queue's capacity, because events that do not fit are encoded
        // for nothing. The rest covers the last revision and the response headers.
        let bytes = (self.capacity(id) / 4 * 3).min(SLICE_BYTES_MAX);
        let to = backlog.map_or(self.dispatched(), Backlog::to);
        let listed = backlog.and_then(Backlog::listed);
        let wanted = CollectParams { matcher: &lagging.matcher, to, bytes, listed };
        let (mut batch, covered) = self.collect(view, from, wanted);
        batch.sort();

        let end = match covered {
            Ok(Covered::UpTo(end)) => end,
            Ok(Covered::Within(next)) => {
                let mut large = Box::new(LargeRevision::new(batch, next));
                self.assign_events(&mut large);
                self.streams[id.0].lagging.large = Some(large);
                return;
            }
            Err(error) => return self.cancel_unreadable(id, from, error),
        };

        self.streams[id.0].lagging.is_dense = is_dense(view, from, end, batch.events());

        let mut blocked = BTreeSet::new();
        let grouping = Grouping::CatchUp { end };
        // Serve the watchers that are furthest behind first. Otherwise the same watchers would
        // starve whenever the queue fills, and each slice would rescan a growing gap.
        let mut watchers: Vec<_> = by_watcher(batch.deliveries()).collect();
        watchers.sort_by_key(|(slot, _)| self.watchers[*slot as usize].next);
        for (slot, deliveries) in watchers {
            if let Err(revision) = self.send(slot, grouping, &batch, deliveries) {
                let watcher = &mut self.watchers[slot as usize];
                watcher.next = watcher.next.max(revision);
                blocked.insert(slot);
            }
        }

        // Also advance the watchers that matched no event, or the next slice would scan the same
        // events again.
        for slot in self.lagging(id) {
            if !blocked.contains(&slot) {
                let watcher = &mut self.watchers[slot as usize];
                watcher.next = watcher.next.max(end.saturating_add(1));
            }
        }
        self.find_cursor(id);
    }

    /// Runs one slice of the search for the next events of the stream's lagging watchers. Starts a
    /// new search if they have passed the events of the previous one, unless those were dense.
    fn search_backlog(&mut self, id: WatchStreamId, view: &View) {
        let dispatched = self.dispatched();
        let LaggingWatchers { slots, cursor, backlog, is_dense, .. } =
            &mut self.streams[id.0].lagging;
        backlog.take_if(|backlog| backlog.to() < *cursor);
        if backlog.is_none() && *is_dense {
            return;
        }

        let start = || Box::new(Backlog::new(slots, dispatched, self.options.limits.slice_events));
        backlog.get_or_insert_with(start).search(view, &self.watchers, *cursor);
    }

    /// Runs one bounded step of delivering a revision that is too large for a single step to the
    /// stream's lagging watchers. Keeps the collected events while the stream's queue is full.
    fn catch_up_large(&mut self, id: WatchStreamId, mut large: Box<LargeRevision>, view: &View) {
        match self.advance_large(&mut large, view, Some(id)) {
            Ok(SliceOutcome::More | SliceOutcome::StreamFull(_)) => {
                // Drop the revision if the stream's last lagging watcher was canceled.
                let lagging = &mut self.streams[id.0].lagging;
                lagging.large = if lagging.slots.is_empty() { None } else { Some(large) };
            }
            Ok(SliceOutcome::Done) => {
                // Also advance the watchers that matched no event of the revision.
                for slot in self.lagging(id) {
                    let watcher = &mut self.watchers[slot as usize];
                    watcher.next = watcher.next.max(large.revision.saturating_add(1));
                }
                self.find_cursor(id);
            }
            Err(error) => self.cancel_unreadable(id, large.revision, error),
        }
    }

    /// Cancels the stream's watchers that need an unreadable revision.
    fn cancel_unreadable(&mut self, id: WatchStreamId, revision: i64, error: Error) {
        // Cancel instead of leaving a silent gap. The client can resume on another member, which
        // may have an intact copy.
        for slot in self.lagging(id) {
            if self.watchers[slot as usize].next <= revision && self.has_capacity(id) {
                self.cancel_watcher(slot, CancelReason::Failed(error.message()));
            }
        }
        self.find_cursor(id);
    }

    /// Moves the stream's lagging watchers, which have caught up, to the set of current ones.
    fn move_to_current(&mut self, id: WatchStreamId) {
        for slot in self.lagging(id) {
            debug_assert!(
                self.watchers[slot as usize].next > self.dispatched(),
                "a current watcher has processed every dispatched event"
            );
            let watcher = &mut self.watchers[slot as usize];
            self.streams[id.0].lagging.remove(watcher, slot);
            watcher.is_lagging = false;
            self.current.insert(&watcher.keys, slot);
        }
    }

    /// Marks a watcher as lagging. `next` is the first revision that it has not processed.
    pub(super) fn mark_lagging(&mut self, slot: WatcherSlot, next: i64) {
        let watcher = &mut self.watchers[slot as usize];
        self.current.remove(&watcher.keys, slot);
        // Never move backward: the watcher may start at a future revision, or already have received
        // later events.
        watcher.next = watcher.next.max(next);
        watcher.is_lagging = true;

        let stream = watcher.stream;
        self.streams[stream.0].lagging.insert(watcher, slot);
        self.set_ready(stream);
    }

    /// Marks as lagging every watcher that may need an event up to `revision`, and advances
    /// `published` to it. Those watchers then catch up from the remaining history.
    pub(super) fn mark_all_lagging(&mut self, revision: i64) {
        let next = self.published.saturating_add(1);
        self.large_revision = None;
        for slot in self.current.slots() {
            if self.watchers[slot as usize].next <= revision {
                self.mark_lagging(slot, next);
            }
        }
        self.published = revision;
    }

    /// Returns a copy of the stream's lagging watcher slots, so that the caller can change the
    /// set.
    fn lagging(&self, id: WatchStreamId) -> Vec<WatcherSlot> {
        self.streams[id.0].lagging.slots.iter().copied().collect()
    }

    /// Sets the stream's catch-up cursor to the oldest revision that its lagging watchers need, or
    /// to `i64::MAX` if it has none.
    fn find_cursor(&mut self, id: WatchStreamId) {
        let slots = self.lagging(id);
        let next = slots.into_iter().map(|slot| self.watchers[slot as usize].next);
        self.streams[id.0].lagging.cursor = next.min().unwrap_or(i64::MAX);
    }
}
