//! Tests a single member with the official `etcdctl`: exact output, restarts and plain HTTP
//! endpoints.

use std::net::TcpListener;
use std::os::unix::process::ExitStatusExt;

use quoin_tests::cluster::{Cluster, Member};
use quoin_tests::ctl::Etcdctl;
use quoin_tests::programs;
use quoin_tests::rpc::http_get;
use quoin_tests::server::{Launch, Server, shell_code};
use quoin_tests::temp_dir::TempDir;
use serde_json::Value;

fn alone(label: &str) -> (Cluster, Etcdctl) {
    let cluster = Cluster::start(&programs::subject_etcd(), 1, label);
    let ctl = Etcdctl::new(&programs::reference_etcdctl(), &cluster.endpoints());
    (cluster, ctl)
}

#[track_caller]
fn prints(ctl: &Etcdctl, args: &[&str], expected: &str) {
    assert_eq!(ctl.ok(args), expected, "{args:?}");
}

#[track_caller]
fn fails(ctl: &Etcdctl, args: &[&str], expected: &str) {
    let outcome = ctl.run(args);
    assert_eq!((outcome.code, outcome.stdout.as_str()), (1, ""), "{args:?}: {outcome:?}");
    let last = outcome.stderr.lines().last();
    assert_eq!(last, Some(expected), "{args:?}: {outcome:?}");
}

#[test]
fn keys_are_put_read_and_deleted() {
    let (_cluster, ctl) = alone("keys");
    prints(&ctl, &["put", "a", "1"], "OK\n");
    prints(&ctl, &["put", "a", "2", "--prev-kv"], "OK\na\n1\n");
    prints(&ctl, &["put", "ab", "3"], "OK\n");
    prints(&ctl, &["put", "b", "4"], "OK\n");
    prints(&ctl, &["get", "a"], "a\n2\n");
    prints(&ctl, &["get", "a", "--print-value-only"], "2\n");
    prints(&ctl, &["get", "a", "--prefix"], "a\n2\nab\n3\n");
    prints(&ctl, &["get", "a", "--from-key", "--limit=2"], "a\n2\nab\n3\n");
    prints(&ctl, &["get", "", "--prefix", "--keys-only"], "a\n\nab\n\nb\n\n");
    prints(&ctl, &["get", "a", "--rev=2"], "a\n1\n");
    prints(&ctl, &["get", "a", "b", "--order=DESCEND", "--sort-by=VALUE"], "ab\n3\na\n2\n");
    prints(&ctl, &["get", "none"], "");
    prints(&ctl, &["get", "a", "--consistency=s"], "a\n2\n");
    prints(&ctl, &["del", "a", "--prev-kv"], "1\na\n2\n");
    prints(&ctl, &["del", "a"], "0\n");
    prints(&ctl, &["del", "", "--prefix"], "2\n");
    prints(&ctl, &["get", "", "--prefix"], "");
    fails(&ctl, &["put", "", "x"], "Error: etcdserver: key is not provided");
    let no_lease = "Error: etcdserver: requested lease not found";
    fails(&ctl, &["put", "a", "x", "--lease=1234"], no_lease);
}

#[test]
fn txn_takes_the_branch_that_its_compares_select() {
    let (_cluster, ctl) = alone("txn");
    prints(&ctl, &["put", "a", "1"], "OK\n");
    let script = "val(\"a\") = \"1\"\nver(\"a\") = \"1\"\n\nput b 2\nget a\n\nget b\ndel a\n\n";
    let outcome = ctl.run_with_input(&["txn"], script);
    assert_eq!((outcome.stdout.as_str(), outcome.code), ("SUCCESS\n\nOK\n\na\n1\n", 0));
    prints(&ctl, &["put", "a", "3"], "OK\n");
    let outcome = ctl.run_with_input(&["txn"], script);
    assert_eq!((outcome.stdout.as_str(), outcome.code), ("FAILURE\n\nb\n2\n\n1\n", 0));
    prints(&ctl, &["get", "", "--prefix"], "b\n2\n");
    let twice = "val(\"b\") = \"2\"\n\nput c 1\nput c 2\n\n\n";
    let outcome = ctl.run_with_input(&["txn"], twice);
    assert_eq!(outcome.code, 1, "{outcome:?}");
    let text = "Error: etcdserver: duplicate key given in txn request";
    assert_eq!(outcome.stderr.lines().last(), Some(text));
}

#[test]
fn compaction_discards_only_older_revisions() {
    let (_cluster, ctl) = alone("compaction");
    for value in ["1", "2", "3"] {
        prints(&ctl, &["put", "a", value], "OK\n");
    }
    prints(&ctl, &["compaction", "3"], "compacted revision 3\n");
    let compacted = "Error: etcdserver: mvcc: required revision has been compacted";
    let future = "Error: etcdserver: mvcc: required revision is a future revision";
    fails(&ctl, &["compaction", "3"], compacted);
    fails(&ctl, &["compaction", "9"], future);
    fails(&ctl, &["get", "a", "--rev=2"], compacted);
    fails(&ctl, &["get", "a", "--rev=9"], future);
    prints(&ctl, &["get", "a", "--rev=3"], "a\n2\n");
    prints(&ctl, &["get", "a"], "a\n3\n");
}

#[test]
fn member_list_health_and_version_are_correct() {
    let (cluster, ctl) = alone("describe");
    let member = &cluster.members[0];
    let (client, peer) = (&member.client_url, &member.peer_url);
    let list = json(&ctl.ok(&["member", "list", "-w", "json"]));
    let id = list["members"][0]["ID"].as_u64().expect("a member ID");
    assert_eq!(list["header"]["member_id"], id);
    let line = format!("{id:x}, started, {}, {peer}, {client}, false\n", member.name);
    prints(&ctl, &["member", "list"], &line);

    let health = ctl.run(&["endpoint", "health"]);
    // `etcdctl` prints this to stdout or stderr, depending on its version.
    let said = health.stdout + &health.stderr;
    let expected = format!("{client} is healthy: successfully committed proposal: took = ");
    assert!(health.code == 0 && said.starts_with(&expected), "{said}");

    let (code, body) = http_get(client, "/version");
    let page = json(&body);
    let prefix = version_prefix();
    assert_eq!(code, 200);
    let said = page["etcdserver"].as_str().unwrap_or_default();
    assert!(said.starts_with(&prefix), "{body}");
    assert_eq!(page["etcdcluster"], format!("{prefix}0").as_str(), "{body}");
    let (code, body) = http_get(client, "/health");
    assert_eq!((code, &json(&body)["health"]), (200, &Value::from("true")), "{body}");
}

/// etcd 3.7's `etcdctl` divides by the database size, so the size must not be zero.
#[test]
fn endpoint_status_is_correct() {
    let (cluster, _) = alone("status");
    let address = cluster.members[0].client_url.replace("http://", "");
    let endpoints = [address.clone()];
    let ctl = Etcdctl::new(&programs::reference_etcdctl(), &endpoints);
    let status = json(&ctl.ok(&["endpoint", "status", "-w", "json"]));
    assert_eq!(status[0]["Endpoint"], address.as_str());
    let status = &status[0]["Status"];
    let id = status["header"]["member_id"].as_u64().expect("a member ID");
    assert_eq!(status["leader"], id);
    assert_eq!(status["raftTerm"], 2, "{status}");
    assert_eq!(status["raftIndex"], status["raftAppliedIndex"], "{status}");
    assert!(status["dbSize"].as_u64() > Some(0), "{status}");
    let said = status["version"].as_str().unwrap_or_default();
    assert!(said.starts_with(&version_prefix()), "{status}");
    let line = ctl.ok(&["endpoint", "status"]);
    let expected = format!("{address}, {id:x}, {said}, ");
    assert!(line.starts_with(&expected), "{line}");
}

/// For this command, etcd 3.4's `etcdctl` sends the endpoint including its scheme as `:authority`.
/// That is invalid, but etcd accepts it.
#[test]
fn endpoint_status_accepts_a_scheme_in_the_authority() {
    let (cluster, ctl) = alone("scheme");
    let line = ctl.ok(&["endpoint", "status"]);
    assert!(line.starts_with(&format!("{}, ", cluster.members[0].client_url)), "{line}");
}

fn json(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{text}: {error}"))
}

/// Returns the version prefix of the server under test, such as `3.7.`.
fn version_prefix() -> String {
    let version = programs::etcd_version(&programs::subject_etcd());
    format!("{}.{}.", version.major, version.minor)
}

/// Member IDs are hashes of the peer URL and the cluster token, and a cluster that migrates from
/// etcd keeps them. The member does not listen on its advertised URL, which is harmless without
/// peers.
#[test]
fn member_ids_match_etcd() {
    let known = [
        ("http://30.1.3.42:2380", "e8e5aa3e0acdf16b"),
        ("http://30.1.3.43:2380", "6f840018249f939b"),
    ];
    for (url, id) in known {
        let settings = [
            ("initial-advertise-peer-urls", url),
            ("initial-cluster", &format!("m1={url}")),
            ("initial-cluster-token", "etcd-cluster-token"),
        ];
        let (cluster, client_url) = Cluster::alone(&programs::subject_etcd(), "ids", &settings);
        let ctl = cluster.reference_ctl(0);
        let line = format!("{id}, started, m1, {url}, {client_url}, false\n");
        prints(&ctl, &["member", "list"], &line);
    }
}

#[test]
fn flags_and_environment_work_like_the_config_file() {
    let dir = TempDir::new("flags");
    let member = Member::single_member(dir.path(), "flagged");
    let mut launch = member.launch(&programs::subject_etcd(), dir.path());
    launch.args.clear();
    let data_dir = format!("--data-dir={}", member.data_dir.display());
    let peers = format!("--initial-advertise-peer-urls={}", member.peer_url);
    let launch = launch
        .args(&["--name", "flagged", &data_dir, "--listen-client-urls", &member.client_url])
        .args(&[&format!("--advertise-client-urls={}", member.client_url), &peers])
        .args(&["-listen-peer-urls", &member.peer_url])
        .env("ETCD_INITIAL_CLUSTER", &member.initial_cluster);
    let mut refused = Server::spawn(&launch.clone().env("ETCD_NAME", "another"));
    refused.expect_failure(&["ETCD_NAME", "is shadowed by corresponding command-line flag"]);
    let _server = launch.start();
    let ctl = member.reference_ctl();
    let said = ctl.ok(&["member", "list"]);
    let line = format!(", started, flagged, {}, {}, false\n", member.peer_url, member.client_url);
    assert!(said.ends_with(&line), "{said}");
    assert!(member.data_dir.join("member/wal").is_dir());
}

/// Covers a new user's first run: no arguments, so etcd's default ports and data directory.
#[test]
fn no_arguments_serves_on_the_default_ports() {
    let dir = TempDir::new("default");
    for port in [2379, 2380] {
        let free = TcpListener::bind(("127.0.0.1", port));
        drop(free.unwrap_or_else(|error| panic!("port {port} is needed by this test: {error}")));
    }
    let launch = Launch::new(&programs::subject_etcd(), dir.path(), "default");
    let mut server = launch.start();
    let endpoints = ["localhost:2379".to_owned()];
    let ctl = Etcdctl::new(&programs::reference_etcdctl(), &endpoints);
    prints(&ctl, &["put", "a", "1"], "OK\n");
    prints(&ctl, &["get", "a"], "a\n1\n");
    let member = "default, http://localhost:2380, http://localhost:2379, false\n";
    assert!(ctl.ok(&["member", "list"]).ends_with(member));
    assert!(dir.join("default.etcd/member/wal").is_dir());
    server.stop();
}

#[test]
fn sigterm_exits_like_etcd_and_keeps_the_data() {
    let (mut cluster, ctl) = alone("sigterm");
    for round in 1..=3 {
        prints(&ctl, &["put", &format!("key{round}"), "kept"], "OK\n");
        let status = cluster.server(0).stop();
        assert_eq!(status.signal(), Some(15), "{}", cluster.server(0).log_tail());
        assert_eq!(shell_code(status), 143);
        cluster.restart(0);
        let keys = ctl.ok(&["get", "key", "--prefix", "--print-value-only"]);
        assert_eq!(keys.lines().count(), round);
    }
    // The revision survives restarts: 1 for the empty store, plus one for each of the four puts.
    prints(&ctl, &["put", "key4", "kept"], "OK\n");
    let answer = ctl.ok(&["get", "key4", "-w", "json"]);
    assert_eq!(json(&answer)["header"]["revision"], 5, "{answer}");
}

#[test]
fn kill_loses_no_acknowledged_write() {
    let (mut cluster, ctl) = alone("kill-one");
    for round in 1..=5 {
        let value = round.to_string();
        prints(&ctl, &["put", "counter", &value], "OK\n");
        prints(&ctl, &["put", &format!("key{round}"), &value], "OK\n");
        cluster.restart(0);
        prints(&ctl, &["get", "counter", "--print-value-only"], &format!("{round}\n"));
        let keys = ctl.ok(&["get", "key", "--prefix", "--print-value-only"]);
        assert_eq!(keys.lines().count(), round);
    }
}
