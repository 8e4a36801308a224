//! The combination of features that a deployment has.

use std::path::PathBuf;

use crate::programs::{older_etcd, reference_etcd};
use crate::rng::Rng;

/// The shape of a cluster. Its machines are the voters, then the spare, then the replica.
#[derive(Clone, Debug, Default)]
pub struct ClusterLayout {
    /// The number of voters.
    pub voters: usize,
    /// Whether an `etcd witness` runs, behind a relay.
    pub has_witness: bool,
    /// Whether the members run autopilot, with one spare.
    pub has_autopilot: bool,
    /// Whether there is a read replica.
    pub has_replica: bool,
    /// Whether the first machine has a leader priority.
    pub has_priority: bool,
    /// The program of the last voter, if that is etcd or an older release.
    pub foreign: Option<PathBuf>,
    /// Whether peers, clients and the witness use TLS with client certificates.
    pub has_tls: bool,
    /// Whether authentication is on. The operator has a password, and clients need `has_tls`.
    pub has_auth: bool,
    /// Whether each peer port is behind a relay.
    pub has_relays: bool,
    /// Whether the first machine has a disk that can be filled.
    pub has_small_disk: bool,
}

impl ClusterLayout {
    /// Returns the layout with `voters` voters and no other feature.
    pub fn plain(voters: usize) -> Self {
        Self { voters, ..Self::default() }
    }

    /// Draws a supported combination. `QUOIN_OLDER_ETCD` names the `etcd` of an older release.
    pub fn draw(rng: &mut Rng) -> Self {
        let voters: usize = *rng.pick(&[1, 2, 2, 2, 2, 3, 3, 3, 3, 4, 4, 5]);
        let is_mixed = rng.chance(20) && voters > 1;
        let wants_older = rng.chance(50);
        let older = older_etcd().filter(|_| wants_older);
        let is_all_quoin = !is_mixed || older.is_some();
        let has_tls = rng.chance(25);
        Self {
            voters,
            has_witness: rng.chance(85) && is_all_quoin && voters.is_multiple_of(2),
            has_autopilot: rng.chance(35) && is_all_quoin,
            has_replica: rng.chance(35) && is_all_quoin,
            has_priority: rng.chance(25),
            foreign: is_mixed.then(|| older.unwrap_or_else(reference_etcd)),
            has_tls,
            has_auth: rng.chance(60) && has_tls,
            has_relays: rng.chance(50),
            has_small_disk: rng.chance(30),
        }
    }

    /// Returns the number of machines, which is also the witness's position in the network.
    pub fn machines(&self) -> usize {
        self.voters + usize::from(self.has_autopilot) + usize::from(self.has_replica)
    }

    /// Returns the position of the replica.
    pub fn replica(&self) -> Option<usize> {
        self.has_replica.then(|| self.machines() - 1)
    }

    /// Returns how many voters may fail while all is well.
    pub fn tolerance(&self) -> usize {
        if self.has_witness { self.voters / 2 } else { (self.voters - 1) / 2 }
    }
}
