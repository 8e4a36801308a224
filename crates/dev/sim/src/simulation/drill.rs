//! The last phase of a run with finite disks: the cluster must free space on disks that stay full.
//!
//! After a step in which only a minority is full (see `full_disks`), neighbors take every free
//! byte, and one member restarts with a corrupt file. An operator then deletes most keys and
//! compacts. Every member must apply that and give the dead bytes back, using only its reserve.
//! Afterwards the neighbors leave, and the cluster must recover again.

use quoin_api::etcdserverpb::CompactionRequest;
use quoin_vfs::CrashMode;

use super::Simulation;
use super::probe::{Drill, DrillStep, HealingPhase};
use crate::check::{CheckResult, Violation, ensure};
use crate::coverage::Mark;
use crate::member::{Neighbor, SimProcess};
use crate::plan::SpacePlan;
use crate::queue::{SECOND, Time};
use crate::store_files;
use crate::workload::Workload;

/// Time limit for the members to free their dead bytes.
const DRILL_MAX: Time = 90 * SECOND;
/// The pause before the operator repeats a command that has had no effect.
const COMMAND_TIMEOUT: Time = 5 * SECOND;
/// The time that the members get to adjust their reserves.
const SETTLE: Time = 2 * SECOND;

impl Simulation {
    /// Starts the drill on a healthy cluster. Returns false if the run has none left.
    pub(super) fn start_drill(&mut self) -> Result<bool, Violation> {
        if !self.plan.has_finite_disk() || self.drill.step == DrillStep::Done {
            return Ok(false);
        }

        let mut step = DrillStep::Fill;
        if self.drill.step == DrillStep::NotStarted {
            self.check_interrupted_import()?;
            step = DrillStep::FillMinority;
        }
        self.drill = Drill { step, started_at: self.now, acts_at: self.now + SETTLE };
        Ok(true)
    }

    pub(super) fn continue_drill(&mut self) -> CheckResult {
        ensure(self.now - self.drill.started_at <= DRILL_MAX, || self.drill_failure())?;
        let Some(leader) = self.leader() else { return Ok(()) };
        let view = self.process(leader).view.clone();

        let command = match self.drill.step {
            DrillStep::NotStarted | DrillStep::MinorityCatchesUp | DrillStep::Done => {
                unreachable!("the drill is running")
            }
            DrillStep::FillMinority | DrillStep::Fill if self.now < self.drill.acts_at => {
                return Ok(());
            }
            DrillStep::FillMinority => {
                self.fill_minority(leader);
                return Ok(());
            }
            DrillStep::WriteWithoutMinority { until } => return self.write_without_minority(until),
            DrillStep::Fill => return self.fill_all_disks(leader),
            DrillStep::Delete => match Workload::delete_most(&view) {
                Some(deletes) => deletes,
                None => {
                    self.drill.go_to(DrillStep::Compact(view.revision()));
                    return Ok(());
                }
            },
            DrillStep::Compact(revision) if view.compact_revision() < revision => {
                CompactionRequest { revision, physical: false }.into()
            }
            DrillStep::Compact(revision) => {
                self.finish_drill_if_freed(revision);
                return Ok(());
            }
        };
        if self.now >= self.drill.acts_at {
            self.drill.acts_at = self.now + COMMAND_TIMEOUT;
            self.send_request(leader, command, None);
        }
        Ok(())
    }

    fn fill_all_disks(&mut self, leader: usize) -> CheckResult {
        for member in 0..self.members.len() {
            self.fill_disk(member, 0, Neighbor { leaves_at: Time::MAX, is_greedy: false });
        }
        self.drill.go_to(DrillStep::Delete);

        let victim = (leader + 1) % self.members.len();
        if self.members[victim].process.is_some() && self.can_be_spared(victim) {
            self.crash(victim, CrashMode::KeepAll);
            self.corrupt_disk(victim)?;
        }
        Ok(())
    }

    fn finish_drill_if_freed(&mut self, revision: i64) {
        if self.member_with_dead_bytes(revision).is_some() {
            return;
        }
        self.coverage.hit(Mark::DeadBytesFreed);
        self.drill.go_to(DrillStep::Done);
        (0..self.members.len()).for_each(|member| self.evict_neighbor(member));
        self.healing = Some(HealingPhase::starting_at(self.now));
    }

    /// Returns a member whose files do not yet reflect the compaction up to `revision`.
    fn member_with_dead_bytes(&self, revision: i64) -> Option<usize> {
        (0..self.members.len()).filter(|&member| self.is_member(member)).find(|&member| {
            let machine = &self.members[member];
            let has_freed = |process: &SimProcess| {
                // A segment is collected once half of it is dead.
                let bytes_max = 2 * process.view.size() as u64 + SpacePlan::SEGMENT_BYTES / 2;
                process.view.compact_revision() >= revision
                    && store_files::record_bytes(&machine.disk) <= bytes_max
            };
            !machine.process.as_deref().is_some_and(has_freed)
        })
    }

    fn drill_failure(&self) -> String {
        let DrillStep::Compact(revision) = self.drill.step else {
            return format!("keys cannot be deleted on a full disk: {}", self.diagnosis());
        };
        let member = self.member_with_dead_bytes(revision).unwrap_or(0);
        let process = self.members[member].process.as_ref();
        let what = match process.is_some_and(|process| process.node.raft().is_refilling()) {
            true => "has given up its data for a copy that does not fit",
            false => "does not free its dead bytes",
        };
        format!("member {member} {what}: {}", self.diagnosis())
    }
}
