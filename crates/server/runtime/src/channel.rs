//! Channels to the consensus and log threads that wake the receiver without holding a lock.
//!
//! A standard channel wakes a blocked receiver while it holds a lock that the receiver needs next.
//! If the receiver preempts the sender, that costs two more context switches. These receivers
//! therefore only poll the standard channel, and park in between.

use std::sync::atomic::{Ordering, fence};
use std::sync::mpsc::{self, RecvTimeoutError, SendError, TryRecvError, TrySendError};
use std::sync::{Arc, OnceLock};
use std::thread::{self, Thread};
use std::time::Instant;

/// The sending half of a channel. `S` is the standard sender.
#[derive(Clone, Debug)]
pub struct Sender<S> {
    sender: S,
    /// Declared last, so that the receiver wakes after the channel is disconnected.
    unparker: Unparker,
}

/// The receiving half of a channel. Only one thread may ever block on it.
#[derive(Debug)]
pub struct Receiver<T> {
    receiver: mpsc::Receiver<T>,
    thread: Arc<OnceLock<Thread>>,
}

/// Wakes the receiving thread, also when dropped.
#[derive(Clone, Debug)]
struct Unparker(Arc<OnceLock<Thread>>);

impl Unparker {
    fn unpark(&self) {
        // Pairs with the fence in `recv_until`: either this sees the thread, or it sees the item.
        fence(Ordering::SeqCst);
        self.0.get().inspect(|thread| thread.unpark());
    }
}

impl Drop for Unparker {
    fn drop(&mut self) {
        self.unpark();
    }
}

/// Creates a channel that holds up to `capacity` items, which must not be zero.
pub(crate) fn bounded<T>(capacity: usize) -> (Sender<mpsc::SyncSender<T>>, Receiver<T>) {
    let (sender, receiver) = mpsc::sync_channel(capacity);
    wrap(sender, receiver)
}

/// Creates a channel whose sender never blocks.
pub(crate) fn unbounded<T>() -> (Sender<mpsc::Sender<T>>, Receiver<T>) {
    let (sender, receiver) = mpsc::channel();
    wrap(sender, receiver)
}

fn wrap<S, T>(sender: S, receiver: mpsc::Receiver<T>) -> (Sender<S>, Receiver<T>) {
    let thread = Arc::default();
    (Sender { sender, unparker: Unparker(Arc::clone(&thread)) }, Receiver { receiver, thread })
}

impl<T> Sender<mpsc::SyncSender<T>> {
    /// Sends `item`, and blocks while the channel is full.
    ///
    /// # Errors
    /// Fails if the receiver was dropped.
    pub fn send(&self, item: T) -> Result<(), SendError<T>> {
        self.sender.send(item).inspect(|()| self.unparker.unpark())
    }

    /// Sends `item` without blocking.
    ///
    /// # Errors
    /// Fails if the channel is full or the receiver was dropped.
    pub fn try_send(&self, item: T) -> Result<(), TrySendError<T>> {
        self.sender.try_send(item).inspect(|()| self.unparker.unpark())
    }
}

impl<T> Sender<mpsc::Sender<T>> {
    /// Sends `item`. Fails if the receiver was dropped.
    pub(crate) fn send(&self, item: T) -> Result<(), SendError<T>> {
        self.sender.send(item).inspect(|()| self.unparker.unpark())
    }
}

impl<T> Receiver<T> {
    /// Returns the next item, if one is queued.
    pub(crate) fn try_recv(&self) -> Option<T> {
        self.receiver.try_recv().ok()
    }

    /// Waits for the next item, until `deadline` if there is one.
    pub(crate) fn recv_until(&self, deadline: Option<Instant>) -> Result<T, RecvTimeoutError> {
        self.thread.get_or_init(thread::current);
        fence(Ordering::SeqCst);
        loop {
            match self.receiver.try_recv() {
                Ok(item) => return Ok(item),
                Err(TryRecvError::Disconnected) => return Err(RecvTimeoutError::Disconnected),
                Err(TryRecvError::Empty) => {}
            }
            match deadline.map(|at| at.saturating_duration_since(Instant::now())) {
                None => thread::park(),
                Some(left) if left.is_zero() => return Err(RecvTimeoutError::Timeout),
                Some(left) => thread::park_timeout(left),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A lost wakeup would leave both threads parked.
    #[test]
    fn items_and_disconnection_wake_the_receiver() {
        for _ in 0..200 {
            let ((ping, pings), (pong, pongs)) = (unbounded(), bounded(1));
            let echo = thread::spawn(move || {
                while let Ok(number) = pings.recv_until(None) {
                    pong.try_send(number).unwrap();
                }
            });
            for number in 0..20 {
                ping.send(number).unwrap();
                assert_eq!(pongs.recv_until(None), Ok(number));
            }
            drop(ping);
            assert_eq!(pongs.recv_until(None), Err(RecvTimeoutError::Disconnected));
            echo.join().unwrap();
        }
    }

    #[test]
    fn queued_item_is_received_after_the_deadline() {
        let (sender, receiver) = bounded(1);
        let deadline = Some(Instant::now());
        assert_eq!(receiver.recv_until(deadline), Err(RecvTimeoutError::Timeout));
        sender.send(7).unwrap();
        assert_eq!(sender.try_send(8), Err(TrySendError::Full(8)));
        assert_eq!(receiver.recv_until(deadline), Ok(7));
    }
}
