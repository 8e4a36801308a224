//! Limits the number of concurrent handshakes. A new handshake never waits: at the limit, the
//! oldest one is aborted.
//!
//! A legitimate handshake takes milliseconds. Without eviction, clients that stall in the middle of
//! a handshake could hold all permits until they time out and lock out every other client.
//! A limit per address would fail behind a gateway and with IPv6, and a rate limit would delay the
//! clients that reconnect after an outage.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::sync::oneshot::{Receiver, Sender, channel};

/// The handshake permits of one listener.
#[derive(Debug)]
pub(crate) struct HandshakeLimiter {
    max: usize,
    active: Mutex<ActiveHandshakes>,
}

/// In-flight handshakes by sequence number, oldest first. Dropping a sender aborts its handshake.
#[derive(Debug, Default)]
struct ActiveHandshakes {
    next_number: u64,
    evictors: BTreeMap<u64, Sender<()>>,
}

/// The permit of one handshake, released on drop.
#[derive(Debug)]
pub(crate) struct HandshakePermit<'a> {
    limiter: &'a HandshakeLimiter,
    number: u64,
    /// Completes with an error when a newer handshake evicts this one.
    pub(crate) evicted: Receiver<()>,
}

impl HandshakeLimiter {
    pub(crate) fn new(max: usize) -> Self {
        Self { max, active: Mutex::default() }
    }

    /// Acquires a permit, evicting the oldest handshake if none is free.
    pub(crate) fn acquire(&self) -> HandshakePermit<'_> {
        let mut active = self.active.lock();
        if active.evictors.len() >= self.max {
            active.evictors.pop_first();
        }
        let number = active.next_number;
        active.next_number += 1;
        let (evictor, evicted) = channel();
        active.evictors.insert(number, evictor);
        HandshakePermit { limiter: self, number, evicted }
    }
}

impl Drop for HandshakePermit<'_> {
    fn drop(&mut self) {
        let mut active = self.limiter.active.lock();
        active.evictors.remove(&self.number);
    }
}
