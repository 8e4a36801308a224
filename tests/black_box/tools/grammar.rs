//! Both tools accept one set of spellings, and no command succeeds without doing what was asked.

use quoin_tests::cluster::Cluster;
use quoin_tests::ctl::{self, Etcdctl};
use quoin_tests::programs::{subject_etcd, subject_etcdctl, subject_etcdutl};
use quoin_tests::server::Server;
use quoin_tests::{metrics, wait};

fn start() -> (Cluster, Etcdctl) {
    let cluster = Cluster::start(&subject_etcd(), 1, "grammar");
    let ctl = Etcdctl::new(&subject_etcdctl(), &cluster.endpoints());
    (cluster, ctl)
}

/// `etcdctl::spelling` tests the forms of `--prefix` over the same table.
#[test]
fn shared_flags_are_alike_in_every_command() {
    let commands = [subject_etcdctl(), subject_etcdutl()].map(|tool| ctl::commands(&tool)).concat();
    for (flag, companion) in [
        ("--yes  ", "-y, --yes  "),
        ("--at string", "--rev int"),
        ("--at string", "10m (ago), 2026-03-01T14:30:00Z"),
        ("--dest-cacert string", "--dest-context string"),
    ] {
        let users: Vec<_> = commands.iter().filter(|(_, help)| help.contains(flag)).collect();
        assert!(users.len() >= 2, "{flag}");
        for (command, help) in users {
            assert!(help.contains(companion), "{command} has {flag} without {companion}");
        }
    }
}

#[test]
fn undo_of_a_directory_asks_for_the_prefix_flag() {
    let (_cluster, ctl) = start();
    ctl.ok(&["put", "/app/k", "v"]);
    ctl.ok(&["del", "--prefix=/app/"]);

    let forgotten = ctl.run(&["undo", "/app/", "--rev=2", "-y"]);
    assert!(forgotten.code != 0 && forgotten.stderr.contains("add `--prefix`"), "{forgotten:?}");
    ctl.ok(&["undo", "--prefix=/app/", "--rev=2", "-y"]);
    assert_eq!(ctl.ok(&["get", "/app/k"]), "/app/k\nv\n");
}

#[test]
fn pass_phrase_is_read_whole() {
    let (_cluster, ctl) = start();
    ctl.run_with_input(&["user", "add", "root", "--interactive=false"], "a long phrase\r\n");
    ctl.ok(&["user", "grant-role", "root", "root"]);
    ctl.ok(&["auth", "enable"]);

    ctl.ok(&["--user=root:a long phrase", "put", "k", "v"]);
    assert_ne!(ctl.run(&["--user=root:a", "put", "k", "v"]).code, 0);
}

#[test]
fn incomplete_txn_says_what_is_missing() {
    let (_cluster, ctl) = start();
    let outcome = ctl.run_with_input(&["txn"], "\nput k v\n\n");
    assert!(outcome.stderr.contains("must each end with an empty line"), "{outcome:?}");
    assert_eq!(ctl.ok(&["get", "k"]), "");
}

#[test]
fn file_takes_numbers_in_either_form_and_names_the_flags_that_it_replaces() {
    let mut cluster = Cluster::prepare(&subject_etcd(), 1, "grammar");
    let settings = [("auto-compaction-retention", "1"), ("quota-backend-bytes", "'123456789'")];
    cluster.members[0].settings.extend(settings.map(|(key, value)| (key, value.to_owned())));
    let launch = cluster.members[0].launch(&subject_etcd(), cluster.dir());
    let launch = launch.args(&["--backup-to=file:///none"]).env("ETCD_NAME", "other");
    let mut server = Server::start(&launch).expect("the member starts");

    server.wait_log(r#""ignored":"--backup-to, ETCD_NAME""#, wait::DEADLINE).expect("a warning");
    let page = metrics::page(&cluster.endpoints()[0]);
    assert_eq!(page.value("etcd_server_quota_backend_bytes", &[]) as u64, 123_456_789);
}
