//! The sending side of a stream: the body of the long-lived response that a peer requested.
//!
//! Queuing a message wakes the connection's task directly, with no task in between. That task
//! encodes all queued messages into one buffer and writes it, so nothing is flushed while more
//! messages are waiting.
//!
//! Invariants:
//! - A slot feeds at most one body. Attaching a new one closes the previous one.
//! - Small control messages never wait behind messages with entries (`queue`).
//! - If a body closes and messages may have been lost, the peer is reported unreachable.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use hyper::body::{Body, Frame};
use parking_lot::Mutex;
use quoin_api::history::HistoryId;
use quoin_api::raftpb::Message;
use quoin_api::rpc::is_append;
use quoin_log::{LogRecord, record};
use tokio::time::{Interval, MissedTickBehavior, interval_at};

use super::codec::{StreamEncoder, StreamKind};
use super::limits;
use super::link::PeerLink;
use super::queue::{self, OfferResult, Receiver, Sender};

/// Holds the outgoing stream of one type that a peer has attached, if any.
pub(super) struct StreamSlot {
    kind: StreamKind,
    link: Arc<PeerLink>,
    attached: Mutex<Attached>,
}

/// The currently attached stream.
#[derive(Default)]
struct Attached {
    sender: Option<Sender>,
    /// The peer's history when it opened the stream.
    history: HistoryId,
    /// Incremented on each attach, so that a replaced stream that closes late does not detach its
    /// successor.
    generation: u64,
}

impl StreamSlot {
    /// Creates an empty slot.
    pub(super) fn new(kind: StreamKind, link: Arc<PeerLink>) -> Self {
        Self { kind, link, attached: Mutex::default() }
    }

    /// Queues a message if a stream is attached.
    pub(super) fn offer(&self, message: Message) -> OfferResult {
        let mut attached = self.attached.lock();
        if !self.link.shared.history().admits(attached.history) {
            attached.sender = None;
        }

        // Return the message, so that the caller can try another route.
        let Some(sender) = &attached.sender else { return OfferResult::NotAttached(message) };
        sender.offer(message, self.link.shared.stream_bytes())
    }

    /// Returns whether the peer has a stream attached.
    pub(super) fn is_attached(&self) -> bool {
        self.attached.lock().sender.is_some()
    }

    /// Attaches a new stream, replacing any previous one, and returns its response body.
    pub(super) fn attach(self: &Arc<Self>, history: HistoryId) -> StreamBody {
        let options = &self.link.shared.options;
        let (sender, queue) = queue::bounded(options.stream_queue);

        let mut attached = self.attached.lock();
        attached.history = history;
        attached.generation += 1;
        let generation = attached.generation;
        // Dropping the previous sender closes the previous body.
        let replaced = attached.sender.replace(sender).is_some();
        drop(attached);

        self.link.stream_attached(self.kind);
        if replaced {
            self.log(record!(Warn, "closed TCP streaming connection with remote peer"));
        }
        self.log(record!(Info, "established TCP streaming connection with remote peer"));
        StreamBody::new(Arc::clone(self), generation, queue)
    }

    /// Closes the attached stream.
    pub(super) fn close(&self) {
        let log = |record: LogRecord| {
            self.link.log_peer(record.with("stream-writer-type", self.kind.name()));
        };

        let was_attached = self.attached.lock().sender.take().is_some();
        if was_attached {
            log(record!(Warn, "closed TCP streaming connection with remote peer"));
        }
        log(record!(Info, "stopped TCP streaming connection with remote peer"));
    }

    /// Handles the closing of the stream `generation`, and reports any lost messages to Raft.
    fn detach(&self, generation: u64, messages_lost: bool) {
        let mut attached = self.attached.lock();
        // The closing of a replaced stream must not affect the current one.
        let newest = attached.generation == generation;
        let died = newest && attached.sender.take().is_some();
        drop(attached);

        self.link.stream_detached(self.kind);
        if died {
            self.link.deactivate(self.kind.name(), "write", &"the connection was lost");
            self.log(record!(Warn, "lost TCP streaming connection with remote peer"));
        }

        // Do not report a stream that was closed deliberately.
        if messages_lost && (died || !newest) {
            self.link.report_send_failure(false);
        }
    }

    fn log(&self, record: LogRecord) {
        self.link.log(record.with("stream-writer-type", self.kind.name()));
    }
}

/// The long-lived response body that carries a slot's messages while it is attached.
pub(super) struct StreamBody {
    slot: Arc<StreamSlot>,
    generation: u64,
    queue: Receiver,
    encoder: StreamEncoder,
    buffer: BytesMut,
    heartbeat: Interval,
    /// Whether messages were written since the last link heartbeat. They may be lost if the
    /// connection fails now.
    has_unconfirmed_messages: bool,
}

impl StreamBody {
    fn new(slot: Arc<StreamSlot>, generation: u64, queue: Receiver) -> Self {
        let first = tokio::time::Instant::now() + limits::HEARTBEAT_INTERVAL;
        let mut heartbeat = interval_at(first, limits::HEARTBEAT_INTERVAL);
        // After a stall, one heartbeat is enough; do not send the missed ones.
        heartbeat.set_missed_tick_behavior(MissedTickBehavior::Delay);

        let encoder = StreamEncoder::new(slot.kind);
        Self {
            slot,
            generation,
            queue,
            encoder,
            buffer: BytesMut::new(),
            heartbeat,
            has_unconfirmed_messages: false,
        }
    }

    /// Encodes `first` and further queued messages, up to the batch size.
    fn encode_batch(&mut self, first: &Message) {
        self.encode(first);
        // Batch the queued messages into one write, but bound the memory that a slow connection
        // holds.
        while self.buffer.len() < limits::BATCH_BYTES {
            let Some(message) = self.queue.try_recv() else { break };
            self.encode(&message);
        }
        self.has_unconfirmed_messages = true;
    }

    fn encode(&mut self, message: &Message) {
        let started = Instant::now();
        self.encoder.message(message, &mut self.buffer);
        // As in etcd, only appends on the msgapp stream count toward the follower statistics.
        if self.slot.kind == StreamKind::Append && is_append(message) {
            self.slot.link.append_sent(Some(started.elapsed()));
        }
    }

    fn take_frame(&mut self) -> Frame<Bytes> {
        let bytes = self.buffer.split().freeze();
        self.slot.link.traffic.sent(bytes.len() as u64);
        Frame::data(bytes)
    }
}

impl Body for StreamBody {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let this = &mut *self;
        // Close a replaced stream without draining it, because its connection is presumably broken.
        if this.queue.is_closed() {
            return Poll::Ready(None);
        }

        match this.queue.poll_recv(context) {
            Poll::Ready(Some(first)) => this.encode_batch(&first),
            Poll::Ready(None) => return Poll::Ready(None),
            // The peer closes a stream after five seconds without data, so send heartbeats while
            // idle.
            Poll::Pending if this.heartbeat.poll_tick(context).is_ready() => {
                this.encoder.heartbeat(&mut this.buffer);
                this.has_unconfirmed_messages = false;
            }
            Poll::Pending => return Poll::Pending,
        }
        Poll::Ready(Some(Ok(this.take_frame())))
    }
}

impl Drop for StreamBody {
    fn drop(&mut self) {
        // Dropping the body is the only signal that hyper gives when the socket fails.
        let messages_lost = self.has_unconfirmed_messages || !self.queue.is_empty();
        self.slot.detach(self.generation, messages_lost);
    }
}
