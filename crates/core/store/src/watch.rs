//! Watch: which clients are sent which changes, and what they have been sent.
//!
//! A [`WatchHub`] is a value without threads, clock and sockets. Its owner gives it each new view
//! ([`WatchHub::publish`]), lets it work in slices ([`WatchHub::dispatch`] for synced watchers,
//! [`WatchHub::catch_up`] for the unsynced ones of a stream), passes on what clients ask
//! ([`WatchHub::request`]), and takes the responses of each stream as bytes ([`WatchHub::take`]).
//!
//! A watcher is *synced* while it has been offered every event up to the published revision. It is
//! *unsynced* because it began in the past, or because its stream had no room for an event. An
//! event is offered to the synced watchers of all streams at once. Unsynced ones read the history,
//! at the speed at which their own client takes responses, and slow no other client.
//!
//! Invariants:
//! - A watcher gets the events it wants in order, each once, none left out. If compaction has taken
//!   an event before the watcher had it, the watcher is cancelled with the compacted revision.
//! - The events of a revision come in one response, unless the watcher allows fragments.
//! - A slice of work is bounded, however many events a revision has (`large`).
//! - Many bytes of events that go to many streams are in memory once (`encoded`).
//! - A revision in a progress notification is never newer than what has been queued before it.
//! - What waits for clients is bounded ([`WatchLimits`]), up to one response beyond. A stream that
//!   catches up may have the events of one slice beside that, once for all its watchers.
//!
//! In reading order: `watcher`, `request` (what clients ask), `dispatch` (synced watchers),
//! `catch_up` (unsynced ones), `large` (revisions that take more than a slice), `stream` (progress,
//! and the end of a watcher); below them `recipients`, `matcher` and `intervals` (who wants an
//! event), `batch` and `encoded` (events as bytes), `response` and `queue` (what waits on a
//! stream).
//!
//! Not here: gRPC, who may watch what, when a notification is due.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;

use crate::view::View;

mod batch;
mod catch_up;
mod dispatch;
mod encoded;
mod intervals;
mod large;
mod matcher;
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
use large::LargeRevision;
use matcher::Matcher;
use response::ResponseEncoder;
use slots::Slots;
use stream::Stream;
pub use watcher::WatchStreamId;
use watcher::Watcher;

/// Views that wait until their events are dispatched. Only those from right before a compaction are
/// kept; beyond this number, synced watchers may be cancelled as overtaken by compaction.
const VIEWS_MAX: usize = 16;

/// The settings of a hub.
#[derive(Clone, Copy, Debug)]
pub struct WatchOptions {
    /// The cluster, for headers.
    pub cluster_id: u64,
    /// The member, for headers.
    pub member_id: u64,
    /// Bytes from which on a response is fragmented, if the watcher allows it.
    pub fragment_bytes: usize,
    /// A random number. With one that clients can guess, they could choose ranges that make lookups
    /// slow.
    pub seed: u64,
    /// What bounds memory and slices of work.
    pub limits: WatchLimits,
}

/// What bounds the memory of a hub and its slices of work.
#[derive(Clone, Copy, Debug)]
pub struct WatchLimits {
    /// Watchers of all streams.
    pub watchers: usize,
    /// Watchers on one stream.
    pub stream_watchers: usize,
    /// Bytes that may wait on one stream before its watchers become unsynced.
    pub stream_bytes: usize,
    /// Bytes that a stream may have waiting whatever the other streams have.
    pub floor_bytes: usize,
    /// Bytes that may wait on all streams before the watchers of those above the floor become
    /// unsynced.
    pub hub_bytes: usize,
    /// Responses that a slice may have for one stream. Beyond that, revisions share responses.
    pub burst_responses: usize,
    /// Bytes of events in a response that revisions share, unless one revision has more.
    pub response_bytes: usize,
    /// Bytes of the longest message. A watcher whose response would be longer is cancelled.
    pub message_bytes: usize,
    /// Neighbouring events with at least this many bytes are shared by streams, and others are
    /// copied.
    pub shared_min_bytes: usize,
    /// A slice ends after this many deliveries: an event for two watchers is two of them.
    pub slice_deliveries: usize,
    /// A slice ends after this many bytes for watchers.
    pub slice_bytes: usize,
    /// A slice ends after this many events, wanted or not.
    pub slice_events: usize,
}

impl Default for WatchLimits {
    fn default() -> Self {
        Self {
            watchers: 1 << 20,
            stream_watchers: 128 << 10,
            stream_bytes: 512 << 10,
            floor_bytes: 32 << 10,
            hub_bytes: 64 << 20,
            // Twice what etcd queues for a stream before it takes its watchers to be behind.
            burst_responses: 256,
            response_bytes: 256 << 10,
            // The largest message that gRPC libraries send.
            message_bytes: i32::MAX as usize,
            shared_min_bytes: 8 << 10,
            slice_deliveries: 16 << 10,
            slice_bytes: 8 << 20,
            slice_events: 4 << 10,
        }
    }
}

/// How much a hub has to do, and what it has done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WatchStats {
    /// Streams.
    pub streams: usize,
    /// Watchers of all streams.
    pub watchers: usize,
    /// Those of them that have not been offered everything that was published.
    pub unsynced: usize,
    /// Bytes that wait for clients.
    pub queued_bytes: usize,
    /// Events among them.
    pub queued_events: usize,
    /// Events that were taken since the beginning.
    pub taken_events: u64,
}

/// Streams, their watchers, and what waits for each client.
#[derive(Debug)]
pub struct WatchHub {
    options: WatchOptions,
    encoder: ResponseEncoder,
    /// Views whose events are not dispatched, the newest one last. Empty before the first one.
    views: VecDeque<View>,
    /// Events up to this revision have been offered to all synced watchers.
    published: i64,
    /// The first revision after that, while slices of it are offered to them.
    large: Option<LargeRevision>,
    synced: Matcher,
    watchers: Slots<Watcher>,
    streams: Slots<Stream>,
    /// Bytes that wait on all streams, each on one of them.
    own_queued: usize,
    /// Bytes that streams share.
    shared: SharedBytes,
    /// Events that were taken.
    taken_events: u64,
    /// Streams that have something to do. Each of them is marked, so that it is here once.
    ready: Vec<WatchStreamId>,
    /// Streams whose client has asked for the progress and was not sent it yet.
    progress_waiting: BTreeSet<WatchStreamId>,
}

impl WatchHub {
    /// A hub without streams and views.
    pub fn new(options: WatchOptions) -> Self {
        Self {
            options,
            encoder: ResponseEncoder::new(options.cluster_id, options.member_id),
            views: VecDeque::new(),
            published: 0,
            large: None,
            synced: Matcher::new(options.seed),
            watchers: Slots::default(),
            streams: Slots::default(),
            own_queued: 0,
            shared: SharedBytes::default(),
            taken_events: 0,
            ready: Vec::new(),
            progress_waiting: BTreeSet::new(),
        }
    }

    /// Sets the term for headers.
    pub fn set_term(&mut self, term: u64) {
        self.encoder.set_term(term);
    }

    /// Adds a view. Its events wait for [`WatchHub::dispatch`]. The last view before a compaction
    /// is kept until its events are dispatched.
    pub fn publish(&mut self, view: View) {
        // A view keeps all that it shows in memory, and there is no watcher that needs one.
        if self.streams.len() == 0 {
            return;
        }
        let Some(last) = self.views.back_mut() else {
            // The first watchers begin after this view, or read what is before it as unsynced ones.
            self.published = self.published.max(view.revision());
            self.views.push_back(view);
            return;
        };
        // A compaction may follow while the caller is bringing the view before it, so views can
        // come out of order. An older one has nothing new.
        if view.revision() < last.revision() {
            return;
        }
        // Without a compaction between them, the newer view has all events of the older one too.
        if last.compact_revision() == view.compact_revision() || last.revision() <= self.published {
            *last = view;
        } else {
            self.views.push_back(view);
        }
        if self.views.len() > VIEWS_MAX {
            self.views.pop_front();
        }
    }

    /// The streams that have something to take or to catch up with since the last call.
    pub fn take_ready(&mut self) -> Vec<WatchStreamId> {
        for id in &self.ready {
            // The stream may have been closed since, and its number may be that of another one.
            if let Some(stream) = self.streams.get_mut(id.0) {
                stream.is_ready = false;
            }
        }
        std::mem::take(&mut self.ready)
    }

    /// Takes the next bytes for the client: messages, each after the five bytes that gRPC puts
    /// before one. A message with many bytes comes in pieces.
    pub fn take(&mut self, id: WatchStreamId) -> Option<Bytes> {
        let chunk = self.stream_mut(id).queue.take()?;
        self.own_queued -= chunk.own_bytes;
        self.taken_events += chunk.events as u64;
        Some(chunk.bytes)
    }

    /// Returns true while the stream can take more responses. While it cannot, its client's
    /// requests should wait.
    pub fn has_room(&self, id: WatchStreamId) -> bool {
        self.room(id) > 0
    }

    /// Bytes that the stream can take before it has no room.
    fn room(&self, id: WatchStreamId) -> usize {
        self.room_beside(id, self.streams[id.0].queue.bytes())
    }

    /// Returns true while a slice of catching up can queue more. Only copies count against the
    /// stream: what its watchers share is in memory once, and the slice has bounded that.
    fn has_room_for_copies(&self, id: WatchStreamId) -> bool {
        self.room_beside(id, self.streams[id.0].queue.own_bytes()) > 0
    }

    /// Bytes that the stream can take if `counted` of its bytes count against its own limit.
    fn room_beside(&self, id: WatchStreamId, counted: usize) -> usize {
        let bytes = self.streams[id.0].queue.bytes();
        let limits = &self.options.limits;
        let in_hub = limits.hub_bytes.saturating_sub(self.queued());
        let in_stream = limits.stream_bytes.saturating_sub(counted);
        // Clients that do not read can fill what all streams share. Each stream has a little that
        // they cannot take, so that a client that reads still gets its events.
        in_stream.min(in_hub).max(limits.floor_bytes.saturating_sub(bytes))
    }

    /// Bytes in memory for clients; those that streams share are counted once.
    fn queued(&self) -> usize {
        self.own_queued + self.shared.count()
    }

    /// How many watchers there are.
    pub fn watchers(&self) -> usize {
        self.watchers.len()
    }

    /// How many streams there are.
    pub fn streams(&self) -> usize {
        self.streams.len()
    }

    /// `key` and `range_end` of each watcher, as in its request.
    pub fn watched_ranges(&self) -> impl Iterator<Item = (Bytes, Bytes)> + '_ {
        self.watchers.iter().map(|watcher| watcher.keys.to_request())
    }

    /// Counts what there is, which takes a look at every stream.
    pub fn stats(&self) -> WatchStats {
        WatchStats {
            streams: self.streams.len(),
            watchers: self.watchers.len(),
            unsynced: self.streams.iter().map(|stream| stream.unsynced.slots.len()).sum(),
            queued_bytes: self.queued(),
            queued_events: self.streams.iter().map(|stream| stream.queue.events()).sum(),
            taken_events: self.taken_events,
        }
    }

    /// The newest view.
    fn newest(&self) -> &View {
        self.views.back().expect("a hub has a view before it has a stream")
    }

    fn stream_mut(&mut self, id: WatchStreamId) -> &mut Stream {
        &mut self.streams[id.0]
    }

    fn set_ready(&mut self, id: WatchStreamId) {
        let stream = &mut self.streams[id.0];
        if !stream.is_ready {
            stream.is_ready = true;
            self.ready.push(id);
        }
    }
}
