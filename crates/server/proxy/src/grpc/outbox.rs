//! The bounded send queue of one watch stream.
//!
//! Invariant: the queue holds at most [`BYTES_MAX`] bytes plus one response. A sender that finds
//! the queue full drops its response and fetches the events from the cluster again later.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use futures_util::stream;
use parking_lot::Mutex;
use quoin_client::Responses;
use tokio::sync::{Notify, mpsc};
use tonic::Status;

/// Maximum bytes queued for a client.
const BYTES_MAX: usize = 4 << 20;
/// Per-message overhead charged against the limit.
const MESSAGE_BYTES: usize = 64;

/// The sending side of a client's watch stream.
#[derive(Debug)]
pub(crate) struct WatchOutbox {
    messages: mpsc::UnboundedSender<Result<Bytes, Status>>,
    /// Keeps the fragments of a response adjacent, because Go's client joins only adjacent
    /// fragments.
    sending: Mutex<()>,
    backlog: Arc<OutboxBacklog>,
}

#[derive(Debug, Default)]
struct OutboxBacklog {
    bytes: AtomicUsize,
    drained: Notify,
}

impl WatchOutbox {
    /// Creates an outbox and the response stream that drains it.
    pub(crate) fn open() -> (Arc<Self>, Responses) {
        let (messages, taken) = mpsc::unbounded_channel();
        let backlog = Arc::new(OutboxBacklog::default());
        let outbox =
            Arc::new(Self { messages, sending: Mutex::default(), backlog: Arc::clone(&backlog) });
        let responses = stream::unfold((taken, backlog), |(mut taken, backlog)| async move {
            let message = taken.recv().await?;
            if let Ok(message) = &message {
                let size = message.len() + MESSAGE_BYTES;
                let before = backlog.bytes.fetch_sub(size, Ordering::AcqRel);
                if before > BYTES_MAX / 2 && before - size <= BYTES_MAX / 2 {
                    backlog.drained.notify_waiters();
                }
            }
            Some((message, (taken, backlog)))
        });
        (outbox, Box::pin(responses))
    }

    /// Queues the messages of one response, all or none. Returns false if the outbox is full.
    pub(crate) fn push(&self, messages: &[Bytes]) -> bool {
        let size: usize = messages.iter().map(|message| message.len() + MESSAGE_BYTES).sum();
        // An outbox that is at most half full accepts any size, as `wait_for_capacity` promises. Do
        // not add and then roll back: the reader could see the transient total and skip its wakeup.
        let added = self.backlog.bytes.try_update(Ordering::AcqRel, Ordering::Acquire, |before| {
            let fits = before <= BYTES_MAX / 2 || before + size <= BYTES_MAX;
            fits.then_some(before + size)
        });
        if added.is_err() {
            return false;
        }
        self.send(messages);
        true
    }

    /// Queues a short control response, even if the outbox is full. This stays bounded because the
    /// proxy stops reading requests from a client that does not read responses.
    pub(crate) fn push_control(&self, message: Bytes) {
        self.backlog.bytes.fetch_add(message.len() + MESSAGE_BYTES, Ordering::AcqRel);
        self.send(&[message]);
    }

    fn send(&self, messages: &[Bytes]) {
        let _sending = self.sending.lock();
        for message in messages {
            // A send fails only if the client has disconnected.
            self.messages.send(Ok(message.clone())).ok();
        }
    }

    /// Waits until the outbox is at most half full or the client disconnects.
    pub(crate) async fn wait_for_capacity(&self) {
        loop {
            // Create the future before checking, so that a notification in between is not lost.
            let drained = self.backlog.drained.notified();
            if self.backlog.bytes.load(Ordering::Acquire) <= BYTES_MAX / 2 {
                return;
            }
            tokio::select! {
                () = drained => {}
                () = self.closed() => return,
            }
        }
    }

    /// Terminates the stream with an error status.
    pub(crate) fn fail(&self, status: Status) {
        self.messages.send(Err(status)).ok();
    }

    /// Waits until the client disconnects.
    pub(crate) async fn closed(&self) {
        self.messages.closed().await;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt as _, StreamExt as _};

    use super::*;

    #[tokio::test]
    async fn outbox_rejects_responses_when_full() {
        let (outbox, mut responses) = WatchOutbox::open();
        assert!(outbox.push(&[vec![0; BYTES_MAX * 2].into()]));
        assert!(!outbox.push(&[Bytes::new()]));
        assert!(outbox.wait_for_capacity().now_or_never().is_none());
        let (taken, ()) = tokio::join!(responses.next(), outbox.wait_for_capacity());
        assert_eq!(taken.unwrap().unwrap().len(), BYTES_MAX * 2);
        assert!(outbox.push(&[Bytes::new()]));
        assert!(outbox.push(&[vec![0; BYTES_MAX].into()]), "the outbox is less than half full");
        drop(responses);
        outbox.closed().await;
    }
}
