//! Runs a flow that stops and starts members.
//!
//! The flow prints a request such as `> kill 0`, and waits for a line on its standard input. See
//! `tests/scenarios/console/director.js`.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Command, Stdio};

use quoin_tests::cluster::Cluster;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::programs;
use rustix::process::Signal;

/// Runs `flow`, carries out its requests on `cluster`, and asserts that it passes.
pub(super) fn direct(flow: &mut Command, cluster: &mut Cluster) {
    flow.env("ENDPOINTS", cluster.endpoints().join(","));
    flow.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut node = flow.spawn().expect("Node is installed");
    let mut responses = node.stdin.take().expect("a pipe");

    for line in BufReader::new(node.stdout.take().expect("a pipe")).lines() {
        let line = line.expect("the flow prints text");
        println!("{line}");
        if let Some(request) = line.strip_prefix("> ") {
            let response = format!("{}\n", carry_out(request, cluster));
            responses.write_all(response.as_bytes()).expect("the flow waits for the response");
        }
    }
    assert!(node.wait().expect("the flow was started").success(), "{flow:?}");
}

/// Returns the position of the member that the request was about.
fn carry_out(request: &str, cluster: &mut Cluster) -> usize {
    if request == "leader" {
        return cluster.leader_blocking();
    }

    let (verb, position) = request.split_once(' ').expect("a verb and a position");
    let position = position.parse().expect("a position");
    match verb {
        "kill" => cluster.kill(position),
        "stop" => cluster.stop(position),
        "freeze" => cluster.server(position).signal(Signal::STOP),
        // Without a quorum, a member does not become ready.
        "spawn" => cluster.spawn(position),
        "start" => cluster.restart(position),
        "save" => save(cluster, position),
        "restore" => restore(cluster, position),
        _ => panic!("unknown request: {request}"),
    }
    position
}

fn save(cluster: &Cluster, position: usize) {
    let etcdctl =
        Etcdctl::new(&programs::subject_etcdctl(), &cluster.endpoints()[position..=position]);
    etcdctl.ok(&["snapshot", "save", &snapshot_path(cluster)]);
}

/// Restarts the only member of a cluster from the saved snapshot.
fn restore(cluster: &mut Cluster, position: usize) {
    cluster.wipe(position);

    let member = &cluster.members[position];
    Etcdctl::bare(&programs::subject_etcdutl()).ok(&[
        "snapshot",
        "restore",
        &snapshot_path(cluster),
        &format!("--name={}", member.name),
        &format!("--data-dir={}", member.data_dir.display()),
        &format!("--initial-cluster={}", member.initial_cluster),
        &format!("--initial-advertise-peer-urls={}", member.advertised_peer_url),
    ]);
    cluster.restart(position);
}

fn snapshot_path(cluster: &Cluster) -> String {
    cluster.dir().join("saved.db").display().to_string()
}
