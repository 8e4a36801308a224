//! Logs, stores and databases that the tests build data directories from.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use quoin_api::etcdserverpb::{InternalRaftRequest, PutRequest};
use quoin_api::membershippb::ClusterVersionSetRequest;
use quoin_datadir::DataDir;
use quoin_node::NodeOptions;
use quoin_raft::{Entry, EntryKind, HardState, Index, NodeId, Term};
use quoin_store::{EntryData, Member, MemberChange, Store, View};
use quoin_vfs::{FileSystem, MemFs};
use quoin_wal::{Wal, WalMetadata, WalOptions};

pub(crate) const OPTIONS: WalOptions =
    WalOptions { segment_bytes: 16 * 1024, fill_bytes: 4 * 1024 };
pub(crate) const METADATA: WalMetadata = WalMetadata { node: NodeId(1), cluster: 7 };
pub(crate) const TERM: Term = Term(2);

pub(crate) fn fs() -> Arc<dyn FileSystem> {
    let fs = MemFs::new();
    let dir = dir();
    for path in [dir.snap(), dir.store()] {
        fs.create_dir_all(&path).unwrap();
    }
    Arc::new(fs)
}

pub(crate) fn dir() -> DataDir {
    DataDir::new(Path::new("/d"))
}

pub(crate) fn database() -> PathBuf {
    dir().snap().join("db")
}

pub(crate) fn member(id: u64) -> Member {
    Member { id, peer_urls: vec![format!("http://h{id}:1")], ..Member::default() }
}

/// Returns entries that add two members, optionally set the cluster version, and put keys.
pub(crate) fn entries(version: Option<&str>, puts: u64) -> Vec<Entry> {
    entries_of(version, puts, 0)
}

/// Like `entries`, with values padded to at least `value_bytes`.
pub(crate) fn entries_of(version: Option<&str>, puts: u64, value_bytes: usize) -> Vec<Entry> {
    let mut payloads = vec![
        (EntryKind::ConfChange, addition(&member(1))),
        (EntryKind::ConfChange, addition(&member(2))),
    ];
    let mut request = |request: InternalRaftRequest| {
        payloads.push((EntryKind::Normal, Bytes::from(request.encode_to_vec())));
    };
    if let Some(version) = version {
        let cluster_version_set = Some(ClusterVersionSetRequest { ver: version.to_owned() });
        request(InternalRaftRequest { cluster_version_set, ..Default::default() });
    }
    for n in 0..puts {
        let key = Bytes::from(format!("k{}", n % 5));
        // Pad with incompressible bytes, so that large values also make large segments.
        let mut random = fastrand::Rng::with_seed(n);
        let padding = (n.to_string().len()..value_bytes).map(|_| random.u8(..));
        let value: Bytes = padding.chain(n.to_string().bytes()).collect();
        let put = Some(PutRequest { key, value, ..Default::default() });
        request(InternalRaftRequest { put, ..Default::default() });
    }
    let entry = |(index, (kind, data))| Entry { kind, term: TERM, index: Index(index), data };
    (1..).zip(payloads).map(entry).collect()
}

pub(crate) fn store_at(entries: &[Entry], index: u64) -> Store {
    let mut store = Store::new();
    for entry in entries.iter().take_while(|entry| entry.index.0 <= index) {
        let data = match entry.kind {
            EntryKind::Normal => EntryData::Normal(&entry.data),
            EntryKind::ConfChange | EntryKind::ConfChangeV2 => EntryData::ConfChange(&entry.data),
        };
        store.apply(entry.index.0, entry.term.0, data).unwrap();
    }
    store
}

pub(crate) fn write(fs: &dyn FileSystem, path: &Path, bytes: &[u8]) {
    let file = fs.create(path).unwrap();
    file.write_at(bytes, 0).unwrap();
    file.sync_all().unwrap();
    fs.sync_dir(path.parent().unwrap()).unwrap();
}

pub(crate) fn write_database(fs: &dyn FileSystem, path: &Path, store: &Store) {
    // Write an empty `ConfState`, which is wrong, as it is after restoring a backup.
    let export =
        quoin_store::DbExport::new(store.view(), &quoin_store::StoredConfState::default()).unwrap();
    write(fs, path, &export.map(Result::unwrap).collect::<Vec<_>>().concat());
}

/// Writes a WAL with `entries` and the commit index `commit`.
pub(crate) fn write_log(fs: &Arc<dyn FileSystem>, entries: &[Entry], commit: u64) {
    let mut wal = Wal::create(Arc::clone(fs), &dir().wal(), &METADATA, &OPTIONS).unwrap();
    let state = HardState { term: TERM, vote: NodeId(1), commit: Index(commit) };
    wal.append(Some(&state), entries).unwrap();
    wal.sync().unwrap();
}

#[track_caller]
pub(crate) fn check_same(found: &View, expected: &View) {
    assert_eq!(found.hash_kv(0).unwrap(), expected.hash_kv(0).unwrap());
    assert_eq!(found.membership(), expected.membership());
}

pub(crate) fn addition(member: &Member) -> Bytes {
    MemberChange::Add(member.clone()).encode(0)
}

pub(crate) fn options() -> NodeOptions {
    NodeOptions {
        id: NodeId(1),
        election_ticks: 10,
        heartbeat_ticks: 1,
        tick_ms: 100,
        lease_checkpoint_ticks: 100,
        lease_checkpoints: true,
        request_timeout_ticks: 70,
        read_retry_ticks: 5,
        snapshot_count: 10_000,
        memory_budget: 0,
        memory: quoin_node::MemoryBudget::UNLIMITED,
        segment_bytes: 32 << 20,
        catchup_entries: 5_000,
        pre_vote: true,
        seed: 1,
        start_ms: 1,
    }
}
