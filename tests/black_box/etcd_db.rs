//! Tests `member/snap/db` and the data directory locks, as seen by etcd, restore tools and
//! installers.

mod append;
mod rollback;

use std::path::{Path, PathBuf};
use std::slice::from_ref;

use quoin_tests::cluster::{Cluster, Member};
use quoin_tests::ctl::Etcdctl;
use quoin_tests::metrics;
use quoin_tests::programs::{
    reference_etcd, reference_etcdutl, reference_v2_etcd, reference_v2_etcdctl, subject_etcd,
    subject_etcdctl, subject_etcdutl,
};
use quoin_tests::server::{READY, START_TIMEOUT, Server};
use quoin_tests::temp_dir::TempDir;
use quoin_tests::wait;

fn spawn(program: &Path, member: &Member, dir: &Path) -> Server {
    Server::spawn(&member.launch_by_flags(program, dir))
}

fn start(program: &Path, member: &Member, dir: &Path) -> Server {
    Server::start(&member.launch_by_flags(program, dir)).unwrap_or_else(|error| panic!("{error}"))
}

fn stop(server: &mut Server) {
    server.terminate(START_TIMEOUT).unwrap_or_else(|error| panic!("{error}"));
}

/// Asserts that a server exits with an error before it becomes ready, and returns its log.
#[track_caller]
fn refusal(mut server: Server) -> String {
    let status = server.wait_exit(START_TIMEOUT);
    let log = server.log_text();
    assert!(status.is_some_and(|status| !status.success()) && !log.contains(READY), "{log}");
    log
}

fn with(member: &Member, flag: &'static str, value: &str) -> Member {
    let mut member = member.clone();
    member.settings.push((flag, value.to_owned()));
    member
}

fn ctl(member: &Member) -> Etcdctl {
    Etcdctl::new(&subject_etcdctl(), from_ref(&member.client_url))
}

fn put_keys(ctl: &Etcdctl, prefix: &str, count: usize) {
    for number in 0..count {
        ctl.ok(&["put", &format!("key/{prefix}{number}"), "value"]);
    }
}

fn key_count(ctl: &Etcdctl) -> usize {
    ctl.ok(&["get", "key/", "--prefix", "--keys-only"]).split_whitespace().count()
}

fn database(member: &Member) -> PathBuf {
    member.data_dir.join("member/snap/db")
}

fn gauge(member: &Member, name: &str) -> f64 {
    metrics::page(&member.client_url).value(name, &[])
}

fn wait_until_current(member: &Member) {
    wait::until("the database is current", || gauge(member, "quoin_snap_db_age_seconds") <= 0.0);
}

fn first_segment(member: &Member) -> Vec<u8> {
    let path = member.data_dir.join("member/wal/0000000000000000-0000000000000000.wal");
    let mut bytes = std::fs::read(path).expect("the log is there");
    // Compare only the first MiB: these tests write far less, and the rest is preallocated zeros.
    bytes.resize(1 << 20, 0);
    bytes
}

/// Restores a copied database as `member`, and returns the tool's error, if any.
fn restore(tool: &Path, file: &Path, member: &Member) -> Result<(), String> {
    let (file, data_dir) = (file.display().to_string(), member.data_dir.display().to_string());
    let mut args = vec!["snapshot", "restore", &file, "--skip-hash-check", "--data-dir", &data_dir];
    args.extend(["--name", &member.name, "--initial-cluster", &member.initial_cluster]);
    args.extend(["--initial-advertise-peer-urls", &member.advertised_peer_url]);
    let outcome = Etcdctl::bare(tool).run(&args);
    if outcome.code == 0 { Ok(()) } else { Err(outcome.stderr) }
}

fn restore_tools() -> [PathBuf; 2] {
    [subject_etcdutl(), reference_etcdutl()]
}

/// Two containers share a volume. If both served, they would destroy the log.
#[test]
fn quoin_refuses_a_data_dir_locked_by_etcd() {
    for etcd in [reference_etcd(), reference_v2_etcd()] {
        let dir = TempDir::new("beside-etcd");
        let member = Member::single_member(dir.path(), "m1");
        let _etcd = start(&etcd, &member, dir.path());
        let other =
            Member { data_dir: member.data_dir.clone(), ..Member::single_member(dir.path(), "m2") };
        let log = refusal(spawn(&subject_etcd(), &other, dir.path()));
        assert!(log.contains("in use"), "{log}");
        put_keys(&ctl(&member), "a", 1);
    }
}

/// etcd blocks on the lock of the database file that it has opened, and acquires it when quoin
/// replaces the file. etcd must not serve from that obsolete file, even after quoin exits.
#[test]
fn etcd_refuses_a_data_dir_locked_by_quoin() {
    for etcd in [reference_etcd(), reference_v2_etcd()] {
        let dir = TempDir::new("beside-quoin");
        let member = Member::single_member(dir.path(), "m1");
        let mut quoin = start(&subject_etcd(), &member, dir.path());
        put_keys(&ctl(&member), "a", 1);

        let wal = member.data_dir.join("member/wal").display().to_string();
        let same_log = with(&Member::single_member(dir.path(), "m2"), "wal-dir", &wal);
        let log = refusal(spawn(&etcd, &same_log, dir.path()));
        assert!(log.contains("file already locked"), "{log}");

        let other =
            Member { data_dir: member.data_dir.clone(), ..Member::single_member(dir.path(), "m3") };
        let mut waiting = spawn(&etcd, &other, dir.path());
        let descriptors = format!("/proc/{}/fd", waiting.pid().as_raw_nonzero());
        wait::until("etcd has opened the database", || {
            let open = std::fs::read_dir(&descriptors).into_iter().flatten().flatten();
            let mut files = open.filter_map(|fd| std::fs::read_link(fd.path()).ok());
            files.any(|file| file.ends_with("snap/db")) || waiting.try_exit().is_some()
        });
        put_keys(&ctl(&member), "b", 1);
        stop(&mut quoin);
        assert!(refusal(waiting).contains("invalid database"));
        let _quoin = start(&subject_etcd(), &member, dir.path());
        assert_eq!(key_count(&ctl(&member)), 2);
    }
}

/// After a kill, the database is stale. etcd can catch up by replaying the log, unless quoin has
/// written a checkpoint since.
#[test]
fn etcd_sees_every_write_or_refuses_to_start() {
    for snapshot_count in ["10000", "5"] {
        let dir = TempDir::new("etcd-after");
        let member =
            with(&Member::single_member(dir.path(), "m1"), "snapshot-count", snapshot_count);
        let (ctl, dir) = (ctl(&member), dir.path());
        let mut quoin = start(&subject_etcd(), &member, dir);
        let guard = database(&member).with_file_name("0000000000000000-0000000000000000.snap");
        wait::until("etcd 3.4 can see the cluster version", || guard.exists());
        put_keys(&ctl, "a", 20);
        quoin.kill();
        let log = first_segment(&member);
        refusal(spawn(&reference_v2_etcd(), &member, dir));
        assert!(first_segment(&member) == log, "etcd 3.4 changed the log");
        let mut etcd = spawn(&reference_etcd(), &member, dir);
        match etcd.wait_ready(START_TIMEOUT) {
            Ok(()) => assert_eq!(key_count(&ctl), 20),
            Err(error) => {
                assert!(snapshot_count == "5" && etcd.try_exit().is_some(), "{error}");
                assert!(first_segment(&member) == log, "etcd changed the log");
            }
        }
        etcd.kill();

        let mut quoin = start(&subject_etcd(), &member, dir);
        put_keys(&ctl, "b", 10);
        stop(&mut quoin);
        let mut etcd = start(&reference_etcd(), &member, dir);
        put_keys(&ctl, "c", 10);
        assert_eq!(key_count(&ctl), 40);
        stop(&mut etcd);
        let _quoin = start(&subject_etcd(), &member, dir);
        assert_eq!(key_count(&ctl), 40);
    }
}

/// After a takeover, `member/snap/db` must keep up with new writes, or a copy of it would silently
/// hold only etcd's old data.
#[test]
fn database_copy_includes_writes_since_the_takeover() {
    let dir = TempDir::new("copy");
    let member = Member::single_member(dir.path(), "m1");
    let mut etcd = start(&reference_etcd(), &member, dir.path());
    put_keys(&ctl(&member), "old", 3);
    stop(&mut etcd);
    let _quoin = start(&subject_etcd(), &with(&member, "snap-db-max-age", "1s"), dir.path());
    put_keys(&ctl(&member), "new", 3);
    wait_until_current(&member);
    let copy = dir.join("copy.db");
    std::fs::copy(database(&member), &copy).expect("the database is there");
    for (tool, (name, program)) in
        restore_tools().iter().zip([("m2", subject_etcd()), ("m3", reference_etcd())])
    {
        let restored = Member::single_member(dir.path(), name);
        restore(tool, &copy, &restored).expect("the copy is a database");
        assert!(
            database(&restored).is_file(),
            "an installer would treat the data directory as empty"
        );
        let _server = start(&program, &restored, dir.path());
        assert_eq!(key_count(&ctl(&restored)), 6);
    }
}

#[test]
fn every_reader_rejects_the_marker() {
    let dir = TempDir::new("marker");
    let member = Member::single_member(dir.path(), "m1");
    let mut quoin = start(&subject_etcd(), &with(&member, "snap-db-max-age", "0"), dir.path());
    put_keys(&ctl(&member), "a", 3);
    assert!(gauge(&member, "quoin_snap_db_is_marker") > 0.0);
    assert!(gauge(&member, "quoin_snap_db_age_seconds") > 0.0);
    stop(&mut quoin);
    let before = (std::fs::read(database(&member)).ok(), first_segment(&member));
    for etcd in [reference_etcd(), reference_v2_etcd()] {
        assert!(refusal(spawn(&etcd, &member, dir.path())).contains("invalid database"));
    }
    assert!(before == (std::fs::read(database(&member)).ok(), first_segment(&member)));
    for (tool, expected) in restore_tools().iter().zip(["is a marker", "invalid database"]) {
        let restored = Member::single_member(dir.path(), &expected.replace(' ', "-"));
        let error =
            restore(tool, &database(&member), &restored).expect_err("the marker has no data");
        assert!(error.contains(expected), "{error}");
    }
    let _quoin = start(&subject_etcd(), &with(&member, "snap-db-max-age", "1s"), dir.path());
    wait_until_current(&member);
    assert_eq!(key_count(&ctl(&member)), 3);
    assert!(gauge(&member, "quoin_snap_db_is_marker") <= 0.0);
}

/// HyperShift and k0s check for `member/snap/db` before each start; if it is missing, they remove
/// the member and rejoin. This test refreshes the database continuously, so that kills can
/// interrupt a refresh.
#[test]
fn database_file_exists_across_twenty_restarts() {
    let settings =
        [("snap-db-max-age", "1"), ("election-timeout", "500"), ("snapshot-count", "10")];
    let mut cluster = Cluster::start_with(&subject_etcd(), 3, "installers", &settings);
    let all = Etcdctl::new(&subject_etcdctl(), &cluster.endpoints());
    let members = all.ok(&["member", "list"]);
    for round in 0..20 {
        let position = round % 3;
        let key = format!("key/{round}");
        wait::until("a write succeeds", || all.run(&["put", &key, "value"]).code == 0);
        if round % 2 == 1 {
            stop(cluster.server(position));
        }
        cluster.kill(position);
        let file = database(&cluster.members[position]);
        assert!(file.is_file(), "round {round}: the installer would remove the member");
        let status = ["snapshot", "status", &file.display().to_string()];
        Etcdctl::bare(&subject_etcdutl()).ok(&status);
        cluster.start_all().unwrap_or_else(|error| panic!("{error}"));
    }
    assert_eq!(all.ok(&["member", "list"]), members);
    cluster.members.iter().for_each(|member| assert_eq!(key_count(&ctl(member)), 20));
}

/// etcd 3.7 replays the log from its last snapshot record and panics on a v2 request, so a clean
/// stop must leave no v2 request after that record.
#[test]
fn etcd_starts_after_v2_requests_and_a_clean_stop() {
    let dir = TempDir::new("after-v2");
    let member = Member::single_member(dir.path(), "m1");
    let mut quoin = start(&subject_etcd(), &member, dir.path());
    let v2 = Etcdctl::bare(&reference_v2_etcdctl()).env("ETCDCTL_API", "2");
    v2.ok(&["--endpoints", &member.client_url, "set", "/old", "kept"]);
    put_keys(&ctl(&member), "a", 2);
    // The next process finds the request only by replaying the log.
    quoin.kill();
    stop(&mut start(&subject_etcd(), &member, dir.path()));
    let mut etcd = start(&reference_etcd(), &member, dir.path());
    assert_eq!(key_count(&ctl(&member)), 2);
    stop(&mut etcd);
    let _quoin = start(&subject_etcd(), &member, dir.path());
    assert_eq!(v2.ok(&["--endpoints", &member.client_url, "get", "/old"]), "kept\n");
}
