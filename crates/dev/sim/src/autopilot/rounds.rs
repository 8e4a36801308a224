//! Runs a machine's rounds. The policy sees the results of its probes only after a delay, during
//! which the other machines move on.

use std::collections::BTreeSet;

use quoin_api::replica::{is_replica_id, replica_id};
use quoin_autopilot::{
    Action, Decision, Hello, MemberState, NewcomerStep, NodeState, Probe, ProbeFailure, Report,
    Seat, SeatRole,
};
use quoin_raft::NodeId;

use super::machine::{Change, DNS_URL, Disk, Process, Round, encode};
use super::{AutopilotBug, ELECTION_MS, GRACE_MS, World};
use crate::check::{CheckResult, ensure};
use crate::trace::hash_of;

impl World {
    pub(super) fn run_round(&mut self, at: usize) -> CheckResult {
        if self.now_ms < self.machines[at].due_ms {
            return Ok(());
        }

        let Some(Round { mut state, connected, probes }) = self.machines[at].round.take() else {
            self.machines[at].due_ms = self.now_ms + self.rng.between(0, ELECTION_MS / 3);
            self.machines[at].round = self.probe_all(at);
            return Ok(());
        };
        self.machines[at].due_ms = self.now_ms + ELECTION_MS / 2;

        if self.bug == Some(AutopilotBug::ReplicaPromoted) {
            let replicas = state.seats.iter_mut().filter(|seat| seat.role == SeatRole::Replica);
            replicas.for_each(|seat| seat.role = SeatRole::Learner);
        }

        match &mut self.machines[at].process {
            None => Ok(()),
            Some(Process::Blank(newcomer)) => {
                let step = newcomer.round(&probes, self.now_ms);
                self.take_newcomer_step(at, step)
            }
            Some(Process::Member(member)) => {
                let step = member.pilot.round(&state, &connected, &probes, self.now_ms);
                member
                    .routes
                    .extend(step.routes.into_iter().map(|(id, urls)| (id, urls[0].clone())));
                self.waiting.extend(step.waiting);
                self.note_responses(at, &probes);
                self.note_stability(at, &state, &probes);
                self.publish(at);

                if step.is_removed {
                    let seat = state.seats.iter().find(|seat| seat.id == self.machines[at].id);
                    let is_learner = seat.is_some_and(|seat| seat.role != SeatRole::Voter);
                    self.counts.dropped_learners += u64::from(is_learner);
                    self.rejoin(at);
                }
                step.decision.map_or(Ok(()), |decision| self.carry_out(at, decision, &state))
            }
        }
    }

    fn note_responses(&mut self, at: usize, probes: &[Probe]) {
        for report in probes.iter().flat_map(|probe| &probe.result) {
            if matches!(&report.state, NodeState::Member(state) if !state.is_caller_removed) {
                self.responded_ms.insert((self.machines[at].id, report.profile.id), self.now_ms);
            }
        }
    }

    /// Records the members that have certainly been stable, as the leader at `at` sees them.
    fn note_stability(&mut self, at: usize, basis: &MemberState, probes: &[Probe]) {
        let own = self.machines[at].id;
        for &Seat { id, .. } in &basis.seats {
            let mut reports = probes.iter().flat_map(|probe| &probe.result);
            let state = reports.find(|it| it.profile.id == id).map(|it| &it.state);
            let keeps_up = matches!(state, Some(NodeState::Member(it))
                if it.leader == own && it.applied >= basis.applied);
            if !keeps_up || basis.evidence.lagging.contains(&id) {
                self.healthy_since_ms.remove(&(own, id));
                continue;
            }

            let since_ms = *self.healthy_since_ms.entry((own, id)).or_insert(self.now_ms);
            if self.now_ms - since_ms >= 5 * ELECTION_MS {
                self.stable_ms.insert((own, id), self.now_ms);
            }
        }
    }

    fn probe_all(&mut self, at: usize) -> Option<Round> {
        let machine = &self.machines[at];
        let state = machine.state();
        let host = machine.host;
        let dns = machine.dns.clone();

        let routes = machine.member().into_iter().flat_map(|member| &member.routes);
        let is_connected = |id: u64, url: &str| {
            let other = url.parse().ok().and_then(|to| self.reach(host, to));
            other.is_some_and(|at| self.machines[at].id == id && self.machines[at].disk.is_some())
        };
        let connected = routes.filter(|(id, url)| is_connected(**id, url)).map(|(id, _)| *id);
        let connected: BTreeSet<u64> = connected.collect();

        let (hello, urls) = match machine.process.as_ref()? {
            Process::Blank(newcomer) => newcomer.probes(),
            Process::Member(member) => member.pilot.probes(&state, &connected, self.now_ms),
        };

        let mut probes = Vec::new();
        for url in urls {
            let hosts = if url == DNS_URL { dns.clone() } else { vec![url.parse().unwrap_or(0)] };
            for to in hosts {
                let other = self.reach(host, to).filter(|_| !self.rng.chance(self.loss));
                let is_planted = self.bug == Some(AutopilotBug::FoundsWithoutAll);
                let other = other.or((is_planted && state.cluster == 0).then_some(at));
                let result = other.and_then(|other| self.respond(other, &hello));
                let result = result.ok_or(ProbeFailure::Failed("timeout".to_owned()));
                probes.push(Probe { url: url.clone(), result });
            }
        }
        Some(Round { state, connected, probes })
    }

    fn respond(&mut self, at: usize, hello: &Hello) -> Option<Report> {
        let state = self.machines[at].state();
        let mut report = match self.machines[at].process.as_mut()? {
            Process::Blank(newcomer) => newcomer.respond(hello, self.now_ms),
            Process::Member(member) => {
                let is_caller_removed = member.removed.contains(&hello.profile.id);
                member.pilot.respond(hello, MemberState { is_caller_removed, ..state }, self.now_ms)
            }
        };
        match (self.bug, &mut report.state) {
            (Some(AutopilotBug::PriorityCycle), _) => report.profile.priority += 1,
            (Some(AutopilotBug::ReusedId), NodeState::Member(state)) => {
                state.seats.iter_mut().for_each(|seat| seat.is_started = false);
            }
            (_, _) => {}
        }
        Some(report)
    }

    fn take_newcomer_step(&mut self, at: usize, step: NewcomerStep) -> CheckResult {
        let disk = match step {
            NewcomerStep::Wait(reason) => {
                self.waiting.insert(reason);
                return Ok(());
            }
            NewcomerStep::RenewId => {
                self.renew_id(at);
                None
            }
            NewcomerStep::Join { cluster, planned } => {
                let is_founder = planned.iter().any(|seat| seat.id == self.machines[at].id);
                let is_same = is_founder && founded_id(&planned) == cluster;
                Some(Disk::new(cluster, if is_same { planned.len() } else { 0 }))
            }
            NewcomerStep::Found(seats) => Some(self.found(seats)?),
        };
        self.machines[at].disk = disk;
        self.machines[at].start(self.rng.seed());
        Ok(())
    }

    fn found(&mut self, seats: Vec<Seat>) -> Result<Disk, crate::Violation> {
        let cluster = founded_id(&seats);
        let disk = Disk::new(cluster, seats.len());
        if self.cluster.is_none() {
            self.changes.extend(seats.into_iter().map(Change::Found));
        }
        let is_same = *self.cluster.get_or_insert(cluster) == cluster;
        ensure(is_same, || "a second cluster is founded".to_owned()).map(|()| disk)
    }

    /// Proposes the member's name until the membership has it.
    fn publish(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        if machine.seats().iter().any(|seat| seat.id == machine.id && !seat.is_started) {
            let data = encode(self.changes.len());
            self.changes.push(Change::Publish(machine.id, machine.name.clone()));
            machine.raft_mut().map(|raft| raft.propose(vec![data]));
        }
    }

    fn carry_out(&mut self, at: usize, decision: Decision, basis: &MemberState) -> CheckResult {
        let Decision { action, member: id, .. } = decision;
        ensure(action != Action::Promote || !is_replica_id(id), || {
            "a replica is promoted".to_owned()
        })?;
        let state = self.machines[at].state();
        let own = self.machines[at].id;
        if action == Action::Remove {
            self.check_removal(own, id, basis)?;
        }

        let ids = |state: &MemberState| state.seats.iter().map(|it| it.id).collect::<Vec<_>>();
        let is_current =
            state.leader == own && state.term == basis.term && ids(&state) == ids(basis);
        let Some(raft) = self.machines[at].raft_mut().filter(|_| is_current) else { return Ok(()) };

        let counts = &mut self.counts;
        let count = match action {
            Action::Add(_) => &mut counts.added,
            Action::Move(_) => &mut counts.moved,
            Action::Promote => &mut counts.promoted,
            Action::Remove => &mut counts.removed,
            Action::TransferLeadership => &mut counts.transferred,
        };
        *count += 1;

        if action == Action::TransferLeadership {
            raft.transfer_leader(NodeId(id));
        } else if raft.propose_conf_change(encode(self.changes.len())).is_ok() {
            self.changes.push(Change::Decided(id, action));
        }
        Ok(())
    }

    /// Checks that a started member that still has its disk has either responded in this round, or
    /// not for the grace period. A voter must only not have been stable for that long.
    fn check_removal(&self, leader: u64, id: u64, basis: &MemberState) -> CheckResult {
        let is_started = basis.seats.iter().any(|seat| seat.id == id && seat.is_started);
        let has_disk = self.machines.iter().any(|it| it.id == id && it.disk.is_some());
        let has_responded = self.responded_ms.get(&(leader, id)) == Some(&self.now_ms);
        if !is_started || !has_disk || has_responded {
            return Ok(());
        }

        let is_voter = basis.seats.iter().any(|seat| seat.id == id && seat.role == SeatRole::Voter);
        let last_good = if is_voter { &self.stable_ms } else { &self.responded_ms };
        let since_ms = last_good.get(&(leader, id)).map_or(GRACE_MS, |at_ms| self.now_ms - at_ms);
        ensure(since_ms >= GRACE_MS, || {
            format!("{id:x} is removed before the grace period, after {since_ms} ms")
        })
    }

    pub(super) fn renew_id(&mut self, at: usize) {
        let (id, machine) = (self.rng.seed() | 1, &mut self.machines[at]);
        machine.id = if is_replica_id(machine.id) { replica_id(id) } else { id };
    }

    /// Restarts a removed member as a blank node.
    pub(super) fn rejoin(&mut self, at: usize) {
        self.counts.rejoined += 1;
        self.renew_id(at);
        let machine = &mut self.machines[at];
        (machine.disk, machine.may_found) = (None, false);
        machine.start(self.rng.seed());
    }
}

fn founded_id(founders: &[Seat]) -> u64 {
    hash_of(format!("{founders:?}").as_bytes())
}
