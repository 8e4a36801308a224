//! Withdraws a member while its disk is full or stalled, and applies its
//! [`service`](crate::service) to the node.
//!
//! A member that lacks space gets no entries unless the cluster needs it (see `quoin_raft`),
//! so its clients would wait in vain. A *withdrawn* member fails their requests at once. It serves
//! again when it has space, or is needed, and has caught up or has no leader to catch up with.
//!
//! A member whose log is stalled while it lacks space is withdrawn too, even if it is needed. So is
//! one that can apply no more [`unsynced`](crate::unsynced) entries, once its disk is a whole
//! request timeout behind. Until then its clients wait, as they would on etcd.

use quoin_datadir::budget::Pressure;

use crate::disk_state::DiskService;
use crate::leases::ReadIndexWaiter;
use crate::life::SurveyFacts;
use crate::node::Node;
use crate::service::{Obstacle, Service, ServiceFacts};
use crate::{ClientWaiters, RequestFailure};

/// The writes in flight get this fraction of an election timeout to complete.
const DRAIN_DIVISOR: u32 = 2;
/// A follower that sits out gets the entries up to a compaction if they take at most this fraction
/// of a segment. Its reserve holds that much twice.
const OFFER_DIVISOR: u64 = 8;

impl<C: ClientWaiters> Node<C> {
    /// Records how scarce disk space is, and how many bytes fit before the disk is full.
    pub fn set_space(&mut self, pressure: Pressure, headroom: u64) {
        self.unwritten.set_headroom(headroom);
        self.limit_unsynced(headroom);
        self.checkpoints.set_lacks_space(pressure == Pressure::Full);
        match pressure {
            Pressure::Full => self.disk_state.lacks_space = true,
            Pressure::Low => {}
            Pressure::Ample => {
                self.disk_state.lacks_space = false;
                self.raft.set_lacks_space(false);
            }
        }
    }

    /// Records the facts of a survey. A sole voter that gains its claim campaigns at once.
    pub fn set_facts(&mut self, facts: SurveyFacts) {
        self.facts = facts;
        self.update_duties();
        if self.is_sole_voter() && self.raft.leader().is_none() {
            self.raft.campaign();
        }
    }

    /// Returns whether the member serves, votes and leads.
    pub(crate) fn service(&self) -> Service {
        let facts = ServiceFacts {
            survey: self.facts,
            disk: self.disk_state.obstacle(),
            is_refilling: self.raft.is_refilling(),
            is_sole_voter: self.is_sole_voter(),
            has_leader: !self.raft.leader().is_none(),
        };
        facts.service()
    }

    /// Passes the service on to Raft, which itself withholds the vote of a log that it refills.
    fn update_duties(&mut self) {
        let service = self.service();
        self.raft.set_abstains(service.to_voting.is_some() && !service.is_rebuilding());
        self.raft.set_declines_to_lead(service.to_leading.is_some() && service.to_voting.is_none());
    }

    pub(crate) fn is_sole_voter(&self) -> bool {
        self.raft.conf().voters == [self.options.id]
    }

    /// Withdraws the member or brings it back. Runs at the start of each turn.
    pub(crate) fn update_service(&mut self) {
        self.update_duties();

        let lacks_space = self.disk_state.lacks_space;
        let sits_out = lacks_space && self.raft.can_spare_own_disk();
        let is_blocked = self.is_blocked_by_disk();
        let must_withdraw = sits_out || is_blocked || (lacks_space && self.raft.is_disk_stalled());

        match (self.disk_state.service, must_withdraw) {
            (DiskService::Serving | DiskService::CatchingUp { .. }, true) => self.withdraw(),
            (
                DiskService::Withdrawn { cause, .. }
                | DiskService::CatchingUp { cause, is_reading: false },
                false,
            ) => {
                self.disk_state.service = DiskService::CatchingUp { cause, is_reading: true };
                self.push_read(ReadIndexWaiter::CatchUp);
            }
            (DiskService::Withdrawn { .. }, true)
            | (DiskService::Serving | DiskService::CatchingUp { is_reading: true, .. }, false) => {}
        }

        // After this report, the outcome of a write in flight would never arrive.
        let is_draining = sits_out && self.writes.waiting() > 0 && !self.is_drain_over();
        if lacks_space && !is_draining {
            self.raft.set_lacks_space(true);
        }
    }

    /// Lets the followers that sit out reach the last compaction, if they are close to it. It may
    /// be their own data that fills their disks.
    pub(crate) fn offer_compaction(&mut self) {
        if self.now.is_multiple_of(u64::from(self.options.election_ticks)) {
            let bytes_max = self.options.segment_bytes / OFFER_DIVISOR;
            self.raft.offer_entries(self.disk_state.compaction, bytes_max);
        }
    }

    /// Returns true if the pending writes must fail, because no entries arrive to complete them.
    pub(crate) fn abandons_writes(&mut self) -> bool {
        self.is_drain_over() && self.raft.can_spare_own_disk()
    }

    fn withdraw(&mut self) {
        let drain_ticks = self.options.election_ticks / DRAIN_DIVISOR;
        let drain_until = self.now.saturating_add(u64::from(drain_ticks));
        let cause =
            if self.disk_state.lacks_space { Obstacle::DiskFull } else { Obstacle::DiskStalled };
        self.disk_state.service = DiskService::Withdrawn { cause, drain_until };

        // A lease request waits only on the leader, and can be served by the next one.
        for reader in self.reads.take_all() {
            let is_client = matches!(reader, ReadIndexWaiter::Client(_));
            let failure =
                if is_client { RequestFailure::Withdrawn } else { RequestFailure::LeaderChanged };
            self.fail_read(reader, failure);
        }
    }

    fn is_drain_over(&self) -> bool {
        let DiskService::Withdrawn { drain_until, .. } = self.disk_state.service else {
            return false;
        };
        self.now >= drain_until
    }
}
