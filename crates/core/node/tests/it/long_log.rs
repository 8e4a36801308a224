//! Tests a restart with a long log after the last checkpoint.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use quoin_api::etcdserverpb::{InternalRaftRequest, PutRequest};
use quoin_datadir::{DataDir, write_checkpoint};
use quoin_node::{Node, RESTORED_BYTES_MAX};
use quoin_raft::{Entry, HardState, Index, NodeId, SnapshotMeta, Term};
use quoin_store::{Checkpoint, WriteOptions};
use quoin_vfs::{FileSystem, MemFs};
use quoin_wal::{WalOptions, WalPosition};

use crate::machine::{Machine, Observer, Settings};

const ROOT: &str = "/data";
const VALUE_BYTES: usize = 256 << 10;
/// Enough for 64 MiB, which is eight times the checkpoint threshold.
const WRITES: u64 = 256;
/// The checkpoint threshold with a zero memory budget.
const DUE_BYTES: usize = 8 << 20;

/// Writes each checkpoint at once, unless the disk is full.
struct Disk {
    fs: Arc<dyn FileSystem>,
    position: WalPosition,
    is_full: bool,
    /// The most unflushed bytes at the start of a checkpoint.
    peak_bytes: usize,
    /// The checkpoints that were requested while the node was reading the WAL.
    awaited: usize,
}

impl Observer for Disk {
    fn checkpoint(&mut self, node: &mut Node<()>, meta: SnapshotMeta, checkpoint: Checkpoint) {
        self.peak_bytes = self.peak_bytes.max(node.backlog().bytes);
        self.awaited += usize::from(node.is_reading_log());
        if self.is_full {
            return node.checkpointed(None);
        }

        let dir = DataDir::new(Path::new(ROOT));
        let options = WriteOptions::default();
        let fs = self.fs.as_ref();
        let written = write_checkpoint(fs, &dir, &checkpoint, self.position, &options, &mut |_| ());
        node.checkpointed(Some((meta, written.expect("in-memory writes succeed"))));
    }
}

fn start(fs: &Arc<dyn FileSystem>) -> (Machine, Disk) {
    let settings = Settings {
        wal: WalOptions { segment_bytes: 4 << 20, fill_bytes: 4096 },
        syncs: true,
        snapshot_count: 1_000_000,
        catchup_entries: 5000,
        memory_budget: 0,
    };
    let machine = Machine::start(fs, Path::new(ROOT), &settings);
    let position = machine.wal.position();
    (machine, Disk { fs: Arc::clone(fs), position, is_full: false, peak_bytes: 0, awaited: 0 })
}

/// Returns a member's files with no checkpoint and a log of `WRITES` puts, of which the last
/// `uncommitted` are not known to be committed.
fn long_log(uncommitted: u64) -> Arc<dyn FileSystem> {
    let fs: Arc<dyn FileSystem> = Arc::new(MemFs::new());
    let (Machine { mut wal, .. }, _) = start(&fs);
    let term = Term(2);
    let committed = wal.last_index() + (WRITES - uncommitted);

    for id in 0..WRITES {
        let key = Bytes::from(id.to_string());
        let value = Bytes::from(vec![b'v'; VALUE_BYTES]);
        let put = Some(PutRequest { key, value, ..PutRequest::default() });
        let data = InternalRaftRequest { put, ..InternalRaftRequest::default() }.encode_to_vec();
        let index = wal.last_index().next();
        let entry = Entry { term, index, data: data.into(), ..Entry::default() };
        let state = HardState { term, vote: NodeId(1), commit: index.min(committed) };
        wal.append(Some(&state), &[entry]).expect("in-memory writes succeed");
        wal.sync().expect("in-memory writes succeed");
    }
    fs
}

fn keys(machine: &Machine) -> u64 {
    machine.node.store().view().keys() as u64
}

#[test]
fn restart_holds_a_bounded_part_of_the_log() {
    let fs = long_log(0);
    let (mut machine, mut disk) = start(&fs);
    let raft = machine.node.raft();
    let held = raft.entries_from(raft.last_compacted().index.next(), u64::MAX);
    assert!(held.len() * VALUE_BYTES <= RESTORED_BYTES_MAX, "Raft holds {} entries", held.len());

    machine.settle(&mut disk);
    assert_eq!(keys(&machine), WRITES);
    let peak = disk.peak_bytes.max(machine.node.backlog().bytes);
    assert!(peak <= 2 * DUE_BYTES + RESTORED_BYTES_MAX, "{} MiB were unflushed", peak >> 20);

    // The checkpoints of the replay are a valid base for the next start.
    drop(machine);
    let (mut machine, mut disk) = start(&fs);
    assert!(keys(&machine) > WRITES / 2);
    machine.lead(&mut disk);
    assert_eq!(keys(&machine), WRITES);
    assert_eq!(machine.node.raft().conf().voters, [NodeId(1)]);
}

#[test]
fn uncommitted_entries_all_go_to_raft() {
    let uncommitted = WRITES / 2;
    let (mut machine, mut disk) = start(&long_log(uncommitted));
    machine.settle(&mut disk);
    assert_eq!(keys(&machine), WRITES - uncommitted);
    assert_eq!(machine.node.raft().last_entry().index, Index(1 + WRITES));

    machine.lead(&mut disk);
    assert_eq!(keys(&machine), WRITES);
}

#[test]
fn full_disk_does_not_stop_the_replay() {
    let (mut machine, mut disk) = start(&long_log(0));
    disk.is_full = true;
    machine.settle(&mut disk);
    assert_eq!(keys(&machine), WRITES);
    assert_eq!(disk.awaited, 1, "startup does not repeat a failed checkpoint");
}
