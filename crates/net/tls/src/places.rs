//! Places for handshakes that are under way. The number is limited, and nobody waits for one: when
//! all are taken, the oldest handshake is given up.
//!
//! A client that is served needs its place for milliseconds. Those that begin a handshake and say
//! no more would keep all places until their time is over, and nobody else would get in.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use tokio::sync::oneshot::{Receiver, Sender, channel};

/// The places of one listener.
#[derive(Debug)]
pub(crate) struct Places {
    max: usize,
    taken: Mutex<Taken>,
}

/// Handshakes by their number, oldest first, each with what ends it.
#[derive(Debug, Default)]
struct Taken {
    next_number: u64,
    ends: BTreeMap<u64, Sender<()>>,
}

/// The place of one handshake. It is free again with the value.
#[derive(Debug)]
pub(crate) struct Place<'a> {
    places: &'a Places,
    number: u64,
    /// Fails when another handshake has taken the place.
    pub(crate) lost: Receiver<()>,
}

impl Places {
    pub(crate) fn new(max: usize) -> Self {
        Self { max, taken: Mutex::default() }
    }

    /// Takes a place, if need be that of the oldest handshake.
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
