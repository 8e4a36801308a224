use proptest::collection::vec;
use proptest::prelude::*;
use quoin_api::etcdserverpb::{InternalRaftRequest, RequestHeader};

use super::super::read_any;
use super::*;

fn put() -> impl Strategy<Value = PutRequest> {
    let bytes = || vec(any::<u8>(), 0..200);
    (bytes(), bytes(), prop_oneof![Just(0), any::<i64>()], any::<[bool; 3]>()).prop_map(
        |(key, value, lease, [prev_kv, ignore_value, ignore_lease])| PutRequest {
            key: key.into(),
            value: value.into(),
            lease,
            prev_kv,
            ignore_value,
            ignore_lease,
        },
    )
}

fn operation() -> impl Strategy<Value = RequestOp> {
    let bytes = || vec(any::<u8>(), 0..20).prop_map(Bytes::from);
    let range = (bytes(), bytes(), any::<i64>()).prop_map(|(key, range_end, limit)| {
        Operation::RequestRange(RangeRequest { key, range_end, limit, ..Default::default() })
    });
    let delete = (bytes(), bytes(), any::<bool>()).prop_map(|(key, range_end, prev_kv)| {
        Operation::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv })
    });
    let put = put().prop_map(Operation::RequestPut);
    let wrap = |request| RequestOp { request: Some(request) };
    prop_oneof![range, delete, put].prop_map(wrap).prop_recursive(2, 4, 2, move |inner| {
        let txn = |(success, failure)| TxnRequest { compare: Vec::new(), success, failure };
        (vec(inner.clone(), 0..2), vec(inner, 0..2))
            .prop_map(move |branches| wrap(Operation::RequestTxn(txn(branches))))
    })
}

fn compare() -> impl Strategy<Value = Compare> {
    let bytes = || vec(any::<u8>(), 0..20).prop_map(Bytes::from);
    let operand = prop_oneof![
        any::<i64>().prop_map(TargetUnion::Version),
        any::<i64>().prop_map(TargetUnion::CreateRevision),
        any::<i64>().prop_map(TargetUnion::ModRevision),
        any::<i64>().prop_map(TargetUnion::Lease),
        bytes().prop_map(TargetUnion::Value),
    ];
    (any::<i32>(), any::<i32>(), bytes(), bytes(), prop::option::of(operand)).prop_map(
        |(result, target, key, range_end, target_union)| Compare {
            result,
            target,
            key,
            range_end,
            target_union,
        },
    )
}

fn envelope() -> impl Strategy<Value = InternalRaftRequest> {
    let operations = || vec(operation(), 0..3);
    let txn = (vec(compare(), 0..3), operations(), operations())
        .prop_map(|(compare, success, failure)| TxnRequest { compare, success, failure });
    let header = (any::<u64>(), prop_oneof![Just(""), Just("alice")], any::<u64>());
    (header, put(), prop::option::of(txn)).prop_map(|((id, user, auth_revision), put, txn)| {
        let header = Some(RequestHeader { id, username: user.to_owned(), auth_revision });
        let put = txn.is_none().then_some(put);
        InternalRaftRequest { header, put, txn, ..Default::default() }
    })
}

/// Returns whether the fast path accepts `entry`, and if so asserts that prost decodes it
/// identically.
fn check(entry: &Bytes) -> bool {
    let Some(found) = read(entry) else { return false };
    let Ok(expected) = read_any(entry) else { panic!("only the fast path decodes {entry:x?}") };
    assert_eq!((found.id, found.user), (expected.id, expected.user));
    match (found.request, expected.request) {
        (EntryRequest::Put(put), EntryRequest::Put(expected)) => assert_eq!(put, expected),
        (EntryRequest::Txn(txn), EntryRequest::Txn(expected)) => assert_eq!(txn, expected),
        _ => panic!("the decoders return different request types for {entry:x?}"),
    }
    true
}

#[test]
fn uncommon_entries_fall_back_to_prost() {
    let put = Some(PutRequest { key: "k".into(), ..PutRequest::default() });
    let common = InternalRaftRequest { put: put.clone(), ..Default::default() };
    let common_bytes = common.encode_to_vec();
    assert!(check(&Bytes::from(common_bytes.clone())));
    let uncommon = [
        InternalRaftRequest { id: 7, ..common.clone() }.encode_to_vec(),
        InternalRaftRequest { range: Some(Default::default()), ..common }.encode_to_vec(),
        // A repeated message (which prost merges), an unknown field and a truncated entry.
        [&common_bytes[..], &common_bytes].concat(),
        [&common_bytes[..], b"\x7a\x00"].concat(),
        common_bytes[..common_bytes.len() - 1].to_vec(),
    ];
    for entry in uncommon {
        assert!(read(&Bytes::from(entry.clone())).is_none(), "{entry:x?}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn common_entries_decode_like_prost(envelope in envelope()) {
        prop_assert!(check(&Bytes::from(envelope.encode_to_vec())));
    }

    /// Overwrites a few random bytes of a valid entry.
    #[test]
    fn corrupted_entries_decode_like_prost_or_fall_back(
        envelope in envelope(),
        corruption in vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
    ) {
        let mut bytes = envelope.encode_to_vec();
        for (at, byte) in corruption {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        check(&Bytes::from(bytes));
    }
}
