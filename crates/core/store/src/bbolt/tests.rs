use std::assert_matches;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;
use prost::Message as _;
use quoin_api::etcdserverpb::{CompactionRequest, InternalRaftRequest, PutRequest};
use quoin_api::raftpb::{self, ConfChange};
use quoin_api::snappb;
use quoin_bbolt::{BucketRow, Db, Layout, WriteError};
use quoin_vfs::{FileSystem, MemFs};

use super::{
    AnnouncedSnapshot, BUCKETS, ClusterReplay, DbImport, ImportError, ReceiveError,
    ReceivedDatabase, SnapFile,
};
use crate::checkpoint::tests::{check_same, full_store};
use crate::{
    AppliedEntry, Checkpoint, DbExport, EntryData, LoadedStore, Member, Password, ReceivedId,
    Store, StoredConfState,
};

mod large;

type Rows = BTreeMap<(String, Vec<u8>), Vec<u8>>;

fn path() -> &'static Path {
    Path::new("db")
}

fn conf() -> StoredConfState {
    StoredConfState { voters: vec![1, 3], learners: vec![4] }
}

fn bytes_of(checkpoint: &Checkpoint) -> Vec<u8> {
    let export = checkpoint.export().unwrap();
    let length = export.file_bytes();
    let bytes = export.collect::<Result<Vec<Bytes>, _>>().unwrap().concat();
    assert_eq!(bytes.len() as u64, length);
    bytes
}

fn file(bytes: &[u8]) -> MemFs {
    let fs = MemFs::new();
    fs.create(path()).unwrap().write_at(bytes, 0).unwrap();
    fs
}

fn import(rows: &Rows) -> Result<DbImport, ImportError> {
    DbImport::read(&file(&encode(rows)), path())
}

fn encode(rows: &Rows) -> Vec<u8> {
    let names: Vec<&str> = BUCKETS.to_vec();
    let rows = || {
        rows.iter().map(|((bucket, key), value)| {
            let (key, value) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
            Ok(BucketRow { bucket, key, value })
        })
    };
    let layout = Layout::of::<_, WriteError>(&names, rows()).unwrap();
    let bytes = layout.write::<_, WriteError>(rows()).collect::<Result<Vec<Bytes>, _>>();
    bytes.unwrap().concat()
}

fn rows_of(bytes: &[u8]) -> Rows {
    let fs = file(bytes);
    let db = Db::open(&fs, path()).unwrap();
    let mut rows = Rows::new();
    for bucket in db.buckets() {
        let (name, bucket) = bucket.unwrap();
        let name = String::from_utf8(name.to_vec()).unwrap();
        for pair in bucket.pairs().map(Result::unwrap) {
            rows.insert((name.clone(), pair.key.to_vec()), pair.value.to_vec());
        }
    }
    rows
}

fn row(bucket: &str, key: impl AsRef<[u8]>) -> (String, Vec<u8>) {
    (bucket.to_owned(), key.as_ref().to_vec())
}

fn full_rows() -> Rows {
    rows_of(&bytes_of(&full_store().checkpoint(conf())))
}

#[test]
fn export_round_trips_through_import() {
    let mut store = full_store();
    let import = DbImport::read(&file(&bytes_of(&store.checkpoint(conf()))), path()).unwrap();
    assert_eq!((import.term(), import.conf()), (Some(2), Some(&conf())));
    assert!(!import.is_empty());
    assert!(import.has_authoritative_members(2) && !import.has_authoritative_members(3));
    let loaded = import.into_loaded(2);
    assert_eq!(AppliedEntry { index: loaded.index, term: loaded.term }, store.applied());
    assert_eq!(loaded.conf, StoredConfState { voters: vec![1], learners: vec![] });
    check_same(&loaded.store.view(), &store.view());
}

/// etcd clears a member's learner flag when its URLs change, and some versions did not persist
/// promotions. The import must follow `confState`, or it would disagree with the other members
/// about the voters.
#[test]
fn conf_state_overrides_learner_flags() {
    let mut rows = full_rows();
    let member =
        |id: u64, rest: &str| format!(r#"{{"id":{id},"peerURLs":["http://h{id}:1"]{rest}}}"#);
    let learns = r#","isLearner":true"#;
    // Member 5 is not in `confState`, as in a restored backup.
    for (id, rest) in [(3, learns), (4, ""), (5, learns)] {
        rows.insert(row("members", id.to_string()), member(id, rest).into_bytes());
    }
    let loaded = import(&rows).unwrap().into_loaded(2);
    assert_eq!(loaded.conf, StoredConfState { voters: vec![1, 3], learners: vec![4, 5] });
    // If the term does not match the file's, `confState` is ignored and the member rows apply.
    let loaded = import(&rows).unwrap().into_loaded(3);
    assert_eq!(loaded.conf, StoredConfState { voters: vec![1, 4], learners: vec![3, 5] });
}

/// Servers reject empty keys, but apply accepts one if it is proposed, as etcd does. Databases and
/// streamed checkpoints with an empty key must stay loadable, or no other member could receive the
/// state.
#[test]
fn empty_key_round_trips() {
    let mut store = Store::new();
    let put = Some(PutRequest { value: Bytes::from_static(b"v"), ..PutRequest::default() });
    let request = InternalRaftRequest { put, ..InternalRaftRequest::default() };
    let entry = Bytes::from(request.encode_to_vec());
    store.apply(1, 1, EntryData::Normal(&entry)).unwrap();
    let checkpoint = store.checkpoint(StoredConfState::default());
    let import = DbImport::read(&file(&bytes_of(&checkpoint)), path()).unwrap();
    check_same(&import.into_loaded(1).store.view(), &store.view());
    let (fs, id) = (MemFs::new(), checkpoint.id());
    let whole = crate::checkpoint::tests::whole_state(&checkpoint);
    fs.create(&id.path(Path::new(""))).unwrap().write_at(&whole, 0).unwrap();
    let loaded = Checkpoint::load(&fs, Path::new(""), id).unwrap();
    check_same(&loaded.store.view(), &store.view());
}

#[test]
fn new_store_imports_as_empty() {
    let import = DbImport::read(&file(&bytes_of(&Store::new().checkpoint(conf()))), path());
    let import = import.unwrap();
    assert!(import.is_empty());
    assert_eq!((import.index(), import.term()), (0, None));
}

/// The expected rows are those that etcd 3.7 stores after the same entries.
#[test]
fn exported_rows_match_etcd() {
    let text = |bytes: &[u8]| bytes.escape_ascii().to_string();
    let short = |value: &[u8]| text(&value[..value.len().min(90)]);
    let rows = full_rows();
    let shown: Vec<String> = rows
        .iter()
        .map(|((bucket, key), value)| format!("{bucket} {} = {}", text(key), short(value)))
        .filter(|row| !row.contains("xxx"))
        .collect();
    let expected = [
        r"alarm \x08\x01\x10\t = ",
        r"auth authRevision = \x00\x00\x00\x00\x00\x00\x00\x01",
        r"cluster clusterVersion = 3.7.0",
        r#"cluster downgrade = {\"target-version\":\"3.7.0\",\"enabled\":true}"#,
        concat!(
            r"key \x00\x00\x00\x00\x00\x00\x00\x03_\x00\x00\x00\x00\x00\x00\x00\x00 = ",
            r"\n\x01a\x10\x02\x18\x03 \x02*\x0120\x07",
        ),
        concat!(
            r"key \x00\x00\x00\x00\x00\x00\x00\x05_\x00\x00\x00\x00\x00\x00\x00\x00 = ",
            r"\n\x01a\x10\x02\x18\x05 \x03*\x0130\xf9\xff\xff\xff\xff\xff\xff\xff\xff\x01",
        ),
        r"lease \x00\x00\x00\x00\x00\x00\x00\x07 = \x08\x07\x10<",
        concat!(
            r"lease \xff\xff\xff\xff\xff\xff\xff\xf9 = ",
            r"\x08\xf9\xff\xff\xff\xff\xff\xff\xff\xff\x01\x10<",
        ),
        r#"members 1 = {\"id\":1,\"peerURLs\":[\"http://h1:1\"],\"name\":\"one\"}"#,
        r"members_removed 2 = removed",
        r#"meta confState = {\"voters\":[1,3],\"learners\":[4],\"auto_leave\":false}"#,
        r"meta consistent_index = \x00\x00\x00\x00\x00\x00\x00\r",
        concat!(
            r"meta finishedCompactRev = ",
            r"\x00\x00\x00\x00\x00\x00\x00\x03_\x00\x00\x00\x00\x00\x00\x00\x00",
        ),
        concat!(
            r"meta scheduledCompactRev = ",
            r"\x00\x00\x00\x00\x00\x00\x00\x03_\x00\x00\x00\x00\x00\x00\x00\x00",
        ),
        r"meta storageVersion = 3.7.0",
        r"meta term = \x00\x00\x00\x00\x00\x00\x00\x02",
    ];
    assert_eq!(shown, expected);
}

/// The export reads a fixed view while the store keeps applying entries.
#[test]
fn export_is_isolated_from_concurrent_writes() {
    let mut store = full_store();
    let before = store.view();
    let mut export = store.checkpoint(conf()).export().unwrap();
    let mut bytes = export.next().unwrap().unwrap().to_vec();
    for n in 0..50 {
        let key = Bytes::from(format!("k{n}"));
        let put = Some(PutRequest { key, ..PutRequest::default() });
        apply(&mut store, &InternalRaftRequest { put, ..Default::default() });
    }
    let compaction = Some(CompactionRequest { revision: 40, physical: false });
    apply(&mut store, &InternalRaftRequest { compaction, ..Default::default() });
    while store.collect(100) {}
    bytes.extend(export.flat_map(Result::unwrap));
    let loaded = DbImport::read(&file(&bytes), path()).unwrap().into_loaded(2);
    check_same(&loaded.store.view(), &before);
}

fn apply(store: &mut Store, request: &InternalRaftRequest) {
    let entry = Bytes::from(request.encode_to_vec());
    store.apply(store.applied().index + 1, 2, EntryData::Normal(&entry)).unwrap();
}

fn revision_row(main: i64) -> Vec<u8> {
    let mut row = main.to_be_bytes().to_vec();
    row.extend([b'_', 0, 0, 0, 0, 0, 0, 0, 0]);
    row
}

/// etcd records both the start and the completion of a compaction. An interrupted compaction is
/// already visible to clients, so the import must finish it, as etcd does at startup.
#[test]
fn interrupted_compaction_is_finished() {
    let mut store = full_store();
    let mut rows = rows_of(&bytes_of(&store.checkpoint(conf())));
    rows.insert(row("meta", "scheduledCompactRev"), revision_row(5));
    let compaction = Some(CompactionRequest { revision: 5, physical: false });
    apply(&mut store, &InternalRaftRequest { compaction, ..Default::default() });
    let view = import(&rows).unwrap().into_loaded(2).store.view();
    assert_eq!(view.hash_kv(0), store.view().hash_kv(0));
    assert_eq!(view.compact_revision(), 5);
}

/// In etcd before 3.5.16, compacting a tombstone at the latest revision lost that revision, and the
/// next write reused it.
#[test]
fn revision_is_at_least_the_compact_revision() {
    let mut rows = full_rows();
    rows.insert(row("meta", "finishedCompactRev"), revision_row(9));
    let view = import(&rows).unwrap().into_loaded(2).store.view();
    assert_eq!((view.revision(), view.compact_revision()), (9, 9));
}

fn assert_rejected(bucket: &str, key: &[u8], value: &[u8], expected: &str) {
    let mut rows = full_rows();
    rows.insert(row(bucket, key), value.to_vec());
    let Err(error) = import(&rows) else { panic!("{bucket} {key:?} was accepted") };
    assert!(error.to_string().contains(expected), "{error}");
}

#[test]
fn unsupported_content_is_rejected() {
    assert_rejected("meta", b"storageVersion", b"3.8.0", "its storage version is 3.8.0");
    assert_rejected("authUsers", b"u", &[0xff], "not a message");
    assert_rejected("authUsers", b"\xff", &[10, 1, 0xff], "a name is duplicated or not UTF-8");
    assert_rejected("auth", b"authRevision", &[1], "not a number");
}

/// etcd's user and role rows are unchanged after an import and an export.
#[test]
fn users_and_roles_round_trip() {
    let mut rows = full_rows();
    let user = b"\n\x04root\x12\x03abc\x1a\x04root\"\0".to_vec();
    let role = b"\n\x01r\x12\x08\x08\x02\x12\x01k\x1a\x01l".to_vec();
    rows.insert(row("auth", "authEnabled"), vec![1]);
    rows.insert(row("auth", "authRevision"), 9_u64.to_be_bytes().to_vec());
    rows.insert(row("authUsers", "root"), user);
    rows.insert(row("authRoles", "r"), role);
    let store = import(&rows).unwrap().into_loaded(2).store;
    assert!(store.auth().is_enabled());
    assert_eq!(store.auth().revision(), 9);
    assert_eq!(store.auth().password("root"), Some(Password::Hash("abc".into())));
    let again = DbExport::new(store.view(), &conf()).unwrap();
    let again: Vec<Bytes> = again.map(Result::unwrap).collect();
    assert_eq!(rows_of(&again.concat()), rows);
    let again = import(&rows_of(&again.concat())).unwrap().into_loaded(2).store;
    assert_eq!(again.auth(), store.auth());
}

/// A database whose cluster version is newer than its storage version must be rejected. Otherwise a
/// later export would carry a storage version that no member can import.
#[test]
fn newer_cluster_version_is_rejected() {
    assert_rejected("cluster", b"clusterVersion", b"3.8.0", "its cluster version is 3.8.0");
    assert_rejected("cluster", b"clusterVersion", b"4.6.0", "its cluster version is 4.6.0");
}

#[test]
fn malformed_rows_are_rejected() {
    assert_rejected("key", b"x", b"", "bucket \"key\": not a revision");
    assert_rejected("key", &revision_row(-1), b"", "not a revision");
    assert_rejected("key", &revision_row(i64::MAX), b"", "not a revision");
    for record in [
        &b"\x0a\x01a\x10\x07\x18\x08\x20\x01"[..],
        b"\x0a\x01a\x10\x08\x18\x07\x20\x01",
        b"\x0a\x01a\x18\x07\x20\x01",
        b"\x0a\x01a\x10\x07\x18\x07",
    ] {
        assert_rejected("key", &revision_row(7), record, "does not match its revision");
    }
    assert_rejected("key", &revision_row(7), b"\x18\x07\x0a\x01a", "not canonical");
    let mut twice = revision_row(5);
    twice.push(b't');
    assert_rejected("key", &twice, b"\x0a\x01a", "out of order");
    assert_rejected("lease", &[0; 8], b"\x08\x01", "the lease ID is zero or differs from its key");
    assert_rejected("lease", &[0, 0, 0, 0, 0, 0, 0, 1], b"\xff", "not a lease");
    assert_rejected("members", b"zz", b"{}", "not an ID");
    assert_rejected("members", b"5", b"{", "not a member");
    assert_rejected("members", b"5", br#"{"id":6}"#, "the member ID differs from its key");
    assert_rejected("cluster", b"clusterVersion", b"3", "not a version");
    assert_rejected("cluster", b"downgrade", b"x", "a downgrade");
    assert_rejected("meta", b"consistent_index", b"1", "not a number");
    assert_rejected("meta", b"confState", b"{", "confState is not");
    assert_rejected("meta", b"confState", br#"{"voters_outgoing":[1]}"#, "joint");
    assert_rejected("meta", b"finishedCompactRev", b"1", "not a revision");
    assert_rejected("alarm", b"\xff", b"", "not an alarm");
}

const V2_STORE: &str = r#"{"Root":{"Path":"/","CreatedIndex":0,"ModifiedIndex":0,"Value":"",
"ExpireTime":"0001-01-01T00:00:00Z","Children":{"0":{"Path":"/0","Children":{
"members":{"Path":"/0/members","Children":{"6591da63e38e4ef6":{
"Path":"/0/members/6591da63e38e4ef6","Children":{
"attributes":{"Path":"/0/members/6591da63e38e4ef6/attributes",
"Value":"{\"name\":\"default\",\"clientURLs\":[\"http://127.0.0.9:2379\"]}"},
"raftAttributes":{"Path":"/0/members/6591da63e38e4ef6/raftAttributes",
"Value":"{\"peerURLs\":[\"http://127.0.0.9:2380\"]}","Children":null}}},
"a":{"Path":"/0/members/a","Children":{"raftAttributes":{"Path":"/0/members/a/raftAttributes",
"Value":"{\"peerURLs\":[\"http://b\"],\"isLearner\":true}"}}}}},
"removed_members":{"Path":"/0/removed_members","Children":{
"7":{"Path":"/0/removed_members/7","Value":"removed"}}},
"version":{"Path":"/0/version","Value":"3.4.0","Children":null}}},
"1":{"Path":"/1","Value":"","Children":{}}}},
"WatcherHub":{"EventHistory":null},"CurrentIndex":5,"Stats":{},"CurrentVersion":2}"#;

fn snap_file(json: &[u8]) -> Vec<u8> {
    let conf_state = Some(raftpb::ConfState { voters: vec![1], ..Default::default() });
    let metadata = Some(raftpb::SnapshotMetadata { conf_state, index: 5, term: 2 });
    let snapshot = raftpb::Snapshot { data: Bytes::copy_from_slice(json), metadata };
    let data = Bytes::from(snapshot.encode_to_vec());
    snappb::Snapshot { crc: crc32c::crc32c(&data), data }.encode_to_vec()
}

#[test]
fn snap_file_round_trips() {
    let file = full_store().checkpoint(conf()).snap_file();
    let file = SnapFile { index: 9, term: 3, ..file };
    assert_eq!(SnapFile::read(&file.encode()), Ok(file.clone()));
    assert_eq!(SnapFile::name(9, 3), "0000000000000003-0000000000000009.snap");
    let mut corrupt = file.encode();
    corrupt[100] ^= 1;
    assert_eq!(SnapFile::read(&corrupt), Err("its checksum is wrong".to_owned()));
    assert!(SnapFile::read(b"").is_err() && SnapFile::read(b"\xff").is_err());
}

/// etcd 3.5 loads an empty event history ring, but then crashes on the next change.
#[test]
fn event_history_ring_has_all_slots() {
    let json = full_store().checkpoint(conf()).snap_file().v2_store;
    let store: serde_json::Value = serde_json::from_slice(&json).unwrap();
    let queue = &store["WatcherHub"]["EventHistory"]["Queue"];
    assert_eq!(queue["Events"].as_array().unwrap().len(), 1000);
    assert_eq!(queue["Capacity"], 1000);
}

fn receive(
    bytes: &[u8],
    announced: &AnnouncedSnapshot,
) -> Result<(MemFs, LoadedStore), ReceiveError> {
    let (fs, dir) = (MemFs::new(), Path::new("store"));
    fs.create_dir_all(dir).unwrap();
    let mut received = ReceivedDatabase::begin(Arc::new(fs.clone()), dir)?;
    bytes.chunks(1000).try_for_each(|chunk| received.push(chunk))?;
    let outcome = received.finish(announced);
    let names = fs.list(dir).unwrap();
    // On success, only the checkpoint and its single segment remain.
    assert_eq!(names.len(), 2 * usize::from(outcome.is_ok()), "unexpected files: {names:?}");
    outcome.map(|loaded| (fs, loaded))
}

#[test]
fn received_database_survives_the_deletion_of_its_temporary_file() {
    let (fs, dir) = (MemFs::new(), Path::new("store"));
    fs.create_dir_all(dir).unwrap();
    let mut store = full_store();
    let mut received = ReceivedDatabase::begin(Arc::new(fs.clone()), dir).unwrap();
    received.push(&bytes_of(&store.checkpoint(conf()))).unwrap();
    fs.remove(&dir.join("database-received.tmp")).unwrap();

    let AppliedEntry { index, term } = store.applied();
    let announced = AnnouncedSnapshot { index, term, conf: conf(), ..AnnouncedSnapshot::default() };
    check_same(&received.finish(&announced).unwrap().store.view(), &store.view());
}

/// Raft asserts that a snapshot matches its metadata, so a mismatch must be rejected earlier.
/// Otherwise a peer could crash this member.
#[test]
fn received_database_must_match_its_metadata() {
    let mut store = full_store();
    let bytes = bytes_of(&store.checkpoint(conf()));
    let AppliedEntry { index, term } = store.applied();
    let announced =
        AnnouncedSnapshot { index, term, conf: conf(), v2_store: Bytes::new(), local_v2: None };
    let (fs, received) = receive(&bytes, &announced).unwrap();
    let dir = Path::new("store");
    assert!(Checkpoint::load_newest(&fs, dir).unwrap().is_none(), "not a checkpoint until adopted");
    ReceivedId { index, term }.adopt(&fs, dir).unwrap();
    let newest = Checkpoint::load_newest(&fs, Path::new("store")).unwrap().unwrap();
    for loaded in [received, newest] {
        assert_eq!((loaded.index, loaded.term, loaded.conf), (index, term, conf()));
        check_same(&loaded.store.view(), &store.view());
    }
    for other in [
        AnnouncedSnapshot { index: index + 1, ..announced.clone() },
        AnnouncedSnapshot { term: term + 1, ..announced.clone() },
    ] {
        let Err(error) = receive(&bytes, &other) else { panic!("{other:?} was accepted") };
        assert_matches!(error, ReceiveError::MetadataMismatch { .. }, "{error}");
    }
    let Err(error) = receive(&bytes[..bytes.len() - 1], &announced) else { panic!("was accepted") };
    assert!(error.to_string().contains("is truncated"), "{error}");
}

/// etcd 3.4 never updates `term` and `confState`. If it runs on a directory exported by quoin, its
/// snapshots still carry the term of the export, and must be accepted anyway.
#[test]
fn stale_term_and_conf_rows_from_etcd_3_4_are_ignored() {
    let mut store = full_store();
    store.lower_version("3.4.0".parse().unwrap());
    let AppliedEntry { index, term } = store.applied();
    let mut rows = rows_of(&bytes_of(&store.checkpoint(conf())));
    let [term_row, conf_row] = ["term", "confState"].map(|key| row("meta", key));
    assert!(!rows.contains_key(&term_row) && !rows.contains_key(&conf_row));
    rows.insert(conf_row.clone(), full_rows()[&conf_row].clone());
    rows.insert(term_row, (term - 1).to_be_bytes().to_vec());
    let bytes = encode(&rows);
    let import = DbImport::read(&file(&bytes), path()).unwrap();
    assert_eq!((import.term(), import.conf()), (None, None));
    let announced =
        AnnouncedSnapshot { index, term, conf: conf(), v2_store: Bytes::new(), local_v2: None };
    let (_, loaded) = receive(&bytes, &announced).unwrap();
    assert_eq!((loaded.index, loaded.term), (index, term));
    check_same(&loaded.store.view(), &store.view());
}

/// Before 3.6 the database's member rows may be wrong, so the v2 store in the message takes
/// priority.
#[test]
fn members_from_an_old_leader_come_from_the_message() {
    let mut rows = full_rows();
    rows.remove(&row("meta", "storageVersion"));
    let bytes = encode(&rows);
    let AppliedEntry { index, term } = full_store().applied();
    let v2_store = Bytes::from(V2_STORE);
    let announced = AnnouncedSnapshot { index, term, conf: conf(), v2_store, local_v2: None };
    let (_, loaded) = receive(&bytes, &announced).unwrap();
    let members = loaded.store.membership().conf();
    assert_eq!((members.voters, members.learners), (vec![0x6591_da63_e38e_4ef6], vec![10]));
    let corrupt = AnnouncedSnapshot { v2_store: Bytes::from_static(b"{"), ..announced };
    let Err(error) = receive(&bytes, &corrupt) else { panic!("was accepted") };
    assert_matches!(error, ReceiveError::Members(_), "{error}");
}

/// The leader's v2 store omits a member's name until that member publishes its attributes. A
/// follower restored from a snapshot must still learn the name, which other members have from the
/// log.
#[test]
fn unpublished_members_keep_their_names() {
    let mut store = Store::new();
    let peer_urls = vec!["http://c".to_owned()];
    let member = Member { id: 8, peer_urls, name: "silent".to_owned(), ..Member::default() };
    let context = Bytes::from(member.to_json(Some(false)));
    let add = ConfChange { node_id: 8, context, ..ConfChange::default() };
    let add = Bytes::from(add.encode_to_vec());
    store.apply(1, 1, EntryData::ConfChange(&add)).unwrap();
    let put = Some(PutRequest { key: Bytes::from_static(b"a"), ..PutRequest::default() });
    let put = Bytes::from(InternalRaftRequest { put, ..Default::default() }.encode_to_vec());
    store.apply(2, 1, EntryData::Normal(&put)).unwrap();
    let conf = StoredConfState { voters: vec![8], learners: Vec::new() };
    let checkpoint = store.checkpoint(conf.clone());
    let v2_store = checkpoint.snap_file().v2_store;
    assert!(!v2_store.is_empty());
    let announced = AnnouncedSnapshot { index: 2, term: 1, conf, v2_store, local_v2: None };
    let (_, loaded) = receive(&bytes_of(&checkpoint), &announced).unwrap();
    assert_eq!(loaded.store.membership(), store.membership());
}

#[test]
fn members_come_from_the_v2_store_and_the_log() {
    let file = snap_file(V2_STORE.as_bytes());
    let base = SnapFile::read(&file).unwrap();
    assert_eq!((base.index, base.term, base.conf.voters.as_slice()), (5, 2, &[1][..]));
    let mut replay = ClusterReplay::new(&base).unwrap();
    let member = Member { id: 8, peer_urls: vec!["http://c".to_owned()], ..Member::default() };
    let context = Bytes::from(member.to_json(Some(false)));
    let add = ConfChange { node_id: 8, context, ..ConfChange::default() };
    let add = Bytes::from(add.encode_to_vec());
    let request = quoin_api::etcdserverpb::Request {
        method: "PUT".to_owned(),
        path: Bytes::from_static(b"/0/version"),
        val: Bytes::from_static(b"3.5.0"),
        ..Default::default()
    };
    let version = Bytes::from(request.encode_to_vec());
    let put = Some(PutRequest { key: Bytes::from_static(b"a"), ..PutRequest::default() });
    let put = InternalRaftRequest { put, ..Default::default() };
    let put = Bytes::from(put.encode_to_vec());
    let auth = Bytes::from_static(b"\xc2\x3e\x00");
    replay.apply(6, EntryData::ConfChange(&add)).unwrap();
    for (index, entry) in [(7, &version), (8, &put), (9, &auth), (10, &Bytes::new())] {
        replay.apply(index, EntryData::Normal(entry)).unwrap();
    }
    let cluster = replay.finish();
    let membership = cluster.membership();
    let conf = membership.conf();
    assert_eq!(conf.voters, [8, 0x6591_da63_e38e_4ef6]);
    assert_eq!(conf.learners, [10]);
    assert!(membership.is_removed(7));
    let first = membership.member(0x6591_da63_e38e_4ef6).unwrap();
    assert_eq!((first.name.as_str(), first.client_urls.len()), ("default", 1));
    assert_eq!(membership.version().unwrap().to_string(), "3.5.0");
}

/// v2 keys exist only in the `.snap` file and the log after it, and an import must preserve them.
#[test]
fn replay_preserves_v2_keys() {
    let read =
        |json: &str| ClusterReplay::new(&SnapFile::read(&snap_file(json.as_bytes())).unwrap());
    let refused = |json: &str| read(json).unwrap_err();
    let with_keys = V2_STORE.replace(
        r#""1":{"Path":"/1","Value":"","Children":{}}"#,
        r#""1":{"Path":"/1","Value":"","Children":{"old":{"Path":"/1/old","Value":"bar"}}}"#,
    );
    assert!(!refused("{").is_empty());
    assert!(refused(&V2_STORE.replace("3.4.0", "x")).contains("cluster version \"x\""));
    assert!(
        refused(&V2_STORE.replace("members/a", "members/z").replace("\"a\":{", "\"z\":{"))
            .contains("member \"z\"")
    );
    assert!(!read(V2_STORE).unwrap().is_v2_used());
    let mut replay = read(&with_keys).unwrap();
    assert!(replay.is_v2_used());
    let request = quoin_api::etcdserverpb::Request {
        method: "PUT".to_owned(),
        path: Bytes::from_static(b"/1/foo"),
        ..Default::default()
    };
    let entry = Bytes::from(request.encode_to_vec());
    replay.apply(6, EntryData::Normal(&entry)).unwrap();
    let view = replay.finish().v2().view();
    let keys: Vec<Bytes> =
        view.get(b"/1", true).unwrap().descendants.into_iter().map(|node| node.key).collect();
    assert_eq!(keys, ["/1/foo", "/1/old"]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    /// A corrupt file is either rejected or yields a store that can still apply entries.
    #[test]
    fn corrupt_files_are_rejected_or_usable(
        flips in vec((any::<Index>(), any::<Index>(), any::<u8>()), 1..5),
    ) {
        let mut bytes = bytes_of(&full_store().checkpoint(conf()));
        for (page, at, byte) in flips {
            // Skip the meta pages and target the start of a page, which holds data.
            let page = 2 + page.index(bytes.len() / 4096 - 2);
            bytes[page * 4096 + at.index(300)] = byte;
        }
        if let Ok(import) = DbImport::read(&file(&bytes), path()) {
            let mut store = import.into_loaded(2).store;
            let put = Some(PutRequest { key: Bytes::from_static(b"a"), ..Default::default() });
            apply(&mut store, &InternalRaftRequest { put, ..Default::default() });
            store.view().hash_kv(0).unwrap();
        }
    }
}
