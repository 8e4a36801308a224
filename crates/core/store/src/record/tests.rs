use bytes::Bytes;
use proptest::prelude::*;
use prost::Message;
use quoin_api::mvccpb::KeyValue;

use super::{Record, RecordEncoder, copy_to_new_block, decode, encode, key};

fn pair(key: &[u8], value: &[u8], numbers: [i64; 4]) -> KeyValue {
    let [create_revision, mod_revision, version, lease] = numbers;
    let (key, value) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
    KeyValue { key, value, create_revision, mod_revision, version, lease }
}

/// Pins the record encoding. A member that encodes records differently computes a different KV
/// hash.
#[test]
fn golden_bytes() {
    let full = pair(b"foo", b"bar", [2, 300, 5, 0x0123]);
    assert_eq!(
        encode(&full)[..],
        *b"\x0a\x03foo\x10\x02\x18\xac\x02\x20\x05\x2a\x03bar\x30\xa3\x02"
    );
    let empty_value = pair(b"k", b"", [2, 2, 1, 0]);
    assert_eq!(encode(&empty_value)[..], *b"\x0a\x01k\x10\x02\x18\x02\x20\x01");
    assert_eq!(RecordEncoder::default().tombstone(b"foo")[..], *b"\x0a\x03foo");
    let negative = pair(b"k", b"", [2, 2, 1, -1]);
    let tail = b"\x30\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01";
    assert!(encode(&negative).ends_with(tail));
}

/// A record that outlives its neighbors must not keep their shared block allocated. Small records
/// are copied to a new block; large ones already have their own allocation.
#[test]
fn copied_records_release_their_shared_block() {
    let mut encoder = RecordEncoder::default();
    let lengths = [10, super::SHARED_MAX, 20, 2 * super::BLOCK_BYTES];
    let record = |length: usize| {
        let bytes = encoder.put(b"key", [2, 2, 1, 0], &vec![b'v'; length]);
        Record { revision: crate::Revision { main: 2, sub: 0 }, tombstone: false, bytes }
    };
    let records: Vec<Record> = lengths.into_iter().map(record).collect();
    assert!(!records[0].bytes.is_unique(), "short records share a block");
    let copies: Vec<Record> = copy_to_new_block(records.iter().skip(2)).collect();
    assert_eq!(copies, records[2..]);
    let [short, long] = &copies[..] else { unreachable!("two records were copied") };
    assert!(short.bytes.is_unique(), "the copy is the only record in its block");
    assert_eq!(long.bytes.as_ptr(), records[3].bytes.as_ptr(), "a large record is not copied");
}

#[test]
fn non_canonical_encodings_are_rejected() {
    let cases: [&[u8]; 7] = [
        b"\x0a\x05foo",                                             // truncated
        b"\x10\x02\x0a\x03foo",                                     // out of order
        b"\x0a\x03foo\x10\x00",                                     // an explicit zero
        b"\x0a\x03foo\x2a\x00",                                     // an explicit empty value
        b"\x0a\x03foo\x10\x82\x00",                                 // an overlong varint
        b"\x0a\x03foo\x38\x01",                                     // an unknown field
        b"\x0a\x03foo\x10\xff\xff\xff\xff\xff\xff\xff\xff\xff\x02", // more than 64 bits
    ];
    for case in cases {
        assert_eq!(decode(&Bytes::from_static(case)), None, "{case:x?}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn encoding_matches_protobuf_and_round_trips(
        name in prop::collection::vec(any::<u8>(), 0..200),
        value in prop::collection::vec(any::<u8>(), 0..300),
        numbers in any::<[i64; 4]>(),
    ) {
        let pair = pair(&name, &value, numbers);
        let record = encode(&pair);
        prop_assert_eq!(&record[..], &pair.encode_to_vec()[..]);
        prop_assert_eq!(decode(&record), Some(pair));
        prop_assert_eq!(key(&record), Some(Bytes::from(name)));
    }

    #[test]
    fn any_bytes_round_trip_or_fail(bytes in prop::collection::vec(any::<u8>(), 0..40)) {
        let bytes = Bytes::from(bytes);
        if let Some(pair) = decode(&bytes) {
            prop_assert_eq!(encode(&pair), bytes);
        }
    }
}

#[test]
fn value_length_inverts_the_field_size() {
    let edges = [7, 14, 21, 28].into_iter().flat_map(|bits| (1 << bits) - 8..(1 << bits) + 8);
    for bytes in (0..8).chain(edges) {
        assert_eq!(super::value_length(super::bytes_len(bytes)), bytes);
    }
}
