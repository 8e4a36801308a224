//! Tests what a member reports without a quorum: the members' states, local logins, the console's
//! files and recent metrics.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use quoin_tests::cluster::Cluster;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::http::{Connection, Request};
use quoin_tests::temp_dir::TempDir;
use quoin_tests::{programs, rpc, wait};
use serde_json::{Value, json};

const SETTINGS: [(&str, &str); 3] =
    [("bcrypt-cost", "4"), ("heartbeat-interval", "50"), ("election-timeout", "500")];
const INVALID_TOKEN: &str = "etcdserver: invalid auth token";
const NO_LEADER: &str = "etcdserver: no leader";
const WRONG_PASSWORD: &str = "etcdserver: authentication failed, invalid user ID or password";

/// Calls a JSON gateway route. The response to a failed call has a `message`.
fn call(url: &str, route: &str, headers: &[(&str, &str)], body: &Value) -> Value {
    let request = Request::new("POST", &format!("/v3/{route}"));
    let request = headers.iter().fold(request, |request, (name, it)| request.header(name, it));
    let response = Connection::new(url).send(&request.body("application/json", &body.to_string()));
    let text = response.map_or_else(|error| error, |response| response.text());
    serde_json::from_str(&text).unwrap_or_else(|_| json!({ "message": text }))
}

fn call_as(url: &str, route: &str, token: &str, body: &Value) -> Value {
    call(url, route, &[("Authorization", token)], body)
}

#[track_caller]
fn ok(response: Value) -> Value {
    assert!(response["message"].is_null(), "{response}");
    response
}

fn log_in_locally(url: &str, password: &str) -> Value {
    call(url, "quoin/authenticate", &[], &json!({ "name": "root", "password": password }))
}

#[track_caller]
fn local_token(url: &str, password: &str) -> String {
    ok(log_in_locally(url, password))["token"].as_str().expect("a token").to_owned()
}

fn states_by_password(url: &str, password: &str) -> Value {
    let (user, password) = (STANDARD.encode("root"), STANDARD.encode(password));
    let headers = [
        ("Grpc-Metadata-Quoin-User-Bin", user.as_str()),
        ("Grpc-Metadata-Quoin-Password-Bin", password.as_str()),
    ];
    call(url, "quoin/member-states", &headers, &json!({}))
}

#[track_caller]
fn state_of<'a>(states: &'a Value, name: &str) -> &'a Value {
    let mut members = states["members"].as_array().into_iter().flatten();
    members.find(|it| it["member"]["name"] == name).unwrap_or_else(|| panic!("{states}"))
}

/// Starts three members with authentication enabled. The password of `root` is `old`.
fn start_with_auth(label: &str, tokens: &str) -> Cluster {
    let settings = [&SETTINGS[..], &[("auth-token", tokens), ("enable-console", "true")]].concat();
    let cluster = Cluster::start_with(&programs::subject_etcd(), 3, label, &settings);
    let url = &cluster.endpoints()[0];
    assert_eq!(log_in_locally(url, "old")["message"], "etcdserver: authentication is not enabled");
    ok(call(url, "auth/user/add", &[], &json!({ "name": "root", "password": "old" })));
    ok(call(url, "auth/user/grant", &[], &json!({ "user": "root", "role": "root" })));
    ok(call(url, "auth/enable", &[], &json!({})));
    cluster
}

#[test]
fn members_report_their_states_while_the_quorum_is_lost() {
    let mut cluster = start_with_auth("outage-states", "simple");
    let urls = cluster.endpoints();
    let (put, range) = (json!({ "key": "YQ==" }), json!({ "key": "YQ==", "serializable": true }));
    let token = local_token(&urls[0], "old");
    let revision = ok(call_as(&urls[0], "kv/put", &token, &put))["header"]["revision"].clone();
    assert_eq!(call_as(&urls[1], "kv/put", &token, &put)["message"], INVALID_TOKEN);
    wait::until("all members report the write", || {
        let states = ok(states_by_password(&urls[0], "old"));
        ["m1", "m2", "m3"].iter().all(|name| state_of(&states, name)["revision"] == revision)
    });
    let own = call_as(&urls[0], "quoin/member-states", &token, &json!({ "local_only": true }));
    assert_eq!(own["members"].as_array().unwrap().len(), 1);
    assert!(state_of(&own, "m1")["quoin_version"].is_string());
    let anonymous = call(&urls[0], "quoin/member-states", &[], &json!({}));
    assert_eq!(anonymous["message"], "etcdserver: user name is empty");
    assert_eq!(states_by_password(&urls[0], "wrong")["message"], WRONG_PASSWORD);

    cluster.kill(1);
    cluster.kill(2);
    wait::until("the member responds without a quorum", || {
        states_by_password(&urls[0], "old")["message"].is_null()
    });
    let token = local_token(&urls[0], "old");
    let states = ok(call_as(&urls[0], "quoin/member-states", &token, &json!({})));
    assert!(state_of(&states, "m1")["last_log_index"].is_string());
    assert!(state_of(&states, "m1")["leader"].is_null());
    assert!(state_of(&states, "m2")["error"].as_str().unwrap().contains("refused"));
    assert_eq!(ok(call_as(&urls[0], "kv/range", &token, &range))["count"], "1");
    ok(call_as(&urls[0], "quoin/browse", &token, &json!({})));
    assert_eq!(call_as(&urls[0], "kv/put", &token, &put)["message"], NO_LEADER);

    // The token stays read-only, because no quorum has confirmed its password.
    cluster.start_all().unwrap();
    wait::until("the member has a leader", || {
        call_as(&urls[0], "kv/put", &token, &put)["message"] != NO_LEADER
    });
    ok(call_as(&urls[0], "kv/range", &token, &range));
    for (route, request) in [
        ("kv/put", put),
        ("auth/role/add", json!({ "name": "r" })),
        ("lease/grant", json!({ "TTL": 60 })),
        ("election/leader", json!({ "name": "YQ==" })),
    ] {
        assert_eq!(call_as(&urls[0], route, &token, &request)["message"], INVALID_TOKEN, "{route}");
    }
}

#[test]
fn etcdctl_reads_and_saves_a_snapshot_with_a_password_and_no_quorum() {
    let mut cluster = start_with_auth("outage-ctl", "simple");
    let all = cluster.ctl_all().env("ETCDCTL_USER", "root:old");
    let survivor = cluster.ctl(2).env("ETCDCTL_USER", "root:old");
    survivor.ok(&["put", "k", "v"]);
    cluster.kill(0);
    cluster.kill(1);

    assert_eq!(all.until_ok(&["get", "k", "--consistency=s"]), "k\nv\n");
    assert_eq!(survivor.ok(&["get", "k", "--consistency=s", "--stream"]), "k\nv\n");
    let dir = TempDir::new("outage-snapshot");
    let file = dir.path().join("saved").display().to_string();
    survivor.ok(&["snapshot", "save", &file]);
    let etcdutl = Etcdctl::bare(&programs::subject_etcdutl());
    assert_eq!(etcdutl.json(&["snapshot", "status", &file, "-w", "json"])["revision"], 2);

    let mistyped = cluster.ctl(2).env("ETCDCTL_USER", "root:wrong");
    mistyped.run(&["snapshot", "save", &file]).assert_fails("authentication failed");
}

/// Every member would accept a JWT for administrative requests, whatever its auth revision.
#[test]
fn a_replaced_password_gains_nothing_from_a_member_that_restarted_alone() {
    let keys = TempDir::new("outage-key");
    let key = keys.path().join("key");
    std::fs::write(&key, "a shared secret").unwrap();
    let tokens = format!("jwt,sign-method=HS256,priv-key={}", key.display());
    let mut cluster = start_with_auth("outage-stale", &tokens);
    let urls = cluster.endpoints();
    let jwt = local_token(&urls[2], "old");
    ok(call_as(&urls[2], "kv/put", &jwt, &json!({ "key": "YQ==" })));
    cluster.stop(2);
    let change = json!({ "name": "root", "password": "new" });
    ok(call_as(&urls[0], "auth/user/changepw", &jwt, &change));
    assert_eq!(log_in_locally(&urls[1], "old")["message"], WRONG_PASSWORD);
    cluster.kill(0);
    cluster.kill(1);

    cluster.spawn(2);
    wait::until("the port opens", || log_in_locally(&urls[2], "old")["token"].is_string());
    let token = local_token(&urls[2], "old");
    let states = ok(call_as(&urls[2], "quoin/member-states", &token, &json!({})));
    assert_eq!(state_of(&states, "m3")["revision"], "2");
    ok(call_as(&urls[2], "cluster/member/list", &token, &json!({})));
    for path in ["/console/", "/console/settings", "/metrics/recent"] {
        assert_eq!(rpc::http_get(&urls[2], path).0, 200, "{path}");
    }
    let from_page = [("Authorization", token.as_str()), ("User-Agent", "Mozilla/5.0")];
    let range = json!({ "key": "YQ==", "serializable": true });
    assert_eq!(call(&urls[2], "kv/range", &from_page, &range)["message"], NO_LEADER);

    cluster.start_all().unwrap();
    for url in &urls {
        assert_eq!(call_as(url, "auth/user/list", &token, &json!({}))["message"], INVALID_TOKEN);
        assert_eq!(call_as(url, "kv/range", &token, &range)["message"], INVALID_TOKEN);
    }
}

#[test]
fn an_etcd_peer_reports_only_its_version() {
    let programs = [programs::subject_etcd(), programs::reference_v2_etcd()];
    let cluster = Cluster::start_mixed(&programs, "outage-mixed");
    let url = &cluster.endpoints()[0];
    // Apply the entry in which the etcd member published its name.
    ok(call(url, "kv/range", &[], &json!({ "key": "YQ==" })));
    let states = ok(call(url, "quoin/member-states", &[], &json!({})));
    let etcd = state_of(&states, "m2").as_object().unwrap();
    assert_eq!(etcd.keys().collect::<Vec<_>>(), ["member", "version"]);
    assert!(etcd["version"].as_str().unwrap().starts_with("3.4."));
}

#[test]
fn a_member_reports_its_backup_and_recent_metrics() {
    let backup = TempDir::new("outage-backup");
    let target = format!("file://{}", backup.path().join("backup").display());
    let shipping = [("backup-to", target.as_str()), ("backup-log-interval", "50000000")];
    let settings = [&SETTINGS[..], &shipping].concat();
    let cluster = Cluster::start_with(&programs::subject_etcd(), 1, "outage-recent", &settings);
    let url = &cluster.endpoints()[0];
    wait::until("the backup has a time", || {
        let states = ok(call(url, "quoin/member-states", &[], &json!({})));
        assert_eq!(state_of(&states, "m1")["has_backup"], true);
        state_of(&states, "m1")["backup_unix_ms"].is_string()
    });
    let recent =
        || serde_json::from_str::<Value>(&rpc::http_get(url, "/metrics/recent").1).unwrap();
    wait::until("there is a sample", || recent()["samples"][0].is_object());
    let recent = recent();
    assert!(recent["samples"][0]["unix_ms"].as_u64() <= recent["now_unix_ms"].as_u64());
    let text = recent["samples"][0]["text"].as_str().unwrap();
    for series in ["etcd_disk_wal_fsync_duration_seconds_bucket{", "grpc_server_handled_total{"] {
        assert!(text.contains(series), "{text}");
    }
    let scrapes = "promhttp_metric_handler_requests_total{code=\"200\"} 0\n";
    assert!(rpc::http_get(url, "/metrics").1.contains(scrapes), "a sample is not a scrape");
}
