//! Schedules and injects faults.

use quoin_raft::Index;
use quoin_vfs::CrashMode;

use super::{SimEvent, Simulation, TraceEvent};
use crate::check::CheckResult;
use crate::coverage::Mark;
use crate::event::FaultKind;
use crate::member::SimInput;
use crate::network::Cut;
use crate::queue::{MS, SECOND, Time};
use crate::rng::Rng;
use crate::trace::hash_of;

/// All fault kinds, in scheduling order.
const KINDS: [FaultKind; 20] = [
    FaultKind::Crash,
    FaultKind::CrashAll,
    FaultKind::CrashInWrite,
    FaultKind::Partition,
    FaultKind::LongIsolation,
    FaultKind::Flapping,
    FaultKind::Pause,
    FaultKind::SlowDisk,
    FaultKind::Transfer,
    FaultKind::StaleSnapshot,
    FaultKind::NonMemberMessage,
    FaultKind::BadProposal,
    FaultKind::HungDisk,
    FaultKind::Learner,
    FaultKind::ChangeMembers,
    FaultKind::ClockJump,
    FaultKind::Witness,
    FaultKind::Neighbor,
    FaultKind::BrokenCheckpoints,
    FaultKind::EditFiles,
];

/// Multiplier that turns a fault's sequence number into a seed.
const FAULT_SEED: u64 = 0x9e37_79b9_7f4a_7c15;

/// Maximum sizes of a clock jump in either direction: ten seconds or one hour.
const CLOCK_JUMPS_MS: [u64; 2] = [10_000, 3_600_000];

impl Simulation {
    pub(super) fn schedule_faults(&mut self) {
        KINDS.into_iter().for_each(|fault| self.schedule(fault));
    }

    fn schedule(&mut self, fault: FaultKind) {
        if let Some(mean) = self.interval(fault) {
            let after = self.faults.around(mean);
            self.queue.push(self.now + after, SimEvent::FaultKind(fault));
        }
    }

    fn interval(&self, fault: FaultKind) -> Option<Time> {
        let faults = &self.plan.faults;
        match fault {
            FaultKind::Crash => faults.crash,
            FaultKind::CrashAll => faults.crash_all,
            FaultKind::CrashInWrite => faults.crash_in_write,
            FaultKind::Partition => faults.partition,
            FaultKind::LongIsolation => faults.long_isolation,
            FaultKind::Flapping => faults.flapping,
            FaultKind::Pause => faults.pause,
            FaultKind::SlowDisk => faults.slow_disk,
            FaultKind::Transfer => faults.transfer,
            FaultKind::StaleSnapshot => faults.stale_snapshot,
            FaultKind::NonMemberMessage => faults.unknown_sender,
            FaultKind::BadProposal => faults.bad_proposal,
            FaultKind::Learner => faults.learner,
            FaultKind::HungDisk => faults.hung_disk,
            FaultKind::ChangeMembers => faults.change_members,
            FaultKind::ClockJump => faults.clock_jump,
            FaultKind::Witness => faults.witness,
            FaultKind::Neighbor => faults.neighbor,
            FaultKind::BrokenCheckpoints => faults.broken_checkpoints,
            FaultKind::EditFiles => faults.edit_files,
        }
    }

    pub(super) fn inject(&mut self, fault: FaultKind) -> CheckResult {
        if self.healing.is_some() {
            return Ok(());
        }

        self.schedule(fault);
        self.fault_count += 1;
        // Reseed for each fault, so that omitting other faults does not change this one.
        self.faults = Rng::new(self.seed ^ self.fault_count.wrapping_mul(FAULT_SEED));
        if self.plan.kept_faults.as_ref().is_some_and(|kept| !kept.contains(&self.fault_count)) {
            return Ok(());
        }

        self.note(TraceEvent::FaultInjected { number: self.fault_count, fault });
        let victim = self.victim();
        match fault {
            FaultKind::Crash => {
                if self.members[victim].process.is_some() {
                    self.coverage.hit(Mark::Crash);
                    let mode = self.crash_mode();
                    self.crash(victim, mode);
                }
            }
            FaultKind::CrashAll => self.crash_all(),
            FaultKind::CrashInWrite => self.stop_disk(victim),
            FaultKind::Partition => self.partition(victim),
            FaultKind::LongIsolation => self.isolate_for_long(victim),
            FaultKind::Flapping => self.flap(victim),
            FaultKind::Pause => self.pause(victim),
            FaultKind::SlowDisk => {
                self.coverage.hit(Mark::SlowDisk);
                self.note(TraceEvent::SlowDisk { member: victim });
                let until = self.now + self.faults.around(3 * SECOND);
                self.members[victim].slow_until = until;
                if self.seed % 4 == 2 {
                    self.input(victim, SimInput::SealLog);
                    self.input(victim, SimInput::Erase(Index(u64::MAX)));
                }
            }
            FaultKind::Transfer => self.force_leader_change(victim),
            FaultKind::StaleSnapshot => self.send_stale_snapshot(victim)?,
            FaultKind::NonMemberMessage => self.send_as_non_member(victim),
            FaultKind::BadProposal => self.send_bad_proposal(victim),
            FaultKind::Learner => self.add_learner(victim),
            FaultKind::HungDisk => self.hang_disk(),
            FaultKind::ChangeMembers => self.change_members(),
            FaultKind::ClockJump => self.set_clock(victim),
            FaultKind::Witness => self.inject_witness_fault(victim),
            FaultKind::Neighbor => self.admit_neighbors(victim),
            FaultKind::BrokenCheckpoints => self.break_checkpoints(victim),
            FaultKind::EditFiles => self.edit_files(victim)?,
        }
        Ok(())
    }

    /// Picks a random member, with a bias toward the leader.
    fn victim(&mut self) -> usize {
        let leader = self.leader();
        match leader {
            Some(leader) if self.faults.chance(400) => leader,
            Some(_) | None => self.faults.below(self.members.len()),
        }
    }

    pub(super) fn leader(&self) -> Option<usize> {
        let status = |member: &crate::member::SimMachine| {
            member.process.as_ref().map(|process| process.node.status())
        };
        let leaders = self.members.iter().enumerate().filter_map(|(position, member)| {
            let status = status(member).filter(|status| status.is_leader)?;
            Some((status.term, position))
        });
        leaders.max().map(|(_, position)| position)
    }

    fn crash_all(&mut self) {
        self.coverage.hit(Mark::CrashAll);
        let same = self.faults.chance(500);
        for member in 0..self.members.len() {
            let mode = if same { CrashMode::KeepSynced } else { self.crash_mode() };
            if self.members[member].process.is_some() {
                self.crash(member, mode);
            }
        }
    }

    /// Arranges for the member to crash in the middle of an upcoming disk write.
    fn stop_disk(&mut self, member: usize) {
        if self.members[member].process.is_none() {
            return;
        }
        if self.faults.chance(600) {
            self.members[member].crash_on_next_write = true;
            self.note(TraceEvent::CrashOnNextWrite { member });
            return;
        }
        let operations = self.faults.between(0, 30);
        let disk = &self.members[member].disk;
        disk.stop_after(disk.ops() + operations);
        self.note(TraceEvent::DiskWillStop { member });
    }

    /// Hangs the disk of the leader, or of a random member if there is none, for several seconds.
    fn hang_disk(&mut self) {
        let member = self.leader().unwrap_or_else(|| self.faults.below(self.members.len()));
        self.coverage.hit(Mark::HungDisk);
        self.note(TraceEvent::HungDisk { member });
        self.members[member].hung_until = self.now + self.faults.between(4, 12) * SECOND;
    }

    /// Makes a member's wall clock jump. Timeouts use ticks, so this affects only request IDs and
    /// the time at which a leader expires v2 keys.
    fn set_clock(&mut self, member: usize) {
        self.coverage.hit(Mark::ClockJump);
        let range_ms = *self.faults.pick(&CLOCK_JUMPS_MS);
        let ahead = i64::try_from(self.faults.between(0, 2 * range_ms)).unwrap_or(0);
        let ahead_ms = ahead - i64::try_from(range_ms).unwrap_or(0);
        self.members[member].clock_ahead_ms = ahead_ms;
        self.note(TraceEvent::ClockJump { member, ahead_ms });
    }

    fn partition(&mut self, victim: usize) {
        let members = self.members.len();
        let others = |member: usize| (0..members).filter(move |&other| other != member);
        let cut: Cut = match self.faults.between(0, 4) {
            0 => {
                self.coverage.hit(Mark::PartitionSplit);
                let side: Vec<bool> = (0..members).map(|_| self.faults.chance(500)).collect();
                pairs(members).filter(|&(from, to)| side[from] != side[to]).collect()
            }
            1 => {
                // A bridge partition: two groups that can both still reach one member.
                self.coverage.hit(Mark::PartitionSplit);
                let apart = |from: usize, to: usize| from != victim && to != victim;
                let side: Vec<bool> = (0..members).map(|_| self.faults.chance(500)).collect();
                let halves = pairs(members).filter(|&(from, to)| side[from] != side[to]);
                halves.filter(|&(from, to)| apart(from, to)).collect()
            }
            2 => {
                self.coverage.hit(Mark::PartitionOneWay);
                others(victim).map(|other| (other, victim)).collect()
            }
            3 => {
                self.coverage.hit(Mark::PartitionOneWay);
                others(victim).map(|other| (victim, other)).collect()
            }
            _ => {
                // A leader that keeps a follower can still get read index requests from it.
                let leader = self.leader().unwrap_or(victim);
                let keeps_follower = members > 3 && self.faults.chance(500);
                let side = |member| member == leader || (keeps_follower && member == victim);
                self.coverage.hit(Mark::PartitionLeader);
                pairs(members).filter(|&(from, to)| side(from) != side(to)).collect()
            }
        };

        let length = self.faults.around(2 * SECOND);
        self.cut(&cut);
        self.queue.push(self.now + length, SimEvent::Reconnect(cut));
    }

    fn isolate_for_long(&mut self, victim: usize) {
        self.coverage.hit(Mark::LongIsolation);
        let length = self.faults.around(6 * SECOND);
        self.isolate(victim, length);
    }

    /// Sometimes schedules a fault for a newly elected leader, to interrupt its first replication.
    pub(super) fn schedule_new_leader_fault(&mut self, member: usize) {
        if self.healing.is_none() && self.faults.chance(self.plan.faults.new_leader_fault) {
            let incarnation = self.members[member].incarnation;
            let after = self.faults.between(0, 300 * MS);
            self.queue.push(self.now + after, SimEvent::NewLeaderFault { member, incarnation });
        }
    }

    /// Crashes, pauses or isolates a newly elected leader.
    pub(super) fn fail_new_leader(&mut self, member: usize, incarnation: u32) {
        let machine = &self.members[member];
        if self.healing.is_some() || machine.incarnation != incarnation || machine.process.is_none()
        {
            return;
        }
        self.coverage.hit(Mark::NewLeaderFault);
        match self.faults.between(0, 3) {
            0 | 1 => {
                let mode = self.crash_mode();
                self.crash(member, mode);
            }
            2 => self.pause(member),
            _ => {
                let length = self.faults.around(2 * SECOND);
                self.isolate(member, length);
            }
        }
    }

    fn isolate(&mut self, member: usize, length: Time) {
        let ways = pairs(self.members.len());
        let cut: Cut = ways.filter(|&(from, to)| from == member || to == member).collect();
        self.cut(&cut);
        self.queue.push(self.now + length, SimEvent::Reconnect(cut));
    }

    /// Repeatedly cuts and restores one link.
    fn flap(&mut self, victim: usize) {
        let members = self.members.len();
        if members == 1 {
            return;
        }
        self.coverage.hit(Mark::Flapping);
        let other = (victim + self.faults.below(members - 1) + 1) % members;
        let both = self.faults.chance(500);
        let cut = if both { vec![(victim, other), (other, victim)] } else { vec![(victim, other)] };
        let mut at = self.now;
        for _ in 0..self.faults.between(5, 20) {
            at += self.faults.around(100 * MS);
            self.queue.push(at, SimEvent::Cut(cut.clone()));
            at += self.faults.around(150 * MS);
            self.queue.push(at, SimEvent::Reconnect(cut.clone()));
        }
    }

    pub(super) fn cut(&mut self, cut: &Cut) {
        if self.healing.is_none() {
            self.note(TraceEvent::Cut { links: cut.len(), hash: hash_of_cut(cut) });
            self.network.cut(cut);
            // A firewall that rejects connections produces false evidence.
            if self.rng.chance(200) {
                let witness = self.network.witness();
                let peers = cut.iter().filter(|(from, to)| *from != witness && *to != witness);
                peers.for_each(|&(from, to)| self.report_down(from, to));
            }
        }
    }

    pub(super) fn reconnect(&mut self, cut: &Cut) {
        self.note(TraceEvent::Reconnected { links: cut.len(), hash: hash_of_cut(cut) });
        self.network.reconnect(cut);
    }

    fn pause(&mut self, member: usize) {
        if !self.members[member].is_active() {
            return;
        }
        self.coverage.hit(Mark::Pause);
        self.note(TraceEvent::Paused { member });
        self.members[member].paused_events = Some(Vec::new());
        let incarnation = self.members[member].incarnation;
        let length = self.faults.around(2 * SECOND);
        self.queue.push(self.now + length, SimEvent::Resume { member, incarnation });
    }

    pub(super) fn resume(&mut self, member: usize, incarnation: u32) {
        if self.members[member].incarnation != incarnation {
            return;
        }
        let Some(held) = self.members[member].paused_events.take() else { return };
        self.note(TraceEvent::Resumed { member, held: held.len() });
        self.revoke_as_former_leader(member);
        for event in held {
            self.queue.push(self.now, event);
        }
    }

    /// Requests a leadership transfer, or forces `victim` to campaign.
    fn force_leader_change(&mut self, victim: usize) {
        if self.faults.chance(300) {
            self.coverage.hit(Mark::Campaign);
            self.note(TraceEvent::Campaign { member: victim });
            self.input(victim, SimInput::Campaign);
            return;
        }
        // A follower forwards the request to the leader.
        let to = self.members[self.faults.below(self.members.len())].id;
        self.coverage.hit(Mark::Transfer);
        self.note(TraceEvent::Transfer { member: victim, to: to.0 });
        self.input(victim, SimInput::TransferLeader(to));
    }
}

pub(super) fn pairs(members: usize) -> impl Iterator<Item = (usize, usize)> {
    let pairs = (0..members).flat_map(move |from| (0..members).map(move |to| (from, to)));
    pairs.filter(|(from, to)| from != to)
}

fn hash_of_cut(cut: &Cut) -> u64 {
    hash_of(format!("{cut:?}").as_bytes())
}
