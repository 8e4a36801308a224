//! Prometheus metrics of a running backup.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use quoin_metrics::MetricsPage;

/// Backup progress metrics. Timestamps are 0 until the object store has been reached.
#[derive(Debug, Default)]
pub struct BackupMetrics {
    /// Whether test restores are enabled.
    pub(crate) verifies: bool,
    /// Whether pruning is enabled, that is, the retention period is not zero.
    pub(crate) prunes: bool,
    pub(crate) pruned_ms: AtomicU64,
    pub(crate) snapshot_ms: AtomicU64,
    pub(crate) shipped_ms: AtomicU64,
    pub(crate) verified_ms: AtomicU64,
    pub(crate) shipped_revision: AtomicI64,
    pub(crate) failures: AtomicU64,
    pub(crate) gaps: AtomicU64,
    pub(crate) uploaded_bytes: AtomicU64,
}

impl BackupMetrics {
    /// Returns the Unix time in milliseconds up to which all acknowledged writes are backed up.
    pub fn shipped_ms(&self) -> u64 {
        self.shipped_ms.load(Ordering::Relaxed)
    }

    /// Appends the metrics to a Prometheus page.
    pub fn write(&self, page: &mut MetricsPage) {
        let count = |value: &AtomicU64| value.load(Ordering::Relaxed);
        let seconds = |value: &AtomicU64| count(value) as f64 / 1000.0;

        page.gauge(
            "quoin_backup_last_snapshot_timestamp_seconds",
            seconds(&self.snapshot_ms),
            "Unix time at which the newest snapshot in the backup store was taken.",
        );
        page.gauge(
            "quoin_backup_last_shipped_timestamp_seconds",
            seconds(&self.shipped_ms),
            "Unix time up to which all acknowledged writes are in the backup store.",
        );
        if self.verifies {
            page.gauge(
                "quoin_backup_last_verified_timestamp_seconds",
                seconds(&self.verified_ms),
                "Unix time of the last successful test restore from the backup store.",
            );
        }
        if self.prunes {
            page.gauge(
                "quoin_backup_last_pruned_timestamp_seconds",
                seconds(&self.pruned_ms),
                "Unix time of the last successful pruning run, even if it deleted nothing.",
            );
        }
        page.gauge(
            "quoin_backup_shipped_revision",
            self.shipped_revision.load(Ordering::Relaxed) as f64,
            "The newest revision that can be restored from the backup store.",
        );

        page.counter(
            "quoin_backup_failures_total",
            count(&self.failures),
            "Total number of failed attempts to ship the log, take a snapshot, verify or prune.",
        );
        page.counter(
            "quoin_backup_gaps_total",
            count(&self.gaps),
            "Total number of times a timeline could not be continued or a test restore \
             found corruption.",
        );
        page.counter(
            "quoin_backup_uploaded_bytes_total",
            count(&self.uploaded_bytes),
            "Total bytes of snapshots and log batches uploaded to the backup store.",
        );
    }

    /// Renders the metrics as a standalone Prometheus page.
    pub fn page(&self) -> String {
        let mut page = MetricsPage::default();
        self.write(&mut page);
        page.finish()
    }
}
