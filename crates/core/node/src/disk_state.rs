//! The state of a member that lacks disk space. `withdrawal` changes it.

use quoin_raft::Index;

use crate::service::Obstacle;

/// Whether a member lacks disk space, and its withdrawal.
#[derive(Debug, Default)]
pub(crate) struct DiskState {
    /// Set from `Pressure::Full` until `Pressure::Ample`, so that the member does not flap.
    pub(crate) lacks_space: bool,
    pub(crate) service: DiskService,
    /// The last compaction that this node has applied since its start.
    pub(crate) compaction: Index,
}

/// Whether its disk lets a member serve clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum DiskService {
    #[default]
    Serving,
    /// The member rejects new requests. Its writes in flight have until this tick.
    Withdrawn { cause: Obstacle, drain_until: u64 },
    /// The member still rejects requests, until a read shows that it has caught up, or has no
    /// leader.
    CatchingUp { cause: Obstacle, is_reading: bool },
}

impl DiskState {
    /// Returns the fault for which the member rejects requests, if any.
    pub(crate) fn obstacle(&self) -> Option<Obstacle> {
        match self.service {
            DiskService::Serving => None,
            DiskService::Withdrawn { cause, .. } | DiskService::CatchingUp { cause, .. } => {
                Some(cause)
            }
        }
    }

    /// Records the end of the read that shows whether the member has caught up.
    pub(crate) fn read_ended(&mut self, may_serve: bool) {
        match self.service {
            DiskService::CatchingUp { .. } if may_serve => self.service = DiskService::Serving,
            DiskService::CatchingUp { cause, .. } => {
                self.service = DiskService::CatchingUp { cause, is_reading: false }
            }
            DiskService::Serving | DiskService::Withdrawn { .. } => {}
        }
    }
}
