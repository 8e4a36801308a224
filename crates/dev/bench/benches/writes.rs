//! Measures the CPU cost of a write on the consensus thread and the log thread.
//!
//! The benchmark drives a bare node on three threads: a client thread encodes requests and builds
//! replies, the consensus thread runs turns, and the log thread writes the WAL. Memory is therefore
//! allocated and freed on the same threads as in a server. One batch of proposals is in flight at a
//! time, so every run executes the same number of instructions.
//!
//! `cargo bench -p quoin-bench --bench writes -- [put|txn] [COUNT]` prints CPU time per write. The
//! WAL is written to `TMPDIR`, which should be an in-memory file system. Queues, gRPC and sync
//! latency are not measured.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;

use bytes::Bytes;
use prost::Message as _;
use quoin_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::{
    Compare, InternalRaftRequest, PutRequest, RequestHeader, RequestOp, TxnRequest,
};
use quoin_datadir::{Bootstrap, DataDir};
use quoin_node::driver::{self, PublishedView};
use quoin_node::recover::recover;
use quoin_node::{
    ClientWaiters, Completion, Environment, LeaderLink, LogWork, Node, NodeEvent, NodeFatal,
    NodeOptions, NodeStatus, Recovered, RequestIds, TurnCounts, Urgency,
};
use quoin_raft::{Message, NodeId, Notice, SnapshotMeta, StepError};
use quoin_store::{Checkpoint, Member, V2Changes, View, WriteOptions};
use quoin_vfs::{FileSystem, OsFs};
use quoin_wal::{self as wal, Wal, WalMetadata};

/// The same allocator as the server.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const KEYS: u64 = 10_000;
const VALUE_BYTES: usize = 256;
/// Proposals per turn.
const BATCH: u64 = 500;
/// Default number of writes.
const COUNT: u64 = 1_000_000;
/// Number of writes under `cargo test`.
const TEST_COUNT: u64 = 2 * BATCH;
/// Upper bound on WAL bytes per write.
const LOG_BYTES: u64 = 512;

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    // Cargo passes `--bench` under `cargo bench` but not under `cargo test`.
    let default = if arguments.iter().any(|it| it == "--bench") { COUNT } else { TEST_COUNT };
    let count = arguments.iter().find_map(|it| it.parse().ok()).unwrap_or(default);
    let kind = if arguments.iter().any(|it| it == "txn") { WriteKind::Txn } else { WriteKind::Put };
    let dir = std::env::temp_dir().join(format!("quoin-writes-{}", std::process::id()));
    measure(kind, count, &dir);
    std::fs::remove_dir_all(&dir).expect("the directory can be removed");
}

/// The type of write to measure.
#[derive(Clone, Copy, Debug)]
enum WriteKind {
    Put,
    /// A transaction that compares the key's version and then puts it.
    Txn,
}

fn measure(kind: WriteKind, count: u64, dir: &Path) {
    let fs: Arc<dyn FileSystem> = Arc::new(OsFs);
    // Use a single segment, zero-filled up front, to keep preallocation out of the measurement.
    let log_bytes = (count + BATCH) * LOG_BYTES;
    let options = wal::WalOptions { segment_bytes: log_bytes, fill_bytes: log_bytes };
    let (node, wal) = start(&fs, dir, &options);

    let (to_consensus, inputs) = channel();
    let (to_log, work) = channel();
    let (to_clients, completions) = channel();
    let log = {
        let to_consensus = to_consensus.clone();
        spawn("log", move || write_log(wal, &work, &to_consensus))
    };
    let clients = spawn("clients", move || propose(kind, count, &to_consensus, &completions));
    let dir = DataDir::new(dir).store();
    let mut consensus = Consensus { node, durable: 0, view: None, to_log, to_clients, fs, dir };

    // A member cannot campaign until it has applied the entries that add it to the cluster.
    consensus.turns();
    consensus.node.campaign();
    consensus.turns();

    let start_ns = cpu_ns();
    let mut applied = 0;
    while applied < count {
        match inputs.recv().expect("the other threads are running") {
            ConsensusInput::Proposals(proposals) => {
                proposals
                    .into_iter()
                    .for_each(|(id, data)| consensus.node.propose(id, data, Urgency::Normal, id));
            }
            ConsensusInput::Durable(number) => consensus.durable = number,
        }
        applied += consensus.turns();
    }
    let consensus_ns = cpu_ns() - start_ns;

    drop(consensus);
    clients.join().expect("the client thread does not panic");
    let log_ns = log.join().expect("the log thread does not panic");

    let per_write = |ns: u64| ns as f64 / count as f64 / 1000.0;
    println!(
        "{kind:?} x {count}: consensus {:.2} us, log {:.2} us per write",
        per_write(consensus_ns),
        per_write(log_ns)
    );
}

/// Spawns a named thread, so that a profiler can identify it.
fn spawn<T: Send + 'static>(
    name: &str,
    body: impl FnOnce() -> T + Send + 'static,
) -> thread::JoinHandle<T> {
    let builder = thread::Builder::new().name(name.to_owned());
    builder.spawn(body).expect("threads can be started")
}

/// A message to the consensus thread.
enum ConsensusInput {
    Proposals(Vec<(u64, Bytes)>),
    Durable(u64),
}

/// Identifies waiting clients by request ID.
#[derive(Debug)]
struct ClientIds;

impl ClientWaiters for ClientIds {
    type Write = u64;
    type Read = ();
    type Lease = ();
    type LeaseList = ();
}

/// Bootstraps a single-member cluster.
fn start(fs: &Arc<dyn FileSystem>, dir: &Path, log: &wal::WalOptions) -> (Node<ClientIds>, Wal) {
    let member = Member { id: 1, name: "one".to_owned(), ..Member::default() };
    let metadata = WalMetadata { node: NodeId(1), cluster: 9 };
    let options = NodeOptions {
        tick_ms: 100,
        lease_checkpoint_ticks: 100,
        lease_checkpoints: true,
        id: NodeId(1),
        election_ticks: 10,
        heartbeat_ticks: 1,
        request_timeout_ticks: 70,
        read_retry_ticks: 5,
        snapshot_count: 10_000,
        memory_budget: 32 << 20,
        memory: quoin_node::MemoryBudget::UNLIMITED,
        segment_bytes: 32 << 20,
        catchup_entries: 5000,
        pre_vote: true,
        seed: 1,
        start_ms: 1,
    };

    let bootstrap = Bootstrap { metadata, members: vec![member] };
    let recovered = recover(fs, &DataDir::new(dir), log, options, &bootstrap);
    let Recovered { node, wal, .. } = recovered.expect("the member starts");
    (node, wal)
}

/// Runs the client thread, which sends one batch at a time and waits for all of its replies.
fn propose(
    kind: WriteKind,
    count: u64,
    inputs: &Sender<ConsensusInput>,
    completions: &Receiver<Vec<Completion<ClientIds>>>,
) {
    let ids = RequestIds::new(NodeId(1), 1);
    let mut sent = 0;
    while sent < count {
        let batch = BATCH.min(count - sent);
        let proposals = (sent..sent + batch).map(|number| {
            let id = ids.next();
            (id, request(kind, id, number))
        });
        inputs
            .send(ConsensusInput::Proposals(proposals.collect()))
            .expect("the consensus thread is running");
        sent += batch;

        let mut waiting = batch;
        while waiting > 0 {
            for answer in completions.recv().expect("the consensus thread responds") {
                let Completion::Write(_, applied) = answer else {
                    unreachable!("only writes are proposed")
                };
                let reply = applied.expect("the write is applied").reply();
                reply.expect("the write has a reply");
                waiting -= 1;
            }
        }
    }
}

fn request(kind: WriteKind, id: u64, number: u64) -> Bytes {
    // Use a large stride so that consecutive writes do not hit adjacent keys in the tree.
    let key = Bytes::from(format!("bench/{:011}", number * 7919 % KEYS));
    let value = vec![b'v'; VALUE_BYTES].into();
    let put = PutRequest { key: key.clone(), value, ..Default::default() };
    let header = Some(RequestHeader { id, ..Default::default() });

    let request = match kind {
        WriteKind::Put => InternalRaftRequest { header, put: Some(put), ..Default::default() },
        WriteKind::Txn => {
            let holds = Compare {
                result: CompareResult::Greater.into(),
                target: CompareTarget::Version.into(),
                key,
                target_union: Some(TargetUnion::Version(-1)),
                ..Default::default()
            };
            let success = vec![RequestOp { request: Some(Request::RequestPut(put)) }];
            let txn = Some(TxnRequest { compare: vec![holds], success, ..Default::default() });
            InternalRaftRequest { header, txn, ..Default::default() }
        }
    };
    Bytes::from(request.encode_to_vec())
}

/// Runs the log thread. Returns its CPU time, excluding the first batch, which zero-fills the
/// segment.
fn write_log(mut wal: Wal, work: &Receiver<LogWork>, inputs: &Sender<ConsensusInput>) -> u64 {
    let mut start_ns = None;
    while let Ok(work) = work.recv() {
        work.append_to(&mut wal).expect("the log can be written");
        wal.flush().expect("the log can be written");
        if let Some(number) = work.ready {
            // The consensus thread may exit before the last commit index is reported as durable.
            inputs.send(ConsensusInput::Durable(number)).ok();
        }
        drop(work);
        start_ns.get_or_insert_with(cpu_ns);
    }
    cpu_ns() - start_ns.unwrap_or_default()
}

/// The state of the consensus thread.
struct Consensus {
    node: Node<ClientIds>,
    durable: u64,
    /// The most recently published view.
    view: Option<View>,
    to_log: Sender<LogWork>,
    to_clients: Sender<Vec<Completion<ClientIds>>>,
    fs: Arc<dyn FileSystem>,
    dir: PathBuf,
}

impl Consensus {
    /// Runs turns until the node is idle. Returns the number of writes applied.
    fn turns(&mut self) -> u64 {
        let before = self.node.store().view().revision();
        while let Ok(false) = driver::turn(self) {}
        self.node.store().view().revision().abs_diff(before)
    }
}

impl Environment for Consensus {
    type Clients = ClientIds;
    type StopReason = !;

    fn node(&mut self) -> &mut Node<ClientIds> {
        &mut self.node
    }

    fn durable(&mut self) -> u64 {
        self.durable
    }

    fn leader_link(&mut self, _: NodeId) -> LeaderLink {
        LeaderLink::Extended
    }

    fn begin_turn(&mut self) -> Result<(), !> {
        Ok(())
    }

    fn end_turn(&mut self, _: TurnCounts, _: &[NodeEvent]) {}

    fn log_notices(&mut self, _: &[Notice]) {}

    fn send(&mut self, _: Vec<Message>) -> Result<(), !> {
        Ok(())
    }

    fn write_log(&mut self, work: LogWork) -> Result<(), !> {
        self.to_log.send(work).expect("the log thread is running");
        Ok(())
    }

    fn publish_v2(&mut self, _: V2Changes) -> Result<(), !> {
        Ok(())
    }

    fn publish(&mut self, published: PublishedView) -> Result<(), !> {
        // Holding the view forces the next turn to copy on write, as in a server.
        self.view = Some(published.view);
        Ok(())
    }

    fn publish_status(&mut self, _: NodeStatus) {}

    fn handle(&mut self, event: NodeEvent) -> Result<(), !> {
        if let NodeEvent::Checkpoint(meta, checkpoint) = event {
            let written = self.write_checkpoint(meta, checkpoint);
            self.node.checkpointed(Some(written));
        }
        Ok(())
    }

    fn complete(&mut self, completions: Vec<Completion<ClientIds>>) -> Result<(), !> {
        if !completions.is_empty() {
            self.to_clients.send(completions).expect("the client thread is running");
        }
        Ok(())
    }

    fn verify_sender(&mut self, _: NodeId) {}

    fn message_rejected(&mut self, error: StepError) {
        unreachable!("a single member receives no messages: {error}");
    }

    fn fail(&mut self, fatal: NodeFatal) -> ! {
        panic!("{fatal:?}");
    }
}

impl Consensus {
    /// Writes a checkpoint on a separate thread, so that its CPU time is not counted, and waits for
    /// it.
    fn write_checkpoint(
        &self,
        meta: SnapshotMeta,
        checkpoint: Checkpoint,
    ) -> (SnapshotMeta, quoin_store::WrittenCheckpoint) {
        thread::scope(|scope| {
            let builder = thread::Builder::new().name("checkpoint".to_owned());
            let writing = builder.spawn_scoped(scope, || {
                let options = WriteOptions::default();
                checkpoint.write_paced(self.fs.as_ref(), &self.dir, &options, &mut |_| ())
            });
            let written = writing
                .expect("threads can be started")
                .join()
                .expect("the checkpoint thread does not panic");
            (meta, written.expect("the checkpoint can be written"))
        })
    }
}

/// Returns the CPU time of the current thread.
fn cpu_ns() -> u64 {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat");
    let text = text.expect("Linux reports per-thread CPU time");
    let first = text.split(' ').next().and_then(|number| number.parse().ok());
    first.expect("the first number is the CPU time")
}
