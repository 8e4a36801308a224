//! The `etcd_mvcc_*` and `etcd_debugging_*` metrics for keys, revisions, watchers and leases.

use std::sync::atomic::Ordering;

use quoin_metrics::MetricsPage;
use quoin_runtime::store_bytes;
use quoin_store::WatchStats;

use super::{Exporter, ScrapeSample};

impl Exporter {
    pub(super) fn write_store(&self, page: &mut MetricsPage, sample: &ScrapeSample) {
        let view = &sample.view;
        let metrics = &self.member.metrics.store;
        let bytes = store_bytes(view) as f64;
        let help = "The database size, as reported in this member's status.";
        page.gauge("etcd_mvcc_db_total_size_in_bytes", bytes, help);
        let help =
            "The database size in use; equal to the total, as space is reclaimed automatically.";
        page.gauge("etcd_mvcc_db_total_size_in_use_in_bytes", bytes, help);
        let help = "The total size of the keys and values put since this process started.";
        let put_bytes = metrics.put_bytes.load() as f64;
        page.gauge("etcd_debugging_mvcc_total_put_size_in_bytes", put_bytes, help);

        for (name, counter, help) in [
            ("etcd_mvcc_put_total", &metrics.puts, "The total number of puts."),
            ("etcd_mvcc_delete_total", &metrics.deletes, "The total number of deletes."),
            (
                "etcd_mvcc_range_total",
                &metrics.ranges,
                "The total number of ranges, comparisons and reads of previous values.",
            ),
            ("etcd_mvcc_txn_total", &metrics.txns, "The total number of multi-operation requests."),
            (
                "etcd_debugging_mvcc_db_compaction_keys_total",
                &metrics.collected,
                "The total number of records removed by compactions.",
            ),
        ] {
            page.counter(name, counter.load(), help);
        }

        let expired = view.v2().stats().expire_count;
        let help = "The total number of expired v2 keys.";
        page.counter("etcd_debugging_store_expires_total", expired, help);
        page.gauge(
            "etcd_debugging_mvcc_keys_total",
            view.keys() as f64,
            "The number of live keys.",
        );

        let revision = view.revision() as f64;
        page.gauge("etcd_debugging_mvcc_current_revision", revision, "The current revision.");
        let help = "The revision of the last compaction.";
        page.gauge("etcd_debugging_mvcc_compact_revision", view.compact_revision() as f64, help);

        let help = "The Unix time of the last compaction, in seconds.";
        let last = metrics.compacted_at_s.load(Ordering::Relaxed) as f64;
        page.gauge("etcd_debugging_mvcc_db_compaction_last", last, help);
        let help = "The duration of a compaction, including its background work.";
        let name = "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds";
        page.histogram(name, &metrics.compaction, help);

        let help = "The latency of hashing all keys.";
        page.histogram("etcd_mvcc_hash_duration_seconds", &metrics.hash, help);
        let help = "The latency of hashing the keys up to a revision.";
        page.histogram("etcd_mvcc_hash_rev_duration_seconds", &metrics.hash_revision, help);
    }

    pub(super) fn write_watch(&self, page: &mut MetricsPage, watch: &WatchStats) {
        let help = "The number of watch streams.";
        page.gauge("etcd_debugging_mvcc_watch_stream_total", watch.streams as f64, help);
        page.gauge("etcd_debugging_mvcc_watcher_total", watch.watchers as f64, "Watchers.");
        let help = "The number of unsynced watchers.";
        page.gauge("etcd_debugging_mvcc_slow_watcher_total", watch.lagging as f64, help);
        let help = "The total number of events sent to watchers.";
        page.counter("etcd_debugging_mvcc_events_total", watch.taken_events, help);
        let help = "The number of events queued for clients.";
        page.gauge("etcd_debugging_mvcc_pending_events_total", watch.queued_events as f64, help);
    }

    pub(super) fn write_leases(&self, page: &mut MetricsPage) {
        let metrics = &self.member.metrics.store;
        for (name, counter, help) in [
            (
                "etcd_debugging_lease_granted_total",
                &metrics.leases_granted,
                "The total number of granted leases.",
            ),
            (
                "etcd_debugging_lease_revoked_total",
                &metrics.leases_revoked,
                "The total number of revoked leases, including expired ones.",
            ),
            (
                "etcd_debugging_lease_renewed_total",
                &metrics.leases_renewed,
                "The total number of lease renewals served by this member as the leader.",
            ),
            (
                "etcd_debugging_server_lease_expired_total",
                &metrics.leases_expired,
                "The total number of leases expired by this member as the leader.",
            ),
        ] {
            page.counter(name, counter.load(), help);
        }

        let help = "The TTLs of granted leases, in seconds.";
        page.histogram("etcd_debugging_lease_ttl_total", &metrics.lease_ttl, help);
    }
}
