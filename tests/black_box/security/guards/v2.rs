//! Tests the v2 API guards that the matrix does not cover: passwords, v2 users, `--enable-v2`, the
//! fast path and the size of v2 keys.

use quoin_api::error::Error;
use quoin_tests::cluster::Cluster;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::http::Request;
use quoin_tests::programs::{subject_etcd, subject_etcdctl};
use quoin_tests::v2::auth::base64;

use super::LIMITED_CALLS_MAX;
use super::entry::http;
use super::stack::Stack;

const V3_ROOT: &str = "root:secret";
const V2_ROOT: &str = "root:old";
const ANONYMOUS: &str = "";
const CREATE_ROOT: &str = r#"PUT /v2/auth/users/root {"user":"root","password":"old"}"#;
const WARNING: &str = "--enable-v2 exempts v2 keys from v3 authentication";

/// Sends `line` (`METHOD TARGET [BODY]`) with `credentials` (`user:password`) as basic auth.
fn send(url: &str, credentials: &str, line: &str) -> String {
    let request = match line.split(' ').collect::<Vec<_>>()[..] {
        [method, target] => Request::new(method, target),
        [method, target, json] if json.starts_with('{') => {
            Request::new(method, target).body("application/json", json)
        }
        [method, target, form] => Request::new(method, target).form(form),
        _ => panic!("not a request: {line}"),
    };
    let basic = format!("Basic {}", base64(credentials.as_bytes()));
    http(url, request, (credentials != ANONYMOUS).then_some(&basic))
}

#[track_caller]
fn check(url: &str, steps: &[(&str, &str, u16)]) {
    for (credentials, line, status) in steps {
        let response = send(url, credentials, line);
        assert!(response.starts_with(&format!("{status}:")), "{credentials:?}, {line}: {response}");
    }
}

/// With v3 authentication enabled, anonymous clients and v2 users must not be able to remove
/// members, write keys or create the v2 root user.
#[tokio::test(flavor = "multi_thread")]
async fn v2_keys_require_a_v3_login_by_default() {
    let mut stack = Stack::start(&[]).await;
    let forbid_guests =
        r#"PUT /v2/auth/roles/guest {"role":"guest","revoke":{"kv":{"read":["/*"]}}}"#;
    let steps = [
        (ANONYMOUS, "PUT /v2/keys/a value=1", 401),
        ("root:wrong", "PUT /v2/keys/a value=1", 401),
        ("tenant:secret", "PUT /v2/keys/a value=1", 401),
        (V3_ROOT, "PUT /v2/keys/a value=1", 201),
        (ANONYMOUS, "GET /v2/keys/a", 401),
        ("tenant:secret", "GET /v2/keys/a", 401),
        ("stranger:secret", "GET /v2/members", 200),
        (ANONYMOUS, CREATE_ROOT, 401),
        (V3_ROOT, CREATE_ROOT, 201),
        (V3_ROOT, "PUT /v2/auth/enable", 200),
        (ANONYMOUS, "GET /v2/keys/a", 401),
        ("root:wrong", "GET /v2/keys/a", 401),
        (ANONYMOUS, "PUT /v2/keys/a value=2", 401),
        (V2_ROOT, "PUT /v2/keys/a value=2", 401),
        (V2_ROOT, "DELETE /v2/members/1", 401),
        (V2_ROOT, "DELETE /v2/auth/enable", 401),
        (V3_ROOT, forbid_guests, 200),
        (ANONYMOUS, "GET /v2/keys/a", 401),
        (V2_ROOT, "GET /v2/keys/a", 401),
        (V3_ROOT, "GET /v2/keys/a", 200),
    ];
    check(&stack.url, &steps);
    assert!(!stack.cluster.server(0).log_text().contains(WARNING));

    stack.etcdctl("limit set user root --rate 1");
    let mut responses = (0..LIMITED_CALLS_MAX).map(|_| send(&stack.url, V3_ROOT, steps[3].1));
    assert!(responses.any(|response| response.contains(Error::TooManyRequests.message())));
}

#[tokio::test(flavor = "multi_thread")]
async fn enable_v2_accepts_v2_users_for_keys_but_not_members() {
    let mut stack = Stack::start(&[("enable-v2", "true")]).await;
    let steps = [
        (ANONYMOUS, "PUT /v2/keys/a value=1", 201),
        (ANONYMOUS, "GET /v2/members", 200),
        (ANONYMOUS, "DELETE /v2/members/1", 401),
        (ANONYMOUS, CREATE_ROOT, 401),
        (V3_ROOT, CREATE_ROOT, 201),
        (V2_ROOT, "PUT /v2/auth/enable", 401),
        (V3_ROOT, "PUT /v2/auth/enable", 200),
        (V2_ROOT, "DELETE /v2/auth/roles/guest", 200),
        (ANONYMOUS, "PUT /v2/keys/a value=2", 401),
        (V2_ROOT, "PUT /v2/keys/a value=2", 200),
        (V2_ROOT, "DELETE /v2/members/1", 401),
        (V3_ROOT, "DELETE /v2/members/1", 404),
    ];
    check(&stack.url, &steps);
    assert_eq!(stack.cluster.server(0).log_text().matches(WARNING).count(), 1);
}

#[test]
fn oversized_write_raises_no_alarm_and_read_stores_no_payload() {
    let settings = [("quota-backend-bytes", "15000"), ("max-request-bytes", "10000")];
    let cluster = Cluster::start_with(&subject_etcd(), 1, "guards-v2-size", &settings);
    let (url, value) = (cluster.endpoints().remove(0), "v".repeat(16_000));
    let steps = [
        (ANONYMOUS, &*format!("PUT /v2/keys/a value={value}"), 500),
        (ANONYMOUS, "PUT /v2/keys/a value=1", 201),
        // The Raft entry would exceed the request limit if it included the value.
        (ANONYMOUS, &*format!("GET /v2/keys/a?quorum=true&value={value}"), 200),
    ];
    check(&url, &steps);
}

/// Plain anonymous writes take the fast path.
#[test]
fn v2_keys_fill_the_quota_and_deletes_free_it() {
    let settings = [("quota-backend-bytes", "100000")];
    let mut cluster = Cluster::start_with(&subject_etcd(), 1, "guards-v2", &settings);
    let url = cluster.endpoints().remove(0);
    let etcdctl = Etcdctl::new(&subject_etcdctl(), &cluster.endpoints());
    let put = |key: &str| format!("PUT /v2/keys/{key} value={}&ttl=9000", "v".repeat(40_000));
    let fill = [
        (ANONYMOUS, &*put("a"), 201),
        (ANONYMOUS, &*put("b"), 201),
        (ANONYMOUS, &*put("c"), 403),
        (ANONYMOUS, "PUT /v2/keys/small value=1", 403),
        (ANONYMOUS, "PUT /v2/keys/a refresh=true&ttl=9000", 200),
    ];
    check(&url, &fill);
    assert!(etcdctl.ok(&["alarm", "list"]).contains("NOSPACE"));

    cluster.kill(0);
    cluster.start_all().unwrap_or_else(|error| panic!("{error}"));
    etcdctl.ok(&["alarm", "disarm"]);
    check(&url, &[(ANONYMOUS, &*put("c"), 403), (ANONYMOUS, "DELETE /v2/keys/a", 200)]);
    etcdctl.ok(&["alarm", "disarm"]);
    check(&url, &[(ANONYMOUS, &*put("c"), 201)]);
}
