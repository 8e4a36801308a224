//! Per-peer metrics for round-trip times and snapshot transfers. The peer transport keeps its own
//! traffic counters.
//!
//! Updates occur at most a few times per minute, so a mutex is sufficient.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::text::{MetricKind, MetricsPage};
use super::value::Histogram;

/// Round-trip and snapshot metrics, by peer ID.
#[derive(Debug, Default)]
pub struct PeerMetrics {
    by_id: Mutex<BTreeMap<u64, Peer>>,
}

#[derive(Debug)]
struct Peer {
    round_trip: Histogram,
    sent: SnapshotTransferStats,
    received: SnapshotTransferStats,
}

/// The snapshot transfer metrics for one peer and direction.
#[derive(Debug)]
struct SnapshotTransferStats {
    /// The start times of the transfers in flight. There are few, and they complete in this order.
    started: Vec<Instant>,
    successes: u64,
    failures: u64,
    time: Histogram,
}

/// The direction of a snapshot transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// To the peer.
    Sent,
    /// From the peer.
    Received,
}

impl Default for Peer {
    fn default() -> Self {
        let round_trip = Histogram::seconds(Duration::from_micros(100), 16);
        Self {
            round_trip,
            sent: SnapshotTransferStats::default(),
            received: SnapshotTransferStats::default(),
        }
    }
}

impl Default for SnapshotTransferStats {
    fn default() -> Self {
        let time = Histogram::seconds(Duration::from_millis(100), 10);
        Self { started: Vec::new(), successes: 0, failures: 0, time }
    }
}

impl Peer {
    fn transfers(&mut self, direction: Direction) -> &mut SnapshotTransferStats {
        match direction {
            Direction::Sent => &mut self.sent,
            Direction::Received => &mut self.received,
        }
    }
}

impl PeerMetrics {
    /// Records a smoothed round-trip time to `peer`.
    pub fn round_trip(&self, peer: u64, time: Duration) {
        self.by_id.lock().entry(peer).or_default().round_trip.observe(time);
    }

    /// Records the start of a snapshot transfer.
    pub fn snapshot_started(&self, peer: u64, direction: Direction) {
        self.by_id
            .lock()
            .entry(peer)
            .or_default()
            .transfers(direction)
            .started
            .push(Instant::now());
    }

    /// Records the completion of the oldest snapshot transfer in flight. Does nothing if there is
    /// none, because the start notification may have been lost.
    pub fn snapshot_finished(&self, peer: u64, direction: Direction, success: bool) {
        let mut peers = self.by_id.lock();
        let transfers = peers.entry(peer).or_default().transfers(direction);
        if transfers.started.is_empty() {
            return;
        }
        let started = transfers.started.remove(0);
        if success {
            transfers.successes += 1;
            transfers.time.observe(started.elapsed());
        } else {
            transfers.failures += 1;
        }
    }

    /// Writes the metrics of the `wanted` peers, each given as its ID and label text. Discards the
    /// metrics of all other peers, which have left the cluster.
    pub fn write(&self, page: &mut MetricsPage, wanted: &[(u64, String)]) {
        let mut peers = self.by_id.lock();
        peers.retain(|id, _| wanted.iter().any(|(wanted, _)| wanted == id));
        for (id, _) in wanted {
            peers.entry(*id).or_default();
        }
        let of = |id: &u64| peers.get(id).expect("every peer has an entry by now");

        let help = "Smoothed round-trip time to the peer, in seconds.";
        let name = "etcd_network_peer_round_trip_time_seconds";
        let mut family = page.family(MetricKind::Histogram, name, help);
        for (id, text) in wanted {
            family.histogram(&[("To", text)], &of(id).round_trip);
        }

        let sent = (SENT, "To", Direction::Sent);
        let received = (RECEIVED, "From", Direction::Received);
        for (names, label, direction) in [sent, received] {
            let transfers = |id: &u64| match direction {
                Direction::Sent => &of(id).sent,
                Direction::Received => &of(id).received,
            };

            for ((kind, count), (name, help)) in COUNTS.into_iter().zip(names) {
                let mut family = page.family(kind, name, help);
                for (id, text) in wanted {
                    family.sample(&[(label, text)], count(transfers(id)));
                }
            }

            let (name, help) = names[3];
            let mut family = page.family(MetricKind::Histogram, name, help);
            for (id, text) in wanted {
                family.histogram(&[(label, text)], &transfers(id).time);
            }
        }
    }
}

/// A metric type and the accessor for its value. `COUNTS` is in the same order as `SENT` and
/// `RECEIVED`.
type SnapshotMetric = (MetricKind, fn(&SnapshotTransferStats) -> f64);
const COUNTS: [SnapshotMetric; 3] = [
    (MetricKind::Counter, |it| it.successes as f64),
    (MetricKind::Counter, |it| it.failures as f64),
    (MetricKind::Gauge, |it| it.started.len() as f64),
];

const SENT: [(&str, &str); 4] = [
    ("etcd_network_snapshot_send_success", "Total number of snapshots sent to the peer."),
    ("etcd_network_snapshot_send_failures", "Total number of failed snapshot sends."),
    ("etcd_network_snapshot_send_inflights_total", "Number of snapshot sends in flight."),
    ("etcd_network_snapshot_send_total_duration_seconds", "Latency of snapshot sends, in seconds."),
];
const RECEIVED: [(&str, &str); 4] = [
    ("etcd_network_snapshot_receive_success", "Total number of snapshots received from the peer."),
    ("etcd_network_snapshot_receive_failures", "Total number of failed snapshot receives."),
    ("etcd_network_snapshot_receive_inflights_total", "Number of snapshot receives in flight."),
    (
        "etcd_network_snapshot_receive_total_duration_seconds",
        "Latency of snapshot receives, in seconds.",
    ),
];

#[cfg(test)]
mod tests {
    use super::*;

    fn page(metrics: &PeerMetrics, wanted: &[u64]) -> String {
        let mut page = MetricsPage::default();
        let wanted: Vec<_> = wanted.iter().map(|id| (*id, id.to_string())).collect();
        metrics.write(&mut page, &wanted);
        page.finish()
    }

    #[test]
    fn snapshot_is_in_flight_until_it_completes() {
        let metrics = PeerMetrics::default();
        metrics.snapshot_started(7, Direction::Sent);
        let inflight = "etcd_network_snapshot_send_inflights_total{To=\"7\"}";
        assert!(page(&metrics, &[7]).contains(&format!("{inflight} 1\n")));
        metrics.snapshot_finished(7, Direction::Sent, true);
        // A completion without a matching start is ignored.
        metrics.snapshot_finished(7, Direction::Sent, false);
        let page = page(&metrics, &[7]);
        assert!(page.contains(&format!("{inflight} 0\n")), "{page}");
        assert!(page.contains("etcd_network_snapshot_send_success{To=\"7\"} 1\n"), "{page}");
        assert!(page.contains("etcd_network_snapshot_send_failures{To=\"7\"} 0\n"), "{page}");
    }

    #[test]
    fn metrics_of_removed_peers_are_dropped() {
        let metrics = PeerMetrics::default();
        metrics.round_trip(7, Duration::from_millis(1));
        assert!(!page(&metrics, &[8]).contains("\"7\""));
        assert!(page(&metrics, &[7]).contains("_count{To=\"7\"} 0\n"));
    }
}
