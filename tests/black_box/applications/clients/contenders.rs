//! Checks that `etcdctl` names the programs of four libraries behind a lock and a prefix.

use quoin_tests::cluster::Cluster;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::install::go_program;
use quoin_tests::programs::subject_etcd;
use quoin_tests::server::{Launch, Server};
use quoin_tests::wait;
use serde_json::Value;

use super::{Script, java_script, node_script, python_script};

/// The library for Node.js puts `election/` before the name.
const LOCK: &str = "election/job";

fn spawn(cluster: &Cluster, name: &str, script: &Script, arguments: &[&str]) -> Server {
    let own: Vec<&str> = script.args.iter().map(String::as_str).collect();
    let mut launch = Launch::new(&script.program, cluster.dir(), name).args(&own).args(arguments);
    if let Some((variable, value)) = &script.env {
        launch = launch.env(variable, value);
    }
    Server::spawn(&launch)
}

/// Waits until the claims on `key` have these roles and libraries, and returns them.
#[track_caller]
fn await_claims(ctl: &Etcdctl, key: &str, expected: &[(&str, &str)]) -> Vec<Value> {
    wait::until_ok("the claims", || {
        let list = ctl.json(&["clients", "-wjson", "--key", key]);
        let claims = list["claims"].as_array().unwrap().clone();
        let matches = |(claim, (role, library)): (&Value, &(&str, &str))| {
            let found = claim["renewer"]["library"].as_str().unwrap_or_default();
            claim["role"] == *role && found.contains(library)
        };
        let is_right = claims.len() == expected.len() && claims.iter().zip(expected).all(matches);
        if is_right { Ok(claims) } else { Err(list) }
    })
}

#[test]
fn holder_waiters_and_writer_are_named_across_a_failover() {
    let go = Script { program: go_program("clients/go", "./contender"), args: vec![], env: None };
    let java = java_script("java/Contender.java");
    let node = node_script("node/contender.js");
    let python = python_script("runaway");

    let mut cluster = Cluster::start(&subject_etcd(), 3, "contenders");
    let leader = cluster.leader_blocking();
    let urls = [0, 1, 2].map(|offset| cluster.endpoints()[(leader + offset) % 3].clone());
    let ctl = cluster.ctl((leader + 1) % 3);

    let queue = [("holds", "grpc-go"), ("waits", "grpc-java"), ("waits", "grpc-node")];
    let _go = spawn(&cluster, "go", &go, &[LOCK, &urls[0], &urls[1], &urls[2]]);
    await_claims(&ctl, LOCK, &queue[..1]);
    let _java = spawn(&cluster, "java", &java, &[LOCK, &urls[1]]);
    await_claims(&ctl, LOCK, &queue[..2]);
    let _node = spawn(&cluster, "node", &node, &["job", &urls[2]]);
    let _python = spawn(&cluster, "python", &python, &[urls[2].rsplit(':').next().unwrap()]);

    let check = || {
        let writer = await_claims(&ctl, "/locks/runaway", &[("holds", "grpc-python")]);
        let address = writer[0]["renewer"]["address"].as_str().unwrap();
        let line = format!("/runaway/  from {address} (grpc-python");
        let top = || ctl.ok(&["top", "--once", "--depth=1"]);
        wait::until_value("top names the writer", top, |top| top.contains(&line));
        await_claims(&ctl, LOCK, &queue)[0]["renewer"]["member"].clone()
    };
    assert_eq!(check(), cluster.members[leader].name);

    cluster.kill(leader);
    assert_ne!(check(), cluster.members[leader].name);
}
