//! A simulation run: members, disks, network, clients and faults, all driven by one event queue.
//!
//! This file has the state and the event loop. The submodules, in reading order:
//! - `consensus`: a member's consensus thread.
//! - `storage`: a member's log thread, checkpoints and crashes.
//! - `start`: a member's recovery.
//! - `transport`: Raft messages.
//! - `snapshots`: snapshot transfers.
//! - `clients`: client requests and the checks on their responses.
//! - `effects`: checks that apply reads no stored values to build replies.
//! - `faults`: fault scheduling and injection.
//! - `edits`: changes to the files of running members.
//! - `forgery`: messages that no quoin member would send.
//! - `hung_disk`: checks that a leader with a hung disk steps down.
//! - `links`: links that stay broken, and the checks on the leadership meanwhile.
//! - `space`: finite disks, their neighbors, and the checks on their use.
//! - `full_disks`: members that lack disk space, and the check that writes continue.
//! - `membership`: membership changes.
//! - `witness`: the witness and its faults.
//! - `snapshot_loop`: checks that a follower is not sent one snapshot after another.
//! - `misdirected`: disk writes that land in the wrong place.
//! - `healing`: the final phase, in which faults stop and the cluster must recover.
//! - `drill`: the recovered cluster must free space on disks that stay full.
//! - `import`: checks that an interrupted import needs no more space than a whole one.
//!
//! Invariants:
//! - A seed and a plan determine every event of a run.
//! - Members are driven as in the server. Anything that a server thread could do concurrently is a
//!   separate event here.

mod clients;
mod consensus;
mod database;
mod drill;
mod edits;
mod effects;
mod faults;
mod forgery;
mod full_disks;
mod healing;
mod hung_disk;
mod import;
mod kept;
mod links;
mod membership;
mod misdirected;
mod planted;
mod probe;
mod request;
mod snapshot_loop;
pub(crate) mod snapshots;
mod space;
mod start;
mod storage;
mod transport;
mod witness;

use std::collections::BTreeMap;
use std::sync::Arc;

use quoin_datadir::Bootstrap;
use quoin_raft::NodeId;
use quoin_store::{cluster_id, member_id};
use quoin_vfs::{FaultFs, MemFs, OpKind};
use quoin_wal::WalMetadata;

use crate::check::agreement::Agreement;
use crate::check::attempts::AttemptChecker;
use crate::check::leases::LeaseChecker;
use crate::check::linearizability::LinearizabilityChecker;
use crate::check::shadow::ShadowLog;
use crate::check::states::StateChecker;
use crate::check::watches::WatchChecker;
use crate::check::{CheckResult, Violation, catch_violation};
use crate::coverage::Coverage;
use crate::event::{FaultKind, ProcessEvent, SimEvent, WitnessEvent};
use crate::history::HistoryChecker;
use crate::kind::RunKind;
use crate::member::{SimInput, SimMachine};
use crate::network::Network;
use crate::plan::{Plan, SharedSettings};
use crate::queue::{MS, Queue, Time};
use crate::rng::Rng;
pub(crate) use crate::store_files::{DATA_ROOT, data_dir};
use crate::trace::{Trace, line};
use crate::workload::Workload;
use probe::{Drill, HealingPhase};
use request::{PendingRequest, SimClient};

/// The tick length on a clock without drift.
const TICK: Time = 100 * MS;

/// Maximum number of events per run. A run that exceeds it is considered non-terminating.
const EVENTS_MAX: u64 = 5_000_000;

/// One step of a run, as recorded in the trace.
#[derive(Clone, Copy, Debug, Hash)]
pub(crate) enum TraceEvent {
    FaultInjected { number: u64, fault: FaultKind },
    Started { member: usize, incarnation: u32, term: u64, commit: u64, last: u64, applied: u64 },
    FailedToStart { member: usize, incarnation: u32 },
    CorruptDisk { member: usize },
    Crashed { member: usize, mode: &'static str },
    Paused { member: usize },
    Resumed { member: usize, held: usize },
    SlowDisk { member: usize },
    ClockJump { member: usize, ahead_ms: i64 },
    HungDisk { member: usize },
    DiskWillStop { member: usize },
    DiskFilled { member: usize, free: u64, is_greedy: bool },
    DiskFreed { member: usize },
    LogWaits { member: usize },
    CheckpointsBroken { member: usize },
    Pressure { member: usize, level: u8 },
    CrashOnNextWrite { member: usize },
    FilesEdited { member: usize, edit: &'static str },
    Cut { links: usize, hash: u64 },
    Reconnected { links: usize, hash: u64 },
    Turn { member: usize, term: u64, leader: u64, commit: u64, applied: u64 },
    Elected { member: usize, term: u64 },
    Sent { from: usize, to: usize, kind: &'static str, hash: u64, copies: usize },
    Received { to: usize, from: u64, hash: u64 },
    Synced { member: usize, batches: usize, durable: u64, last: u64 },
    CheckpointWritten { member: usize, index: u64 },
    SnapshotSent { from: usize, to: u64, index: u64, bytes: usize, truncated: bool },
    SnapshotStored { member: usize, index: u64 },
    SnapshotRejected { member: usize },
    StaleSnapshot { member: usize, index: u64 },
    NonMemberMessage { member: usize, kind: &'static str },
    BadProposal { member: usize },
    Learner { member: usize, id: u64 },
    SnapshotInstalled { member: usize, index: u64 },
    Requested { member: usize, request: u64, what: &'static str },
    Responded { member: usize, request: u64, what: &'static str },
    Transfer { member: usize, to: u64 },
    Campaign { member: usize },
    Retired { member: usize },
    WitnessWritten { member: usize, term: u64, serial: u64, has_grant: bool },
    Healed,
    Healthy,
}

impl TraceEvent {
    /// Returns whether the event belongs in a failure's script. Faults, restarts and leader changes
    /// do; routine traffic does not.
    fn is_notable(self) -> bool {
        match self {
            Self::FaultInjected { .. }
            | Self::Started { .. }
            | Self::FailedToStart { .. }
            | Self::CorruptDisk { .. }
            | Self::Crashed { .. }
            | Self::Paused { .. }
            | Self::Resumed { .. }
            | Self::SlowDisk { .. }
            | Self::ClockJump { .. }
            | Self::HungDisk { .. }
            | Self::DiskWillStop { .. }
            | Self::DiskFilled { .. }
            | Self::DiskFreed { .. }
            | Self::CheckpointsBroken { .. }
            | Self::Pressure { .. }
            | Self::CrashOnNextWrite { .. }
            | Self::FilesEdited { .. }
            | Self::Cut { .. }
            | Self::Reconnected { .. }
            | Self::Elected { .. }
            | Self::SnapshotInstalled { .. }
            | Self::StaleSnapshot { .. }
            | Self::NonMemberMessage { .. }
            | Self::BadProposal { .. }
            | Self::Learner { .. }
            | Self::Transfer { .. }
            | Self::Campaign { .. }
            | Self::Retired { .. }
            | Self::WitnessWritten { .. }
            | Self::Healed
            | Self::Healthy => true,
            Self::Turn { .. }
            | Self::Sent { .. }
            | Self::Received { .. }
            | Self::Synced { .. }
            | Self::LogWaits { .. }
            | Self::CheckpointWritten { .. }
            | Self::SnapshotSent { .. }
            | Self::SnapshotStored { .. }
            | Self::SnapshotRejected { .. }
            | Self::Requested { .. }
            | Self::Responded { .. } => false,
        }
    }
}

/// The result of a run.
#[derive(Clone, Debug)]
pub struct RunOutcome {
    /// The seed of the run.
    pub seed: u64,
    /// The plan of the run.
    pub plan: Plan,
    /// A hash of the whole trace, used to check determinism.
    pub hash: u64,
    /// Number of steps in the trace.
    pub steps: u64,
    /// Number of committed entries.
    pub entries: u64,
    /// The coverage points that the run hit.
    pub coverage: Coverage,
    /// The invariant violation, if any.
    pub violation: Option<Violation>,
    /// The last steps of the trace, formatted. Empty unless there was a violation.
    pub tail: Vec<String>,
    /// The faults, restarts and leader changes, formatted. Empty unless there was a violation.
    pub script: Vec<String>,
    /// Number of faults that came due, including any that the plan omits.
    pub fault_count: u64,
    /// Simulated duration in microseconds.
    pub simulated_us: u64,
}

/// A run in progress.
#[derive(Debug)]
pub struct Simulation {
    seed: u64,
    plan: Plan,
    now: Time,
    queue: Queue<SimEvent>,
    /// Random number generator for thread scheduling and disk timing.
    rng: Rng,
    /// Random number generator for fault injection.
    faults: Rng,
    members: Vec<SimMachine>,
    bootstrap: Vec<quoin_store::Member>,
    network: Network,
    witness: witness::SimWitness,
    workload: Workload,
    clients: Vec<SimClient>,
    requests: BTreeMap<u64, PendingRequest>,
    next_request: u64,
    /// Number of requests to remove a member.
    removals: usize,
    agreement: Agreement,
    attempts: AttemptChecker,
    states: StateChecker,
    leases: LeaseChecker,
    watches: WatchChecker,
    history: HistoryChecker,
    linearizability: LinearizabilityChecker,
    coverage: Coverage,
    trace: Trace<TraceEvent>,
    /// Number of faults that have come due so far.
    fault_count: u64,
    /// The notable events so far, printed after a violation.
    script: Vec<(Time, TraceEvent)>,
    /// Set once fault injection has stopped.
    healing: Option<HealingPhase>,
    drill: Drill,
    links: links::state::BrokenLinks,
    is_healthy: bool,
}

impl Simulation {
    /// Creates the simulation for `seed` and `plan`.
    #[must_use]
    pub fn new(seed: u64, plan: Plan) -> Self {
        let mut rng = Rng::new(seed ^ (plan.variant << 32));
        let mut faults = rng.fork();
        let machines_max = plan.members + membership::NEW_MACHINES_MAX;
        let network = Network::new(rng.fork(), plan.network, machines_max + 1);
        let workload = Workload::new(rng.fork(), &plan.load);

        let bootstrap = configured(plan.members);
        let founder =
            |member: &quoin_store::Member| machine(NodeId(member.id), &plan.limits, &mut faults);
        let members = bootstrap.iter().map(founder).collect();

        Self {
            seed,
            now: 0,
            queue: Queue::new(),
            members,
            bootstrap,
            network,
            witness: witness::SimWitness::default(),
            linearizability: LinearizabilityChecker::new(workload.keys()),
            workload,
            clients: vec![SimClient::default(); plan.load.clients],
            requests: BTreeMap::new(),
            next_request: 0,
            removals: 0,
            agreement: Agreement::default(),
            attempts: AttemptChecker::default(),
            states: StateChecker::default(),
            leases: LeaseChecker::new(plan.limits.drift),
            watches: WatchChecker::new(seed),
            history: HistoryChecker::new(),
            coverage: Coverage::default(),
            trace: Trace::new(plan.print),
            fault_count: 0,
            script: Vec::new(),
            healing: None,
            drill: Drill::default(),
            links: links::state::BrokenLinks::default(),
            is_healthy: false,
            rng,
            faults,
            plan,
        }
    }

    /// Runs to completion or to the first violation. A member's panic counts as a violation.
    #[must_use]
    pub fn run(mut self) -> RunOutcome {
        self.schedule_first();
        let violation = catch_violation(|| self.run_to_end());
        // Run this even after another violation, to show what the search detects on its own.
        let violation = match (violation, self.linearizability.check().err()) {
            (Some(first), Some(second)) => Some(format!("{first}\n{second}").into()),
            (first, second) => first.or(second),
        };
        self.count_outcomes();

        let (tail, script) = match &violation {
            Some(_) => {
                (self.trace.tail(), self.script.iter().map(|(at, it)| line(*at, it)).collect())
            }
            None => (Vec::new(), Vec::new()),
        };
        RunOutcome {
            seed: self.seed,
            plan: self.plan,
            hash: self.trace.hash(),
            steps: self.trace.notes(),
            entries: self.agreement.last().0,
            coverage: self.coverage,
            violation,
            tail,
            script,
            fault_count: self.fault_count,
            simulated_us: self.now,
        }
    }

    fn schedule_first(&mut self) {
        for member in 0..self.members.len() {
            let at = self.rng.between(0, 500 * MS);
            self.queue.push(at, SimEvent::Start { member });
        }
        for client in 0..self.clients.len() {
            let at = self.rng.between(0, 1000 * MS);
            self.queue.push(at, SimEvent::NextRequest { client });
        }
        self.schedule_faults();
        if self.plan.faults.witness.is_some() {
            self.schedule_witness(1000 * MS, WitnessEvent::Renew);
        }
        if self.plan.has_finite_disk() {
            self.queue.push(0, SimEvent::Space);
        }
        if self.plan.kind == RunKind::Links {
            self.queue.push(links::state::BREAK_AT, SimEvent::BreakLinks);
            self.queue.push(self.plan.duration - links::state::SETTLED, SimEvent::LinksSettled);
        }
        self.queue.push(self.plan.duration, SimEvent::Heal);
    }

    fn run_to_end(&mut self) -> CheckResult {
        let mut events = 0;
        while !self.is_healthy {
            let Some((at, event)) = self.queue.pop() else {
                return Err("the event queue is empty".to_owned().into());
            };
            self.now = at;
            self.handle_event(event)?;
            events += 1;
            if events > EVENTS_MAX {
                return Err("the run does not terminate".to_owned().into());
            }
        }
        Ok(())
    }

    fn handle_event(&mut self, event: SimEvent) -> CheckResult {
        if let Some(member) = target_member(&event)
            && let Some(held) = &mut self.members[member].paused_events
        {
            held.push(event);
            return Ok(());
        }

        match event {
            SimEvent::ProcessEvent { member, incarnation, event: what } => {
                let alive = self.members[member].process.is_some();
                if alive && self.members[member].incarnation == incarnation {
                    self.handle_process_event(member, what)
                } else {
                    Ok(())
                }
            }
            SimEvent::Arrival { to, message } => self.receive(to, message),
            SimEvent::SnapshotArrival { to, snapshot } => self.receive_snapshot(to, snapshot),
            SimEvent::RequestArrival { member, request } => self.request_arrived(member, request),
            SimEvent::NextRequest { client } => {
                self.next_request(client);
                Ok(())
            }
            SimEvent::ClientTimeout { client, request } => {
                self.time_out(client, request);
                Ok(())
            }
            SimEvent::FaultKind(fault) => self.inject(fault),
            SimEvent::NewLeaderFault { member, incarnation } => {
                self.fail_new_leader(member, incarnation);
                Ok(())
            }
            SimEvent::Cut(cut) => {
                self.cut(&cut);
                Ok(())
            }
            SimEvent::Reconnect(cut) => {
                self.reconnect(&cut);
                Ok(())
            }
            SimEvent::Resume { member, incarnation } => {
                self.resume(member, incarnation);
                Ok(())
            }
            SimEvent::Start { member } => self.start(member),
            SimEvent::BreakLinks => {
                self.break_links();
                Ok(())
            }
            SimEvent::LinksSettled => {
                self.start_settled_time();
                Ok(())
            }
            SimEvent::Heal => self.check_links().and_then(|()| self.heal()),
            SimEvent::Probe => self.probe(),
            SimEvent::Space => self.share_disks(),
            SimEvent::Witness(event) => {
                self.handle_witness_event(*event);
                Ok(())
            }
        }
    }

    fn handle_process_event(&mut self, member: usize, what: ProcessEvent) -> CheckResult {
        match what {
            ProcessEvent::Tick => {
                let tick = self.members[member].tick;
                self.schedule_in_process(member, tick, ProcessEvent::Tick);
                // The server only delays the ticks that a node does not need.
                let Some(process) = &self.members[member].process else { return Ok(()) };
                if !process.node.needs_ticks() {
                    return self.skip_tick(member);
                }
                self.input(member, SimInput::Tick);
                Ok(())
            }
            ProcessEvent::Turn => self.take_turns(member),
            ProcessEvent::Sync => self.end_sync(member),
            ProcessEvent::WriteCheckpoint(meta, checkpoint) => {
                self.write_checkpoint(member, meta, *checkpoint)
            }
            ProcessEvent::RecordCheckpoint(meta) => {
                self.record_checkpoint(member, meta);
                Ok(())
            }
            ProcessEvent::Spare(job) => self.prepare_segment(member, job),
            ProcessEvent::Backfill(span) => self.backfill(member, span),
            ProcessEvent::Input(input) => {
                self.input(member, *input);
                Ok(())
            }
            ProcessEvent::Serve(request) => self.serve(member, request),
        }
    }

    /// Schedules an event in the member's current process, `after` from now.
    fn schedule_in_process(&mut self, member: usize, after: Time, what: ProcessEvent) {
        let incarnation = self.members[member].incarnation;
        self.queue
            .push(self.now + after, SimEvent::ProcessEvent { member, incarnation, event: what });
    }

    fn note(&mut self, note: TraceEvent) {
        if note.is_notable() {
            self.script.push((self.now, note));
        }
        self.trace.note(self.now, note);
    }

    fn position(&self, id: NodeId) -> Option<usize> {
        self.members.iter().position(|member| member.id == id)
    }

    fn bootstrap(&self, member: usize) -> Bootstrap {
        let ids: Vec<u64> = self.bootstrap.iter().map(|member| member.id).collect();
        let metadata = WalMetadata { node: self.members[member].id, cluster: cluster_id(&ids) };
        // A joining member learns the membership from the leader.
        let is_founder = member < self.plan.members;
        let members = if is_founder { self.bootstrap.clone() } else { Vec::new() };
        Bootstrap { metadata, members }
    }
}

/// Creates a machine with an empty disk and no running process.
fn machine(id: NodeId, limits: &SharedSettings, rng: &mut Rng) -> SimMachine {
    let disk = MemFs::new();
    SimMachine {
        id,
        files: counting_reads(&disk),
        disk,
        shadow: ShadowLog::default(),
        incarnation: 0,
        process: None,
        paused_events: None,
        tick: drifting(TICK, limits.drift, rng),
        clock_ahead_ms: 0,
        slow_until: 0,
        hung_until: 0,
        hung_ticks: 0,
        crash_on_next_write: false,
        crashed_starting_rebuild: false,
        loses_log_tail: false,
        moved: None,
        neighbor: None,
        checkpoints_fail_until: 0,
    }
}

/// Returns the peer URLs of machine `number`.
fn peer_urls(number: usize) -> Vec<String> {
    vec![format!("http://10.0.0.{number}:2380")]
}

/// Returns the configuration of the founding members.
fn configured(members: usize) -> Vec<quoin_store::Member> {
    let member = |number| {
        let peer_urls = peer_urls(number);
        let id = member_id(&peer_urls, "simulation", None);
        let name = format!("member-{number}");
        quoin_store::Member { id, peer_urls, name, ..quoin_store::Member::default() }
    };
    (1..=members).map(member).collect()
}

fn drifting(length: Time, drift: u64, rng: &mut Rng) -> Time {
    length * rng.between(1000 - drift, 1000 + drift) / 1000
}

/// Returns a new process's handle to `disk`, which counts reads.
fn counting_reads(disk: &MemFs) -> FaultFs {
    let files = FaultFs::new(Arc::new(disk.anchoring()));
    files.count_only(&[OpKind::Read]);
    files
}

/// Returns the member whose process handles the event, if any. Such events wait while it is paused.
fn target_member(event: &SimEvent) -> Option<usize> {
    match event {
        SimEvent::ProcessEvent { member, .. } | SimEvent::RequestArrival { member, .. } => {
            Some(*member)
        }
        SimEvent::Arrival { to, .. } | SimEvent::SnapshotArrival { to, .. } => Some(*to),
        SimEvent::NextRequest { .. }
        | SimEvent::ClientTimeout { .. }
        | SimEvent::FaultKind(_)
        | SimEvent::NewLeaderFault { .. }
        | SimEvent::Cut(_)
        | SimEvent::Reconnect(_)
        | SimEvent::Resume { .. }
        | SimEvent::Start { .. }
        | SimEvent::Witness(_)
        | SimEvent::BreakLinks
        | SimEvent::LinksSettled
        | SimEvent::Heal
        | SimEvent::Space
        | SimEvent::Probe => None,
    }
}
