//! The policy that founds a cluster, manages its members and places its leader. It does no I/O, so
//! the simulator drives the same code as the server.
//!
//! Every node works in rounds. It sends a [`Hello`] to a set of peer URLs, collects a [`Report`]
//! from each, and passes the results to its policy, which returns the next step:
//!
//! - [`Newcomer`] is the policy of a node without data. It founds a cluster or waits to be added.
//! - [`Pilot`] is the policy of a member. On the leader, it decides on membership changes
//!   (`policy`) from each member's history (`health`).
//! - `contacts` decides which URLs are probed.
//!
//! Invariants:
//! - A member ID belongs to one disk. A node that lost its disk has a new ID, so it never votes on
//!   the strength of a log that it has lost.
//! - Only the leader changes the membership, one member at a time, and only if the healthy voters
//!   are a quorum afterward.

mod contacts;
mod health;
mod newcomer;
mod pilot;
mod policy;
mod report;
#[cfg(test)]
mod tests;

pub use newcomer::{Newcomer, NewcomerStep};
pub use pilot::{Pilot, PilotStep};
pub use policy::{Action, Decision};
pub use report::{
    Hello, MemberState, NodeState, Probe, ProbeFailure, Profile, Report, Seat, SeatRole,
};

/// A node's own settings, beyond those that it reports in its [`Profile`].
#[derive(Clone, Debug)]
pub struct PilotSettings {
    /// The configured peer URLs, at which other nodes are expected.
    pub peers: Vec<String>,
    /// How long a member must be unstable before it is replaced.
    pub grace_ms: u64,
    /// The election timeout, from which all other periods are derived.
    pub election_ms: u64,
}

impl PilotSettings {
    /// Returns the pause between two rounds.
    #[must_use]
    pub fn round_ms(&self) -> u64 {
        self.election_ms / 2
    }

    /// Returns how long a blank node waits before it founds a cluster. A member that knows its
    /// address probes it within one timeout and one pause.
    fn founding_wait_ms(&self) -> u64 {
        2 * self.election_ms
    }

    /// Returns how long a member must be healthy to count as stable.
    fn stable_ms(&self) -> u64 {
        5 * self.election_ms
    }

    /// Returns how long an address is probed after it was last heard of.
    fn memory_ms(&self) -> u64 {
        30 * self.election_ms
    }
}
