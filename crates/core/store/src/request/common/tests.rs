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
    prop_oneof![range, delete, put].prop_map(|request| RequestOp { request: Some(request) })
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

/// What both readers make of an entry, as text.
fn check(entry: &Bytes) -> bool {
    let Some(found) = read(entry) else { return false };
    let Ok(expected) = read_any(entry) else { panic!("only one reads {entry:x?}") };
    assert_eq!((found.id, found.user), (expected.id, expected.user));
    match (found.request, expected.request) {
        (Request::Put(put), Request::Put(expected)) => assert_eq!(put, expected),
        (Request::Txn(txn), Request::Txn(expected)) => assert_eq!(txn, expected),
        _ => panic!("another request is read from {entry:x?}"),
    }
    true
}

#[test]
fn unusual_entries_are_left_to_the_library() {
    let put = Some(PutRequest { key: "k".into(), ..PutRequest::default() });
    let usual = InternalRaftRequest { put: put.clone(), ..Default::default() };
    let usual_bytes = usual.encode_to_vec();
    assert!(check(&Bytes::from(usual_bytes.clone())));
    let unusual = [
        InternalRaftRequest { id: 7, ..usual.clone() }.encode_to_vec(),
        InternalRaftRequest { range: Some(Default::default()), ..usual }.encode_to_vec(),
        // The same message twice, which is merged, and an unknown field.
        [&usual_bytes[..], &usual_bytes].concat(),
        [&usual_bytes[..], b"\x7a\x00"].concat(),
        usual_bytes[..usual_bytes.len() - 1].to_vec(),
    ];
    for entry in unusual {
        assert!(read(&Bytes::from(entry.clone())).is_none(), "{entry:x?}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn usual_entries_are_read_as_the_library_does(envelope in envelope()) {
        prop_assert!(check(&Bytes::from(envelope.encode_to_vec())));
    }

    /// Some bytes of a message are others than they were.
    #[test]
    fn damaged_entries_are_read_as_the_library_does_or_not_at_all(
        envelope in envelope(),
        damage in vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
    ) {
        let mut bytes = envelope.encode_to_vec();
        for (at, byte) in damage {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        check(&Bytes::from(bytes));
    }
}
