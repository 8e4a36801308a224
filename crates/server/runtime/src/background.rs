//! Work in the background, which leaves the disk and the processor to requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use quoin_metrics::Metrics;

/// Bytes per microsecond that a background job writes: 96 MB/s. Where more waits than makes it due,
/// it is as many times faster.
const BACKGROUND_BYTES_PER_US: u64 = 96;
/// The priority of a background job, which on Linux is that of its thread.
const BACKGROUND_NICE: i32 = 10;

/// Keeps a background job from taking the disk and the processor away from requests.
pub(crate) struct Pace {
    /// When the next bytes may be written.
    next: Instant,
    /// When the job went on after the last pause.
    resumed: Instant,
    metrics: Arc<Metrics>,
    /// How often what makes the job due is waiting.
    backlog_factor: Arc<AtomicU64>,
}

impl Pace {
    pub(crate) fn begin(metrics: Arc<Metrics>, backlog_factor: Arc<AtomicU64>) -> Self {
        let now = Instant::now();
        Self { next: now, resumed: now, metrics, backlog_factor }
    }

    /// Waits after some bytes. Time that the job spent otherwise is not made up for.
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

/// Lets threads that answer requests go before this one. If that is not granted, its job is done
/// all the same.
pub(crate) fn yield_to_requests() {
    rustix::process::setpriority_process(None, BACKGROUND_NICE).ok();
}
