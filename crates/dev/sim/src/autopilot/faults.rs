//! The faults of an autopilot run.

use quoin_api::replica::{is_replica_id, replica_id};
use quoin_raft::{EntryKind, NodeId};

use super::machine::Machine;
use super::{AutopilotBug, ELECTION_MS, GRACE_MS, World};

const MACHINES_MAX: usize = 9;

impl World {
    /// Creates the machines, often with enough spares for a second cluster, under a partition.
    pub(super) fn start_machines(&mut self) {
        let count = self.size + self.rng.below(self.size + 2);
        (0..count.min(MACHINES_MAX)).for_each(|_| self.add_machine(false));
        if self.rng.chance(400) {
            self.add_machine(true);
        }
        if self.rng.chance(600) {
            self.partition();
        }
    }

    /// Adds a blank machine. Its DNS cache lacks all later machines until it is refreshed.
    fn add_machine(&mut self, is_replica: bool) {
        let host = self.next_serial();
        let id = self.rng.seed() | 1;
        let is_planted = self.bug == Some(AutopilotBug::EarlyRemoval);
        let mut machine = Machine {
            name: format!("m{host}"),
            host,
            side: false,
            priority: *self.rng.pick(&[0, 0, 0, 1, 2]),
            size: self.size,
            grace_ms: if is_planted { 5 * ELECTION_MS } else { GRACE_MS },
            dns: self.hosts(),
            id: if is_replica { replica_id(id) } else { id },
            may_found: true,
            is_hung: false,
            disk: None,
            process: None,
            due_ms: self.now_ms + self.rng.between(0, 2000),
            round: None,
        };

        machine.start(self.rng.seed());
        self.machines.push(machine);
    }

    pub(super) fn inject(&mut self) {
        let at = self.rng.below(self.machines.len());
        if self.rng.chance(100) {
            self.machines[at].dns = self.hosts();
        }
        if !self.machines[at].is_running() && self.rng.chance(80) {
            self.restart(at);
        }

        if !self.rng.chance(25) {
            return;
        }
        match self.rng.below(12) {
            0 | 1 => self.crash(at),
            2 => self.partition(),
            3..=5 => self.machines.iter_mut().for_each(|machine| machine.side = false),
            6 | 7 if self.can_lose(at) => self.wipe(at),
            8 if !is_replica_id(self.machines[at].id) && self.can_lose(at) => {
                self.crash(at);
                self.add_machine(false);
                self.machines.remove(at);
            }
            9 => self.change_address(at),
            10 if self.cluster.is_some() => self.resize(),
            _ => self.restart(at),
        }
    }

    /// Stops all faults, and completes any change of the size.
    pub(super) fn heal(&mut self) {
        self.loss = 0;
        for at in 0..self.machines.len() {
            (self.machines[at].side, self.machines[at].dns) = (false, self.hosts());
            if !self.machines[at].is_running() || self.machines[at].size != self.size {
                self.restart(at);
            }
        }
    }

    pub(super) fn wipe(&mut self, at: usize) {
        self.crash(at);
        if self.bug != Some(AutopilotBug::ReusedId) {
            self.renew_id(at);
        }
        (self.machines[at].disk, self.machines[at].may_found) = (None, true);
        self.restart(at);
    }

    pub(super) fn crash(&mut self, at: usize) {
        self.machines[at].process = None;
        let (id, side) = (NodeId(self.machines[at].id), self.machines[at].side);
        let observers = self.machines.iter_mut().filter(|machine| machine.side == side);
        observers.filter_map(Machine::raft_mut).for_each(|raft| raft.report_down(id));
    }

    /// Restarts a machine with the current size.
    pub(super) fn restart(&mut self, at: usize) {
        self.machines[at].size = self.size;
        self.machines[at].start(self.rng.seed());
    }

    fn partition(&mut self) {
        self.machines.iter_mut().for_each(|machine| machine.side = self.rng.chance(500));
    }

    /// Moves one machine or all to new addresses, or swaps the addresses of two members.
    fn change_address(&mut self, at: usize) {
        let other = self.rng.below(self.machines.len());
        let has_data = |at: usize| self.machines[at].disk.is_some();
        let moved = match self.rng.below(4) {
            0 if has_data(at) && has_data(other) => vec![at, other],
            1 => (0..self.machines.len()).collect(),
            _ => vec![at],
        };
        let mut hosts: Vec<u64> = moved.iter().map(|at| self.machines[*at].host).collect();
        hosts.reverse();
        if moved != [at, other] {
            hosts.iter_mut().for_each(|host| *host = self.next_serial());
        }
        for (at, host) in moved.into_iter().zip(hosts) {
            self.crash(at);
            self.machines[at].host = host;
            self.restart(at);
        }
    }

    /// Changes the expected size. Machines pick it up when they restart.
    fn resize(&mut self) {
        self.size = self.rng.below(7) + 1;
        let candidates = self.machines.iter().filter(|it| !is_replica_id(it.id)).count();
        (candidates..self.size).for_each(|_| self.add_machine(false));
        if self.rng.chance(600) {
            (0..self.machines.len()).for_each(|at| self.restart(at));
        }
    }

    /// Returns true if the voters that have a disk are a quorum without this machine. Discards the
    /// rounds in flight, because no policy survives the loss of a second voter as it is promoted.
    fn can_lose(&mut self, at: usize) -> bool {
        self.machines.iter_mut().for_each(|machine| machine.round = None);
        let Some(leader) = self.leader() else { return self.cluster.is_none() };
        let mut entries = self.machines.iter().flat_map(|it| &it.disk).flat_map(|it| &it.entries);
        let applied = self.machines[leader].state().applied;
        if entries.any(|entry| entry.kind == EntryKind::ConfChange && entry.index.0 > applied) {
            return false;
        }
        let voters = self.machines[leader].raft().map(|raft| raft.conf().voters.clone());
        let voters = voters.unwrap_or_default();
        // A voter that has not applied the latest membership cannot be counted on for an election.
        let is_current = |machine: &Machine| {
            machine.raft().is_some_and(|raft| raft.conf().voters == voters)
                && voters.contains(&NodeId(machine.id))
        };
        let others = self.machines.iter().filter(|machine| machine.id != self.machines[at].id);
        others.filter(|machine| is_current(machine)).count() > voters.len() / 2
    }

    fn hosts(&self) -> Vec<u64> {
        self.machines.iter().map(|machine| machine.host).collect()
    }
}
