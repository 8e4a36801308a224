//! The queue of unwritten audit lines: a single buffer that all threads append to.
//!
//! The mutex determines the order of the lines. It is held only to read the clock and copy one
//! line.
//!
//! The serving thread formats each line. Per-thread buffers would need merging, formatting on the
//! writer's thread would keep values in memory, and the logger makes a system call per line.

use std::fmt::NumBuffer;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::{Condvar, Mutex};
use time::OffsetDateTime;
use time::macros::format_description;

/// Maximum size of the queue. The batch that the writer is writing can be equally large.
pub(crate) const QUEUED_BYTES_MAX: usize = 32 << 20;
/// Queue size that wakes the writer early, while the data is still in the CPU cache.
pub(crate) const BATCH_BYTES: usize = 256 << 10;
/// Flush interval when no batch fills up. A `kill -9` can lose this much of the log.
const WRITE_INTERVAL: Duration = Duration::from_millis(100);

/// Counters of audit records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecordCounts {
    /// Total number of records, including lost records.
    pub records: u64,
    /// Records lost because the queue was full or the write failed.
    pub lost: u64,
}

/// Buffer of unwritten lines. Cache-line aligned to avoid false sharing between the mutex and the
/// read-only data that every request accesses.
#[derive(Debug, Default)]
#[repr(align(64))]
pub(crate) struct AuditQueue {
    state: Mutex<AuditQueueState>,
    flush_due: Condvar,
}

#[derive(Debug, Default)]
struct AuditQueueState {
    lines: Vec<u8>,
    /// Number of records dropped since `lines` filled up.
    dropped: u64,
    counts: RecordCounts,
    timestamps: Timestamps,
    is_closed: bool,
}

impl AuditQueue {
    /// Appends a line made of the current timestamp and `fields`. Drops it if the queue is full.
    pub(crate) fn push(&self, fields: &[u8]) {
        let mut state = self.state.lock();
        let AuditQueueState { lines, dropped, counts, timestamps, .. } = &mut *state;
        counts.records += 1;
        let before = lines.len();
        if before >= QUEUED_BYTES_MAX {
            *dropped += 1;
            counts.lost += 1;
            return;
        }
        timestamps.begin_line(lines, SystemTime::now());
        lines.extend_from_slice(fields);
        let fills_batch = before < BATCH_BYTES && lines.len() >= BATCH_BYTES;
        drop(state);
        if fills_batch {
            self.flush_due.notify_one();
        }
    }

    /// Blocks until a batch is full or the flush interval elapses. Returns false once the queue is
    /// closed.
    pub(crate) fn wait(&self) -> bool {
        let is_early =
            |state: &mut AuditQueueState| state.lines.len() < BATCH_BYTES && !state.is_closed;
        let mut state = self.state.lock();
        self.flush_due.wait_while_for(&mut state, is_early, WRITE_INTERVAL);
        !state.is_closed
    }

    /// Swaps the queued lines with `empty`. Returns the number of records dropped after those
    /// lines.
    pub(crate) fn take(&self, empty: &mut Vec<u8>) -> u64 {
        let mut state = self.state.lock();
        std::mem::swap(&mut state.lines, empty);
        std::mem::take(&mut state.dropped)
    }

    /// Counts dequeued records as lost after a failed write.
    pub(crate) fn count_lost(&self, records: u64) {
        self.state.lock().counts.lost += records;
    }

    pub(crate) fn counts(&self) -> RecordCounts {
        self.state.lock().counts
    }

    pub(crate) fn close(&self) {
        self.state.lock().is_closed = true;
        self.flush_due.notify_one();
    }
}

/// Formats UTC timestamps. Caches the date and time, so they are formatted once per second.
#[derive(Debug, Default)]
pub(crate) struct Timestamps {
    second: Option<u64>,
    cached_prefix: String,
}

impl Timestamps {
    /// Appends the opening brace of a line and the `ts` field.
    pub(crate) fn begin_line(&mut self, lines: &mut Vec<u8>, now: SystemTime) {
        let since_epoch = now.duration_since(UNIX_EPOCH).unwrap_or_default();
        if self.second != Some(since_epoch.as_secs()) {
            self.second = Some(since_epoch.as_secs());
            let format = format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].");
            self.cached_prefix = OffsetDateTime::from(now).format(format).unwrap_or_default();
        }
        lines.extend_from_slice(b"{\"ts\":\"");
        lines.extend_from_slice(self.cached_prefix.as_bytes());
        // Zero-pad to six digits: add a leading 1, then skip it.
        let micros = 1_000_000 + since_epoch.subsec_micros();
        lines.extend_from_slice(&micros.format_into(&mut NumBuffer::new()).as_bytes()[1..]);
        lines.extend_from_slice(b"Z\",");
    }
}
