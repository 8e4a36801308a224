//! Throttles background jobs so that they leave disk bandwidth and CPU time to requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use quoin_metrics::Metrics;

/// Base write rate of a background job: 96 MB/s. The rate is multiplied by the backlog factor.
const BACKGROUND_BYTES_PER_US: u64 = 96;
/// The nice value of background threads. On Linux it applies per thread.
const BACKGROUND_NICE: i32 = 10;

/// Limits the write rate of a background job.
pub(crate) struct BackgroundThrottle {
    /// The earliest time for the next write.
    next: Instant,
    /// The time at which the job resumed after its last sleep.
    resumed: Instant,
    metrics: Arc<Metrics>,
    /// The checkpoint backlog as a multiple of the size that triggers a checkpoint.
    backlog_factor: Arc<AtomicU64>,
}

impl BackgroundThrottle {
    pub(crate) fn new(metrics: Arc<Metrics>, backlog_factor: Arc<AtomicU64>) -> Self {
        let now = Instant::now();
        Self { next: now, resumed: now, metrics, backlog_factor }
    }

    /// Records `bytes` written and sleeps to keep to the rate. Idle time earns no credit.
    pub(crate) fn wrote(&mut self, bytes: usize) {
        let now = Instant::now();
        self.metrics.disk.commit.observe(now - self.resumed);
        self.metrics.disk.background_bytes.add(bytes as u64);
        let factor = self.backlog_factor.load(Ordering::Relaxed).max(1);
        let bytes_per_us = BACKGROUND_BYTES_PER_US.saturating_mul(factor);
        let time = Duration::from_micros(bytes as u64 / bytes_per_us);
        thread::sleep(self.next.saturating_duration_since(now));
        self.next = self.next.max(now) + time;
        self.resumed = Instant::now();
    }
}

/// Lowers the calling thread's priority below that of request threads. Best effort.
pub(crate) fn yield_to_requests() {
    rustix::process::setpriority_process(None, BACKGROUND_NICE).ok();
}
