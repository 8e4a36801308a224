//! Compares the messages of a start, a stop and a removal with etcd's, because programs wait for
//! them.

use std::collections::BTreeSet;
use std::path::Path;

use quoin_tests::cluster::Cluster;
use quoin_tests::programs::{reference_etcd, subject_etcd};
use quoin_tests::rpc::http_get;
use quoin_tests::server::Launch;
use quoin_tests::temp_dir::TempDir;
use quoin_tests::wait;
use serde_json::Value;

const EXCEPTIONS: &str = include_str!("exceptions.txt");

fn records(log: &str) -> impl Iterator<Item = Value> {
    log.lines().filter_map(|line| serde_json::from_str(line).ok())
}

/// Returns the messages of a first start, a restart, and a stop after each. Leaves out those of
/// etcd's Raft and bbolt libraries, and warnings and traces, which depend on timing.
fn messages(program: &Path) -> BTreeSet<String> {
    let mut cluster = Cluster::prepare(program, 1, "log-upstream");
    let mut log = String::new();
    for _ in 0..2 {
        cluster.start_all().unwrap();
        cluster.ctl(0).ok(&["put", "key", "value"]);
        cluster.server(0).stop();
        log += &cluster.log(0);
        cluster.kill(0);
    }

    let own = records(&log).filter(|it| it["logger"] != "raft" && it["logger"] != "bbolt");
    let infos = own.filter(|it| it["level"] == "info" && it.get("steps").is_none());
    infos.filter_map(|record| Some(record["msg"].as_str()?.to_owned())).collect()
}

#[test]
fn start_and_stop_log_the_messages_of_etcd() {
    let ours = messages(&subject_etcd());
    let exceptions = EXCEPTIONS.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let exceptions = BTreeSet::from_iter(exceptions.map(str::to_owned));

    let theirs = messages(&reference_etcd());
    let missing = theirs.iter().filter(|it| !ours.contains(*it) && !exceptions.contains(*it));
    assert_eq!(Vec::from_iter(missing), [""; 0], "quoin does not log these");
    assert_eq!(Vec::from_iter(exceptions.intersection(&ours)), [""; 0], "quoin logs these");
}

#[test]
fn removed_member_explains_each_exit() {
    for program in [subject_etcd(), reference_etcd()] {
        let mut cluster = Cluster::start(&program, 3, "log-removed");
        let id = cluster.ctl(0).member_id(&cluster.members[2].name);
        cluster.ctl(0).until_ok(&["member", "remove", &id]);

        for is_restart in [false, true] {
            if is_restart {
                cluster.kill(2);
                cluster.spawn(2);
            }
            let status = cluster.server(2).wait_exit(wait::DEADLINE).expect("the member exits");
            let log = cluster.log(2);
            // A restarted etcd exits with 1 if one of its listeners notices the stop first.
            let may_fail = is_restart && program == reference_etcd();
            assert!(status.success() || may_fail, "{status}: {log}");

            let warns = |field: &str, text: &str| {
                records(&log).any(|record| record["level"] == "warn" && record[field] == text)
            };
            assert!(warns("error", "the member has been permanently removed from the cluster"));
            assert!(warns("msg", "data-dir used by this member must be removed"), "{log}");
        }
    }
}

/// Test fixtures read the port from one line, and Testcontainers waits for the other.
#[test]
fn log_has_the_bound_port_and_the_grpc_status() {
    const URL: &str = "http://localhost:0";
    for program in [subject_etcd(), reference_etcd()] {
        let dir = TempDir::new("log-port");
        let mut launch = Launch::new(&program, dir.path(), "etcd");
        for flag in ["listen-client", "advertise-client", "listen-peer", "initial-advertise-peer"] {
            launch.args.push(format!("--{flag}-urls={URL}"));
        }
        launch.args.push(format!("--initial-cluster=default={URL}"));
        launch.args.push(format!("--data-dir={}", dir.join("data").display()));
        let mut server = launch.start();
        server.expect_log(r#""msg":"grpc service status changed","service":"","status":"SERVING""#);

        let address = wait::until_ok("the address is logged", || {
            let serving = records(&server.log_text()).find(|it| it["traffic"] == "grpc+http");
            serving.and_then(|it| Some(it["address"].as_str()?.to_owned())).ok_or("not yet")
        });
        assert_eq!(http_get(&format!("http://{address}"), "/version").0, 200);
    }
}
