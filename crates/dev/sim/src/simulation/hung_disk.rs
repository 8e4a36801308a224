//! Checks that a member with a hung disk applies only a bounded amount ahead of it, and that such a
//! leader steps down when the other members could continue without it.
//!
//! The second check applies only when there are no other faults. With message loss, or with slow
//! or stopped peers, leadership transfers may fail indefinitely.

use quoin_health::Obstacle;
use quoin_raft::{Entry, EntryKind};

use super::Simulation;
use crate::check::{CheckResult, ensure};
use crate::coverage::Mark;

/// Election timeouts, after the first, within which a leader with a hung disk must step down.
const STEP_DOWN_TIMEOUTS: u64 = 4;

impl Simulation {
    /// Fails if a member is too far ahead of its log, or has applied a membership change that a
    /// crash could lose.
    pub(super) fn check_unsynced(&mut self, member: usize) -> CheckResult {
        let node = &self.process(member).node;
        let status = node.status();
        let bytes_max = node.options().memory.unsynced_bytes() as u64;
        let mut unsynced = node.raft().entries_from(node.raft().durable_index().next(), u64::MAX);
        unsynced.retain(|entry| entry.index <= status.applied);
        if status.service.to_serving == Some(Obstacle::DiskStalled) {
            self.coverage.hit(Mark::WithdrawnForStall);
        }

        let bytes: u64 = unsynced.iter().map(Entry::size).sum();
        ensure(bytes <= bytes_max, || {
            format!("member {member} is {bytes} bytes ahead of its log")
        })?;
        ensure(unsynced.iter().all(|entry| entry.kind == EntryKind::Normal), || {
            format!("member {member} has applied a membership change before its sync")
        })
    }

    /// Counts the ticks for which a leader should have stepped down, and fails if there are too
    /// many.
    pub(super) fn check_hung_leader(&mut self, member: usize) -> CheckResult {
        let must = self.must_step_down(member);
        let leads = self.process(member).node.status().is_leader;
        let machine = &mut self.members[member];
        let before = machine.hung_ticks;
        machine.hung_ticks = if must && leads { before + 1 } else { 0 };
        if before > 0 && must && !leads {
            self.coverage.hit(Mark::HungLeaderSteppedDown);
        }
        let ticks = self.members[member].hung_ticks;
        let max_ticks = STEP_DOWN_TIMEOUTS * u64::from(self.plan.limits.election_ticks);
        ensure(ticks <= max_ticks, || {
            format!("member {member} is still leader after {ticks} ticks with a hung disk")
        })
    }

    /// Returns whether the member's disk has hung for over an election timeout while a healthy
    /// majority of other members has a longer durable log.
    fn must_step_down(&mut self, member: usize) -> bool {
        let Some(process) = &self.members[member].process else { return false };
        let members = self.members.len();
        let election_ticks = self.plan.limits.election_ticks;
        let timeout = self.members[member].tick * u64::from(election_ticks);
        let hangs = process.syncing.is_some() && self.now > process.syncing_since + timeout;
        let network = self.plan.network;
        let is_fault_free =
            network.lost == 0 && network.late == 0 && self.plan.faults.change_members.is_none();
        if !hangs || !is_fault_free || self.healing.is_some() {
            return false;
        }

        let last = self.members[member].shadow.durable().last().index;
        let mut healthy_ahead = 0;
        for other in (0..members).filter(|&other| other != member) {
            let machine = &self.members[other];
            let is_fast = self.now >= machine.slow_until && self.now >= machine.hung_until;
            let is_ahead = machine.shadow.durable().last().index > last;
            if !machine.is_active() || !is_fast || machine.crash_on_next_write {
                return false;
            }
            healthy_ahead += usize::from(is_ahead);
        }

        let mut links = (0..members).flat_map(|from| (0..members).map(move |to| (from, to)));
        let is_connected = !links.any(|(from, to)| from != to && self.network.is_cut(from, to));
        is_connected && healthy_ahead > members / 2
    }
}
