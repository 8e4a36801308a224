//! The recent history of the metrics that the console charts, served at `/metrics/recent`.
//!
//! A sample is the part of the metrics page that belongs to [`FAMILIES`], without comments. The
//! history is kept in memory only, so it starts empty after a restart.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use quoin_cluster::wall_clock::now_ms;
use quoin_metrics::{MetricsPage, process};
use serde::{Serialize, Serializer};
use tokio::time::sleep;

use super::Exporter;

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
    "grpc_server_handled_total",
    "process_cpu_seconds_total",
    "process_resident_memory_bytes",
    "process_start_time_seconds",
    "quoin_backup_",
    "quoin_witness_",
];

/// A ring of the latest samples.
#[derive(Debug, Default)]
pub struct RecentMetrics {
    samples: Mutex<VecDeque<Arc<MetricsSample>>>,
}

#[derive(Debug, Serialize)]
struct MetricsSample {
    unix_ms: u64,
    /// The text of each family, shared with the previous sample if it is unchanged.
    #[serde(serialize_with = "concatenate")]
    text: Vec<Arc<str>>,
}

#[derive(Serialize)]
struct RecentBody<'a> {
    now_unix_ms: u64,
    samples: Vec<&'a MetricsSample>,
}

impl Exporter {
    /// Periodically samples the metrics that the web console charts. Never returns.
    pub fn record_recent(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let exporter = Arc::new(self);
            loop {
                let exporter = Arc::clone(&exporter);
                // A failed sample only leaves a gap in the history.
                tokio::task::spawn_blocking(move || exporter.record_sample()).await.ok();
                sleep(SAMPLE_INTERVAL).await;
            }
        })
    }

    /// Adds the current values of the charted metrics to the history behind `/metrics/recent`.
    fn record_sample(&self) {
        let mut page = MetricsPage::excerpt(&FAMILIES);
        self.write_console_metrics(&mut page);
        process::write_usage(&mut page);
        self.recent.push(now_ms(), page);
    }
}

impl RecentMetrics {
    /// Appends a sample, and evicts the oldest if the ring is full. To save memory, an unchanged
    /// metric family shares its text with the previous sample.
    fn push(&self, unix_ms: u64, page: MetricsPage) {
        let mut samples = self.samples.lock();
        let previous = samples.back().map_or(&[][..], |sample| &sample.text);
        let share = |family: String| {
            let unchanged = previous.iter().find(|it| ***it == family).cloned();
            unchanged.unwrap_or_else(|| family.into())
        };
        let text = page.into_families().into_iter().map(share).collect();

        if samples.len() == SAMPLES_MAX {
            samples.pop_front();
        }
        samples.push_back(Arc::new(MetricsSample { unix_ms, text }));
    }

    /// Renders the history as JSON, oldest sample first. The result can be a few megabytes, so this
    /// must not run on a network thread.
    pub(crate) fn json(&self) -> String {
        let samples = self.samples.lock().clone();
        let samples = samples.iter().map(Arc::as_ref).collect();
        let body = RecentBody { now_unix_ms: now_ms(), samples };
        serde_json::to_string(&body).expect("strings and numbers serialize to JSON")
    }
}

fn concatenate<S: Serializer>(families: &[Arc<str>], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&families.concat())
}

#[cfg(test)]
mod tests {
    use quoin_api::rpc::Rpc;
    use quoin_metrics::{Histogram, Metrics};
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn ring_keeps_the_charted_series_of_the_latest_samples() {
        let rpcs = Metrics::new(false).rpcs;
        (0..10).for_each(|_| rpcs.end(rpcs.begin(Rpc::Put, 0), 0));
        let syncs = Histogram::seconds_at(&[1]);

        let recent = RecentMetrics::default();
        for unix_ms in 1..=100 {
            let mut page = MetricsPage::excerpt(&FAMILIES);
            page.gauge("go_threads", 9.0, "Omitted.");
            page.counter("etcd_mvcc_put_total", unix_ms / 2, "Kept.");
            page.histogram("etcd_disk_wal_fsync_duration_seconds", &syncs, "Kept.");
            rpcs.write(&mut page);
            recent.push(unix_ms, page);
        }

        let kept = |unix_ms: u64| {
            format!(
                "etcd_disk_wal_fsync_duration_seconds_bucket{{le=\"0.001\"}} 0\n\
                 etcd_disk_wal_fsync_duration_seconds_bucket{{le=\"+Inf\"}} 0\n\
                 etcd_disk_wal_fsync_duration_seconds_sum 0\n\
                 etcd_disk_wal_fsync_duration_seconds_count 0\n\
                 etcd_mvcc_put_total {}\netcd_network_client_grpc_sent_bytes_total 0\n\
                 grpc_server_handled_total{{grpc_code=\"OK\",grpc_method=\"Put\",\
                 grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"}} 10\n\
                 grpc_server_handled_total{{grpc_code=\"OK\",grpc_method=\"Range\",\
                 grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"}} 0\n",
                unix_ms / 2
            )
        };
        let body: Value = serde_json::from_str(&recent.json()).unwrap();
        let expected: Value =
            (40..=100).map(|at| json!({ "unix_ms": at, "text": kept(at) })).collect();
        assert_eq!(body["samples"], expected);
    }
}
