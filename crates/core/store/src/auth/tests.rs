//! Tests authorization against a naive reference checker, and the effects of auth requests.

use std::collections::BTreeSet;

use proptest::collection::vec;
use proptest::prelude::*;
use prost::Message as _;
use quoin_api::authpb::Permission;
use quoin_api::authpb::permission::Type;
use quoin_api::error::Error;
use quoin_api::etcdserverpb::request_op::Request as Operation;
use quoin_api::etcdserverpb::*;

use super::*;
use crate::{EntryData, EntryReply, Store};

mod script;

/// A permission as `(type, key, range_end)`.
type TestPermission = (Type, Bytes, Bytes);

fn key() -> impl Strategy<Value = Bytes> {
    const KEYS: [&[u8]; 7] = [b"a", b"a\0", b"ab", b"b", b"c", b"\xff", b"\xff\xff"];
    prop::sample::select(&KEYS[..]).prop_map(Bytes::from_static)
}

fn end() -> impl Strategy<Value = Bytes> {
    prop_oneof![2 => Just(Bytes::new()), 1 => Just(Bytes::from_static(&[0])), 3 => key()]
}

fn right() -> impl Strategy<Value = TestPermission> {
    const KINDS: [Type; 3] = [Type::Read, Type::Write, Type::Readwrite];
    (prop::sample::select(&KINDS[..]), key(), end())
}

/// Returns whether `key` is in the range, where `end` is encoded like a request's `range_end`.
fn contains(begin: &Bytes, end: &Bytes, key: &[u8]) -> bool {
    match &end[..] {
        [] => *begin == *key,
        [0] => begin <= key,
        end => begin <= key && key < end,
    }
}

/// The reference checker: a range is allowed if every key in it is. The result only changes at
/// permission boundaries, so it suffices to test those and the start key.
fn reference_allows(granted: &[TestPermission], wanted: Type, begin: &Bytes, end: &Bytes) -> bool {
    let holds = |kind: &Type| *kind == Type::Readwrite || *kind == wanted;
    let mut boundaries = BTreeSet::from([begin.to_vec()]);
    for (_, key, last) in granted {
        boundaries.extend([key.to_vec(), [&key[..], &[0]].concat(), last.to_vec()]);
    }
    let is_allowed =
        |key: &[u8]| granted.iter().any(|(kind, from, to)| holds(kind) && contains(from, to, key));
    let mut inside = boundaries.iter().filter(|boundary| contains(begin, end, boundary));
    inside.all(|boundary| is_allowed(boundary))
}

/// Builds an auth state in which user `u` has the `granted` permissions, split across two roles.
fn auth_with(granted: &[TestPermission]) -> Auth {
    let permission = |(kind, key, range_end): &TestPermission| Permission {
        perm_type: (*kind).into(),
        key: key.clone(),
        range_end: range_end.clone(),
    };
    let (left, right) = granted.split_at(granted.len() / 2);
    let role = |name: &str, rights: &[TestPermission]| authpb::Role {
        name: Bytes::from(name.to_owned()),
        key_permission: rights.iter().map(permission).collect(),
    };
    let roles = vec!["left".to_owned(), "right".to_owned(), "gone".to_owned()];
    let user = authpb::User { name: "u".into(), roles, ..Default::default() };
    Auth::restored(true, 7, vec![user], vec![role("left", left), role("right", right)]).unwrap()
}

fn user() -> RequestUser {
    RequestUser { name: "u".to_owned(), auth_revision: 7 }
}

/// Returns whether the range is non-empty. The tests ignore etcd's behavior for empty ranges.
fn is_range((_, key, end): &TestPermission) -> bool {
    end.is_empty() || end[..] == [0] || key < end
}

fn operation(depth: u32) -> BoxedStrategy<Operation> {
    let range = (key(), end()).prop_map(|(key, range_end)| {
        Operation::RequestRange(RangeRequest { key, range_end, ..Default::default() })
    });
    let put = (key(), any::<bool>(), 0..4_i64).prop_map(|(key, prev_kv, lease)| {
        Operation::RequestPut(PutRequest { key, prev_kv, lease, ..Default::default() })
    });
    let delete = (key(), end(), any::<bool>()).prop_map(|(key, range_end, prev_kv)| {
        Operation::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv })
    });
    if depth == 0 {
        return prop_oneof![range, put, delete].boxed();
    }
    let inner = txn(depth - 1).prop_map(Operation::RequestTxn);
    prop_oneof![2 => range, 2 => put, 2 => delete, 1 => inner].boxed()
}

fn txn(depth: u32) -> impl Strategy<Value = TxnRequest> {
    let operations = || {
        let wrap = |request| RequestOp { request: Some(request) };
        vec(operation(depth).prop_map(wrap), 0..3)
    };
    let compare = (key(), end()).prop_map(|(key, range_end)| Compare {
        key,
        range_end,
        ..Default::default()
    });
    (vec(compare, 0..2), operations(), operations())
        .prop_map(|(compare, success, failure)| TxnRequest { compare, success, failure })
}

/// Collects every permission that `txn` requires. Lease 1 has key `b`, and lease 2 has `a` and `c`.
fn needs(txn: &TxnRequest, out: &mut Vec<TestPermission>) {
    let one = Bytes::new;
    out.extend(txn.compare.iter().map(|it| (Type::Read, it.key.clone(), it.range_end.clone())));
    for operation in txn.success.iter().chain(&txn.failure) {
        match operation.request.as_ref().unwrap() {
            Operation::RequestRange(it) => {
                out.push((Type::Read, it.key.clone(), it.range_end.clone()));
            }
            Operation::RequestPut(it) => {
                out.push((Type::Write, it.key.clone(), one()));
                if it.prev_kv {
                    out.push((Type::Read, it.key.clone(), one()));
                }
                let attached: &[&'static str] = match it.lease {
                    1 => &["b"],
                    2 => &["a", "c"],
                    _ => &[],
                };
                out.extend(attached.iter().map(|key| (Type::Write, Bytes::from(*key), one())));
            }
            Operation::RequestDeleteRange(it) => {
                out.push((Type::Write, it.key.clone(), it.range_end.clone()));
                if it.prev_kv {
                    out.push((Type::Read, it.key.clone(), it.range_end.clone()));
                }
            }
            Operation::RequestTxn(inner) => needs(inner, out),
        }
    }
}

fn leases() -> crate::lease::Leases {
    let mut leases = crate::lease::Leases::default();
    for (id, keys) in [(1, &["b"][..]), (2, &["a", "c"]), (3, &[])] {
        leases.grant(id, 60).unwrap();
        keys.iter().for_each(|key| leases.attach(id, key.as_bytes()));
    }
    leases
}

proptest! {
    // Many generated cases are rejected, so lift the reject limit to allow
    // `PROPTEST_CASES=1000000`.
    #![proptest_config(ProptestConfig {
        failure_persistence: None,
        max_global_rejects: u32::MAX,
        ..ProptestConfig::default()
    })]

    #[test]
    fn range_is_allowed_iff_every_key_is(
        granted in vec(right(), 0..7),
        (_, key, end) in right().prop_filter("a range", is_range),
    ) {
        let granted: Vec<TestPermission> = granted.into_iter().filter(is_range).collect();
        let (auth, leases, user) = (auth_with(&granted), leases(), user());
        let access = PermissionChecker::new(&auth, &leases, &user);
        let expected = reference_allows(&granted, Type::Read, &key, &end);
        prop_assert_eq!(access.check_read(&key, &end).is_ok(), expected);
    }

    #[test]
    fn txn_is_allowed_iff_every_operation_is(
        granted in vec(right(), 0..9),
        txn in txn(2),
    ) {
        let mut needed = Vec::new();
        needs(&txn, &mut needed);
        prop_assume!(needed.iter().all(is_range));
        let granted: Vec<TestPermission> = granted.into_iter().filter(is_range).collect();
        let expected =
            needed.iter().all(|(kind, key, end)| reference_allows(&granted, *kind, key, end));
        let (auth, leases, user) = (auth_with(&granted), leases(), user());
        let checked = PermissionChecker::new(&auth, &leases, &user).check_txn(&txn);
        prop_assert_eq!(checked, if expected { Ok(()) } else { Err(Error::PermissionDenied) });
    }
}

/// Permission for a single key must not be confused with an open-ended range. Otherwise a user who
/// may watch one key could watch all later keys.
#[test]
fn single_key_permission_does_not_cover_later_keys() {
    let granted = [(Type::Read, Bytes::from("k"), Bytes::new())];
    let (auth, leases, user) = (auth_with(&granted), leases(), user());
    let access = PermissionChecker::new(&auth, &leases, &user);
    assert_eq!(access.check_read(b"k", b""), Ok(()));
    assert_eq!(access.check_read(b"k", b"\0"), Err(Error::PermissionDenied));
    assert_eq!(access.check_read(b"k", b"l"), Err(Error::PermissionDenied));
    assert_eq!(access.check_read(b"k\0", b""), Err(Error::PermissionDenied));
}

#[test]
fn result_depends_on_user_and_auth_revision() {
    let granted = [(Type::Readwrite, Bytes::from("k"), Bytes::new())];
    let (auth, leases) = (auth_with(&granted), leases());
    let check = |name: &str, auth_revision| {
        let user = RequestUser { name: name.to_owned(), auth_revision };
        let access = PermissionChecker::new(&auth, &leases, &user);
        (access.check_read(b"k", b""), access.check_root())
    };
    // A transaction without keys needs no permission, but a stale auth revision still fails it.
    let check_revision = |auth_revision| {
        let user = RequestUser { name: "u".to_owned(), auth_revision };
        PermissionChecker::new(&auth, &leases, &user).check_revision()
    };
    assert_eq!([0, 6, 7].map(check_revision), [Ok(()), Err(Error::AuthOldRevision), Ok(())]);
    assert_eq!(check("", 0), (Err(Error::UserEmpty), Err(Error::UserEmpty)));
    assert_eq!(check("u", 6), (Err(Error::AuthOldRevision), Err(Error::PermissionDenied)));
    assert_eq!(check("u", 8), (Ok(()), Err(Error::PermissionDenied)));
    assert_eq!(check("v", 7), (Err(Error::PermissionDenied), Err(Error::UserNotFound)));
}

/// A grant must not recompute state for each user of the role, which would also slow down replay.
#[test]
fn grant_takes_effect_without_copying_users() {
    let before = auth_with(&[(Type::Write, "a".into(), "b".into())]);
    let mut auth = Arc::new(before.clone());
    let (key, range_end) = ("b".into(), "c".into());
    let perm = Some(Permission { perm_type: Type::Write.into(), key, range_end });
    let grant = AuthRoleGrantPermissionRequest { name: "left".to_owned(), perm };
    Auth::run(&mut auth, 1, AuthOperation::RoleGrantPermission(grant)).unwrap();
    assert!(Arc::ptr_eq(&auth.users, &before.users));
    assert_eq!(auth.writable_ranges("u"), [(&b"a"[..], &b"c"[..])]);
}
