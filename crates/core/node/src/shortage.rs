//! Withdraws a member from service while it is short of disk space.
//!
//! Such a member gets no entries unless the cluster needs it (see `quoin_raft`), so its clients
//! would wait in vain. A *withdrawn* member fails their requests at once. It serves again when it
//! has space, or is needed, and has caught up.
//!
//! A member whose log is stalled during a shortage is withdrawn too, even if it is needed.
//!
//! A follower that catches up could receive more than its disk holds before it notices a shortage.
//! So it drops entries while those that it has yet to write would take much of its headroom.

use std::collections::VecDeque;

use quoin_datadir::budget::Pressure;
use quoin_raft::{Body, Index};

use crate::leases::ReadIndexWaiter;
use crate::node::Node;
use crate::{ClientWaiters, RequestFailure};

/// The writes in flight get this fraction of an election timeout to complete.
const DRAIN_DIVISOR: u32 = 2;
/// The unwritten entries may take this fraction of the headroom. Each is stored twice, and the
/// headroom is one batch out of date.
const UNWRITTEN_DIVISOR: u64 = 4;
/// A follower that sits out gets the entries up to a compaction if they take at most this fraction
/// of a segment. Its reserve holds that much twice.
const OFFER_DIVISOR: u64 = 8;

/// A member's shortage of disk space, and its withdrawal.
#[derive(Debug, Default)]
pub(crate) struct Shortage {
    /// Set from `Pressure::Short` until `Pressure::Ample`, so that the member does not flap.
    is_short: bool,
    service: Service,
    /// The bytes that fit before a shortage, if they are known.
    headroom: Option<u64>,
    unwritten: UnwrittenEntries,
    /// The last compaction that this node has applied since its start.
    compaction: Index,
}

/// Counts the bytes of the received entries until they are durable.
#[derive(Debug, Default)]
struct UnwrittenEntries {
    /// The bytes in each write in flight, by its number.
    writes: VecDeque<(u64, u64)>,
    /// The bytes since the last turn.
    new_bytes: u64,
    total_bytes: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Service {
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

    /// Returns false if the entries in `body` may not fit on the disk, so that it must be dropped.
    pub(crate) fn admit(&mut self, body: &Body) -> bool {
        let (Body::Append { entries, .. } | Body::Feed { entries, .. }) = body else { return true };
        let bytes: u64 = entries.iter().map(|entry| entry.data.len() as u64).sum();

        let unwritten = &mut self.unwritten;
        let bytes_max = self.headroom.unwrap_or(u64::MAX) / UNWRITTEN_DIVISOR;
        if bytes > 0 && unwritten.total_bytes > 0 && unwritten.total_bytes + bytes > bytes_max {
            return false;
        }

        unwritten.new_bytes += bytes;
        unwritten.total_bytes += bytes;
        true
    }

    /// Assigns the entries since the last turn to the write `number`, or forgets them if this turn
    /// writes nothing.
    pub(crate) fn write_started(&mut self, number: Option<u64>) {
        let bytes = std::mem::take(&mut self.unwritten.new_bytes);
        match number {
            Some(number) if bytes > 0 => self.unwritten.writes.push_back((number, bytes)),
            Some(_) | None => self.unwritten.total_bytes -= bytes,
        }
    }

    /// Records that the writes up to `number` are durable.
    pub(crate) fn persisted(&mut self, number: u64) {
        let UnwrittenEntries { writes, total_bytes, .. } = &mut self.unwritten;
        while let Some((_, bytes)) = writes.pop_front_if(|(write, _)| *write <= number) {
            *total_bytes -= bytes;
        }
    }

    /// Records that the entry at `index` was a compaction.
    pub(crate) fn compacted(&mut self, index: Index) {
        self.compaction = index;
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

impl<C: ClientWaiters> Node<C> {
    /// Records how scarce disk space is, and how many bytes fit before a shortage.
    pub fn set_space(&mut self, pressure: Pressure, headroom: u64) {
        self.shortage.headroom = Some(headroom);
        self.checkpoints.set_short_of_space(pressure == Pressure::Short);
        match pressure {
            Pressure::Short => self.shortage.is_short = true,
            Pressure::Low => {}
            Pressure::Ample => {
                self.shortage.is_short = false;
                self.raft.set_lacks_space(false);
            }
        }
    }

    /// Withdraws the member or brings it back. Runs at the start of each turn.
    pub(crate) fn update_service(&mut self) {
        let is_short = self.shortage.is_short;
        let sits_out = is_short && self.raft.can_spare_own_disk();
        let must_withdraw = sits_out || (is_short && self.raft.is_disk_stalled());

        match (self.shortage.service, must_withdraw) {
            (Service::Serving | Service::CatchingUp { .. }, true) => self.withdraw(),
            (Service::Withdrawn { .. } | Service::CatchingUp { is_reading: false }, false) => {
                self.shortage.service = Service::CatchingUp { is_reading: true };
                self.push_read(ReadIndexWaiter::CatchUp);
            }
            (Service::Withdrawn { .. }, true)
            | (Service::Serving | Service::CatchingUp { is_reading: true }, false) => {}
        }

        // After this report, the outcome of a write in flight would never arrive.
        let is_draining = sits_out && self.writes.waiting() > 0 && !self.is_drain_over();
        if is_short && !is_draining {
            self.raft.set_lacks_space(true);
        }
    }

    /// Lets the followers that sit out reach the last compaction, if they are close to it. It may
    /// be their own data that fills their disks.
    pub(crate) fn offer_compaction(&mut self) {
        if self.now.is_multiple_of(u64::from(self.options.election_ticks)) {
            let bytes_max = self.options.segment_bytes / OFFER_DIVISOR;
            self.raft.offer_entries(self.shortage.compaction, bytes_max);
        }
    }

    /// Returns true if the pending writes must fail, because no entries arrive to complete them.
    pub(crate) fn abandons_writes(&mut self) -> bool {
        self.is_drain_over() && self.raft.can_spare_own_disk()
    }

    fn withdraw(&mut self) {
        let drain_ticks = self.options.election_ticks / DRAIN_DIVISOR;
        let drain_until = self.now.saturating_add(u64::from(drain_ticks));
        self.shortage.service = Service::Withdrawn { drain_until };

        // A lease request waits only on the leader, and can be served by the next one.
        for reader in self.reads.take_all() {
            let is_client = matches!(reader, ReadIndexWaiter::Client(_));
            let failure =
                if is_client { RequestFailure::Withdrawn } else { RequestFailure::LeaderChanged };
            self.fail_read(reader, failure);
        }
    }

    fn is_drain_over(&self) -> bool {
        matches!(self.shortage.service, Service::Withdrawn { drain_until } if self.now >= drain_until)
    }
}
