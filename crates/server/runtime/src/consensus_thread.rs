//! The consensus thread: it owns the node and drives it, and does what that asks for as far as
//! another thread need not do it.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use quoin_critical_task::AbortOnPanic;
use quoin_log as log;
use quoin_node::driver::{self, Published};
use quoin_node::raft::{Message, NodeId, Notice, SnapshotMeta, StepError};
use quoin_node::recover::{rebuild, write_checkpoint};
use quoin_node::wal::{Metadata, Span, Wal};
use quoin_node::{
    Answer, Counts, DataDir, Environment, Event, Fatal, LogWork, Node, Status, etcd_db,
};
use quoin_store::{AuthChange, Checkpoint, V2Changes, View, WriteOptions};
use quoin_vfs::FileSystem;

use crate::admission::Admission;
use crate::background::{Pace, yield_to_requests};
use crate::damage::{self, begin_again};
use crate::hashes::{Hashes, store_bytes};
use crate::inputs::{Input, Queued};
use crate::log_thread::{LogThread, SlowSyncs, die};
use crate::member::Member;
use crate::member_log_lines::KnownMembers;
use crate::node_metrics::{record_storage, record_turn};
use crate::peer_network::PeerNetwork;
use crate::raft_log_lines::{leader_record, notice_record};
use crate::requests::Taken;
use crate::responses::{ResponseBatch, Waiters};

mod admit;

/// Inputs taken before the next turn, so that a flood cannot delay ticks and answers.
const INPUTS_PER_TURN: usize = 4096;
/// Ticks made up for after a pause. More would start elections that no silence justifies.
const TICKS_PER_WAKE: u32 = 1;
/// The longest that a stop waits for its checkpoint; see [`Node::prepare_stop`].
const STOP_CHECKPOINT_WAIT: Duration = Duration::from_secs(3);

/// Says that a state from the leader has replaced this member's, in the steps that tools wait for.
fn log_installed(meta: &SnapshotMeta) {
    let steps = ["applying snapshot", "applySnapshot: opened snapshot backend", "applied snapshot"];
    for step in steps {
        log::info!(step, "incoming-leader-snapshot-index" => meta.index.0,
            "incoming-leader-snapshot-term" => meta.term.0);
    }
}

/// The parts that the threads of a member share.
pub struct Parts {
    /// Where views and progress are published.
    pub member: Arc<Member>,
    /// Where all goes that is not for clients.
    pub network: Arc<dyn PeerNetwork>,
    /// The queue of the consensus thread, for what other threads have to tell it.
    pub inputs: SyncSender<Queued>,
    /// Where the log and the checkpoints are.
    pub fs: Arc<dyn FileSystem>,
    /// Where the files of the member are.
    pub data_dir: DataDir,
    /// How often all that is stored is read to find damage, if at all.
    pub scrub_period: Option<Duration>,
    /// Where hashes of compactions go.
    pub hashes: Arc<Hashes>,
    /// Takes what a turn changed in the store of the v2 API, before the view that shows it.
    pub v2_changes: Box<dyn Fn(V2Changes) + Send>,
    /// Takes what happened to users and roles, after the view that shows it and before the answer
    /// to whoever asked for it.
    pub auth_changes: Box<dyn Fn(AuthChange) + Send>,
    /// The length of a tick.
    pub tick: Duration,
    /// A batch of entries that takes longer to apply is slow.
    pub slow_apply: Duration,
    /// Whether files of the log stay that nothing needs any more.
    pub keeps_log: bool,
}

/// The threads of a running member.
#[derive(Debug)]
pub struct Threads {
    consensus: JoinHandle<()>,
    log: JoinHandle<()>,
}

impl Threads {
    /// Waits until both threads have ended, after [`Queued::Stop`].
    pub fn join(self) {
        // A panic on either thread has already ended the process.
        self.consensus.join().expect("the consensus thread does not unwind");
        self.log.join().expect("the log thread does not unwind");
    }
}

/// Starts the threads of a member. What the log holds behind the checkpoint is applied before
/// this returns, so that nobody sees a member that does not know its cluster yet.
pub fn start(
    node: Node<Waiters>,
    wal: Wal,
    receiver: Receiver<Queued>,
    parts: Parts,
) -> std::io::Result<Threads> {
    let durable = Arc::new(AtomicU64::new(0));
    let (work_sender, work) = mpsc::channel();
    let log = LogThread {
        wal,
        work,
        fs: Arc::clone(&parts.fs),
        checkpoint_dir: parts.data_dir.store(),
        spare: mpsc::sync_channel(1),
        durable: Arc::clone(&durable),
        network: Arc::clone(&parts.network),
        inputs: parts.inputs.clone(),
        metrics: Arc::clone(&parts.member.metrics),
        slow_syncs: SlowSyncs {
            expected: parts.tick,
            election_timeout: parts.tick.saturating_mul(node.options().election_ticks),
            warned_at: None,
        },
        keeps_all: parts.keeps_log,
    };
    let log = spawn("log", move || log.run())?;
    let was_rebuilt = rebuild::may_have_alarm(parts.fs.as_ref(), &parts.data_dir);
    if was_rebuilt && !node.raft().is_refilling() {
        // A stop came between the last entry and the end of the alarm.
        parts.member.damage.set_rebuilt();
    }
    if let Some(period) = parts.scrub_period {
        let (fs, dir) = (Arc::clone(&parts.fs), parts.data_dir.clone());
        damage::scrub(fs, dir, period, parts.member.damage.clone())?;
    }
    let (known, lines) =
        KnownMembers::recovered(parts.member.cluster_id, parts.member.id, &node.store().view());
    lines.iter().for_each(log::write);
    let mut consensus = ConsensusThread {
        last_before: node.raft().last_entry().index.0,
        node,
        leader: NodeId::NONE,
        known,
        parts,
        receiver,
        taken: Taken::default(),
        admission: Admission::new(Instant::now()),
        log: work_sender,
        durable,
        turn_began: Instant::now(),
        led_at: None,
        compacted_at: None,
        is_replaying: true,
        backlog_factor: Arc::default(),
    };
    consensus.turns();
    consensus.is_replaying = false;
    let consensus = spawn("consensus", move || consensus.run())?;
    Ok(Threads { consensus, log })
}

/// Spawns a thread whose panic ends the process: half-applied state must not go on.
fn spawn(name: &str, body: impl FnOnce() + Send + 'static) -> std::io::Result<JoinHandle<()>> {
    let abort = AbortOnPanic;
    thread::Builder::new().name(name.to_owned()).spawn(move || {
        let _abort = abort;
        body();
    })
}

/// Owns the node, whose environment it is: it drives the node and does what that asks for, as far
/// as another thread need not do it.
struct ConsensusThread {
    node: Node<Waiters>,
    /// The leader that the log last told of.
    leader: NodeId,
    /// The members that the log has told of.
    known: KnownMembers,
    parts: Parts,
    receiver: Receiver<Queued>,
    /// Where requests are taken from their queue.
    taken: Taken,
    admission: Admission<admit::Write>,
    log: mpsc::Sender<LogWork>,
    /// The last work for the log that is durable.
    durable: Arc<AtomicU64>,
    turn_began: Instant,
    /// The last tick as the leader, by which its heartbeats are late or not.
    led_at: Option<Instant>,
    /// When the compaction came whose work is going on.
    compacted_at: Option<Instant>,
    /// What the log held when this process began was counted by another one.
    is_replaying: bool,
    /// The last entry that the log held then.
    last_before: u64,
    /// By how much the background must go faster; see [`Pace`].
    backlog_factor: Arc<AtomicU64>,
}

impl ConsensusThread {
    fn run(mut self) {
        // Nobody else could lead.
        if self.node.raft().conf().voters.len() == 1 {
            self.node.campaign();
            self.turns();
        }
        let mut next_tick = Instant::now();
        let mut stop_by: Option<Instant> = None;
        loop {
            let wants_turn = self.node.wants_turn();
            let has_requests = self.take_requests(!wants_turn);
            let wait = match wants_turn || has_requests {
                true => Duration::ZERO,
                false => next_tick.saturating_duration_since(Instant::now()),
            };
            let is_stopped = match self.receiver.recv_timeout(wait) {
                Ok(input) => self.take(input),
                Err(RecvTimeoutError::Timeout) => false,
                Err(RecvTimeoutError::Disconnected) => true,
            };
            if is_stopped {
                stop_by.get_or_insert_with(|| Instant::now() + STOP_CHECKPOINT_WAIT);
            }
            if stop_by.is_some_and(|by| self.node.prepare_stop() || Instant::now() >= by) {
                return self.stop();
            }
            if !has_requests {
                // One of them may have ended the sleep.
                self.take_requests(false);
            }
            self.tick(&mut next_tick);
            self.turns();
        }
    }

    /// Takes the requests of clients that wait. Returns false if there are none; with `sleeps` the
    /// next one wakes this thread then.
    fn take_requests(&mut self, sleeps: bool) -> bool {
        let mut taken = std::mem::take(&mut self.taken);
        taken.wants_tickets = self.admission.waiting > 0;
        self.parts.member.requests.take(&mut taken, sleeps);
        taken.tickets.drain(..).for_each(|ticket| self.admission.answered(ticket));
        let has_requests = !taken.is_empty();
        if let Some(readers) = taken.take_readers() {
            self.react(Input::Read(readers));
        }
        let has_admitted = self.admit(taken.requests.drain(..));
        // Its memory is used again.
        self.taken = taken;
        has_requests || has_admitted
    }

    /// Takes the first input and those that came with it. Returns true at the end.
    fn take(&mut self, first: Queued) -> bool {
        let mut first = Some(first);
        for _ in 0..INPUTS_PER_TURN {
            match first.take().or_else(|| self.receiver.try_recv().ok()) {
                Some(Queued::Input(input)) => self.react(input),
                Some(Queued::Message(message, room)) => {
                    self.react(Input::Message(message));
                    drop(room);
                }
                Some(Queued::Wake) => {}
                Some(Queued::Stop) => return true,
                None => return false,
            }
        }
        false
    }

    fn react(&mut self, input: Input) {
        if matches!(&input, Input::Snapshot(..)) {
            self.parts.member.metrics.consensus.snapshots_applied_now.set(1);
        }
        let Ok(()) = driver::react(self, input);
    }

    fn tick(&mut self, next_tick: &mut Instant) {
        let now = Instant::now();
        for _ in 0..TICKS_PER_WAKE {
            if *next_tick > now {
                return;
            }
            self.react(Input::Tick);
            self.parts.member.ticked();
            self.measure(now);
            self.tick_admission(now);
            if let Some(what) = self.node.store().damage() {
                self.parts.member.damage.report(what);
            }
            *next_tick += self.parts.tick;
        }
        *next_tick = (*next_tick).max(now);
    }

    /// Looks at what changes slowly, and whether the heartbeats of this tick are late.
    fn measure(&mut self, now: Instant) {
        let metrics = &self.parts.member.metrics;
        record_storage(metrics, self.node.store().segments(), self.node.backlog());
        if !self.parts.member.is_leader() {
            self.led_at = None;
            return;
        }
        let late = self.led_at.is_some_and(|at| now - at > 2 * self.parts.tick);
        if late {
            let members = self.node.store().membership().members().count() as u64;
            metrics.consensus.heartbeat_failures.add(members.saturating_sub(1));
        }
        self.led_at = Some(now);
    }

    /// Removes what was put aside when this member was damaged.
    fn finish_rebuild(&self) {
        self.parts.member.damage.set_rebuilt();
        let (fs, dir) = (Arc::clone(&self.parts.fs), self.parts.data_dir.clone());
        let spawned =
            thread::Builder::new().name("rebuilt".to_owned()).spawn(move || match rebuild::finish(
                fs.as_ref(),
                &dir,
            ) {
                Ok(()) => log::info!("this member was rebuilt from the others"),
                Err(error) => log::warn!("failed to remove the damaged files",
                    "error" => error.to_string()),
            });
        if let Err(error) = spawned {
            log::warn!("failed to remove the damaged files", "error" => error.to_string());
        }
    }

    /// Runs turns until nothing moves.
    fn turns(&mut self) {
        while let Ok(false) = driver::turn(self) {}
        self.parts.member.metrics.consensus.snapshots_applied_now.set(0);
    }

    /// Counts what a turn did, and says so if that took long.
    fn count(&self, counts: Counts, took: Duration) {
        let (applied, slow) = (counts.applied, self.parts.slow_apply);
        let metrics = &self.parts.member.metrics;
        record_turn(metrics, counts, took);
        if applied > 0 && took > slow {
            metrics.consensus.slow_applies.add(1);
            log::warn!("apply request took too long", "took" => took,
                "expected-duration" => slow, "prefix" => "",
                "request" => format!("entries:{applied}"), "response" => "");
        }
    }

    /// Takes note of the end of a compaction's work.
    fn note_compaction(&mut self, view: &View) {
        let Some(began) = self.compacted_at.filter(|_| !view.has_garbage()) else { return };
        self.compacted_at = None;
        let metrics = &self.parts.member.metrics.store;
        metrics.compaction.observe(began.elapsed());
        metrics.compacted_at_s.store(seconds_since_epoch(), Ordering::Relaxed);
    }

    fn stop(mut self) {
        self.parts.member.requests.close();
        let mut responses = ResponseBatch::default();
        for write in self.admission.into_waiting() {
            responses.add(write.fail(quoin_node::Failure::Stopped));
        }
        self.node.stop().into_iter().for_each(|answer| responses.add(answer));
    }

    /// Reads entries for a follower on a thread of its own. Without them it is sent a snapshot.
    fn backfill(&mut self, span: Span) {
        let (fs, dir) = (Arc::clone(&self.parts.fs), self.parts.data_dir.wal());
        let inputs = self.parts.inputs.clone();
        let spawned = spawn("backfill", move || {
            let entries = span.read(fs.as_ref(), &dir);
            if entries.is_some() {
                log::info!("read entries from the log for a follower",
                    "first-index" => span.first.0, "last-index" => span.last.index.0);
            }
            // The member that wanted them may have stopped.
            drop(inputs.send(Input::Backfilled(entries).into()));
        });
        if spawned.is_err() {
            self.node.backfilled(None);
        }
    }

    /// Writes a checkpoint on a thread of its own. If it fails, the log keeps what it replaces,
    /// and the next one is due after as many entries again.
    fn write_checkpoint(&self, meta: SnapshotMeta, checkpoint: Checkpoint) {
        let fs = Arc::clone(&self.parts.fs);
        let (inputs, metrics) = (self.parts.inputs.clone(), Arc::clone(&self.parts.member.metrics));
        let factor = Arc::clone(&self.backlog_factor);
        let (data_dir, member) = (self.parts.data_dir.clone(), &self.parts.member);
        let metadata = Metadata { node: NodeId(member.id), cluster: member.cluster_id };
        let spawned = thread::Builder::new().name("checkpoint".to_owned()).spawn(move || {
            // Without an end there would be no other checkpoint, and writes would wait for it.
            let _abort = AbortOnPanic;
            yield_to_requests();
            let mut pace = Pace::begin(metrics, factor);
            let options = WriteOptions::default();
            let paced = &mut |bytes| pace.wrote(bytes);
            let written =
                match write_checkpoint(fs.as_ref(), &data_dir, &checkpoint, &options, paced) {
                    Ok(written) => {
                        log::info!("saved snapshot", "snapshot-index" => meta.index.0);
                        // Before the log gives up the entries that say who they are.
                        let members = checkpoint.view().membership().members();
                        rebuild::remember(fs.as_ref(), &data_dir, metadata, members).ok();
                        write_snap_file(fs.as_ref(), &data_dir, checkpoint.view());
                        Some(Box::new((meta, written)))
                    }
                    Err(error) => {
                        log::warn!("failed to save snapshot", "error" => error.to_string());
                        None
                    }
                };
            // The member that wanted it may have stopped.
            drop(inputs.send(Input::Checkpointed(written).into()));
        });
        if let Err(error) = spawned {
            die("failed to start a thread", &error.to_string());
        }
    }
}

impl Environment for ConsensusThread {
    type Clients = Waiters;
    /// What fails ends the process.
    type End = Infallible;

    fn node(&mut self) -> &mut Node<Waiters> {
        &mut self.node
    }

    fn durable(&mut self) -> u64 {
        self.durable.load(Ordering::Acquire)
    }

    fn is_reachable(&mut self, peer: NodeId) -> bool {
        self.parts.network.is_reachable(peer)
    }

    fn begin_turn(&mut self) -> Result<(), Infallible> {
        self.turn_began = Instant::now();
        Ok(())
    }

    fn end_turn(&mut self, counts: Counts, events: &[Event]) {
        let factor = self.node.backlog().factor() as u64;
        self.backlog_factor.store(factor, Ordering::Relaxed);
        if self.is_replaying {
            return;
        }
        self.count(counts, self.turn_began.elapsed());
        let compacts = |event: &Event| matches!(event, Event::Compacted(_));
        let compacted = events.iter().any(compacts).then_some(self.turn_began);
        self.compacted_at = self.compacted_at.or(compacted);
    }

    fn note(&mut self, notices: &[Notice]) {
        let id = self.node.options().id;
        notices.iter().for_each(|notice| log::write(&notice_record(id, notice)));
    }

    fn send(&mut self, messages: Vec<Message>) -> Result<(), Infallible> {
        self.parts.network.send(messages);
        Ok(())
    }

    fn write_log(&mut self, work: LogWork) -> Result<(), Infallible> {
        if let (Some(meta), Some(_)) = (&work.snapshot, &work.adopt) {
            log_installed(meta);
            let view = self.node.store().view();
            write_snap_file(self.parts.fs.as_ref(), &self.parts.data_dir, &view);
            self.parts.member.state_points.clear();
            // Users may have been deleted in entries that never come here.
            (self.parts.auth_changes)(AuthChange::Replaced);
        }
        // The log thread ends before this one only by ending the process.
        self.log.send(work).expect("the log thread outlives the consensus thread");
        Ok(())
    }

    fn publish_v2(&mut self, changes: V2Changes) -> Result<(), Infallible> {
        (self.parts.v2_changes)(changes);
        Ok(())
    }

    fn publish(&mut self, published: Published) -> Result<(), Infallible> {
        let Published { passed, view, members_changed } = published;
        self.note_compaction(&view);
        self.known.update(&view, members_changed).iter().for_each(log::write);
        self.parts.member.publish_view(passed, view);
        Ok(())
    }

    fn publish_status(&mut self, status: Status) {
        self.parts.member.publish_status(status);
    }

    fn handle(&mut self, event: Event) -> Result<(), Infallible> {
        match event {
            Event::Leader(leader) => {
                let (id, term) = (self.node.options().id, self.node.raft().term());
                let before = std::mem::replace(&mut self.leader, leader);
                log::write(&leader_record(id, before, leader, term));
                self.parts.network.leader_changed(leader);
            }
            Event::Members => self.parts.network.members_changed(),
            Event::Removed => self.parts.network.removed(),
            Event::Refilled => self.finish_rebuild(),
            Event::Checkpoint(meta, checkpoint) => self.write_checkpoint(meta, checkpoint),
            Event::SendSnapshot(message, checkpoint) => {
                self.parts.network.send_snapshot(message, checkpoint);
            }
            Event::Backfill(span) => self.backfill(span),
            Event::Compacted(hash) => {
                let bytes = store_bytes(&self.node.store().view());
                self.parts.hashes.compute(hash, bytes);
            }
            Event::StateHashed(point) => {
                self.parts.member.state_points.push(point, self.last_before);
            }
            // Tokens end with the process that gave them, or they would begin to live again.
            Event::Auth(AuthChange::Authenticated { index, .. }) if index <= self.last_before => {}
            Event::Auth(change) => {
                if !self.is_replaying {
                    (self.parts.auth_changes)(change);
                }
            }
        }
        Ok(())
    }

    fn answer(&mut self, answers: Vec<Answer<Waiters>>) -> Result<(), Infallible> {
        // Each network thread is woken once, when this is dropped.
        let mut responses = ResponseBatch::default();
        for answer in answers {
            if let Answer::Read(readers, _) = &answer {
                self.parts.member.requests.reads_answered(readers.0.len());
            }
            responses.add(answer);
        }
        self.respond(responses);
        Ok(())
    }

    fn ask_about(&mut self, sender: NodeId) {
        // There may be many, so the asking is what the log tells of.
        self.parts.network.unknown_sender(sender);
    }

    fn refused(&mut self, error: StepError) {
        log::warn!("failed to process Raft message", "error" => error.to_string());
    }

    fn fail(&mut self, fatal: Fatal) -> Infallible {
        // It cannot go on in any case, so its next start asks whether the others can. Of two, the
        // other one never can.
        let has_others = self.node.raft().conf().voters.len() > 2;
        let (fs, dir) = (self.parts.fs.as_ref(), &self.parts.data_dir);
        match (fatal, self.node.store().damage()) {
            (Fatal::Apply(_), Some(damage)) if has_others => begin_again(fs, dir, &damage),
            (Fatal::Apply(reason), _) => die("failed to apply an entry", &reason),
            // A log that contradicts this one may be the one that was damaged. Then the last copy
            // of a committed entry can be here.
            (Fatal::Log(error @ StepError::LogLost { .. }), _) if has_others => {
                begin_again(fs, dir, &error.to_string())
            }
            (Fatal::Log(error), _) => {
                die("the log of this member is not the one it acknowledged", &error.to_string())
            }
        }
    }
}

/// Writes the file that etcd before 3.7 expects for a snapshot record, before the log has that
/// record. The member itself does not need the file.
fn write_snap_file(fs: &dyn FileSystem, dir: &DataDir, view: &View) {
    if let Err(error) = etcd_db::write_snap_file(fs, dir, view) {
        log::warn!("failed to update member/snap", "error" => error.to_string());
    }
}

fn seconds_since_epoch() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}
