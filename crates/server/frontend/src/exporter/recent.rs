//! The recent history of the metrics that the console charts, served at `/metrics/recent`.
//!
//! A sample is the part of the metrics page that belongs to [`FAMILIES`], without comments. The
//! history is kept in memory only, so it starts empty after a restart.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde::Serialize;
use tokio::time::{MissedTickBehavior, interval};

use super::Exporter;
use crate::clock::now_ms;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
/// The number of samples that span ten minutes.
const SAMPLES_MAX: usize = 61;

/// The name prefixes of the recorded metrics. None has a label whose values a client chooses, which
/// bounds the size of a sample.
const FAMILIES: [&str; 20] = [
    "etcd_debugging_mvcc_keys_total",
    "etcd_debugging_mvcc_slow_watcher_total",
    "etcd_debugging_mvcc_watcher_total",
    "etcd_disk_wal_fsync_duration_seconds",
    "etcd_mvcc_db_total_size_in_bytes",
    "etcd_mvcc_put_total",
    "etcd_mvcc_range_total",
    "etcd_network_active_peers",
    "etcd_network_client_grpc_sent_bytes_total",
    "etcd_server_has_leader",
    "etcd_server_proposals_failed_total",
    "etcd_server_proposals_pending",
    "etcd_server_quota_backend_bytes",
    "etcd_server_request_duration_seconds",
    RPCS_HANDLED,
    "process_cpu_seconds_total",
    "process_resident_memory_bytes",
    "process_start_time_seconds",
    "quoin_backup_",
    "quoin_witness_",
];
/// A family with a series for every method and status code, nearly all of which stay zero.
const RPCS_HANDLED: &str = "grpc_server_handled_total";
/// The one series of [`RPCS_HANDLED`] that is recorded even if it is zero, so that the family is
/// present in every sample.
const RANGES_HANDLED: &str = r#"grpc_code="OK",grpc_method="Range","#;

/// A ring of the latest samples.
#[derive(Debug, Default)]
pub struct RecentMetrics {
    samples: Mutex<VecDeque<Arc<MetricsSample>>>,
}

#[derive(Debug, Serialize)]
struct MetricsSample {
    unix_ms: u64,
    text: Box<str>,
}

#[derive(Serialize)]
struct RecentBody<'a> {
    now_unix_ms: u64,
    samples: Vec<&'a MetricsSample>,
}

impl Exporter {
    /// Records a sample at regular intervals. Never returns.
    pub async fn record_recent(self) {
        let exporter = Arc::new(self);
        let mut ticks = interval(SAMPLE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let exporter = Arc::clone(&exporter);
            let record = move || exporter.recent.push(now_ms(), &exporter.render());
            // A failed sample only leaves a gap in the history.
            tokio::task::spawn_blocking(record).await.ok();
        }
    }
}

impl RecentMetrics {
    fn lock(&self) -> MutexGuard<'_, VecDeque<Arc<MetricsSample>>> {
        // Ignore poisoning: a panic cannot leave the ring inconsistent.
        self.samples.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn push(&self, unix_ms: u64, page: &str) {
        let text: String = page.split_inclusive('\n').filter(|line| is_recorded(line)).collect();
        let mut samples = self.lock();
        if samples.len() == SAMPLES_MAX {
            samples.pop_front();
        }
        samples.push_back(Arc::new(MetricsSample { unix_ms, text: text.into() }));
    }

    /// Renders the history as JSON, oldest sample first. The result can be a few megabytes, so this
    /// must not run on a network thread.
    pub(crate) fn json(&self) -> String {
        let samples = self.lock().clone();
        let samples = samples.iter().map(Arc::as_ref).collect();
        let body = RecentBody { now_unix_ms: now_ms(), samples };
        serde_json::to_string(&body).expect("strings and numbers serialize to JSON")
    }
}

fn is_recorded(line: &str) -> bool {
    if line.starts_with(RPCS_HANDLED) && line.ends_with(" 0\n") {
        return line.contains(RANGES_HANDLED);
    }
    FAMILIES.iter().any(|family| line.starts_with(family))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn ring_keeps_the_charted_series_of_the_latest_samples() {
        let kept = "etcd_disk_wal_fsync_duration_seconds_bucket{le=\"0.001\"} 0\n\
            grpc_server_handled_total{grpc_code=\"OK\",grpc_method=\"Put\",a=\"b\"} 10\n\
            grpc_server_handled_total{grpc_code=\"OK\",grpc_method=\"Range\",a=\"b\"} 0\n";
        let dropped = "# TYPE etcd_mvcc_put_total counter\ngo_threads 9\n\
            grpc_server_handled_total{grpc_code=\"OK\",grpc_method=\"Txn\",a=\"b\"} 0\n";
        let recent = RecentMetrics::default();
        (1..=100).for_each(|unix_ms| recent.push(unix_ms, &[dropped, kept].concat()));
        let body: Value = serde_json::from_str(&recent.json()).unwrap();
        let expected: Value = (40..=100).map(|at| json!({ "unix_ms": at, "text": kept })).collect();
        assert_eq!(body["samples"], expected);
    }
}
