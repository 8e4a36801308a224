//! Fuzzes the backup formats that a restore reads from an object store: names, envelopes, batches
//! and manifests. Snapshot parts are databases, which have their own target.

use quoin_backup::fuzzing::{check_envelope, check_name, check_payload};
use quoin_raft::{Entry, Index, Term};
use quoin_store::STATE_HASH_VERSION;

/// Feeds the input to the backup decoder selected by its first byte.
pub fn backup(data: &[u8]) {
    let [decoder, bytes @ ..] = data else { return };
    match decoder % 3 {
        0 => check_name(&String::from_utf8_lossy(bytes)),
        1 => check_envelope(bytes),
        _ => check_payload(bytes),
    }
}

/// Returns the seed corpus.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    // Includes the ID of the key that `check_envelope` uses.
    let encrypted = b"QUOINBAK\x01\x01\xe1\x58\x18\x27\xe5\xcf\xcf\x00";
    let compressed = b"\x0a\0\0\0\x10a\x01\0\x50bcdef";
    let manifest = b"\x08\x80\x20\x10\x02\x1a\x01d\x22\x02{}\x28\x01";
    let seeds: [(u8, &[u8]); 12] = [
        (0, b"00000000000000c1-00000000000000ab-1772375400000"),
        (0, b"1772375400000-7-3"),
        (0, b"1772375400000-7-3_0"),
        (0, b"1772375400000-7-3_1772375401000-9-4"),
        (0, b"2026-03-01T14:30:00.5+01:00"),
        (0, b"entry:7"),
        (0, &[b'a'; 64]),
        (1, &[&b"QUOINBAK\x01\x00"[..], compressed, &[0; 32]].concat()),
        (1, &[&encrypted[..], &[0; 64]].concat()),
        (1, compressed),
        (2, manifest),
        (2, &batch()),
    ];
    seeds.map(|(decoder, bytes)| [&[decoder], bytes].concat()).into()
}

/// Encodes a batch with an anchor, two marks and one entry.
fn batch() -> Vec<u8> {
    let entry = Entry { index: Index(3), term: Term(2), data: "x".into(), ..Entry::default() };
    let mut encoded = Vec::new();
    quoin_wal::encode_entry(&mut encoded, &entry);
    let [version, marks, length] =
        [STATE_HASH_VERSION, 2, encoded.len() as u32].map(u32::to_be_bytes);
    [&[0; 12][..], &version, &marks, &[1; 40], &[2; 40], &length, &encoded].concat()
}
