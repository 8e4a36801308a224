//! Tests `member/snap/db` and the data directory locks, as seen by etcd, restore tools and
//! installers.

mod in_place;
mod live_copies;
mod rollback;

use std::path::{Path, PathBuf};

use quoin_tests::cluster::{Cluster, Member};
use quoin_tests::ctl::Etcdctl;
use quoin_tests::programs::{
    etcd_3_5, etcd_3_6, reference_etcd, reference_etcdutl, reference_v2_etcd, reference_v2_etcdctl,
    subject_etcd, subject_etcdutl,
};
use quoin_tests::server::{READY, START_TIMEOUT, Server};
use quoin_tests::temp_dir::TempDir;
use quoin_tests::wait;

/// A copied database has no hash.
const NO_HASH: &[&str] = &["--skip-hash-check"];

fn spawn(program: &Path, member: &Member, dir: &Path) -> Server {
    Server::spawn(&member.launch_by_flags(program, dir))
}

fn start(program: &Path, member: &Member, dir: &Path) -> Server {
    member.launch_by_flags(program, dir).start()
}

/// Asserts that a server exits with an error before it becomes ready, and returns its log.
#[track_caller]
fn refusal(mut server: Server) -> String {
    let status = server.wait_exit(START_TIMEOUT);
    let log = server.log_text();
    assert!(status.is_some_and(|status| !status.success()) && !log.contains(READY), "{log}");
    log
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

fn wait_until_current(member: &Member) {
    wait::until("the database is current", || member.metric("quoin_snap_db_age_seconds") <= 0.0);
}

fn first_segment(member: &Member) -> Vec<u8> {
    let path = member.data_dir.join("member/wal/0000000000000000-0000000000000000.wal");
    let mut bytes = std::fs::read(path).expect("the log is there");
    // Compare only the first MiB: these tests write far less, and the rest is preallocated zeros.
    bytes.resize(1 << 20, 0);
    bytes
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
        put_keys(&member.ctl(), "a", 1);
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
        put_keys(&member.ctl(), "a", 1);

        let wal = member.data_dir.join("member/wal").display().to_string();
        let same_log = Member::single_member(dir.path(), "m2").with(&[("wal-dir", &wal)]);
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
        put_keys(&member.ctl(), "b", 1);
        member.ctl().ok(&["defrag"]);
        quoin.stop();
        assert!(refusal(waiting).contains("invalid database"));
        let _quoin = start(&subject_etcd(), &member, dir.path());
        assert_eq!(key_count(&member.ctl()), 2);
    }
}

/// After a kill, the database is stale. etcd catches up by replaying the log, which it does only if
/// that records no later checkpoint.
#[test]
fn etcd_sees_every_write_after_a_kill() {
    for snapshot_count in ["10000", "8"] {
        let dir = TempDir::new("etcd-after");
        let member =
            Member::single_member(dir.path(), "m1").with(&[("snapshot-count", snapshot_count)]);
        let (ctl, dir) = (member.ctl(), dir.path());
        let mut quoin = start(&subject_etcd(), &member, dir);
        let guard = database(&member).with_file_name("0000000000000000-0000000000000000.snap");
        wait::until("etcd 3.4 can see the cluster version", || guard.exists());
        put_keys(&ctl, "a", 20);
        quoin.kill();
        let log = first_segment(&member);
        refusal(spawn(&reference_v2_etcd(), &member, dir));
        assert!(first_segment(&member) == log, "etcd 3.4 changed the log");
        let mut etcd = start(&reference_etcd(), &member, dir);
        assert_eq!(key_count(&ctl), 20);
        etcd.kill();

        let mut quoin = start(&subject_etcd(), &member, dir);
        put_keys(&ctl, "b", 10);
        quoin.stop();
        let mut etcd = start(&reference_etcd(), &member, dir);
        put_keys(&ctl, "c", 10);
        assert_eq!(key_count(&ctl), 40);
        etcd.stop();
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
    put_keys(&member.ctl(), "old", 3);
    etcd.stop();
    let _quoin = start(&subject_etcd(), &member, dir.path());
    put_keys(&member.ctl(), "new", 3);
    wait_until_current(&member);
    let copy = dir.join("copy.db");
    std::fs::copy(database(&member), &copy).expect("the database is there");
    for (tool, (name, program)) in
        restore_tools().iter().zip([("m2", subject_etcd()), ("m3", reference_etcd())])
    {
        let restored = Member::single_member(dir.path(), name);
        restored.restore(tool, &copy, NO_HASH).success();
        assert!(
            database(&restored).is_file(),
            "an installer would treat the data directory as empty"
        );
        let _server = start(&program, &restored, dir.path());
        assert_eq!(key_count(&restored.ctl()), 6);
    }
}

#[test]
fn every_reader_rejects_the_placeholder() {
    let dir = TempDir::new("placeholder");
    let member = Member::single_member(dir.path(), "m1");
    let mut quoin = start(&subject_etcd(), &member.with(&[("snap-db-max-age", "0")]), dir.path());
    put_keys(&member.ctl(), "a", 3);
    assert!(member.metric("quoin_snap_db_is_marker") > 0.0);
    assert!(member.metric("quoin_snap_db_age_seconds") > 0.0);
    quoin.stop();

    // Gardener deletes the directory unless bbolt's own check passes.
    let file = database(&member).display().to_string();
    let status = Etcdctl::bare(&reference_etcdutl()).run(&["snapshot", "status", &file]);
    status.assert_fails("cannot unmarshal value");
    assert_ne!(Etcdctl::bare(&reference_v2_etcdctl()).run(&["snapshot", "status", &file]).code, 0);

    let log = first_segment(&member);
    for etcd in [reference_etcd(), etcd_3_6(), etcd_3_5(), reference_v2_etcd()] {
        refusal(spawn(&etcd, &member, dir.path()));
    }
    assert!(log == first_segment(&member), "etcd changed the log");
    for (tool, expected) in restore_tools().iter().zip(["is a marker", "quoin marker"]) {
        let restored = Member::single_member(dir.path(), &expected.replace(' ', "-"));
        restored.restore(tool, database(&member), NO_HASH).assert_fails(expected);
    }

    let _quoin = start(&subject_etcd(), &member, dir.path());
    wait_until_current(&member);
    assert_eq!(key_count(&member.ctl()), 3);
    assert!(member.metric("quoin_snap_db_is_marker") <= 0.0);
}

/// HyperShift and k0s check for `member/snap/db` before each start; if it is missing, they remove
/// the member and rejoin. This test updates the database continuously, so that kills can
/// interrupt an update.
#[test]
fn database_file_exists_across_twenty_restarts() {
    let settings =
        [("snap-db-max-age", "1"), ("election-timeout", "500"), ("snapshot-count", "10")];
    let mut cluster = Cluster::start_with(&subject_etcd(), 3, "installers", &settings);
    let all = cluster.ctl_all();
    let members = all.ok(&["member", "list"]);
    for round in 0..20 {
        let position = round % 3;
        let key = format!("key/{round}");
        wait::until("a write succeeds", || all.run(&["put", &key, "value"]).code == 0);
        if round % 2 == 1 {
            cluster.stop(position);
        }
        cluster.kill(position);
        let file = database(&cluster.members[position]);
        assert!(file.is_file(), "round {round}: the installer would remove the member");
        let status = ["snapshot", "status", &file.display().to_string()];
        Etcdctl::bare(&subject_etcdutl()).ok(&status);
        cluster.start_all().unwrap_or_else(|error| panic!("{error}"));
    }
    assert_eq!(all.ok(&["member", "list"]), members);
    cluster.members.iter().for_each(|member| assert_eq!(key_count(&member.ctl()), 20));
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
    put_keys(&member.ctl(), "a", 2);
    // The next process finds the request only by replaying the log.
    quoin.kill();
    start(&subject_etcd(), &member, dir.path()).stop();
    let mut etcd = start(&reference_etcd(), &member, dir.path());
    assert_eq!(key_count(&member.ctl()), 2);
    etcd.stop();
    let _quoin = start(&subject_etcd(), &member, dir.path());
    assert_eq!(v2.ok(&["--endpoints", &member.client_url, "get", "/old"]), "kept\n");
}
