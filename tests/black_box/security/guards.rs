//! The guard matrix: every method, through every entry point, against every guard.
//!
//! `guards/table.txt` has the expected results. The methods come from the protocol files, so a
//! new one fails here until it has a row. `permissions` covers permissions on keys in depth.

mod entry;
mod stack;
mod table;
mod v2;

use std::time::{Duration, Instant};

use entry::{EMPTY_STREAM, Entry, TIMEOUT};
use quoin_api::error::Error;
use quoin_api::etcdserverpb::AlarmType;
use quoin_api::rpc::Rpc;
use serde_json::Value;
use stack::Stack;
use table::{Guard, Row, rows};

/// Number of calls that must trigger a limit of one per second, even on a slow machine.
const LIMITED_CALLS_MAX: usize = 50;
/// Number of calls to an exempt method: enough to exceed that limit if they were counted.
const UNLIMITED_CALLS: usize = 3;

#[test]
fn every_method_has_a_row() {
    let mut missing: Vec<&str> = Rpc::ALL.map(Rpc::path).into();
    for row in rows() {
        missing.retain(|&path| row.grpc_path != Some(path));
    }
    assert!(missing.is_empty(), "add rows to guards/table.txt for {missing:?}");
}

/// Returns true if `response` is the rejection that `guard` produces.
fn is_rejection(guard: Guard, response: &str) -> bool {
    let error = match guard {
        Guard::Authentication => Error::UserEmpty,
        Guard::Authorization => Error::PermissionDenied,
        Guard::NoSpace | Guard::Quota => Error::NoSpace,
        Guard::Corrupt => Error::Corrupt,
        Guard::RateLimit => Error::TooManyRequests,
        Guard::Audit => unreachable!("the audit log rejects nothing"),
    };
    let is_access = matches!(guard, Guard::Authentication | Guard::Authorization);
    // `Observe` closes without a status, as in etcd.
    response.contains(error.message())
        || response == EMPTY_STREAM
        || is_access && response.contains("Insufficient credentials")
}

fn is_not_offered(response: &str) -> bool {
    ["Unimplemented", "does not forward this call", "page not found"]
        .iter()
        .any(|text| response.contains(text))
}

/// Makes every call as `user`, and returns the cells that differ from the table.
async fn check(stack: &mut Stack, guard: Guard, user: Option<&str>) -> Vec<String> {
    let mut wrong = Vec::new();
    for row in rows() {
        let is_expected = row.has(guard);
        let calls = match guard {
            Guard::RateLimit if is_expected => LIMITED_CALLS_MAX,
            Guard::RateLimit => UNLIMITED_CALLS,
            _ => 1,
        };
        for entry in Entry::offering(&row) {
            let mut response = String::new();
            for _ in 0..calls {
                response = stack.call(entry, &row, user).await;
                if is_rejection(guard, &response) {
                    break;
                }
            }
            if is_rejection(guard, &response) != is_expected || is_not_offered(&response) {
                let response: String = response.chars().take(200).collect();
                wrong.push(format!("{guard:?}, {entry:?}, {}: {response:?}", row.name));
            }
            if guard == Guard::Quota {
                // Otherwise the alarm would reject the next write in place of the quota.
                stack.set_alarm(AlarmType::Nospace, false).await;
            }
            if row.name == "Auth/AuthDisable" && user == Some("root") {
                stack.enable_auth().await;
            }
        }
    }
    wrong
}

#[track_caller]
fn assert_none(wrong: &[String]) {
    assert!(wrong.is_empty(), "cells that differ from guards/table.txt:\n{}", wrong.join("\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn auth_and_alarm_guards_match_the_table() {
    let mut stack = Stack::start(&[]).await;
    let mut wrong = check(&mut stack, Guard::Authentication, None).await;
    wrong.extend(check(&mut stack, Guard::Authorization, Some("stranger")).await);
    for (guard, alarm) in
        [(Guard::Corrupt, AlarmType::Corrupt), (Guard::NoSpace, AlarmType::Nospace)]
    {
        stack.set_alarm(alarm, true).await;
        wrong.extend(check(&mut stack, guard, Some("root")).await);
        stack.set_alarm(alarm, false).await;
    }
    assert_none(&wrong);
}

#[tokio::test(flavor = "multi_thread")]
async fn quota_guard_matches_the_table() {
    let mut stack = Stack::start(&[("quota-backend-bytes", "1")]).await;
    assert_none(&check(&mut stack, Guard::Quota, Some("root")).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn rate_limit_guard_matches_the_table() {
    let mut stack = Stack::start(&[]).await;
    stack.etcdctl("limit set user tenant --rate 1");
    assert_none(&check(&mut stack, Guard::RateLimit, Some("tenant")).await);
}

/// Returns true if `record` is the audit record for the row's call by `user`.
fn describes(record: &Value, row: &Row, user: &str) -> bool {
    let is_call = match row.name.split_once(':') {
        Some((_, "/config/local/log")) => record["op"] == "LogLevel",
        Some((method, target)) => {
            record["method"] == method && target.split('?').next() == record["path"].as_str()
        }
        // The proxy authorizes a watcher by reading its keys.
        None if row.name == "Watch/Watch" && record["op"] == "Range" => {
            user == "GrpcProxy" && record["key"] == "a/1"
        }
        None => row.name.split('/').nth(1) == record["op"].as_str(),
    };
    is_call && record["user"] == user
}

#[tokio::test(flavor = "multi_thread")]
async fn audit_log_matches_the_table() {
    let mut stack = Stack::start(&[]).await;
    let mut wrong = Vec::new();
    for entry in Entry::ALL {
        // A separate user per entry point keeps their records distinguishable.
        let user = format!("{entry:?}");
        stack.add_user(&user).await;
        let mut missing = rows();
        missing.retain(|row| row.has(Guard::Audit) && entry.offers(row));
        assert!(!missing.is_empty(), "{entry:?} offers nothing");
        for row in &missing {
            stack.call(entry, row, Some(&user)).await;
        }
        let deadline = Instant::now() + TIMEOUT;
        while !missing.is_empty() && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(100)).await;
            let records = stack.audit_records();
            missing.retain(|row| !records.iter().any(|record| describes(record, row, &user)));
        }
        wrong.extend(missing.iter().map(|row| format!("Audit, {entry:?}, {}", row.name)));
    }
    assert_none(&wrong);
}

/// Fails when the proxy or the console starts to forward a method that the matrix does not test
/// through it.
#[tokio::test(flavor = "multi_thread")]
async fn proxy_and_console_forward_only_the_listed_methods() {
    let stack = Stack::start(&[]).await;
    for row in rows().iter().filter(|row| row.grpc_path.is_some()) {
        if !Entry::Console.offers(row) && Entry::Json.offers(row) {
            let response = stack.call(Entry::Console, row, Some("root")).await;
            assert!(is_not_offered(&response), "{}: {response}", row.name);
        }
        if !Entry::GrpcProxy.offers(row) {
            let response = stack.call(Entry::GrpcProxy, row, Some("root")).await;
            let is_own = response.contains(&stack.proxy.address);
            assert!(is_own || is_not_offered(&response), "{}: {response}", row.name);
        }
    }
}
