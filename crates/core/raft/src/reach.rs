//! Measures how many voters a follower reaches, so that leadership can move across a broken link.
//!
//! A follower that has a leader, and gets a pre-vote request, knows of a voter that has none. It
//! *polls* the voters with a pre-vote request in the current term and with an empty log, which
//! etcd rejects just as quoin does. Its heartbeat responses then report how many have responded.
//! The leader compares that *reach* with its own (`leader::transfer`).
//!
//! Invariants:
//! - A voter counts only after a round trip. One that merely sends would draw the leadership from
//!   one voter to the next.
//! - A response counts for less than an election timeout, after which the leader misses a voter.
//!   The death of a voter therefore does not look like a broken link.
//! - A node that has handed over for a broken link takes no part in another handover for
//!   `REST_TIMEOUTS`, so flapping links move the leadership at most once per voter in that time.

mod polling;

use std::collections::BTreeMap;

use crate::config::Config;
use crate::types::NodeId;

const REST_TIMEOUTS: u32 = 30;
/// Polls continue for this long after a pre-vote request. A voter repeats that sooner.
const POLLING_TIMEOUTS: u32 = 2;

/// A node's knowledge of its links to the other followers.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reach {
    /// The ticks for which polls continue.
    polling_ticks: u32,
    /// The ticks until the next poll may start.
    pause_ticks: u32,
    /// The voters that have responded, with the ticks for which that still counts.
    responders: BTreeMap<NodeId, u32>,
    rest_ticks: u32,
}

impl Reach {
    pub(crate) fn tick(&mut self) {
        self.polling_ticks = self.polling_ticks.saturating_sub(1);
        self.pause_ticks = self.pause_ticks.saturating_sub(1);
        self.rest_ticks = self.rest_ticks.saturating_sub(1);
        self.responders.retain(|_, ticks| {
            *ticks -= 1;
            *ticks > 0
        });
    }

    /// Records a pre-vote request that the leader lease has made this node ignore.
    pub(crate) fn request_polls(&mut self, config: &Config) {
        self.polling_ticks = config.election_ticks.saturating_mul(POLLING_TIMEOUTS);
    }

    pub(crate) fn start_rest(&mut self, config: &Config) {
        self.rest_ticks = config.election_ticks.saturating_mul(REST_TIMEOUTS);
    }

    pub(crate) fn is_resting(&self) -> bool {
        self.rest_ticks > 0
    }
}
