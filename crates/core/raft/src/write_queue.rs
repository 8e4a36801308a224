//! Tracks the storage writes issued to the driver, and which hard state is durable.
//!
//! Each write has the number of its `Ready`. Several may be in flight, and they become durable in
//! order. See `log` for which entries a write makes durable.
//!
//! The queue is also the one measurement of the local disk.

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
    must_sync: bool,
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
    /// The tick at which storage has completed its last write.
    written_at: u64,
    /// The tick at which it has completed its last sync.
    synced_at: u64,
    /// The ticks that this sync has taken.
    sync_ticks: u64,
    /// Whether the next `Ready` must test the idle disk.
    is_probe_due: bool,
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
            written_at: 0,
            synced_at: 0,
            sync_ticks: 0,
            is_probe_due: false,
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
    pub(crate) fn push(&mut self, hard_state: HardState, must_sync: bool) {
        let number = self.next_number();
        let started_at = self.ticks;
        self.in_flight.push_back(WriteInFlight { number, hard_state, started_at, must_sync });
    }

    /// Requests a probe if no sync has completed for `idle_ticks`. After a sync that counts as a
    /// stall, requests one at once, so that a single slow sync does not count for long.
    pub(crate) fn probe_if_idle(&mut self, idle_ticks: u64) {
        let was_stalled = self.sync_ticks >= u64::from(self.stall_ticks);
        let is_idle = was_stalled || self.ticks - self.synced_at >= idle_ticks;
        self.is_probe_due = is_idle && self.in_flight.iter().all(|write| !write.must_sync);
    }

    /// Returns whether the next `Ready` must test the disk, and forgets that.
    pub(crate) fn take_probe(&mut self) -> bool {
        std::mem::take(&mut self.is_probe_due)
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
        let took = self.current_ticks();
        while let Some(oldest) = self.in_flight.front()
            && oldest.number <= number
        {
            self.durable = oldest.hard_state;
            self.written_at = self.ticks;
            if oldest.must_sync {
                self.synced_at = self.ticks;
                self.sync_ticks = took;
            }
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

    /// Returns the duration of the write in progress or of the last sync, whichever is longer.
    pub(crate) fn latency_ticks(&self) -> u64 {
        self.current_ticks().max(self.sync_ticks)
    }

    /// Returns the ticks for which storage has worked on the oldest write, without its wait in the
    /// queue.
    fn current_ticks(&self) -> u64 {
        let oldest = self.in_flight.front();
        oldest.map_or(0, |oldest| self.ticks - oldest.started_at.max(self.written_at))
    }

    /// Returns true if a write has been in flight for at least `ticks`.
    pub(crate) fn has_waited(&self, ticks: u64) -> bool {
        // Checking the oldest write is enough, because all others queue behind it.
        let oldest = self.in_flight.front();
        oldest.is_some_and(|oldest| self.ticks.saturating_sub(oldest.started_at) >= ticks)
    }
}
