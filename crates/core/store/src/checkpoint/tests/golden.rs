//! Pins the on-disk formats: any change to these bytes requires a new format version.

use quoin_api::history::HistoryId;

use super::logged::{LoggedStore, noise};
use super::*;
use crate::history::segment;

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn file(fs: &MemFs, name: &str) -> String {
    hex(&read(fs, &Path::new(DIR).join(name)))
}

/// Returns the content of a checkpoint or key file that consists of one block.
fn content(fs: &MemFs, name: &str) -> String {
    let found = file(fs, name);
    let content = found[16..found.len() - 32].to_owned();
    assert_eq!(found, hex(&framed(&content)));
    content
}

fn framed(content: &str) -> Vec<u8> {
    let first = block(0, &unhex(content));
    [first.clone(), trailer_block(first.len() as u64)].concat()
}

fn two_keys() -> Store {
    let mut store = Store::new();
    store.history_id = HistoryId::UNKNOWN;
    let lease_grant = Some(LeaseGrantRequest { id: 5, ttl: 60 });
    apply(&mut store, &InternalRaftRequest { lease_grant, ..Default::default() });
    put(&mut store, "k", b"v", 5);
    put(&mut store, "kk", b"", 0);
    store
}

/// Returns the part of the checkpoint of [`two_keys`] that all index versions share.
fn head(version: &str) -> String {
    [
        "51554f494e434b50", // QUOINCKP
        version,
        "0300000000000000", // index
        "0200000000000000", // term
        "01000000",         // voters
        "0100000000000000",
        "00000000",         // learners
        "0300000000000000", // revision
        "ffffffffffffffff", // compacted
        "00000000",         // members
        "00000000",         // removed
        "00",               // cluster version
        "00",               // downgrade
        "00000000",         // deferred learners
        "00000000",         // alarms
        NO_USERS,
        "01", // a lease
        "0500000000000000",
        "3c00000000000000",
        "0000000000000000",
        "00",
        EMPTY_V2_STORE,
    ]
    .concat()
}

#[test]
fn index_and_segment() {
    let fs = new_fs();
    let conf = StoredConfState { voters: vec![1], learners: vec![] };
    two_keys().checkpoint(conf).write(&fs, Path::new(DIR)).unwrap();
    let segment = [
        "51554f494e534547", // QUOINSEG
        "02000000",         // version
        "0000000000000000", // number
        "e595efb3",         // checksum
        "0e000000",         // a record
        "d5e0b0a4",         // checksum
        "0200000000000000",
        "00000000",
        "0a016b1002180220012a01763005",
        "0a000000",
        "6963ca56", // checksum
        "0300000000000000",
        "00000000",
        "0a026b6b100318032001",
        "0200000000000000", // records
        "7000000000000000", // length
        "0c155acb",         // checksum
        "eae1437b",         // checksum
    ];
    assert_eq!(file(&fs, "segment-0000000000000000"), segment.concat());
    let index = [
        "01000000", // segments: number, length, checksum, value file, dictionaries
        "0000000000000000",
        "7000000000000000",
        "0c155acb",
        "0000000000000000",
        "00000000",
        "0100000000000000", // next file number
        "00000000",         // key files
        "0100016b02010501", // a key, and one change
        "02001c000018",
        "0101016b03010001",
        "03001400003a",
        "00",
    ];
    let alarms = ["00000000", NO_USERS, "0105"].concat();
    let without_history = ["00000000", "00000000", "00", &alarms].concat();
    let expected = head("0e000000").replacen(&alarms, &without_history, 1) + &index.concat();
    assert_eq!(content(&fs, "checkpoint-0000000000000003"), expected);

    // Version 10 has neither a history nor a witness.
    let path = CheckpointId { index: 3 }.path(Path::new(DIR));
    replace(&fs, &path, &framed(&(head("0a000000") + &index.concat())));
    check_same(&load_newest(&fs).unwrap().unwrap().store.view(), &two_keys().view());
}

/// A member must start from these files, and its next checkpoint must keep the old segment.
#[test]
fn checkpoint_8_and_segment_1_are_readable() {
    let segment = [
        "51554f494e534547", // QUOINSEG
        "01000000",         // version
        "0000000000000000", // number
        "b5e97de0",         // checksum
        "0e000000",         // a record
        "d5e0b0a4",         // checksum
        "0200000000000000",
        "00000000",
        "0a016b1002180220012a01763005",
        "0a000000",
        "6963ca56", // checksum
        "0300000000000000",
        "00000000",
        "0a026b6b100318032001",
        "0200000000000000", // records
        "7000000000000000", // length
        "0c155acb",         // checksum
        "eae1437b",         // checksum
    ];
    let index = [
        &head("08000000"),
        "01000000", // segments
        "0000000000000000",
        "7000000000000000",
        "0c155acb",
        "0100000000000000", // next segment number
        "0100016b02010501", // a key, and one change
        "02001c0018",
        "0101016b03010001",
        "030014003a",
        "00",
    ];
    let (fs, dir) = (new_fs(), Path::new(DIR));
    replace(&fs, &segment::path(dir, 0), &unhex(&segment.concat()));
    replace(&fs, &CheckpointId { index: 3 }.path(dir), &framed(&index.concat()));
    let (mut store, mut expected) = (load_newest(&fs).unwrap().unwrap().store, two_keys());
    check_same(&store.view(), &expected.view());
    let (mut scanned, old) = (0, Arc::new(segment::Segment::open_unchecked(&fs, dir, 0).unwrap()));
    assert!(old.scan(|_, _| scanned += 1));
    assert_eq!(scanned, 2);
    for store in [&mut store, &mut expected] {
        (0..20).for_each(|_| put(store, "k", &[b'x'; 500], 0));
    }
    let id = write(&fs, &mut store).unwrap();
    assert_eq!(id.format(&fs, dir).unwrap(), 14);
    Checkpoint::scrub(&fs, dir, id, &mut |_| ()).unwrap();
    check_loaded(&load_newest(&fs).unwrap().unwrap(), &expected);
}

#[test]
fn incremental_key_file() {
    let mut member = LoggedStore::new(4096);
    (0..17).for_each(|_| member.put("k", b"v"));
    member.checkpoint();
    member.put("k", b"w");
    member.delete("k");
    member.put("kk", b"");
    member.checkpoint();
    let rows = [
        "51554f494e4b4559", // QUOINKEY
        "01000000",         // version
        "0300000000000000", // number
        "02000000",         // segments
        "0000000000000000",
        "0200000000000000",
        "0100016b00000002", // a deleted key, and two changes
        "130018000118",
        "010007000138",
        "0101016b15010001", // a new key
        "15001400014f",
    ]
    .concat();
    let digest = hex(&crc32c::crc32c(&unhex(&rows)).to_le_bytes());
    assert_eq!(content(&member.fs, "keys-0000000000000003"), format!("{rows}00{digest}"));
    let end = [
        "0400000000000000", // next file number
        "02000000",         // key files: number, length, digest
        "0100000000000000",
        "SUM000000000",
        "SUM1",
        "0300000000000000",
        "6700000000000000",
        &digest,
        "00", // no rows
    ]
    .concat();
    let found = content(&member.fs, "checkpoint-0000000000000014");
    check_hex(&found[found.len() - 2 * 53..], &end);
}

#[test]
fn linked_record() {
    let mut member = LoggedStore::new(4096);
    member.put("k", &noise(1, 400));
    member.seal();
    member.checkpoint();
    let segment = [
        "51554f494e534547020000000000000000000000SUM0",
        "11000040", // a packed record
        "SUM1",
        "020000000000000000000000",
        "029c0309", // linked, 412 bytes, value at byte 9 of the value file
        "0c",       // and at byte 12 of the record
        "0a016b1002180220012a9003",
        "01000000000000005500000000000000SUM2SUM3",
    ];
    check_hex(&file(&member.fs, "segment-0000000000000000"), &segment.concat());
    let end = [
        "9901000000000000", // value file
        "00000000",         // dictionaries
        "010000000000000000000000",
        "0100016b02010001",
        "0200b806230018", // the packing is twice 17, plus 1
        "00",
    ];
    let found = content(&member.fs, "checkpoint-0000000000000001");
    assert!(found.ends_with(&end.concat()), "{found}");
}

/// The frame's bytes depend on the library's version, so only its content is pinned.
#[test]
fn compressed_record() {
    let mut member = LoggedStore::new(4096);
    member.put("k", &[b'x'; 400]);
    member.checkpoint();
    let found = unhex(&file(&member.fs, "segment-0000000000000000"));
    let (head, frame) = found[24..found.len() - 24].split_at(24);
    let expected = [
        &format!("{:02x}000040", frame.len() + 4), // a packed record
        "SUM0",
        "020000000000000000000000",
        "019c0300", // compressed, 412 bytes, no dictionary
    ];
    check_hex(&hex(head), &expected.concat());
    let record = [unhex("0a016b1002180220012a9003"), vec![b'x'; 400]].concat();
    assert_eq!(zstd::bulk::decompress(frame, 412).unwrap(), record);
}

/// Compares two hexadecimal strings, skipping the 4 bytes at each `SUMn` placeholder in `expected`.
fn check_hex(found: &str, expected: &str) {
    let mut at = 0;
    let mut rest = expected;
    while !rest.is_empty() {
        match rest.strip_prefix("SUM") {
            Some(behind) => (at, rest) = (at + 8, &behind[1..]),
            None => {
                let length = rest.find("SUM").unwrap_or(rest.len());
                assert_eq!(&found[at..at + length], &rest[..length], "at {at} in {found}");
                (at, rest) = (at + length, &rest[length..]);
            }
        }
    }
    assert_eq!(at, found.len(), "{found}");
}

#[test]
fn witness_is_stored_in_version_14_and_read_from_version_12() {
    use quoin_api::raftpb::{ConfChange, ConfChangeType};

    let mut store = two_keys();
    let to = Some(crate::Witness { url: "s3://b".to_owned(), record: Some(7) });
    let context = crate::WitnessChange { to: to.clone(), if_url: None }.to_json().into();
    let r#type = ConfChangeType::ConfChangeUpdateNode.into();
    let entry = ConfChange { id: 1, r#type, node_id: 0, context }.encode_to_vec();
    store.apply(4, 2, EntryData::ConfChange(&entry.into())).unwrap();
    let fs = new_fs();
    let conf = StoredConfState { voters: vec![1], learners: vec![] };
    store.checkpoint(conf).write(&fs, Path::new(DIR)).unwrap();
    let witness = "0600000073333a2f2f62010000000700000000000000";
    let alarms = ["00000000", NO_USERS, "0105"].concat();
    let with_witness = |version, flags: &str| {
        let head = head(version).replacen("0300000000000000", "0400000000000000", 1);
        head.replacen(&alarms, &[flags, witness, &alarms].concat(), 1)
    };
    let written = content(&fs, "checkpoint-0000000000000004");
    let rest = written.strip_prefix(&with_witness("0e000000", "000000000000000001")).unwrap();

    for content in [with_witness("0c000000", "") + rest, written.clone()] {
        replace(&fs, &CheckpointId { index: 4 }.path(Path::new(DIR)), &framed(&content));
        let loaded = load_newest(&fs).unwrap().unwrap();
        assert_eq!(loaded.store.membership().witness(), to.as_ref());
    }
}

#[test]
fn history_is_stored_in_version_14() {
    let mut store = two_keys();
    store.history_id = HistoryId { origin: None, name: Some(7) };
    let fs = new_fs();
    let conf = StoredConfState { voters: vec![1], learners: vec![] };
    let id = store.checkpoint(conf).write(&fs, Path::new(DIR)).unwrap().id;

    let alarms = ["00000000", NO_USERS, "0105"].concat();
    let history = ["00000000", "010000000700000000000000", "00", &alarms].concat();
    let expected = head("0e000000").replacen(&alarms, &history, 1);
    assert!(content(&fs, "checkpoint-0000000000000003").starts_with(&expected));
    let loaded = Checkpoint::load(&fs, Path::new(DIR), id).unwrap();
    assert_eq!(loaded.store.history_id(), store.history_id());
}
