//! Bounds the received entries that are not on disk yet by the free disk space and by memory.
//!
//! A follower that catches up could receive more than its disk holds before it notices the lack of
//! space. So it drops entries while those that it has yet to write would take much of its headroom.
//!
//! The leader's pace also ignores a follower with a slow disk. That follower drops entries as a
//! last resort: while it is close to its memory limit, and its log or its checkpoint lags.

use std::collections::VecDeque;

use quoin_raft::Body;

use crate::backlog::Backlog;

/// The unwritten entries may take this fraction of the headroom. Each is stored twice, and the
/// headroom is one batch out of date.
pub(crate) const UNWRITTEN_DIVISOR: u64 = 4;
/// A log that keeps up has at most this much to write.
const KEEPING_UP_BYTES: u64 = 8 << 20;

/// Counts the bytes of the received entries until they are durable.
#[derive(Debug, Default)]
pub(crate) struct UnwrittenEntries {
    /// The bytes that still fit in memory, if that is limited.
    free_memory: Option<u64>,
    /// The bytes that fit before the disk is full, if they are known.
    headroom: Option<u64>,
    /// The bytes in each write in flight, by its number.
    writes: VecDeque<(u64, u64)>,
    /// The bytes since the last turn.
    new_bytes: u64,
    total_bytes: u64,
}

impl UnwrittenEntries {
    pub(crate) fn set_free_memory(&mut self, bytes: u64) {
        self.free_memory = Some(bytes);
    }

    pub(crate) fn set_headroom(&mut self, bytes: u64) {
        self.headroom = Some(bytes);
    }

    /// Returns false if the entries in `body` may not fit on the disk or in memory, so that it must
    /// be dropped.
    pub(crate) fn admit(&mut self, body: &Body, backlog: impl Fn() -> Backlog) -> bool {
        let (Body::Append { entries, .. } | Body::Feed { entries, .. }) = body else { return true };
        let bytes: u64 = entries.iter().map(|entry| entry.data.len() as u64).sum();
        if bytes == 0 {
            return true;
        }

        let bytes_max = self.headroom.unwrap_or(u64::MAX) / UNWRITTEN_DIVISOR;
        if self.total_bytes > 0 && self.total_bytes + bytes > bytes_max {
            return false;
        }

        // Without a lag, no memory would be freed by waiting.
        let is_lagging = || self.total_bytes >= KEEPING_UP_BYTES || backlog().is_full();
        if self.free_memory.is_some_and(|free| free < bytes) && is_lagging() {
            return false;
        }

        self.free_memory = self.free_memory.map(|free| free.saturating_sub(bytes));
        self.new_bytes += bytes;
        self.total_bytes += bytes;
        true
    }

    /// Assigns the entries since the last turn to the write `number`, or forgets them if this turn
    /// writes nothing.
    pub(crate) fn write_started(&mut self, number: Option<u64>) {
        let bytes = std::mem::take(&mut self.new_bytes);
        match number {
            Some(number) if bytes > 0 => self.writes.push_back((number, bytes)),
            Some(_) | None => self.total_bytes -= bytes,
        }
    }

    /// Records that the writes up to `number` are durable.
    pub(crate) fn persisted(&mut self, number: u64) {
        while let Some(&(write, bytes)) = self.writes.front()
            && write <= number
        {
            self.writes.pop_front();
            self.total_bytes -= bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use quoin_raft::{Entry, Index, Term};

    use super::*;

    fn append(bytes: usize) -> Body {
        let entries = vec![Entry { data: vec![0; bytes].into(), ..Entry::default() }];
        Body::Append {
            prev_index: Index::ZERO,
            prev_term: Term::ZERO,
            entries,
            commit: Index::ZERO,
        }
    }

    #[test]
    fn entries_beyond_the_bound_wait_for_the_earlier_ones() {
        let mut unwritten = UnwrittenEntries::default();
        unwritten.set_headroom(100 * UNWRITTEN_DIVISOR);
        assert_eq!(
            [60, 60, 40, 0].map(|bytes| unwritten.admit(&append(bytes), Backlog::default)),
            [true, false, true, true]
        );

        unwritten.write_started(Some(7));
        unwritten.persisted(6);
        assert!(!unwritten.admit(&append(1), Backlog::default));
        unwritten.persisted(7);
        assert!(unwritten.admit(&append(500), Backlog::default), "one message always fits");

        // Raft has rejected that message.
        unwritten.write_started(None);
        assert!(unwritten.admit(&append(100), Backlog::default));
    }

    #[test]
    fn log_may_lag_by_the_free_memory() {
        let admitted_mib = |free_mib: u64| {
            let mut unwritten = UnwrittenEntries::default();
            unwritten.set_free_memory(free_mib << 20);
            (0..50).filter(|_| unwritten.admit(&append(1 << 20), Backlog::default)).count()
        };
        assert_eq!([0, 30, 100].map(admitted_mib), [8, 30, 50]);
    }

    #[test]
    fn running_checkpoint_may_lag_until_memory_runs_short() {
        let is_admitted = |free_bytes, is_flushing| {
            let mut unwritten = UnwrittenEntries::default();
            unwritten.set_free_memory(free_bytes);
            unwritten.admit(&append(1), || Backlog {
                bytes: 9,
                own_bytes: 0,
                due_bytes: 1,
                max_bytes: 8,
                is_flushing,
            })
        };
        assert!(is_admitted(1, true));
        assert!(!is_admitted(0, true));
        assert!(is_admitted(0, false), "nothing would end the wait");
    }
}
