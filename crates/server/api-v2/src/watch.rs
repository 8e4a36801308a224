//! Delivers v2 store events to watching clients.
//!
//! The consensus thread appends each turn's events to an inbox and notifies one task. That task
//! matches the events to watchers, appends them to the watchers' queues and wakes their
//! connections. A watcher is only an entry in the hub plus a small queue; it needs no task or
//! timer. Each has a connection or an HTTP/2 stream, whose limits bound their number.
//!
//! Invariants:
//! - An event enters the inbox before its view is published. After draining the inbox, the hub is
//!   therefore at least as current as anything that a client has read.
//! - A watcher's start index is that of the last event in the hub, and it gets every later event.
//! - A watcher that lags too far is closed after its queued events, without affecting others.
//!
//! Lock order: `registry` first, then `inbox` or a watcher's queue. The consensus thread waits
//! only for `inbox`. See `store::V2WatchHub` for the matching.

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use hyper::body::{Body as HttpBody, Frame};
use parking_lot::{Mutex, MutexGuard};
use quoin_api::error::Error;
use quoin_runtime::NodeHandle;
use quoin_store::{
    RequestUser, V2Changes, V2Delivery, V2Event, V2Notice, V2Store, V2Watch, V2WatchHub,
    V2WatchOptions, V2WatcherId,
};
use tokio::sync::Notify;

use super::V2Service;
use super::error::KeyError;
use super::render;
use super::render::now_ns;

/// Maximum number of events queued for one client, as in etcd.
const QUEUE_EVENTS_MAX: usize = 100;
/// Maximum number of unmatched events. On overflow, all watchers are closed.
const INBOX_EVENTS_MAX: usize = 16 * 1024;
/// Maximum total size of the values in the inbox. The newest `HISTORY_EVENTS` are kept even above
/// it.
const INBOX_BYTES_MAX: usize = 64 << 20;
/// The length of the event history. The inbox keeps this many events regardless of their size.
const HISTORY_EVENTS: usize = 1000;
/// Number of events matched before the task yields.
const MATCH_BATCH_EVENTS: usize = 64;
/// Number of events that a turn adds to the history itself.
const UNWATCHED_BATCH_EVENTS: usize = 4;
/// A flag in the ID of a watcher that is not registered in the hub and gets no further events.
const SILENT: V2WatcherId = 1 << 63;

/// The v2 watchers of this member.
pub struct V2Watchers {
    inbox: Mutex<WatchInbox>,
    notify: Notify,
    registry: Mutex<WatchRegistry>,
}

/// Changes that have not been matched yet, in order.
#[derive(Default)]
struct WatchInbox {
    changes: VecDeque<InboxItem>,
    bytes: usize,
    /// A replacement store that overflow evicted from `changes`. It must be installed before them.
    base: Option<Box<V2Store>>,
    overflowed: bool,
}

enum InboxItem {
    Replaced(Box<V2Store>),
    /// An event and the time at which it was applied, in Unix nanoseconds.
    Event(V2Notice, i64),
}

/// An event and the time at which it was applied. The remaining TTL is computed from that time,
/// even for a client that requests the event later.
type TimedEvent = (Arc<V2Event>, i64);

struct WatchRegistry {
    hub: V2WatchHub,
    /// The index of the last event in the hub.
    index: u64,
    /// The (index, apply time) pairs of recent events, ordered by index.
    applied_ns: VecDeque<(u64, i64)>,
    queues: BTreeMap<V2WatcherId, Arc<Mutex<WatcherQueue>>>,
    silent_ids: u64,
    is_closed: bool,
}

/// The events that are waiting to be sent to one client.
#[derive(Default)]
struct WatcherQueue {
    events: VecDeque<TimedEvent>,
    /// Whether the client asked for a stream of events instead of just one.
    stream: bool,
    /// Whether the watcher is closed, so no more events will be queued.
    is_finished: bool,
    waker: Option<Waker>,
}

/// The response body of a watch: one line per event, until the watcher closes.
pub(crate) struct V2WatchBody {
    /// The v2 index at which the watch started.
    pub(super) start_index: u64,
    queue: Arc<Mutex<WatcherQueue>>,
    /// The service and the v3 user of the watch, which closes once that user is not allowed.
    pub(super) guard: Option<(Arc<V2Service>, Option<RequestUser>)>,
    /// The registration to remove on drop.
    registered: Option<(Arc<V2Watchers>, V2WatcherId)>,
}

impl InboxItem {
    fn bytes(&self) -> usize {
        match self {
            Self::Replaced(_) => 0,
            Self::Event(notice, _) => {
                let node = |value: &Option<Bytes>| value.as_ref().map_or(0, Bytes::len);
                let previous = notice.event.prev_node.as_ref().map_or(0, |it| node(&it.value));
                let removed: usize = notice.removed.iter().map(Bytes::len).sum();
                node(&notice.event.node.value) + previous + removed
            }
        }
    }
}

impl WatchInbox {
    fn push(&mut self, change: InboxItem) {
        self.bytes += change.bytes();
        self.changes.push_back(change);
        while self.changes.len() > INBOX_EVENTS_MAX
            || (self.bytes > INBOX_BYTES_MAX && self.changes.len() > HISTORY_EVENTS)
        {
            self.overflowed = true;
            let Some(oldest) = self.changes.pop_front() else { return };
            self.bytes = self.bytes.saturating_sub(oldest.bytes());
            if let InboxItem::Replaced(store) = oldest {
                self.base = Some(store);
            }
        }
    }
}

impl V2Watchers {
    /// Creates an empty set of watchers, with the event history of `store`.
    pub fn new(store: &V2Store) -> Self {
        let registry = WatchRegistry {
            hub: V2WatchHub::new(store),
            index: store.index(),
            applied_ns: VecDeque::new(),
            queues: BTreeMap::new(),
            silent_ids: 0,
            is_closed: false,
        };
        Self { inbox: Mutex::default(), notify: Notify::new(), registry: Mutex::new(registry) }
    }

    /// Queues a turn's changes. Must be called before the turn's view is published. Never blocks on
    /// a watcher.
    pub fn push(&self, changes: V2Changes) {
        let V2Changes { replaced, notices } = changes;
        let now_ns = now_ns();
        let mut inbox = self.inbox.lock();
        if let Some(store) = replaced {
            inbox.push(InboxItem::Replaced(store));
        }
        for notice in notices {
            inbox.push(InboxItem::Event(notice, now_ns));
        }
        drop(inbox);

        // Without watchers, adding a few events to the history costs less than waking the task.
        if let Some(mut registry) = self.registry.try_lock()
            && registry.queues.is_empty()
            && !registry.drain_inbox(&self.inbox, UNWATCHED_BATCH_EVENTS)
        {
            return;
        }
        self.notify.notify_one();
    }

    /// Matches events to watchers as they arrive. Never returns.
    pub async fn run(self: Arc<Self>) {
        loop {
            self.notify.notified().await;
            while self.deliver(MATCH_BATCH_EVENTS) {
                tokio::task::yield_now().await;
            }
        }
    }

    /// Matches up to `limit` events. Returns whether more are queued.
    fn deliver(&self, limit: usize) -> bool {
        let mut registry = self.registry.lock();
        let has_more = registry.drain_inbox(&self.inbox, limit);
        // The next batch follows at once, and would starve a network thread that waits.
        MutexGuard::unlock_fair(registry);
        has_more
    }

    /// Registers a watcher.
    ///
    /// # Errors
    /// Fails if the requested index is no longer in the history, or the member is stopping.
    pub(super) fn watch(
        self: &Arc<Self>,
        options: V2WatchOptions,
    ) -> Result<V2WatchBody, KeyError> {
        let stream = options.stream;
        let mut registry = self.registry.lock();
        // Drain the inbox first, so that this watcher does not get already published events as new
        // ones.
        registry.drain_inbox(&self.inbox, INBOX_EVENTS_MAX);
        if registry.is_closed {
            return Err(KeyError::raft(Error::Stopped));
        }

        let start_index = registry.index;
        let found = registry.hub.watch(options, start_index)?;
        let (events, id) = match found {
            V2Watch::Waiting(id) => (VecDeque::new(), Some(id)),
            // As in etcd, a stream that starts at a past event gets only that event and then stays
            // open.
            V2Watch::Found(event) if stream => {
                registry.silent_ids += 1;
                (VecDeque::from([registry.timed(event)]), Some(SILENT | registry.silent_ids))
            }
            V2Watch::Found(event) => (VecDeque::from([registry.timed(event)]), None),
        };

        let queue = Arc::new(Mutex::new(WatcherQueue {
            events,
            stream,
            is_finished: id.is_none(),
            waker: None,
        }));
        if let Some(id) = id {
            registry.queues.insert(id, Arc::clone(&queue));
        }

        let registered = id.map(|id| (Arc::clone(self), id));
        Ok(V2WatchBody { start_index, queue, guard: None, registered })
    }

    /// Closes all watchers whenever `member` withdraws from service, so that their clients move
    /// on. Never returns.
    pub async fn close_on_withdrawal(self: Arc<Self>, member: Arc<NodeHandle>) {
        loop {
            member.next_withdrawal().await;
            self.registry.lock().close_all();
        }
    }

    /// Closes all watchers and rejects new ones.
    pub fn close(&self) {
        let mut registry = self.registry.lock();
        registry.is_closed = true;
        registry.close_all();
    }

    /// Returns the number of registered watchers.
    pub fn watcher_count(&self) -> usize {
        self.registry.lock().hub.len()
    }
}

impl WatchRegistry {
    /// Drains up to `limit` changes from the inbox and delivers them to the matching watchers.
    /// Returns whether more are queued.
    fn drain_inbox(&mut self, inbox: &Mutex<WatchInbox>, limit: usize) -> bool {
        let mut inbox = inbox.lock();
        let base = inbox.base.take();
        let overflowed = std::mem::take(&mut inbox.overflowed);
        let count = inbox.changes.len().min(limit);
        let changes: Vec<InboxItem> = inbox.changes.drain(..count).collect();
        inbox.bytes = inbox.bytes.saturating_sub(changes.iter().map(InboxItem::bytes).sum());
        let has_more = !inbox.changes.is_empty();
        drop(inbox);

        if overflowed {
            self.close_all();
        }
        if let Some(store) = base {
            self.replace(&store);
        }
        let mut deliveries = Vec::new();
        for change in changes {
            match change {
                InboxItem::Replaced(store) => self.replace(&store),
                InboxItem::Event(notice, applied_ns) => {
                    self.index = notice.event.index();
                    self.applied_ns.push_back((self.index, applied_ns));
                    if self.applied_ns.len() > HISTORY_EVENTS {
                        self.applied_ns.pop_front();
                    }
                    self.hub.notify(&notice, &mut deliveries);
                    self.enqueue(&mut deliveries, applied_ns);
                }
            }
        }
        has_more
    }

    /// Pairs an event with its apply time, or with the current time if this process did not record
    /// one.
    fn timed(&self, event: Arc<V2Event>) -> TimedEvent {
        let at = self.applied_ns.binary_search_by_key(&event.index(), |(index, _)| *index);
        let applied_ns = at.ok().and_then(|at| self.applied_ns.get(at)).map(|(_, at)| *at);
        (event, applied_ns.unwrap_or_else(now_ns))
    }

    fn replace(&mut self, store: &V2Store) {
        self.applied_ns.clear();
        self.hub.replace_history(store);
        self.index = store.index();
    }

    /// Appends events to their watchers' queues, and closes one-shot watchers and those whose queue
    /// is full.
    fn enqueue(&mut self, deliveries: &mut Vec<V2Delivery>, applied_ns: i64) {
        for V2Delivery { watcher, event } in deliveries.drain(..) {
            let Some(queue) = self.queues.get(&watcher) else { continue };
            let mut queue = queue.lock();
            let is_full = queue.events.len() >= QUEUE_EVENTS_MAX;
            if !is_full {
                queue.events.push_back((event, applied_ns));
            }
            queue.is_finished = is_full || !queue.stream;
            let (is_finished, waker) = (queue.is_finished, queue.waker.take());
            drop(queue);
            if is_finished {
                self.unregister(watcher);
            }
            if let Some(waker) = waker {
                waker.wake();
            }
        }
    }

    fn unregister(&mut self, watcher: V2WatcherId) {
        self.hub.cancel(watcher);
        self.queues.remove(&watcher);
    }

    fn close_all(&mut self) {
        for (watcher, queue) in std::mem::take(&mut self.queues) {
            self.hub.cancel(watcher);
            let mut queue = queue.lock();
            queue.is_finished = true;
            let waker = queue.waker.take();
            drop(queue);
            if let Some(waker) = waker {
                waker.wake();
            }
        }
    }
}

impl HttpBody for V2WatchBody {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        if self.guard.as_ref().is_some_and(|(v2, user)| !v2.may_keep_watching(user.as_ref())) {
            return Poll::Ready(None);
        }

        let mut queue = self.queue.lock();
        if let Some((event, applied_ns)) = queue.events.pop_front() {
            drop(queue);
            let line = render::event(&event, true, applied_ns);
            return Poll::Ready(Some(Ok(Frame::data(Bytes::from(line)))));
        }
        if queue.is_finished {
            return Poll::Ready(None);
        }
        let waker = context.waker();
        if !queue.waker.as_ref().is_some_and(|known| known.will_wake(waker)) {
            queue.waker = Some(waker.clone());
        }
        Poll::Pending
    }
}

impl Drop for V2WatchBody {
    fn drop(&mut self) {
        if let Some((watchers, id)) = self.registered.take() {
            watchers.registry.lock().unregister(id);
        }
    }
}

#[cfg(test)]
mod tests;
