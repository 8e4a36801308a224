//! How long a node waits for a leader before it campaigns.
//!
//! Not here: the leader's own intervals, which are part of its leadership.

use fastrand::Rng;

use crate::config::Config;

/// Counts the ticks without a sign of a leader, up to a timeout drawn from [T, 2T).
#[derive(Clone, Debug)]
pub(crate) struct ElectionTimer {
    /// T, the shortest timeout.
    election_ticks: u32,
    elapsed: u32,
    timeout: u32,
    rng: Rng,
}

impl ElectionTimer {
    /// Creates a timer that is to be [reset](Self::reset) before it is used.
    pub(crate) fn new(config: &Config) -> Self {
        // Nodes that share a seed must not campaign in step. Small seeds and small identities would
        // cancel each other out in the low bits.
        let rng = Rng::with_seed(config.seed ^ config.id.0.rotate_left(32));
        Self { election_ticks: config.election_ticks, elapsed: 0, timeout: 0, rng }
    }

    /// Counts a tick.
    pub(crate) fn tick(&mut self) {
        self.elapsed = self.elapsed.saturating_add(1);
    }

    /// Returns the ticks since the last sign of a leader.
    pub(crate) fn elapsed(&self) -> u32 {
        self.elapsed
    }

    /// Returns true if the node has waited long enough.
    pub(crate) fn is_timed_out(&self) -> bool {
        self.elapsed >= self.timeout
    }

    /// Waits again, with the same timeout: there was a sign of a leader, or of an election.
    pub(crate) fn restart(&mut self) {
        self.elapsed = 0;
    }

    /// Draws another timeout, so that nodes whose campaigns have collided do not collide again.
    pub(crate) fn draw_timeout(&mut self) {
        let shortest = self.election_ticks;
        self.timeout = shortest.saturating_add(self.rng.u32(..shortest));
    }

    /// Waits again, with another timeout.
    pub(crate) fn reset(&mut self) {
        self.restart();
        self.draw_timeout();
    }
}
