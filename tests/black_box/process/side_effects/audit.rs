//! The audit log records who made a request and its outcome, even if the client never got the
//! response.

use std::io::Write as _;
use std::net::TcpStream;
use std::time::Duration;

use quoin_api::etcdserverpb::compare::TargetUnion;
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::{Compare, TxnRequest};
use quoin_tests::blocking::{BlockingClient, operation, put_request, txn_of};
use quoin_tests::cluster::{Cluster, leader_known_to};
use quoin_tests::hung_disk::HungDisk;
use quoin_tests::metrics::page;
use quoin_tests::temp_dir::TempDir;
use quoin_tests::users::Script;
use quoin_tests::{load, programs, wait};
use serde_json::{Value, json};

use super::{PATIENCE, start};

struct AuditFile(TempDir);

impl AuditFile {
    fn new() -> Self {
        Self(TempDir::new("side-effects-audit"))
    }

    fn path(&self) -> String {
        self.0.join("audit.log").display().to_string()
    }

    /// Waits for a record that contains all of `fields`, and returns it.
    #[track_caller]
    fn find(&self, fields: &Value) -> Value {
        let has_fields = |record: &Value| {
            fields.as_object().expect("an object").iter().all(|(name, it)| record[name] == *it)
        };
        let mut found = None;
        wait::until(&fields.to_string(), || {
            let text = std::fs::read_to_string(self.path()).expect("the audit log");
            found = text.lines().filter_map(|line| line.parse().ok()).find(has_fields);
            found.is_some()
        });
        found.expect("the record was found")
    }
}

/// Sends an HTTP request without reading the response.
fn send(url: &str, method_and_path: &str, body: &str) -> TcpStream {
    let mut stream = TcpStream::connect(url.trim_start_matches("http://")).expect("a connection");
    let head = format!("{method_and_path} HTTP/1.1\r\nHost: x\r\nContent-Length: {}", body.len());
    write!(stream, "{head}\r\n\r\n{body}").expect("the request is sent");
    stream
}

#[test]
fn timed_out_write_is_recorded_again_when_it_commits() {
    let file = AuditFile::new();
    let settings = [("audit-log", &file.path()[..]), ("enable-grpc-gateway", "true")];
    let (mut cluster, url, _) = start(&settings);
    let disk = HungDisk::under(cluster.server(0).pid(), PATIENCE);
    let _clients = [
        send(&url, "POST /v3/kv/put", r#"{"key":"YQ=="}"#),
        send(&url, "POST /v3/lease/revoke", r#"{"ID":7}"#),
        send(&url, "PUT /v2/keys/a?value=1", ""),
    ];
    let [put, revoke, v2] = ["Put", "LeaseRevoke", "V2"]
        .map(|op| file.find(&json!({"op": op, "outcome": "unknown"}))["proposal"].clone());
    drop(disk);
    file.find(&json!({"op": "Outcome", "proposal": put, "revision": 2, "result": "OK"}));
    file.find(&json!({"op": "Outcome", "proposal": revoke, "result": "NotFound"}));
    file.find(&json!({"op": "Outcome", "proposal": v2, "succeeded": true}));
}

/// A request can be applied after its client disconnects, so the record must show the outcome as
/// well as the abandonment.
#[test]
fn abandoned_call_is_recorded_with_its_outcome() {
    let file = AuditFile::new();
    // A long election timeout makes the request timeout long, too.
    let settings = [("audit-log", &file.path()[..]), ("election-timeout", "10000")];
    let (mut cluster, url, _) = start(&settings);
    let disk = HungDisk::under(cluster.server(0).pid(), PATIENCE);
    let runtime = load::runtime();
    for line in ["- role-add r", "- role-delete x", "- put k v"] {
        let url = url.clone();
        runtime.spawn(async move { Script::new(&url).run(line).await });
    }
    wait::until("the proposals", || {
        runtime.block_on(async { tokio::time::sleep(Duration::from_millis(20)).await });
        page(&url).value("etcd_server_proposals_pending", &[]) >= 3.0
    });
    // This closes the connections.
    drop(runtime);
    for method in ["RoleAdd", "RoleDelete"] {
        let labels = [("grpc_code", "Canceled"), ("grpc_method", method)];
        let canceled = || page(&url).values("grpc_server_handled_total", &labels);
        wait::until("the cancellation", || canceled().contains(&1.0));
    }
    drop(disk);
    file.find(&json!({"op": "RoleAdd", "role": "r", "abandoned": true, "result": "OK"}));
    file.find(&json!({"op": "RoleDelete", "abandoned": true, "result": "FailedPrecondition"}));
    file.find(&json!({"op": "Put", "revision": 2, "result": "OK"}));
}

/// A lagging follower may learn a token only after it starts the audit record. The record must
/// still name the user.
#[test]
fn calls_on_a_lagging_follower_record_their_user() {
    let files = [(); 3].map(|()| AuditFile::new());
    let mut cluster = Cluster::prepare(&programs::subject_etcd(), 3, "side-effects");
    for (member, file) in cluster.members.iter_mut().zip(&files) {
        member.settings.extend([("audit-log", file.path()), ("bcrypt-cost", "4".to_owned())]);
    }
    cluster.start_all().expect("the cluster starts");
    let urls = cluster.endpoints();
    let follower = load::runtime().block_on(async {
        let leader = leader_known_to(&urls, 0).await.expect("a leader");
        let follower = (leader + 1) % 3;
        let [mut at_leader, mut reader, mut admin] =
            [leader, follower, follower].map(|position| Script::new(&urls[position]));
        reader.run_all(&["- user-add root x", "- grant-role root root", "- enable"]).await;
        // A member applies only entries that it has synced, so a hung disk makes it lag.
        let disk = HungDisk::under(cluster.server(follower).pid(), PATIENCE);
        at_leader.run("- login root x").await;
        for script in [&mut reader, &mut admin] {
            script.set_token("root", at_leader.token("root").expect("a token"));
        }
        let catch_up = async {
            // Sleep longer than a single wait for an unknown token.
            tokio::time::sleep(Duration::from_millis(1500)).await;
            drop(disk);
        };
        tokio::join!(reader.run("root get k"), admin.run("root role-add r"), catch_up);
        follower
    });
    assert_eq!(files[follower].find(&json!({"op": "Range"}))["user"], "root");
    let added = files[follower].find(&json!({"op": "RoleAdd"}));
    assert!(added["user"] == "root" || added["result"] == "Unauthenticated", "{added}");
}

#[test]
fn large_txn_record_is_short_and_lists_executed_writes() {
    let file = AuditFile::new();
    let (_cluster, url, _) = start(&[("audit-log", &file.path())]);
    let put = |key| vec![operation(Request::RequestPut(put_request(key, "")))];
    let target_union = Some(TargetUnion::Version(9));
    let fails = Compare { key: vec![1; 1000].into(), target_union, ..Default::default() };
    let nested = TxnRequest { compare: vec![fails; 100], success: put("a"), failure: put("b") };
    BlockingClient::new(&url)
        .txn(txn_of([Request::RequestTxn(nested)]))
        .expect("a valid transaction");
    let record = file.find(&json!({"op": "Txn", "executed": [{"op": "Put", "key": "b"}]}));
    assert_eq!(record["reads"][0]["omitted"], 100);
    assert!(record.to_string().len() < 20_000);
}
