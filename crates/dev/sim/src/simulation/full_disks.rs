//! Reports the free disk space to the members, and checks that writes continue whenever a
//! quorum has space.
//!
//! The check runs whenever there is no other fault. The first step of the drill also fills the
//! disks of a minority, and requires writes through all other members.

use quoin_datadir::budget::{LogBacklog, Pressure};
use quoin_raft::Role;

use super::probe::{DrillStep, HealingPhase};
use super::{Simulation, TraceEvent};
use crate::check::{CheckResult, ensure};
use crate::coverage::Mark;
use crate::member::{Neighbor, SimInput, SimProcess};
use crate::queue::{SECOND, Time};
use crate::sabotage::Sabotage;

/// Ticks between adjustments of the reserve.
const POLL_TICKS: u64 = 10;
/// Election timeouts within which the members must react to a change of their space.
const REACTION_TIMEOUTS: u64 = 5;
/// How long the disks of a minority stay full.
const MINORITY_FULL: Time = 12 * SECOND;
/// The time limit for a write and a read through every other member.
const ROUND_MAX: Time = 15 * SECOND;

impl Simulation {
    /// Passes the node's demand to the budget and the budget's verdict to the node, and checks what
    /// the member does about it. Call this on each tick.
    pub(super) fn measure_space(&mut self, member: usize) -> CheckResult {
        if !self.plan.has_finite_disk() {
            return Ok(());
        }
        let ignores_failures = self.has_bug(Sabotage::FailingCheckpointsIgnored)
            || self.has_bug(Sabotage::LogBytesUncounted);
        let process = self.process(member);
        let mut demand = process.node.disk_demand();
        if ignores_failures {
            demand.log = LogBacklog::Bounded;
        }
        process.budget.gauge().set_demand(demand);
        if process.ticks.is_multiple_of(POLL_TICKS) {
            process.budget.poll();
        }

        self.report_space(member);
        self.count_full_disk(member, demand.log);
        self.check_rejections(member)?;
        self.check_full_member(member)
    }

    /// Queues the budget's last sample for the node.
    pub(super) fn report_space(&mut self, member: usize) {
        let process = self.process(member);
        let gauge = process.budget.gauge();
        let pressure = gauge.pressure();
        let headroom = gauge.headroom();
        if process.space.pressure == pressure && process.space.headroom == headroom {
            return;
        }

        process.inbox.push_back(SimInput::Space { pressure, headroom });
        process.space.headroom = headroom;
        if std::mem::replace(&mut process.space.pressure, pressure) != pressure {
            self.note(TraceEvent::Pressure { member, level: pressure as u8 });
        }
    }

    fn count_full_disk(&mut self, member: usize, log: LogBacklog) {
        let status = self.process(member).node.status();
        if !status.full_voter.is_none() {
            self.coverage.hit(Mark::QuorumLacksSpace);
        } else if status.service.is_withdrawn() && log == LogBacklog::Stuck {
            self.coverage.hit(Mark::WithdrawnForCheckpoints);
        } else if status.service.to_serving == Some(quoin_health::Obstacle::DiskFull) {
            self.coverage.hit(Mark::WithdrawnForSpace);
        }
    }

    /// Fails if `member` keeps rejecting writes with NOSPACE although a quorum has space.
    fn check_rejections(&mut self, member: usize) -> CheckResult {
        let rejects = !self.process(member).node.status().full_voter.is_none();
        let is_wrong = rejects && self.is_spared_by_quorum(member);
        let ticks_max = self.reaction_ticks();

        let ticks = &mut self.process(member).space.wrong_ticks;
        *ticks = if is_wrong { *ticks + 1 } else { 0 };
        ensure(*ticks <= ticks_max, || {
            format!("member {member} rejects writes although a quorum has space")
        })
    }

    /// Fails if `member` lacks space while a quorum has space, and keeps leading, serving or
    /// taking entries.
    fn check_full_member(&mut self, member: usize) -> CheckResult {
        let lacks_space = self.process(member).space.pressure == Pressure::Full;
        let must_sit_out = lacks_space && self.is_spared_by_quorum(member);
        let ticks_max = self.reaction_ticks();
        // At other times, it may take the entries up to a compaction.
        let is_drill = matches!(self.drill.step, DrillStep::WriteWithoutMinority { .. });

        let SimProcess { node, space, .. } = self.process(member);
        let status = node.status();
        let last_index = node.raft().last_entry().index;
        let has_grown = space.last_index != last_index;
        space.last_index = last_index;

        // A new leader sends entries until it gets the member's report.
        let term = node.raft().term();
        let is_same_term = std::mem::replace(&mut space.term, term) == term;
        space.spared_ticks = if must_sit_out && is_same_term { space.spared_ticks + 1 } else { 0 };
        if space.spared_ticks <= ticks_max {
            return Ok(());
        }

        ensure(!status.is_leader, || format!("member {member} leads on a full disk"))?;
        ensure(status.service.is_withdrawn(), || format!("member {member} lets its clients wait"))?;
        ensure(!(has_grown && is_drill), || {
            format!("member {member} spends its reserve on entries")
        })
    }

    /// Returns whether there is no fault but full disks, and a leader of `member` has a majority of
    /// voters with ample space.
    fn is_spared_by_quorum(&mut self, member: usize) -> bool {
        if !self.has_only_disk_faults() {
            return false;
        }

        let Some(process) = &self.members[member].process else { return false };
        let leader = self.position(process.node.status().leader);
        let Some(leader) = leader.and_then(|it| self.members[it].process.as_ref()) else {
            return false;
        };
        if leader.node.raft().role() != Role::Leader {
            return false;
        }

        let voters = &leader.node.raft().conf().voters;
        let has_space = |process: &&SimProcess| {
            voters.contains(&process.id()) && process.space.pressure == Pressure::Ample
        };
        let processes = self.members.iter().filter_map(|machine| machine.process.as_deref());
        processes.filter(has_space).count() > voters.len() / 2
    }

    /// Returns whether every message arrives, and every running member responds to it.
    fn has_only_disk_faults(&mut self) -> bool {
        let network = self.plan.network;
        let is_reliable = self.healing.is_some() || (network.lost == 0 && network.late == 0);

        let count = self.members.len();
        let mut links = (0..count).flat_map(|from| (0..count).map(move |to| (from, to)));
        let is_connected = !links.any(|(from, to)| from != to && self.network.is_cut(from, to));

        let mut running = self.members.iter().filter(|machine| machine.process.is_some());
        let all_respond = running.all(|machine| {
            machine.is_active() && self.now >= machine.slow_until.max(machine.hung_until)
        });
        is_reliable && is_connected && all_respond
    }

    fn reaction_ticks(&self) -> u64 {
        REACTION_TIMEOUTS * u64::from(self.plan.limits.election_ticks)
    }

    /// Fills the disks of as many voters as the cluster can spare, often including the leader's.
    pub(super) fn fill_minority(&mut self, leader: usize) {
        let ids = self.process(leader).node.raft().conf().voters.clone();
        let mut voters: Vec<usize> = ids.into_iter().filter_map(|id| self.position(id)).collect();
        let first = self.rng.below(voters.len());
        voters.rotate_left(first);

        let spare = (voters.len() - 1) / 2;
        for &member in &voters[..spare] {
            self.fill_disk(member, 0, Neighbor { leaves_at: Time::MAX, is_greedy: true });
        }

        let until = self.now + if spare > 0 { MINORITY_FULL } else { 0 };
        self.drill.go_to(DrillStep::WriteWithoutMinority { until });
        self.healing = Some(HealingPhase::starting_at(self.now));
    }

    /// Writes and reads through every member that has space, in rounds. After `until`, frees the
    /// full disks, whose members must then catch up.
    pub(super) fn write_without_minority(&mut self, until: Time) -> CheckResult {
        let since = self.healing.as_ref().map_or(self.now, |healing| healing.since);
        ensure(self.now - since <= ROUND_MAX, || {
            format!("writes stop although a quorum has space: {}", self.diagnosis())
        })?;

        let mut is_round_over = true;
        for member in 0..self.members.len() {
            if self.is_member(member) && self.members[member].neighbor.is_none() {
                is_round_over &= self.probe_member(member);
            }
        }
        if !is_round_over {
            return Ok(());
        }

        let mut processes = self.members.iter().filter_map(|machine| machine.process.as_ref());
        if processes.any(|process| process.node.status().service.is_withdrawn()) {
            self.coverage.hit(Mark::WroteWithoutMinority);
        }
        self.healing = Some(HealingPhase::starting_at(self.now));
        if self.now >= until {
            (0..self.members.len()).for_each(|member| self.evict_neighbor(member));
            self.drill.go_to(DrillStep::MinorityCatchesUp);
        }
        Ok(())
    }
}
