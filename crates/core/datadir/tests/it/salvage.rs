//! Corrupts or removes each kind of file, and compares the salvaged data with the original.

use std::assert_matches;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use quoin_api::etcdserverpb::compare::{CompareTarget, TargetUnion};
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::{
    AuthRoleAddRequest, CompactionRequest, Compare, DeleteRangeRequest, InternalRaftRequest,
    LeaseGrantRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use quoin_datadir::etcd_db::write_snap_file;
use quoin_datadir::lineage;
use quoin_datadir::salvage::*;
use quoin_raft::{ConfState, Entry, EntryKind, HardState, Index, NodeId, SnapshotMeta, Term};
use quoin_store::{DbExport, DbImport, EntryData, Store};
use quoin_vfs::FileSystem;
use quoin_vfs::{Fault, FaultFs, MemFs, OpKind, OpenMode};
use quoin_wal::Wal;

use crate::fixtures::{METADATA, OPTIONS, TERM, dir, entries, store_at, write_log};

const NO_USERS: &str = "users, roles and leases are lost, except those in the log; check \
                        `etcdctl --endpoints=URL auth status` before clients connect";
const NO_V2: &str = "keys of the v2 API, if there were any, are lost, except those in the log";

type Keys = BTreeMap<Vec<u8>, Bytes>;

/// A member with a checkpoint and entries after it.
struct SalvageFixture {
    fs: Arc<dyn FileSystem>,
    entries: Vec<Entry>,
    /// The index of the checkpoint.
    index: usize,
}

fn put(key: &str, value: &str, lease: i64) -> PutRequest {
    let (key, value) = (key.to_owned().into(), value.to_owned().into());
    PutRequest { key, value, lease, ..Default::default() }
}

fn put_if(target: CompareTarget, operand: TargetUnion, put: PutRequest) -> InternalRaftRequest {
    let (key, target_union) = (put.key.clone(), Some(operand));
    let compare = vec![Compare { key, target: target.into(), target_union, ..Default::default() }];
    let success = vec![RequestOp { request: Some(Request::RequestPut(put)) }];
    let txn = Some(TxnRequest { compare, success, failure: Vec::new() });
    InternalRaftRequest { txn, ..Default::default() }
}

/// Returns the requests before the checkpoint and the requests after it.
fn requests(filler_keys: usize) -> [Vec<InternalRaftRequest>; 2] {
    let none = InternalRaftRequest::default;
    let write =
        |key: &str, value: &str| InternalRaftRequest { put: Some(put(key, value, 0)), ..none() };
    let gone = DeleteRangeRequest { key: "gone".into(), ..Default::default() };
    let mut before = vec![
        InternalRaftRequest {
            auth_role_add: Some(AuthRoleAddRequest { name: "r".into() }),
            ..none()
        },
        InternalRaftRequest { lease_grant: Some(LeaseGrantRequest { id: 7, ttl: 60 }), ..none() },
        write("gone", "deleted value"),
        write("a", "old value"),
        InternalRaftRequest { delete_range: Some(gone), ..none() },
        write("a", "value of a"),
        write("b", "value of b"),
        write("c", "value of c"),
        InternalRaftRequest { put: Some(put("leased", "value with a lease", 7)), ..none() },
    ];
    before.extend((0..filler_keys).map(|n| write(&format!("{n:04}{}", "-".repeat(400)), "v")));
    let late = i64::try_from(filler_keys).unwrap() + 10;
    let compaction = Some(CompactionRequest { revision: 2, physical: false });
    let after = vec![
        write("skipped", "first late value"),
        write("late", "second late value"),
        put_if(CompareTarget::Mod, TargetUnion::ModRevision(late), put("late", "swapped", 0)),
        put_if(CompareTarget::Value, TargetUnion::Value("value of x".into()), put("c", "no", 0)),
        InternalRaftRequest { compaction, ..none() },
        write("last", "last value"),
    ];
    [before, after]
}

impl SalvageFixture {
    fn new(has_whole_log: bool, filler_keys: usize) -> Self {
        let fs: Arc<dyn FileSystem> = Arc::new(MemFs::new());
        let (mut entries, [before, after]) = (entries(None, 0), requests(filler_keys));
        let index = entries.len() + before.len();
        for request in before.into_iter().chain(after) {
            let (index, data) = (Index(entries.len() as u64 + 1), request.encode_to_vec().into());
            entries.push(Entry { kind: EntryKind::Normal, term: TERM, index, data });
        }
        fs.create_dir_all(&dir().store()).unwrap();
        let mut store = store_at(&entries, index as u64);
        store.checkpoint(store.view().conf()).write(fs.as_ref(), &dir().store()).unwrap();
        let mut wal = Wal::create(Arc::clone(&fs), &dir().wal(), &METADATA, &OPTIONS).unwrap();
        wal.append(None, &entries[..if has_whole_log { index } else { 0 }]).unwrap();
        let conf = ConfState { voters: vec![NodeId(1), NodeId(2)], learners: Vec::new() };
        wal.append_snapshot(&SnapshotMeta { index: Index(index as u64), term: TERM, conf })
            .unwrap();
        // The last entry is not known to be committed.
        let commit = Index(entries.len() as u64 - 1);
        let state = HardState { term: TERM, vote: NodeId(1), commit };
        wal.append(Some(&state), &entries[index..]).unwrap();
        wal.sync().unwrap();
        wal.append(Some(&HardState { term: Term(TERM.0 + 1), ..state }), &[]).unwrap();
        wal.sync().unwrap();
        Self { fs, entries, index }
    }

    fn expected(&self) -> Keys {
        keys(&store_at(&self.entries, u64::MAX))
    }

    fn file(&self, prefix: &str) -> PathBuf {
        let dir = if prefix == "0" { dir().wal() } else { dir().store() };
        let names = self.fs.list(&dir).unwrap();
        dir.join(names.iter().find(|name| name.starts_with(prefix)).unwrap())
    }

    fn read(&self, path: &Path) -> Vec<u8> {
        let file = self.fs.open(path, OpenMode::Read).unwrap();
        let mut bytes = vec![0; file.len().unwrap() as usize];
        file.read_exact_at(&mut bytes, 0).unwrap();
        bytes
    }

    fn flip(&self, path: &Path, at: usize) {
        let flipped = self.read(path)[at] ^ 1 << (at % 8);
        self.fs.open(path, OpenMode::ReadWrite).unwrap().write_at(&[flipped], at as u64).unwrap();
    }

    fn corrupt(&self, prefix: &str, text: &str) {
        let (path, text) = (self.file(prefix), text.as_bytes());
        let at = self.read(&path).windows(text.len()).position(|it| it == text).unwrap();
        self.flip(&path, at);
    }

    /// Runs salvage on a file system that fails every write, and round-trips the result through a
    /// database file.
    fn salvage(&self) -> (Store, SalvageReport) {
        let fs = FaultFs::new(Arc::clone(&self.fs));
        let reads = [OpKind::Open, OpKind::List, OpKind::Read, OpKind::Len];
        let writes: Vec<_> = OpKind::ALL.into_iter().filter(|it| !reads.contains(it)).collect();
        fs.count_only(&writes);
        fs.fail_after(0, Fault::Device);
        let Salvaged { store, report } = salvage(&fs, &dir()).unwrap();
        assert_eq!(fs.failed(), 0);
        let (copy, path) = (MemFs::new(), Path::new("db"));
        write_database(&copy, path, &store);
        let imported = DbImport::read(&copy, path).unwrap().into_loaded(TERM.0).store;
        assert_eq!(imported.revision(), store.revision());
        (imported, report)
    }
}

fn write_database(fs: &dyn FileSystem, path: &Path, store: &Store) {
    let export = DbExport::new(store.view(), &store.view().conf()).unwrap();
    let chunks: Vec<Bytes> = export.map(Result::unwrap).collect();
    fs.create(path).unwrap().write_at(&chunks.concat(), 0).unwrap();
}

fn keys(store: &Store) -> Keys {
    let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
    let pairs = store.view().range(&all).unwrap().kvs;
    pairs.into_iter().map(|pair| (pair.key.to_vec(), pair.value)).collect()
}

fn without(mut keys: Keys, names: &[&str]) -> Keys {
    names.iter().for_each(|name| drop(keys.remove(name.as_bytes()).unwrap()));
    keys
}

fn listed(report: &SalvageReport, loss: KeyLoss) -> Vec<&str> {
    let keys = report.keys.iter().filter(|(_, it)| **it == loss);
    keys.map(|(key, _)| str::from_utf8(key).unwrap()).collect()
}

#[test]
fn intact_member_keeps_its_history() {
    let member = SalvageFixture::new(false, 0);
    let (store, report) = member.salvage();
    assert_eq!(report, SalvageReport::default());
    assert_eq!(store.view().hash_kv(0), store_at(&member.entries, u64::MAX).view().hash_kv(0));
    assert_eq!(keys(&store)[&b"late"[..]], "swapped");
}

#[test]
fn corrupt_value_loses_its_key_and_old_value_only_history() {
    for (text, lost) in [("value of b", &["b"][..]), ("old value", &[])] {
        let member = SalvageFixture::new(false, 0);
        member.corrupt("segment", text);
        let (store, report) = member.salvage();
        assert_eq!(keys(&store), without(member.expected(), lost));
        assert_eq!(listed(&report, KeyLoss::Lost), lost);
        assert!(report.losses.is_empty() && report.is_history_dropped, "{report:?}");
    }
}

#[test]
fn entry_that_needs_lost_value_is_skipped() {
    let member = SalvageFixture::new(false, 0);
    member.corrupt("segment", "value of c");
    let (store, report) = member.salvage();
    assert_eq!(keys(&store), without(member.expected(), &["c"]));
    assert_eq!(listed(&report, KeyLoss::Lost), ["c"]);
    assert!(report.losses[0].contains("needs a lost value"), "{report:?}");
}

#[test]
fn missing_segment_loses_only_its_keys() {
    let member = SalvageFixture::new(false, 0);
    member.fs.remove(&member.file("segment")).unwrap();
    let (store, report) = member.salvage();
    let lost = ["a", "b", "c", "leased"];
    assert_eq!(keys(&store), without(member.expected(), &lost));
    assert_eq!(listed(&report, KeyLoss::Lost), lost);
}

#[test]
fn complete_log_replaces_checkpoint_and_segments() {
    for prefixes in [&["segment"][..], &["checkpoint"], &["segment", "checkpoint"]] {
        let member = SalvageFixture::new(true, 0);
        prefixes.iter().for_each(|prefix| member.fs.remove(&member.file(prefix)).unwrap());
        let (store, report) = member.salvage();
        assert!(report.is_complete() && report.notes.len() > 1, "{report:?}");
        assert_eq!(keys(&store), member.expected());
    }
}

#[test]
fn missing_checkpoint_is_replaced_by_segments_and_database() {
    let member = SalvageFixture::new(false, 0);
    member.fs.remove(&member.file("checkpoint")).unwrap();
    let (store, report) = member.salvage();
    assert_eq!(keys(&store), member.expected());
    assert!(report.losses.contains(&NO_USERS.to_owned()), "{report:?}");
    assert!(report.losses.contains(&NO_V2.to_owned()), "{report:?}");
    assert_eq!(store.lease(7).unwrap().key_count(), 1);

    let view = store_at(&member.entries, member.index as u64).view();
    write_snap_file(member.fs.as_ref(), &dir(), &view.snap_file()).unwrap();
    let database = dir().snap().join("db");
    for (index, is_exact) in [(5, false), (member.index as u64, true)] {
        write_database(member.fs.as_ref(), &database, &store_at(&member.entries, index));
        let (store, report) = member.salvage();
        assert_eq!(keys(&store), member.expected());
        assert_eq!((store.auth().revision(), store.lease(7).unwrap().ttl_s), (2, 60));
        assert_eq!(report.losses.is_empty(), is_exact, "{report:?}");
    }
}

#[test]
fn v2_keys_come_from_snap_file_when_checkpoint_is_lost() {
    let member = SalvageFixture::new(false, 0);
    member.fs.remove(&member.file("checkpoint")).unwrap();
    let mut store = store_at(&member.entries, member.index as u64 - 1);
    let (method, path, val) = ("PUT".into(), "/1/key".into(), "v2 value".into());
    let v2 = Some(quoin_api::etcdserverpb::Request { method, path, val, ..Default::default() });
    let entry = Bytes::from(InternalRaftRequest { v2, ..Default::default() }.encode_to_vec());
    store.apply(member.index as u64, TERM.0, EntryData::Normal(&entry)).unwrap();
    write_snap_file(member.fs.as_ref(), &dir(), &store.view().snap_file()).unwrap();
    for has_log in [true, false] {
        if !has_log {
            member.fs.rename(&dir().wal(), Path::new("/elsewhere")).unwrap();
        }
        let Salvaged { store, report } = salvage(member.fs.as_ref(), &dir()).unwrap();
        let json = Bytes::from(store.view().v2().to_json());
        assert!(str::from_utf8(&json).unwrap().contains("v2 value"));
        assert!(!report.losses.iter().any(|loss| loss.contains("v2")), "{report:?}");
    }
}

#[test]
fn newer_database_replaces_missing_log_unless_values_differ() {
    let member = SalvageFixture::new(false, 0);
    member.fs.rename(&dir().wal(), Path::new("/elsewhere")).unwrap();
    member.fs.create_dir_all(&dir().snap()).unwrap();
    let database = dir().snap().join("db");
    write_database(member.fs.as_ref(), &database, &store_at(&member.entries, u64::MAX));
    assert_eq!(keys(&member.salvage().0), member.expected());
    let at = member.read(&database).windows(10).position(|it| it == b"value of b").unwrap();
    member.flip(&database, at);
    assert_eq!(keys(&member.salvage().0), keys(&store_at(&member.entries, member.index as u64)));
}

/// Returns a member whose log is truncated to its first `length` entries, with a database at
/// `index`.
fn rolled_back(length: usize, index: u64) -> SalvageFixture {
    let member = SalvageFixture::new(true, 0);
    member.fs.rename(&dir().wal(), Path::new("/elsewhere")).unwrap();
    write_log(&member.fs, &member.entries[..length], length as u64);
    member.fs.create_dir_all(&dir().snap()).unwrap();
    write_database(member.fs.as_ref(), &dir().snap().join("db"), &store_at(&member.entries, index));
    member
}

/// The truncated log is intact, but the result must not count as complete without the database's
/// newer keys.
#[test]
fn database_ahead_of_log_is_used_with_keys_marked_uncertain() {
    for has_checkpoint in [true, false] {
        let member = rolled_back(12, u64::MAX);
        if !has_checkpoint {
            member.fs.remove(&member.file("checkpoint")).unwrap();
        }
        let (store, report) = member.salvage();
        assert_eq!(keys(&store), member.expected());
        assert_eq!(listed(&report, KeyLoss::Uncertain), ["last", "late"]);
        assert!(!report.losses.is_empty());
    }
}

/// After a rollback to etcd, the leftover checkpoint must not silently restore the discarded
/// history.
#[test]
fn operator_must_choose_between_etcd_history_and_checkpoint() {
    let member = rolled_back(8, 8);
    let refused = salvage(member.fs.as_ref(), &dir());
    assert_matches!(refused, Err(SalvageError::TwoHistories { .. }));
    member.fs.rename(&dir().store(), Path::new("/old-store")).unwrap();
    assert_eq!(keys(&member.salvage().0), keys(&store_at(&member.entries, 8)));
}

#[test]
fn users_and_leases_survive_corrupt_checkpoint_keys() {
    let member = SalvageFixture::new(false, 200);
    member.corrupt("checkpoint", "leased");
    let (store, report) = member.salvage();
    assert_eq!(keys(&store), member.expected());
    assert_eq!((store.auth().revision(), store.lease(7).unwrap().ttl_s), (2, 60));
    assert_eq!(report.losses.len(), 1, "{report:?}");
}

#[test]
fn entries_after_corrupt_entry_are_applied() {
    let member = SalvageFixture::new(false, 0);
    member.corrupt("0", "first late value");
    let (store, report) = member.salvage();
    assert_eq!(keys(&store), without(member.expected(), &["skipped"]));
    assert_eq!(listed(&report, KeyLoss::Uncertain), ["c", "late", "skipped"]);
    assert_eq!(report.losses[0], format!("log entry {} is lost", member.index + 1));
}

#[test]
fn missing_log_loses_writes_after_checkpoint() {
    let member = SalvageFixture::new(false, 0);
    member.fs.rename(&dir().wal(), Path::new("/elsewhere")).unwrap();
    let (store, report) = member.salvage();
    assert_eq!(keys(&store), keys(&store_at(&member.entries, member.index as u64)));
    assert!(report.losses[0].starts_with("writes after log entry 11"), "{report:?}");
}

#[test]
fn log_of_another_history_is_not_applied() {
    let member = SalvageFixture::new(true, 0);
    let (wal, _) = Wal::open(Arc::clone(&member.fs), &dir().wal(), None, &OPTIONS).unwrap();
    let own = wal.position();
    let foreign = quoin_wal::WalPosition { checksum: !own.checksum, ..own };
    let (fs, index) = (member.fs.as_ref(), Index(member.index as u64));
    for (position, last) in [(own, u64::MAX), (foreign, index.0)] {
        lineage::write(fs, &dir().store(), index, position).unwrap();
        let (store, report) = member.salvage();
        assert_eq!(keys(&store), keys(&store_at(&member.entries, last)));
        assert_eq!(report.is_complete(), position == own, "{report:?}");
    }
}

/// The log of a restored cluster is intact from its first entry, but has none of the keys.
#[test]
fn log_of_restored_cluster_is_not_treated_as_complete() {
    let fs: Arc<dyn FileSystem> = Arc::new(MemFs::new());
    let entries = entries(None, 1);
    fs.create_dir_all(&dir().store()).unwrap();
    let mut wal = Wal::create(Arc::clone(&fs), &dir().wal(), &METADATA, &OPTIONS).unwrap();
    wal.append(None, &entries[..2]).unwrap();
    wal.append_snapshot(&SnapshotMeta { index: Index(2), term: TERM, ..Default::default() })
        .unwrap();
    let state = HardState { term: TERM, vote: NodeId(1), commit: Index(3) };
    wal.append(Some(&state), &entries[2..]).unwrap();
    wal.sync().unwrap();
    let Salvaged { store, report } = salvage(fs.as_ref(), &dir()).unwrap();
    assert_eq!(store.view().keys(), 1);
    assert!(report.losses.contains(&NO_USERS.to_owned()), "{report:?}");
}

#[test]
fn bit_flip_is_reported_and_affects_at_most_one_key() {
    let member = SalvageFixture::new(false, 0);
    let expected = member.expected();
    for path in ["segment", "checkpoint", "0"].map(|prefix| member.file(prefix)) {
        let end = member.read(&path).iter().rposition(|byte| *byte != 0).unwrap();
        for at in 0..=end {
            member.flip(&path, at);
            let Salvaged { store, report } = salvage(member.fs.as_ref(), &dir()).unwrap();
            member.flip(&path, at);
            let found = keys(&store);
            let differ = |key: &&Vec<u8>| found.get(*key) != expected.get(*key);
            let names: std::collections::BTreeSet<_> =
                expected.keys().chain(found.keys()).collect();
            let differing: Vec<_> = names.into_iter().filter(differ).collect();
            let is_listed = differing.iter().all(|key| report.keys.contains_key(*key));
            assert!(is_listed || !report.losses.is_empty(), "{path:?} at {at}: {report:?}");
            assert!(differing.len() <= 1, "{path:?} at {at}: {differing:?} {report:?}");
        }
    }
}

#[test]
fn eio_on_read_is_treated_as_corruption() {
    let member = SalvageFixture::new(false, 0);
    for nth in 1..40 {
        let fs = FaultFs::new(Arc::clone(&member.fs));
        fs.count_only(&[OpKind::Read]);
        fs.fail_nth(nth, Fault::Device);
        let Salvaged { store, .. } = salvage(&fs, &dir()).unwrap();
        assert_eq!(store.view().keys(), member.expected().len(), "read {nth}");
    }
}
