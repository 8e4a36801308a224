//! Store tests that apply etcd-encoded entries, and a reference model for randomized testing.

use std::assert_matches;

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use prost::Message;
use quoin_api::error::Error;
use quoin_api::etcdserverpb::request_op::Request as Operation;
use quoin_api::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmType, CompactionRequest, DeleteRangeRequest,
    InternalRaftRequest, LeaseCheckpoint, LeaseCheckpointRequest, LeaseGrantRequest,
    LeaseRevokeRequest, PutRequest, RangeRequest, Request as V2Request, RequestHeader, RequestOp,
    TxnRequest,
};
use quoin_api::membershippb::{
    Attributes, ClusterMemberAttrSetRequest, ClusterVersionSetRequest, DowngradeInfoSetRequest,
};
use quoin_api::raftpb::ConfChange;

use super::{Applied, EntryData, EntryReply, Fatal, Store};
use crate::{AppliedEntry, Member, ReadBudget, RequestKind, Tally};

mod compares;
mod exhaustive;
mod extremes;
mod model;
mod random;
mod replies;
mod salvage;

/// Applies a request as the next entry.
fn apply(store: &mut Store, request: InternalRaftRequest) -> Result<EntryReply, Error> {
    let entry = Bytes::from(request.encode_to_vec());
    let index = store.applied().index;
    let applied = store.apply_for(index + 1, 1, EntryData::Normal(&entry), |_| true);
    applied.expect("the entry is applied without a fatal error").reply()
}

fn apply_bytes(store: &mut Store, entry: &[u8]) -> Result<Applied, Fatal> {
    let entry = Bytes::copy_from_slice(entry);
    let index = store.applied().index;
    store.apply(index + 1, 1, EntryData::Normal(&entry))
}

fn put(key: &str, value: &str) -> PutRequest {
    let (key, value) = (Bytes::from(key.to_owned()), Bytes::from(value.to_owned()));
    PutRequest { key, value, ..PutRequest::default() }
}

fn put_request(put: PutRequest) -> InternalRaftRequest {
    InternalRaftRequest { put: Some(put), ..InternalRaftRequest::default() }
}

fn delete_request(key: &str) -> InternalRaftRequest {
    let key = Bytes::from(key.to_owned());
    let delete_range = Some(DeleteRangeRequest { key, ..DeleteRangeRequest::default() });
    InternalRaftRequest { delete_range, ..InternalRaftRequest::default() }
}

fn txn_request(success: Vec<Operation>) -> InternalRaftRequest {
    let success = success.into_iter().map(|request| RequestOp { request: Some(request) });
    let txn = TxnRequest { success: success.collect(), ..TxnRequest::default() };
    InternalRaftRequest { txn: Some(txn), ..InternalRaftRequest::default() }
}

fn compact_request(revision: i64) -> InternalRaftRequest {
    let compaction = Some(CompactionRequest { revision, physical: false });
    InternalRaftRequest { compaction, ..InternalRaftRequest::default() }
}

fn grant_request(id: i64, ttl: i64) -> InternalRaftRequest {
    let lease_grant = Some(LeaseGrantRequest { id, ttl });
    InternalRaftRequest { lease_grant, ..InternalRaftRequest::default() }
}

fn revoke_request(id: i64) -> InternalRaftRequest {
    let lease_revoke = Some(LeaseRevokeRequest { id });
    InternalRaftRequest { lease_revoke, ..InternalRaftRequest::default() }
}

fn alarm_request(action: i32, member_id: u64, alarm: AlarmType) -> InternalRaftRequest {
    let alarm = Some(AlarmRequest { action, member_id, alarm: alarm as i32 });
    InternalRaftRequest { alarm, ..InternalRaftRequest::default() }
}

/// Returns the revision in a response header.
fn revision_of(reply: Result<EntryReply, Error>) -> i64 {
    let header = match reply.expect("the request succeeds") {
        EntryReply::Auth(revision, _) => return revision,
        EntryReply::None | EntryReply::Members(_) | EntryReply::V2(_) => None,
        EntryReply::Range(response) => response.header,
        EntryReply::Put(response) => response.header,
        EntryReply::DeleteRange(response) => response.header,
        EntryReply::Txn(response) => response.header,
        EntryReply::Compaction(response) => response.header,
        EntryReply::LeaseGrant(response) => response.header,
        EntryReply::LeaseRevoke(response) => response.header,
        EntryReply::LeaseCheckpoint(response) => response.header,
        EntryReply::Alarm(response) => response.header,
    };
    header.expect("the response has a header").revision
}

/// A page of a streamed range is limited by bytes, even when large values follow many small ones.
/// The page stops before the key that would exceed the limit.
#[test]
fn range_page_stops_at_the_byte_limit() {
    let mut store = Store::new();
    for n in 0..50_u8 {
        let value = Bytes::from(vec![b'v'; if n < 40 { 1 } else { 10_000 }]);
        let put = PutRequest { key: Bytes::from(vec![n]), value, ..PutRequest::default() };
        apply(&mut store, put_request(put)).unwrap();
    }
    let view = store.view();
    let page = |request: &RangeRequest| {
        let mut bound = ReadBudget::UNLIMITED;
        let page = view.range_page_within(request, 20_000, &mut bound).unwrap().unwrap();
        (page.kvs.len(), page.more, page.count)
    };
    let mut range = RangeRequest { range_end: Bytes::from_static(&[0]), ..Default::default() };
    let expected = [
        (0, 41, true),
        (41, 1, true),
        (40, 1, true),
        (48, 1, true),
        (49, 1, false),
        (50, 0, false),
    ];
    for (first, keys, more) in expected {
        range.key = Bytes::from(vec![first]);
        assert_eq!(page(&range), (keys, more, 0), "from {first}");
    }
    (range.key, range.limit) = (Bytes::from(vec![0]), 40);
    assert_eq!(page(&range), (40, true, 0));
    (range.key, range.limit) = (Bytes::from(vec![48]), 1);
    assert_eq!(page(&range), (1, true, 0), "the key limit also applies");
    let mut bound = ReadBudget { keys: 5, bytes: 1 << 20 };
    assert_eq!(view.range_page_within(&range, 20_000, &mut bound).unwrap().unwrap().kvs.len(), 1);
    (range.key, range.limit) = (Bytes::from(vec![0]), 0);
    let mut bound = ReadBudget { keys: 5, bytes: 1 << 20 };
    assert_eq!(view.range_page_within(&range, 20_000, &mut bound), Ok(None));
}

/// Covers the periodic pruning of candidates that starts at twice the limit.
#[test]
fn limit_applies_after_sorting_for_large_ranges() {
    let mut store = Store::new();
    for n in 0..1500_u32 {
        let key = Bytes::from((n * 7 % 1000).to_be_bytes().to_vec());
        let value = Bytes::from((n * 11 % 600).to_be_bytes().to_vec());
        apply(&mut store, put_request(PutRequest { key, value, ..Default::default() })).unwrap();
    }
    let (view, all) = (store.view(), Bytes::from_static(&[0]));
    for (target, order) in (0..5).flat_map(|target| [(target, 1), (target, 2)]) {
        for revision in [0, 1200] {
            let range = RangeRequest {
                key: all.clone(),
                range_end: all.clone(),
                revision,
                sort_target: target,
                sort_order: order,
                ..RangeRequest::default()
            };
            let whole = view.range(&range).unwrap();
            assert!(whole.kvs.len() >= 1000 && !whole.more);
            for limit in [1, 7, 300, 999, 1000, 1001] {
                let limit_usize = usize::try_from(limit).unwrap();
                let cut = view.range(&RangeRequest { limit, ..range.clone() }).unwrap();
                let kept = whole.kvs.len().min(limit_usize);
                assert_eq!(cut.kvs, whole.kvs[..kept], "{target} {order} {limit}");
                assert_eq!((cut.more, cut.count), (kept < whole.kvs.len(), whole.count));
            }
        }
    }
}

#[test]
fn entries_must_have_consecutive_indexes() {
    let mut store = Store::new();
    let empty = Bytes::new();
    let gap = store.apply(2, 1, EntryData::Normal(&empty)).unwrap_err();
    assert_eq!(gap, Fatal::OutOfOrder { index: 2, applied: 0 });
    let first = store.apply(1, 3, EntryData::Normal(&empty)).unwrap();
    assert_eq!((first.request_id, first.reply()), (0, Ok(EntryReply::None)));
    assert_eq!(store.applied(), AppliedEntry { index: 1, term: 3 });
    let again = store.apply(1, 3, EntryData::Normal(&empty)).unwrap_err();
    assert_eq!(again, Fatal::OutOfOrder { index: 1, applied: 1 });
}

#[test]
fn only_requests_that_change_keys_advance_the_revision() {
    let mut store = Store::new();
    assert_eq!(store.view().revision(), 1);
    assert_eq!(revision_of(apply(&mut store, delete_request("a"))), 1);
    assert_eq!(revision_of(apply(&mut store, put_request(put("a", "1")))), 2);
    let lost = PutRequest { lease: 9, ..put("a", "2") };
    assert_eq!(apply(&mut store, put_request(lost)), Err(Error::LeaseNotFound));
    assert_eq!(revision_of(apply(&mut store, txn_request(vec![]))), 2);
    assert_eq!(revision_of(apply(&mut store, delete_request("a"))), 3);
    assert_eq!(
        store.applied(),
        AppliedEntry { index: 5, term: 1 },
        "a rejected entry still counts as applied"
    );
}

#[test]
fn request_id_comes_from_the_entry_or_its_header() {
    let mut store = Store::new();
    let header = Some(RequestHeader { id: 7, ..RequestHeader::default() });
    let request = InternalRaftRequest { header, ..put_request(put("a", "1")) };
    let applied = apply_bytes(&mut store, &request.encode_to_vec()).unwrap();
    assert_eq!(applied.request_id, 7);
    let request = InternalRaftRequest { id: 8, ..request };
    let applied = apply_bytes(&mut store, &request.encode_to_vec()).unwrap();
    assert_eq!(applied.request_id, 8);
}

/// A transaction with a put and a range at an unavailable revision must fail as a whole, on every
/// member. In etcd 3.5 and 3.6, members diverge on it.
#[test]
fn txn_with_an_invalid_revision_changes_nothing() {
    for revision in [-5, 1, 2, 9] {
        let mut store = Store::new();
        for value in ["1", "2", "3"] {
            apply(&mut store, put_request(put("a", value))).unwrap();
        }
        apply(&mut store, compact_request(3)).unwrap();
        let range = RangeRequest { key: Bytes::from("a"), revision, ..RangeRequest::default() };
        let operations = vec![Operation::RequestPut(put("b", "1")), Operation::RequestRange(range)];
        let expected = if revision == 9 { Error::FutureRevision } else { Error::Compacted };
        assert_eq!(apply(&mut store, txn_request(operations)), Err(expected));
        assert_eq!(store.view().revision(), 4);
        assert_eq!(store.view().keys(), 1);
    }
}

/// One transaction deletes all keys and puts one again. At that revision etcd's hash sees the
/// deletion and treats the store as empty, so it covers everything that the previous compaction
/// kept. The expected hashes come from etcd 3.7.1.
#[test]
fn hash_treats_a_key_recreated_at_its_revision_as_deleted() {
    let mut store = Store::new();
    for (key, value) in [("a", "1"), ("b", "2"), ("a", "3")] {
        apply(&mut store, put_request(put(key, value))).unwrap();
    }
    apply(&mut store, compact_request(4)).unwrap();
    let hash = |store: &Store, at| store.view().hash_kv(at).unwrap().hash;
    assert_eq!(hash(&store, 0), 1_107_643_163);
    let (key, range_end) = (Bytes::from_static(b"\0"), Bytes::from_static(b"\0"));
    let all = DeleteRangeRequest { key, range_end, ..DeleteRangeRequest::default() };
    let operations = vec![Operation::RequestDeleteRange(all), Operation::RequestPut(put("b", "9"))];
    apply(&mut store, txn_request(operations)).unwrap();
    assert_eq!(hash(&store, 0), 2_619_071_123);
    apply(&mut store, put_request(put("c", "1"))).unwrap();
    assert_eq!(hash(&store, 0), 2_855_626_682);
    assert_eq!(hash(&store, 5), 2_619_071_123);
}

/// With the "all keys" range end, etcd allows a transaction to delete and put the same key. etcd
/// loses the key on a compaction at exactly that revision; quoin must keep it.
#[test]
fn key_deleted_and_put_in_one_txn_survives_compaction() {
    let mut store = Store::new();
    apply(&mut store, put_request(put("a", "1"))).unwrap();
    let (key, range_end) = (Bytes::from("a"), Bytes::from_static(&[0]));
    let delete = DeleteRangeRequest { key, range_end, prev_kv: false };
    let operations =
        vec![Operation::RequestDeleteRange(delete), Operation::RequestPut(put("a", "2"))];
    assert_eq!(revision_of(apply(&mut store, txn_request(operations))), 3);
    apply(&mut store, compact_request(3)).unwrap();
    while store.collect(1) {}
    let pair = store.view().value_at(b"a", 3).unwrap().expect("the key exists");
    assert_eq!((&pair.value[..], pair.create_revision, pair.version), (&b"2"[..], 3, 1));
}

/// Guards against a known etcd bug: compaction dropped a tombstone at the newest revision, so the
/// revision went backward after a restart.
#[test]
fn tombstone_at_the_compacted_revision_is_kept_until_the_next_compaction() {
    let mut store = Store::new();
    apply(&mut store, put_request(put("a", "1"))).unwrap();
    apply(&mut store, delete_request("a")).unwrap();
    apply(&mut store, compact_request(3)).unwrap();
    while store.collect(1) {}
    let events: Vec<_> = store.view().events_from(3).unwrap().map(Result::unwrap).collect();
    assert_eq!(events.len(), 1);
    assert!(events[0].is_delete);
    assert_eq!((&events[0].pair.key[..], events[0].pair.mod_revision), (&b"a"[..], 3));
    assert_eq!(store.view().revision(), 3);
    apply(&mut store, put_request(put("b", "1"))).unwrap();
    apply(&mut store, compact_request(4)).unwrap();
    while store.collect(1) {}
    assert_eq!(store.kv.index.count().total, 1);
    let left = store.kv.history.view().record(crate::Revision::first_of(4)).unwrap();
    assert_eq!(store.view().size(), left.unwrap().bytes.len());
}

#[test]
fn compaction_rejects_compacted_and_future_revisions() {
    let mut store = Store::new();
    assert_eq!(apply(&mut store, compact_request(-1)), Err(Error::Compacted));
    assert_eq!(revision_of(apply(&mut store, compact_request(0))), 1);
    assert_eq!(apply(&mut store, compact_request(0)), Err(Error::Compacted));
    assert_eq!(apply(&mut store, compact_request(2)), Err(Error::FutureRevision));
    assert_eq!(store.view().compact_revision(), 0);
    assert!(store.view().events_from(-1).is_err());
}

#[test]
fn revoking_a_lease_deletes_its_keys() {
    let mut store = Store::new();
    assert_eq!(apply(&mut store, grant_request(0, 10)), Err(Error::LeaseNotFound));
    assert_eq!(apply(&mut store, grant_request(1, 9_000_000_001)), Err(Error::LeaseTtlTooLarge));
    for id in [1, i64::MIN, 3] {
        assert_eq!(revision_of(apply(&mut store, grant_request(id, 10))), 1);
    }
    assert_eq!(apply(&mut store, grant_request(3, 10)), Err(Error::LeaseExists));
    for (key, lease) in [("b", 1), ("a", 1), ("c", 3), ("c", 1), ("d", 1), ("d", 0), ("e", 1)] {
        apply(&mut store, put_request(PutRequest { lease, ..put(key, "v") })).unwrap();
    }
    apply(&mut store, delete_request("e")).unwrap();
    let keys: Vec<_> = store.view().lease(1).unwrap().keys().collect();
    assert_eq!(keys, [b"a", b"b", b"c"]);
    assert_eq!(store.view().lease(3).unwrap().keys().count(), 0);
    let ids: Vec<_> = store.view().leases().map(|lease| lease.id).collect();
    assert_eq!(ids, [i64::MIN, 1, 3]);

    let revision = store.view().revision();
    assert_eq!(revision_of(apply(&mut store, revoke_request(1))), revision + 1);
    let events: Vec<_> =
        store.view().events_from(revision + 1).unwrap().map(Result::unwrap).collect();
    let deleted: Vec<_> =
        events.iter().map(|event| (event.revision.sub, &event.pair.key[..])).collect();
    assert_eq!(deleted, [(0, &b"a"[..]), (1, b"b"), (2, b"c")]);
    assert_eq!(apply(&mut store, revoke_request(1)), Err(Error::LeaseNotFound));
    assert_eq!(revision_of(apply(&mut store, revoke_request(3))), revision + 1);
    assert_eq!(store.view().lease_count(), 1);
}

#[test]
fn lease_checkpoint_stores_the_remaining_ttl() {
    let mut store = Store::new();
    apply(&mut store, grant_request(5, 100)).unwrap();
    let checkpoints = [(5, 40), (6, 40)];
    let checkpoints = checkpoints.map(|(id, remaining_ttl)| LeaseCheckpoint { id, remaining_ttl });
    let lease_checkpoint = Some(LeaseCheckpointRequest { checkpoints: checkpoints.to_vec() });
    let request = InternalRaftRequest { lease_checkpoint, ..InternalRaftRequest::default() };
    apply(&mut store, request).unwrap();
    let lease = store.view().lease(5).unwrap();
    assert_eq!((lease.ttl_s, lease.remaining_ttl_s), (100, 40));
    assert!(store.view().lease(6).is_none());
}

#[test]
fn alarms_restrict_accepted_requests() {
    const RAISE: i32 = 1;
    const CLEAR: i32 = 2;
    let mut store = Store::new();
    apply(&mut store, put_request(put("a", "1"))).unwrap();
    apply(&mut store, grant_request(1, 10)).unwrap();
    apply(&mut store, alarm_request(RAISE, 7, AlarmType::Nospace)).unwrap();
    let alarm = AlarmMember { member_id: 7, alarm: AlarmType::Nospace as i32 };
    assert_eq!(store.view().alarms(AlarmType::None), [alarm]);
    assert_eq!(store.view().alarms(AlarmType::Corrupt), []);

    let inner_put = || vec![Operation::RequestPut(put("a", "1"))];
    let full = Err(Error::NoSpace);
    assert_eq!(apply(&mut store, put_request(put("a", "1"))), full);
    assert_eq!(apply(&mut store, txn_request(inner_put())), full);
    assert_eq!(apply(&mut store, grant_request(2, 10)), full);
    apply(&mut store, txn_request(vec![])).unwrap();
    apply(&mut store, delete_request("a")).unwrap();
    apply(&mut store, compact_request(2)).unwrap();

    apply(&mut store, alarm_request(RAISE, 8, AlarmType::Corrupt)).unwrap();
    let corrupt = Err(Error::Corrupt);
    assert_eq!(apply(&mut store, put_request(put("a", "1"))), corrupt);
    assert_eq!(apply(&mut store, delete_request("a")), corrupt);
    assert_eq!(apply(&mut store, txn_request(vec![])), corrupt);
    assert_eq!(apply(&mut store, compact_request(3)), corrupt);
    assert_eq!(apply(&mut store, revoke_request(1)), corrupt);

    apply(&mut store, alarm_request(CLEAR, 8, AlarmType::Corrupt)).unwrap();
    apply(&mut store, alarm_request(CLEAR, 7, AlarmType::Nospace)).unwrap();
    let cleared = apply(&mut store, alarm_request(CLEAR, 7, AlarmType::Nospace)).unwrap();
    assert_matches!(cleared, EntryReply::Alarm(response) if response.alarms.is_empty());
    apply(&mut store, put_request(put("a", "1"))).unwrap();
}

fn add_member(store: &mut Store, id: u64, url: &str) -> Applied {
    let member = Member { id, peer_urls: vec![url.to_owned()], ..Member::default() };
    let context = Bytes::from(member.to_json(Some(false)));
    let change = ConfChange { id: 77, r#type: 0, node_id: id, context };
    let entry = Bytes::from(change.encode_to_vec());
    let index = store.applied().index;
    store.apply_for(index + 1, 1, EntryData::ConfChange(&entry), |id| id == 77).unwrap()
}

#[test]
fn rejected_conf_change_has_node_id_zero() {
    let mut store = Store::new();
    let added = add_member(&mut store, 5, "http://a:1");
    assert_eq!(added.request_id, 77);
    assert_eq!(added.conf_change.as_ref().unwrap().node_id, 5);
    assert_matches!(added.reply(), Ok(EntryReply::Members(members)) if members.len() == 1);
    let refused = add_member(&mut store, 6, "http://a:1");
    assert_eq!(refused.reply(), Err(Error::PeerUrlExists));
    assert_eq!(refused.conf_change.unwrap().node_id, 0);
    assert_eq!(store.applied(), AppliedEntry { index: 2, term: 1 });
}

/// etcd 3.5 publishes member attributes as v2 requests; 3.6 and 3.7 use `InternalRaftRequest`
/// fields.
#[test]
fn member_attributes_are_accepted_in_v2_and_v3_form() {
    let mut store = Store::new();
    add_member(&mut store, 0xabc, "http://a:1");
    let old = |path: &str, val: &str| V2Request {
        id: 4,
        method: "PUT".to_owned(),
        path: Bytes::from(path.to_owned()),
        val: Bytes::from(val.to_owned()),
        ..V2Request::default()
    };
    let json = r#"{"name":"old","clientURLs":["http://c:1"]}"#;
    let attributes = old("/0/members/abc/attributes", json).encode_to_vec();
    assert_eq!(apply_bytes(&mut store, &attributes).unwrap().request_id, 4);
    apply_bytes(&mut store, &old("/0/version", "3.5.0").encode_to_vec()).unwrap();
    let member = store.membership().member(0xabc).unwrap().clone();
    assert_eq!((member.name.as_str(), member.client_urls.len()), ("old", 1));
    assert_eq!(store.membership().version().unwrap().to_string(), "3.5.0");

    let wrapped =
        InternalRaftRequest { v2: Some(old("/0/version", "3.6.0")), ..Default::default() };
    apply(&mut store, wrapped).unwrap();
    assert_eq!(store.membership().version().unwrap().to_string(), "3.6.0");

    let member_attributes = Some(Attributes { name: "new".to_owned(), client_urls: vec![] });
    let set = ClusterMemberAttrSetRequest { member_id: 0xabc, member_attributes };
    apply(
        &mut store,
        InternalRaftRequest { cluster_member_attr_set: Some(set), ..Default::default() },
    )
    .unwrap();
    let set = ClusterVersionSetRequest { ver: "3.7.0".to_owned() };
    apply(&mut store, InternalRaftRequest { cluster_version_set: Some(set), ..Default::default() })
        .unwrap();
    let set = DowngradeInfoSetRequest { enabled: true, ver: "3.6.0".to_owned() };
    apply(&mut store, InternalRaftRequest { downgrade_info_set: Some(set), ..Default::default() })
        .unwrap();
    assert_eq!(store.membership().member(0xabc).unwrap().name, "new");
    assert_eq!(store.membership().version().unwrap().to_string(), "3.7.0");
    assert_eq!(store.membership().downgrade().target_version.as_deref(), Some("3.6.0"));
    assert_eq!(store.view().revision(), 1);
}

#[test]
fn transaction_is_applied_up_to_etcds_nesting_and_never_skipped() {
    let nested = |levels| {
        let mut request = txn_request(vec![Operation::RequestPut(put("a", "1"))]);
        for _ in 0..levels {
            request = txn_request(vec![Operation::RequestTxn(request.txn.unwrap())]);
        }
        request
    };

    let mut store = Store::new();
    assert_eq!(revision_of(apply(&mut store, nested(128))), 2);
    let fatal = apply_bytes(&mut store, &nested(129).encode_to_vec()).unwrap_err();
    assert_matches!(fatal, Fatal::Undecodable { index: 2, .. }, "{fatal}");
}

#[test]
fn auth_request_whose_name_is_not_utf8_is_applied() {
    let mut store = Store::new();
    let mut request = |field, name: &[u8]| {
        let mut message = Vec::new();
        prost::encoding::bytes::encode(1, &name.to_vec(), &mut message);
        // A header with only an ID.
        let mut entry = b"\xa2\x06\x02\x08\x07".to_vec();
        prost::encoding::bytes::encode(field, &message, &mut entry);
        apply_bytes(&mut store, &entry).unwrap().reply().map(drop)
    };

    let [change_password, add_role, delete_role] = [1103, 1200, 1201];
    assert_eq!(request(change_password, b"ren\xe9"), Err(Error::UserNotFound));
    assert_eq!(request(add_role, b"caf\xe9"), Ok(()));
    assert_eq!(request(delete_role, b"caf\xe9"), Ok(()));
}

#[test]
fn unsupported_entry_is_fatal_and_changes_nothing() {
    let mut store = Store::new();
    apply(&mut store, put_request(put("a", "1"))).unwrap();
    let version = ClusterVersionSetRequest { ver: "latest".to_owned() };
    let version = InternalRaftRequest { cluster_version_set: Some(version), ..Default::default() };
    let method = "PUT".to_owned();
    let path = Bytes::from("/0/version");
    let v2_version = V2Request { method, path, val: Bytes::from("x"), ..V2Request::default() };
    let cases = [
        b"\xff\xff".to_vec(),
        InternalRaftRequest { id: 5, ..Default::default() }.encode_to_vec(),
        b"\xc2\xbb\x01\x00".to_vec(), // a field from a future release
        version.encode_to_vec(),
        v2_version.encode_to_vec(),
    ];
    for case in cases {
        let fatal = apply_bytes(&mut store, &case).unwrap_err();
        let understood = matches!(fatal, Fatal::OutOfOrder { .. } | Fatal::ConfChange { .. });
        assert!(!understood, "{case:x?}: {fatal}");
        assert_eq!(store.applied(), AppliedEntry { index: 1, term: 1 });
    }
    assert_eq!(store.view().revision(), 2);
}

/// Generates corrupted or entirely random entries.
fn malformed_entry() -> impl Strategy<Value = Vec<u8>> {
    let valid = prop_oneof![
        Just(put_request(PutRequest { lease: 3, prev_kv: true, ..put("a", "1") })),
        Just(delete_request("a")),
        Just(txn_request(vec![Operation::RequestPut(put("a", "2"))])),
        Just(compact_request(2)),
        Just(grant_request(3, 60)),
        Just(revoke_request(3)),
        Just(alarm_request(1, 5, AlarmType::Nospace)),
    ];
    let corruption = vec((any::<prop::sample::Index>(), any::<u8>()), 0..3);
    let corrupted = (valid, corruption).prop_map(|(request, corruption)| {
        let mut entry = request.encode_to_vec();
        for (at, byte) in corruption {
            let at = at.index(entry.len());
            entry[at] = byte;
        }
        entry
    });
    prop_oneof![4 => corrupted, 1 => vec(any::<u8>(), 0..60)]
}

/// Formats the result of applying an entry, excluding the response.
fn summary(outcome: &Result<Applied, Fatal>) -> String {
    let summary = outcome.as_ref().map(|applied| {
        let Applied { request_id, result, conf_change, lease_change, .. } = applied;
        (request_id, result.as_ref().map(|_| ()), conf_change, lease_change)
    });
    format!("{summary:?}")
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    /// For any entry, two members either apply it identically, or both fail and keep their state.
    #[test]
    fn apply_is_deterministic(entries in vec((any::<bool>(), malformed_entry()), 1..40)) {
        let (mut left, mut right) = (Store::new(), Store::new());
        for (is_change, entry) in entries {
            let entry = Bytes::from(entry);
            let index = left.applied().index + 1;
            let data = match is_change {
                true => EntryData::ConfChange(&entry),
                false => EntryData::Normal(&entry),
            };
            let before = (left.applied(), left.view().hash_kv(0));
            let outcome = left.apply(index, 1, data);
            // A client waits on only one of the members, which must not affect the result.
            let awaited = right.apply_for(index, 1, data, |_| true);
            prop_assert_eq!(summary(&outcome), summary(&awaited));
            if outcome.is_err() {
                prop_assert_eq!(before, (left.applied(), left.view().hash_kv(0)));
            }
            right.collect(2);
            prop_assert_eq!(left.view().hash_kv(0), right.view().hash_kv(0));
            prop_assert_eq!(left.membership(), right.membership());
        }
    }
}

/// A store is owned by one thread, but its views and checkpoints are shared between threads.
#[test]
fn views_and_checkpoints_are_send_and_sync() {
    fn shared<T: Send + Sync + Clone>() {}
    fn sent<T: Send>() {}
    shared::<crate::View>();
    shared::<crate::Checkpoint>();
    sent::<Store>();
}

#[test]
fn tally_counts_each_operation_once_and_does_not_affect_state() {
    let previous = PutRequest { prev_kv: true, ..put("a", "new") };
    let requests = [
        grant_request(7, 60),
        put_request(put("a", "old")),
        put_request(previous),
        put_request(PutRequest { lease: 7, ..put("b", "x") }),
        put_request(PutRequest { lease: 8, ..put("c", "refused") }),
        txn_request(vec![
            Operation::RequestPut(put("d", "1")),
            Operation::RequestRange(RangeRequest::default()),
        ]),
        delete_request("a"),
        revoke_request(7),
        compact_request(4),
    ];
    let (mut counted, mut uncounted) = (Store::new(), Store::new());
    let mut last = Tally::default();
    for request in requests.clone() {
        last = counted.take_tally();
        drop(apply(&mut counted, request.clone()));
        drop(apply(&mut uncounted, request));
    }
    assert_eq!((last.deletes, last.revoked), (1, 1), "only the revocation is counted");
    let kinds = |tally: &Tally, kind| [false, true].map(|success| tally.applied(kind, success));
    let tally = uncounted.take_tally();
    assert_eq!((tally.puts, tally.put_bytes), (4, 4 + 4 + 2 + 2));
    assert_eq!((tally.deletes, tally.ranges, tally.txns), (2, 2, 2));
    assert_eq!((tally.granted_ttls_s.as_slice(), tally.revoked), (&[60][..], 1));
    assert_eq!(kinds(&tally, RequestKind::Put), [1, 3]);
    assert_eq!(kinds(&tally, RequestKind::Txn), [0, 1]);
    assert_eq!(kinds(&tally, RequestKind::Compaction), [0, 1]);
    assert_eq!(uncounted.take_tally(), Tally::default());
    let hash = |store: &Store| store.view().hash_kv(0).expect("the current revision can be hashed");
    assert_eq!(hash(&counted), hash(&uncounted));
}

/// An etcd 3.4 member proposes such a transaction, and applies both puts.
#[test]
fn unknown_sort_order_does_not_interrupt_a_transaction() {
    let mut store = Store::new();
    let range = RangeRequest { key: "a".into(), sort_order: 3, ..RangeRequest::default() };
    let txn = txn_request(vec![
        Operation::RequestPut(put("a", "1")),
        Operation::RequestRange(range),
        Operation::RequestPut(put("b", "2")),
    ]);

    apply_bytes(&mut store, &txn.encode_to_vec()).unwrap();
    assert_eq!(store.view().keys(), 2);
    assert_eq!(store.view().revision(), 2);
}
