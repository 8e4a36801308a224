//! What waits to be sent on one stream of watches.
//!
//! Invariant: it holds [`BYTES_MAX`] bytes at most, and one response more. Whoever finds it full
//! keeps nothing, but asks the cluster again when there is room.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use futures_util::stream;
use quoin_client::Responses;
use tokio::sync::{Notify, mpsc};
use tonic::Status;

/// Bytes that wait for a client.
const BYTES_MAX: usize = 4 << 20;
/// Bytes that a message takes beside its own.
const MESSAGE_BYTES: usize = 64;

/// Where the messages of one stream go.
#[derive(Debug)]
pub(crate) struct Outbox {
    messages: mpsc::UnboundedSender<Result<Bytes, Status>>,
    /// Keeps the fragments of a response together: Go's client joins only adjacent ones.
    sending: Mutex<()>,
    waiting: Arc<Waiting>,
}

#[derive(Debug, Default)]
struct Waiting {
    bytes: AtomicUsize,
    room: Notify,
}

impl Outbox {
    /// Returns one, and the stream that takes what is put into it.
    pub(crate) fn open() -> (Arc<Self>, Responses) {
        let (messages, taken) = mpsc::unbounded_channel();
        let waiting = Arc::new(Waiting::default());
        let outbox =
            Arc::new(Self { messages, sending: Mutex::default(), waiting: Arc::clone(&waiting) });
        let responses = stream::unfold((taken, waiting), |(mut taken, waiting)| async move {
            let message = taken.recv().await?;
            if let Ok(message) = &message {
                let size = message.len() + MESSAGE_BYTES;
                let before = waiting.bytes.fetch_sub(size, Ordering::AcqRel);
                if before > BYTES_MAX / 2 && before - size <= BYTES_MAX / 2 {
                    waiting.room.notify_waiters();
                }
            }
            Some((message, (taken, waiting)))
        });
        (outbox, Box::pin(responses))
    }

    /// Puts the messages of one response in, all or none. Returns false if there is no room.
    pub(crate) fn push(&self, messages: &[Bytes]) -> bool {
        let size: usize = messages.iter().map(|message| message.len() + MESSAGE_BYTES).sum();
        // What `has_room` has promised is there, however long the message is. The bytes are added
        // only if they stay: a reader that saw them for a moment would wake nobody.
        let added =
            self.waiting.bytes.fetch_update(Ordering::AcqRel, Ordering::Acquire, |before| {
                let fits = before <= BYTES_MAX / 2 || before + size <= BYTES_MAX;
                fits.then_some(before + size)
            });
        if added.is_err() {
            return false;
        }
        self.send(messages);
        true
    }

    /// Puts a short message in that answers a request, whether there is room or not. A client that
    /// reads nothing can make no more requests.
    pub(crate) fn announce(&self, message: Bytes) {
        self.waiting.bytes.fetch_add(message.len() + MESSAGE_BYTES, Ordering::AcqRel);
        self.send(&[message]);
    }

    fn send(&self, messages: &[Bytes]) {
        let _sending = self.sending.lock().unwrap_or_else(PoisonError::into_inner);
        for message in messages {
            // Whoever is gone misses nothing.
            self.messages.send(Ok(message.clone())).ok();
        }
    }

    /// Waits until half of it is free, or the client is gone.
    pub(crate) async fn has_room(&self) {
        loop {
            // It is there before the look, so that no call in between is missed.
            let room = self.waiting.room.notified();
            if self.waiting.bytes.load(Ordering::Acquire) <= BYTES_MAX / 2 {
                return;
            }
            tokio::select! {
                () = room => {}
                () = self.gone() => return,
            }
        }
    }

    /// Ends the stream with a reason.
    pub(crate) fn fail(&self, status: Status) {
        self.messages.send(Err(status)).ok();
    }

    /// Waits until the client is gone.
    pub(crate) async fn gone(&self) {
        self.messages.closed().await;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt as _, StreamExt as _};

    use super::*;

    #[tokio::test]
    async fn a_client_that_takes_nothing_gets_no_more_than_there_is_room_for() {
        let (outbox, mut responses) = Outbox::open();
        assert!(outbox.push(&[vec![0; BYTES_MAX * 2].into()]));
        assert!(!outbox.push(&[Bytes::new()]));
        assert!(outbox.has_room().now_or_never().is_none());
        let (taken, ()) = tokio::join!(responses.next(), outbox.has_room());
        assert_eq!(taken.unwrap().unwrap().len(), BYTES_MAX * 2);
        assert!(outbox.push(&[Bytes::new()]));
        assert!(outbox.push(&[vec![0; BYTES_MAX].into()]), "less than half was taken");
        drop(responses);
        outbox.gone().await;
    }
}
