//! Measures the memory, disk space and startup time of a store whose values are on disk.
//!
//! `SLOW_TESTS=1` uses a million 256-byte values on the real file system. The default is 40,000
//! values in memory. The test prints all figures and asserts only the machine-independent ones.
//! Memory figures cover the whole process, so run this test alone to get meaningful values.

use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use prost::Message as _;
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::{
    CompactionRequest, InternalRaftRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use quoin_datadir::{DataDir, write_checkpoint};
use quoin_node::{Node, Urgency};
use quoin_raft::SnapshotMeta;
use quoin_store::{Checkpoint, Store, WriteOptions};
use quoin_vfs::{FileSystem, MemFs, OpenMode, OsFs};
use quoin_wal as wal;

use crate::machine::{Machine, Observer, Settings};

const VALUE_BYTES: usize = 256;
/// Puts per entry, batched to speed up the test.
const PUTS: u64 = 100;

/// A member whose checkpoints are written synchronously.
struct Subject {
    machine: Machine,
    disk: Disk,
    next_id: u64,
}

/// The member's file system, data directory and history segment size.
struct Disk {
    fs: Arc<dyn FileSystem>,
    dir: DataDir,
    segment_bytes: u64,
}

impl Observer for Disk {
    fn checkpoint(&mut self, node: &mut Node<()>, meta: SnapshotMeta, checkpoint: Checkpoint) {
        let options = WriteOptions::new(self.segment_bytes);
        let synced = quoin_wal::synced_position(self.fs.as_ref(), &self.dir.wal());
        let position = synced.expect("the mark is readable").expect("the log has a mark");
        let written = write_checkpoint(
            self.fs.as_ref(),
            &self.dir,
            &checkpoint,
            position,
            &options,
            &mut |_| (),
        );
        node.checkpointed(Some((meta, written.expect("the checkpoint can be written"))));
    }
}

impl Subject {
    fn start(fs: Arc<dyn FileSystem>, root: &Path, budget: usize, segment_bytes: u64) -> Self {
        let settings = Settings {
            wal: wal::WalOptions::default(),
            syncs: true,
            snapshot_count: 1000,
            catchup_entries: 100,
            memory_budget: budget,
        };
        let mut machine = Machine::start(&fs, root, &settings);
        let mut disk = Disk { fs, dir: DataDir::new(root), segment_bytes };
        machine.lead(&mut disk);
        Self { machine, disk, next_id: 1 }
    }

    fn settle(&mut self) {
        self.machine.settle(&mut self.disk);
    }

    fn store(&self) -> &Store {
        self.machine.node.store()
    }

    fn propose(&mut self, request: &InternalRaftRequest) {
        let data = Bytes::from(request.encode_to_vec());
        self.machine.node.propose(self.next_id, data, Urgency::Normal, ());
        self.next_id += 1;
        self.settle();
    }

    fn fill(&mut self, keys: u64, letter: u8) {
        let value = Bytes::from(vec![letter; VALUE_BYTES]);
        for first in (0..keys).step_by(usize::try_from(PUTS).expect("the constant fits in usize")) {
            let put = |nth: u64| {
                let key = Bytes::from(format!("/registry/pods/{nth:08}"));
                let put = PutRequest { key, value: value.clone(), ..PutRequest::default() };
                RequestOp { request: Some(Request::RequestPut(put)) }
            };
            let success = (first..(first + PUTS).min(keys)).map(put).collect();
            let txn = Some(TxnRequest { success, ..TxnRequest::default() });
            self.propose(&InternalRaftRequest { txn, ..InternalRaftRequest::default() });
        }
    }

    /// Ticks the idle member until its background work is done, and returns the number of ticks
    /// needed.
    fn tick_until_idle(&mut self) -> u64 {
        let mut quiet = 0;
        for ticks in 0.. {
            self.machine.node.tick();
            let before = self.files();
            self.settle();
            let busy = before != self.files() || self.store().is_installing_checkpoint();
            quiet = if busy { 0 } else { quiet + 1 };
            if quiet > 600 {
                return ticks + 1 - quiet;
            }
        }
        unreachable!("the tick range is unbounded")
    }

    fn files(&self) -> Vec<String> {
        self.disk.fs.list(&self.disk.dir.store()).expect("the directory can be read")
    }

    fn disk_bytes(&self) -> u64 {
        let length = |name: &String| {
            let file = self.disk.fs.open(&self.disk.dir.store().join(name), OpenMode::Read);
            file.and_then(|file| file.len()).expect("the file length is readable")
        };
        self.files().iter().map(length).sum()
    }
}

/// Returns the anonymous resident memory of this process, in MiB.
fn memory_mib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find(|line| line.starts_with("RssAnon:")).unwrap_or_default();
    line.split_whitespace().nth(1).and_then(|kib| kib.parse().ok()).unwrap_or(0_u64) / 1024
}

#[expect(clippy::disallowed_methods, reason = "this test also measures elapsed time")]
fn measure(fs: &Arc<dyn FileSystem>, root: &Path, keys: u64, budget: usize, segment_bytes: u64) {
    let idle = memory_mib();
    let mut subject = Subject::start(Arc::clone(fs), root, budget, segment_bytes);
    let begun = Instant::now();
    subject.fill(keys, b'a');
    let filled = begun.elapsed();
    subject.tick_until_idle();
    println!("{keys} keys in {filled:.1?}: {} MiB", memory_mib().saturating_sub(idle));
    drop(subject);

    let begun = Instant::now();
    let mut subject = Subject::start(Arc::clone(fs), root, budget, segment_bytes);
    let (started, live) = (begun.elapsed(), subject.store().view().size() as u64);
    let disk = subject.disk_bytes();
    println!("started in {started:.1?}: {} MiB", memory_mib().saturating_sub(idle));
    println!("disk {} MiB for {} MiB of records", disk >> 20, live >> 20);
    assert!(disk * 10 <= live * 13, "{disk} bytes on disk for {live}");
    let view = subject.store().view();
    let (begun, hash) = (Instant::now(), view.hash_kv(0).expect("every record can be read"));
    println!("hash of everything in {:.1?}", begun.elapsed());
    let (key, range_end) = (Bytes::from_static(b"/"), Bytes::from_static(b"0"));
    let range = RangeRequest { key, range_end, limit: 10_000, ..RangeRequest::default() };
    let (begun, response) = (Instant::now(), view.range(&range).expect("records can be read"));
    println!("range of {} keys in files in {:.1?}", response.kvs.len(), begun.elapsed());
    assert_eq!(response.count, i64::try_from(keys).expect("the key count fits in i64"));

    subject.fill(keys, b'b');
    let revision = subject.store().view().revision();
    let compaction = Some(CompactionRequest { revision, physical: false });
    subject.propose(&InternalRaftRequest { compaction, ..InternalRaftRequest::default() });
    let before = subject.disk_bytes();
    let ticks = subject.tick_until_idle();
    let (disk, live) = (subject.disk_bytes(), subject.store().view().size() as u64);
    println!(
        "everything overwritten and compacted: {} MiB on disk, {} MiB after {ticks} idle ticks, \
         {} MiB of records; {} MiB of memory",
        before >> 20,
        disk >> 20,
        live >> 20,
        memory_mib().saturating_sub(idle),
    );
    assert!(disk * 10 <= live * 13, "{disk} bytes on disk for {live}");
    assert_eq!(view.hash_kv(0), Ok(hash), "a view outlives the files that it reads");
}

#[test]
fn memory_and_disk_usage_track_live_data() {
    if std::env::var_os("SLOW_TESTS").is_some() {
        let root = std::env::temp_dir().join(format!("quoin-size-{}", std::process::id()));
        measure(&(Arc::new(OsFs) as Arc<dyn FileSystem>), &root, 1_000_000, 64 << 20, 32 << 20);
        std::fs::remove_dir_all(&root).expect("the directory can be removed");
    } else {
        let fs: Arc<dyn FileSystem> = Arc::new(MemFs::new());
        measure(&fs, Path::new("/data"), 40_000, 0, 512 * 1024);
    }
}
