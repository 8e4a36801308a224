//! The lines that wait for the file, in one buffer that all threads append to.
//!
//! The lock gives the lines their order. It is held to read the clock and to copy one line.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use time::OffsetDateTime;
use time::macros::format_description;

/// Bytes of lines that may wait. The writer holds at most as many again.
pub(crate) const QUEUED_BYTES_MAX: usize = 32 << 20;
/// Bytes at which the writer is woken early, while they are still in the processor's cache.
pub(crate) const BATCH_BYTES: usize = 256 << 10;
/// How long a line waits otherwise, which is what a `kill -9` can lose.
const WRITE_INTERVAL: Duration = Duration::from_millis(100);

/// What became of the records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// All records, including the lost ones.
    pub records: u64,
    /// Records that the queue had no room for, or that could not be written.
    pub lost: u64,
}

/// Aligned so that its lock shares no cache line with what every request only reads.
#[derive(Debug, Default)]
#[repr(align(64))]
pub(crate) struct Queue {
    state: Mutex<State>,
    due: Condvar,
}

#[derive(Debug, Default)]
struct State {
    lines: Vec<u8>,
    /// Records that came after `lines` was full.
    dropped: u64,
    counts: Counts,
    timestamps: Timestamps,
    is_closed: bool,
}

impl Queue {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Appends a line, given as what follows its time.
    pub(crate) fn push(&self, fields: &[u8]) {
        let mut state = self.lock();
        let State { lines, dropped, counts, timestamps, .. } = &mut *state;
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
            self.due.notify_one();
        }
    }

    /// Waits until it is time to write. Returns false once the queue is closed.
    pub(crate) fn wait(&self) -> bool {
        let is_early = |state: &mut State| state.lines.len() < BATCH_BYTES && !state.is_closed;
        let waited = self.due.wait_timeout_while(self.lock(), WRITE_INTERVAL, is_early);
        !waited.unwrap_or_else(PoisonError::into_inner).0.is_closed
    }

    /// Exchanges the lines for an empty buffer. Returns how many records were dropped after them.
    pub(crate) fn take(&self, empty: &mut Vec<u8>) -> u64 {
        let mut state = self.lock();
        std::mem::swap(&mut state.lines, empty);
        std::mem::take(&mut state.dropped)
    }

    /// Counts records that were taken and could not be written.
    pub(crate) fn count_lost(&self, records: u64) {
        self.lock().counts.lost += records;
    }

    pub(crate) fn counts(&self) -> Counts {
        self.lock().counts
    }

    pub(crate) fn close(&self) {
        self.lock().is_closed = true;
        self.due.notify_one();
    }
}

/// Writes times in UTC. The calendar is consulted once a second.
#[derive(Debug, Default)]
pub(crate) struct Timestamps {
    second: Option<u64>,
    up_to_second: String,
}

impl Timestamps {
    /// Appends the opening brace of a line and its field `ts`.
    pub(crate) fn begin_line(&mut self, lines: &mut Vec<u8>, now: SystemTime) {
        let since_epoch = now.duration_since(UNIX_EPOCH).unwrap_or_default();
        if self.second != Some(since_epoch.as_secs()) {
            self.second = Some(since_epoch.as_secs());
            let format = format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].");
            self.up_to_second = OffsetDateTime::from(now).format(format).unwrap_or_default();
        }
        lines.extend_from_slice(b"{\"ts\":\"");
        lines.extend_from_slice(self.up_to_second.as_bytes());
        // The leading 1 keeps the zeros after it.
        let micros = 1_000_000 + since_epoch.subsec_micros();
        lines.extend_from_slice(&itoa::Buffer::new().format(micros).as_bytes()[1..]);
        lines.extend_from_slice(b"Z\",");
    }
}
