//! Traffic counters and latency statistics for one peer.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Per-peer counters, exported as the metrics of the same names.
#[derive(Debug, Default)]
pub(super) struct PeerTraffic {
    sent_bytes: AtomicU64,
    received_bytes: AtomicU64,
    sent_failures: AtomicU64,
    received_failures: AtomicU64,
    disconnected: AtomicU64,
}

impl PeerTraffic {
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

    /// Counts a received message that the member did not accept.
    pub(super) fn failed_to_receive(&self) {
        add(&self.received_failures, 1);
    }

    pub(super) fn disconnected(&self) {
        add(&self.disconnected, 1);
    }

    /// Returns the current counter values as the report for peer `id`.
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
    // Relaxed ordering is enough, because only metrics read the counters.
    counter.fetch_add(amount, Ordering::Relaxed);
}

/// The connection status and traffic counters of one peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerReport {
    /// The peer's member ID.
    pub id: u64,
    /// When the peer became reachable, or `None` if it is unreachable.
    pub active_since: Option<Instant>,
    /// Bytes sent to the peer.
    pub sent_bytes: u64,
    /// Bytes received from the peer.
    pub received_bytes: u64,
    /// Number of messages that could not be sent.
    pub sent_failures: u64,
    /// Number of received messages that the member did not accept.
    pub received_failures: u64,
    /// Number of times the peer became unreachable.
    pub disconnected: u64,
}

/// Send latency statistics of the appends to one follower, as etcd's v2 stats API reports them.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct FollowerStats {
    /// Number of appends sent.
    pub successes: u64,
    /// Number of appends that could not be sent.
    pub failures: u64,
    /// The latest latency, in milliseconds.
    pub current_ms: f64,
    /// The mean latency, in milliseconds.
    pub average_ms: f64,
    /// The minimum latency, in milliseconds. 2^63 before the first sample.
    pub minimum_ms: f64,
    /// The maximum latency, in milliseconds.
    pub maximum_ms: f64,
    average_square: f64,
}

impl Default for FollowerStats {
    fn default() -> Self {
        /// 2^63, the minimum before the first sample.
        const INITIAL_MINIMUM: f64 = 9_223_372_036_854_775_808.0;
        Self {
            successes: 0,
            failures: 0,
            current_ms: 0.0,
            average_ms: 0.0,
            minimum_ms: INITIAL_MINIMUM,
            maximum_ms: 0.0,
            average_square: 0.0,
        }
    }
}

impl FollowerStats {
    /// Returns the standard deviation of the latency, in milliseconds.
    pub fn deviation_ms(&self) -> f64 {
        // Rounding can make the variance slightly negative.
        (self.average_square - self.average_ms * self.average_ms).max(0.0).sqrt()
    }

    /// Records an append that took `took` to send.
    pub(super) fn sent(&mut self, took: Duration) {
        let old_count = self.successes as f64;
        self.successes += 1;
        let new_count = self.successes as f64;

        let took_ms = took.as_secs_f64() * 1000.0;
        self.current_ms = took_ms;
        self.maximum_ms = self.maximum_ms.max(took_ms);
        self.minimum_ms = self.minimum_ms.min(took_ms);

        // The mean and the mean square determine the deviation, so no samples are stored.
        self.average_ms = (old_count * self.average_ms + took_ms) / new_count;
        self.average_square = (old_count * self.average_square + took_ms * took_ms) / new_count;
    }
}
