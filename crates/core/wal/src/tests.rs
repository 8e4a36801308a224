//! Tests of the log as a whole. `model` defines the expected contents, and `trace` compares the log
//! with it on random histories. `crash` injects a crash at each operation, `corruption` flips bits,
//! `etcd` uses segments written by etcd, `bulk` covers large batches, `logged` covers memory use,
//! and `single` has individual scenarios.

mod bulk;
mod corruption;
mod crash;
mod etcd;
mod logged;
mod model;
mod single;
mod span;
mod tailer;
mod trace;

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use quoin_raft::{ConfState, Entry, EntryKind, HardState, Index, NodeId, SnapshotMeta, Term};
use quoin_vfs::{FileSystem, MemFs};

use crate::{Repair, Replay, Wal, WalError, WalMetadata, WalOptions};

const METADATA: WalMetadata = WalMetadata { node: NodeId(0x1234_5678_9abc_def0), cluster: 77 };

/// A [`Replay`] with its entries in memory.
#[derive(Clone, Debug, PartialEq, Eq)]
struct LoadedReplay {
    metadata: WalMetadata,
    hard_state: HardState,
    entries: Vec<Entry>,
    snapshots: Vec<SnapshotMeta>,
    repaired: Option<Repair>,
}

/// Returns the number of random cases to run: `fast`, or 50 times as many with `SLOW_TESTS=1`.
fn cases(fast: u64) -> u64 {
    if std::env::var_os("SLOW_TESTS").is_some_and(|value| value == "1") { fast * 50 } else { fast }
}

fn dir() -> &'static Path {
    Path::new("/member/wal")
}

/// Returns options with a segment size so small that a few entries fill it.
fn options() -> WalOptions {
    WalOptions { segment_bytes: 6_000, fill_bytes: 1_500 }
}

/// Returns an in-memory file system in which the log's parent directory is durable.
fn new_fs() -> MemFs {
    let fs = MemFs::new();
    fs.create_dir_all(Path::new("/member")).unwrap();
    fs.sync_dir(Path::new("/")).unwrap();
    fs
}

fn handle(fs: &MemFs) -> Arc<dyn FileSystem> {
    Arc::new(fs.clone())
}

fn create(fs: &MemFs) -> Wal {
    Wal::create(handle(fs), dir(), &METADATA, &options()).unwrap()
}

fn open(fs: &MemFs, from: Option<&SnapshotMeta>) -> Result<(Wal, LoadedReplay), WalError> {
    let (wal, replay) = Wal::open(handle(fs), dir(), from, &options())?;
    Ok((wal, load(fs, replay)?))
}

fn read(fs: &MemFs, from: Option<&SnapshotMeta>) -> Result<LoadedReplay, WalError> {
    load(fs, crate::read(fs, dir(), from)?)
}

fn load(fs: &MemFs, replay: Replay) -> Result<LoadedReplay, WalError> {
    let Replay { metadata, hard_state, entries, snapshots, repaired } = replay;
    Ok(LoadedReplay { metadata, hard_state, entries: entries.load(fs)?, snapshots, repaired })
}

fn entry(index: u64, term: u64, size: usize) -> Entry {
    let data = Bytes::from(vec![index as u8 | 1; size]);
    Entry { kind: EntryKind::Normal, term: Term(term), index: Index(index), data }
}

fn state(term: u64, vote: u64, commit: u64) -> HardState {
    HardState { term: Term(term), vote: NodeId(vote), commit: Index(commit) }
}

fn snapshot(index: u64, term: u64) -> SnapshotMeta {
    let conf = ConfState { voters: vec![NodeId(1), NodeId(1 << 63)], learners: vec![NodeId(7)] };
    SnapshotMeta { index: Index(index), term: Term(term), conf }
}
