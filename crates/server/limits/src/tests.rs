use std::time::{Duration, Instant};

use quoin_api::etcdserverpb::compare::TargetUnion;
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};

use super::*;

fn rule(subject: &str, limit: &str) -> Result<Rule, String> {
    Rule::parse(&[RULES_PREFIX, subject.as_bytes()].concat(), limit.as_bytes())
}

/// Builds a table in which every subject has been measured as empty.
fn table(rules: &[(&str, &str)]) -> LimitTable {
    let table = LimitTable::default().with_rules(rules.iter().map(|it| rule(it.0, it.1).unwrap()));
    table.accounts().iter().for_each(|account| account.measure(StoredSize::default));
    table
}

/// Returns a permit for a request by alice, given a store in which `a/old` has a 10-byte value.
fn permit(table: &LimitTable, request: &Request) -> LimitPermit {
    table.permit("alice", request, &|key| (key == b"a/old").then_some(10))
}

fn put(key: &'static str, bytes: usize) -> Request {
    Request::RequestPut(PutRequest {
        key: key.into(),
        value: vec![0; bytes].into(),
        ..Default::default()
    })
}

fn txn(success: &[Request], failure: &[Request]) -> Request {
    let wrap = |request: &Request| RequestOp { request: Some(request.clone()) };
    let [success, failure] = [success, failure].map(|it| it.iter().map(wrap).collect());
    Request::RequestTxn(TxnRequest { compare: Vec::new(), success, failure })
}

/// Returns how many of 1,000 simultaneous requests are allowed.
fn allowed(table: &LimitTable, request: &Request, now: Instant) -> usize {
    (0..1000).filter(|_| permit(table, request).charge(now).is_ok()).count()
}

#[test]
fn rules_round_trip_and_invalid_ones_are_rejected() {
    for subject in ["user/a/b", "prefix/", "prefix//a/"] {
        let read = rule(subject, r#"{"keys":1,"rate":2}"#).unwrap();
        assert_eq!(Rule::parse(&read.subject.key(), read.limit.to_json().as_bytes()), Ok(read));
    }
    for limit in ["", r#"{"key":1}"#, r#"{"rate":0}"#, r#"{"bytes":-1}"#] {
        assert!(rule("user/a", limit).is_err(), "{limit}");
    }
    for subject in ["user/", "role/a", "", &"user/".repeat(300)] {
        assert!(rule(subject, "{}").is_err(), "{subject}");
    }
}

#[test]
fn rate_allows_a_one_second_burst_and_counts_operations() {
    let (table, now) = (table(&[("user/alice", r#"{"rate":100}"#)]), Instant::now());
    let after = |millis| now + Duration::from_millis(millis);
    assert_eq!(allowed(&table, &put("a", 1), now), 100);
    assert_eq!(allowed(&table, &put("a", 1), after(250)), 25);
    assert_eq!(allowed(&table, &txn(&[], &[]), after(60_000)), 100);
    let two = [put("a", 1), put("b", 1)];
    let four = txn(&two, &[txn(&two, &two), txn(&[], &two)]);
    assert_eq!(allowed(&table, &four, after(70_000)), 25);
}

#[test]
fn request_rejected_by_one_limit_is_not_charged_to_another() {
    let table =
        table(&[("prefix/", r#"{"rate":50,"keys":2}"#), ("prefix/a/", r#"{"rate":10,"keys":1}"#)]);
    let now = Instant::now();
    assert_eq!(["a/1", "a"].map(|key| allowed(&table, &put(key, 1), now)), [10, 40]);
    let fits = ["a/1", "a/2", "b", "c"].map(|key| permit(&table, &put(key, 1)).reserve());
    assert_eq!(fits, [true, false, true, false]);
    let report = table.accounts()[1].report();
    assert_eq!((report.rejected_for_rate, report.rejected_for_size), (990, 1));
}

#[test]
fn large_response_debt_lasts_until_repaid_or_the_limit_changes() {
    let (table, now) = (table(&[("prefix/a", r#"{"bandwidth":100}"#)]), Instant::now());
    permit(&table, &put("a", 0)).charge_response(now, 1000);
    let table = table.with_rules(rule("prefix/a", r#"{"bandwidth":100}"#));
    assert_eq!(allowed(&table, &put("a", 9), now + Duration::from_secs(9)), 0);
    let now = now + Duration::from_secs(10);
    assert_eq!(allowed(&table, &put("a", 9), now), 10);
    let table = table.with_rules(rule("prefix/a", r#"{"bandwidth":200}"#));
    assert_eq!(allowed(&table, &put("a", 9), now), 20);
}

#[test]
fn writes_without_growth_pass_an_exceeded_limit() {
    let table = table(&[("prefix/a/", r#"{"bytes":5,"keys":1}"#)]);
    table.accounts()[0].measure(|| StoredSize { keys: 9, bytes: 99 });
    let delete = Request::RequestDeleteRange(DeleteRangeRequest {
        key: "a/old".into(),
        ..Default::default()
    });
    for request in [delete.clone(), txn(&[delete], &[]), put("a/old", 10), put("b", 99)] {
        assert!(permit(&table, &request).reserve(), "{request:?}");
    }
    for request in [put("a/old", 11), txn(&[], &[txn(&[put("a/new", 0)], &[])])] {
        assert!(!permit(&table, &request).reserve(), "{request:?}");
    }
}

#[test]
fn growth_stays_reserved_until_a_later_measurement() {
    let table = LimitTable::default().with_rules(rule("prefix/", r#"{"keys":1}"#));
    let (account, fits) = (&table.accounts()[0], || permit(&table, &put("b", 1)).reserve());
    assert!(!fits(), "nothing was measured");
    account.measure(StoredSize::default);
    let mut first = permit(&table, &put("a", 1));
    assert!(first.reserve());
    account.measure(|| {
        first.settle();
        StoredSize::default()
    });
    assert!(!fits() && account.is_stale(), "the write completed after the measurement started");
    account.measure(StoredSize::default);
    assert!(fits(), "the write failed, or the key was deleted");
}

/// If only puts were charged, a tenant could fill the log with compares and long keys.
#[test]
fn all_logged_bytes_count_as_bandwidth() {
    let long = || vec![1; 100_000].into();
    let compare = Compare { target_union: Some(TargetUnion::Value(long())), ..Compare::default() };
    for request in [
        Request::RequestTxn(TxnRequest { compare: vec![compare], ..TxnRequest::default() }),
        Request::RequestDeleteRange(DeleteRangeRequest { range_end: long(), ..Default::default() }),
        txn(&[], &vec![txn(&[], &[]); 1000]),
    ] {
        let table = table(&[("user/alice", r#"{"bandwidth":1000}"#)]);
        assert_eq!(allowed(&table, &request, Instant::now()), 1);
    }
    // Only one of these 1,024 puts runs.
    let tree = (0..10).fold([put("a/1", 10)], |branch, _| [txn(&branch, &branch)]);
    let table = table(&[("prefix/a/", r#"{"bandwidth":1000}"#)]);
    assert_eq!(allowed(&table, &tree[0], Instant::now()), 1);
}

/// A write that can never fit must not wait for in-flight writes, because waiting uses shared
/// capacity.
#[test]
fn only_writes_blocked_by_unmeasured_growth_may_fit_later() {
    let table = table(&[("prefix/a/", r#"{"bytes":100}"#)]);
    assert!(permit(&table, &put("a/1", 60)).reserve());
    let may_fit_later = |bytes| {
        let mut permit = permit(&table, &put("a/2", bytes));
        assert!(!permit.reserve());
        permit.may_fit_later()
    };
    assert!(may_fit_later(60) && !may_fit_later(200));
    table.accounts()[0].measure(|| StoredSize { keys: 1, bytes: 63 });
    assert!(!may_fit_later(60));
}
