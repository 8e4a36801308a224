//! Tests the audit log: its records, the absence of secrets, data loss on a kill, and its overhead.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write as _;
use std::time::{Duration, Instant};

use prost::Message as _;
use quoin_api::etcdserverpb::{PutRequest, RangeRequest};
use quoin_tests::blocking::{BlockingClient, prefix_request};
use quoin_tests::cluster::{Cluster, Member};
use quoin_tests::flood::Flood;
use quoin_tests::http::{Connection, Request};
use quoin_tests::member_files::files_under;
use quoin_tests::metrics::page;
use quoin_tests::server::Server;
use quoin_tests::temp_dir::TempDir;
use quoin_tests::users::Script;
use quoin_tests::{load, programs, rpc, wait};
use serde_json::{Value, json};
use tokio::task::JoinSet;

const PATIENCE: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(20);

fn start(dir: &TempDir, more: &[(&'static str, &str)]) -> (Cluster, String) {
    let path = dir.join("audit.log").display().to_string();
    let settings = [&[("audit-log", path.as_str()), ("bcrypt-cost", "4")], more].concat();
    Cluster::alone(&programs::subject_etcd(), "audit", &settings)
}

/// Concatenates all audit log files, oldest first. Skips a file that is rotated during the read.
fn read(dir: &TempDir) -> String {
    files_under(dir.path()).iter().filter_map(|path| fs::read_to_string(path).ok()).collect()
}

/// Returns HTTP requests with the expected fields of their audit records. `c2VjcmV0` is "secret" in
/// base64.
fn over_http() -> Vec<(Request, Value)> {
    let json = |method, path, body| Request::new(method, path).body("application/json", body);
    let delete =
        |login| Request::new("DELETE", "/v2/keys/a?recursive=true").header("Authorization", login);
    vec![
        (
            json("POST", "/v3/kv/put", r#"{"key":"/w==","value":"c2VjcmV0"}"#),
            json!({"op": "Put", "key_base64": "/w==", "revision": 2, "result": "OK"}),
        ),
        (json("POST", "/v3/lock/lock", r#"{"name":"bA=="}"#), json!({"op": "Lock", "name": "l"})),
        (
            json("POST", "/v3/election/campaign", r#"{"name":"ZQ==","value":"c2VjcmV0"}"#),
            json!({"op": "Campaign", "name": "e", "revision": 4}),
        ),
        (
            Request::new("PUT", "/v2/keys/a").form("value=secret"),
            json!({"op": "V2", "method": "PUT", "path": "/v2/keys/a", "result": "OK"}),
        ),
        (Request::new("GET", "/v2/keys/a"), json!({"method": "GET", "result": "OK"})),
        (Request::new("PUT", "/v2/keys/a?prevValue=secret2"), json!({"result": "412"})),
        (
            json("PUT", "/v2/auth/users/root", r#"{"user":"root","password":"secret"}"#),
            json!({"path": "/v2/auth/users/root"}),
        ),
        (Request::new("PUT", "/v2/auth/enable"), json!({"path": "/v2/auth/enable"})),
        (delete("Basic cm9vdDp4"), json!({"name": "root", "user": null, "result": "401"})),
        (delete("Basic cm9vdDpzZWNyZXQ="), json!({"user": "root", "recursive": true})),
    ]
}

/// Returns gRPC script lines with the expected fields of their audit records.
fn over_grpc() -> Vec<(&'static str, Value)> {
    let denied = |op| json!({"op": op, "user": "bob", "result": "PermissionDenied"});
    vec![
        ("- user-add root secret", json!({"op": "UserAdd", "name": "root", "user": null})),
        ("- user-add bob secret", json!({"op": "UserAdd", "name": "bob"})),
        ("- grant-role root root", json!({"op": "UserGrantRole", "role": "root"})),
        ("- enable", json!({"op": "AuthEnable", "result": "OK"})),
        ("- login root secret2", json!({"op": "Authenticate", "result": "InvalidArgument"})),
        ("- login root secret", json!({"op": "Authenticate", "name": "root", "result": "OK"})),
        ("- login bob secret", json!({"op": "Authenticate", "name": "bob"})),
        ("root lease 255", json!({"op": "LeaseGrant", "lease": "ff", "ttl": 600})),
        ("root put a secret lease=255", json!({"user": "root", "lease": "ff", "revision": 5})),
        ("root get a b", json!({"op": "Range", "user": "root", "range_end": "b", "count": 1})),
        (
            "root txn a b c",
            json!({"compare": [{"key": "a"}], "success": [{"op": "Put", "key": "b"}],
                "failure": [{"op": "Txn", "success": [{"op": "Put", "key": "c"}]}],
                "succeeded": false, "revision": 6}),
        ),
        ("root watch a b 3", json!({"op": "Watch", "key": "a", "at": 3, "result": "OK"})),
        ("root snapshot", json!({"op": "Snapshot", "user": "root", "result": "OK"})),
        ("bob put a secret", denied("Put")),
        ("bob get a", denied("Range")),
        ("bob watch a", denied("Watch")),
        ("bob renew 255", denied("LeaseKeepAlive")),
        ("bob snapshot", denied("Snapshot")),
        ("bob member-remove 1", denied("MemberRemove")),
        ("root get -", json!({"user": "root", "error": "etcdserver: key is not provided"})),
        ("root delete a d", json!({"op": "DeleteRange", "deleted": 2, "revision": 7})),
        ("root compact 6", json!({"op": "Compact", "result": "OK"})),
        ("root watch a b 2", json!({"op": "Watch", "at": 2, "result": "OutOfRange"})),
        (
            "root watch b a",
            json!({"error": "mvcc: watcher range is empty", "result": "InvalidArgument"}),
        ),
        ("root renew 254", json!({"op": "LeaseKeepAlive", "lease": "fe", "result": "NotFound"})),
        ("root passwd bob secret3", json!({"op": "UserChangePassword", "name": "bob"})),
        ("root disable", json!({"op": "AuthDisable", "user": "root"})),
    ]
}

/// A stream can fail before its first message, fail after it, or be abandoned.
#[test]
fn records_of_streams_show_their_outcome() {
    let dir = TempDir::new("audit-streams");
    let (_cluster, url) = start(&dir, &[]);
    let client = BlockingClient::new(&url);
    let fill = |number| client.put(&format!("k{number}"), &vec![0; 1 << 20]).expect("a put");
    let revision = (0..24).map(fill).max().expect("a revision");

    load::runtime().block_on(async {
        let open = async |request| rpc::kv(rpc::streams(&url)).range_stream(request).await;
        let future = RangeRequest { revision: revision + 1, ..prefix_request("k") };
        open(future).await.expect_err("a future revision");

        let mut whole = open(prefix_request("k9")).await.expect("a stream").into_inner();
        while whole.message().await.expect("a chunk").is_some() {}

        let mut overtaken = open(prefix_request("k")).await.expect("a stream").into_inner();
        let mut script = Script::new(&url);
        script.run("- put other 1").await;
        script.run(&format!("- compact {}", revision + 1)).await;
        while let Ok(chunk) = overtaken.message().await {
            assert!(chunk.is_some(), "the compaction must end the stream");
        }

        open(prefix_request("k")).await.expect("a stream");
    });

    let outcomes = || -> Vec<String> {
        let text = read(&dir);
        let records = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let streams = records.filter(|record| record["op"] == "RangeStream");
        streams
            .map(|it| format!("{} {}", it["result"].as_str().unwrap(), it["interrupted"]))
            .collect()
    };
    wait::until("all records", || outcomes().len() >= 6);
    assert_eq!(
        outcomes(),
        ["OutOfRange null", "OK null", "OK null", "OutOfRange true", "OK null", "Abandoned true"]
    );
}

#[test]
fn every_entry_point_is_audited_without_secrets() {
    let dir = TempDir::new("audit-files");
    let (mut cluster, url) = start(&dir, &[("enable-grpc-gateway", "true")]);
    let mut expected = Vec::new();
    for (request, fields) in over_http() {
        Connection::new(&url).send(&request).expect("a response");
        expected.push(fields);
    }
    let token = load::runtime().block_on(async {
        let mut script = Script::new(&url);
        for (line, fields) in over_grpc() {
            script.run(line).await;
            expected.push(fields);
        }
        script.token("root").expect("root has logged in").to_owned()
    });
    cluster.server(0).stop();
    let text = read(&dir);
    for secret in ["secret", "c2VjcmV0", "cm9vdDp", &token] {
        assert!(!text.contains(secret), "{secret} is in {text}");
    }
    let records = text.lines().map(|line| line.parse::<Value>().expect("JSON"));
    // The script leaves a snapshot after its first message, which may be before it is sent whole.
    let mut records = records.filter(|it| it["op"] != "Snapshot" || it["interrupted"] != true);
    // The six extra records are start, stop, and the lease and transaction of both the lock and the
    // election.
    assert_eq!(records.clone().count(), expected.len() + 6, "{text}");
    for fields in expected {
        let fields = fields.as_object().expect("an object");
        let found = records.find(|record| fields.iter().all(|(name, it)| record[name] == *it));
        let found =
            found.unwrap_or_else(|| panic!("{fields:?} is missing or out of order in {text}"));
        assert!(found["remote"].as_str().is_some_and(|it| it.starts_with("127.")), "{found}");
    }
    assert_eq!(records.next().expect("a last line")["op"], "AuditStop");
}

/// Puts one key repeatedly until the member is killed. Returns the key, and each revision with the
/// time it was acknowledged.
async fn put_until_killed(url: String, key: String) -> (String, Vec<(i64, Instant)>) {
    let mut kv = rpc::kv(rpc::channel(&url, PATIENCE));
    let put = PutRequest { key: key.clone().into(), ..PutRequest::default() };
    let mut acknowledged = Vec::new();
    while let Ok(response) = kv.put(put.clone()).await {
        let header = response.into_inner().header.expect("a header");
        acknowledged.push((header.revision, Instant::now()));
    }
    (key, acknowledged)
}

#[test]
fn kill_loses_only_the_latest_records() {
    let dir = TempDir::new("audit-files");
    let (mut cluster, url) =
        start(&dir, &[("audit-log-rotation-config-json", r#"'{"maxsize": 1}'"#)]);
    let clients = std::thread::spawn(move || {
        let client = |number| put_until_killed(url.clone(), format!("{number:0500}"));
        load::runtime().block_on(async { JoinSet::from_iter((0..16).map(client)).join_all().await })
    });
    let files = || fs::read_dir(dir.path()).expect("a directory").count();
    wait::until_value("the file is rotated twice", files, |files| *files >= 3);
    // Avoid killing the member right after it flushed the file.
    std::thread::sleep(4 * PAUSE);
    cluster.kill(0);
    let killed_at = Instant::now();
    let acknowledged = clients.join().expect("the clients do not panic");
    let mut recorded: BTreeMap<String, Vec<i64>> = BTreeMap::new();
    for record in read(&dir).lines().filter_map(|line| line.parse::<Value>().ok()) {
        if let (Some(key), Some(revision)) = (record["key"].as_str(), record["revision"].as_i64()) {
            recorded.entry(key.to_owned()).or_default().push(revision);
        }
    }
    let mut lost = Duration::ZERO;
    for (key, acknowledged) in acknowledged {
        let recorded = &recorded[&key];
        assert!(recorded.len() <= acknowledged.len() + 1);
        let agrees = recorded.iter().zip(&acknowledged).all(|(one, (other, _))| one == other);
        assert!(agrees, "missing or reordered records: {recorded:?}");
        if let Some((_, at)) = acknowledged.get(recorded.len()) {
            lost = lost.max(killed_at - *at);
        }
    }
    println!("the oldest write without a record was acknowledged {lost:?} before the kill");

    // Simulate a line torn by the kill. The next record must be flushed even though no batch fills
    // up.
    let file = fs::OpenOptions::new().append(true).create(true).open(dir.join("audit.log"));
    file.expect("a file").write_all(b"{\"ts").expect("room");
    cluster.start_all().expect("the member restarts");
    let last = || read(&dir).lines().last()?.parse::<Value>().ok();
    wait::until_value("the start is recorded", last, |last| {
        last.as_ref().is_some_and(|record| record["op"] == "AuditStart")
    });
}

#[test]
fn full_disk_drops_records_but_not_requests() {
    let dir = TempDir::new("audit-files");
    std::os::unix::fs::symlink("/dev/full", dir.join("audit.log")).expect("a link");
    let (mut cluster, url) = start(&dir, &[]);
    cluster.wait_log(0, "lost audit log records");
    assert!(page(&url).value("quoin_audit_records_lost_total", &[]) > 0.0);
    BlockingClient::new(&url).put("a", b"b").expect("a put");
}

#[test]
fn startup_fails_if_audit_log_cannot_be_opened() {
    let dir = TempDir::new("audit-start");
    let mut member = Member::single_member(dir.path(), "one");
    member.settings.push(("audit-log", dir.path().display().to_string()));
    let mut server = Server::spawn(&member.launch(&programs::subject_etcd(), dir.path()));
    server.expect_failure(&["cannot open --audit-log"]);
}

/// `SLOW_TESTS=1` prints the audit log's overhead in five rounds, alternating between off and on.
#[test]
fn no_records_are_lost_under_load() {
    let (rounds, seconds) = if programs::slow_tests() { (5, 4) } else { (1, 1) };
    let (key, value) = ("/registry/pods/default/web-0".into(), vec![7; 256].into());
    let put = PutRequest { key, value, ..PutRequest::default() }.encode_to_vec();
    let measure = |label: &str, url: &str| {
        let flood = Flood::start(url, 4, 256, "/etcdserverpb.KV/Put", &put);
        std::thread::sleep(Duration::from_secs(seconds));
        let (puts, page) = (flood.completed(), page(url));
        let micros = page.value("process_cpu_seconds_total", &[]) * 1e6 / puts as f64;
        println!("audit log {label}: {} puts/s, {micros:.2} us of CPU each", puts / seconds);
        (puts, page)
    };
    for _ in 0..rounds {
        if programs::slow_tests() {
            measure("off", &Cluster::start(&programs::subject_etcd(), 1, "audit").endpoints()[0]);
        }
        let dir = TempDir::new("audit-files");
        let (_cluster, url) = start(&dir, &[]);
        let (puts, page) = measure("on", &url);
        assert!(page.value("quoin_audit_records_total", &[]) > puts as f64);
        assert_eq!(page.value("quoin_audit_records_lost_total", &[]), 0.0);
    }
}
