//! The state of a member that is short of disk space. `withdrawal` changes it.

use quoin_raft::Index;

/// A member's shortage of disk space, and its withdrawal.
#[derive(Debug, Default)]
pub(crate) struct Shortage {
    /// Set from `Pressure::Short` until `Pressure::Ample`, so that the member does not flap.
    pub(crate) is_short: bool,
    pub(crate) service: Service,
    /// Whether the last withdrawal was for a stalled disk that had space.
    pub(crate) is_stall: bool,
    /// The last compaction that this node has applied since its start.
    pub(crate) compaction: Index,
}

/// Whether a member serves its clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Service {
    #[default]
    Serving,
    /// The member rejects new requests. Its writes in flight have until this tick.
    Withdrawn { drain_until: u64 },
    /// The member still rejects requests, until a read shows that it has caught up.
    CatchingUp { is_reading: bool },
}

impl Shortage {
    /// Returns true if the member rejects requests.
    pub(crate) fn is_withdrawn(&self) -> bool {
        self.service != Service::Serving
    }

    /// Records the outcome of the read that shows whether the member has caught up.
    pub(crate) fn read_ended(&mut self, has_caught_up: bool) {
        match self.service {
            Service::CatchingUp { .. } if has_caught_up => self.service = Service::Serving,
            Service::CatchingUp { .. } => self.service = Service::CatchingUp { is_reading: false },
            Service::Serving | Service::Withdrawn { .. } => {}
        }
    }
}
