//! The warnings that can be true of a healthy cluster, after a fault, under load or on a busy
//! machine.

use crate::metrics::Page;

/// The number of leader changes that etcd's alert reports.
const LEADER_CHANGES_MIN: f64 = 4.0;

/// The number of writes that a hot prefix gets in one second. The workloads use few prefixes.
const HOT_WRITES_MIN: f64 = 100.0;

const SLOW_REQUESTS: [&str; 2] =
    ["etcd_server_slow_apply_total", "etcd_server_slow_read_indexes_total"];

/// The kind of a finding, its histogram, and the bucket of the samples that are fast enough.
const LATENCIES: [(&str, &str, &str); 2] = [
    ("slow-disk", "etcd_disk_wal_fsync_duration_seconds", "0.064"),
    ("slow-network", "etcd_network_peer_round_trip_time_seconds", "0.0512"),
];

/// Returns the kinds of findings for which a member's metrics have evidence.
pub(super) fn kinds(page: &Page) -> Vec<&'static str> {
    let sum = |name: &str, labels: &[(&str, &str)]| page.values(name, labels).iter().sum::<f64>();

    let mut kinds = Vec::new();
    if sum("etcd_server_leader_changes_seen_total", &[]) >= LEADER_CHANGES_MIN {
        kinds.push("leader-changes");
    }
    if sum("etcd_mvcc_put_total", &[]) + sum("etcd_mvcc_delete_total", &[]) >= HOT_WRITES_MIN {
        kinds.push("hot-prefix");
    }
    if SLOW_REQUESTS.iter().any(|counter| sum(counter, &[]) > 0.0) {
        kinds.push("slow-requests");
    }
    for (kind, histogram, bound) in LATENCIES {
        let fast = sum(&format!("{histogram}_bucket"), &[("le", bound)]);
        if fast < sum(&format!("{histogram}_count"), &[]) {
            kinds.push(kind);
        }
    }
    kinds
}
