//! Watch: matches events to watchers and queues their encoded responses.
//!
//! A [`WatchHub`] is a state machine with no threads, clock or sockets. Its owner passes it each
//! new view ([`WatchHub::publish`]) and each client request ([`WatchHub::request`]), and takes each
//! stream's encoded responses ([`WatchHub::take`]). Work is done in bounded steps called *slices*:
//! [`WatchHub::dispatch`] serves the current watchers, and [`WatchHub::catch_up`] serves the
//! lagging watchers of one stream.
//!
//! A watcher is *current* if it has processed every event up to the published revision. It is
//! *lagging* if it started at a past revision or its stream's queue was full. New events are
//! dispatched to the current watchers of all streams together. Lagging watchers read their events
//! from the history as fast as their own client consumes responses, so no other watcher waits
//! for that client. etcd calls the two states synced and unsynced.
//!
//! Invariants:
//! - A watcher receives its events in order, exactly once and without gaps. If an event is
//!   compacted before delivery, the watcher is canceled with the compacted revision.
//! - All events of a revision are in one response, unless the watcher allows fragments.
//! - The work per slice is bounded, regardless of how many events a revision has (see
//!   `large_revision`).
//! - Large event payloads are stored once, however many streams receive them (see `encoded`).
//! - A progress notification never reports a revision whose events have not been queued before it.
//! - Queued bytes exceed [`WatchLimits`] by at most one response. A stream that is catching up may
//!   also hold the events of one slice, shared by all of its watchers.
//!
//! Submodules, in reading order:
//! - `watcher`, `request`: watcher state and client requests.
//! - `dispatch`, `catch_up`: delivery to current and to lagging watchers.
//! - `backlog`: finding the past events of lagging watchers in the index.
//! - `large_revision`: revisions that need more than one slice.
//! - `stream`: progress notifications and cancellation.
//! - `permission`: canceling the watchers of a user who has lost a permission.
//! - `recipients`, `matcher`, `intervals`: finding the watchers of an event.
//! - `batch`, `encoded`: event encoding.
//! - `response`, `queue`: response encoding and per-stream queues.
//!
//! The caller handles gRPC, authentication and the timer for progress notifications.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;

use crate::view::View;

mod backlog;
mod batch;
mod catch_up;
mod dispatch;
mod encoded;
mod intervals;
mod large_revision;
mod matcher;
mod permission;
mod queue;
mod recipients;
mod request;
mod response;
mod slots;
mod stream;
#[cfg(test)]
mod tests;
mod watcher;

use encoded::SharedBytes;
use large_revision::LargeRevision;
use matcher::Matcher;
pub use request::WatchRejection;
use response::ResponseEncoder;
use slots::Slab;
use stream::{IdState, WatchStreamState};
pub use watcher::WatchStreamId;
use watcher::WatcherState;

/// Maximum number of views queued for dispatch. Only the newest view and those from just before a
/// compaction are kept. Beyond this limit, current watchers may be canceled as compacted.
const VIEWS_MAX: usize = 16;

/// Configuration of a `WatchHub`.
#[derive(Clone, Copy, Debug)]
pub struct WatchOptions {
    /// The cluster ID for response headers.
    pub cluster_id: u64,
    /// The member ID for response headers.
    pub member_id: u64,
    /// Response size, in bytes, at which a response is fragmented if the watcher allows it.
    pub fragment_bytes: usize,
    /// Seed for the interval tree. Must be unpredictable, or clients could choose ranges that make
    /// lookups slow.
    pub seed: u64,
    /// Limits on memory and on the work per slice.
    pub limits: WatchLimits,
}

/// Limits on a hub's memory and on the work per slice (one call to `dispatch` or `catch_up`).
#[derive(Clone, Copy, Debug)]
pub struct WatchLimits {
    /// Maximum number of watchers across all streams.
    pub watchers: usize,
    /// Maximum number of watchers on one stream.
    pub stream_watchers: usize,
    /// Maximum bytes queued on one stream before its watchers start to lag.
    pub stream_bytes: usize,
    /// Bytes that each stream may always queue, even when `hub_bytes` is exhausted.
    pub floor_bytes: usize,
    /// Maximum bytes queued across all streams. Beyond this, watchers start to lag on streams
    /// that exceed `floor_bytes`.
    pub hub_bytes: usize,
    /// Maximum number of single-revision responses per stream in one slice. Beyond this, several
    /// revisions are combined into each response.
    pub burst_responses: usize,
    /// Maximum event bytes in a response that combines revisions. A single revision may exceed it.
    pub response_bytes: usize,
    /// Maximum message size in bytes. A watcher whose response would be larger is canceled.
    pub message_bytes: usize,
    /// Minimum size in bytes at which a run of consecutive events is shared between streams instead
    /// of copied.
    pub shared_min_bytes: usize,
    /// Maximum deliveries per slice. One event sent to two watchers counts as two deliveries.
    pub slice_deliveries: usize,
    /// Maximum event bytes per slice, summed over all receiving watchers.
    pub slice_bytes: usize,
    /// Maximum events scanned per slice, whether or not they match a watcher. The limits of a
    /// search in the index are proportional to it.
    pub slice_events: usize,
}

impl Default for WatchLimits {
    fn default() -> Self {
        Self {
            watchers: 1 << 20,
            stream_watchers: 128 << 10,
            stream_bytes: 4 << 20,
            floor_bytes: 32 << 10,
            hub_bytes: 64 << 20,
            // Twice the number of responses that etcd buffers for a stream before it treats the
            // watchers as slow.
            burst_responses: 256,
            response_bytes: 256 << 10,
            // The maximum message size of gRPC libraries.
            message_bytes: i32::MAX as usize,
            shared_min_bytes: 8 << 10,
            slice_deliveries: 16 << 10,
            slice_bytes: 8 << 20,
            slice_events: 4 << 10,
        }
    }
}

/// The limit of a stream's queue once half of the hub's budget is used, so that a few stalled
/// clients cannot exhaust that budget.
const CONTENDED_STREAM_BYTES: usize = 512 << 10;

/// Gauges and counters of a `WatchHub`, for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WatchStats {
    /// Number of open streams.
    pub streams: usize,
    /// Number of watchers across all streams.
    pub watchers: usize,
    /// Number of lagging watchers, which are behind the published revision.
    pub lagging: usize,
    /// Bytes queued for clients.
    pub queued_bytes: usize,
    /// Events queued for clients.
    pub queued_events: usize,
    /// Total events taken from the queues since the hub was created.
    pub taken_events: u64,
}

/// Manages a set of watch streams, their watchers and their outgoing queues.
#[derive(Debug)]
pub struct WatchHub {
    options: WatchOptions,
    encoder: ResponseEncoder,
    /// Views awaiting dispatch, oldest first. The newest is kept while any stream is open.
    views: VecDeque<View>,
    /// Events up to this revision have been dispatched to all current watchers.
    published: i64,
    /// The revision after `published`, while it is being dispatched over several slices.
    large_revision: Option<LargeRevision>,
    current: Matcher,
    watchers: Slab<WatcherState>,
    streams: Slab<WatchStreamState>,
    /// Total queued bytes that belong to a single stream.
    own_queued: usize,
    /// Total queued bytes that are shared between streams.
    shared: SharedBytes,
    /// Total events taken from the queues.
    taken_events: u64,
    /// Streams with output or catch-up work. Each stream's `is_ready` flag prevents duplicates.
    ready: Vec<WatchStreamId>,
    /// Streams with an outstanding progress request.
    progress_waiting: BTreeSet<WatchStreamId>,
    checked_auth: CheckedAuth,
}

/// The users and roles against which a hub has checked its watchers.
#[derive(Clone, Copy, Debug, Default)]
struct CheckedAuth {
    applied_index: u64,
    /// The auth revision, if authentication is enabled.
    revision: Option<u64>,
}

impl WatchHub {
    /// Creates a hub with no streams.
    pub fn new(options: WatchOptions) -> Self {
        Self {
            options,
            encoder: ResponseEncoder::new(options.cluster_id, options.member_id),
            views: VecDeque::new(),
            published: 0,
            large_revision: None,
            current: Matcher::new(options.seed),
            watchers: Slab::default(),
            streams: Slab::default(),
            own_queued: 0,
            shared: SharedBytes::default(),
            taken_events: 0,
            ready: Vec::new(),
            progress_waiting: BTreeSet::new(),
            checked_auth: CheckedAuth::default(),
        }
    }

    /// Sets the Raft term for response headers.
    pub fn set_term(&mut self, term: u64) {
        self.encoder.set_term(term);
    }

    /// Changes [`WatchLimits::hub_bytes`]. Responses that are already queued stay.
    pub fn set_hub_bytes(&mut self, bytes: usize) {
        self.options.limits.hub_bytes = bytes;
    }

    /// Queues a new view, whose events [`WatchHub::dispatch`] delivers later. The last view before
    /// a compaction is retained until its events are dispatched.
    pub fn publish(&mut self, view: View) {
        // Without streams no view is needed, and keeping one would pin its memory.
        if self.streams.len() == 0 {
            return;
        }
        self.check_permissions(&view);

        let Some(last) = self.views.back_mut() else {
            // First view: new watchers either start after it, or read earlier events as lagging
            // watchers.
            self.published = self.published.max(view.revision());
            self.views.push_back(view);
            return;
        };

        // Views can arrive out of order if a compaction races with the caller's delivery of an
        // earlier view. An older view has no new events.
        if view.revision() < last.revision() {
            return;
        }

        // Replace the last view if its events are already dispatched, or if the new view also has
        // them because no compaction came in between.
        if last.compact_revision() == view.compact_revision() || last.revision() <= self.published {
            *last = view;
        } else {
            self.views.push_back(view);
        }

        if self.views.len() > VIEWS_MAX {
            self.views.pop_front();
        }
    }

    /// Returns the streams that gained output or catch-up work since the last call.
    pub fn take_ready(&mut self) -> Vec<WatchStreamId> {
        for id in &self.ready {
            // The stream may have been closed in the meantime, and its ID may have been reused.
            if let Some(stream) = self.streams.get_mut(id.0) {
                stream.is_ready = false;
            }
        }
        std::mem::take(&mut self.ready)
    }

    /// Dequeues the next chunk of a stream's output: responses, each with gRPC's five-byte length
    /// prefix. A large response may span several chunks.
    pub fn take(&mut self, id: WatchStreamId) -> Option<Bytes> {
        let chunk = self.stream_mut(id).queue.take()?;
        self.own_queued -= chunk.own_bytes;
        self.taken_events += chunk.events as u64;
        Some(chunk.bytes)
    }

    /// Returns whether the stream's queue can accept more responses. If not, the caller should stop
    /// reading that client's requests.
    pub fn has_capacity(&self, id: WatchStreamId) -> bool {
        self.capacity(id) > 0
    }

    /// Returns the remaining capacity of the stream's queue in bytes.
    fn capacity(&self, id: WatchStreamId) -> usize {
        self.capacity_given(id, self.streams[id.0].queue.bytes())
    }

    /// Returns whether a catch-up slice may queue more on the stream. Only copied bytes count
    /// against the stream limit: shared bytes are stored once and already bounded by the slice.
    fn has_capacity_for_copies(&self, id: WatchStreamId) -> bool {
        self.capacity_given(id, self.streams[id.0].queue.own_bytes()) > 0
    }

    /// Returns the remaining capacity of the stream's queue, with `counted` bytes charged against
    /// the per-stream limit.
    fn capacity_given(&self, id: WatchStreamId, counted: usize) -> usize {
        let bytes = self.streams[id.0].queue.bytes();
        let limits = &self.options.limits;
        let in_hub = limits.hub_bytes.saturating_sub(self.queued());
        // Once half of the hub's budget is used, lower the limit per stream, so that a few stalled
        // clients cannot take the rest.
        let is_contended = in_hub <= limits.hub_bytes / 2;
        let stream_bytes = if is_contended {
            limits.stream_bytes.min(CONTENDED_STREAM_BYTES)
        } else {
            limits.stream_bytes
        };
        let in_stream = stream_bytes.saturating_sub(counted);

        // Stalled clients can exhaust the hub-wide budget. The per-stream floor guarantees that a
        // client that is reading still receives its events.
        in_stream.min(in_hub).max(limits.floor_bytes.saturating_sub(bytes))
    }

    /// Returns the total bytes queued for clients, counting shared bytes once.
    fn queued(&self) -> usize {
        self.own_queued + self.shared.count()
    }

    /// Returns the number of watchers.
    pub fn watchers(&self) -> usize {
        self.watchers.len()
    }

    /// Returns the number of open streams.
    pub fn streams(&self) -> usize {
        self.streams.len()
    }

    /// Returns each watcher's `key` and `range_end`, in the form of a create request.
    pub fn watched_ranges(&self) -> impl Iterator<Item = (Bytes, Bytes)> + '_ {
        self.watchers.iter().map(|watcher| watcher.keys.to_request())
    }

    /// Like [`Self::watched_ranges`], for one stream. A closed stream has none.
    pub fn ranges_of(&self, id: WatchStreamId) -> impl Iterator<Item = (Bytes, Bytes)> + '_ {
        let states = self.streams.get(id.0).into_iter().flat_map(|it| it.watchers.values());
        states.filter_map(|state| match state {
            IdState::Active(slot) => Some(self.watchers[*slot as usize].keys.to_request()),
            IdState::Canceled => None,
        })
    }

    /// Returns the bytes that are queued on a stream. A closed stream has none.
    pub fn queued_bytes_of(&self, id: WatchStreamId) -> usize {
        self.streams.get(id.0).map_or(0, |stream| stream.queue.bytes())
    }

    /// Returns the hub's statistics. Takes time proportional to the number of streams.
    pub fn stats(&self) -> WatchStats {
        WatchStats {
            streams: self.streams.len(),
            watchers: self.watchers.len(),
            lagging: self.streams.iter().map(|stream| stream.lagging.slots.len()).sum(),
            queued_bytes: self.queued(),
            queued_events: self.streams.iter().map(|stream| stream.queue.events()).sum(),
            taken_events: self.taken_events,
        }
    }

    /// Returns the most recently published view.
    fn newest(&self) -> &View {
        self.views.back().expect("a hub with streams has a view")
    }

    fn stream_mut(&mut self, id: WatchStreamId) -> &mut WatchStreamState {
        &mut self.streams[id.0]
    }

    /// Lists the stream, once, for `take_ready`, because it has output or catch-up work.
    fn set_ready(&mut self, id: WatchStreamId) {
        let stream = &mut self.streams[id.0];
        if !stream.is_ready {
            stream.is_ready = true;
            self.ready.push(id);
        }
    }
}
