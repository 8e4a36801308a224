//! Families of etcd for work that is not done here. They stay at zero.
//!
//! A panel or an alert that names a family which is not there shows "no data", or an error, and its
//! reader cannot tell that from a broken server. Zero is what an etcd shows that does not do such
//! work either.
//!
//! Not here: families that have a value (`process`, and the server's exporter).

use std::time::Duration;

use super::text::{Kind, Page};
use super::value::Histogram;

/// Steps that etcd takes to write its database and snapshots, and to serve watch streams.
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
const BACKEND: &str = "Always empty: there is no such step. See etcd_disk_backend_commit.";
const SEND_LOOP: &str = "Always empty: there is no such loop. See quoin_watch_queued_bytes.";
const SNAP: &str = "Always empty: no such file is written. See etcd_disk_wal_fsync.";

/// Gauges and counters of the same kind.
const NUMBERS: &[(Kind, &str, &str)] = &[
    (Kind::Counter, "etcd_debugging_store_watch_requests_total", V2_WATCHERS),
    (Kind::Gauge, "etcd_debugging_store_watchers", V2_WATCHERS),
    (Kind::Gauge, "etcd_mvcc_db_open_read_transactions", "Always 0: readers hold no transaction."),
    (Kind::Gauge, "etcd_grpc_proxy_cache_hits_total", PROXY),
    (Kind::Gauge, "etcd_grpc_proxy_cache_keys_total", PROXY),
    (Kind::Gauge, "etcd_grpc_proxy_cache_misses_total", PROXY),
    (Kind::Counter, "etcd_grpc_proxy_events_coalescing_total", PROXY),
    (Kind::Gauge, "etcd_grpc_proxy_watchers_coalescing_total", PROXY),
    (Kind::Gauge, "go_gc_gogc_percent", COLLECTOR),
    (Kind::Gauge, "go_gc_gomemlimit_bytes", COLLECTOR),
    (Kind::Counter, "go_memstats_alloc_bytes_total", NOT_COUNTED),
    (Kind::Gauge, "go_memstats_buck_hash_sys_bytes", COLLECTOR),
    (Kind::Counter, "go_memstats_frees_total", NOT_COUNTED),
    (Kind::Gauge, "go_memstats_gc_sys_bytes", COLLECTOR),
    (Kind::Gauge, "go_memstats_heap_idle_bytes", COLLECTOR),
    (Kind::Gauge, "go_memstats_heap_objects", NOT_COUNTED),
    (Kind::Gauge, "go_memstats_heap_released_bytes", COLLECTOR),
    (Kind::Gauge, "go_memstats_last_gc_time_seconds", COLLECTOR),
    (Kind::Counter, "go_memstats_mallocs_total", NOT_COUNTED),
    (Kind::Gauge, "go_memstats_mcache_inuse_bytes", COLLECTOR),
    (Kind::Gauge, "go_memstats_mcache_sys_bytes", COLLECTOR),
    (Kind::Gauge, "go_memstats_mspan_inuse_bytes", COLLECTOR),
    (Kind::Gauge, "go_memstats_mspan_sys_bytes", COLLECTOR),
    (Kind::Gauge, "go_memstats_next_gc_bytes", COLLECTOR),
    (Kind::Gauge, "go_memstats_other_sys_bytes", COLLECTOR),
    (Kind::Gauge, "go_memstats_stack_inuse_bytes", COLLECTOR),
    (Kind::Gauge, "go_memstats_stack_sys_bytes", COLLECTOR),
];
const V2_WATCHERS: &str = "Always 0: /v2/stats/store has the watchers of the v2 API.";
const PROXY: &str = "Always 0: this process is no proxy.";
const COLLECTOR: &str = "Always 0: there is no garbage collector.";
const NOT_COUNTED: &str = "Always 0: allocations are not counted.";

/// Writes the families.
pub fn write(page: &mut Page) {
    for (name, help) in SECONDS {
        page.histogram(name, &Histogram::seconds(Duration::from_millis(1), 14), help);
    }
    for (name, first, bounds) in [
        ("etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds", 1000, 13),
        ("etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds", 500, 14),
    ] {
        let empty = Histogram::milliseconds(Duration::from_micros(first), bounds);
        page.histogram(name, &empty, "Always empty: nothing pauses for a compaction.");
    }
    for (kind, name, help) in NUMBERS {
        page.family(*kind, name, help).sample(&[], 0.0);
    }
    page.family(Kind::Summary, "go_gc_duration_seconds", COLLECTOR).empty_summary();
}
