//! Tests recovery when files are deleted, rolled back or mixed with those of another history.

use std::assert_matches;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use quoin_api::etcdserverpb::{InternalRaftRequest, PutRequest};
use quoin_bbolt::Stamp;
use quoin_datadir::{
    Bootstrap, Marker, MismatchError, OtherMembers, RecoverError, kept_directories, lineage,
    newest_state, restored,
};
use quoin_raft::{Entry, EntryKind, HardState, NodeId};
use quoin_raft::{Index, SnapshotMeta};
use quoin_store::{AppliedEntry, Checkpoint, Member, MemberChange, Store};
use quoin_vfs::FileSystem;
use quoin_vfs::{CrashMode, MemFs, OpenMode};
use quoin_wal::Wal;

use crate::fixtures::{METADATA, OPTIONS, check_same, database, dir, write_database};
use quoin_node::recover::recover_with;
use quoin_node::{NodeEvent, NodeOptions, Recovered, Urgency};

mod copies;
mod short_log;
mod unsynced;

const CHECKPOINT_ENTRIES: u64 = 10;

fn member(id: u64) -> Member {
    Member { id, peer_urls: vec![format!("http://h{id}:1")], ..Member::default() }
}

fn put(key: &str) -> Bytes {
    let put = Some(PutRequest { key: key.to_owned().into(), ..PutRequest::default() });
    InternalRaftRequest { put, ..InternalRaftRequest::default() }.encode_to_vec().into()
}

fn shared(fs: &MemFs) -> Arc<dyn FileSystem> {
    Arc::new(fs.clone())
}

fn start_with(fs: &MemFs, others: OtherMembers) -> Result<Recovered<()>, RecoverError> {
    let bootstrap = Bootstrap { metadata: METADATA, members: vec![member(1)] };
    let options = NodeOptions { snapshot_count: CHECKPOINT_ENTRIES, ..crate::fixtures::options() };
    let mut recovered = recover_with(&shared(fs), &dir(), &OPTIONS, options, &bootstrap, others)?;
    settle(fs, &mut recovered);
    Ok(recovered)
}

fn start(fs: &MemFs) -> Result<Recovered<()>, RecoverError> {
    start_with(fs, OtherMembers::Kept)
}

/// Runs turns, writing the WAL and checkpoints, until the node is idle.
fn settle(fs: &MemFs, Recovered { node, wal, .. }: &mut Recovered<()>) {
    for _ in 0..100 {
        let turn = node.turn();
        turn.log.append_to(wal).unwrap();
        wal.sync().unwrap();
        turn.log.resolve_snapshots(fs, &dir().store()).unwrap();
        node.persisted(turn.log.ready.unwrap_or(0));
        for event in turn.events {
            if let NodeEvent::Checkpoint(meta, checkpoint) = event {
                let options = quoin_store::WriteOptions::default();
                let written = lineage::write_checkpoint(
                    fs,
                    &dir(),
                    &checkpoint,
                    wal.position(),
                    &options,
                    &mut |_| (),
                )
                .unwrap();
                node.checkpointed(Some((meta, written)));
            }
        }
        if turn.idle {
            return;
        }
    }
    panic!("the node does not become idle");
}

/// Starts the member, writes `puts` keys, and returns the resulting view.
fn serve(fs: &MemFs, prefix: &str, puts: u64) -> quoin_store::View {
    let mut recovered = start(fs).unwrap();
    recovered.node.campaign();
    settle(fs, &mut recovered);
    for id in 1..=puts {
        recovered.node.propose(id, put(&format!("{prefix}/{id}")), Urgency::Normal, ());
        settle(fs, &mut recovered);
    }
    recovered.node.store().view()
}

/// Simulates etcd running on the directory: appends puts in the next term and writes a database.
/// Returns the resulting store.
fn serve_as_etcd(fs: &MemFs, prefix: &str, puts: u64) -> Store {
    let (mut wal, replay) = Wal::open(shared(fs), &dir().wal(), None, &OPTIONS).unwrap();
    let (term, last) = (quoin_raft::Term(replay.hard_state.term.0 + 1), wal.last_index());
    let entry = |id| {
        let data = put(&format!("{prefix}/{id}"));
        Entry { kind: EntryKind::Normal, term, index: last + id, data }
    };
    let entries: Vec<Entry> = (1..=puts).map(entry).collect();
    wal.append(Some(&HardState { term, vote: NodeId(1), commit: last + puts }), &entries).unwrap();
    wal.sync().unwrap();
    let entries = [replay.entries.load(fs).unwrap(), entries].concat();
    let store = crate::fixtures::store_at(&entries, u64::MAX);
    fs.create_dir_all(&dir().snap()).unwrap();
    write_database(fs, &database(), &store);
    store
}

/// Copies the files of a directory over another one, as `tar -x` does.
fn unpack(from: &MemFs, to: &MemFs, dir: &Path) {
    to.create_dir_all(dir).unwrap();
    for path in from.list(dir).unwrap().iter().map(|name| dir.join(name)) {
        let source = from.open(&path, OpenMode::Read).unwrap();
        let mut bytes = vec![0; usize::try_from(source.len().unwrap()).unwrap()];
        source.read_exact_at(&mut bytes, 0).unwrap();
        let file = to.create(&path).unwrap();
        file.write_at(&bytes, 0).unwrap();
        file.sync_all().unwrap();
    }
    to.sync_dir(dir).unwrap();
}

fn remove(fs: &MemFs, dir: &Path, prefix: &str) {
    let names = fs.list(dir).unwrap();
    let names: Vec<_> = names.iter().filter(|name| name.starts_with(prefix)).collect();
    assert!(!names.is_empty(), "there is no {prefix}");
    names.into_iter().for_each(|name| fs.remove(&dir.join(name)).unwrap());
}

/// Returns a disk whose member has a checkpoint, and a copy of that disk from before the
/// checkpoint.
fn with_older_copy() -> (MemFs, MemFs) {
    let fs = MemFs::new();
    serve(&fs, "before", 2);
    let copy = fs.crash(CrashMode::KeepAll);
    serve(&fs, "discarded", 2 * CHECKPOINT_ENTRIES);
    (fs, copy)
}

fn restore(keys: &[&str]) -> MemFs {
    let (fs, mut store) = (MemFs::new(), Store::new());
    for (index, key) in (1..).zip(keys) {
        store.apply(index, 1, quoin_store::EntryData::Normal(&put(key))).unwrap();
    }
    restored::write_store(&fs, &dir(), &mut store.into_new_cluster(vec![member(1)])).unwrap();
    restored::write_log(&shared(&fs), &dir(), &OPTIONS, METADATA, &[member(1)]).unwrap();
    fs
}

#[track_caller]
fn mismatch(fs: &MemFs) -> MismatchError {
    match start(fs) {
        Err(RecoverError::Mismatch(error)) => error,
        other => panic!("{:?}", other.map(|recovered| recovered.node.store().applied())),
    }
}

/// The other history has an entry with the same index and term as the checkpoint.
#[test]
fn log_of_another_history_is_rejected() {
    let (fs, copy) = with_older_copy();
    serve(&copy, "other", 3 * CHECKPOINT_ENTRIES);
    unpack(&copy, &fs, &dir().wal());
    assert_matches!(mismatch(&fs), MismatchError::ForeignCheckpoint { .. });
    assert!(newest_state(&shared(&fs), &dir()).is_err(), "export must reject the mixed files too");
}

#[test]
fn rollback_reimports_etcd_database_and_keeps_old_store() {
    for has_lineage in [true, false] {
        let (fs, copy) = with_older_copy();
        if !has_lineage {
            remove(&fs, &dir().store(), "lineage-");
        }
        unpack(&copy, &fs, &dir().wal());
        let expected = serve_as_etcd(&fs, "kept", 3 * CHECKPOINT_ENTRIES).view();
        for is_first in [true, false] {
            let recovered = start(&fs).unwrap();
            assert_eq!(recovered.imported.is_some(), is_first);
            check_same(&recovered.node.store().view(), &expected);
        }
        let kept = kept_directories(&fs, &dir());
        assert_eq!(kept, [Path::new("/d/member/store.kept-1")]);
        assert_eq!(Checkpoint::list(&fs, &kept[0]).unwrap().len(), 1);
    }
}

/// An archive of etcd's directory has no `synced` file, so unpacking it leaves quoin's file in
/// place. The error must report a rollback, because the advice for corruption would restore the
/// discarded history.
#[test]
fn rollback_to_shorter_log_explains_how_to_use_etcd_data() {
    // Without and with a checkpoint.
    for discarded in [3, 2 * CHECKPOINT_ENTRIES] {
        let fs = MemFs::new();
        serve(&fs, "before", 2);
        let copy = fs.crash(CrashMode::KeepAll);
        serve(&fs, "discarded", discarded);
        let expected = serve_as_etcd(&copy, "kept", 1).view();
        remove(&copy, &dir().wal(), "synced");
        unpack(&copy, &fs, &dir().wal());
        unpack(&copy, &fs, &dir().snap());
        assert_matches!(mismatch(&fs), MismatchError::RolledBack { .. }, "{discarded}");
        fs.rename(&dir().store(), Path::new("/d/old-store")).unwrap();
        remove(&fs, &dir().wal(), "synced");
        check_same(&start(&fs).unwrap().node.store().view(), &expected);
    }
}

#[test]
fn interrupted_reimport_is_repeated() {
    let (prepared, copy) = with_older_copy();
    unpack(&copy, &prepared, &dir().wal());
    let expected = serve_as_etcd(&prepared, "kept", 3 * CHECKPOINT_ENTRIES).view();
    let bootstrap = Bootstrap { metadata: METADATA, members: Vec::new() };
    for operations in 0..1000 {
        let fs = prepared.crash(CrashMode::KeepAll);
        fs.stop_after(operations);
        let options = crate::fixtures::options();
        drop(recover_with::<()>(
            &shared(&fs),
            &dir(),
            &OPTIONS,
            options,
            &bootstrap,
            OtherMembers::Kept,
        ));
        let after = fs.crash(CrashMode::Subset { seed: operations });
        check_same(&start(&after).unwrap().node.store().view(), &expected);
        if !fs.stopped() {
            return;
        }
    }
    panic!("startup never completed");
}

#[test]
fn log_continued_by_etcd_needs_no_import() {
    let (fs, _) = with_older_copy();
    let expected = serve_as_etcd(&fs, "later", 5).view();
    let recovered = start(&fs).unwrap();
    assert_eq!(recovered.imported, None);
    check_same(&recovered.node.store().view(), &expected);
}

#[test]
fn database_is_reimported_after_etcd_purges_log() {
    let (fs, _) = with_older_copy();
    serve_as_etcd(&fs, "later", 1000);
    let store = serve_as_etcd(&fs, "latest", 5);
    let AppliedEntry { index, term } = store.applied();
    let conf = quoin_raft::ConfState { voters: vec![NodeId(1)], learners: Vec::new() };
    let meta = SnapshotMeta { index: Index(index), term: quoin_raft::Term(term), conf };
    let expected = store.view();
    let file = { store }.checkpoint(expected.conf()).snap_file();
    let path = dir().snap().join(quoin_store::SnapFile::name(index, term));
    fs.create(&path).unwrap().write_at(&file.encode(), 0).unwrap();
    let (mut wal, _) = Wal::open(shared(&fs), &dir().wal(), None, &OPTIONS).unwrap();
    wal.append_snapshot(&meta).unwrap();
    wal.sync().unwrap();
    assert!(!wal.release_to(meta.index).unwrap().is_empty());
    drop(wal);
    let recovered = start(&fs).unwrap();
    assert!(recovered.imported.is_some());
    check_same(&recovered.node.store().view(), &expected);
}

#[test]
fn checkpoint_without_lineage_loads_and_gains_lineage() {
    let (fs, copy) = with_older_copy();
    let expected = serve(&fs, "more", 1);
    remove(&fs, &dir().store(), "lineage-");
    check_same(&start(&fs).unwrap().node.store().view(), &expected);
    serve(&copy, "other", 3 * CHECKPOINT_ENTRIES);
    unpack(&copy, &fs, &dir().wal());
    assert_matches!(mismatch(&fs), MismatchError::ForeignCheckpoint { .. });
}

/// Recovery must not fall back to comparing index and term, which match in the other history too.
#[test]
fn lost_lineage_does_not_admit_log_of_another_history() {
    for is_corrupt in [true, false] {
        let (fs, copy) = with_older_copy();
        serve_as_etcd(&copy, "other", 3 * CHECKPOINT_ENTRIES);
        unpack(&copy, &fs, &dir().wal());
        let newest = Checkpoint::list(&fs, &dir().store()).unwrap().pop().unwrap();
        let file = lineage::path(&dir().store(), Index(newest.index));
        fs.remove(&file).unwrap();
        if is_corrupt {
            fs.create(&file).unwrap();
        }
        assert_matches!(mismatch(&fs), MismatchError::NoLineage { .. });
    }
}

#[test]
fn corrupt_lineage_is_rejected_until_removed() {
    let (fs, _) = with_older_copy();
    let expected = serve(&fs, "more", 1);
    let newest = Checkpoint::list(&fs, &dir().store()).unwrap().pop().unwrap();
    let file = lineage::path(&dir().store(), Index(newest.index));
    fs.open(&file, OpenMode::ReadWrite).unwrap().write_at(b"x", 0).unwrap();
    assert_matches!(mismatch(&fs), MismatchError::NoLineage { .. });
    fs.remove(&file).unwrap();
    check_same(&start(&fs).unwrap().node.store().view(), &expected);
}

/// The copy diverged after the checkpoint, so the lineage matches both logs.
#[test]
fn wal_segment_of_diverged_copy_is_rejected() {
    let (fs, _) = with_older_copy();
    let copy = fs.crash(CrashMode::KeepAll);
    serve(&fs, "own", 1);
    serve(&copy, "other", 2);
    remove(&copy, &dir().wal(), "synced");
    unpack(&copy, &fs, &dir().wal());
    assert_matches!(mismatch(&fs), MismatchError::ForeignTail { .. });
    assert!(
        newest_state(&shared(&fs), &dir()).is_err(),
        "export must reject the foreign writes too"
    );
}

/// A restored member's log is complete from index 1, so without this check the member would start
/// empty.
#[test]
fn restored_member_without_checkpoint_is_rejected() {
    for prefix in ["checkpoint-", ""] {
        let fs = restore(&["a", "b"]);
        assert_eq!(serve(&fs, "new", 1).keys(), 3);
        remove(&fs, &dir().store(), prefix);
        assert_matches!(mismatch(&fs), MismatchError::MissingCheckpoint { .. });
        assert!(
            newest_state(&shared(&fs), &dir()).is_err(),
            "export must fail instead of being empty"
        );
    }
}

#[test]
fn files_of_two_restores_cannot_be_mixed() {
    let (fs, other) = (restore(&["a"]), restore(&["b"]));
    unpack(&other, &fs, &dir().wal());
    assert_matches!(mismatch(&fs), MismatchError::ForeignCheckpoint { .. });
}

#[test]
fn log_of_another_member_is_rejected_without_rebuild() {
    let (fs, other) = (MemFs::new(), MemFs::new());
    serve(&fs, "own", 1);
    other.create_dir_all(&dir().store()).unwrap();
    let metadata = quoin_wal::WalMetadata { node: NodeId(2), ..METADATA };
    drop(Wal::create(shared(&other), &dir().wal(), &metadata, &OPTIONS).unwrap());
    unpack(&other, &fs, &dir().wal());
    let error = mismatch(&fs);
    assert_matches!(error, MismatchError::ForeignLog { .. });
    assert!(!RecoverError::from(error).is_corruption());
}

#[test]
fn database_copy_reveals_truncated_log() {
    let fs = MemFs::new();
    serve(&fs, "first", 1);
    let copy = fs.crash(CrashMode::KeepAll);
    let store = serve_as_etcd(&fs, "second", 2);
    let stamp = Stamp { index: store.applied().index, term: store.applied().term, written_ms: 0 };
    let file = fs.open(&database(), OpenMode::ReadWrite).unwrap();
    file.write_at(&stamp.encode(), Stamp::OFFSET).unwrap();
    assert_eq!(start(&fs).unwrap().imported, None);
    unpack(&copy, &fs, &dir().wal());
    assert_matches!(mismatch(&fs), MismatchError::ShortLog { .. });
    remove(&fs, &dir().wal(), "");
    remove(&fs, &dir().store(), "");
    assert_matches!(start(&fs), Err(RecoverError::NoLog { .. }));
}

#[test]
fn startup_removes_files_of_older_checkpoints() {
    let fs = MemFs::new();
    serve(&fs, "first", CHECKPOINT_ENTRIES);
    let older = fs.crash(CrashMode::KeepAll);
    let expected = serve(&fs, "second", CHECKPOINT_ENTRIES);
    let names = fs.list(&dir().store()).unwrap();
    unpack(&older, &fs, &dir().store());
    fs.create(&dir().store().join("segment-00000000000000ff")).unwrap();
    check_same(&start(&fs).unwrap().node.store().view(), &expected);
    assert_eq!(fs.list(&dir().store()).unwrap(), names);
}

/// If the flag stays in the configuration, a restart must not remove newly added members.
#[test]
fn force_new_cluster_takes_effect_once() {
    let fs = MemFs::new();
    let members = |others, added: Option<u64>| {
        let mut recovered = start_with(&fs, others).unwrap();
        if let Some(id) = added {
            let (term, index) = (recovered.node.raft().term(), recovered.wal.last_index().next());
            let data = MemberChange::Add(member(id)).encode(0);
            let entry = Entry { kind: EntryKind::ConfChange, term, index, data };
            let state = HardState { term, vote: NodeId::NONE, commit: index };
            recovered.wal.append(Some(&state), &[entry]).unwrap();
            recovered.wal.sync().unwrap();
        }
        recovered.node.store().membership().members().count()
    };
    // The flag may also be set on the very first startup.
    assert_eq!(members(OtherMembers::Removed, Some(2)), 1);
    assert_eq!(members(OtherMembers::Removed, None), 2);
    fs.remove(&Marker::Forced.path(&dir())).unwrap();
    assert_eq!(members(OtherMembers::Removed, Some(3)), 1);
    assert_eq!(members(OtherMembers::Removed, None), 2);
    assert_eq!(members(OtherMembers::Kept, None), 2);
    assert_eq!(members(OtherMembers::Removed, None), 1);
}
