//! Tracks the clients that wait for their writes to be applied.
//!
//! Invariants:
//! - Each waiter completes exactly once: when its entry is applied, at its deadline, or at
//!   shutdown.
//! - Every waiter has a deadline in ticks.

use crate::by_id::ById;

/// Waiters by request ID. IDs increase over time, so the first waiter is the oldest.
#[derive(Debug)]
pub(crate) struct Waiters<W> {
    by_id: ById<TimedWaiter<W>>,
}

#[derive(Debug)]
struct TimedWaiter<W> {
    deadline: u64,
    waiter: W,
}

impl<W> Waiters<W> {
    pub(crate) fn new() -> Self {
        Self { by_id: ById::new() }
    }

    /// Registers a waiter. Returns any previous waiter with the same ID, which the caller must
    /// fail.
    pub(crate) fn insert(&mut self, id: u64, deadline: u64, waiter: W) -> Option<W> {
        self.by_id.insert(id, TimedWaiter { deadline, waiter }).map(|old| old.waiter)
    }

    pub(crate) fn contains(&self, id: u64) -> bool {
        self.by_id.contains(id)
    }

    pub(crate) fn get(&self, id: u64) -> Option<&W> {
        self.by_id.get(id).map(|waiting| &waiting.waiter)
    }

    /// Removes and returns the waiter for request `id`.
    pub(crate) fn take(&mut self, id: u64) -> Option<W> {
        self.by_id.remove(id).map(|waiting| waiting.waiter)
    }

    /// Removes and returns the oldest waiter if it has timed out. IDs of concurrent requests can
    /// arrive slightly out of order, so a waiter may time out a tick late, but never early.
    pub(crate) fn take_expired(&mut self, now: u64) -> Option<(u64, W)> {
        let (id, first) = self.by_id.first()?;
        // All requests have the same timeout, so later waiters have not expired either.
        if first.deadline > now {
            return None;
        }
        self.take(id).map(|waiter| (id, waiter))
    }

    /// Removes and returns all waiters, oldest first.
    pub(crate) fn drain(&mut self) -> impl Iterator<Item = W> + use<W> {
        self.by_id.take_all().map(|waiting| waiting.waiter)
    }

    pub(crate) fn len(&self) -> usize {
        self.by_id.len()
    }
}
