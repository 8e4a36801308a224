//! The threads and the log lines of a member that has little to do.

use std::fs;
use std::path::PathBuf;

use quoin_tests::cluster::Member;
use quoin_tests::http::{Connection, Request};
use quoin_tests::programs::subject_etcd;
use quoin_tests::server::{START_TIMEOUT, Server};
use quoin_tests::temp_dir::TempDir;
use quoin_tests::wait;

/// Returns the `/proc` directories of the threads whose names start with `prefix`.
fn threads(server: &Server, prefix: &str) -> Vec<PathBuf> {
    let tasks = fs::read_dir(format!("/proc/{}/task", server.pid().as_raw_nonzero()));
    let tasks = tasks.expect("the server runs").flatten().map(|task| task.path());
    let name = |task: &PathBuf| fs::read_to_string(task.join("comm")).unwrap_or_default();
    tasks.filter(|task| name(task).starts_with(prefix)).collect()
}

#[test]
fn network_threads_are_configurable() {
    let processors = std::thread::available_parallelism().expect("a CPU count").get().min(16);
    for (flag, variable, expected) in
        [("0", "5", 5), ("3", "5", 3), ("0", "99", 16), ("0", "0", processors)]
    {
        let dir = TempDir::new("threads");
        let launch =
            Member::single_member(dir.path(), "m1").launch_by_flags(&subject_etcd(), dir.path());
        let launch = launch.args(&["--network-threads", flag]).env("GOMAXPROCS", variable);
        let server = Server::start(&launch).expect("the member starts");

        wait::until("all threads have started", || {
            threads(&server, "accept").len() == 1 && threads(&server, "etcd").len() == 1
        });
        assert_eq!(threads(&server, "network-").len(), expected, "{flag}, {variable}");
    }
}

#[test]
fn repeated_rejection_of_a_peer_is_logged_once() {
    let dir = TempDir::new("repeats");
    let member = Member::single_member(dir.path(), "m1");
    let mut server =
        Server::start(&member.launch_by_flags(&subject_etcd(), dir.path())).expect("it starts");
    for cluster in ["a", "b"].repeat(20) {
        let request = Request::new("GET", "/raft/stream/message/1")
            .header("X-Server-Version", "3.7.0")
            .header("X-Min-Cluster-Version", "3.0.0")
            .header("X-Etcd-Cluster-ID", cluster);
        Connection::new(&member.advertised_peer_url).send(&request).expect("a response");
    }

    server.terminate(START_TIMEOUT).expect("it stops");
    assert_eq!(server.log_text().matches("request cluster ID mismatch").count(), 2);
}
