//! Measures how long a follower takes to store the leader's entries.
//!
//! The leader notes its last index, and counts ticks until the follower has responded and durably
//! acknowledged that index. A follower with a hung disk responds, but never reaches it.

use crate::types::Index;

/// One follower's current and previous measurement.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Pace {
    /// The leader's last index `ticks` ago.
    mark: Index,
    ticks: u32,
    previous_ticks: u32,
    has_responded: bool,
}

impl Pace {
    /// Starts to measure how long the follower takes to store the entries up to `mark`.
    pub(crate) fn new(mark: Index) -> Self {
        Self { mark, ..Self::default() }
    }

    /// Counts a tick. Once the follower has responded and stored the marked index, keeps the
    /// duration and starts the next measurement at the leader's `last_index`.
    pub(crate) fn tick(&mut self, match_index: Index, last_index: Index) {
        self.ticks = self.ticks.saturating_add(1);
        if self.has_responded && match_index >= self.mark {
            *self = Self { previous_ticks: self.ticks, ..Self::new(last_index) };
        }
    }

    pub(crate) fn record_response(&mut self) {
        self.has_responded = true;
    }

    /// Counts the follower as late until it completes a measurement in time.
    pub(crate) fn assume_down(&mut self) {
        self.previous_ticks = u32::MAX;
        self.has_responded = false;
    }

    /// Returns true if the follower stores entries within `ticks`.
    pub(crate) fn is_within(&self, ticks: u32) -> bool {
        self.ticks.max(self.previous_ticks) <= ticks
    }

    /// Returns true if the follower has responded since the tick before this measurement.
    pub(crate) fn is_responding(&self) -> bool {
        self.has_responded || self.ticks == 0
    }
}
