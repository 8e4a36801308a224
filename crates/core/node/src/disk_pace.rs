//! Judges the local disk by how long Raft's writes take, and tests it while it is idle.

use crate::node::Node;
use crate::{ClientWaiters, DiskPace};

/// The time without a sync after which the disk is tested.
const PROBE_PERIOD_MS: u64 = 5000;

impl<C: ClientWaiters> Node<C> {
    pub(crate) fn disk_pace(&self) -> DiskPace {
        let ticks = self.raft.disk_latency_ticks();
        if ticks >= self.options.request_timeout_ticks {
            DiskPace::Hung
        } else if ticks >= u64::from(self.options.election_ticks) {
            DiskPace::Stalled
        } else {
            DiskPace::Timely
        }
    }

    /// Tests an idle disk if other members count on it, or if its last sync has stalled.
    pub(crate) fn probe_disk(&mut self) {
        let conf = self.raft.conf();
        if conf.voters.len() + conf.learners.len() > 1 || self.disk_pace() != DiskPace::Timely {
            self.raft.probe_disk_if_idle(PROBE_PERIOD_MS.div_ceil(self.options.tick_ms.max(1)));
        }
    }
}
