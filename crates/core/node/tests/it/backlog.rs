//! Tests backpressure when clients write faster than checkpoints can flush.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use quoin_api::etcdserverpb::{InternalRaftRequest, PutRequest};
use quoin_datadir::DataDir;
use quoin_node::{Completion, Node, Urgency, WriteDelay};
use quoin_raft::{Body, EntryKind, Message, NodeId, Proposal, SnapshotMeta, Term};
use quoin_store::{Checkpoint, WriteOptions};
use quoin_vfs::{FileSystem, MemFs};
use quoin_wal as wal;

use crate::machine::{Machine, Observer, Settings};

const ROOT: &str = "/data";
const VALUE_BYTES: usize = 1 << 20;
const WRITES: u64 = 300;
/// The checkpoint threshold with a zero memory budget, which is the minimum threshold.
const DUE_BYTES: usize = 8 << 20;

/// Simulates a slow disk by holding each checkpoint until the test calls `finish`.
#[derive(Default)]
struct SlowDisk {
    waiting: Option<(SnapshotMeta, Checkpoint)>,
    completed: u64,
}

impl Observer for SlowDisk {
    fn complete(&mut self, _: &Node<()>, answer: Completion<()>) {
        let Completion::Write((), Ok(applied)) = answer else { panic!("{answer:?}") };
        assert!(applied.result.is_ok());
        self.completed += 1;
    }

    fn checkpoint(&mut self, _: &mut Node<()>, meta: SnapshotMeta, checkpoint: Checkpoint) {
        self.waiting = Some((meta, checkpoint));
    }
}

/// Without backpressure, unflushed records would accumulate in memory at the client write rate
/// while a checkpoint is being written.
#[test]
fn memory_is_bounded_regardless_of_write_rate() {
    let fs: Arc<dyn FileSystem> = Arc::new(MemFs::new());
    let mut disk = SlowDisk::default();
    let mut machine = leader(&fs, &mut disk);

    let mut peak = 0;
    let mut waits = 0;
    for id in 1..=WRITES {
        while machine.node.backlog().delay() != WriteDelay::None {
            waits += 1;
            finish(&fs, &mut machine, &mut disk);
        }
        machine.node.propose(id, put(id), Urgency::Normal, ());
        machine.settle(&mut disk);
        peak = peak.max(machine.node.backlog().bytes);
    }

    assert!(waits > 0, "no write had to wait");
    assert!(peak <= 8 * DUE_BYTES, "{} MiB are unflushed", peak >> 20);
    assert_eq!(disk.completed, WRITES);
}

/// A load that comes through another member exceeds the limit, whatever this one's clients do.
#[test]
fn writes_of_other_members_delay_no_client() {
    let fs: Arc<dyn FileSystem> = Arc::new(MemFs::new());
    let mut disk = SlowDisk::default();
    let mut machine = leader(&fs, &mut disk);

    let other = NodeId(2);
    machine.node.confirm_sender(other);
    for id in 1..=70 {
        let proposal = Proposal { kind: EntryKind::Normal, data: put(id) };
        let body = Body::Propose { entries: vec![proposal] };
        machine.node.step(Message { from: other, to: NodeId(1), term: Term::ZERO, body }).unwrap();
        machine.settle(&mut disk);
    }
    let backlog = machine.node.backlog();
    assert!(backlog.is_flushing && backlog.bytes > backlog.max_bytes, "{backlog:?}");

    machine.node.propose(71, put(71), Urgency::Normal, ());
    machine.settle(&mut disk);
    assert_eq!(disk.completed, 1);
    assert_eq!(machine.node.backlog().delay(), WriteDelay::None);
}

fn leader(fs: &Arc<dyn FileSystem>, disk: &mut SlowDisk) -> Machine {
    let settings = Settings {
        wal: wal::WalOptions::default(),
        syncs: false,
        snapshot_count: 1_000_000,
        catchup_entries: 5000,
        memory_budget: 0,
    };
    let mut machine = Machine::start(fs, Path::new(ROOT), &settings);
    machine.lead(disk);
    machine
}

fn put(id: u64) -> Bytes {
    let key = Bytes::from(id.to_string());
    let value = Bytes::from(vec![b'v'; VALUE_BYTES]);
    let put = Some(PutRequest { key, value, ..PutRequest::default() });
    let header = Some(quoin_api::etcdserverpb::RequestHeader { id, ..Default::default() });
    let request = InternalRaftRequest { header, put, ..InternalRaftRequest::default() };
    request.encode_to_vec().into()
}

/// Writes the pending checkpoint and lets the node process the result.
fn finish(fs: &Arc<dyn FileSystem>, machine: &mut Machine, disk: &mut SlowDisk) {
    let (meta, checkpoint) =
        disk.waiting.take().expect("delayed writes imply a pending checkpoint");
    let dir = DataDir::new(Path::new(ROOT)).store();
    let written = checkpoint.write_paced(fs.as_ref(), &dir, &WriteOptions::default(), &mut |_| ());
    machine.node.checkpointed(Some((meta, written.expect("in-memory writes succeed"))));
    machine.settle(disk);
    // A tick lets the background work finish.
    machine.node.tick();
    machine.settle(disk);
}
