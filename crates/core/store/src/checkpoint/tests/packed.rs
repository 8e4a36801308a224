//! Tests for compressed and linked records.

use std::sync::LazyLock;

use quoin_api::etcdserverpb::request_op::Request as Operation;
use quoin_api::etcdserverpb::{RequestOp, TxnRequest};
use quoin_vfs::Fault;

use super::logged::{LoggedStore, assert_corrupt, edited, newest, noise, scrub, text};
use super::*;
use crate::DbExport;
use crate::history::segment;
use crate::salvage::{KeyLoss, Salvage, Salvaged};

/// Returns a store with `count` keys in one checkpoint, whose log is gone.
fn filled(count: u64, length: usize, value: fn(u64, usize) -> Vec<u8>) -> LoggedStore {
    let mut member = LoggedStore::new(32 << 20);
    (1..=count).for_each(|n| member.put(&format!("key{n}"), &value(n, length)));
    member.seal();
    member.checkpoint();
    member
}

/// 2 MB of similar values: enough to train a dictionary on the first half.
fn with_dictionary() -> LoggedStore {
    filled(500, 4000, text)
}

static WITH_DICTIONARY: LazyLock<(MemFs, View)> = LazyLock::new(|| {
    let member = with_dictionary();
    (member.fs, member.twin.view())
});

/// Returns the position and the first payload byte of each record of a segment.
fn records(segment: &[u8]) -> Vec<(std::ops::Range<usize>, u8)> {
    let (mut at, mut found) = (24, Vec::new());
    while at < segment.len() - 24 {
        let word = u32::from_le_bytes(*segment[at..].first_chunk().unwrap());
        let end = at + 20 + (word & 0x3fff_ffff) as usize;
        found.push((at..end, segment[at + 20]));
        at = end;
    }
    found
}

fn export(view: View) -> Result<Vec<u8>, String> {
    let pieces = DbExport::new(view, &conf()).map_err(|error| error.to_string())?;
    let pieces = pieces.collect::<Result<Vec<_>, _>>().map_err(|error| error.to_string())?;
    Ok(pieces.concat())
}

/// Salvages `fs` with its checkpoint, and from its segments alone.
fn salvages(fs: &MemFs) -> [Salvaged; 2] {
    let (dir, id) = (Path::new(DIR), newest(fs));
    let scanned = Salvage::from_segments(fs, dir, id.index, 2, Store::new()).unwrap().unwrap();
    [Salvage::from_checkpoint(fs, &id.path(dir)).unwrap().finish(), scanned.finish()]
}

/// Checks that a list without decoding returns the same pairs as a decoded one, or fails like it.
fn check_list(view: &View) {
    let copied = view.plan_range(&everything()).unwrap().into_encoder().next_batch(usize::MAX);
    let decoded = view.range(&everything());
    assert!(copied.map(|it| it.concat()) == decoded.map(|response| response.encode_to_vec()));
}

/// Returns the keys of `expected` that `found` lacks or cannot read. Panics at a wrong value.
fn lost_keys(found: &View, expected: &View) -> Vec<Bytes> {
    check_list(found);
    let mut lost = Vec::new();
    for pair in expected.range(&everything()).unwrap().kvs {
        match found.value_at(&pair.key, found.revision()) {
            Ok(Some(found)) => assert!(found == pair, "{:?} has a wrong value", pair.key),
            Ok(None) | Err(_) => lost.push(pair.key),
        }
    }
    lost
}

/// Checks every reader of the files, before and after a rewrite of all segments.
fn check_round_trips(mut member: LoggedStore) {
    for is_rewritten in [false, true] {
        if is_rewritten {
            let old = [member.files("segment-"), member.files("values-")].concat();
            let (view, expected) = (member.store.view(), member.twin.view());
            (1..=expected.keys()).step_by(3).for_each(|n| member.delete(&format!("key{n}")));
            member.compact();
            member.collect();
            member.checkpoint();
            assert!(old.iter().all(|path| !member.fs.exists(path).unwrap()), "{old:?}");
            check_same(&view, &expected);
        }
        member.check();
        let loaded = load_newest(&member.fs).unwrap().unwrap().store;
        check_list(&loaded.view());
        assert_eq!(loaded.segments(), member.store.segments());
        assert_eq!(loaded.file_bytes().1, 0, "no rewrite is due");
        assert!(export(loaded.view()).unwrap() == export(member.twin.view()).unwrap());
        let [indexed, scanned] = salvages(&member.fs);
        assert!(indexed.report.is_complete(), "{:?}", indexed.report);
        assert_eq!(scanned.report.losses.len(), 1, "no segment is corrupt: {:?}", scanned.report);
        for salvaged in [indexed, scanned] {
            let range = |store: &Store| store.view().range(&everything()).unwrap().kvs;
            assert!(range(&salvaged.store) == range(&member.twin));
        }
    }
}

#[test]
fn compressed_records_round_trip() {
    let member = filled(30, 2000, text);
    assert!(member.store.segments().bytes < 30 * 1500);
    assert!(member.files("values-").is_empty(), "compressible values are copied");
    check_round_trips(member);
}

#[test]
fn records_with_a_dictionary_round_trip() {
    let member = with_dictionary();
    let records = records(&read(&member.fs, &member.files("segment-")[0]));
    assert_eq!(records.iter().filter(|(_, kind)| *kind == 3).count(), 2);
    let (first, last) = (records[0].0.len(), records[records.len() - 2].0.len());
    assert!(last * 3 < first, "the dictionary shrinks records from {first} to {last} bytes");
    check_round_trips(member);
}

#[test]
fn linked_records_round_trip() {
    let member = filled(30, 2000, noise);
    assert_eq!(member.files("values-").len(), 1);
    check_round_trips(member);
}

#[test]
fn list_interleaves_plain_packed_and_unflushed_records() {
    let mut member = LoggedStore::new(32 << 20);
    let key = |n: u64| format!("key{}", n * 37 % 200);
    (0..50).for_each(|n| member.put(&key(n), &noise(n, 10_000)));
    member.seal();
    member.checkpoint();
    assert_eq!(member.files("values-").len(), 1);
    (50..100).for_each(|n| member.put(&key(n), &text(n, 2000 * n as usize)));
    (100..150).for_each(|n| member.put(&key(n), &text(n, 100)));
    member.checkpoint();
    (150..200).for_each(|n| member.put(&key(n), &text(n, 5000)));
    assert_eq!(lost_keys(&member.store.view(), &member.twin.view()), [""; 0]);
}

#[test]
fn linkable_bytes_approximate_the_incompressible_records() {
    for length in [500, 10_000, 100_000] {
        let (mut member, count) = (LoggedStore::new(32 << 20), 2_000_000 / length as u64);
        (0..count).for_each(|n| member.put("key", &text(n, length)));
        assert_eq!(member.store.linkable_bytes(), 0);
        let before = member.store.unflushed_bytes();
        (0..count).for_each(|n| member.put("key", &noise(n, length)));
        let exact = member.store.unflushed_bytes() - before;
        assert!(member.store.linkable_bytes().abs_diff(exact) < exact / 100, "{length}");
    }
}

#[test]
fn linked_values_are_written_once() {
    let mut member = LoggedStore::new(32 << 20);
    for n in 0..100 {
        member.put(&format!("key{}", n % 30), &noise(n, 10_000));
        if n % 25 == 24 {
            member.seal();
        }
    }
    member.put("in the tail", &noise(100, 10_000));
    let written = member.checkpoint();
    assert!((10_000..10_000 + 101 * 100).contains(&written), "{written} bytes for 1 MB");
    assert_eq!(member.files("values-").len(), 4);
    member.check();
}

/// Equal keys, lengths and last bytes must not make a record refer to another value.
#[test]
fn similar_values_and_transactions_link_correctly() {
    let mut member = LoggedStore::new(32 << 20);
    let lease_grant = Some(LeaseGrantRequest { id: 300, ttl: 60 });
    member.apply(&InternalRaftRequest { lease_grant, ..Default::default() });
    let similar = |first: u8| [vec![first], noise(1, 999)].concat();
    let put = |key: &'static str, value: Vec<u8>| {
        let put =
            PutRequest { key: key.into(), value: value.into(), lease: 300, ..Default::default() };
        vec![RequestOp { request: Some(Operation::RequestPut(put)) }]
    };
    // The failure branch is in the log, but writes no record.
    let (success, failure) = (put("key", similar(1)), put("key", similar(2)));
    let nested = Operation::RequestTxn(TxnRequest { success, failure, ..Default::default() });
    let success = [put("other", similar(1)), vec![RequestOp { request: Some(nested) }]].concat();
    let txn = Some(TxnRequest { success, ..Default::default() });
    member.apply(&InternalRaftRequest { txn, ..Default::default() });
    [3, 4, 4].into_iter().for_each(|first| member.put("key", &similar(first)));
    (0..40).for_each(|n| member.put("filler", &noise(n, 1000)));
    member.seal();
    member.checkpoint();
    assert_eq!(member.files("values-").len(), 1);
    member.check();
}

#[test]
fn log_with_mostly_other_data_is_not_linked() {
    let mut member = LoggedStore::new(32 << 20);
    (0..8).for_each(|n| member.put("random", &noise(n, 1000)));
    (0..2).for_each(|n| member.put("text", &text(n, 1000)));
    member.seal();
    // These make the link seem worthwhile until the file has been searched.
    (8..20).for_each(|n| member.put("random", &noise(n, 1000)));
    assert!(member.checkpoint() > 20_000);
    assert!(member.files("values-").is_empty());
    member.check();
}

/// The link and its sync are among the failing operations. Those failures must cause a copy.
#[test]
fn failed_operation_leaves_a_checkpoint_that_copies_or_can_be_retried() {
    let mut copied = 0;
    for nth in 1..100 {
        let mut member = LoggedStore::new(4096);
        (0..20).for_each(|n| member.put(&format!("key{n}"), &noise(n, 1000)));
        member.seal();
        let faulty = FaultFs::new(Arc::new(member.fs.clone()));
        faulty.fail_nth(nth, Fault::NoSpace);
        if member.write_to(&faulty).is_ok() {
            copied += usize::from(member.files("values-").is_empty());
            member.check();
        }
        member.checkpoint();
        member.check();
        if faulty.failed() == 0 {
            return assert!(copied >= 3, "{copied} checkpoints copied the values");
        }
    }
    panic!("the checkpoint has more operations than the test covers");
}

#[test]
fn values_of_a_removed_value_file_are_copied_by_the_next_checkpoint() {
    let mut member = filled(10, 1000, noise);
    member.fs.remove(&member.files("values-")[0]).unwrap();
    member.put("later", b"");
    member.checkpoint();
    member.check();
}

/// Flips every bit of the start of one record, and one bit in each of its other bytes.
#[test]
fn corrupt_packed_record_costs_at_most_its_key() {
    for member in [filled(3, 500, text), filled(3, 500, noise)] {
        let (path, expected) = (&member.files("segment-")[0], member.twin.view());
        let bytes = read(&member.fs, path);
        let (victim, _) = records(&bytes).swap_remove(1);
        let start = (victim.start * 8..victim.start * 8 + 26 * 8).map(|bit| (bit / 8, bit % 8));
        for (at, bit) in start.chain(victim.skip(26).map(|at| (at, at % 8))) {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1 << bit;
            let (fs, what) = (edited(&member.fs, path, Some(&flipped)), format!("{at}.{bit}"));
            assert_corrupt(scrub(&fs), path, &what);
            let loaded = load_newest(&fs).unwrap().unwrap().store;
            let lost = lost_keys(&loaded.view(), &expected);
            assert!(lost.is_empty() || lost == ["key2"], "{what}: {lost:?}");
            assert!(lost.is_empty() || loaded.corruption().is_some(), "{what}");
            let [indexed, scanned] = salvages(&fs);
            assert_eq!(lost_keys(&indexed.store.view(), &expected), lost, "{what}");
            assert!(indexed.report.keys.keys().eq(&lost), "{what}");
            let lost = lost_keys(&scanned.store.view(), &expected);
            let is_reported = lost == ["key2"] && scanned.report.losses.len() == 2;
            assert!(lost.is_empty() || is_reported, "{what}: {lost:?} {:?}", scanned.report);
        }
    }
}

#[test]
fn corrupt_dictionary_copy_costs_no_key() {
    let (intact, expected) = &*WITH_DICTIONARY;
    let path = segment::path(Path::new(DIR), 0);
    let bytes = read(intact, &path);
    for (copy, _) in records(&bytes).into_iter().filter(|(_, kind)| *kind == 3) {
        for at in [copy.start + 1, copy.start + 20, copy.start.midpoint(copy.end)] {
            let mut flipped = bytes.clone();
            flipped[at] ^= 2;
            let fs = edited(intact, &path, Some(&flipped));
            assert_corrupt(scrub(&fs), &path, "a bit flip");
            check_same(&load_newest(&fs).unwrap().unwrap().store.view(), expected);
            for salvaged in salvages(&fs) {
                assert_eq!(lost_keys(&salvaged.store.view(), expected), [""; 0], "at {at}");
            }
        }
    }
}

#[test]
fn corrupt_dictionary_reference_costs_at_most_its_key() {
    let (intact, expected) = &*WITH_DICTIONARY;
    let path = segment::path(Path::new(DIR), 0);
    let mut bytes = read(intact, &path);
    // The first read that needs the dictionary follows the wrong offset.
    let victim = records(&bytes).swap_remove(400).0;
    bytes[victim.start + 23] ^= 1;
    let view = load_newest(&edited(intact, &path, Some(&bytes))).unwrap().unwrap().store.view();
    drop(view.value_at(b"key400", view.revision()));
    assert!(lost_keys(&view, expected).iter().all(|key| key == "key400"));
}

#[test]
fn corrupt_linked_value_costs_its_key() {
    let mut member = filled(10, 1000, noise);
    let (path, expected) = (member.files("values-").remove(0), member.twin.view());
    let byte = read(&member.fs, &path)[1500];
    member.fs.open(&path, OpenMode::ReadWrite).unwrap().write_at(&[byte ^ 1], 1500).unwrap();
    assert_corrupt(scrub(&member.fs), &path, "a bit flip");
    assert_eq!(lost_keys(&member.store.view(), &expected), ["key2"]);
    assert!(member.store.corruption().is_some_and(|it| it.contains("values-")));
    assert!(export(member.store.view()).unwrap_err().contains("etcdutl salvage"));
    let [indexed, scanned] = salvages(&member.fs);
    assert_eq!(indexed.report.keys, [(b"key2".to_vec(), KeyLoss::Lost)].into());
    assert_eq!(lost_keys(&scanned.store.view(), &expected), ["key2"]);
    // A rewrite leaves the record in place, together with its value file.
    (5..=10).for_each(|n| member.delete(&format!("key{n}")));
    member.compact();
    member.collect();
    member.checkpoint();
    let loaded = load_newest(&member.fs).unwrap().unwrap().store;
    assert_eq!(lost_keys(&loaded.view(), &member.twin.view()), ["key2"]);
    member.put("key2", b"again");
    member.compact();
    member.collect();
    member.checkpoint();
    assert!(member.files("values-").is_empty());
    member.check();
}

#[test]
fn missing_truncated_or_foreign_value_file_is_corruption() {
    let member = filled(10, 1000, noise);
    let (path, expected) = (&member.files("values-")[0], member.twin.view());
    let bytes = read(&member.fs, path);
    for (content, lost) in [(None, 10), (Some(&[][..]), 10), (Some(&bytes[..bytes.len() - 1]), 1)] {
        let fs = edited(&member.fs, path, content);
        assert_corrupt(load_newest(&fs), path, "truncation or removal");
        let salvaged = Salvage::from_checkpoint(&fs, &newest(&fs).path(Path::new(DIR)));
        assert_eq!(salvaged.unwrap().finish().report.keys.len(), lost);
    }
    let other = filled(10, 1000, |seed, length| noise(seed + 100, length));
    let fs = edited(&member.fs, path, Some(&read(&other.fs, path)));
    assert_corrupt(scrub(&fs), path, "a foreign copy");
    let loaded = load_newest(&fs).unwrap().unwrap().store;
    assert_eq!(lost_keys(&loaded.view(), &expected).len(), 10);
    assert!(loaded.corruption().is_some());
    // The log may append to the file if an operator removes its later segments.
    scrub(&edited(&member.fs, path, Some(&[&bytes[..], b"more"].concat()))).unwrap();
}

/// Writes one segment whose 20 records take 2 kB on disk, but would overfill a segment of 64 KiB.
fn write_compressible_segment(member: &mut LoggedStore, round: usize) {
    (0..20).for_each(|n| member.put(&format!("key{n:02}/{round}"), &[b'v'; 10_000]));
    member.checkpoint();
}

/// Merging them by their size on disk would compress the whole store again and again.
#[test]
fn highly_compressed_segments_are_not_merged() {
    let mut member = LoggedStore::new(64 << 10);
    (0..12).for_each(|round| write_compressible_segment(&mut member, round));
    assert_eq!(member.files("segment-").len(), 12);
    member.check();
}

#[test]
fn rewrites_are_limited_by_the_uncompressed_size() {
    let mut member = LoggedStore::new(64 << 10);
    (0..6).for_each(|round| write_compressible_segment(&mut member, round));
    let old = member.files("segment-");
    for (n, round) in (0..8).flat_map(|n| (0..6).map(move |round| (n, round))) {
        member.delete(&format!("key{n:02}/{round}"));
    }
    member.compact();
    member.collect();
    // Each segment has 120 kB left, and a checkpoint copies 256 KiB.
    for left in [4, 2, 0] {
        member.put("other", b"v");
        member.checkpoint();
        let files = member.files("segment-");
        assert_eq!(old.iter().filter(|name| files.contains(name)).count(), left);
        member.check();
    }
}

/// The compaction makes all segments short at once.
#[test]
fn merging_small_segments_is_limited_too() {
    let mut member = LoggedStore::new(64 << 10);
    (0..16).for_each(|round| write_compressible_segment(&mut member, round));
    let old = member.files("segment-");
    for (n, round) in (0..15).flat_map(|n| (0..16).map(move |round| (n, round))) {
        member.delete(&format!("key{n:02}/{round}"));
    }
    member.compact();
    member.collect();
    // Each segment has 50 kB left. Five fit into the limit, and a merge takes at least three.
    for left in [8, 3, 0] {
        member.put("other", b"v");
        member.checkpoint();
        let files = member.files("segment-");
        assert_eq!(old.iter().filter(|name| files.contains(name)).count(), left);
        member.check();
    }
}
