//! What went to and fro between this member and one peer.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Counters for the metrics of the same names.
#[derive(Debug, Default)]
pub(super) struct Traffic {
    sent_bytes: AtomicU64,
    received_bytes: AtomicU64,
    sent_failures: AtomicU64,
    received_failures: AtomicU64,
    disconnected: AtomicU64,
}

impl Traffic {
    pub(super) fn sent(&self, bytes: u64) {
        add(&self.sent_bytes, bytes);
    }

    pub(super) fn received(&self, bytes: u64) {
        add(&self.received_bytes, bytes);
    }

    /// Counts a message that could not be sent.
    pub(super) fn failed_to_send(&self) {
        add(&self.sent_failures, 1);
    }

    /// Counts a message that arrived and could not be taken.
    pub(super) fn failed_to_receive(&self) {
        add(&self.received_failures, 1);
    }

    pub(super) fn disconnected(&self) {
        add(&self.disconnected, 1);
    }

    /// Returns the counters of the peer `id`, which is reachable since `active_since`, if it is.
    pub(super) fn report(&self, id: u64, active_since: Option<Instant>) -> PeerReport {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        PeerReport {
            id,
            active_since,
            sent_bytes: read(&self.sent_bytes),
            received_bytes: read(&self.received_bytes),
            sent_failures: read(&self.sent_failures),
            received_failures: read(&self.received_failures),
            disconnected: read(&self.disconnected),
        }
    }
}

fn add(counter: &AtomicU64, amount: u64) {
    // Metrics read the counters; nothing else depends on the order in which they change.
    counter.fetch_add(amount, Ordering::Relaxed);
}

/// The state of one peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerReport {
    /// The peer's member ID.
    pub id: u64,
    /// When the peer became reachable, if it is.
    pub active_since: Option<Instant>,
    /// Bytes sent to the peer.
    pub sent_bytes: u64,
    /// Bytes received from the peer.
    pub received_bytes: u64,
    /// Messages that could not be sent.
    pub sent_failures: u64,
    /// Messages that arrived and could not be taken.
    pub received_failures: u64,
    /// How often the peer became unreachable.
    pub disconnected: u64,
}

/// How long it took to hand appends to the network, as etcd's v2 API shows it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct FollowerStats {
    /// Appends that were sent.
    pub successes: u64,
    /// Appends that could not be sent.
    pub failures: u64,
    /// The last one, in milliseconds.
    pub current_ms: f64,
    /// The mean in milliseconds.
    pub average_ms: f64,
    /// The shortest in milliseconds; 2^63 before the first.
    pub minimum_ms: f64,
    /// The longest in milliseconds.
    pub maximum_ms: f64,
    average_square: f64,
}

impl Default for FollowerStats {
    fn default() -> Self {
        /// Two to the power of 63.
        const ENDLESS: f64 = 9_223_372_036_854_775_808.0;
        Self {
            successes: 0,
            failures: 0,
            current_ms: 0.0,
            average_ms: 0.0,
            minimum_ms: ENDLESS,
            maximum_ms: 0.0,
            average_square: 0.0,
        }
    }
}

impl FollowerStats {
    /// The standard deviation in milliseconds.
    pub fn deviation_ms(&self) -> f64 {
        // Rounding may leave a little less than nothing.
        (self.average_square - self.average_ms * self.average_ms).max(0.0).sqrt()
    }

    pub(super) fn sent(&mut self, took: Duration) {
        let before = self.successes as f64;
        self.successes += 1;
        let now = self.successes as f64;
        let took_ms = took.as_secs_f64() * 1000.0;
        self.current_ms = took_ms;
        self.maximum_ms = self.maximum_ms.max(took_ms);
        self.minimum_ms = self.minimum_ms.min(took_ms);
        // Two means are enough for the deviation, so no sample is kept.
        self.average_ms = (before * self.average_ms + took_ms) / now;
        self.average_square = (before * self.average_square + took_ms * took_ms) / now;
    }
}
