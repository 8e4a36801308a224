//! Runs the policy of `quoin_autopilot` against real peers.
//!
//! - `probe`: the probe protocol on the peer port.
//! - `connections`: the connections that carry probes.
//! - `newcomer`: the rounds of a node without data, before it starts Raft.
//! - `member`: the rounds of a running member.

mod connections;
mod member;
mod newcomer;
mod probe;

use std::time::Instant;

use quoin_autopilot::{PilotSettings, Profile};
use quoin_config::{Config, url_strings};
use quoin_log as log;

pub use member::Autopilot;
pub(crate) use member::PilotEffects;
pub use newcomer::{NewcomerRounds, stored_bootstrap};
pub(crate) use probe::PATH;

/// Returns the description that this node gives of itself in probes and in responses to them.
fn profile(config: &Config, id: u64) -> Profile {
    Profile {
        id,
        name: config.name.clone(),
        peer_urls: url_strings(&config.initial_advertise_peer_urls),
        token: config.initial_cluster_token.clone(),
        size: config.autopilot_size,
        priority: config.leader_priority,
        is_replica: config.read_replica,
        is_retiring: config.autopilot_retire,
    }
}

fn settings(config: &Config) -> PilotSettings {
    PilotSettings {
        peers: url_strings(&config.autopilot_peers),
        grace_ms: u64::try_from(config.autopilot_grace.std().as_millis()).unwrap_or(u64::MAX),
        election_ms: config.election_timeout as u64,
    }
}

fn ms_since(start: Instant) -> u64 {
    u64::try_from(start.elapsed().as_millis()).unwrap_or(u64::MAX)
}

/// Logs a reason for waiting once it has held for two rounds, which hides those of normal progress.
#[derive(Debug, Default)]
struct WaitLog {
    previous: Option<String>,
    logged: Option<String>,
}

impl WaitLog {
    /// Records why autopilot waits in this round, and logs a reason once it has held for two
    /// rounds. Returns the last logged reason, or `None` if this round does not wait.
    fn update(&mut self, reason: Option<String>) -> Option<String> {
        if reason == self.previous && reason != self.logged {
            if let Some(reason) = &reason {
                log::warn!("autopilot is waiting", "reason" => reason);
            }
            self.logged.clone_from(&reason);
        }

        self.previous = reason;
        if self.previous.is_some() { self.logged.clone() } else { None }
    }
}
