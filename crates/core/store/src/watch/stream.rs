//! Watch streams: opening and closing, progress notifications and watcher cancellation.

use std::collections::{BTreeMap, BTreeSet};

use quoin_api::etcdserverpb::WatchResponse;

use super::WatchHub;
use super::backlog::{Backlog, has_changed_since};
use super::large_revision::LargeRevision;
use super::matcher::Matcher;
use super::queue::StreamQueue;
use super::slots::WatcherSlot;
use super::watcher::{CancelReason, WatchStreamId, WatcherState};
use crate::view::View;

/// The watch ID in a progress response that applies to all watchers of the stream.
const ALL_WATCHERS: i64 = -1;

/// One client's watch stream, with its watchers and outgoing queue.
#[derive(Debug)]
pub(super) struct WatchStreamState {
    pub(super) watchers: BTreeMap<i64, IdState>,
    /// The next watch ID to assign if the client does not choose one.
    pub(super) next_id: i64,
    pub(super) queue: StreamQueue,
    pub(super) lagging: LaggingWatchers,
    /// Watchers that start after the published revision, as (start revision, watch ID).
    pub(super) future: BTreeSet<(i64, i64)>,
    /// The current revision at the time of the outstanding progress request, if there is one.
    pub(super) progress_since: Option<i64>,
    /// Scratch counter for burst detection: the number of single-revision responses that the
    /// current batch has for this stream.
    pub(super) due_responses: usize,
    pub(super) is_ready: bool,
    /// See [`WatchHub::set_user`].
    pub(super) user: Option<String>,
}

/// The state of a watch ID on a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IdState {
    /// The ID belongs to the active watcher in this slot.
    Active(WatcherSlot),
    /// The server canceled the watcher. As in etcd, the ID stays in use until the client also
    /// cancels it.
    Canceled,
}

/// The watchers of a stream that are behind the published revision.
#[derive(Debug)]
pub(super) struct LaggingWatchers {
    pub(super) matcher: Matcher,
    pub(super) slots: BTreeSet<WatcherSlot>,
    /// The lowest revision that any of these watchers still needs.
    pub(super) cursor: i64,
    /// The revision at `cursor`, while it is being delivered over several slices.
    pub(super) large: Option<Box<LargeRevision>>,
    /// The next events of these watchers, once the search for them has started.
    pub(super) backlog: Option<Box<Backlog>>,
    /// Whether the last slice has delivered so much of the history that a search would not pay.
    pub(super) is_dense: bool,
}

impl LaggingWatchers {
    /// Adds a watcher that must catch up, and moves the cursor back to its next revision if needed.
    pub(super) fn insert(&mut self, watcher: &WatcherState, slot: WatcherSlot) {
        if self.large.as_ref().is_some_and(|large| watcher.next <= large.revision) {
            // The large revision was partly collected without the new watcher, so restart its
            // collection. No pending watcher has received any of its events.
            self.large = None;
        }

        if let Some(backlog) = &mut self.backlog {
            backlog.insert(slot);
        }

        self.cursor = self.cursor.min(watcher.next);
        self.matcher.insert(&watcher.keys, slot);
        self.slots.insert(slot);
    }

    /// Removes a watcher that has caught up or is canceled, with its part of any revision that is
    /// being delivered in steps (`large`). A cursor of `i64::MAX` means that no watcher is behind.
    pub(super) fn remove(&mut self, watcher: &WatcherState, slot: WatcherSlot) {
        self.matcher.remove(&watcher.keys, slot);
        self.slots.remove(&slot);
        if let Some(large) = &mut self.large {
            large.remove(slot);
        }
        if let Some(backlog) = &mut self.backlog {
            backlog.remove(slot);
        }
        if self.slots.is_empty() {
            self.cursor = i64::MAX;
            self.large = None;
            self.backlog = None;
            self.is_dense = false;
        }
    }
}

impl WatchHub {
    /// Opens a stream and publishes `view`, which must be the newest view.
    pub fn open(&mut self, view: View) -> WatchStreamId {
        let lagging = LaggingWatchers {
            matcher: Matcher::new(self.options.seed),
            slots: BTreeSet::new(),
            cursor: i64::MAX,
            large: None,
            backlog: None,
            is_dense: false,
        };
        let stream = WatchStreamState {
            watchers: BTreeMap::new(),
            next_id: 0,
            queue: StreamQueue::default(),
            lagging,
            future: BTreeSet::new(),
            progress_since: None,
            due_responses: 0,
            is_ready: false,
            user: None,
        };

        let id = WatchStreamId(self.streams.insert(stream));
        self.publish(view);
        id
    }

    /// Closes a stream, removing its watchers and discarding its queued output.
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
            debug_assert_eq!(self.watchers.len(), 0, "every watcher belongs to an open stream");
            debug_assert_eq!(self.own_queued, 0, "every queued byte belongs to an open stream");
            // Release the views, which pin memory. The next `open` supplies a new one.
            self.views.clear();
            self.large_revision = None;
        }
    }

    /// Sends a periodic progress notification to each watcher of the stream that requested them, is
    /// current, and has received no events since the previous call.
    pub fn notify_progress(&mut self, id: WatchStreamId) {
        self.start_future_watchers(id);

        let states: Vec<IdState> = self.streams[id.0].watchers.values().copied().collect();
        for state in states {
            let IdState::Active(slot) = state else { continue };
            let watcher = &mut self.watchers[slot as usize];
            if !watcher.options.progress {
                continue;
            }

            // A watcher that recently received events already knows the revision.
            let was_idle = std::mem::replace(&mut watcher.is_idle, true);
            let watch_id = watcher.id;
            let next = watcher.next;
            let is_current = !watcher.is_lagging && next <= self.published.saturating_add(1);
            let has_started = !self.streams[id.0].future.contains(&(next, watch_id));
            if was_idle && is_current && has_started && self.has_capacity(id) {
                let response = WatchResponse { watch_id, ..WatchResponse::default() };
                self.send_control(id, self.published, response);
            }
        }
    }

    /// Queues a progress notification for each watcher that its client could not resume otherwise,
    /// or only with an event from before its start. Returns false if a watcher still lacks events
    /// or has to wait for capacity.
    pub fn prepare_to_resume(&mut self, id: WatchStreamId) -> bool {
        if self.is_behind(id) || self.published < self.newest().revision() {
            return false;
        }

        let states: Vec<IdState> = self.streams[id.0].watchers.values().copied().collect();
        for state in states {
            let IdState::Active(slot) = state else { continue };
            let WatcherState { resumes_at, ref keys, .. } = self.watchers[slot as usize];
            let view = self.newest();
            if resumes_at >= view.compact_revision() && !has_changed_since(view, keys, resumes_at) {
                continue;
            }
            if !self.has_capacity(id) {
                return false;
            }

            let watcher = &mut self.watchers[slot as usize];
            watcher.resumes_at = self.published.saturating_add(1);
            let response = WatchResponse { watch_id: watcher.id, ..WatchResponse::default() };
            self.send_control(id, self.published, response);
        }
        true
    }

    /// Responds to the outstanding progress requests of all streams that are current.
    pub(super) fn send_waiting_progress(&mut self) {
        let waiting: Vec<WatchStreamId> = self.progress_waiting.iter().copied().collect();
        for id in waiting {
            self.send_progress(id);
        }
    }

    /// Responds to the stream's outstanding progress request, once all of its watchers have reached
    /// the published revision and that revision is at least the one at request time.
    pub(super) fn send_progress(&mut self, id: WatchStreamId) {
        self.start_future_watchers(id);
        let published = self.published;
        let has_capacity = self.has_capacity(id);
        let stream = &mut self.streams[id.0];
        let Some(since) = stream.progress_since else { return };

        let is_current = stream.lagging.slots.is_empty() && stream.future.is_empty();
        // While a large revision is being dispatched, some watchers may already have received it.
        // Wait until it completes, so that the reported revision does not go backward.
        let is_current = is_current && self.large_revision.is_none();
        if is_current && since <= published && has_capacity {
            stream.progress_since = None;
            self.progress_waiting.remove(&id);
            let response = WatchResponse { watch_id: ALL_WATCHERS, ..WatchResponse::default() };
            self.send_control(id, published, response);
        }
    }

    /// Removes from the stream's `future` set the watchers whose start revision has been published.
    ///
    /// A watcher in that set holds back the stream's progress responses.
    fn start_future_watchers(&mut self, id: WatchStreamId) {
        let published = self.published;
        let future = &mut self.streams[id.0].future;
        while future.first().is_some_and(|(start, _)| *start <= published) {
            future.pop_first();
        }
    }

    /// Cancels a watcher and queues the cancel response for its client.
    pub(super) fn cancel_watcher(&mut self, slot: WatcherSlot, reason: CancelReason) {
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
        // etcd leaves the header revision at 0 in this response.
        self.send_control(watcher.stream, 0, response);
    }

    /// Removes a watcher from the hub, except for its entry in the stream's watch ID map.
    pub(super) fn remove_watcher(&mut self, slot: WatcherSlot) -> WatcherState {
        let watcher = self.watchers.remove(slot as usize);
        let stream = &mut self.streams[watcher.stream.0];
        stream.future.remove(&(watcher.next, watcher.id));
        if watcher.is_lagging {
            stream.lagging.remove(&watcher, slot);
        } else {
            self.current.remove(&watcher.keys, slot);
            if let Some(large) = &mut self.large_revision {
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
