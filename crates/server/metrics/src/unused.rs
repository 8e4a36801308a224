//! etcd metrics that do not apply to quoin. They are exported with a value of zero.
//!
//! A dashboard or alert that refers to a missing metric shows "no data" or an error, which looks
//! like a broken server. An etcd that does none of this work also reports zero.

use std::time::Duration;

use super::text::{MetricKind, MetricsPage};
use super::value::Histogram;

/// Latency histograms for etcd's internal steps in backend commits, snapshot saves and the watch
/// send loop.
const SECONDS: &[(&str, &str)] = &[
    ("etcd_debugging_disk_backend_commit_rebalance_duration_seconds", BACKEND),
    ("etcd_debugging_disk_backend_commit_spill_duration_seconds", BACKEND),
    ("etcd_debugging_disk_backend_commit_write_duration_seconds", BACKEND),
    ("etcd_debugging_server_watch_send_loop_control_stream_duration_seconds", SEND_LOOP),
    ("etcd_debugging_server_watch_send_loop_progress_duration_seconds", SEND_LOOP),
    ("etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds", SEND_LOOP),
    ("etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds", SEND_LOOP),
    ("etcd_debugging_snap_save_marshalling_duration_seconds", SNAP),
    ("etcd_debugging_snap_save_total_duration_seconds", SNAP),
    ("etcd_snap_db_fsync_duration_seconds", SNAP),
    ("etcd_snap_fsync_duration_seconds", SNAP),
];
const BACKEND: &str = "Always empty: quoin has no bbolt commit phases. See \
    etcd_disk_backend_commit_duration_seconds.";
const SEND_LOOP: &str = "Always empty: quoin has no watch send loop. See quoin_watch_queued_bytes.";
const SNAP: &str = "Always empty: quoin does not time this snapshot step. See \
    etcd_disk_wal_fsync_duration_seconds.";

/// Gauges and counters that do not apply to quoin.
const NUMBERS: &[(MetricKind, &str, &str)] = &[
    (MetricKind::Counter, "etcd_debugging_store_watch_requests_total", V2_WATCHERS),
    (MetricKind::Gauge, "etcd_debugging_store_watchers", V2_WATCHERS),
    (
        MetricKind::Gauge,
        "etcd_mvcc_db_open_read_transactions",
        "Always 0: reads do not open transactions.",
    ),
    (MetricKind::Gauge, "etcd_grpc_proxy_cache_hits_total", PROXY),
    (MetricKind::Gauge, "etcd_grpc_proxy_cache_keys_total", PROXY),
    (MetricKind::Gauge, "etcd_grpc_proxy_cache_misses_total", PROXY),
    (MetricKind::Counter, "etcd_grpc_proxy_events_coalescing_total", PROXY),
    (MetricKind::Gauge, "etcd_grpc_proxy_watchers_coalescing_total", PROXY),
    (MetricKind::Gauge, "go_gc_gogc_percent", COLLECTOR),
    (MetricKind::Gauge, "go_gc_gomemlimit_bytes", COLLECTOR),
    (MetricKind::Counter, "go_memstats_alloc_bytes_total", NOT_COUNTED),
    (MetricKind::Gauge, "go_memstats_buck_hash_sys_bytes", COLLECTOR),
    (MetricKind::Counter, "go_memstats_frees_total", NOT_COUNTED),
    (MetricKind::Gauge, "go_memstats_gc_sys_bytes", COLLECTOR),
    (MetricKind::Gauge, "go_memstats_heap_idle_bytes", COLLECTOR),
    (MetricKind::Gauge, "go_memstats_heap_objects", NOT_COUNTED),
    (MetricKind::Gauge, "go_memstats_heap_released_bytes", COLLECTOR),
    (MetricKind::Gauge, "go_memstats_last_gc_time_seconds", COLLECTOR),
    (MetricKind::Counter, "go_memstats_mallocs_total", NOT_COUNTED),
    (MetricKind::Gauge, "go_memstats_mcache_inuse_bytes", COLLECTOR),
    (MetricKind::Gauge, "go_memstats_mcache_sys_bytes", COLLECTOR),
    (MetricKind::Gauge, "go_memstats_mspan_inuse_bytes", COLLECTOR),
    (MetricKind::Gauge, "go_memstats_mspan_sys_bytes", COLLECTOR),
    (MetricKind::Gauge, "go_memstats_next_gc_bytes", COLLECTOR),
    (MetricKind::Gauge, "go_memstats_other_sys_bytes", COLLECTOR),
    (MetricKind::Gauge, "go_memstats_stack_inuse_bytes", COLLECTOR),
    (MetricKind::Gauge, "go_memstats_stack_sys_bytes", COLLECTOR),
];
const V2_WATCHERS: &str = "Always 0: see /v2/stats/store for v2 watcher statistics.";
const PROXY: &str = "Always 0: this process is not a gRPC proxy.";
const COLLECTOR: &str = "Always 0: quoin has no garbage collector.";
const NOT_COUNTED: &str = "Always 0: quoin does not count allocations.";

/// Writes the always-zero metrics to the page.
pub fn write(page: &mut MetricsPage) {
    for (name, help) in SECONDS {
        page.histogram(name, &Histogram::seconds(Duration::from_millis(1), 14), help);
    }
    for (name, first, bounds) in [
        ("etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds", 1000, 13),
        ("etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds", 500, 14),
    ] {
        let empty = Histogram::milliseconds(Duration::from_micros(first), bounds);
        page.histogram(name, &empty, "Always empty: compaction does not pause requests.");
    }
    for (kind, name, help) in NUMBERS {
        page.family(*kind, name, help).sample(&[], 0.0);
    }
    page.family(MetricKind::Summary, "go_gc_duration_seconds", COLLECTOR).empty_summary();
}
