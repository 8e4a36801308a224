mod cache;
mod corrupt;
mod differential;
mod golden;
mod key_files;
pub(crate) mod logged;
mod packed;
mod segments;

use std::assert_matches;
use std::path::Path;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use quoin_api::etcdserverpb::{
    AlarmRequest, CompactionRequest, DeleteRangeRequest, InternalRaftRequest, LeaseGrantRequest,
    PutRequest, RangeRequest, Request as V2Request,
};
use quoin_api::membershippb::{ClusterVersionSetRequest, DowngradeInfoSetRequest};
use quoin_api::raftpb::ConfChange;
use quoin_vfs::{CrashMode, FaultFs, FileSystem, MemFs, OpKind, OpenMode};

use super::blocks::{block, trailer_block};
use super::encode::HeadBlocks;
use super::format::{BLOCK_BYTES, BLOCK_HEAD_BYTES, DELETE, END, PUT, put_bytes};
use crate::revision::Revision;
use crate::{
    AppliedEntry, Checkpoint, CheckpointError, CheckpointId, EntryData, LoadedStore, Member,
    ReceivedId, Store, StoredConfState, View, WriteOptions,
};

const DIR: &str = "/store";

fn new_fs() -> MemFs {
    let fs = MemFs::new();
    fs.create_dir_all(Path::new(DIR)).unwrap();
    fs.sync_dir(Path::new("/")).unwrap();
    fs
}

fn apply(store: &mut Store, request: &InternalRaftRequest) {
    let entry = Bytes::from(request.encode_to_vec());
    store.apply(store.applied().index + 1, 2, EntryData::Normal(&entry)).unwrap();
}

fn put(store: &mut Store, key: &str, value: &[u8], lease: i64) {
    let (key, value) = (Bytes::from(key.to_owned()), Bytes::copy_from_slice(value));
    let put = Some(PutRequest { key, value, lease, ..PutRequest::default() });
    apply(store, &InternalRaftRequest { put, ..Default::default() });
}

/// Returns a store with members, versions, an alarm, leases, keys and a compaction.
pub(crate) fn full_store() -> Store {
    let mut store = Store::new();
    for id in [1_u64, 2] {
        let name = if id == 1 { "one" } else { "" };
        let peer_urls = vec![format!("http://h{id}:1")];
        let member = Member { id, peer_urls, name: name.to_owned(), ..Member::default() };
        let context = Bytes::from(member.to_json(Some(false)));
        let change = ConfChange { id: 0, r#type: 0, node_id: id, context };
        let entry = Bytes::from(change.encode_to_vec());
        store.apply(id, 1, EntryData::ConfChange(&entry)).unwrap();
    }
    let remove = ConfChange { r#type: 1, node_id: 2, ..ConfChange::default() };
    let entry = Bytes::from(remove.encode_to_vec());
    store.apply(3, 1, EntryData::ConfChange(&entry)).unwrap();
    let ver = || "3.7.0".to_owned();
    let downgrade_info_set = Some(DowngradeInfoSetRequest { enabled: true, ver: ver() });
    apply(&mut store, &InternalRaftRequest { downgrade_info_set, ..Default::default() });
    let cluster_version_set = Some(ClusterVersionSetRequest { ver: ver() });
    apply(&mut store, &InternalRaftRequest { cluster_version_set, ..Default::default() });
    let alarm = Some(AlarmRequest { action: 1, member_id: 1, alarm: 9 });
    apply(&mut store, &InternalRaftRequest { alarm, ..Default::default() });
    for id in [-7, 7] {
        let lease_grant = Some(LeaseGrantRequest { id, ttl: 60 });
        apply(&mut store, &InternalRaftRequest { lease_grant, ..Default::default() });
    }
    put(&mut store, "a", b"1", 7);
    put(&mut store, "a", b"2", 7);
    put(&mut store, "long", &[b'x'; 3 * BLOCK_BYTES], 0);
    put(&mut store, "a", b"3", -7);
    let compaction = Some(CompactionRequest { revision: 3, physical: false });
    apply(&mut store, &InternalRaftRequest { compaction, ..Default::default() });
    store
}

fn conf() -> StoredConfState {
    StoredConfState { voters: vec![1, 3], learners: vec![4] }
}

pub(crate) fn check_same(found: &View, expected: &View) {
    assert_eq!(found.applied(), expected.applied());
    assert_eq!(found.revision(), expected.revision());
    assert_eq!(found.compact_revision(), expected.compact_revision());
    assert_eq!(found.hash_kv(0), expected.hash_kv(0));
    assert_eq!(found.state_point().state, expected.state_point().state);
    assert_eq!(found.membership(), expected.membership());
    assert_eq!(found.alarms, expected.alarms);
    let leases = |view: &View| -> Vec<_> {
        let leases = view.leases();
        leases.map(|l| (l.id, l.ttl_s, l.remaining_ttl_s, l.keys().collect::<Vec<_>>())).collect()
    };
    assert_eq!(leases(found), leases(expected));
    let events = |view: &View| -> Vec<_> {
        view.events_from(view.compact_revision() + 1).unwrap().map(Result::unwrap).collect()
    };
    assert_eq!(events(found), events(expected));
    let all = Bytes::from_static(&[0]);
    let all = RangeRequest { key: all.clone(), range_end: all, ..RangeRequest::default() };
    assert_eq!(found.range(&all), expected.range(&all));
}

fn check_loaded(loaded: &LoadedStore, expected: &Store) {
    assert_eq!(AppliedEntry { index: loaded.index, term: loaded.term }, expected.applied());
    assert_eq!(loaded.conf, conf());
    check_same(&loaded.store.view(), &expected.view());
    let v2 = |store: &Store| store.view().v2().to_json();
    assert_eq!(v2(&loaded.store), v2(expected));
}

fn apply_v2(store: &mut Store, method: &str, path: &str, request: V2Request) {
    let (method, path) = (method.to_owned(), Bytes::from(path.to_owned()));
    let entry = Bytes::from(V2Request { method, path, ..request }.encode_to_vec());
    store.apply(store.applied().index + 1, 2, EntryData::Normal(&entry)).unwrap();
}

/// Covers directories, binary values, TTLs and an event history that has wrapped, in a v2 store
/// larger than one block.
#[test]
fn v2_store_round_trips() {
    let mut store = full_store();
    let value = |val: &'static [u8]| V2Request { val: val.into(), ..V2Request::default() };
    for number in 0..1100 {
        let large = V2Request { val: vec![b'x'; 200].into(), ..V2Request::default() };
        apply_v2(&mut store, "PUT", &format!("/1/many/{}", number % 500), large);
    }
    apply_v2(&mut store, "PUT", "/1/d/\u{1}bytes", value(b"\xff\x00"));
    apply_v2(&mut store, "PUT", "/1/empty", value(b""));
    let expiration = 2_000_000_000_000_000_000;
    apply_v2(&mut store, "PUT", "/1/ends", V2Request { expiration, ..value(b"1") });
    apply_v2(&mut store, "PUT", "/1/dir", V2Request { dir: true, expiration, ..value(b"") });
    apply_v2(&mut store, "POST", "/1/dir", value(b"&"));
    apply_v2(&mut store, "DELETE", "/1/none", value(b""));
    let refresh = Some(true);
    apply_v2(&mut store, "PUT", "/1/ends", V2Request { expiration, refresh, ..value(b"") });
    for whole in [false, true] {
        let fs = new_fs();
        if whole {
            let bytes = whole_state(&store.checkpoint(conf()));
            let id = CheckpointId { index: store.applied().index };
            replace(&fs, &id.path(Path::new(DIR)), &bytes);
        } else {
            store.checkpoint(conf()).write(&fs, Path::new(DIR)).unwrap();
        }
        let mut loaded = load_newest(&fs).unwrap().unwrap();
        check_loaded(&loaded, &store);
        // The expiration order is rebuilt on load, so verify it too.
        apply_v2(&mut loaded.store, "SYNC", "", V2Request { time: expiration, ..value(b"") });
        let view = loaded.store.view();
        assert!(!view.v2().has_expiring() && view.v2().get(b"/1/ends", false).is_err());
    }
}

fn load_newest(fs: &dyn FileSystem) -> Result<Option<LoadedStore>, CheckpointError> {
    Checkpoint::load_newest(fs, Path::new(DIR))
}

/// A small segment size, so that the tests produce several segments.
const OPTIONS: WriteOptions = WriteOptions::new(150);

fn write(fs: &dyn FileSystem, store: &mut Store) -> Result<CheckpointId, CheckpointError> {
    let checkpoint = store.checkpoint(conf());
    let written = checkpoint.write_paced(fs, Path::new(DIR), &OPTIONS, &mut |_| ())?;
    let id = written.id;
    store.install_checkpoint(written);
    while store.continue_install(1) {}
    Ok(id)
}

fn compact(store: &mut Store, revision: i64) {
    let compaction = Some(CompactionRequest { revision, physical: false });
    apply(store, &InternalRaftRequest { compaction, ..Default::default() });
    while store.collect(100) {}
}

fn read(fs: &dyn FileSystem, path: &Path) -> Vec<u8> {
    let file = fs.open(path, OpenMode::Read).unwrap();
    let mut bytes = vec![0; usize::try_from(file.len().unwrap()).unwrap()];
    file.read_exact_at(&mut bytes, 0).unwrap();
    bytes
}

fn everything() -> RangeRequest {
    let all = Bytes::from_static(&[0]);
    RangeRequest { key: all.clone(), range_end: all, ..RangeRequest::default() }
}

fn replace(fs: &MemFs, path: &Path, bytes: &[u8]) {
    fs.create(path).unwrap().write_at(bytes, 0).unwrap();
}

/// Returns the store encoded as a whole-state checkpoint.
fn bytes_of(store: &mut Store) -> Vec<u8> {
    whole_state(&store.checkpoint(conf()))
}

/// Encodes a whole state with its records, which members only read.
pub(crate) fn whole_state(checkpoint: &Checkpoint) -> Vec<u8> {
    let mut head: Vec<Bytes> = HeadBlocks::new(checkpoint.clone()).collect();
    head.pop().expect("the trailer");
    let mut content: BytesMut = head.iter().flat_map(|block| &block[BLOCK_HEAD_BYTES..]).collect();
    content.truncate(content.len() - 1);

    let view = checkpoint.view();
    let records = view.history.iter_from(Revision::first_of(0)).map(Result::unwrap);
    for record in records.filter(|record| view.is_kept(record)) {
        content.put_u8(if record.tombstone { DELETE } else { PUT });
        content.put_i64_le(record.revision.main);
        content.put_u32_le(record.revision.sub);
        put_bytes(&mut content, &record.bytes);
    }
    content.put_u8(END);

    let mut file = Vec::new();
    for payload in content.chunks(BLOCK_BYTES) {
        file.extend(block(file.len() as u64, payload));
    }
    file.extend(trailer_block(file.len() as u64));
    file
}

#[test]
fn checkpoint_round_trips() {
    for mut store in [Store::new(), full_store()] {
        let fs = new_fs();
        assert!(load_newest(&fs).unwrap().is_none());
        let id = write(&fs, &mut store).unwrap();
        assert_eq!(id.index, store.applied().index);
        check_loaded(&load_newest(&fs).unwrap().unwrap(), &store);
    }
}

/// The store applies more entries between capturing the checkpoint and writing it.
#[test]
fn checkpoint_contains_the_state_at_capture_time() {
    let fs = new_fs();
    let mut store = full_store();
    let checkpoint = store.checkpoint(conf());
    for n in 0..3000 {
        put(&mut store, &format!("later{}", n % 7), b"v", 0);
    }
    let compaction = Some(CompactionRequest { revision: 2000, physical: false });
    apply(&mut store, &InternalRaftRequest { compaction, ..Default::default() });
    while store.collect(100) {}
    checkpoint.write(&fs, Path::new(DIR)).unwrap();
    check_loaded(&load_newest(&fs).unwrap().unwrap(), &full_store());
}

/// The encoding of an unused v2 store, which contains only its initial directories.
const EMPTY_V2_STORE: &str = concat!(
    "0000000000000000",                         // index
    "0000000000000000000000000000000000000000", // counters
    "0000000000000000000000000000000000000000",
    "0000000000000000000000000000000000000000",
    "0000000000000000000000000000000000000000",
    "0000000000000000000000000000000000000000",
    "0000000000000000000000000000000000000000",
    "00000000", // events
    "01",       // node: path, no value, no expiration, indexes
    "010000002f",
    "0000",
    "00000000000000000000000000000000",
    "01",
    "020000002f30",
    "0000",
    "00000000000000000000000000000000",
    "01",
    "020000002f31",
    "0000",
    "00000000000000000000000000000000",
    "00",
);

/// The encoding of the initial auth state: disabled, revision 1, no users and no roles.
const NO_USERS: &str = "0001000000000000000000000000000000";

/// A member must start from a checkpoint in format version 1, which has no v2 store.
#[test]
fn format_without_v2_store_is_readable() {
    let content = [
        "51554f494e434b50",
        "01000000", // version
        "0200000000000000",
        "0200000000000000",
        "01000000",
        "0100000000000000",
        "00000000",
        "0200000000000000",
        "ffffffffffffffff",
        "01000000", // a member
        "0100000000000000",
        "00",
        "00000000",
        "01000000",
        "0400000075726c31",
        "00000000",
        "00000000", // removed
        "00",
        "00",
        "00000000",
        "00", // no lease
        "01", // a put
        "0200000000000000",
        "00000000",
        "0e000000",
        "0a016b1002180220012a01763005",
        "00",
    ]
    .concat();
    let loaded = load_content(&content);
    assert_eq!(loaded.store.view().revision(), 2);
    // The v2 store's member entries are derived from the membership.
    let view = loaded.store.view();
    let shown = view.v2().get(b"/0/members/1/raftAttributes", false).unwrap();
    assert_eq!(shown.node.value.as_deref(), Some(&br#"{"peerURLs":["url1"]}"#[..]));
}

fn unhex(text: &str) -> Vec<u8> {
    let byte = |at: usize| u8::from_str_radix(&text[at..at + 2], 16).unwrap();
    (0..text.len()).step_by(2).map(byte).collect()
}

/// Loads a checkpoint whose content is the hexadecimal string `content`.
fn load_content(content: &str) -> LoadedStore {
    let first = block(0, &unhex(content));
    let fs = new_fs();
    let path = CheckpointId { index: 2 }.path(Path::new(DIR));
    replace(&fs, &path, &[first.clone(), trailer_block(first.len() as u64)].concat());
    load_newest(&fs).unwrap().unwrap()
}

/// Pins the on-disk format: any change to these bytes requires a new format version.
#[test]
fn golden_bytes_of_a_whole_state() {
    let mut store = Store::new();
    let lease_grant = Some(LeaseGrantRequest { id: 5, ttl: 60 });
    apply(&mut store, &InternalRaftRequest { lease_grant, ..Default::default() });
    put(&mut store, "k", b"v", 5);
    let conf = StoredConfState { voters: vec![1], learners: vec![] };
    let text = |store: &mut Store| -> String {
        let bytes = whole_state(&store.checkpoint(conf.clone()));
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    };
    // The origin, the name, and no witness.
    let history = "01000000000000000000000001000000bc916e8abe2db79800";
    let content = [
        "51554f494e434b50", // QUOINCKP
        "0d000000",         // version
        "0200000000000000", // index
        "0200000000000000", // term
        "01000000",         // voters
        "0100000000000000",
        "00000000",         // learners
        "0200000000000000", // revision
        "ffffffffffffffff", // compacted
        "00000000",         // members
        "00000000",         // removed
        "00",               // cluster version
        "00",               // downgrade
        "00000000",         // deferred learners
        history,
        "00000000", // alarms
        NO_USERS,
        "01", // a lease
        "0500000000000000",
        "3c00000000000000",
        "0000000000000000",
        "00",
        EMPTY_V2_STORE,
        "01", // a put
        "0200000000000000",
        "00000000",
        "0e000000",
        "0a016b1002180220012a01763005",
        "00",
    ]
    .concat();
    let expected = format!("81010000e3153107{content}000000002fca553c9901000000000000");
    assert_eq!(text(&mut store), expected);

    // Version 7 lacks the history, version 5 also the deferred learners, and version 3 the users.
    let content = content.replacen("0d000000", "07000000", 1).replacen(history, "", 1);
    let never_compacted = "ffffffffffffffff";
    let fifth = content.replacen("07000000", "05000000", 1);
    let fifth = fifth.replacen(&format!("{never_compacted}00000000"), never_compacted, 1);
    let third = fifth.replacen("05000000", "03000000", 1).replacen(NO_USERS, "", 1);
    for older in [content, fifth, third] {
        assert_eq!(load_content(&older).store.view().hash_kv(0), store.view().hash_kv(0));
    }
}

#[test]
fn whole_state_round_trips() {
    let mut store = full_store();
    let bytes = bytes_of(&mut store);
    let fs = new_fs();
    replace(&fs, &store.checkpoint(conf()).id().path(Path::new(DIR)), &bytes);
    check_loaded(&load_newest(&fs).unwrap().unwrap(), &store);
}

/// Flips one bit in each byte in turn, and truncates the file at every length.
#[test]
fn whole_state_corruption_is_always_detected() {
    let mut store = full_store();
    put(&mut store, "long", b"", 0);
    let compaction = Some(CompactionRequest { revision: 6, physical: false });
    apply(&mut store, &InternalRaftRequest { compaction, ..Default::default() });
    let bytes = bytes_of(&mut store);
    assert!(bytes.len() < 3000);
    let fs = new_fs();
    let path = CheckpointId { index: 99 }.path(Path::new(DIR));
    let assert_corrupt = |bytes: &[u8], what: &str| {
        replace(&fs, &path, bytes);
        match load_newest(&fs) {
            Err(CheckpointError::Corrupt { path: found, .. }) => assert_eq!(found, path),
            Err(error) => panic!("{what}: {error}"),
            Ok(_) => panic!("{what} was not detected"),
        }
    };
    for at in 0..bytes.len() {
        let mut corrupt = bytes.clone();
        corrupt[at] ^= 1 << (at % 8);
        assert_corrupt(&corrupt, &format!("a bit flip at {at}"));
        assert_corrupt(&bytes[..at], &format!("truncation at {at}"));
    }
    assert_corrupt(&[&bytes[..], b"\0"].concat(), "an extra byte");
    replace(&fs, &path, &bytes);
    assert!(load_newest(&fs).unwrap().is_some());
}

/// Swaps two blocks that are each intact.
#[test]
fn swapped_blocks_are_detected() {
    let mut bytes = bytes_of(&mut full_store());
    let block = BLOCK_BYTES + 8;
    let (first, rest) = bytes.split_at_mut(2 * block);
    first[block..].swap_with_slice(&mut rest[..block]);
    let fs = new_fs();
    replace(&fs, &CheckpointId { index: 1 }.path(Path::new(DIR)), &bytes);
    assert_matches!(load_newest(&fs), Err(CheckpointError::Corrupt { .. }));
}

#[test]
fn newer_format_version_is_rejected() {
    let fs = new_fs();
    let mut content = b"QUOINCKP".to_vec();
    content.extend([15, 0, 0, 0]);
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&[0; 8]), &content);
    let block = [&[12, 0, 0, 0], &checksum.to_le_bytes()[..], &content].concat();
    replace(&fs, &CheckpointId { index: 1 }.path(Path::new(DIR)), &block);
    assert_matches!(load_newest(&fs), Err(CheckpointError::Version { version: 15, .. }));
}

/// A snapshot from the leader can be written while a checkpoint job runs. Without the directory
/// lock, both would take the same segment number and overwrite each other's records.
#[test]
fn concurrent_jobs_exclude_each_other() {
    let fs = new_fs();
    let mut store = full_store();
    let mut other = full_store();
    put(&mut other, "other", b"v", 0);
    let (checkpoint, other) = (store.checkpoint(conf()), other.checkpoint(conf()));
    let mut refused = 0;
    let written =
        checkpoint.write_paced(&fs, Path::new(DIR), &WriteOptions::default(), &mut |_| {
            refused += usize::from(other.write(&fs, Path::new(DIR)).is_err());
        });
    assert!(written.is_ok() && refused > 0);
    let loaded = load_newest(&fs).unwrap().unwrap();
    check_loaded(&loaded, &store);
    other.write(&fs, Path::new(DIR)).unwrap();
    assert_eq!(load_newest(&fs).unwrap().unwrap().index, other.id().index);
}

#[test]
fn checkpoint_survives_the_deletion_of_its_temporary_file() {
    let fs = new_fs();
    let mut store = full_store();
    let checkpoint = store.checkpoint(conf());
    let draft = super::files::unfinished(&checkpoint.id().path(Path::new(DIR)));

    let mut deleted = 0;
    let mut delete = |_| deleted += usize::from(fs.remove(&draft).is_ok());
    checkpoint.write_paced(&fs, Path::new(DIR), &OPTIONS, &mut delete).unwrap();
    assert_eq!(deleted, 1);
    check_loaded(&load_newest(&fs.crash(CrashMode::KeepSynced)).unwrap().unwrap(), &store);
}

/// A file in its place would keep the operator from moving the directory back.
#[test]
fn checkpoint_creates_no_file_in_place_of_a_missing_directory() {
    let fs = MemFs::new();
    write(&fs, &mut full_store()).unwrap_err();
    assert!(!fs.exists(Path::new(DIR)).unwrap());
}
