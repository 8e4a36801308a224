//! Gathers this member's evidence for the health model.

use std::sync::{Arc, Weak};
use std::time::Duration;

use quoin_health::{HealthEvidence, Obstacle};
use quoin_node::DiskPace;
use quoin_peer::Transport;
use quoin_runtime::NodeHandle;

use crate::witness::{WitnessClient, WitnessState};

/// The longest usable round trip, in election timeouts. A new leader's first tick can be short.
const ROUND_TRIP_TIMEOUTS: f64 = 0.8;

/// The sources of a member's own evidence.
#[derive(Clone, Debug)]
pub struct EvidenceSources {
    pub(crate) member: Arc<NodeHandle>,
    /// Weak, because the transport owns the handlers that report the evidence.
    pub(crate) transport: Weak<Transport>,
    pub(crate) witness: Arc<WitnessClient>,
    pub(crate) election_timeout: Duration,
    /// The time after which a client's write fails.
    pub(crate) request_timeout: Duration,
}

impl EvidenceSources {
    /// Returns this member's current observations for the health model, without contacting a peer.
    pub(crate) fn gather(&self) -> HealthEvidence {
        self.gather_with(self.member.disk_pace() != DiskPace::Timely)
    }

    /// Like [`Self::gather`], where the caller decides whether the log's disk is too slow.
    pub(crate) fn gather_with(&self, is_disk_slow: bool) -> HealthEvidence {
        let view = self.member.view();
        let voters = view.membership().members().filter(|it| !it.is_learner).map(|it| it.id);
        let lag = self.member.follower_lag();
        let witness = self.witness.status();

        // These are the voters that the witness lets the cluster commit without. The leader knows
        // them from Raft, and a follower from the witness's record.
        let excluded = match &witness {
            Some(witness) if !self.member.is_leader() => witness.excluded.clone(),
            Some(_) | None => lag.excluded.iter().map(|id| id.0).collect(),
        };
        let service = self.member.service();
        let has_disk_fault =
            matches!(service.to_serving, Some(Obstacle::DiskFull | Obstacle::DiskStalled));
        HealthEvidence {
            is_disk_stalled: has_disk_fault || is_disk_slow,
            is_rebuilding: !self.member.is_intact(),
            writes_witness: witness.is_some_and(|it| it.state == WitnessState::Ready),
            unreachable: voters.filter(|id| !self.reaches(*id)).collect(),
            lagging: lag.lagging.iter().map(|id| id.0).collect(),
            excluded,
            service,
        }
    }

    /// Returns whether voter `id` is connected and responds fast enough.
    ///
    /// A new leader steps down unless a quorum responds within an election timeout. A learner may
    /// be farther away, because it only forwards requests.
    fn reaches(&self, id: u64) -> bool {
        let limit = if self.member.is_learner() {
            self.request_timeout
        } else {
            self.election_timeout.mul_f64(ROUND_TRIP_TIMEOUTS)
        };
        let round_trip = self.transport.upgrade().map_or(Duration::ZERO, |it| it.round_trip(id));
        self.is_connected(id) && round_trip < limit
    }

    pub(crate) fn is_connected(&self, id: u64) -> bool {
        id == self.member.id
            || self.transport.upgrade().and_then(|it| it.active_since(id)).is_some()
    }
}
