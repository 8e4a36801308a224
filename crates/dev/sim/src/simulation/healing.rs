//! The healing phase: all faults stop, and the cluster must recover by itself.
//!
//! The cluster is healthy when a write and a linearizable read succeed on every member, all short
//! leases have expired, and all members have applied the same log and have the same state.

use super::clients::read_everything;
use super::probe::{HealingPhase, RecoveryProbe};
use super::{SimEvent, Simulation, TICK, TraceEvent};
use crate::check::states::describe;
use crate::check::watches::{Incarnation, WatchCheckContext};
use crate::check::{CheckResult, ensure};
use crate::queue::{MS, Time};
use crate::workload::v2::unix_ns;

/// Time limit for the cluster to recover.
const HEALING_MAX: Time = 300 * TICK;
/// Interval between health checks.
const PROBE_EVERY: Time = 100 * MS;
/// A probe request with no response is retried after this timeout.
const PROBE_TIMEOUT: Time = 30 * TICK;

/// Probe requests per member: one write and one read.
const STEPS: usize = 2;

impl Simulation {
    pub(super) fn heal(&mut self) -> CheckResult {
        self.note(TraceEvent::Healed);
        self.healing = Some(HealingPhase::starting_at(self.now));
        self.network.heal();
        for member in 0..self.members.len() {
            self.members[member].disk.stop_after(u64::MAX);
            self.members[member].slow_until = 0;
            self.members[member].hung_until = 0;
            self.members[member].crash_on_next_write = false;
            self.members[member].clock_ahead_ms = 0;
            self.members[member].checkpoints_fail_until = 0;
            self.put_directory_back(member)?;
            self.evict_neighbor(member);
            let incarnation = self.members[member].incarnation;
            self.resume(member, incarnation);
        }
        self.queue.push(self.now + PROBE_EVERY, SimEvent::Probe);
        Ok(())
    }

    pub(super) fn probe(&mut self) -> CheckResult {
        if self.drill.is_running() {
            self.queue.push(self.now + PROBE_EVERY, SimEvent::Probe);
            return self.continue_drill();
        }

        let Some(healing) = &self.healing else { return Ok(()) };
        let late = self.now - healing.since > HEALING_MAX;
        if late && self.waits_for_removed_leader() {
            self.is_healthy = true;
            return Ok(());
        }
        ensure(!late, || format!("the cluster does not recover: {}", self.diagnosis()))?;

        for member in 0..self.members.len() {
            if self.is_member(member) {
                self.probe_member(member);
            } else {
                self.retire(member);
            }
        }

        if self.check_healthy()? && !self.start_drill()? {
            self.finish_watches()?;
            self.is_healthy = true;
            self.note(TraceEvent::Healthy);
            return Ok(());
        }

        self.queue.push(self.now + PROBE_EVERY, SimEvent::Probe);
        Ok(())
    }

    /// Returns whether the only voter does not know that the other one's removal is committed. As
    /// in etcd, it then needs the removed member.
    fn waits_for_removed_leader(&self) -> bool {
        let members = self.history.model().members();
        let is_stuck = |process: &crate::member::SimProcess| {
            let (raft, id) = (process.node.raft(), process.node.options().id);
            let is_removed = |other: quoin_raft::NodeId| members.is_removed(other.0);
            let [a, b] = raft.conf().voters[..] else { return false };
            [a, b].contains(&id) && (is_removed(a) || is_removed(b))
        };
        let mut processes = self.members.iter().filter_map(|member| member.process.as_ref());
        self.plan.has_witness() && processes.any(|process| is_stuck(process))
    }

    /// Continues the probe of `member`. Returns true once its write and its read have succeeded.
    pub(super) fn probe_member(&mut self, member: usize) -> bool {
        let now = self.now;
        let Some(probe) = self.probe_of(member) else { return false };
        let waits = probe.waits_for.is_some_and(|(_, since)| now - since < PROBE_TIMEOUT);
        if waits || probe.succeeded == STEPS {
            return !waits;
        }
        let ask = if probe.succeeded == 0 { self.workload.plain_put() } else { read_everything() };
        let request = self.send_request(member, ask, None);
        if let Some(probe) = self.probe_of(member) {
            probe.waits_for = Some((request, now));
        }
        false
    }

    fn probe_of(&mut self, member: usize) -> Option<&mut RecoveryProbe> {
        self.healing.as_mut().map(|healing| healing.probes.entry(member).or_default())
    }

    /// Advances the member's probe if `request`, which succeeded, belongs to it.
    pub(super) fn probed(&mut self, member: usize, request: u64) {
        let Some(probe) = self.probe_of(member) else { return };
        if probe.waits_for.take_if(|(waits_for, _)| *waits_for == request).is_some() {
            probe.succeeded += 1;
        }
    }

    /// Lets the member's probe retry if `request`, which failed, belongs to it.
    pub(super) fn probe_failed(&mut self, member: usize, request: u64) {
        if let Some(probe) = self.probe_of(member) {
            probe.waits_for.take_if(|(waits_for, _)| *waits_for == request);
        }
    }

    fn check_healthy(&self) -> Result<bool, crate::check::Violation> {
        let Some(healing) = &self.healing else { return Ok(false) };
        let members = (0..self.members.len()).filter(|&member| self.is_member(member));
        let mut probes = members.clone().map(|member| healing.probes.get(&member));
        let probed = probes.all(|probe| probe.is_some_and(|probe| probe.succeeded == STEPS));

        let last = self.agreement.last();
        let is_caught_up = |member: usize| {
            self.members[member].process.as_ref().is_some_and(|process| {
                let status = process.node.status();
                let needs_record = self.needs_record(process.node.store().membership());
                status.applied == last && status.commit == last && !needs_record
            })
        };
        if !probed
            || !members.clone().all(is_caught_up)
            || self.leases.due().is_some()
            || self.v2_due()
        {
            return Ok(false);
        }

        let mut states = Vec::new();
        for process in self.members.iter().filter_map(|member| member.process.as_ref()) {
            let view = process.node.store().view();
            self.check_content(&view)?;
            states.push(describe(&view)?);
        }
        ensure(states.windows(2).all(|pair| pair[0] == pair[1]), || {
            format!("equal logs produced different states: {states:#?}")
        })?;
        Ok(true)
    }

    /// Returns whether a v2 key is past its expiration time but still present.
    fn v2_due(&self) -> bool {
        self.history.model().v2().due(unix_ns(self.now)).is_some()
    }

    /// Checks that every watcher has received all of its events.
    fn finish_watches(&mut self) -> CheckResult {
        for (position, member) in self.members.iter().enumerate() {
            let Some(process) = &member.process else { continue };
            let view = process.node.store().view();
            let incarnation = Incarnation { member: position, number: member.incarnation };
            let (model, coverage) = (self.history.model(), &mut self.coverage);
            let mut context = WatchCheckContext { model, coverage, sabotage: None };
            self.watches.finish(incarnation, &view, &mut context)?;
        }
        Ok(())
    }

    pub(super) fn diagnosis(&self) -> String {
        let (last, due) = (self.agreement.last(), self.leases.due());
        let mut text = format!("committed {last}, unexpired lease: {due:?}");
        for (position, member) in self.members.iter().enumerate() {
            let probe = self.healing.as_ref().and_then(|healing| healing.probes.get(&position));
            let status = member.process.as_ref().map(|process| process.node.raft().status());
            text += &format!("\n{position}: {probe:?} {status:?}");
            text += &self.describe_disk(position);
        }
        text
    }
}
