//! The randomized election timer.
//!
//! The leader's heartbeat and quorum check timers are in `leader`.

use fastrand::Rng;

use crate::config::Config;

/// Counts ticks without contact from a leader, up to a timeout drawn from `[T, 2T)`.
#[derive(Clone, Debug)]
pub(crate) struct ElectionTimer {
    /// The minimum timeout, T.
    election_ticks: u32,
    elapsed: u32,
    timeout: u32,
    /// Ticks that are added to the timeout until the next restart.
    extension: u32,
    rng: Rng,
}

impl ElectionTimer {
    /// Creates a timer, which must be [reset](Self::reset) before use.
    pub(crate) fn new(config: &Config) -> Self {
        // Mix in the node ID, so that nodes with the same seed do not campaign in lockstep. Rotate
        // it, because small seeds and small IDs would cancel out in the low bits.
        let rng = Rng::with_seed(config.seed ^ config.id.0.rotate_left(32));
        Self { election_ticks: config.election_ticks, elapsed: 0, timeout: 0, extension: 0, rng }
    }

    pub(crate) fn tick(&mut self) {
        self.elapsed = self.elapsed.saturating_add(1);
    }

    /// Returns the ticks since the timer was last restarted.
    pub(crate) fn elapsed(&self) -> u32 {
        self.elapsed
    }

    /// Returns true if the election timeout has elapsed.
    pub(crate) fn is_timed_out(&self) -> bool {
        self.elapsed >= self.timeout.saturating_add(self.extension)
    }

    /// Makes the timeout longer by `ticks` until the next restart.
    pub(crate) fn extend(&mut self, ticks: u32) {
        self.extension = ticks;
    }

    /// Restarts the timer with the same timeout, after contact from a leader or a candidate.
    pub(crate) fn restart(&mut self) {
        self.elapsed = 0;
        self.extension = 0;
    }

    /// Draws a new random timeout, so that nodes that split a vote are unlikely to collide again.
    pub(crate) fn draw_timeout(&mut self) {
        let shortest = self.election_ticks;
        self.timeout = shortest.saturating_add(self.rng.u32(..shortest));
    }

    /// Restarts the timer with a new random timeout.
    pub(crate) fn reset(&mut self) {
        self.restart();
        self.draw_timeout();
    }
}
