//! Tests of snapshot restores on an in-memory file system. Results are read back as the server
//! would read them.

use aws_lc_rs::digest::{self, SHA256};
use bytes::Bytes;
use prost::Message as _;
use quoin_api::etcdserverpb::{DeleteRangeRequest, InternalRaftRequest, PutRequest, RangeRequest};
use quoin_cli::flags;
use quoin_raft::{ConfState, Index, NodeId, SnapshotMeta, Term};
use quoin_store::{AppliedEntry, Checkpoint, DbExport, EntryData, LoadedStore, Member};
use quoin_vfs::{Fault, FaultFs, MemFs, OpenMode};
use quoin_wal::Replay;
use quoin_wal::{Wal, WalOptions};

use super::*;
use crate::new_member::addition;

/// The path at which [`saved`] writes the snapshot.
pub(in crate::command) const SNAPSHOT: &str = "saved.db";

fn request(put: Option<&str>, delete: Option<&str>) -> InternalRaftRequest {
    let key = |key: &str| Bytes::from(key.to_owned());
    InternalRaftRequest {
        put: put.map(|k| PutRequest { key: key(k), value: key(k), ..PutRequest::default() }),
        delete_range: delete
            .map(|k| DeleteRangeRequest { key: key(k), ..DeleteRangeRequest::default() }),
        ..InternalRaftRequest::default()
    }
}

/// Returns a file system with a snapshot that has the keys `a` and `b`, and the deleted key `c`.
pub(in crate::command) fn saved() -> MemFs {
    let mut store = Store::new();
    let old = Member { id: 7, peer_urls: vec!["http://old:1".to_owned()], ..Member::default() };
    let change = addition(1, &old).data;
    store.apply(1, 5, EntryData::ConfChange(&change)).unwrap();
    let puts = ["a", "b", "c"].map(|key| request(Some(key), None));
    for (index, request) in (2..).zip(puts.into_iter().chain([request(None, Some("c"))])) {
        let entry = Bytes::from(request.encode_to_vec());
        store.apply(index, 5, EntryData::Normal(&entry)).unwrap().result.unwrap();
    }
    let view = store.view();
    let conf = view.conf();
    let bytes: Vec<Bytes> = DbExport::new(view, &conf).unwrap().collect::<Result<_, _>>().unwrap();
    let bytes = bytes.concat();
    let fs = MemFs::new();
    let file = fs.create(Path::new(SNAPSHOT)).unwrap();
    file.write_at(&[bytes.as_slice(), digest::digest(&SHA256, &bytes).as_ref()].concat(), 0)
        .unwrap();
    fs
}

fn restore(fs: &MemFs, line: &str) -> Result<(), Exit> {
    let words = line.split_whitespace().map(|word| word.as_bytes().to_vec()).collect();
    let parsed = flags::parse(FLAGS.iter().collect(), words).unwrap();
    let restore = Restore::read(&parsed.flags, PathBuf::from(SNAPSHOT))?;
    let fs: Arc<dyn FileSystem> = Arc::new(fs.clone());
    restore.run(&fs).map_err(Exit::failure)
}

fn read_back(fs: &MemFs, data_dir: &str, wal_dir: &str) -> (LoadedStore, Replay) {
    let fs: Arc<dyn FileSystem> = Arc::new(fs.clone());
    let store = Path::new(data_dir).join("member/store");
    let loaded = Checkpoint::load_newest(fs.as_ref(), &store).unwrap().unwrap();
    let voters = loaded.conf.voters.iter().copied().map(NodeId).collect();
    let meta = SnapshotMeta {
        index: Index(loaded.index),
        term: Term(loaded.term),
        conf: ConfState { voters, learners: Vec::new() },
    };
    let opened = Wal::open(fs, Path::new(wal_dir), Some(&meta), &WalOptions::default());
    let (_, replay) = opened.unwrap();
    (loaded, replay)
}

const CLUSTER: &str = "--name m1 --initial-advertise-peer-urls http://h:1 \
                       --initial-cluster m1=http://h:1,m2=http://h:2";

#[test]
fn restore_keeps_keys_and_replaces_members() {
    let fs = saved();
    restore(&fs, &format!("{CLUSTER} --data-dir d")).unwrap();
    let (loaded, replay) = read_back(&fs, "d", "d/member/wal");
    let (store, view) = (&loaded.store, loaded.store.view());
    assert_eq!(store.applied(), AppliedEntry { index: 2, term: 1 });
    assert_eq!(view.revision(), 5);
    let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() };
    let keys: Vec<Bytes> = view.range(&all).unwrap().kvs.into_iter().map(|kv| kv.key).collect();
    assert_eq!(keys, ["a", "b"]);
    let names: Vec<&str> =
        store.membership().members().map(|member| member.name.as_str()).collect();
    assert_eq!(names.len(), 2);
    assert!(store.membership().member(7).is_none() && !store.membership().is_removed(7));
    assert_eq!(loaded.conf.voters.len(), 2);
    assert_eq!(
        replay.metadata.node.0,
        quoin_store::member_id(&["http://h:1".to_owned()], "etcd-cluster", None)
    );
    assert_eq!((replay.hard_state.commit, replay.hard_state.term), (Index(2), Term(1)));
    assert!(replay.repaired.is_none());
    assert_eq!(replay.snapshots.last().map(|meta| meta.index), Some(Index(2)));
}

#[test]
fn all_members_get_the_same_state() {
    let fs = saved();
    restore(&fs, &format!("{CLUSTER} --data-dir one")).unwrap();
    let two =
        CLUSTER.replace("--name m1", "--name m2").replace("urls http://h:1", "urls http://h:2");
    restore(&fs, &format!("{two} --wal-dir log")).unwrap();
    let (one, one_log) = read_back(&fs, "one", "one/member/wal");
    let (two, two_log) = read_back(&fs, "m2.etcd", "log");
    assert_eq!(one.store.membership(), two.store.membership());
    assert_eq!((one.index, one.term, one.conf), (two.index, two.term, two.conf));
    assert_eq!(one_log.metadata.cluster, two_log.metadata.cluster);
    assert_ne!(one_log.metadata.node, two_log.metadata.node);
}

#[test]
fn bump_revision_advances_and_compacts() {
    let fs = saved();
    restore(&fs, "--data-dir d --bump-revision 1000 --mark-compacted").unwrap();
    let (loaded, _) = read_back(&fs, "d", "d/member/wal");
    let view = loaded.store.view();
    assert_eq!((view.revision(), view.compact_revision()), (1005, 1005));
    // The count includes an empty key at the new revision, which etcdutl also writes.
    assert_eq!(view.keys(), 3);
}

#[test]
fn bump_revision_and_mark_compacted_require_each_other() {
    let message = "--mark-compacted required if --revision-bump > 0";
    for line in ["--bump-revision 5", "--mark-compacted"] {
        assert_eq!(restore(&saved(), line), Err(Exit::bad_arguments(message)));
    }
}

#[test]
fn restore_replaces_the_permission_to_found() {
    let fs = saved();
    let dir = DataDir::new(Path::new("d"));
    quoin_datadir::choice::permit_founding(&fs, &dir).unwrap();
    restore(&fs, "--data-dir d").unwrap();
    assert!(!fs.exists(Path::new("d/member/founding")).unwrap());
}

#[test]
fn existing_data_is_not_overwritten() {
    let fs = saved();
    restore(&fs, "--data-dir d").unwrap();
    let error = "data-dir \"d\" not empty or could not be read";
    assert_eq!(restore(&fs, "--data-dir d"), Err(Exit::failure(error)));
    fs.create_dir_all(Path::new("log/other")).unwrap();
    let refused = restore(&fs, "--data-dir e --wal-dir log");
    assert_eq!(refused, Err(Exit::failure("wal-dir \"log\" exists")));
    assert!(!fs.exists(Path::new("e")).unwrap());
    fs.create_dir_all(Path::new("empty")).unwrap();
    restore(&fs, "--data-dir empty").unwrap();
}

#[test]
fn corrupt_snapshot_leaves_no_files() {
    let fs = saved();
    let file = fs.open(Path::new(SNAPSHOT), OpenMode::ReadWrite).unwrap();
    file.write_at(&[0xff], 5000).unwrap();
    let text = format!("{:?}", restore(&fs, "--data-dir d").unwrap_err());
    assert!(text.contains("expected sha256 [") && text.contains(SNAPSHOT), "{text}");
    file.set_len(file.len().unwrap() - 100).unwrap();
    let text = format!("{:?}", restore(&fs, "--data-dir d").unwrap_err());
    assert!(text.contains("missing hash") && text.contains(SNAPSHOT), "{text}");
    // Without the hash check, page validation still detects the corruption.
    let text = format!("{:?}", restore(&fs, "--data-dir d --skip-hash-check").unwrap_err());
    assert!(text.contains(SNAPSHOT), "{text}");
    assert!(!fs.exists(Path::new("d")).unwrap());
}

#[test]
fn missing_checksum_requires_skip_hash_check() {
    let fs = saved();
    let file = fs.open(Path::new(SNAPSHOT), OpenMode::ReadWrite).unwrap();
    file.set_len(file.len().unwrap() - 32).unwrap();
    assert!(restore(&fs, "--data-dir d").is_err());
    restore(&fs, "--data-dir d --skip-hash-check").unwrap();
}

/// The restored member must be durable as soon as the command exits.
#[test]
fn restored_member_survives_power_loss() {
    let fs = saved();
    file_is_durable(&fs);
    restore(&fs, "--data-dir new/deep/d --wal-dir other/log").unwrap();
    let fs = fs.crash(quoin_vfs::CrashMode::KeepSynced);
    let (loaded, replay) = read_back(&fs, "new/deep/d", "other/log");
    assert_eq!((loaded.index, replay.hard_state.commit), (1, Index(1)));
}

fn file_is_durable(fs: &MemFs) {
    fs.open(Path::new(SNAPSHOT), OpenMode::ReadWrite).unwrap().sync_all().unwrap();
    fs.sync_dir(Path::new(".")).unwrap();
}

/// A server does not start next to the scratch directory.
#[test]
fn restore_that_is_killed_while_it_reads_blocks_a_start_and_can_be_repeated() {
    let mut blocked = 0;
    for limit in 0..500 {
        let fs = saved();
        fs.stop_after(fs.ops() + limit);
        let is_done = restore(&fs, "--data-dir d").is_ok();

        let fs = fs.crash(quoin_vfs::CrashMode::KeepAll);
        if fs.list(Path::new("d")).unwrap_or_default() == [quoin_backup::RESTORE_SCRATCH] {
            blocked += 1;
            restore(&fs, "--data-dir d").unwrap();
            assert_eq!(fs.list(Path::new("d")).unwrap(), ["member"]);
        }
        if is_done {
            return assert!(blocked > 0);
        }
    }
    panic!("the restore did not complete");
}

#[test]
fn failed_restore_leaves_no_files() {
    let run = |faulty: &FaultFs| {
        let words = vec![b"--data-dir=new/data".to_vec(), b"--wal-dir=logs/wal/".to_vec()];
        let parsed = flags::parse(FLAGS.iter().collect(), words).unwrap();
        let restore = Restore::read(&parsed.flags, PathBuf::from(SNAPSHOT)).unwrap();
        restore.run(&(Arc::new(faulty.clone()) as Arc<dyn FileSystem>))
    };
    let healthy = FaultFs::new(Arc::new(saved()));
    run(&healthy).unwrap();
    for operation in 1..=healthy.count() {
        let fs = saved();
        let faulty = FaultFs::new(Arc::new(fs.clone()));
        faulty.fail_nth(operation, Fault::NoSpace);
        if let Err(error) = run(&faulty) {
            let left = ["new", "logs"].map(|name| fs.exists(Path::new(name)).unwrap());
            assert_eq!(left, [false; 2], "operation {operation}: {error}");
        }
    }
}
