//! The consensus thread: owns the node, drives it, and hands slow work to other threads.
//!
//! The thread has two sources of work: the input channel (`inputs`) and the client request queue
//! (`requests`). Both share one wakeup. While the thread sleeps, others may borrow the node
//! (`lending`).
//!
//! Each loop iteration drains both sources, ticks if a tick is due, and then runs turns until the
//! node is idle or its time is up. A turn is one pass that takes Raft's `Ready` and applies
//! committed entries.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use quoin_api::history::HistoryClaim;
use quoin_critical_task::{AbortOnPanic, spawn_thread};
use quoin_datadir::Marker;
use quoin_datadir::budget::Writer;
use quoin_log as log;
use quoin_node::driver::{self, PublishedView};
use quoin_node::{
    Completion, Environment, LeaderLink, LogWork, Node, NodeEvent, NodeFatal, NodeStatus,
    TurnCounts,
};
use quoin_raft::{Message, NodeId, Notice, SnapshotMeta, StepError};
use quoin_store::{AuthChange, V2Changes};
use quoin_wal::Wal;

use crate::admission::AdmissionController;
use crate::channel;
use crate::corruption::FindingKind;
use crate::disk_jobs::{DiskJobs, DiskSettings};
use crate::halt::{Halted, halt, halt_at_entry};
use crate::hashes::{AppliedCompaction, CompactionHashes};
use crate::inputs::{Input, InputReceiver, InputSender, QueuedInput};
use crate::log_thread::{LogThread, SlowSyncs};
use crate::member::NodeHandle;
use crate::member_log_lines::KnownMembers;
use crate::node_metrics::{record_storage, record_turn};
use crate::peer_network::PeerNetwork;
use crate::raft_log_lines::{leader_record, notice_record};
use crate::requests::RequestBatch;
use crate::responses::{ResponseBatch, RuntimeWaiters};

mod admit;
mod borrow;
mod compaction;

/// Maximum inputs drained before the next turn, so that a flood cannot delay ticks and responses.
const INPUTS_PER_TURN: usize = 4096;
/// Turns run for this fraction of a tick, so that expensive entries delay no heartbeat or renewal.
const TURNS_TICK_DIVISOR: u32 = 10;
/// The delay of a tick that the node does not need. It still reports corruption that reads found.
const RESTING_TICK_DELAY: Duration = Duration::from_secs(1);
/// How long shutdown waits for a final checkpoint; see [`Node::prepare_stop`].
const STOP_CHECKPOINT_WAIT: Duration = Duration::from_secs(3);
/// How long it waits for a repair instead. Kubernetes kills a pod after 30 s by default.
const STOP_REPAIR_WAIT: Duration = Duration::from_secs(25);

/// Logs the installation of a snapshot from the leader, with the etcd messages that tools wait for.
fn log_installed(meta: &SnapshotMeta) {
    let steps = ["applying snapshot", "applySnapshot: opened snapshot backend", "applied snapshot"];
    for step in steps {
        log::info!(step, "incoming-leader-snapshot-index" => meta.index.0,
            "incoming-leader-snapshot-term" => meta.term.0);
    }
}

/// The dependencies and settings of a member's threads.
pub struct Dependencies {
    /// The handle through which views and Raft status are published.
    pub member: Arc<NodeHandle>,
    /// The transport to the other members.
    pub network: Arc<dyn PeerNetwork>,
    /// The sender of the consensus thread's input channel, for use by other threads.
    pub inputs: InputSender,
    /// Computes and stores compaction hashes.
    pub hashes: Arc<CompactionHashes>,
    /// Called with a turn's changes to the v2 store, if any, before the view with those changes is
    /// published.
    pub v2_changes: Box<dyn Fn(V2Changes) + Send>,
    /// Called with each change to users and roles, after the view with that change is published and
    /// before the client gets its response.
    pub auth_changes: Box<dyn Fn(AuthChange) + Send>,
    /// The Raft tick interval.
    pub tick: Duration,
    /// The apply duration above which a batch is logged as slow.
    pub slow_apply: Duration,
}

/// The threads of a running member.
#[derive(Debug)]
pub struct NodeThreads {
    consensus: JoinHandle<()>,
    log: JoinHandle<()>,
}

impl NodeThreads {
    /// Waits for both threads to exit. Send [`QueuedInput::Stop`] first.
    pub fn join(self) {
        // `AbortOnPanic` has already reported any panic.
        self.consensus.join().ok();
        self.log.join().ok();
    }
}

/// Starts the consensus and log threads. Replays the WAL after the checkpoint before returning, so
/// callers never see a member that does not know its cluster yet.
pub fn start(
    node: Node<RuntimeWaiters>,
    wal: Wal,
    receiver: InputReceiver,
    deps: Dependencies,
    disk: &DiskSettings,
) -> std::io::Result<NodeThreads> {
    let is_stopping = Arc::new(AtomicBool::new(false));

    // The channel is unbounded so that a slow disk never blocks the consensus thread.
    let (work_sender, work) = channel::channel(usize::MAX);
    let log_position = wal.durable_position();
    let log = LogThread {
        wal,
        work,
        fs: disk.budget.fs(Writer::Store),
        budget: Arc::clone(&disk.budget),
        sampled_at_bytes: 0,
        is_stopping: Arc::clone(&is_stopping),
        spare: mpsc::sync_channel(1),
        barrier: Arc::clone(&deps.member.log_barrier),
        network: Arc::clone(&deps.network),
        inputs: deps.inputs.clone(),
        lender: Arc::clone(&deps.member.lender),
        metrics: Arc::clone(&deps.member.metrics),
        slow_syncs: SlowSyncs {
            expected: deps.tick,
            election_timeout: deps.tick.saturating_mul(node.options().election_ticks),
            warned_at: None,
        },
        member: Arc::clone(&deps.member),
        keeps_all: disk.keeps_log,
    };
    let log = spawn("log", move || log.run())?;

    restore_rebuilt_flag(&node, &deps.member, disk);

    let jobs = DiskJobs::start(disk, log_position, &deps.member, &deps.inputs)?;
    let (known, lines) =
        KnownMembers::recovered(deps.member.cluster_id, deps.member.id, &node.store().view());
    lines.iter().for_each(log::write);
    deps.member.state_points.start_after(node.raft().last_entry().index.0);

    let mut consensus = ConsensusThread {
        startup_last_index: node.raft().last_entry().index.0,
        node,
        leader: NodeId::NONE,
        history: HistoryClaim::default(),
        known,
        deps,
        jobs,
        is_stopping,
        receiver,
        batch: RequestBatch::default(),
        admission: AdmissionController::new(Instant::now()),
        log: work_sender,
        submitted: 0,
        loaded_durable: 0,
        next_tick: Instant::now(),
        is_resting: false,
        stopping_since: None,
        turn_started_at: Instant::now(),
        turns_until: Instant::now(),
        last_leader_tick: None,
        compacted_at: None,
        unhashed: None,
        read_corruptions: BTreeSet::new(),
        is_embedded: quoin_critical_task::is_embedded(),
        is_replaying: true,
    };

    // Replay on the calling thread. The log thread is already running and takes any log work.
    consensus.run_until_idle();
    consensus.is_replaying = false;
    let consensus = spawn("consensus", move || run(consensus))?;
    Ok(NodeThreads { consensus, log })
}

/// Notes a rebuild that had completed when the member stopped, but whose alarm was not cleared.
fn restore_rebuilt_flag(node: &Node<RuntimeWaiters>, member: &NodeHandle, disk: &DiskSettings) {
    let fs = disk.budget.fs(Writer::Store);
    let was_rebuilt = Marker::Rebuilt.is_set(fs.as_ref(), disk.budget.dir()).unwrap_or(false);
    if was_rebuilt && !node.raft().is_refilling() {
        member.corruption.set_rebuilt();
    }
}

/// Spawns a thread whose panic aborts the process, because its state may be half applied.
fn spawn(name: &str, body: impl FnOnce() + Send + 'static) -> std::io::Result<JoinHandle<()>> {
    spawn_thread(name, move || {
        let _abort = AbortOnPanic;
        body();
    })
}

/// Fails the queued requests if the consensus thread panics. They would keep the member alive.
struct CloseRequests(Arc<NodeHandle>);

impl Drop for CloseRequests {
    fn drop(&mut self) {
        self.0.close();
    }
}

/// The state of the consensus thread. Owns the node and serves as its `Environment`.
struct ConsensusThread {
    node: Node<RuntimeWaiters>,
    /// The most recently logged leader.
    leader: NodeId,
    /// The most recently logged membership.
    known: KnownMembers,
    deps: Dependencies,
    jobs: DiskJobs,
    /// Cancels the log thread's wait for disk space.
    is_stopping: Arc<AtomicBool>,
    receiver: InputReceiver,
    /// The requests that were drained from the queue and have not reached the node.
    batch: RequestBatch,
    admission: AdmissionController<admit::PendingWrite>,
    log: channel::Sender<LogWork>,
    /// The `ready` number of the last `LogWork` that has one.
    submitted: u64,
    /// The `ready` number that the next turn treats as durable.
    loaded_durable: u64,
    next_tick: Instant,
    /// Whether the thread sleeps beyond `next_tick`.
    is_resting: bool,
    stopping_since: Option<Instant>,
    turn_started_at: Instant,
    /// The time at which the turns pause for inputs and ticks.
    turns_until: Instant,
    /// The time of the last tick as leader, used to detect late heartbeats.
    last_leader_tick: Option<Instant>,
    /// The time at which the compaction that is still in progress was applied.
    compacted_at: Option<Instant>,
    /// A compaction without a hash, whose end is logged once its garbage is collected.
    unhashed: Option<AppliedCompaction>,
    /// The read errors that have been reported.
    read_corruptions: BTreeSet<String>,
    is_embedded: bool,
    /// True during startup replay, whose entries the previous process already counted and reported.
    is_replaying: bool,
    /// The last log index at startup.
    startup_last_index: u64,
    /// The history that the transport knows.
    history: HistoryClaim,
}

/// The body of the consensus thread.
///
/// It unlocks the node while it sleeps, so that other threads can run small turns without waking
/// it.
fn run(mut consensus: ConsensusThread) {
    let member = Arc::clone(&consensus.deps.member);
    let _close = CloseRequests(Arc::clone(&member));
    // A single voter need not wait for the election timeout.
    if consensus.node.raft().conf().voters.len() == 1 {
        consensus.node.campaign();
        consensus.run_until_idle();
    }

    let wakeup = Arc::clone(&consensus.receiver.wakeup);
    let shared = Arc::new(borrow::SharedConsensus::new(Some(consensus)));
    member.lender.node.get_or_init(|| Arc::downgrade(&shared) as _);

    // A borrower that panicked has halted the member.
    while let Ok(mut guard) = shared.lock() {
        let Some(deadline) = guard.as_mut().and_then(ConsensusThread::step) else {
            return guard.take().expect("the thread stops once").stop();
        };
        drop(guard);
        wakeup.wait_until(Some(deadline));
    }
}

impl ConsensusThread {
    /// Handles the queued work. Returns the time of the next step, or `None` to stop.
    fn step(&mut self) -> Option<Instant> {
        // After a stop request, keep running turns until the final checkpoint is ready or the wait
        // times out.
        let is_stop_requested = self.handle_inputs();
        if is_stop_requested {
            self.stopping_since.get_or_insert_with(Instant::now);
            self.deps.member.database_barrier.stop();
            self.check_corruption();
        }
        if self.must_halt() {
            return None;
        }
        if let Some(since) = self.stopping_since
            && self.may_stop(since.elapsed())
        {
            return None;
        }

        let has_requests = self.take_requests();
        self.tick();
        self.check_space();
        let is_idle = self.run_turns();

        // Newly queued writes need another step, which asks for the returned tickets.
        let has_queued = has_requests && self.admission.waiting > 0;
        self.is_resting = !self.node.needs_ticks()
            && self.admission.waiting == 0
            && self.stopping_since.is_none();

        Some(if !is_idle || has_queued || self.has_delay_changed() || self.node.wants_turn() {
            Instant::now()
        } else if self.is_resting {
            self.next_tick + RESTING_TICK_DELAY
        } else {
            self.next_tick
        })
    }

    /// Returns true if no final checkpoint is pending, or if shutdown has `waited` too long for it.
    fn may_stop(&mut self, waited: Duration) -> bool {
        if self.node.prepare_stop() {
            return true;
        }

        let awaits_repair = self.node.awaits_repair();
        let wait_max = if awaits_repair { STOP_REPAIR_WAIT } else { STOP_CHECKPOINT_WAIT };
        if waited < wait_max {
            return false;
        }

        if awaits_repair {
            log::error!("stopping before the corrupt files are repaired");
        } else {
            log::warn!("stopping without a final checkpoint; etcd may be unable to start here");
        }
        true
    }

    /// Drains the client request queue into the node. Returns false if there was no work.
    fn take_requests(&mut self) -> bool {
        // A borrower may have left the requests that it drained.
        let has_leftovers = !self.batch.is_empty();
        if has_leftovers {
            self.pass_batch();
        }

        self.fill_batch();
        let has_new_work = self.pass_batch();
        has_leftovers || has_new_work
    }

    /// Drains the client request queue into `self.batch`, and frees the admission capacity
    /// (tickets) of the writes whose responses were delivered.
    fn fill_batch(&mut self) {
        assert!(self.batch.is_empty(), "requests reach the node in order");
        // Returned tickets matter only to queued writes, so otherwise they cause no wakeup.
        self.batch.wants_tickets = self.admission.waiting > 0;
        self.deps.member.requests.take(&mut self.batch);
        for ticket in self.batch.tickets.drain(..) {
            self.admission.release(ticket);
        }
    }

    /// Passes the drained requests to the node. Returns false if there was no work.
    fn pass_batch(&mut self) -> bool {
        let mut batch = std::mem::take(&mut self.batch);
        let has_requests = !batch.is_empty();
        if let Some(readers) = batch.take_readers() {
            self.react(Input::Read(readers));
        }

        let has_admitted = self.admit(batch.requests.drain(..));
        // Keep the buffers for reuse.
        self.batch = batch;
        has_requests || has_admitted
    }

    /// Handles up to `INPUTS_PER_TURN` queued inputs. Returns true on `QueuedInput::Stop`.
    fn handle_inputs(&mut self) -> bool {
        let mut is_stopped = false;
        for _ in 0..INPUTS_PER_TURN {
            match self.receiver.try_recv().ok() {
                Some(QueuedInput::Input(input)) => self.react(input),
                Some(QueuedInput::Message(message, permit)) => {
                    self.react(Input::Message(message));
                    drop(permit);
                }
                Some(QueuedInput::Stop) => {
                    is_stopped = true;
                    break;
                }
                None => return false,
            }
        }

        // Inputs may remain whose wakeup has already been consumed.
        self.deps.inputs.wake();
        is_stopped
    }

    /// Passes an input to the node, unless the member has halted. It takes effect in the next turn.
    fn react(&mut self, input: Input) {
        if matches!(&input, Input::Snapshot(..)) {
            self.deps.member.metrics.consensus.snapshot_apply_in_progress.set(1);
        }
        if !self.must_halt() {
            // An error has closed the scope, which `must_halt` reports from now on.
            driver::handle_input(self, input).ok();
        }
    }

    /// Returns whether this member is embedded and must not process anything more.
    fn must_halt(&self) -> bool {
        self.is_embedded && quoin_critical_task::is_closed()
    }

    fn tick(&mut self) {
        let now = Instant::now();
        if self.next_tick > now {
            return;
        }

        self.react(Input::Tick);
        self.deps.member.ticked();
        self.measure(now);
        self.tick_admission(now);
        self.check_corruption();

        // Replaying the ticks that a stall has missed would start spurious elections.
        self.next_tick = (self.next_tick + self.deps.tick).max(now);
    }

    /// Reports one corruption that a read has newly found, retains WAL segments for a salvage, and
    /// requests a checkpoint to repair the files.
    fn check_corruption(&mut self) {
        let is_new = |reason: &&str| !self.read_corruptions.contains(*reason);
        let Some(reason) = self.node.store().corruptions().find(is_new).map(str::to_owned) else {
            return;
        };

        log::warn!("a read found corruption; writing a new checkpoint", "error" => reason.clone());
        self.deps.member.corruption.report(FindingKind::DataLost, reason.clone());
        self.read_corruptions.insert(reason);
        self.react(Input::PinLog(true));
        self.react(Input::RepairCheckpoint);
    }

    /// Updates slowly changing metrics, and counts late heartbeats on the leader.
    fn measure(&mut self, now: Instant) {
        let metrics = &self.deps.member.metrics;
        let members = self.node.store().membership().members().count() as u64;
        self.deps.member.space.set_demand(self.node.disk_demand());
        record_storage(metrics, self.node.store().segments(), self.node.backlog());
        metrics.disk.unsynced_bytes.store(self.node.raft().unsynced_bytes(), Ordering::Relaxed);

        if !self.deps.member.is_leader() {
            self.last_leader_tick = None;
            return;
        }

        let late = self.last_leader_tick.is_some_and(|at| now - at > 2 * self.deps.tick);
        if late {
            metrics.consensus.heartbeat_failures.add(members.saturating_sub(1));
        }
        self.last_leader_tick = Some(now);
    }

    /// Passes the disk budget's last sample to the node.
    fn check_space(&mut self) {
        let space = &self.deps.member.space;
        self.react(Input::Space { pressure: space.pressure(), headroom: space.headroom() });
    }

    /// Fetches the number of the last Raft `Ready` that the log thread has persisted, for the next
    /// turn.
    fn load_durable(&mut self) {
        let durable = self.deps.member.log_barrier.durable();
        debug_assert!(durable >= self.loaded_durable, "log work becomes durable in order");
        self.loaded_durable = durable;
    }

    /// Runs one turn, and returns whether the node is idle. A panic in apply halts the member like
    /// an error, because the operator needs the entry's index and a backtrace lacks it.
    fn turn(&mut self) -> Result<bool, Halted> {
        catch_unwind(AssertUnwindSafe(|| driver::turn(self))).unwrap_or_else(|panic| {
            let Some(index) = self.node.interrupted_entry() else { resume_unwind(panic) };
            Err(halt_at_entry(&format!("entry {index} causes a panic"), index.0, self.node.store()))
        })
    }

    /// Runs turns until the node is idle, without any input in between.
    fn run_until_idle(&mut self) {
        while !self.run_turns() {}
    }

    /// Runs turns until the node is idle. Returns false if their time is up before that.
    fn run_turns(&mut self) -> bool {
        self.start_turns();
        self.load_durable();
        while let Ok(is_idle) = self.turn()
            && !is_idle
        {
            if Instant::now() >= self.turns_until {
                return false;
            }
            self.load_durable();
        }
        self.deps.member.metrics.consensus.snapshot_apply_in_progress.set(0);
        true
    }

    fn start_turns(&mut self) {
        self.turns_until = Instant::now() + self.deps.tick / TURNS_TICK_DIVISOR;
    }

    /// Records a turn's metrics and logs a warning if applying was slow.
    fn count(&self, counts: TurnCounts, took: Duration) {
        let applied = counts.applied;
        let slow = self.deps.slow_apply;
        let metrics = &self.deps.member.metrics;
        record_turn(metrics, counts, took);
        if applied > 0 && took > slow {
            metrics.consensus.slow_applies.add(1);
            log::warn!("apply request took too long", "took" => took,
                "expected-duration" => slow, "prefix" => "",
                "request" => format!("entries:{applied}"), "response" => "");
        }
    }

    fn stop(mut self) {
        // Close the queue first, so that later requests fail instead of waiting forever. Dropping
        // `responses` then sends the failures, and dropping `self.log` lets the log thread exit.
        self.deps.member.close();
        self.is_stopping.store(true, Ordering::Relaxed);

        let mut responses = ResponseBatch::default();
        for write in self.admission.into_waiting() {
            responses.add(write.fail(quoin_node::RequestFailure::Stopped));
        }
        for completion in self.node.stop() {
            responses.add(completion);
        }
    }
}

impl Environment for ConsensusThread {
    type Clients = RuntimeWaiters;
    type StopReason = Halted;

    fn node(&mut self) -> &mut Node<RuntimeWaiters> {
        &mut self.node
    }

    /// Returns the number of the last persisted `Ready`, as of `load_durable`. A newer value could
    /// make a thread that borrowed the node apply entries that it has not checked for.
    fn durable(&mut self) -> u64 {
        self.loaded_durable
    }

    fn leader_link(&mut self, leader: NodeId) -> LeaderLink {
        self.deps.network.leader_link(leader)
    }

    fn is_connected(&mut self, peer: NodeId) -> bool {
        self.deps.network.is_connected(peer)
    }

    fn apply_budget(&mut self) -> impl FnMut() -> bool + use<> {
        let until = self.turns_until;
        move || Instant::now() < until
    }

    fn begin_turn(&mut self) -> Result<(), Halted> {
        self.turn_started_at = Instant::now();
        if self.must_halt() { Err(Halted) } else { Ok(()) }
    }

    /// Passes on the history ID, which the transport needs before this turn's messages, and the
    /// checkpoint backlog. Records the turn's metrics, except during startup replay.
    fn end_turn(&mut self, counts: TurnCounts, events: &[NodeEvent]) {
        let history = self.node.history_claim();
        if self.history != history {
            self.history = history;
            self.deps.network.history_changed(history);
        }

        let backlog = self.node.backlog();
        self.deps.member.space.set_unflushed_bytes(backlog.bytes as u64);
        if self.is_replaying {
            return;
        }

        self.count(counts, self.turn_started_at.elapsed());
        let compacts = |event: &NodeEvent| matches!(event, NodeEvent::Compacted(_));
        if self.compacted_at.is_none() && events.iter().any(compacts) {
            self.compacted_at = Some(self.turn_started_at);
        }
    }

    fn log_notices(&mut self, notices: &[Notice]) {
        let id = self.node.options().id;
        for notice in notices {
            log::write(&notice_record(id, notice));
        }
    }

    fn send(&mut self, messages: Vec<Message>) -> Result<(), Halted> {
        self.deps.network.send(messages);
        Ok(())
    }

    /// Queues `work` for the log thread. `work.adopt` means that a snapshot from the leader has
    /// replaced the state, which invalidates the recorded state hashes.
    fn write_log(&mut self, work: LogWork) -> Result<(), Halted> {
        if let Some(meta) = &work.snapshot
            && work.adopt.is_some()
        {
            log_installed(meta);
            self.deps.member.state_points.clear();
            // The entries that the snapshot skips may have deleted users.
            (self.deps.auth_changes)(AuthChange::Replaced);
        }

        self.submitted = work.ready.unwrap_or(self.submitted);
        // The log thread exits first only after it has halted the member.
        self.log.send(work).map_err(|_| Halted)
    }

    fn publish_v2(&mut self, changes: V2Changes) -> Result<(), Halted> {
        if changes.replaced.is_some() || !changes.notices.is_empty() {
            (self.deps.v2_changes)(changes);
        }
        Ok(())
    }

    fn publish(&mut self, published: PublishedView) -> Result<(), Halted> {
        let PublishedView { pre_compaction_views, view, members_changed } = published;
        self.note_compaction(&view);
        for line in self.known.update(&view, members_changed) {
            log::write(&line);
        }

        let needed = if self.node.is_ahead_of_log() { self.submitted } else { 0 };
        self.deps.member.log_barrier.set_needed(needed);
        self.deps.member.publish_view(pre_compaction_views, view);
        Ok(())
    }

    fn publish_status(&mut self, status: NodeStatus) {
        self.deps.member.publish_follower_lag(self.node.raft().follower_lag());
        self.deps.member.publish_status(status);
    }

    fn handle(&mut self, event: NodeEvent) -> Result<(), Halted> {
        match event {
            NodeEvent::Leader(leader) => {
                let id = self.node.options().id;
                let term = self.node.raft().term();
                let before = std::mem::replace(&mut self.leader, leader);
                log::write(&leader_record(id, before, leader, term));
                self.deps.network.leader_changed(leader);
            }
            NodeEvent::Members => self.deps.network.members_changed(),
            NodeEvent::Removed => self.deps.network.removed(),
            NodeEvent::Refilled => {
                self.deps.member.corruption.set_rebuilt();
                self.jobs.finish_rebuild();
            }
            NodeEvent::Checkpoint(meta, checkpoint) if self.node.is_reading_log() => {
                // The replay would outrun a background job, and no request needs the disk yet.
                let written = self.jobs.checkpoint_replay(checkpoint);
                self.node.checkpointed(written.map(|written| (meta, written)));
            }
            NodeEvent::Checkpoint(meta, checkpoint) => self.jobs.checkpoint(meta, checkpoint),
            NodeEvent::SendSnapshot(snapshot) => self.deps.network.send_snapshot(snapshot),
            NodeEvent::Witness(request) => self.deps.network.ask_witness(request),
            NodeEvent::WitnessRetired(record) => self.deps.network.retire_witness(record),
            NodeEvent::Backfill(span) => {
                if !self.jobs.backfill(span) {
                    // The follower gets a snapshot instead.
                    self.node.backfilled(None);
                }
            }
            NodeEvent::Compacted(hash) => self.handle_compaction(hash),
            NodeEvent::StateHashed(point) => self.deps.member.state_points.push(point),
            // Tokens expire with the process that issued them, so replayed entries must not revive
            // them.
            NodeEvent::Auth(AuthChange::Authenticated { index, .. })
                if index <= self.startup_last_index => {}
            NodeEvent::Auth(change) => {
                if !self.is_replaying {
                    (self.deps.auth_changes)(change);
                }
            }
        }
        Ok(())
    }

    fn complete(&mut self, answers: Vec<Completion<RuntimeWaiters>>) -> Result<(), Halted> {
        // Batch the responses so that each network thread is woken only once.
        let mut responses = ResponseBatch::default();
        for answer in answers {
            if let Completion::Read(readers, _) = &answer {
                self.deps.member.requests.reads_completed(readers.0.len());
            }
            responses.add(answer);
        }
        self.respond(responses);
        Ok(())
    }

    /// Has the transport ask the known members whether the unknown `sender` belongs to the cluster.
    fn verify_sender(&mut self, sender: NodeId) {
        // Do not log here, as there may be many such messages; the lookup is logged instead.
        self.deps.network.unknown_sender(sender);
    }

    fn message_rejected(&mut self, error: StepError) {
        log::warn!("failed to process Raft message", "error" => error.to_string());
    }

    /// Exits or restarts the process. Returns only in an embedded member, which has then stopped.
    fn fail(&mut self, fatal: NodeFatal) -> Halted {
        // The member cannot continue, so it restarts to be rebuilt if the others can form a quorum
        // without it.
        let conf = self.node.raft().conf();
        let is_learner = conf.learners.contains(&self.node.options().id);
        let has_others = is_learner || conf.voters.len() > 2;
        // Its leader may stem from an earlier restore of that snapshot, and would undo this one.
        let history = self.node.store().history_id();
        let is_newly_restored = history.is_restored() && history.name.is_none();
        match (fatal, self.node.store().corruption()) {
            (NodeFatal::Apply(_), Some(corruption)) if has_others => {
                self.jobs.restart_for_rebuild(&corruption)
            }
            (NodeFatal::Apply(reason), _) => {
                let index =
                    self.node.interrupted_entry().unwrap_or(self.node.status().applied.next());
                halt_at_entry(&reason, index.0, self.node.store())
            }
            // Only a log known to have lost entries is rebuilt. On any other conflict, the other
            // log may be the corrupt one, and this member may hold the last copy of a committed
            // entry.
            (NodeFatal::Log(error @ StepError::LogLost { .. }), _)
                if has_others && !is_newly_restored =>
            {
                self.jobs.restart_for_rebuild(&error.to_string())
            }
            (NodeFatal::Log(error), _) => halt(
                "this member's log conflicts with the entries that it acknowledged",
                &error.to_string(),
            ),
        }
    }
}
