//! The `etcd_disk_*` and `etcd_snap_*` metrics: the WAL, checkpoints and snapshots.

use std::sync::atomic::Ordering;

use quoin_metrics::MetricsPage;

use super::Exporter;

impl Exporter {
    pub(super) fn write_disk(&self, page: &mut MetricsPage) {
        let disk = &self.member.metrics.disk;
        for (name, histogram, help) in [
            ("etcd_disk_wal_fsync_duration_seconds", &disk.log_sync, "The latency of WAL syncs."),
            (
                "etcd_disk_wal_write_duration_seconds",
                &disk.log_write,
                "The latency of writing a batch to the WAL, excluding the sync.",
            ),
            (
                "etcd_disk_backend_commit_duration_seconds",
                &disk.commit,
                "The latency of writing one checkpoint or segment block.",
            ),
            (
                "etcd_disk_backend_snapshot_duration_seconds",
                &disk.backup,
                "The duration of sending a database snapshot to a client or peer.",
            ),
            (
                "etcd_disk_backend_defrag_duration_seconds",
                &disk.defragment,
                "The latency of defragmentations.",
            ),
            (
                "etcd_snap_db_save_total_duration_seconds",
                &disk.received_save,
                "The duration of saving and verifying a snapshot received from the leader.",
            ),
        ] {
            page.histogram(name, histogram, help);
        }

        let help = "The total number of record bytes written to the WAL.";
        let bytes = disk.log_bytes.load(Ordering::Relaxed) as f64;
        page.gauge("etcd_disk_wal_write_bytes_total", bytes, help);
        let help = "The number of defragment requests in flight.";
        page.gauge("etcd_disk_defrag_inflight", disk.defragmenting.load() as f64, help);
    }
}
