//! The seed corpus: inputs that reach deep into each target.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::{Compare, PutRequest, RequestOp, TxnRequest};
use quoin_bbolt::{BucketRow, Layout, WriteError};
use quoin_raft::{ConfState, Entry, EntryKind, HardState, Index, NodeId, SnapshotMeta, Term};
use quoin_vfs::{FileSystem, MemFs};
use quoin_wal::{Wal, WalMetadata, WalOptions};

use crate::bolt::exported;
use crate::checkpoint::{KEY_FILE, content_of};
use crate::files::files_of;
use crate::input::with_length;
use crate::log::CUT;
use crate::sample::{Sample, entries, txn};
use crate::segment::all_at;

/// Returns the seeds of `target`, or an empty list if there is no such target.
pub fn of(target: &str) -> Vec<Vec<u8>> {
    match target {
        "apply" => vec![apply(), users_and_roles()],
        "backup" => crate::backup::seeds(),
        "bolt_open" => both_ways(&[database(), small_file()]),
        "certificate" => crate::certificate::seeds(),
        "checkpoint" => checkpoint(),
        "database" => both_ways(&[database()]),
        "gateway" => crate::gateway::seeds(),
        "http2" => crate::http2::seeds(),
        "kubernetes" => crate::kubernetes::seeds(),
        "peer_codec" => crate::peer::seeds(),
        "segment" => vec![vec![0], vec![0, 30, 0, 1, 0, 9], vec![1, 100, 0, 0, 0]],
        "text" => crate::text::seeds(),
        "token" => crate::token::seeds(),
        "txn_check" => txn_check(),
        "v2_request" => crate::v2_request::seeds(),
        "v2_store" => crate::v2::seeds(),
        "wal_replay" => wal_replay(),
        _ => Vec::new(),
    }
}

/// Returns each file twice: with and without the flag that fixes up checksums.
fn both_ways(files: &[Vec<u8>]) -> Vec<Vec<u8>> {
    files.iter().flat_map(|file| [0, 1].map(|seals| [&[seals], &file[..]].concat())).collect()
}

fn apply() -> Vec<u8> {
    let parts = entries().into_iter().map(|(entry, changes_members)| {
        let kind = if changes_members { 3 } else { 0 };
        [&[kind], &with_length(&entry)[..]].concat()
    });
    parts.collect::<Vec<_>>().concat()
}

/// Returns an input with one entry per auth request type, built from field numbers and encoded
/// bodies.
fn users_and_roles() -> Vec<u8> {
    const ROOT: &[u8] = b"\x0a\x04root";
    const ROOT_ROOT: &[u8] = b"\x0a\x04root\x12\x04root";
    /// An encoded request header for the `root` user.
    const HEADER: &[u8] = b"\xa2\x06\x0a\x08\x01\x12\x04root\x18\x7f";
    let requests: [(u32, &[u8]); 17] = [
        (1100, b"\x0a\x04root\x22\x04YQ=="),
        (1200, ROOT),
        (1104, ROOT_ROOT),
        (1203, b"\x0a\x04root\x12\x08\x08\x02\x12\x01a\x1a\x01c"),
        (1000, b""),
        (1012, b"\x0a\x04root\x1a\x01t"),
        (1013, b""),
        (1102, ROOT),
        (1103, b"\x0a\x04root\x1a\x04Yg=="),
        (1106, b""),
        (1107, b""),
        (1202, ROOT),
        (1204, b"\x0a\x04root\x12\x01a\x1a\x01c"),
        (1011, b""),
        (1105, ROOT_ROOT),
        (1201, ROOT),
        (1101, ROOT),
    ];
    let entries = requests.map(|(field, request)| {
        let mut entry = HEADER.to_vec();
        prost::encoding::bytes::encode(field, &request.to_vec(), &mut entry);
        [&[0], &with_length(&entry)[..]].concat()
    });
    entries.concat()
}

fn database() -> Vec<u8> {
    let mut store = Sample::store();
    let conf = store.view().conf();
    exported(&store.checkpoint(conf)).expect("the sample fits into a database")
}

/// Returns a bbolt file that has a branch page and an overflow page.
fn small_file() -> Vec<u8> {
    let rows = || {
        (0..90_u8).map(|n| {
            let length = if n == 40 { 5_000 } else { 60 };
            Ok(BucketRow { bucket: "key", key: vec![n; 30].into(), value: vec![n; length].into() })
        })
    };
    let layout =
        Layout::of::<_, WriteError>(&["key"], rows()).expect("the rows are valid for bbolt");
    let chunks: Result<Vec<Bytes>, WriteError> = layout.write(rows()).collect();
    chunks.expect("the layout was computed from these rows").concat()
}

fn checkpoint() -> Vec<Vec<u8>> {
    let (_, index) = Sample::shared().file("checkpoint-");
    let keys = [&[KEY_FILE], &content_of(&Sample::shared().file("keys-").1)[..]].concat();
    vec![[&[0], &index[..]].concat(), [&[1], &content_of(index)[..]].concat(), keys]
}

fn txn_check() -> Vec<Vec<u8>> {
    let op = |request| RequestOp { request: Some(request) };
    let reads = TxnRequest {
        compare: vec![Compare { key: Bytes::from_static(b"a"), ..Compare::default() }],
        success: vec![op(Request::RequestRange(all_at(0)))],
        failure: vec![op(Request::RequestRange(all_at(9)))],
    };
    let put = PutRequest { key: Bytes::from_static(b"k"), lease: 7, ..PutRequest::default() };
    vec![
        [&[0], &all_at(9).encode_to_vec()[..]].concat(),
        [&[1], &put.encode_to_vec()[..]].concat(),
        [&[3], &reads.encode_to_vec()[..]].concat(),
        [&[3], &txn().encode_to_vec()[..]].concat(),
    ]
}

/// Returns two WAL seeds: a raw segment and a list of records.
fn wal_replay() -> Vec<Vec<u8>> {
    let fs = MemFs::new();
    let (dir, handle): (_, Arc<dyn FileSystem>) = (Path::new("/wal"), Arc::new(fs.clone()));
    let metadata = WalMetadata { node: NodeId(0xa), cluster: 0xc };
    let options = WalOptions { segment_bytes: 1 << 16, fill_bytes: 512 };
    let mut wal = Wal::create(handle, dir, &metadata, &options).expect("in-memory I/O succeeds");
    let mut payloads = Vec::new();
    for index in 1..=5 {
        let (term, data) = (Term(1 + index / 4), Bytes::from(vec![b'e'; 40]));
        let entry = Entry { kind: EntryKind::Normal, term, index: Index(index), data };
        let state = HardState { term, vote: NodeId(0xa), commit: Index(index - 1) };
        wal.append(Some(&state), std::slice::from_ref(&entry)).expect("in-memory I/O succeeds");
        payloads.push((2, encoded(|out| quoin_wal::encode_entry(out, &entry))));
        let (term, commit) = (term.0 as u8, index as u8);
        payloads.push((3, vec![1 << 3, term, 2 << 3, 0xa, 3 << 3, commit]));
    }
    let conf = ConfState { voters: vec![NodeId(0xa)], learners: Vec::new() };
    let snapshot = SnapshotMeta { index: Index(3), term: Term(1), conf };
    wal.append_snapshot(&snapshot).expect("in-memory I/O succeeds");
    wal.sync().expect("in-memory I/O succeeds");
    drop(wal);
    let segment = files_of(&fs, dir).into_iter().find(|(name, _)| name.ends_with(".wal"));
    let (_, segment) = segment.expect("the log has a segment");
    let mut records = vec![1, 4, 0, 0, 1];
    records.extend([&[1], &with_length(&[1 << 3, 0xa, 2 << 3, 0xc])[..]].concat());
    records.extend([&[5], &with_length(&[1 << 3, 0, 2 << 3, 0])[..]].concat());
    // The first record is a checksum record with an empty payload.
    records.splice(1..5, [4, 0, 0]);
    for (position, (kind, payload)) in payloads.iter().enumerate() {
        if position == 6 {
            records.extend([&[CUT], &with_length(&4_u32.to_le_bytes())[..]].concat());
        }
        records.extend([&[*kind], &with_length(payload)[..]].concat());
    }
    records.extend(
        [&[5], &with_length(&[1 << 3, 3, 2 << 3, 1, 3 << 3 | 2, 2, 1 << 3, 0xa])[..]].concat(),
    );
    vec![[&[0], &segment[..]].concat(), records]
}

fn encoded(encode: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut out = Vec::new();
    encode(&mut out);
    out
}
