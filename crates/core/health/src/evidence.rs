//! A member's evidence of the operations that a failover needs.

use quoin_api::quoinpb::MemberHealth;
use serde::{Deserialize, Serialize};

use crate::{Impairment, Obstacle, Service};

/// One member's evidence. Members exchange it as JSON, so fields may only be added. The default
/// is for etcd, which reports none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HealthEvidence {
    /// Whether a write to its log is overdue, or it takes no entries for lack of disk space.
    pub is_disk_stalled: bool,
    /// Whether it has discarded its log, or is about to.
    pub is_rebuilding: bool,
    /// Whether its last write to the witness succeeded.
    pub writes_witness: bool,
    /// The voters to which it has no connection, or one that is too slow: for an election if it
    /// votes, and for a request if it does not.
    pub unreachable: Vec<u64>,
    /// If it leads, the voters that do not durably acknowledge entries in time.
    pub lagging: Vec<u64>,
    /// The voters that the witness may refuse to vote for.
    pub excluded: Vec<u64>,
    /// Whether it serves, votes and leads.
    pub service: Service,
}

impl From<MemberHealth> for HealthEvidence {
    fn from(reported: MemberHealth) -> Self {
        Self {
            is_disk_stalled: reported.is_disk_stalled,
            is_rebuilding: reported.is_rebuilding,
            writes_witness: reported.writes_witness,
            unreachable: reported.unreachable,
            lagging: reported.lagging,
            excluded: reported.excluded,
            service: Service {
                to_serving: Obstacle::from_name(&reported.obstacle_to_serving),
                to_voting: Obstacle::from_name(&reported.obstacle_to_voting),
                to_leading: Obstacle::from_name(&reported.obstacle_to_leading),
            },
        }
    }
}

impl HealthEvidence {
    /// Returns the impairment that the member knows by itself. It also applies to a learner.
    #[must_use]
    pub fn impairment(&self) -> Option<Impairment> {
        if self.is_disk_stalled {
            Some(Impairment::DiskStalled)
        } else if self.is_rebuilding {
            Some(Impairment::Rebuilding)
        } else if self.service.has_conceded() {
            Some(Impairment::Conceded)
        } else if self.service.to_serving == Some(Obstacle::Diverged) {
            Some(Impairment::Diverged)
        } else {
            None
        }
    }

    /// Converts the evidence of `member_id` for the client API.
    #[must_use]
    pub fn into_proto(self, member_id: u64) -> MemberHealth {
        MemberHealth {
            member_id,
            is_disk_stalled: self.is_disk_stalled,
            is_rebuilding: self.is_rebuilding,
            writes_witness: self.writes_witness,
            unreachable: self.unreachable,
            lagging: self.lagging,
            excluded: self.excluded,
            obstacle_to_serving: Obstacle::name_of(self.service.to_serving),
            obstacle_to_voting: Obstacle::name_of(self.service.to_voting),
            obstacle_to_leading: Obstacle::name_of(self.service.to_leading),
        }
    }
}
