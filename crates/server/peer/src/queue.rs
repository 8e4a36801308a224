//! The outgoing message queue of one stream or pipeline.
//!
//! Appends, proposals and snapshots can be large; all other messages are small and urgent. A
//! heartbeat delayed behind many MiB of proposals would trigger an election. The queue therefore
//! has two lanes, and a stream serves the urgent lane first. Raft tolerates the reordering.
//!
//! Invariants:
//! - Each lane is FIFO.
//! - The queue is bounded in messages per lane, and in bytes.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};

use quoin_api::peer_extensions::{FEED, is_proposal};
use quoin_api::raftpb::{Entry, Message};
use quoin_api::rpc::is_append;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;

use super::codec;

/// One of a queue's two lanes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lane {
    Urgent,
    Bulk,
}

/// The sending half of a message queue.
#[derive(Debug)]
pub(super) struct Sender {
    urgent: mpsc::Sender<Message>,
    bulk: mpsc::Sender<BulkMessage>,
    waiting_bytes: Arc<AtomicUsize>,
}

/// The receiving half of a message queue.
#[derive(Debug)]
pub(super) struct Receiver {
    urgent: mpsc::Receiver<Message>,
    bulk: mpsc::Receiver<BulkMessage>,
    waiting_bytes: Arc<AtomicUsize>,
}

/// A message in the bulk lane.
#[derive(Debug)]
struct BulkMessage {
    message: Message,
    /// The message's share of `waiting_bytes`.
    bytes: usize,
}

/// The result of offering a message to a queue.
#[expect(clippy::large_enum_variant, reason = "the value is short-lived")]
#[derive(Debug)]
pub(super) enum OfferResult {
    Queued,
    Full,
    /// The queue has no receiver. The message is returned to the caller.
    NotAttached(Message),
}

/// Creates a queue that holds up to `messages` messages per lane.
pub(super) fn bounded(messages: usize) -> (Sender, Receiver) {
    let (urgent, urgent_end) = mpsc::channel(messages);
    let (bulk, bulk_end) = mpsc::channel(messages);
    let waiting_bytes = Arc::<AtomicUsize>::default();

    let receiver =
        Receiver { urgent: urgent_end, bulk: bulk_end, waiting_bytes: Arc::clone(&waiting_bytes) };
    (Sender { urgent, bulk, waiting_bytes }, receiver)
}

impl Sender {
    /// Queues a message without blocking, unless the queue is full or closed.
    ///
    /// The queue is full at `bytes_max` bytes of entries. A larger message is accepted only if the
    /// bulk lane is empty.
    pub(super) fn offer(&self, message: Message, bytes_max: usize) -> OfferResult {
        if is_bulk(&message) {
            return self.offer_bulk(message, bytes_max);
        }

        // Urgent messages are small, so the count limit also bounds their size.
        match self.urgent.try_send(message) {
            Ok(()) => OfferResult::Queued,
            Err(TrySendError::Full(_)) => OfferResult::Full,
            Err(TrySendError::Closed(message)) => OfferResult::NotAttached(message),
        }
    }

    fn offer_bulk(&self, message: Message, bytes_max: usize) -> OfferResult {
        // Reserve the bytes before queuing, so that concurrent senders cannot claim the same
        // capacity.
        let bytes = entry_bytes(&message);
        let before = self.waiting_bytes.fetch_add(bytes, Ordering::Relaxed);

        // An empty queue accepts a message of any size; otherwise an oversized one could never be
        // sent.
        let rejection = if before > 0 && before + bytes > bytes_max {
            OfferResult::Full
        } else {
            match self.bulk.try_send(BulkMessage { message, bytes }) {
                Ok(()) => return OfferResult::Queued,
                Err(TrySendError::Full(_)) => OfferResult::Full,
                Err(TrySendError::Closed(unsent)) => OfferResult::NotAttached(unsent.message),
            }
        };

        self.waiting_bytes.fetch_sub(bytes, Ordering::Relaxed);
        rejection
    }
}

impl Receiver {
    /// Polls for the next message, urgent lane first. Returns `None` once the queue is closed and
    /// drained.
    pub(super) fn poll_recv(&mut self, context: &mut Context<'_>) -> Poll<Option<Message>> {
        // This registers the waker on the urgent lane too, so that a message on either lane wakes
        // the task.
        let urgent = self.urgent.poll_recv(context);
        if let Poll::Ready(Some(message)) = urgent {
            return Poll::Ready(Some(message));
        }

        match self.bulk.poll_recv(context) {
            Poll::Ready(Some(BulkMessage { message, bytes })) => {
                self.waiting_bytes.fetch_sub(bytes, Ordering::Relaxed);
                Poll::Ready(Some(message))
            }
            // Both lanes close together, when the `Sender` is dropped.
            Poll::Ready(None) => urgent,
            Poll::Pending => Poll::Pending,
        }
    }

    /// Waits for the next message, from the `preferred` lane if both have one. Returns `None` once
    /// the queue is closed and drained.
    pub(super) async fn recv(&mut self, preferred: Lane) -> Option<Message> {
        if preferred == Lane::Bulk
            && let Some(message) = self.try_recv_bulk()
        {
            return Some(message);
        }
        std::future::poll_fn(|context| self.poll_recv(context)).await
    }

    /// Returns the next message without waiting, urgent lane first.
    pub(super) fn try_recv(&mut self) -> Option<Message> {
        self.urgent.try_recv().ok().or_else(|| self.try_recv_bulk())
    }

    fn try_recv_bulk(&mut self) -> Option<Message> {
        let BulkMessage { message, bytes } = self.bulk.try_recv().ok()?;
        self.waiting_bytes.fetch_sub(bytes, Ordering::Relaxed);
        Some(message)
    }

    /// Returns whether the sender was dropped. Messages may still be queued.
    pub(super) fn is_closed(&self) -> bool {
        self.urgent.is_closed()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.urgent.is_empty() && self.bulk.is_empty()
    }
}

fn is_bulk(message: &Message) -> bool {
    let has_entries = is_proposal(message) || message.r#type == FEED;
    has_entries || is_append(message) || codec::is_snapshot(message)
}

/// Returns the in-memory size of a message's entries and snapshot data.
pub fn entry_bytes(message: &Message) -> usize {
    let entry_sizes = message.entries.iter().map(|entry| size_of::<Entry>() + entry.data.len());
    let snapshot_bytes = message.snapshot.as_ref().map_or(0, |snapshot| snapshot.data.len());
    entry_sizes.sum::<usize>() + snapshot_bytes
}
