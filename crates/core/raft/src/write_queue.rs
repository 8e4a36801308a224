//! Tracks the storage writes issued to the driver, and which hard state is durable.
//!
//! Each write has the number of its `Ready`. Several may be in flight, and they become durable in
//! order. See `log` for which entries a write makes durable.

use std::collections::VecDeque;

use crate::types::HardState;

/// A write that was issued but is not durable yet.
#[derive(Clone, Copy, Debug)]
struct WriteInFlight {
    /// The number of the write's `Ready`.
    number: u64,
    /// The hard state as of this write.
    hard_state: HardState,
    /// The tick at which the write was issued.
    started_at: u64,
}

/// The in-flight storage writes and their hard states.
#[derive(Clone, Debug)]
pub(crate) struct WriteQueue {
    /// The number of the last `Ready`.
    last_number: u64,
    /// The hard state as of the last `Ready`.
    last: HardState,
    /// The latest hard state known to be durable.
    durable: HardState,
    in_flight: VecDeque<WriteInFlight>,
    /// Ticks since the node started.
    ticks: u64,
    /// Ticks after which an unfinished write counts as stalled.
    stall_ticks: u32,
}

impl WriteQueue {
    /// Creates an empty queue with the restored hard state.
    ///
    /// The disk counts as stalled once a write has been in flight for `stall_ticks`.
    pub(crate) fn new(durable: HardState, stall_ticks: u32) -> Self {
        Self {
            last_number: 0,
            last: durable,
            durable,
            in_flight: VecDeque::new(),
            ticks: 0,
            stall_ticks,
        }
    }

    /// Advances the clock by which a stalled write is detected.
    pub(crate) fn tick(&mut self) {
        self.ticks = self.ticks.saturating_add(1);
    }

    /// Returns the number of the next `Ready`.
    pub(crate) fn next_number(&self) -> u64 {
        self.last_number + 1
    }

    /// Returns the hard state as of the last `Ready`.
    pub(crate) fn last(&self) -> HardState {
        self.last
    }

    /// Returns the latest hard state known to be durable.
    pub(crate) fn durable(&self) -> HardState {
        self.durable
    }

    /// Records that the next `Ready` contains a write.
    pub(crate) fn push(&mut self, hard_state: HardState) {
        let number = self.next_number();
        let started_at = self.ticks;
        self.in_flight.push_back(WriteInFlight { number, hard_state, started_at });
    }

    /// Records that the next `Ready` was issued, with or without a write.
    pub(crate) fn issue(&mut self, hard_state: HardState) {
        assert!(hard_state.term >= self.last.term, "the stored term never decreases");
        assert!(hard_state.commit >= self.last.commit, "the stored commit index never decreases");
        if hard_state.term == self.last.term && !self.last.vote.is_none() {
            assert_eq!(hard_state.vote, self.last.vote, "a stored vote lasts for its whole term");
        }

        self.last_number = self.next_number();
        self.last = hard_state;
    }

    /// Records that the writes up to `number` are durable.
    pub(crate) fn persisted(&mut self, number: u64) {
        assert!(number <= self.last_number, "ready {number} was never issued");

        // Storage completes writes in order, so one acknowledgment covers all earlier writes.
        while let Some(oldest) = self.in_flight.front()
            && oldest.number <= number
        {
            self.durable = oldest.hard_state;
            self.in_flight.pop_front();
        }
    }

    /// Returns true if one of the writes up to `number` is in flight.
    pub(crate) fn is_pending(&self, number: u64) -> bool {
        self.in_flight.front().is_some_and(|oldest| oldest.number <= number)
    }

    /// Returns true if the disk has stalled: the oldest write has been in flight for at least an
    /// election timeout.
    pub(crate) fn is_stalled(&self) -> bool {
        self.has_waited(u64::from(self.stall_ticks))
    }

    /// Returns true if a write has been in flight for at least `ticks`.
    pub(crate) fn has_waited(&self, ticks: u64) -> bool {
        // Checking the oldest write is enough, because all others queue behind it.
        let oldest = self.in_flight.front();
        oldest.is_some_and(|oldest| self.ticks.saturating_sub(oldest.started_at) >= ticks)
    }
}
