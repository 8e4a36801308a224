//! Limits the number of concurrent handshakes. A new handshake never waits: at the limit, the
//! oldest one is aborted.
//!
//! A legitimate handshake takes milliseconds. Without eviction, clients that stall in the middle of
//! a handshake could hold all permits until they time out and lock out every other client.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use tokio::sync::oneshot::{Receiver, Sender, channel};

/// The handshake permits of one listener.
#[derive(Debug)]
pub(crate) struct Places {
    max: usize,
    taken: Mutex<Taken>,
}

/// In-flight handshakes by sequence number, oldest first. Dropping a sender aborts its handshake.
#[derive(Debug, Default)]
struct Taken {
    next_number: u64,
    ends: BTreeMap<u64, Sender<()>>,
}

/// The permit of one handshake, released on drop.
#[derive(Debug)]
pub(crate) struct Place<'a> {
    places: &'a Places,
    number: u64,
    /// Completes with an error when a newer handshake evicts this one.
    pub(crate) lost: Receiver<()>,
}

impl Places {
    pub(crate) fn new(max: usize) -> Self {
        Self { max, taken: Mutex::default() }
    }

    /// Acquires a permit, evicting the oldest handshake if none is free.
    pub(crate) fn take(&self) -> Place<'_> {
        let mut taken = self.taken.lock().unwrap_or_else(PoisonError::into_inner);
        if taken.ends.len() >= self.max {
            taken.ends.pop_first();
        }
        let number = taken.next_number;
        taken.next_number += 1;
        let (end, lost) = channel();
        taken.ends.insert(number, end);
        Place { places: self, number, lost }
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut taken = self.places.taken.lock().unwrap_or_else(PoisonError::into_inner);
        taken.ends.remove(&self.number);
    }
}
