//! Runs the autopilot policy on top of the real Raft core, with no operator.
//!
//! Machines start blank under partitions and stale DNS. They then crash, lose their disks, change
//! addresses, are replaced and are resized. Writes are durable at once and there are no snapshots,
//! because the other kinds of runs cover storage.
//!
//! - `machine`: one machine's disk, process and Raft node.
//! - `rounds`: probes, and the steps that the policy returns.
//! - `faults`: the faults.
//! - `impairment`: a voter that is broken but not silent.
//!
//! A run checks that only one cluster is ever founded, that members agree on the log, that no
//! replica is promoted, and that a silent member with a disk stays for the grace period. After the
//! faults, the cluster must reach its size and keep its leader. After the loss of a majority, it
//! must wait and name a remedy.

mod faults;
mod impairment;
mod machine;
mod rounds;

use std::collections::{BTreeMap, BTreeSet};

use quoin_autopilot::SeatRole;
use quoin_raft::{Body, Entry, Message, NodeId, Role};

use self::machine::{Change, Machine, url};
use crate::check::{CheckResult, ensure};
use crate::rng::Rng;

const TICK_MS: u64 = 100;
const ELECTION_MS: u64 = 1000;
const GRACE_MS: u64 = 15_000;
const FAULT_TICKS: u64 = 900;
/// Ticks within which the cluster must settle after the last fault.
const SETTLE_TICKS_MAX: u64 = 8000;
/// Ticks for which a settled cluster is observed.
const CALM_TICKS: u64 = 200;

/// A bug planted in an autopilot run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutopilotBug {
    /// A blank node ignores addresses that do not respond.
    FoundsWithoutAll,
    /// A node that lost its disk rejoins under its old ID.
    ReusedId,
    /// The leader treats a replica as a spare.
    ReplicaPromoted,
    /// One follower's evidence that the leader is down starts a real election.
    LoneDeposal,
    /// Every follower appears to have a higher priority than the leader.
    PriorityCycle,
    /// The leader takes a member for dead after five election timeouts.
    EarlyRemoval,
    /// A silent node delays a member's probes of the others.
    DelayedProbes,
    /// A voter counts as healthy if it responds.
    ResponseIsHealth,
}

/// The counts of a successful run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AutopilotCounts {
    /// Committed log entries.
    pub entries: u64,
    /// Members added.
    pub added: u64,
    /// Learners promoted.
    pub promoted: u64,
    /// Members removed.
    pub removed: u64,
    /// Addresses changed.
    pub moved: u64,
    /// Leadership transfers.
    pub transferred: u64,
    /// Removed members that restarted as blank nodes.
    pub rejoined: u64,
    /// Those of them that were learners, and learned of their removal only from probes.
    pub dropped_learners: u64,
}

#[derive(Debug)]
struct World {
    rng: Rng,
    bug: Option<AutopilotBug>,
    now_ms: u64,
    machines: Vec<Machine>,
    size: usize,
    /// The source of new host numbers, names and IDs.
    serial: u64,
    /// Probability, in thousandths, that a message or probe is lost.
    loss: u64,
    /// The messages in flight, with the hosts of their sender and their receiver.
    network: Vec<(u64, u64, Message)>,
    /// All membership changes. An entry holds an index into this list.
    changes: Vec<Change>,
    cluster: Option<u64>,
    committed: Vec<Entry>,
    /// The reasons for waiting that nodes have given.
    waiting: BTreeSet<String>,
    /// The last round in which a member responded, by the IDs of the prober and the member.
    responded_ms: BTreeMap<(u64, u64), u64>,
    /// By the same IDs, the start of a member's healthy rounds, and when it was last stable.
    healthy_since_ms: BTreeMap<(u64, u64), u64>,
    stable_ms: BTreeMap<(u64, u64), u64>,
    counts: AutopilotCounts,
}

/// Runs one seed.
///
/// # Errors
/// Returns the invariant that was violated.
pub fn run(seed: u64, bug: Option<AutopilotBug>) -> Result<AutopilotCounts, crate::Violation> {
    let mut rng = Rng::new(seed);
    let size = *rng.pick(&[1, 2, 3, 3, 3, 5]);
    let loss = *rng.pick(&[0, 0, 10, 50]);
    let mut world = World {
        rng,
        bug,
        now_ms: 0,
        machines: Vec::new(),
        size,
        serial: 0,
        loss,
        network: Vec::new(),
        changes: Vec::new(),
        cluster: None,
        committed: Vec::new(),
        waiting: BTreeSet::new(),
        responded_ms: BTreeMap::new(),
        healthy_since_ms: BTreeMap::new(),
        stable_ms: BTreeMap::new(),
        counts: AutopilotCounts::default(),
    };

    world.start_machines();
    for _ in 0..FAULT_TICKS {
        world.inject();
        world.tick()?;
    }

    world.heal();
    world.settle()?;
    world.stay_calm()?;
    world.impair_voter()?;
    world.wipe_spares()?;
    world.lose_majority()?;

    Ok(AutopilotCounts { entries: world.committed.len() as u64, ..world.counts })
}

impl World {
    fn tick(&mut self) -> CheckResult {
        self.now_ms += TICK_MS;
        for (from, to, message) in std::mem::take(&mut self.network) {
            let receiver = self.reach(from, to).filter(|_| !self.rng.chance(self.loss));
            receiver.map_or(Ok(()), |at| self.machines[at].receive(from, message))?;
        }
        for at in 0..self.machines.len() {
            self.run_round(at)?;
            let write = self.rng.chance(20).then(|| self.rng.seed());
            let (host, output) =
                (self.machines[at].host, self.machines[at].turn(write, &self.changes));
            self.network.extend(output.messages.into_iter().map(|(to, it)| (host, to, it)));
            output.applied.into_iter().try_for_each(|entry| self.check_applied(entry))?;
            if output.is_removed {
                self.rejoin(at);
            }
        }
        Ok(())
    }

    /// Checks that all members apply the same entries, so that no acknowledged write is lost.
    fn check_applied(&mut self, entry: Entry) -> CheckResult {
        let index = usize::try_from(entry.index.0).expect("a log fits in memory");
        let Some(known) = self.committed.get(index - 1) else {
            self.committed.push(entry);
            return Ok(());
        };
        ensure(*known == entry, || format!("{entry:?} was applied in place of {known:?}"))
    }

    /// Returns the running machine at host `to`, if packets from host `from` reach it.
    fn reach(&self, from: u64, to: u64) -> Option<usize> {
        let side = self.machines.iter().find(|machine| machine.host == from)?.side;
        self.machines.iter().position(|it| it.host == to && it.side == side && it.is_running())
    }

    fn leader(&self) -> Option<usize> {
        let term = |machine: &Machine| {
            machine.raft().filter(|raft| raft.role() == Role::Leader).map(quoin_raft::Raft::term)
        };
        let leaders = self.machines.iter().enumerate().filter_map(|(at, it)| Some((term(it)?, at)));
        leaders.max().map(|(_, at)| at)
    }

    /// Returns the leader if every machine is a member at its address, the size is right, and no
    /// voter has a higher priority.
    fn settled_leader(&self) -> Option<usize> {
        let at = self.leader()?;
        let seats = self.machines[at].seats();
        let seat = |machine: &Machine| {
            let seat = seats.iter().find(|seat| seat.id == machine.id && seat.is_started);
            seat.filter(|seat| seat.peer_urls == [url(machine.host)]).map(|seat| seat.role)
        };
        let voters = self.machines.iter().filter(|it| seat(it) == Some(SeatRole::Voter));
        let is_settled = seats.len() == self.machines.len()
            && self.machines.iter().all(|machine| seat(machine).is_some())
            && voters.clone().count() == self.size
            && voters.clone().all(|voter| voter.priority <= self.machines[at].priority);
        is_settled.then_some(at)
    }

    /// Waits until the cluster has been settled for so long that no decision is in flight.
    fn settle(&mut self) -> CheckResult {
        let mut settled_ticks = 0;
        for _ in 0..SETTLE_TICKS_MAX {
            self.tick()?;
            settled_ticks = self.settled_leader().map_or(0, |_| settled_ticks + 1);
            if settled_ticks * TICK_MS > 3 * ELECTION_MS {
                return Ok(());
            }
        }
        let machines: Vec<String> = self.machines.iter().map(Machine::describe).collect();
        let (size, waiting) = (self.size, &self.waiting);
        Err(format!("size {size} does not settle: {machines:#?} {waiting:#?}").into())
    }

    /// Checks that the leader stays although one follower keeps finding its address closed.
    fn stay_calm(&mut self) -> CheckResult {
        let term =
            |world: &Self| world.machines[world.leader()?].raft().map(quoin_raft::Raft::term);
        let (before, leader) = (term(self), self.leader().expect("the cluster has settled"));
        let (id, victim) = (NodeId(self.machines[leader].id), self.rng.below(self.machines.len()));
        let is_planted = self.bug == Some(AutopilotBug::LoneDeposal);
        for _ in 0..CALM_TICKS {
            if victim != leader && self.rng.chance(200) {
                let (to, host) = (NodeId(self.machines[victim].id), self.machines[leader].host);
                if let Some(term) = before.filter(|_| is_planted) {
                    let order = Message { to, from: id, term, body: Body::TimeoutNow };
                    self.machines[victim].receive(host, order)?;
                }
                self.machines[victim].raft_mut().into_iter().for_each(|raft| raft.report_down(id));
            }
            self.tick()?;
        }
        ensure(term(self) == before, || "a healthy leader was replaced".to_owned())
    }

    /// Wipes the spares, and lists only them in their DNS. They may be enough for a second cluster,
    /// and learn of the first one only from its probes.
    fn wipe_spares(&mut self) -> CheckResult {
        let leader = self.leader().expect("the cluster has settled");
        let seats = self.machines[leader].seats().to_vec();
        let is_spare = |id| seats.iter().any(|it| it.id == id && it.role == SeatRole::Learner);
        let spares = self.machines.iter().filter(|machine| is_spare(machine.id));
        let hosts: Vec<u64> = spares.map(|machine| machine.host).collect();

        for at in 0..self.machines.len() {
            if hosts.contains(&self.machines[at].host) {
                self.wipe(at);
                self.machines[at].dns.clone_from(&hosts);
            } else if self.bug == Some(AutopilotBug::DelayedProbes) {
                self.machines[at].due_ms += 5 * ELECTION_MS;
            }
        }
        self.settle()?;
        self.heal();
        Ok(())
    }

    /// Wipes a majority of the voters. The others must neither found a cluster nor commit.
    fn lose_majority(&mut self) -> CheckResult {
        let Some(leader) = self.leader().filter(|_| self.size > 2) else { return Ok(()) };
        let seats = self.machines[leader].seats().to_vec();
        for seat in seats.iter().filter(|seat| seat.role == SeatRole::Voter).take(self.size / 2 + 1)
        {
            let at = self.machines.iter().position(|machine| machine.id == seat.id);
            self.wipe(at.expect("the cluster has settled"));
        }
        self.waiting.clear();
        (0..CALM_TICKS).try_for_each(|_| self.tick())?;
        let has_advice = self.waiting.iter().any(|reason| reason.contains("--force-new-cluster"));
        ensure(self.leader().is_none() && has_advice, || {
            format!("a majority is lost, but the reasons are {:?}", self.waiting)
        })
    }

    fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }
}
