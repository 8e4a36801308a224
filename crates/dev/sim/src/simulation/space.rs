//! Finite disks: the neighbors that fill them, the admission of writes, and the check on their use.
//!
//! A neighbor has no files. It lowers the capacity of the member's file system instead.

use quoin_api::etcdserverpb::request_op::Request as Operation;
use quoin_vfs::{FileSystem as _, OpenMode};
use quoin_wal::LogSpace;

use super::{ProcessEvent, SimEvent, Simulation, TICK, TraceEvent, data_dir};
use crate::check::{CheckResult, ensure};
use crate::coverage::Mark;
use crate::member::Neighbor;
use crate::plan::SpacePlan;
use crate::queue::{MS, SECOND, Time};
use crate::workload::ClientRequest;

/// The pause before the log thread repeats a write to a full disk.
const FULL_RETRY_DELAY: Time = 100 * MS;

impl Simulation {
    /// Gives a starting member its volume, unless a neighbor has taken part of it.
    pub(super) fn size_disk(&mut self, member: usize) {
        let machine = &self.members[member];
        if let (Some(space), None) = (self.plan.space, machine.neighbor) {
            machine.disk.set_capacity(space.volume_bytes);
        }
    }

    /// Fills the disk of `victim`, or all disks.
    pub(super) fn admit_neighbors(&mut self, victim: usize) {
        let fills_all = self.faults.chance(400);
        let leaves_at = self.now + self.faults.around(3 * SECOND);
        for member in (0..self.members.len()).filter(|&member| fills_all || member == victim) {
            let is_greedy = self.faults.chance(300);
            let free = self.faults.between(0, 4 * SpacePlan::SEGMENT_BYTES);
            let free = if self.faults.chance(400) { 0 } else { free };
            self.fill_disk(member, free, Neighbor { leaves_at, is_greedy });
        }
    }

    /// Lets `neighbor` take all but `free` bytes of the free space.
    pub(super) fn fill_disk(&mut self, member: usize, free: u64, neighbor: Neighbor) {
        self.size_disk(member);
        let machine = &mut self.members[member];
        let free = free.min(machine.disk.available_bytes(&data_dir().store()));
        machine.disk.set_capacity(machine.disk.used_bytes() + free);
        machine.neighbor = Some(neighbor);
        self.note(TraceEvent::DiskFilled { member, free, is_greedy: neighbor.is_greedy });
    }

    pub(super) fn evict_neighbor(&mut self, member: usize) {
        if self.members[member].neighbor.take().is_some() {
            self.size_disk(member);
            self.note(TraceEvent::DiskFreed { member });
        }
    }

    pub(super) fn break_checkpoints(&mut self, member: usize) {
        self.members[member].checkpoints_fail_until = self.now + self.faults.around(15 * SECOND);
        self.note(TraceEvent::CheckpointsBroken { member });
    }

    /// Lets the neighbors act, and checks that no member exceeds the documented disk size.
    pub(super) fn share_disks(&mut self) -> CheckResult {
        let documented = self.plan.space.map_or(u64::MAX, SpacePlan::documented_bytes);
        for member in 0..self.members.len() {
            let machine = &self.members[member];
            let used = machine.disk.used_bytes();
            ensure(used <= documented, || {
                let disk = self.describe_disk(member);
                format!("member {member} uses {used} bytes, but {documented} are documented{disk}")
            })?;

            match machine.neighbor {
                Some(neighbor) if neighbor.leaves_at <= self.now => self.evict_neighbor(member),
                Some(Neighbor { is_greedy: true, .. }) => machine.disk.set_capacity(used),
                Some(_) | None => {}
            }
        }
        self.queue.push(self.now + TICK, SimEvent::Space);
        Ok(())
    }

    /// Returns whether the member rejects a request before proposing it, as `grpc::quota` does.
    pub(super) fn lacks_space_for(&self, member: usize, number: u64) -> bool {
        let (Some(space), Some(process), Some(request)) =
            (self.plan.space, &self.members[member].process, self.requests.get(&number))
        else {
            return false;
        };
        if !adds_data(&request.operation) {
            return false;
        }
        // The probes of the healing phase test the disk, not the quota.
        let is_over_quota =
            request.client.is_some() && process.view.size() as u64 >= space.quota_bytes;
        let quorum_lacks_space = !process.node.status().full_voter.is_none();
        is_over_quota || quorum_lacks_space || process.view.has_no_space_alarm()
    }

    /// Repeats the current write later. To the rest of the member, the disk hangs.
    pub(super) fn wait_for_log_space(&mut self, member: usize) {
        self.coverage.hit(Mark::LogWaitedForSpace);
        self.note(TraceEvent::LogWaits { member });
        let process = self.process(member);
        process.wal.set_space(LogSpace::Full);
        process.budget.sample();

        let machine = &mut self.members[member];
        machine.hung_until = machine.hung_until.max(self.now + FULL_RETRY_DELAY + 1);
        self.schedule_in_process(member, FULL_RETRY_DELAY, ProcessEvent::Sync);
    }

    /// Measures the free space before a batch, as the log thread does.
    pub(super) fn check_log_space(&mut self, member: usize) {
        if self.plan.has_finite_disk() {
            let process = self.process(member);
            process.budget.sample();
            process.wal.set_space(process.budget.log_space().for_log());
            self.report_space(member);
        }
    }

    /// Describes a finite disk, for a violation.
    pub(super) fn describe_disk(&self, member: usize) -> String {
        if !self.plan.has_finite_disk() {
            return String::new();
        }
        let machine = &self.members[member];
        let space = machine.process.as_ref().map(|process| process.budget.store_space());
        let mut text = format!("\n  {space:?}\n ");
        for dir in [data_dir().wal(), data_dir().store(), data_dir().snap()] {
            for name in machine.disk.list(&dir).unwrap_or_default() {
                let file = machine.disk.open(&dir.join(&name), OpenMode::Read);
                text += &format!(" {name}={}", file.and_then(|file| file.len()).unwrap_or(0));
            }
        }
        text
    }
}

/// Returns whether the quota applies to a request.
fn adds_data(request: &ClientRequest) -> bool {
    let ClientRequest::Write(write) = request else { return false };
    let mut operations = write.txn.iter().flat_map(|txn| txn.success.iter().chain(&txn.failure));
    write.put.is_some()
        || write.lease_grant.is_some()
        || operations.any(|operation| matches!(operation.request, Some(Operation::RequestPut(_))))
}
