//! What the driver was asked to write, and what of it is durable.
//!
//! Writes are numbered by their Ready and become durable in order. Several may be in flight.
//!
//! Not here: which entries a write makes durable, which the log knows.

use std::collections::VecDeque;

use crate::types::HardState;

/// A write that was handed out and is not durable yet.
#[derive(Clone, Copy, Debug)]
struct WriteInFlight {
    /// The number of its Ready.
    number: u64,
    /// The hard state as of this write.
    hard_state: HardState,
    /// The tick at which it was handed out.
    started_at: u64,
}

/// The hard states and writes on their way to the disk.
#[derive(Clone, Debug)]
pub(crate) struct WriteQueue {
    /// The number of the last Ready.
    last_number: u64,
    /// The hard state handed out last.
    last: HardState,
    /// The latest hard state known to be durable.
    durable: HardState,
    in_flight: VecDeque<WriteInFlight>,
    /// Ticks since the start.
    ticks: u64,
    /// Ticks after which a write counts as hanging.
    stall_ticks: u32,
}

impl WriteQueue {
    /// Starts with the hard state that was restored.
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

    /// Counts a tick.
    pub(crate) fn tick(&mut self) {
        self.ticks = self.ticks.saturating_add(1);
    }

    /// Returns the number of the next Ready.
    pub(crate) fn next_number(&self) -> u64 {
        self.last_number + 1
    }

    /// Returns the hard state handed out last.
    pub(crate) fn last(&self) -> HardState {
        self.last
    }

    /// Returns the latest hard state known to be durable.
    pub(crate) fn durable(&self) -> HardState {
        self.durable
    }

    /// Records that the next Ready asks for a write.
    pub(crate) fn push(&mut self, hard_state: HardState) {
        let (number, started_at) = (self.next_number(), self.ticks);
        self.in_flight.push_back(WriteInFlight { number, hard_state, started_at });
    }

    /// Records that the next Ready was handed out, with or without a write.
    pub(crate) fn hand_out(&mut self, hard_state: HardState) {
        self.last_number = self.next_number();
        self.last = hard_state;
    }

    /// Records that the writes up to `number` are durable.
    pub(crate) fn persisted(&mut self, number: u64) {
        assert!(number <= self.last_number, "ready {number} was never handed out");
        // Storage takes writes in order, so one acknowledgement stands for all before it.
        while let Some(oldest) = self.in_flight.front()
            && oldest.number <= number
        {
            self.durable = oldest.hard_state;
            self.in_flight.pop_front();
        }
    }

    /// Returns true if the oldest write has not become durable within an election timeout: the
    /// disk hangs.
    pub(crate) fn is_stalled(&self) -> bool {
        // The oldest alone says it: the others wait behind it, however young they are.
        self.in_flight.front().is_some_and(|oldest| {
            self.ticks.saturating_sub(oldest.started_at) >= u64::from(self.stall_ticks)
        })
    }
}
