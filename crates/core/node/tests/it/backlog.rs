//! Tests backpressure when clients write faster than checkpoints can flush.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use quoin_api::etcdserverpb::{InternalRaftRequest, PutRequest};
use quoin_datadir::DataDir;
use quoin_node::{Completion, Node, Urgency};
use quoin_raft::SnapshotMeta;
use quoin_store::{Checkpoint, WriteOptions};
use quoin_vfs::{FileSystem, MemFs};
use quoin_wal as wal;

use crate::machine::{Machine, Observer, Settings};

const VALUE_BYTES: usize = 1 << 20;
const WRITES: u64 = 300;
/// Number of blocked writes at which the slow disk finishes its checkpoint.
const WAITING: u64 = 20;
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
    let root = Path::new("/data");
    let settings = Settings {
        wal: wal::WalOptions::default(),
        syncs: false,
        snapshot_count: 1_000_000,
        catchup_entries: 5000,
        memory_budget: 0,
    };
    let mut machine = Machine::start(&fs, root, &settings);
    let mut disk = SlowDisk::default();
    machine.lead(&mut disk);
    let (mut peak, mut held) = (0, false);
    for id in 1..=WRITES {
        let key = Bytes::from(id.to_string());
        let value = Bytes::from(vec![b'v'; VALUE_BYTES]);
        let put = Some(PutRequest { key, value, ..PutRequest::default() });
        let header = Some(quoin_api::etcdserverpb::RequestHeader { id, ..Default::default() });
        let request = InternalRaftRequest { header, put, ..InternalRaftRequest::default() };
        machine.node.propose(id, Bytes::from(request.encode_to_vec()), Urgency::Normal, ());
        machine.settle(&mut disk);
        peak = peak.max(machine.node.backlog().bytes);
        // Finish the checkpoint once enough clients are blocked.
        if disk.completed + WAITING < id {
            held = true;
            finish(&fs, root, &mut machine, &mut disk);
        }
    }
    assert!(held, "proposals were never held back");
    // The blocked writes are released as one batch, which can overshoot the limit.
    let max = 8 * DUE_BYTES + (WAITING as usize + 2) * VALUE_BYTES;
    assert!(peak <= max, "{} MiB are unflushed", peak >> 20);
    while disk.completed < WRITES {
        finish(&fs, root, &mut machine, &mut disk);
    }
    assert_eq!(machine.node.store().view().keys() as u64, WRITES, "no held write is lost");
}

/// Writes the pending checkpoint and lets the node process the result.
fn finish(fs: &Arc<dyn FileSystem>, root: &Path, machine: &mut Machine, disk: &mut SlowDisk) {
    let (meta, checkpoint) = disk.waiting.take().expect("held writes imply a pending checkpoint");
    let dir = DataDir::new(root).store();
    let written = checkpoint.write_paced(fs.as_ref(), &dir, &WriteOptions::default(), &mut |_| ());
    machine.node.checkpointed(Some((meta, written.expect("in-memory writes succeed"))));
    machine.settle(disk);
    // A tick lets the background work finish.
    machine.node.tick();
    machine.settle(disk);
}
