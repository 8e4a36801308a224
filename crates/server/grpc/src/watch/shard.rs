//! The watch streams of one network thread, and the task that publishes new views to them and
//! schedules their catch-up.
//!
//! Streams and the task run on the same thread, so the lock is contended only by metrics and
//! inspection requests. It is never held across an `await`.
//!
//! A panic in the hub means that one of its invariants broke, so the hub is replaced. Its streams
//! fail with `Unavailable`, and clients resume their watches on the new hub.

use std::collections::hash_map::RandomState;
use std::collections::{BTreeMap, VecDeque};
use std::hash::{BuildHasher as _, Hasher as _};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::{FairMutex, Mutex};
use quoin_api::error::Error;
use quoin_api::etcdserverpb::WatchRequest;
use quoin_config::Config;
use quoin_log as log;
use quoin_runtime::{Contact, NodeHandle, ViewNotifier};
use quoin_store::{WatchHub, WatchLimits, WatchOptions, WatchRejection, WatchStats, WatchStreamId};
use tokio::sync::{Notify, watch};
use tonic::{Code, Status};

use crate::clients::ClientRecord;
use crate::out_of_touch::resume_elsewhere;
use crate::preflight::{LEADERLESS_MAX, withdrawn};

mod client_streams;

/// A response is fragmented if it exceeds the maximum request size by more than this, as in etcd.
const FRAGMENT_OVERHEAD_BYTES: usize = 512 << 10;
/// The default interval between progress notifications.
const PROGRESS_PERIOD_DEFAULT: Duration = Duration::from_mins(10);
/// The minimum interval between progress notifications.
pub const PROGRESS_PERIOD_MIN: Duration = Duration::from_millis(100);
/// The slices of catch-up that run between two polls for I/O, which a request may wait for.
const CATCH_UP_TURNS_PER_POLL: usize = 4;
/// A stranded member closes the streams that come back to it after pauses that grow from this
/// fraction of an election timeout to this many timeouts.
const MOVE_PAUSE_DIVISOR: u32 = 4;
const MOVE_PAUSE_TIMEOUTS: u32 = 8;
/// The error message for the streams of a hub that panicked.
const HUB_FAILED: &str = "etcdserver: watch failed, retry";

/// The watch hub and streams of one network thread.
#[derive(Debug)]
pub struct WatchShard {
    member: Arc<NodeHandle>,
    notifier: Arc<ViewNotifier>,
    progress_period: Duration,
    election_timeout: Duration,
    /// Notified when a stream is added to the catch-up queue.
    catch_up_wanted: Notify,
    /// Fair, because the owning thread takes it for one slice after another.
    streams: FairMutex<ShardState>,
    /// The shards of all network threads of the member.
    siblings: Arc<Mutex<Vec<Weak<Self>>>>,
}

#[derive(Debug)]
struct ShardState {
    options: WatchOptions,
    hub: WatchHub,
    /// Incremented each time the hub is replaced after a panic.
    generation: u64,
    registered: BTreeMap<StreamId, ShardStream>,
    /// The streams waiting to run one slice of catch-up, in order and without duplicates.
    catch_up_queue: VecDeque<StreamId>,
    is_stopped: bool,
}

/// Identifies a stream. The generation keeps a stream of a replaced hub from aliasing a new stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct StreamId {
    generation: u64,
    stream: WatchStreamId,
}

/// The shard's own state for a stream, which survives a replacement of the hub.
#[derive(Debug)]
struct ShardStream {
    waker: Option<Waker>,
    /// The connection that gets its events.
    client: Option<Arc<ClientRecord>>,
    requires_leader: bool,
    /// Whether its client would resume it at another member.
    is_movable: bool,
    /// Whether it closes once its client could resume it without a loss.
    must_move: bool,
    catch_up: CatchUpTurn,
    /// The stream's final status, once the shard has terminated it.
    final_status: Option<Status>,
}

/// A stream's place in the catch-up queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CatchUpTurn {
    Unqueued,
    Queued,
    /// The stream may run one slice.
    Granted,
}

impl WatchShard {
    /// Creates a shard with no streams.
    pub fn new(member: &Arc<NodeHandle>, config: &Config) -> Self {
        let options = WatchOptions {
            cluster_id: member.cluster_id,
            member_id: member.id,
            fragment_bytes: config.max_request_bytes.saturating_add(FRAGMENT_OVERHEAD_BYTES),
            seed: random(),
            limits: Self::limits(member, config),
        };

        let configured = config.watch_progress_notify_interval.std();
        let progress_period = if configured.is_zero() {
            PROGRESS_PERIOD_DEFAULT
        } else {
            configured.max(PROGRESS_PERIOD_MIN)
        };

        let hub = WatchHub::new(options);
        Self {
            member: Arc::clone(member),
            notifier: member.view_notifiers.add(),
            progress_period,
            election_timeout: config.election(),
            catch_up_wanted: Notify::new(),
            siblings: Arc::default(),
            streams: FairMutex::new(ShardState {
                options,
                hub,
                generation: 0,
                registered: BTreeMap::new(),
                catch_up_queue: VecDeque::new(),
                is_stopped: false,
            }),
        }
    }

    /// Creates and registers the shard of another network thread.
    pub fn add_sibling(&self, config: &Config) -> Arc<Self> {
        let siblings = Arc::clone(&self.siblings);
        let shard = Arc::new(Self { siblings, ..Self::new(&self.member, config) });
        self.siblings.lock().push(Arc::downgrade(&shard));
        shard
    }

    /// Returns the live shards created by [`Self::add_sibling`].
    pub fn siblings(&self) -> Vec<Arc<Self>> {
        let siblings = self.siblings.lock();
        siblings.iter().filter_map(Weak::upgrade).collect()
    }

    /// Returns the `key` and `range_end` of up to `limit` watchers.
    pub(crate) fn watched_ranges(&self, limit: usize) -> Vec<(Bytes, Bytes)> {
        let ranges = self.with_hub(|streams| streams.hub.watched_ranges().take(limit).collect());
        ranges.unwrap_or_default()
    }

    /// Returns the resource limits that apply to each shard.
    pub fn limits(member: &NodeHandle, config: &Config) -> WatchLimits {
        /// One client cannot take all watchers of a shard with a single stream.
        const FULL_STREAMS_MAX: usize = 8;
        let stream_watchers = config.max_watchers_per_stream as usize;
        let defaults = WatchLimits::default();
        let watchers =
            (stream_watchers * FULL_STREAMS_MAX).clamp(defaults.watchers, u32::MAX as usize);
        WatchLimits { watchers, stream_watchers, hub_bytes: hub_bytes(member), ..defaults }
    }

    /// Returns the hub's statistics. Blocks for at most one slice of work on the shard's thread.
    pub fn stats(&self) -> WatchStats {
        self.with_hub(|streams| streams.hub.stats()).unwrap_or_default()
    }

    /// Counts a stream failure in the metrics, unless the client canceled the stream.
    pub(super) fn stream_failed(&self, status: &Status) {
        if status.code() != Code::Cancelled {
            self.member.metrics.requests.watch_stream_failures.add(1);
        }
    }

    /// Dispatches new views and schedules catch-up until the member stops, then terminates all
    /// streams.
    pub async fn run(self: Arc<Self>, mut stopped: watch::Receiver<bool>) {
        tokio::select! {
            never = self.dispatch_views() => never,
            never = self.grant_catch_up_turns() => never,
            never = self.end_streams_without_leader() => never,
            never = self.end_streams_on_withdrawal() => never,
            never = self.move_streams_while_stranded() => never,
            _ = stopped.changed() => {}
        }

        let mut streams = self.streams.lock();
        streams.is_stopped = true;
        streams.end(&Error::Stopped.into(), |_| true);
    }

    /// Terminates the streams that require a leader whenever there is none for too long.
    async fn end_streams_without_leader(&self) -> ! {
        let period = self.election_timeout.max(PROGRESS_PERIOD_MIN);
        let mut poller = self.member.leader_changes.poller(period);
        let mut leaderless = 0;
        loop {
            poller.next(leaderless > 0).await;
            leaderless = if self.member.leader() == 0 { leaderless + 1 } else { 0 };
            if leaderless == LEADERLESS_MAX {
                self.streams.lock().end(&Error::NoLeader.into(), |stream| stream.requires_leader);
            }
        }
    }

    /// Terminates all streams whenever the member withdraws from service, so that their clients
    /// resume them at a member that gets new events.
    async fn end_streams_on_withdrawal(&self) -> ! {
        loop {
            self.member.next_withdrawal().await;
            self.streams.lock().end(&withdrawn(), |_| true);
        }
    }

    /// Makes clients resume their streams elsewhere while the member is stranded. Round robin may
    /// bring a stream back, and a client with one endpoint has no choice.
    async fn move_streams_while_stranded(&self) -> ! {
        let contact = &self.member.contact;
        let pause_min = self.election_timeout / MOVE_PAUSE_DIVISOR;
        let pause_max = self.election_timeout * MOVE_PAUSE_TIMEOUTS;
        loop {
            contact.until(|contact| contact == Contact::Stranded).await;
            let since = Instant::now();
            while contact.get() == Contact::Stranded {
                // Without a leader, a stream that requires one is about to be closed as on etcd.
                // Its application would not learn that if the client is cut off with this member.
                let has_leader = self.member.leader() != 0;
                self.streams.lock().set_must_move(|stream| has_leader || !stream.requires_leader);

                let pause = (since.elapsed() / 2).clamp(pause_min, pause_max);
                let is_back = contact.until(|contact| contact != Contact::Stranded);
                tokio::time::timeout(pause, is_back).await.ok();
            }
            self.streams.lock().set_must_move(|_| false);
        }
    }

    /// Dispatches each new view.
    async fn dispatch_views(&self) -> ! {
        loop {
            self.notifier.notified().await;
            self.dispatch().await;
        }
    }

    /// Dispatches the latest view's events in slices, yielding in between so that streams can send.
    async fn dispatch(&self) {
        loop {
            let more = self.with_hub(|streams| {
                self.publish_view(streams);
                let more = streams.hub.dispatch();
                streams.wake_ready();
                more
            });
            if !more.unwrap_or(false) {
                return;
            }
            tokio::task::yield_now().await;
        }
    }

    /// Lets a few streams at a time run a slice of catch-up, and yields in between.
    ///
    /// Every slice waits for its turn. Otherwise thousands of streams that resume together would
    /// each run one before the runtime polls for I/O.
    async fn grant_catch_up_turns(&self) -> ! {
        loop {
            self.catch_up_wanted.notified().await;
            while self.streams.lock().grant_turns() {
                tokio::task::yield_now().await;
            }
        }
    }

    /// Opens a stream. Fails if the member is shutting down or withdrawn.
    pub(super) fn open(
        &self,
        requires_leader: bool,
        is_movable: bool,
        client: Option<Arc<ClientRecord>>,
    ) -> Result<StreamId, Status> {
        let opened = self.with_hub(|streams| {
            if streams.is_stopped {
                return Err(Status::from(Error::Stopped));
            }
            if self.member.is_withdrawn() {
                return Err(withdrawn());
            }

            // Activate the notifier before loading the view, so that no later view is missed.
            self.notifier.set_active(true);
            let stream = streams.hub.open((*self.member.view()).clone());
            let id = StreamId { generation: streams.generation, stream };
            let registered = ShardStream {
                waker: None,
                client,
                requires_leader,
                is_movable,
                must_move: false,
                catch_up: CatchUpTurn::Unqueued,
                final_status: None,
            };
            streams.registered.insert(id, registered);
            Ok(id)
        });
        opened.unwrap_or_else(|| Err(Status::unavailable(HUB_FAILED)))
    }

    /// Closes a stream and removes its watchers.
    pub(super) fn close(&self, id: StreamId) {
        self.on_stream(id, |streams, stream| streams.hub.close(stream));

        // `on_stream` does nothing after a hub failure, but the stream must still be unregistered.
        let mut streams = self.streams.lock();
        let removed = streams.registered.remove(&id);
        if removed.is_some_and(|stream| stream.catch_up == CatchUpTurn::Queued) {
            streams.catch_up_queue.retain(|waiting| *waiting != id);
        }
        if streams.registered.is_empty() {
            self.notifier.set_active(false);
        }
    }

    /// Returns a progress notification interval for a new stream. Up to 10% jitter is added, so
    /// that streams opened together are not all notified at once.
    pub(super) fn progress_period(&self) -> Duration {
        let tenth = u64::try_from(self.progress_period.as_nanos() / 10).unwrap_or(u64::MAX);
        self.progress_period + Duration::from_nanos(random() % tenth.max(1))
    }

    /// Returns whether the stream's queue can hold the response to one more request.
    pub(super) fn has_capacity(&self, id: StreamId) -> bool {
        self.on_stream(id, |streams, stream| streams.hub.has_capacity(stream)).unwrap_or(false)
    }

    /// Passes a create, cancel or progress request to the hub. Returns the reason if it rejects a
    /// new watcher; the hub queues the client's response itself.
    ///
    /// `user` is the one whose permissions the stream's watchers need, if the request shows that.
    pub(super) fn request(
        &self,
        id: StreamId,
        user: Option<&str>,
        request: WatchRequest,
    ) -> Option<WatchRejection> {
        self.on_stream(id, |streams, stream| {
            user.inspect(|name| streams.hub.set_user(stream, name));
            // The hub must know every write that the client may have seen.
            self.publish_view(streams);
            streams.hub.request(stream, request)
        })?
    }

    /// Queues a response that rejects a create request with `reason`.
    pub(super) fn reject(&self, id: StreamId, reason: &str) {
        self.on_stream(id, |streams, stream| {
            self.publish_view(streams);
            streams.hub.reject_create(stream, reason);
        });
    }

    /// Queues the periodic progress notification for the stream's idle watchers that asked for one.
    pub(super) fn notify_progress(&self, id: StreamId) {
        self.on_stream(id, |streams, stream| streams.hub.notify_progress(stream));
    }

    /// Polls for a stream's next response bytes. An error is the stream's final status.
    ///
    /// If nothing is queued, runs one slice of catch-up for the stream's lagging watchers, or
    /// waits for its turn to do so.
    pub(super) fn poll_responses(
        &self,
        id: StreamId,
        context: &mut Context<'_>,
    ) -> Poll<Result<Bytes, Status>> {
        let taken = self.on_stream(id, |streams, stream| {
            if let Some(bytes) = streams.hub.take(stream) {
                return (Some(bytes), false);
            }

            if streams.registered[&id].must_move && streams.hub.prepare_to_resume(stream) {
                return (streams.take_or_move(id), false);
            }

            let turn = &mut streams.registered.get_mut(&id).expect("the stream is open").catch_up;
            if *turn == CatchUpTurn::Granted {
                *turn = CatchUpTurn::Unqueued;
            } else if streams.hub.is_behind(stream) {
                return (None, streams.hub.has_capacity(stream));
            }

            let more = streams.hub.catch_up(stream);
            (streams.hub.take(stream), more)
        });

        let mut streams = self.streams.lock();
        let ShardState { registered, catch_up_queue, .. } = &mut *streams;
        let stream = registered.get_mut(&id).expect("a stream stays registered until it is closed");
        if let Some(status) = &stream.final_status {
            return Poll::Ready(Err(status.clone()));
        }
        let (bytes, more) = taken.unwrap_or_default();
        if let Some(bytes) = bytes {
            return Poll::Ready(Ok(bytes));
        }

        stream.waker = Some(context.waker().clone());
        // Queue the stream instead of waking it, so that lagging streams take turns.
        if more && stream.catch_up == CatchUpTurn::Unqueued {
            stream.catch_up = CatchUpTurn::Queued;
            catch_up_queue.push_back(id);
            self.catch_up_wanted.notify_one();
        }
        Poll::Pending
    }

    /// Runs `work` on a stream. Returns `None` if the stream's hub was replaced or `work` panics.
    fn on_stream<T>(
        &self,
        id: StreamId,
        work: impl FnOnce(&mut ShardState, WatchStreamId) -> T,
    ) -> Option<T> {
        self.with_hub(|streams| {
            if id.generation == streams.generation { Some(work(streams, id.stream)) } else { None }
        })?
    }

    /// Runs `work` with the hub locked. If it panics, replaces the hub and returns `None`.
    fn with_hub<T>(&self, work: impl FnOnce(&mut ShardState) -> T) -> Option<T> {
        let mut streams = self.streams.lock();
        // This is unwind safe, because a hub that panicked is discarded without being read.
        match catch_unwind(AssertUnwindSafe(|| work(&mut streams))) {
            Ok(done) => Some(done),
            Err(_) => {
                log::error!("a watch hub panicked; closing its streams so that clients reconnect",
                    "streams" => streams.registered.len());
                streams.replace_hub();
                None
            }
        }
    }

    /// Publishes the latest view to the hub, preceded by the view from just before each new
    /// compaction, which still has the events that watchers may not have received.
    fn publish_view(&self, streams: &mut ShardState) {
        streams.hub.set_term(self.member.term());
        streams.hub.set_hub_bytes(hub_bytes(&self.member));

        // Load the view first: all pre-compaction views older than it are then already queued in
        // the notifier, so none is skipped.
        let view = self.member.view();
        for earlier in self.notifier.take_pre_compaction_views() {
            streams.hub.publish(earlier);
        }
        streams.hub.publish((*view).clone());
    }
}

impl ShardState {
    /// Wakes the streams that the hub reports as ready.
    fn wake_ready(&mut self) {
        for stream in self.hub.take_ready() {
            let id = StreamId { generation: self.generation, stream };
            if let Some(stream) = self.registered.get_mut(&id) {
                stream.wake();
            }
        }
    }

    /// Wakes the next streams of the catch-up queue. Returns false if it was empty.
    fn grant_turns(&mut self) -> bool {
        let count = self.catch_up_queue.len().min(CATCH_UP_TURNS_PER_POLL);
        for id in self.catch_up_queue.drain(..count) {
            let stream = self.registered.get_mut(&id).expect("a closed stream leaves the queue");
            stream.catch_up = CatchUpTurn::Granted;
            stream.wake();
        }
        count > 0
    }

    /// Sets which of the movable streams close, and wakes them.
    fn set_must_move(&mut self, must_move: impl Fn(&ShardStream) -> bool) {
        for stream in self.registered.values_mut().filter(|stream| stream.is_movable) {
            stream.must_move = must_move(stream);
            stream.wake();
        }
    }

    /// Returns the next queued bytes of a stream that must move, or terminates it after the last.
    fn take_or_move(&mut self, id: StreamId) -> Option<Bytes> {
        let bytes = self.hub.take(id.stream);
        if bytes.is_none() {
            let stream = self.registered.get_mut(&id).expect("the stream is open");
            stream.final_status.get_or_insert_with(resume_elsewhere);
        }
        bytes
    }

    /// Terminates all streams and replaces the hub with an empty one.
    fn replace_hub(&mut self) {
        self.end(&Status::unavailable(HUB_FAILED), |_| true);
        self.generation += 1;
        self.hub = WatchHub::new(self.options);
    }

    /// Terminates the streams selected by `which` with `status`, and wakes them.
    fn end(&mut self, status: &Status, which: impl Fn(&ShardStream) -> bool) {
        for stream in self.registered.values_mut().filter(|stream| which(stream)) {
            stream.final_status.get_or_insert_with(|| status.clone());
            stream.wake();
        }
    }
}

impl ShardStream {
    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

/// Returns the bytes that a shard may queue under the member's current memory limit.
fn hub_bytes(member: &NodeHandle) -> usize {
    WatchLimits::default().hub_bytes.min(member.memory().event_bytes())
}

/// Returns an unpredictable random number.
fn random() -> u64 {
    RandomState::new().build_hasher().finish()
}

#[cfg(test)]
mod tests;
