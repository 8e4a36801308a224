//! Runs several histories side by side, on one network and with the same cluster and member IDs.
//!
//! An operator wipes, restores, copies and forces any members while the others run, and etcd sends
//! snapshots without v2 keys. Disks sync at once and no message is lost, because the other kinds of
//! runs cover that. So no member lags when another is wiped.
//!
//! - `host`: one machine's disk and process.
//! - `network`: messages, and the checks of the transport.
//! - `actions`: the operator, and the start of a blank node.
//! - `survey`: the members' comparison of their states, and the invariants.
//!
//! Invariants:
//! - A member and its leader have the same keys at the same index.
//! - No member loses a key, is stopped or is called corrupt, except by the operator's command.
//! - Two members that accept writes and have different keys state conflicting histories.
//! - Files with `--found-once` found one cluster.

mod actions;
mod host;
mod network;
mod survey;

use std::collections::VecDeque;

use bytes::Bytes;

use self::host::ForkHost;
use self::network::{ForkPacket, ForkSnapshot};
use crate::check::{CheckResult, Violation};
use crate::rng::Rng;

/// The number of members. One more host, which no member lists, runs copies.
const MEMBERS: usize = 3;
const CLUSTER: u64 = 0xc1;
const ACTIONS: usize = 8;
/// Ticks that suffice for several elections.
const SETTLE_TICKS: usize = 100;

/// A bug planted in a run of forks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForkBug {
    /// The permission to found a cluster is in the configuration, so it survives the data.
    PermissionIsConfigured,
    /// The transport checks only the cluster ID.
    HistoryIsNotChecked,
    /// Restores of one snapshot share a history, even if they never meet.
    OriginIsIdentity,
    /// Members compare their hashes with any node that has the cluster ID.
    ForkIsCompared,
    /// A snapshot from etcd replaces the v2 store.
    EtcdErasesV2,
    /// The comparison omits the v2 store.
    V2IsNotCompared,
}

/// The counts of a successful run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ForkCounts {
    /// Messages of another history that were rejected.
    pub rejected: u64,
    /// Copies that found their original.
    pub twins: u64,
    /// Members that were rebuilt.
    pub rebuilt: u64,
    /// Entries that gave the history to members that knew none.
    pub adoptions: u64,
}

#[derive(Debug)]
struct ForkWorld {
    rng: Rng,
    bug: Option<ForkBug>,
    has_found_once: bool,
    has_founded: bool,
    /// Member `n` is listed at host `n - 1`.
    hosts: Vec<ForkHost>,
    network: VecDeque<ForkPacket>,
    snapshots: Vec<Bytes>,
    snapshot_form: ForkSnapshot,
    /// The source of request IDs and keys.
    serial: u64,
    script: Vec<String>,
    counts: ForkCounts,
}

/// Runs one seed.
///
/// # Errors
/// Returns the invariant that was violated, and the actions before it.
pub fn run(seed: u64, bug: Option<ForkBug>) -> Result<ForkCounts, Violation> {
    let mut rng = Rng::new(seed);
    let mut world = ForkWorld {
        has_found_once: rng.chance(400),
        has_founded: false,
        rng,
        bug,
        hosts: (0..=MEMBERS).map(|_| ForkHost::default()).collect(),
        network: VecDeque::new(),
        snapshots: Vec::new(),
        snapshot_form: ForkSnapshot::Quoin,
        serial: 0,
        script: Vec::new(),
        counts: ForkCounts::default(),
    };
    match world.run_to_end() {
        Ok(()) => Ok(world.counts),
        Err(violation) => Err(format!("{violation}, after: {}", world.script.join("; ")).into()),
    }
}

impl ForkWorld {
    fn run_to_end(&mut self) -> CheckResult {
        self.found()?;
        for _ in 0..ACTIONS {
            self.settle()?;
            self.write()?;
            self.survey()?;
            self.check()?;
            self.act()?;
        }
        Ok(())
    }

    fn has_bug(&self, bug: ForkBug) -> bool {
        self.bug == Some(bug)
    }

    /// Returns the hosts that have a process.
    fn running(&self) -> Vec<usize> {
        (0..self.hosts.len()).filter(|host| self.hosts[*host].process.is_some()).collect()
    }
}
