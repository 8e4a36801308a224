//! Operator runs: a seeded sequence of operator actions on a cluster that serves clients between
//! them.
//!
//! A [`Simulation`](crate::Simulation) checks one history under network and disk faults. An
//! operator also forks histories, by restoring, rolling back or forcing a new cluster, and mixes
//! their files. Operator runs therefore keep a tree of histories, and in exchange use a simple
//! network and disks that sync instantly.
//!
//! Invariants, checked after every action:
//! - A member that starts has its identity, its vote and every entry that it acknowledged.
//!   Otherwise it refuses to start, with an error that names the cause.
//! - Every state that a member publishes equals the current history's state at that index.
//! - A refused start destroys nothing: the member starts once the operator has undone the edit.
//! - Only a restore, a cluster-wide rollback, a forced new cluster or the loss of every copy of an
//!   entry changes the current history.
//! - A corrupt value does not keep a single-member cluster from serving the other keys, and salvage
//!   returns every key that it does not report as lost.
//! - A running member that finds a corrupt index file replaces it before it stops.
//!
//! `undetectable` describes the edits that no member can detect, and what is checked for those.
//!
//! In reading order: `actions`, `tamper` (edits to the files of stopped members), `files`, `start`
//! (recovery and its checks), `histories`, `cluster` (time and clients), `network`, `environment`
//! (one node's I/O), `corruption`, `short_logs`, `hung_disks`, `etcd` (a fake etcd), `versions`,
//! `planted`. `forks` has other actions and invariants for the same machines.

mod actions;
mod cluster;
mod corruption;
mod environment;
mod etcd;
pub(crate) mod files;
mod forks;
pub(crate) mod histories;
mod hung_disks;
mod machine;
mod network;
mod planted;
mod short_logs;
mod start;
mod survey;
mod tamper;
mod undetectable;
mod versions;

use std::collections::{BTreeMap, VecDeque};

use quoin_node::Node;
use quoin_raft::NodeId;
use quoin_store::View;

use crate::check::{CheckResult, catch_violation};
use crate::coverage::Coverage;
use crate::kind::RunKind;
use crate::member::Requests;
use crate::plan::{Plan, WorkloadPlan};
use crate::queue::Time;
use crate::rng::Rng;
use crate::simulation::RunOutcome;
use crate::trace::{Trace, hash_of, line};
use crate::workload::Workload;
use forks::ForkState;
use histories::HistoryTree;
use machine::{OperatorMachine, OperatorProcess};
use network::{CatchUp, Packet};

/// Number of operator actions per run. The last two are a power cut that leaves short logs, and
/// the end of a migration from etcd.
const ACTIONS: u64 = 14;
/// The same for a run of forks.
const FORK_ACTIONS: u64 = 8;

/// An operator run in progress.
#[derive(Debug)]
struct OperatorRun {
    seed: u64,
    plan: Plan,
    rng: Rng,
    now: Time,
    /// The machines by address, which is the ID of the member that is listed there.
    machines: BTreeMap<NodeId, OperatorMachine>,
    /// The highest member ID in use so far.
    last_id: u64,
    last_request: u64,
    network: VecDeque<Packet>,
    /// The member that is partitioned from all others, if any.
    isolated: Option<NodeId>,
    catch_up: CatchUp,
    workload: Workload,
    histories: HistoryTree,
    backups: Vec<ClusterBackup>,
    forks: ForkState,
    coverage: Coverage,
    trace: Trace<u64>,
    script: Vec<String>,
    actions: u64,
}

/// Copies of all members' data directories, taken at the same applied index.
#[derive(Clone, Debug)]
struct ClusterBackup {
    history: usize,
    /// The cluster's state, used to generate a snapshot.
    view: View,
    members: BTreeMap<NodeId, machine::StoppedMember>,
    /// Whether the directories are fresh exports that no member has started on yet.
    is_exported: bool,
}

/// Runs a seed's operator actions until the first violation. A panic counts as a violation.
pub(crate) fn run(seed: u64, plan: Plan) -> RunOutcome {
    let mut rng = Rng::new(seed ^ (plan.variant << 32));
    let load = WorkloadPlan { alarms: false, ..plan.load.clone() };
    let mut run = OperatorRun {
        seed,
        now: 0,
        machines: BTreeMap::new(),
        last_id: 0,
        last_request: 0,
        network: VecDeque::new(),
        isolated: None,
        catch_up: CatchUp::Database,
        workload: Workload::new(rng.fork(), &load),
        histories: HistoryTree::new(),
        backups: Vec::new(),
        forks: ForkState::default(),
        coverage: Coverage::default(),
        trace: Trace::new(false),
        script: Vec::new(),
        actions: 0,
        rng,
        plan,
    };

    let violation = catch_violation(|| run.run_to_end());
    RunOutcome {
        seed,
        hash: run.trace.hash(),
        steps: run.trace.notes(),
        entries: run.histories.committed_entries(),
        coverage: run.coverage,
        tail: Vec::new(),
        script: if violation.is_some() { run.script } else { Vec::new() },
        violation,
        fault_count: run.actions,
        simulated_us: run.now,
        plan: run.plan,
    }
}

impl OperatorRun {
    fn run_to_end(&mut self) -> CheckResult {
        let has_forks = self.has_forks();
        if has_forks { self.found_cluster() } else { self.bootstrap_cluster() }?;

        for number in 1..=if has_forks { FORK_ACTIONS } else { ACTIONS } {
            self.actions = number;
            if self.plan.kept_faults.as_ref().is_some_and(|kept| !kept.contains(&number)) {
                continue;
            }
            // Each action has its own random sequence, so that the minimizer can omit the others.
            self.rng = Rng::new(hash_of(&[self.seed, number].map(u64::to_le_bytes).concat()));
            if has_forks {
                self.fork()?;
            } else if number < ACTIONS - 1 {
                self.act()?;
            } else if number < ACTIONS {
                self.lose_log_ends()?;
            } else {
                self.finish_migration()?;
            }
        }
        Ok(())
    }

    /// Returns whether several histories run at once, so that `histories` does not track them.
    fn has_forks(&self) -> bool {
        self.plan.kind == RunKind::Forks
    }

    /// Adds a line to the script that is printed after a violation.
    fn note(&mut self, text: &str) {
        self.trace.note(self.now, hash_of(text.as_bytes()));
        let text = line(self.now, &format_args!("#{} {text}", self.actions));
        if self.plan.print {
            println!("{text}");
        }
        self.script.push(text);
    }

    fn ids(&self) -> Vec<NodeId> {
        self.machines.keys().copied().collect()
    }

    fn machine(&mut self, id: NodeId) -> &mut OperatorMachine {
        self.machines.get_mut(&id).expect("callers name existing machines")
    }

    /// Returns the machines that have a process.
    fn running(&self) -> Vec<NodeId> {
        self.ids().into_iter().filter(|id| self.node(*id).is_some()).collect()
    }

    /// Returns the node at an address, if one runs there.
    fn node(&self, id: NodeId) -> Option<&Node<Requests>> {
        Some(&self.machines.get(&id)?.process.as_ref()?.node)
    }

    fn process(&mut self, id: NodeId) -> &mut OperatorProcess {
        self.machine(id).process.as_mut().expect("callers name running members")
    }

    fn view(&self, id: NodeId) -> View {
        self.node(id).expect("callers name running members").store().view()
    }
}
