//! Channels to the consensus and log threads that wake the receiver without holding a lock.
//!
//! A standard channel wakes a blocked receiver while it holds a lock that the receiver needs next.
//! If the receiver preempts the sender, that costs two more context switches. These receivers
//! therefore only poll the standard channel, and park in between. A standard bounded channel also
//! allocates all its slots at once, so these count their items instead.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::mpsc::{self, RecvTimeoutError, SendError, TryRecvError, TrySendError};
use std::sync::{Arc, OnceLock};
use std::thread::{self, Thread};
use std::time::Instant;

/// The sending half of a channel.
#[derive(Debug)]
pub struct Sender<T> {
    sender: mpsc::Sender<T>,
    queued: Arc<AtomicUsize>,
    capacity: usize,
    /// Declared last, so that the receiver wakes after the channel is disconnected.
    wakeup: WakeOnDrop,
}

/// The receiving half of a channel.
#[derive(Debug)]
pub struct Receiver<T> {
    receiver: mpsc::Receiver<T>,
    queued: Arc<AtomicUsize>,
    pub(crate) wakeup: Arc<Wakeup>,
}

/// Wakes one thread. Only that thread may ever wait on it.
#[derive(Debug, Default)]
pub(crate) struct Wakeup {
    is_pending: AtomicBool,
    thread: OnceLock<Thread>,
}

#[derive(Clone, Debug)]
struct WakeOnDrop(Arc<Wakeup>);

/// Creates a channel whose [`Sender::try_send`] fails while it holds `capacity` items.
pub(crate) fn channel<T>(capacity: usize) -> (Sender<T>, Receiver<T>) {
    let (sender, receiver) = mpsc::channel();
    let receiver = Receiver { receiver, queued: Arc::default(), wakeup: Arc::default() };
    let queued = Arc::clone(&receiver.queued);
    let wakeup = WakeOnDrop(Arc::clone(&receiver.wakeup));
    (Sender { sender, queued, capacity, wakeup }, receiver)
}

impl<T> Sender<T> {
    /// Sends `item` regardless of the capacity. The caller must bound the number of such items.
    ///
    /// # Errors
    /// Fails if the receiver was dropped.
    pub fn send(&self, item: T) -> Result<(), SendError<T>> {
        self.queued.fetch_add(1, SeqCst);
        let sent = self.sender.send(item);
        if sent.is_err() {
            // Nothing drains the count anymore, and `try_send` must not report a full channel.
            self.queued.store(0, SeqCst);
        }
        self.wake();
        sent
    }

    /// Sends `item` unless the channel is full. Each concurrent sender can exceed that by one.
    ///
    /// # Errors
    /// Fails if the channel is full or the receiver was dropped.
    pub fn try_send(&self, item: T) -> Result<(), TrySendError<T>> {
        if self.queued.load(SeqCst) >= self.capacity {
            return Err(TrySendError::Full(item));
        }
        Ok(self.send(item)?)
    }

    /// Wakes the receiving thread without an item.
    pub fn wake(&self) {
        self.wakeup.0.wake();
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        let queued = Arc::clone(&self.queued);
        Self {
            sender: self.sender.clone(),
            queued,
            capacity: self.capacity,
            wakeup: self.wakeup.clone(),
        }
    }
}

impl<T> Receiver<T> {
    pub(crate) fn is_empty(&self) -> bool {
        self.queued.load(SeqCst) == 0
    }

    /// Returns the next item, if one is queued.
    pub(crate) fn try_recv(&self) -> Result<T, TryRecvError> {
        let item = self.receiver.try_recv()?;
        self.queued.fetch_sub(1, SeqCst);
        Ok(item)
    }

    /// Waits for the next item, until `deadline` if there is one.
    pub(crate) fn recv_until(&self, deadline: Option<Instant>) -> Result<T, RecvTimeoutError> {
        loop {
            match self.try_recv() {
                Ok(item) => return Ok(item),
                Err(TryRecvError::Disconnected) => return Err(RecvTimeoutError::Disconnected),
                Err(TryRecvError::Empty) => {}
            }
            if !self.wakeup.wait_until(deadline) {
                return Err(RecvTimeoutError::Timeout);
            }
        }
    }
}

impl Wakeup {
    fn wake(&self) {
        // This swap and the waiter's are ordered: either it sees the flag, or this sees its thread.
        let was_pending = self.is_pending.swap(true, SeqCst);
        if !was_pending && let Some(thread) = self.thread.get() {
            thread.unpark();
        }
    }

    /// Waits for a wakeup since the previous call. Returns false if `deadline` passes first.
    pub(crate) fn wait_until(&self, deadline: Option<Instant>) -> bool {
        let waiter = self.thread.get_or_init(thread::current);
        debug_assert_eq!(waiter.id(), thread::current().id(), "only one thread waits on a wakeup");

        while !self.is_pending.swap(false, SeqCst) {
            match deadline.map(|at| at.saturating_duration_since(Instant::now())) {
                None => thread::park(),
                Some(left) if left.is_zero() => return false,
                Some(left) => thread::park_timeout(left),
            }
        }
        true
    }
}

impl Drop for WakeOnDrop {
    /// Wakes the receiver, so that it notices if the last sender is gone.
    fn drop(&mut self) {
        self.0.wake();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A lost wakeup would leave both threads parked.
    #[test]
    fn items_and_disconnection_wake_the_receiver() {
        for _ in 0..200 {
            let ((ping, pings), (pong, pongs)) = (channel(1), channel(1));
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
        let (sender, receiver) = channel(1);
        let deadline = Some(Instant::now());
        assert_eq!(receiver.recv_until(deadline), Err(RecvTimeoutError::Timeout));
        sender.send(7).unwrap();
        assert_eq!(sender.try_send(8), Err(TrySendError::Full(8)));
        assert_eq!(receiver.recv_until(deadline), Ok(7));
    }
}
