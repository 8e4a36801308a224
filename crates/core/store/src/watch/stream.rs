//! Streams: the watchers of one client, and what waits for it.

use std::collections::{BTreeMap, BTreeSet};

use quoin_api::etcdserverpb::WatchResponse;

use super::WatchHub;
use super::large::LargeRevision;
use super::matcher::Matcher;
use super::queue::Queue;
use super::slots::Slot;
use super::watcher::{CancelReason, WatchStreamId, Watcher};
use crate::view::View;

/// The ID in a response that is about no watcher, or about all of the stream.
const ALL_WATCHERS: i64 = -1;

/// The watchers of one client.
#[derive(Debug)]
pub(super) struct Stream {
    pub(super) watchers: BTreeMap<i64, IdState>,
    /// The ID of the next watcher that names none.
    pub(super) next_id: i64,
    pub(super) queue: Queue,
    pub(super) unsynced: Unsynced,
    /// Watchers whose start is newer than what has been published, by start and ID.
    pub(super) future: BTreeSet<(i64, i64)>,
    /// The client asked for the progress when this was the newest revision.
    pub(super) progress_since: Option<i64>,
    /// Responses of single revisions that the last large slice had for it.
    pub(super) due_responses: usize,
    pub(super) is_ready: bool,
}

/// What an ID stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IdState {
    /// A watcher.
    Active(Slot),
    /// A watcher that the server has cancelled. Its ID is in use until the client cancels it too,
    /// as in etcd.
    Canceled,
}

/// The watchers of a stream that have not been offered everything that was published.
#[derive(Debug)]
pub(super) struct Unsynced {
    pub(super) matcher: Matcher,
    pub(super) slots: BTreeSet<Slot>,
    /// The first revision that one of them has not been offered.
    pub(super) cursor: i64,
    /// That revision, while slices of it are offered to them.
    pub(super) large: Option<Box<LargeRevision>>,
}

impl Unsynced {
    pub(super) fn insert(&mut self, watcher: &Watcher, slot: Slot) {
        if self.large.as_ref().is_some_and(|large| watcher.next <= large.revision) {
            // Events of this revision were collected without the new watcher. The others have been
            // sent none of them, so the revision is collected again for all.
            self.large = None;
        }
        self.cursor = self.cursor.min(watcher.next);
        self.matcher.insert(&watcher.keys, slot);
        self.slots.insert(slot);
    }

    pub(super) fn remove(&mut self, watcher: &Watcher, slot: Slot) {
        self.matcher.remove(&watcher.keys, slot);
        self.slots.remove(&slot);
        if let Some(large) = &mut self.large {
            large.remove(slot);
        }
        if self.slots.is_empty() {
            (self.cursor, self.large) = (i64::MAX, None);
        }
    }
}

impl WatchHub {
    /// Opens a stream. The view is the newest one.
    pub fn open(&mut self, view: View) -> WatchStreamId {
        let unsynced = Unsynced {
            matcher: Matcher::new(self.options.seed),
            slots: BTreeSet::new(),
            cursor: i64::MAX,
            large: None,
        };
        let stream = Stream {
            watchers: BTreeMap::new(),
            next_id: 0,
            queue: Queue::default(),
            unsynced,
            future: BTreeSet::new(),
            progress_since: None,
            due_responses: 0,
            is_ready: false,
        };
        let id = WatchStreamId(self.streams.insert(stream));
        self.publish(view);
        id
    }

    /// Closes a stream and removes its watchers. What was not taken is lost.
    pub fn close(&mut self, id: WatchStreamId) {
        let states: Vec<IdState> = self.streams[id.0].watchers.values().copied().collect();
        for state in states {
            if let IdState::Active(slot) = state {
                self.remove_watcher(slot);
            }
        }
        let stream = self.streams.remove(id.0);
        self.own_queued -= stream.queue.own_bytes();
        self.progress_waiting.remove(&id);
        if self.streams.len() == 0 {
            // A view keeps what it shows in memory, and the next stream brings a new one.
            self.views.clear();
            self.large = None;
        }
    }

    /// Sends a progress notification to each watcher of a stream that wants them, is synced and was
    /// sent nothing since the last call.
    pub fn notify_progress(&mut self, id: WatchStreamId) {
        self.begin_future(id);
        let states: Vec<IdState> = self.streams[id.0].watchers.values().copied().collect();
        for state in states {
            let IdState::Active(slot) = state else { continue };
            let watcher = &mut self.watchers[slot as usize];
            if !watcher.options.progress {
                continue;
            }
            // A watcher that was sent events lately knows the revision from them.
            let was_idle = std::mem::replace(&mut watcher.is_idle, true);
            let (watch_id, next) = (watcher.id, watcher.next);
            let is_synced = !watcher.is_unsynced && next <= self.published.saturating_add(1);
            let has_begun = !self.streams[id.0].future.contains(&(next, watch_id));
            if was_idle && is_synced && has_begun && self.has_room(id) {
                let response = WatchResponse { watch_id, ..WatchResponse::default() };
                self.send_control(id, self.published, response);
            }
        }
    }

    /// Sends the progress to the streams whose client has asked for it, as far as they are synced.
    pub(super) fn send_waiting_progress(&mut self) {
        let waiting: Vec<WatchStreamId> = self.progress_waiting.iter().copied().collect();
        for id in waiting {
            self.send_progress(id);
        }
    }

    /// Sends the progress to a stream whose client has asked for it, if all its watchers have been
    /// offered all events up to the published revision, and if that is not older than the request.
    pub(super) fn send_progress(&mut self, id: WatchStreamId) {
        self.begin_future(id);
        let (published, has_room) = (self.published, self.has_room(id));
        let stream = &mut self.streams[id.0];
        let Some(since) = stream.progress_since else { return };
        let is_synced = stream.unsynced.slots.is_empty() && stream.future.is_empty();
        // Some synced watchers may have been sent a revision that others still wait for. The client
        // must not be sent an older revision than that, so this waits until all have it.
        let is_synced = is_synced && self.large.is_none();
        if is_synced && since <= published && has_room {
            stream.progress_since = None;
            self.progress_waiting.remove(&id);
            let response = WatchResponse { watch_id: ALL_WATCHERS, ..WatchResponse::default() };
            self.send_control(id, published, response);
        }
    }

    /// Removes the watchers of a stream from those that begin in the future if their start has been
    /// published.
    fn begin_future(&mut self, id: WatchStreamId) {
        let (published, future) = (self.published, &mut self.streams[id.0].future);
        while future.first().is_some_and(|(start, _)| *start <= published) {
            future.pop_first();
        }
    }

    /// Cancels a watcher and tells its client.
    pub(super) fn cancel_watcher(&mut self, slot: Slot, reason: CancelReason) {
        let watcher = self.remove_watcher(slot);
        let stream = &mut self.streams[watcher.stream.0];
        stream.watchers.insert(watcher.id, IdState::Canceled);
        let (compact_revision, cancel_reason) = match reason {
            CancelReason::Compacted(revision) => (revision, String::new()),
            CancelReason::Failed(reason) => (0, reason.to_owned()),
        };
        let response = WatchResponse {
            watch_id: watcher.id,
            canceled: true,
            compact_revision,
            cancel_reason,
            ..WatchResponse::default()
        };
        // etcd sends no revision here.
        self.send_control(watcher.stream, 0, response);
    }

    /// Removes a watcher from everywhere but the IDs of its stream.
    pub(super) fn remove_watcher(&mut self, slot: Slot) -> Watcher {
        let watcher = self.watchers.remove(slot as usize);
        let stream = &mut self.streams[watcher.stream.0];
        stream.future.remove(&(watcher.next, watcher.id));
        if watcher.is_unsynced {
            stream.unsynced.remove(&watcher, slot);
        } else {
            self.synced.remove(&watcher.keys, slot);
            if let Some(large) = &mut self.large {
                large.remove(slot);
            }
        }
        watcher
    }

    /// Queues a response without events.
    pub(super) fn send_control(
        &mut self,
        id: WatchStreamId,
        revision: i64,
        response: WatchResponse,
    ) {
        self.own_queued +=
            self.encoder.push_control(&mut self.streams[id.0].queue, revision, response);
        self.set_ready(id);
    }
}
