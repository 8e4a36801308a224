//! The metrics of a running backup.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use quoin_metrics::Page;

/// How far a backup is. Times are 0 until the store has been reached.
#[derive(Debug, Default)]
pub struct Metrics {
    /// Whether there are test restores.
    pub(crate) verifies: bool,
    /// Whether the retention time is limited.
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

impl Metrics {
    /// Adds them to a page for Prometheus.
    pub fn write(&self, page: &mut Page) {
        let count = |value: &AtomicU64| value.load(Ordering::Relaxed);
        let seconds = |value: &AtomicU64| count(value) as f64 / 1000.0;
        page.gauge(
            "quoin_backup_last_snapshot_timestamp_seconds",
            seconds(&self.snapshot_ms),
            "When the newest snapshot in the backup store was taken.",
        );
        page.gauge(
            "quoin_backup_last_shipped_timestamp_seconds",
            seconds(&self.shipped_ms),
            "Every write that was acknowledged before this time is in the backup store.",
        );
        if self.verifies {
            page.gauge(
                "quoin_backup_last_verified_timestamp_seconds",
                seconds(&self.verified_ms),
                "When a test restore from the backup store last succeeded.",
            );
        }
        if self.prunes {
            page.gauge(
                "quoin_backup_last_pruned_timestamp_seconds",
                seconds(&self.pruned_ms),
                "When pruning last succeeded, even if it found nothing to delete.",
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
            "Failed attempts to ship the log, take a snapshot, verify or prune.",
        );
        page.counter(
            "quoin_backup_gaps_total",
            count(&self.gaps),
            "How often a timeline could not be continued, or a test restore found damage.",
        );
        page.counter(
            "quoin_backup_uploaded_bytes_total",
            count(&self.uploaded_bytes),
            "Bytes of snapshots and log that were written to the backup store.",
        );
    }

    /// The same as a page of their own.
    pub fn page(&self) -> String {
        let mut page = Page::default();
        self.write(&mut page);
        page.finish()
    }
}
