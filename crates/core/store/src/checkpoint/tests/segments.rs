//! Tests for index-form checkpoints and their segments.

use quoin_api::error::Error;
use quoin_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use quoin_api::etcdserverpb::request_op::Request as Operation;
use quoin_api::etcdserverpb::response_op::Response;
use quoin_api::etcdserverpb::{RequestOp, TxnRequest};

use super::*;
use crate::history::segment;
use crate::{EntryReply, ReadBudget};

fn names(fs: &dyn FileSystem) -> Vec<String> {
    fs.list(Path::new(DIR)).unwrap()
}

fn segments(fs: &dyn FileSystem) -> Vec<u64> {
    names(fs).iter().filter_map(|name| segment::parse(name)).collect()
}

#[test]
fn only_files_of_the_newest_checkpoint_remain() {
    let fs = new_fs();
    let mut store = full_store();
    for left_over in ["checkpoint-0000000000000001.tmp", "segment-0000000000000007"] {
        replace(&fs, &Path::new(DIR).join(left_over), b"left over");
    }
    replace(&fs, Path::new("/store/checkpoint-1"), b"not ours");
    for _ in 0..4 {
        let id = write(&fs, &mut store).unwrap();
        assert_eq!(Checkpoint::list(&fs, Path::new(DIR)).unwrap(), [id]);
        put(&mut store, "a", b"later", 0);
    }
    // Segment numbers are never reused, and every job wrote a segment for its new records.
    let numbers = segments(&fs);
    assert!(numbers.iter().all(|number| *number > 7) && numbers.len() >= 4, "{numbers:?}");
    assert_eq!(names(&fs).len(), numbers.len() + 2, "{:?}", names(&fs));
}

/// If a sync takes 450 ms, one per MiB would limit a checkpoint to less than the WAL accepts.
#[test]
fn checkpoint_syncs_rarely() {
    let fs = FaultFs::new(Arc::new(new_fs()));
    let mut store = Store::new();
    // Values of this size are not compressed.
    for n in 0..50_000 {
        put(&mut store, &n.to_string(), &[7; 350], 0);
    }

    fs.count_only(&[OpKind::Sync]);
    let mut written_bytes = 0;
    let count = &mut |bytes| written_bytes += bytes;
    let checkpoint = store.checkpoint(conf());
    checkpoint.write_paced(&fs, Path::new(DIR), &WriteOptions::default(), count).unwrap();

    assert!(written_bytes > 16 << 20, "{written_bytes}");
    assert_eq!(fs.count(), 4, "two steps, the end of the segment, and the index");
}

/// Reads from segments return the same results as reads from memory.
#[test]
fn evicted_records_are_read_from_segments() {
    let fs = new_fs();
    let mut store = full_store();
    for n in 0..3000 {
        put(&mut store, &format!("key{}", n % 701), format!("value {n}").as_bytes(), 0);
    }
    let hot = store.view();
    let bytes = bytes_of(&mut store);
    write(&fs, &mut store).unwrap();
    assert_eq!(store.unflushed_bytes(), 0);
    store.set_memory_budget(0);
    check_same(&store.view(), &hot);
    assert_eq!(bytes_of(&mut store), bytes, "the stream does not depend on where records are");
    check_same(&load_newest(&fs).unwrap().unwrap().store.view(), &hot);
    put(&mut store, "key1", b"one more", 0);
    assert!(store.unflushed_bytes() > 0);
}

/// After all keys are overwritten and compacted, the old segments are removed, but an earlier view
/// can still read them.
#[test]
fn mostly_dead_segments_are_removed() {
    let fs = new_fs();
    let mut store = full_store();
    let write = |store: &mut Store| {
        let options = WriteOptions::new(4096);
        let checkpoint = store.checkpoint(conf());
        let written = checkpoint.write_paced(&fs, Path::new(DIR), &options, &mut |_| ());
        store.install_checkpoint(written.unwrap());
        while store.continue_install(1) {}
    };
    put(&mut store, "long", b"", 0);
    let fill = |store: &mut Store, value: &[u8]| {
        for n in 0..500 {
            put(store, &format!("key{n}"), value, 0);
        }
    };
    fill(&mut store, b"the first value");
    let revision = store.view().revision();
    compact(&mut store, revision);
    write(&mut store);
    store.set_memory_budget(0);
    let (first, before) = (segments(&fs), store.view());
    let shown = before.range(&everything()).unwrap();
    fill(&mut store, b"the second one");
    // Also add 50 live records that are not overwrites.
    for n in (0..500).step_by(10) {
        put(&mut store, &format!("kept{n}"), b"", 0);
    }
    let revision = store.view().revision();
    compact(&mut store, revision);
    let (all, dead) = store.file_bytes();
    assert!(dead * 2 > all, "{dead} of {all} bytes are dead");
    write(&mut store);
    let (all, dead) = store.file_bytes();
    assert!(dead * 4 <= all, "{dead} of {all} bytes are dead");
    assert!(segments(&fs).iter().all(|number| !first.contains(number)));
    assert_eq!(before.range(&everything()).unwrap(), shown, "an unlinked file stays readable");
    check_same(&load_newest(&fs).unwrap().unwrap().store.view(), &store.view());
}

/// A chunk that lost less than a quarter of its records keeps their slots. Those slots must not
/// keep a rewritten segment open, or its disk space would not be freed until a restart.
#[test]
fn rewritten_segments_are_closed() {
    let fs = new_fs();
    let mut store = store_with_overwritten_keys(&fs);
    let first = segments(&fs)[0];
    write_and_start_install(&fs, &mut store);
    while store.continue_install(1) {}
    assert!(!segments(&fs).contains(&first), "the segment was rewritten");
    assert_eq!(open_segments(&store), segments(&fs), "no unlinked segment is open");
}

/// While a checkpoint is half installed, the history still references segments that it dropped. A
/// new checkpoint must copy those records instead of reporting corruption.
#[test]
fn checkpoint_can_be_taken_during_an_install() {
    let fs = new_fs();
    let mut store = store_with_overwritten_keys(&fs);
    write_and_start_install(&fs, &mut store);
    assert!(store.continue_install(1), "chunks are left");
    write(&fs, &mut store).unwrap();
    check_same(&load_newest(&fs).unwrap().unwrap().store.view(), &store.view());
    assert_eq!(open_segments(&store), segments(&fs));
}

/// Returns a store with 3,000 flushed keys, of which 2/9 were overwritten and compacted. That is
/// enough garbage to rewrite segments, but not to rebuild chunks.
fn store_with_overwritten_keys(fs: &MemFs) -> Store {
    let mut store = Store::new();
    (0..3000).for_each(|n| put(&mut store, &format!("key{n}"), b"v", 0));
    write_and_start_install(fs, &mut store);
    while store.continue_install(1) {}
    (0..3000).filter(|n| n % 9 < 2).for_each(|n| put(&mut store, &format!("key{n}"), b"w", 0));
    let revision = store.view().revision();
    compact(&mut store, revision);
    store
}

/// Writes a checkpoint and starts, but does not finish, installing it.
fn write_and_start_install(fs: &MemFs, store: &mut Store) {
    let options = WriteOptions::new(16 * 1024);
    let written = store.checkpoint(conf()).write_paced(fs, Path::new(DIR), &options, &mut |_| ());
    store.install_checkpoint(written.unwrap());
}

fn open_segments(store: &Store) -> Vec<u64> {
    store.view().history.segment_numbers().into_iter().collect()
}

/// Checkpoints with few changes produce short segments, which are merged before they pile up.
#[test]
fn small_segments_are_merged() {
    let fs = new_fs();
    let mut store = full_store();
    for n in 0..100 {
        put(&mut store, &format!("key{n}"), b"v", 0);
        let written = store.checkpoint(conf()).write(&fs, Path::new(DIR)).unwrap();
        store.install_checkpoint(written);
        while store.continue_install(1) {}
        assert!(segments(&fs).len() <= 10, "{:?}", segments(&fs));
    }
    check_same(&load_newest(&fs).unwrap().unwrap().store.view(), &store.view());
}

/// While the job writes, the store appends new records and compacts those being written.
#[test]
fn checkpoint_installs_after_later_writes_and_compaction() {
    let fs = new_fs();
    let mut store = full_store();
    for n in 0..5000 {
        put(&mut store, &format!("key{}", n % 100), b"v", 0);
    }
    let checkpoint = store.checkpoint(conf());
    let revision = store.view().revision();
    for n in 0..3000 {
        put(&mut store, &format!("later{}", n % 7), b"v", 0);
    }
    compact(&mut store, revision - 50);
    let written = checkpoint.write(&fs, Path::new(DIR)).unwrap();
    let unflushed = store.unflushed_bytes();
    store.install_checkpoint(written);
    while store.continue_install(1) {}
    assert!(store.unflushed_bytes() < unflushed);
    store.set_memory_budget(0);
    let expected = store.view();
    write(&fs, &mut store).unwrap();
    assert_eq!(store.unflushed_bytes(), 0);
    check_same(&load_newest(&fs).unwrap().unwrap().store.view(), &expected);
}

/// A store ignores a checkpoint that was written from another store instance.
#[test]
fn checkpoint_of_a_replaced_store_is_ignored() {
    let fs = new_fs();
    let mut store = full_store();
    let written = store.checkpoint(conf()).write(&fs, Path::new(DIR)).unwrap();
    let mut other = full_store();
    let unflushed = other.unflushed_bytes();
    other.install_checkpoint(written);
    assert!(!other.continue_install(1));
    assert_eq!(other.unflushed_bytes(), unflushed);
}

/// Raft can still reject a received snapshot, so staging it must not supersede the member's
/// checkpoint. Otherwise a restart would load a state that the member never accepted.
#[test]
fn staged_snapshot_has_no_effect_until_adopted() {
    for adopted in [false, true] {
        let fs = new_fs();
        let mut store = full_store();
        write(&fs, &mut store).unwrap();
        let before = names(&fs);
        let mut ahead = full_store();
        put(&mut ahead, "ahead", b"", 0);
        let id = ahead.checkpoint(conf()).write_received(&fs, Path::new(DIR)).unwrap();
        let mut loaded = id.load(&fs, Path::new(DIR)).unwrap();
        check_loaded(&loaded, &ahead);
        let all = names(&fs);
        assert!(before.iter().all(|name| all.contains(name)), "{all:?}");
        assert_eq!(ReceivedId::list(&fs, Path::new(DIR)).unwrap(), [id]);
        check_loaded(&load_newest(&fs).unwrap().unwrap(), &store);
        // The member's own checkpoints must not remove a snapshot that may still be adopted.
        put(&mut store, "more", b"", 0);
        write(&fs, &mut store).unwrap();
        check_loaded(&id.load(&fs, Path::new(DIR)).unwrap(), &ahead);
        check_loaded(&load_newest(&fs).unwrap().unwrap(), &store);
        let next = if adopted {
            id.adopt(&fs, Path::new(DIR)).unwrap();
            &mut loaded.store
        } else {
            id.discard(&fs, Path::new(DIR));
            &mut store
        };
        assert_eq!(ReceivedId::list(&fs, Path::new(DIR)).unwrap(), []);
        check_loaded(&load_newest(&fs.crash(CrashMode::KeepSynced)).unwrap().unwrap(), next);
        put(next, "behind", b"", 0);
        write(&fs, next).unwrap();
        check_loaded(&load_newest(&fs).unwrap().unwrap(), next);
        let named = load_newest(&fs).unwrap().unwrap().store.segments().files;
        assert_eq!(names(&fs).len(), 1 + named, "unexpected files: {:?}", names(&fs));
    }
}

/// Asserts that loading or scrubbing reports the corrupt file by name, and that any read that
/// succeeds returns correct data.
fn assert_corruption_reported(fs: &MemFs, corrupt_path: &Path, expected: &View, what: &str) {
    let is_named = |error: &CheckpointError| match error {
        CheckpointError::Corrupt { path, .. } | CheckpointError::Io { path, .. } => {
            path == corrupt_path
        }
        CheckpointError::Version { .. } => false,
    };
    let mut loaded = match load_newest(fs) {
        Err(error) => return assert!(is_named(&error), "{what}: {error}"),
        Ok(loaded) => loaded.unwrap(),
    };
    let id = CheckpointId { index: loaded.index };
    let scrubbed = Checkpoint::scrub(fs, Path::new(DIR), id, &mut |_| ());
    assert!(scrubbed.as_ref().is_err_and(is_named), "{what}: {scrubbed:?}");
    match loaded.store.view().range(&everything()) {
        Ok(found) => assert_eq!(found, expected.range(&everything()).unwrap(), "{what}"),
        Err(error) => assert_eq!(error, Error::Corrupt, "{what}"),
    }
    if let Err(error) = write(fs, &mut loaded.store) {
        assert!(is_named(&error), "{what}: {error}");
    }
}

/// Flips one bit in each byte of each file in turn, and truncates each file at every length.
#[test]
fn index_and_segment_corruption_is_always_detected() {
    let mut store = full_store();
    put(&mut store, "long", b"", 0);
    for n in 0..8 {
        put(&mut store, &format!("key{n}"), b"v", 0);
    }
    compact(&mut store, 6);
    let fs = new_fs();
    write(&fs, &mut store).unwrap();
    for name in names(&fs) {
        let path = Path::new(DIR).join(&name);
        let bytes = read(&fs, &path);
        assert!(bytes.len() < 3000);
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1 << (at % 8);
            for (bytes, what) in [(&flipped[..], "a bit"), (&bytes[..at], "a cut")] {
                let fs = fs.crash(CrashMode::KeepAll);
                replace(&fs, &path, bytes);
                let what = format!("{what} at {at} of {name}");
                assert_corruption_reported(&fs, &path, &store.view(), &what);
            }
        }
    }
}

/// Writing another state as the newest checkpoint removes the running store's segments. The store's
/// next checkpoint must rewrite their records, or it would reference missing files and the member
/// could not restart.
#[test]
fn removed_segments_are_rewritten() {
    let fs = new_fs();
    let mut store = full_store();
    for n in 0..50 {
        put(&mut store, &format!("key{n}"), b"v", 0);
    }
    write(&fs, &mut store).unwrap();
    store.set_memory_budget(0);
    let before = segments(&fs);
    let mut refused = full_store();
    for _ in 0..60 {
        put(&mut refused, "a", b"of the leader", 0);
    }
    refused.checkpoint(conf()).write(&fs, Path::new(DIR)).unwrap();
    assert!(segments(&fs).iter().all(|number| !before.contains(number)));
    for n in 0..20 {
        put(&mut store, &format!("key{n}"), b"w", 0);
    }
    write(&fs, &mut store).unwrap();
    check_loaded(&load_newest(&fs).unwrap().unwrap(), &store);
    let id = CheckpointId { index: store.applied().index };
    Checkpoint::scrub(&fs, Path::new(DIR), id, &mut |_| ()).unwrap();
}

/// A modified index with a valid checksum may be accepted or rejected, but must never cause a
/// panic.
#[test]
fn forged_index_does_not_panic() {
    let mut store = full_store();
    put(&mut store, "long", b"", 0);
    for n in 0..6 {
        put(&mut store, &format!("key{n}"), b"v", 0);
    }
    compact(&mut store, 6);
    let fs = new_fs();
    let id = write(&fs, &mut store).unwrap();
    let path = id.path(Path::new(DIR));
    let bytes = read(&fs, &path);
    let length = bytes.len() - 16;
    let mut loaded = 0;
    for at in 8..length {
        for change in [1, 0x80, 0xff] {
            let mut forged = bytes.clone();
            forged[at] ^= change;
            let checksum = crc32c::crc32c_append(crc32c::crc32c(&[0; 8]), &forged[8..length]);
            forged[4..8].copy_from_slice(&checksum.to_le_bytes());
            let fs = fs.crash(CrashMode::KeepAll);
            replace(&fs, &path, &forged);
            let Ok(Some(LoadedStore { mut store, .. })) = load_newest(&fs) else { continue };
            loaded += 1;
            let view = store.view();
            drop((view.range(&everything()), view.hash_kv(0)));
            view.events_from(view.compact_revision().max(0)).map(Iterator::count).ok();
            let revision = view.revision();
            let entry = Some(CompactionRequest { revision, physical: false });
            let entry = InternalRaftRequest { compaction: entry, ..Default::default() };
            let entry = Bytes::from(entry.encode_to_vec());
            drop(store.apply(view.applied().index + 1, 2, EntryData::Normal(&entry)));
            while store.collect(100) {}
            drop(write(&fs, &mut store));
        }
    }
    assert!(loaded > 50, "only {loaded} forged files were loaded");
}

/// Records that are adjacent in a segment are fetched in one read, regardless of the requested
/// order.
#[test]
fn adjacent_records_are_read_together() {
    let fs = new_fs();
    let mut store = full_store();
    for n in 0..2000 {
        put(&mut store, &format!("key{:04}", n * 7 % 2000), &[b'v'; 200], 0);
    }
    let counting = FaultFs::new(Arc::new(fs));
    let written = store.checkpoint(conf()).write(&counting, Path::new(DIR)).unwrap();
    store.install_checkpoint(written);
    while store.continue_install(1) {}
    store.set_memory_budget(0);
    let reads = |store: &Store, range: &RangeRequest| {
        counting.count_only(&[OpKind::Read]);
        let found = store.view().range(range).unwrap().kvs;
        (found.len(), counting.count())
    };
    let (key, range_end) = (Bytes::from_static(b"key"), Bytes::from_static(b"kez"));
    let keys = RangeRequest { key, range_end, ..RangeRequest::default() };
    assert_eq!(reads(&store, &keys), (2000, 2), "2000 records are half a megabyte");
    let one = RangeRequest { key: Bytes::from_static(b"key0007"), ..RangeRequest::default() };
    assert_eq!(reads(&store, &one), (1, 1));
    counting.count_only(&[OpKind::Read]);
    assert_eq!(store.view().events_from(4).unwrap().map(Result::unwrap).count(), 2002);
    assert!(counting.count() < 20, "{} reads", counting.count());
}

/// Sorting and filtering by indexed fields must not read records. Only the values in the response
/// are read. Otherwise a sorted `limit=1` request would read the whole range on a network thread
/// (half a second for 60 MB).
#[test]
fn range_reads_only_the_returned_values() {
    let mut store = full_store();
    for n in 0..2000 {
        put(&mut store, &format!("key{:04}", n * 7 % 2000), &[b'v'; 200], 0);
    }
    let counting = FaultFs::new(Arc::new(new_fs()));
    let written = store.checkpoint(conf()).write(&counting, Path::new(DIR)).unwrap();
    store.install_checkpoint(written);
    while store.continue_install(1) {}
    store.set_memory_budget(0);
    let view = store.view();
    let all = RangeRequest { limit: 1, ..everything() };
    let check = |request: &RangeRequest, reads: usize| {
        counting.count_only(&[OpKind::Read]);
        let found = view.range(request).unwrap();
        assert_eq!(counting.count(), reads as u64, "{request:?}");
        found
    };
    for target in [SortTarget::Key, SortTarget::Version, SortTarget::Create, SortTarget::Mod] {
        for order in [SortOrder::Ascend, SortOrder::Descend] {
            let (sort_target, sort_order) = (target as i32, order as i32);
            let sorted = RangeRequest { sort_target, sort_order, ..all.clone() };
            let found = check(&sorted, 1);
            assert!(found.more);
            assert_eq!(found.kvs.len(), 1);
            check(&RangeRequest { keys_only: true, ..sorted }, 0);
        }
    }
    let newest = view.revision();
    let filtered = RangeRequest { min_mod_revision: newest, ..everything() };
    assert_eq!(check(&filtered, 1).kvs.len(), 1);
    let filtered = RangeRequest { min_create_revision: newest, ..everything() };
    assert_eq!(check(&filtered, 1).kvs.len(), 1);
    let none = RangeRequest { max_create_revision: 1, ..everything() };
    assert_eq!(check(&none, 0).kvs.len(), 0);
    let by_value = SortTarget::Value as i32;
    let sorted = RangeRequest { sort_target: by_value, sort_order: 1, ..all };
    counting.count_only(&[OpKind::Read]);
    assert_eq!(view.range(&sorted).unwrap().kvs.len(), 1);
    assert!(counting.count() > 1, "sorting by value reads records");
}

/// Apply must not read records to build a reply, even if a client is waiting. Otherwise a tiny
/// transaction with many large ranges would make every member build gigabytes of responses, again
/// on each replay. The deferred reply must show the state that the entry saw, even after those keys
/// are deleted and compacted.
#[test]
fn apply_reads_no_records_for_a_reply() {
    let mut store = full_store();
    for n in 0..500 {
        put(&mut store, &format!("key{n:03}"), &[b'v'; 200], 0);
    }
    let counting = FaultFs::new(Arc::new(new_fs()));
    let written = store.checkpoint(conf()).write(&counting, Path::new(DIR)).unwrap();
    store.install_checkpoint(written);
    while store.continue_install(1) {}
    store.set_memory_budget(0);
    let before = store.view().range(&everything()).unwrap();
    let operation = |request| RequestOp { request: Some(request) };
    let range = || operation(Operation::RequestRange(everything()));
    let key = Bytes::from_static(b"key000");
    let put = PutRequest { key: key.clone(), prev_kv: true, ..PutRequest::default() };
    let all = everything();
    let delete = DeleteRangeRequest { key: all.key, range_end: all.range_end, prev_kv: true };
    let mut success: Vec<RequestOp> = (0..12).map(|_| range()).collect();
    success.push(operation(Operation::RequestPut(put)));
    success.push(range());
    let txn = Some(TxnRequest { success, ..TxnRequest::default() });
    let requests = [
        InternalRaftRequest { txn, ..Default::default() },
        InternalRaftRequest { range: Some(everything()), ..Default::default() },
        InternalRaftRequest { delete_range: Some(delete), ..Default::default() },
    ];
    counting.count_only(&[OpKind::Read]);
    let mut pending = Vec::new();
    for request in requests {
        let entry = Bytes::from(request.encode_to_vec());
        let index = store.applied().index + 1;
        pending.push(store.apply_for(index, 2, EntryData::Normal(&entry), |_| true).unwrap());
    }
    assert_eq!(counting.count(), 0, "apply reads no file");
    let revision = store.view().revision();
    compact(&mut store, revision);
    let Ok(EntryReply::Txn(txn)) = pending[0].reply() else { panic!("{pending:?}") };
    let pairs = |at: usize| match &txn.responses[at].response {
        Some(Response::ResponseRange(range)) => range.kvs.clone(),
        other => panic!("{other:?}"),
    };
    assert_eq!((pairs(0), pairs(11)), (before.kvs.clone(), before.kvs.clone()));
    let Some(Response::ResponsePut(put)) = &txn.responses[12].response else { panic!() };
    let old = before.kvs.iter().find(|pair| pair.key == key).unwrap();
    assert_eq!(put.prev_kv.as_ref(), Some(old));
    let after = pairs(13);
    let new = after.iter().find(|pair| pair.key == key).unwrap();
    assert_eq!((new.version, new.value.len()), (2, 0), "a range sees the earlier put of its txn");
    let Ok(EntryReply::Range(range)) = pending[1].reply() else { panic!("{pending:?}") };
    assert_eq!(range.kvs, after);
    let Ok(EntryReply::DeleteRange(deleted)) = pending[2].reply() else { panic!("{pending:?}") };
    assert_eq!(deleted.prev_kvs, after);
    assert_eq!(store.view().keys(), 0);
    let bytes = pending[0].result.as_ref().unwrap().bytes().unwrap();
    assert!(bytes > 13 * 500 * 32, "the positions of all parts are counted together: {bytes}");
    let mut bound = ReadBudget { keys: 100_000, bytes: 1 << 20 };
    let made = pending[0].result.as_ref().unwrap().build_within(&mut bound);
    assert_eq!(made, Ok(None), "thirteen ranges of a hundred kilobytes are over a megabyte");
}

/// A member that needs a corrupt record to apply an entry must fail instead of diverging.
#[test]
fn entry_that_needs_a_corrupt_record_is_fatal() {
    let fs = new_fs();
    let mut store = full_store();
    write(&fs, &mut store).unwrap();
    store.set_memory_budget(0);
    for number in segments(&fs) {
        let path = segment::path(Path::new(DIR), number);
        let length = read(&fs, &path).len();
        fs.open(&path, OpenMode::ReadWrite).unwrap().write_at(&vec![0; length], 0).unwrap();
    }
    let key = Bytes::from_static(b"a");
    assert!(store.view().value_at(b"a", store.view().revision()).is_err());
    let keys = RangeRequest { keys_only: true, ..everything() };
    assert_eq!(store.view().range(&keys).unwrap().kvs.len(), 2, "keys are not read from files");
    assert!(store.view().hash_kv(0).is_err());
    assert!(store.view().events_from(3).unwrap().any(|event| event.is_err()));
    let put = Some(PutRequest { key: key.clone(), prev_kv: true, ..PutRequest::default() });
    let entry = InternalRaftRequest { put, ..Default::default() };
    let entry = Bytes::from(entry.encode_to_vec());
    let index = store.applied().index + 1;
    let applied = store.apply_for(index, 2, EntryData::Normal(&entry), |_| true).unwrap();
    assert_eq!(applied.reply(), Err(Error::Corrupt), "the reply needs the corrupt previous value");
    let key = Bytes::from_static(b"long");
    let put = Some(PutRequest { key, ignore_value: true, ..PutRequest::default() });
    let entry = InternalRaftRequest { put, ..Default::default() };
    let entry = Bytes::from(entry.encode_to_vec());
    let applied = store.apply(store.applied().index + 1, 2, EntryData::Normal(&entry));
    let Err(crate::Fatal::Unreadable { reason, .. }) = applied else { panic!("{applied:?}") };
    assert!(reason.contains("segment-"), "{reason}");
    compact(&mut store, 5);
    assert!(!store.has_garbage(), "compaction does not read dead records");
}

/// Compaction runs on the consensus thread, so it must get its keys from the index instead of
/// reading records, whose values can be large.
#[test]
fn compaction_reads_no_records() {
    let mut store = full_store();
    for n in 0..3000 {
        put(&mut store, &format!("key{:03}", n * 7 % 400), &[b'v'; 200], 0);
    }
    let counting = FaultFs::new(Arc::new(new_fs()));
    let written = store.checkpoint(conf()).write(&counting, Path::new(DIR)).unwrap();
    store.install_checkpoint(written);
    while store.continue_install(1) {}
    store.set_memory_budget(0);
    counting.count_only(&[OpKind::Read]);
    let (before, revision) = (store.view().size(), store.view().revision());
    for revision in [revision - 2000, revision - 1000, revision] {
        let compaction = Some(CompactionRequest { revision, physical: false });
        apply(&mut store, &InternalRaftRequest { compaction, ..Default::default() });
        // Collect only part of the garbage, so that the next compaction overlaps with this one.
        store.collect(300);
    }
    while store.collect(7) {}
    assert_eq!(counting.count(), 0);
    let view = store.view();
    assert_eq!(view.keys(), 402);
    let records = view.events_from(revision).unwrap().count();
    assert_eq!(records, 1);
    assert!(view.size() < before);
    let live: usize = view.range(&everything()).unwrap().kvs.iter().map(Message::encoded_len).sum();
    assert_eq!(view.size(), live + view.lease_bytes(), "nothing else is left");
}

/// Crashes at every file operation while checkpoints are written and segments rewritten. Recovery
/// must find a complete checkpoint that is no older than the last successful write.
#[test]
fn crash_at_any_operation_leaves_a_complete_checkpoint() {
    let mut stop = 0;
    loop {
        let fs = new_fs();
        fs.stop_after(fs.ops() + stop);
        let mut store = full_store();
        let mut states = vec![];
        let mut written = None;
        for n in 0..4 {
            for key in ["a", "b", "c", "d"] {
                put(&mut store, key, &[n; 100], 0);
            }
            let revision = store.view().revision();
            compact(&mut store, revision - 2);
            states.push((store.applied(), store.view()));
            match write(&fs, &mut store) {
                Ok(id) => written = Some(id.index),
                Err(_) => break,
            }
        }
        let seeded = (0..4).map(|seed| CrashMode::Subset { seed });
        for mode in [CrashMode::KeepSynced, CrashMode::KeepAll].into_iter().chain(seeded) {
            let after = fs.crash(mode);
            let found = load_newest(&after).unwrap_or_else(|error| panic!("stop {stop}: {error}"));
            let index = found.as_ref().map(|found| found.index);
            assert!(index >= written, "stop {stop}: {index:?} < {written:?}");
            let Some(mut found) = found else { continue };
            let expected = states.iter().find(|(applied, _)| applied.index == found.index).unwrap();
            check_same(&found.store.view(), &expected.1);
            put(&mut found.store, "later", b"", 0);
            write(&after, &mut found.store).unwrap();
            let newest = load_newest(&after).unwrap().unwrap();
            check_same(&newest.store.view(), &found.store.view());
        }
        if !fs.stopped() {
            assert_eq!(written, Some(store.applied().index));
            return;
        }
        stop += 1;
    }
}

/// After a failed sync, the checkpoint must not get its final name.
#[test]
fn failed_sync_is_reported() {
    let fs = new_fs();
    let mut store = full_store();
    for n in 1.. {
        fs.fail_sync(n);
        if write(&fs, &mut store).is_ok() {
            assert!(n > 2, "segments and the index are synced");
            break;
        }
        assert!(load_newest(&fs).unwrap().is_none());
        assert_eq!(names(&fs), Vec::<String>::new(), "a failed job removes its files");
    }
    check_loaded(&load_newest(&fs).unwrap().unwrap(), &store);
}
