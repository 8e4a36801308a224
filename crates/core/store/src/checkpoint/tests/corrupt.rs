//! Tests that a corrupt record affects only its own key.

use std::assert_matches;

use quoin_api::error::Error;
use quoin_api::etcdserverpb::compare::{CompareTarget, TargetUnion};
use quoin_api::etcdserverpb::request_op::Request as Operation;
use quoin_api::etcdserverpb::{Compare, RequestOp, TxnRequest};

use super::*;
use crate::history::segment;
use crate::{DbExport, Fatal};

const VALUE: &[u8] = b"the value of the victim";

/// Writes a checkpoint and installs it.
fn flush(fs: &MemFs, store: &mut Store) {
    let written = store.checkpoint(conf()).write(fs, Path::new(DIR)).unwrap();
    store.install_checkpoint(written);
    while store.continue_install(1) {}
}

/// Returns a store with 101 keys in one segment, where the value of `victim` has a flipped bit.
fn corrupted() -> (MemFs, Store) {
    let (fs, mut store) = (new_fs(), Store::new());
    store.set_memory_budget(0);
    put(&mut store, "victim", VALUE, 0);
    (0..100).for_each(|n| put(&mut store, &format!("key{n}"), b"v", 0));
    flush(&fs, &mut store);
    let file = fs.open(&segment::path(Path::new(DIR), 0), OpenMode::ReadWrite).unwrap();
    let mut bytes = [0; 200];
    file.read_exact_at(&mut bytes, 0).unwrap();
    let at = bytes.windows(VALUE.len()).position(|window| window == VALUE).unwrap();
    file.write_at(&[VALUE[0] ^ 1], at as u64).unwrap();
    (fs, store)
}

fn compact_all(store: &mut Store) {
    let compaction = Some(CompactionRequest { revision: store.revision(), physical: false });
    apply(store, &InternalRaftRequest { compaction, ..Default::default() });
    while store.collect(100) {}
}

fn value(store: &Store, key: &str) -> Result<Option<Bytes>, Error> {
    let pair = store.view().value_at(key.as_bytes(), store.revision())?;
    Ok(pair.map(|pair| pair.value))
}

fn operation(key: &'static str, ignore_value: bool) -> RequestOp {
    let put = PutRequest { key: key.into(), ignore_value, ..PutRequest::default() };
    RequestOp { request: Some(Operation::RequestPut(put)) }
}

/// Returns a transaction that sets `key` to an empty value if its value equals `operand`.
fn swap(key: &'static str, operand: &[u8]) -> TxnRequest {
    let compare = Compare {
        key: key.into(),
        target: CompareTarget::Value.into(),
        target_union: Some(TargetUnion::Value(Bytes::copy_from_slice(operand))),
        ..Compare::default()
    };
    TxnRequest { compare: vec![compare], success: vec![operation(key, false)], failure: vec![] }
}

fn entry(txn: TxnRequest) -> Bytes {
    InternalRaftRequest { txn: Some(txn), ..Default::default() }.encode_to_vec().into()
}

fn apply_txn(store: &mut Store, txn: TxnRequest) -> Result<(), Fatal> {
    store.apply(store.applied().index + 1, 2, EntryData::Normal(&entry(txn))).map(drop)
}

#[test]
fn proposals_that_need_a_corrupt_value_are_rejected() {
    let (_fs, store) = corrupted();
    let refusal = |entry: &Bytes| store.reject_if_unreadable(entry).and_then(|it| it.result.err());
    let in_failure = |operation| TxnRequest { failure: vec![operation], ..TxnRequest::default() };
    let nested = RequestOp { request: Some(Operation::RequestTxn(swap("victim", VALUE))) };
    for txn in [swap("victim", VALUE), in_failure(nested), in_failure(operation("victim", true))] {
        assert_eq!(refusal(&entry(txn)), Some(Error::Corrupt));
    }
    let put = Some(PutRequest { key: "victim".into(), ignore_value: true, ..Default::default() });
    let keep = InternalRaftRequest { put, ..Default::default() }.encode_to_vec();
    assert_eq!(refusal(&keep.into()), Some(Error::Corrupt));
    let overwrite = in_failure(operation("victim", false));
    for txn in [swap("key7", b"v"), swap("victim", b"decided by its length"), overwrite] {
        assert_eq!(refusal(&entry(txn)), None);
    }
}

#[test]
fn compare_on_corrupt_value_applies_only_if_provable() {
    let (_fs, mut store) = corrupted();
    // The corrupt bytes on disk were never the key's value, so they must not compare equal.
    let flipped = [&[VALUE[0] ^ 1], &VALUE[1..]].concat();
    let keeps = vec![operation("key1", false), operation("victim", true)];
    for txn in [swap("victim", &flipped), TxnRequest { success: keeps, ..Default::default() }] {
        assert_matches!(apply_txn(&mut store, txn), Err(Fatal::Unreadable { .. }));
        assert_eq!(value(&store, "key1"), Ok(Some("v".into())), "no partial apply");
    }
    apply_txn(&mut store, swap("victim", VALUE)).unwrap();
    assert_eq!(value(&store, "victim"), Ok(Some(Bytes::new())));
}

/// A segment with a corrupt live record must not make checkpoints fail once it is due for a
/// rewrite.
#[test]
fn corrupt_record_stays_in_its_segment_until_compacted() {
    let (fs, mut store) = corrupted();
    (0..90).for_each(|n| put(&mut store, &format!("key{n}"), b"w", 0));
    compact_all(&mut store);
    assert!(store.file_bytes().1 > 0);
    flush(&fs, &mut store);
    assert_eq!(store.file_bytes().1, 0, "no further rewrite is due");
    let loaded = Checkpoint::load_newest(&fs, Path::new(DIR)).unwrap().unwrap().store;
    for store in [&store, &loaded] {
        assert_eq!(value(store, "victim"), Err(Error::Corrupt));
        assert_eq!(value(store, "key99"), Ok(Some("v".into())));
    }
    put(&mut store, "victim", b"again", 0);
    compact_all(&mut store);
    flush(&fs, &mut store);
    assert!(!fs.exists(&segment::path(Path::new(DIR), 0)).unwrap());
    assert_eq!(store.corruption(), None);
}

#[test]
fn export_and_hash_recover_after_corrupt_record_is_compacted() {
    let (_fs, mut store) = corrupted();
    let export =
        |store: &Store| DbExport::new(store.view(), &conf())?.try_for_each(|it| it.map(drop));
    assert!(export(&store).unwrap_err().to_string().contains("etcdutl salvage"));
    put(&mut store, "victim", b"again", 0);
    assert!(export(&store).is_err(), "the corrupt revision is not compacted yet");
    compact_all(&mut store);
    export(&store).unwrap();
    let mut intact = Store::new();
    put(&mut intact, "victim", VALUE, 0);
    (0..100).for_each(|n| put(&mut intact, &format!("key{n}"), b"v", 0));
    put(&mut intact, "victim", b"again", 0);
    compact_all(&mut intact);
    assert_eq!(store.view().hash_kv(0), intact.view().hash_kv(0));
}
