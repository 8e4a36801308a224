//! Moves data from etcd to quoin and back: a killed etcd's directory, and snapshots in both
//! directions. The hash of the whole history must stay the same each time.
//!
//! Snapshots are restored with the `etcdutl` next to the reference etcd or, if there is none, with
//! the reference `etcdctl`, which supports restores up to etcd 3.5.

mod crash;
mod held_version;
mod next_etcd;

use std::path::Path;
use std::time::Duration;

use quoin_tests::cluster::{Cluster, Member, SAME_IDS, make_leader};
use quoin_tests::compare::Session;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::generate::{Generator, splits_old_members};
use quoin_tests::load::runtime;
use quoin_tests::member_files::contents;
use quoin_tests::programs::{self, Version};
use quoin_tests::rng::Rng;
use quoin_tests::server::Server;
use quoin_tests::temp_dir::TempDir;
use quoin_tests::wait;
use quoin_tests::{member_files, rpc};

/// The number of log entries that etcd before 3.6 retains for lagging followers.
const KEPT_BY_OLD_ETCD: u32 = 5000;
/// The number of random requests sent before the kill.
const REQUESTS: u64 = 400;
/// Keeps the log short, so that a lagging peer needs a snapshot.
const SHORT_LOG: [(&str, &str); 2] = [("snapshot-count", "20"), ("snapshot-catchup-entries", "5")];

/// Sends random requests, then writes two known keys that must survive a restart.
fn fill(member: &Member, label: &str) {
    let seed = Rng::seed_of_run(label);
    let version = programs::etcd_version(&programs::reference_etcd());
    runtime().block_on(async {
        let channel = rpc::channel(&member.client_url, Duration::from_secs(30));
        let mut session = Session::new(&member.client_url, channel);
        let mut generator = Generator::new(seed, version);
        for _ in 0..REQUESTS {
            let request = generator.request();
            // Skip requests that etcd rejects but may then apply on replay after a restart,
            // depending on when its database was last committed.
            if splits_old_members(&request, version) {
                continue;
            }
            let reply = session.call(&request).await;
            generator.learn(&request, &reply);
        }
    });
    let ctl = member.reference_ctl();
    ctl.ok(&["put", "kept", "1"]);
    ctl.ok(&["put", "large", &"x".repeat(100_000)]);
}

fn member_list(member: &Member) -> String {
    member.reference_ctl().ok(&["member", "list"])
}

fn save(member: &Member, file: &Path) {
    let ctl = member.reference_ctl();
    ctl.ok(&["snapshot", "save", &file.display().to_string()]);
}

/// Restores a snapshot into the member's data directory with etcd's own tool.
fn restore(file: &Path, member: &Member) {
    let beside = programs::reference_etcd().with_file_name("etcdutl");
    let tool = if beside.is_file() { beside } else { programs::reference_etcdctl() };
    member.restore(&tool, file, &[SAME_IDS]).success();
}

/// etcd and quoin each start on a copy of the killed directory, so both recover the same state,
/// including in-flight writes.
#[test]
fn killed_etcd_directory_opens() {
    for snapshot_count in ["100000", "50"] {
        let settings = [("snapshot-count", snapshot_count)];
        let mut cluster =
            Cluster::start_with(&programs::reference_etcd(), 1, "takeover", &settings);
        let (member, twin) = (cluster.members[0].clone(), cluster.dir().join("twin"));
        fill(&member, "takeover");
        cluster.kill(0);
        member_files::copy(&member.data_dir, &twin);

        cluster.members[0].settings.clear();
        cluster.restart(0);
        let expected = (member.client().latest_hash(), member_list(&member));
        cluster.wipe(0);
        std::fs::rename(&twin, &member.data_dir).expect("the directory is writable");
        cluster.switch(0, &programs::subject_etcd());
        assert_eq!((member.client().latest_hash(), member_list(&member)), expected);

        let ctl = member.reference_ctl();
        ctl.ok(&["put", "after", "1"]);
        cluster.restart(0);
        assert_eq!(ctl.ok(&["get", "after"]), "after\n1\n");
        assert_eq!(ctl.ok(&["get", "kept"]), "kept\n1\n");
    }
}

#[test]
fn snapshots_restore_in_both_directions() {
    let dir = TempDir::new("backup");
    let next = |name: &str| Member::single_member(dir.path(), name);
    let first = next("m1");
    let mut server = first.launch(&programs::reference_etcd(), dir.path()).start();
    fill(&first, "backup");
    let expected = first.client().latest_hash();
    let file = dir.join("reference.snap");
    save(&first, &file);
    server.kill();

    let second = next("m2");
    restore(&file, &second);
    let mut server = second.launch(&programs::subject_etcd(), dir.path()).start();
    assert_eq!(second.client().latest_hash(), expected);
    assert_eq!(member_list(&second).lines().count(), 1);
    let file = dir.join("subject.snap");
    save(&second, &file);
    server.kill();

    for (name, program) in [("m3", programs::reference_etcd()), ("m4", programs::subject_etcd())] {
        let member = next(name);
        restore(&file, &member);
        let _server = member.launch(&program, dir.path()).start();
        assert_eq!(member.client().latest_hash(), expected, "{name}");
        let ctl = member.reference_ctl();
        ctl.ok(&["put", "after", "1"]);
        ctl.ok(&["del", "", "--prefix"]);
    }
}

#[test]
fn truncated_database_is_rejected_and_left_unchanged() {
    let dir = TempDir::new("cut-off");
    let member = Member::single_member(dir.path(), "m1");
    let mut server = member.launch(&programs::reference_etcd(), dir.path()).start();
    fill(&member, "cut-off");
    server.stop();
    let database = member.data_dir.join("member/snap/db");
    let bytes = std::fs::read(&database).expect("the database exists");
    std::fs::write(&database, &bytes[..8192]).expect("the database is writable");
    let files = || ["member/snap", "member/wal"].map(|it| contents(&member.data_dir.join(it)));
    let before = files();
    let launch = member.launch(&programs::subject_etcd(), dir.path());
    Server::spawn(&launch).expect_failure(&["member/snap/db", "is truncated"]);
    assert!(before == files(), "files were changed");
    // The same directory starts once the file is intact again.
    std::fs::write(&database, &bytes).expect("the database is writable");
    let _server = member.launch(&programs::subject_etcd(), dir.path()).start();
}

/// Writes more entries than the minimum that a member retains in its log, and `more`.
fn put_many(member: &Member, prefix: &str, more: u32) {
    let client = member.client();
    for number in 0..160 + more {
        let key = format!("{prefix}{}", number % 30);
        client.put(&key, number.to_string().as_bytes()).expect("a put");
    }
}

/// Waits until all members are at the same revision, and compares their hashes.
fn check_same_hash(members: &[Member]) {
    let read = || members.iter().map(|it| it.client().latest_hash()).collect::<Vec<_>>();
    let hashes = wait::until_value("the members are at the same revision", read, |hashes| {
        hashes.iter().all(|hash| hash.1 == hashes[0].1)
    });
    assert!(hashes.iter().all(|hash| hash.0 == hashes[0].0), "{hashes:?}");
}

/// Retries a put until it succeeds. A write forwarded to a killed leader is lost, and its client
/// only sees a timeout.
fn wait_writable(ctl: &Etcdctl) {
    ctl.until_ok(&["--command-timeout=1s", "put", "writable", "yes"]);
}

/// One member of an etcd cluster migrates to quoin. It falls behind and receives a snapshot from
/// etcd; then it leads and sends a snapshot to a lagging etcd.
#[test]
fn quoin_and_etcd_catch_up_from_each_others_snapshots() {
    let (reference, subject) = (programs::reference_etcd(), programs::subject_etcd());
    let version = programs::etcd_version(&reference);
    // Before 3.6, the number of entries that etcd retains is not configurable.
    let kept = if version < (Version { major: 3, minor: 6 }) { KEPT_BY_OLD_ETCD } else { 0 };
    let mut cluster = Cluster::start_with(&reference, 3, "mixed", &SHORT_LOG);
    put_many(&cluster.members[0], "a", 0);
    cluster.set_program(2, &subject);
    cluster.restart(2);
    exchange_snapshots(&mut cluster, kept);
}

/// Makes the third member, a quoin, receive a snapshot and send one. The others are etcds that
/// retain `kept` entries more than [`SHORT_LOG`] asks for.
fn exchange_snapshots(cluster: &mut Cluster, kept: u32) {
    let (ctl, urls) = (cluster.reference_ctl(0), cluster.endpoints());
    check_same_hash(&cluster.members);

    cluster.kill(2);
    wait_writable(&ctl);
    put_many(&cluster.members[0], "b", kept);
    cluster.restart(2);
    cluster.wait_log(2, "received and saved database snapshot");
    check_same_hash(&cluster.members);

    runtime().block_on(make_leader(&urls, 2));
    cluster.kill(1);
    put_many(&cluster.members[0], "c", 0);
    cluster.restart(1);
    cluster.wait_log(2, "sent database snapshot");
    check_same_hash(&cluster.members);
    // The received snapshot must also survive a restart.
    cluster.restart(1);
    check_same_hash(&cluster.members);
}

/// A member that was down while a new member joined must accept that member as leader, although its
/// own log does not list it. It confirms the sender with a known peer, and rejects messages from
/// senders that no peer lists.
#[test]
fn member_follows_a_leader_that_joined_while_it_was_down() {
    let programs =
        [programs::reference_etcd(), programs::reference_etcd(), programs::subject_etcd()];
    let mut cluster = Cluster::prepare_mixed(&programs, "joined");
    // Without this, etcd refuses to add a member while another one is down.
    for member in &mut cluster.members[..2] {
        member.set("strict-reconfig-check", "false");
    }
    cluster.start_all().unwrap_or_else(|error| panic!("{error}"));
    check_same_hash(&cluster.members);
    cluster.kill(2);

    let ctl = cluster.reference_ctl(0);
    wait_writable(&ctl);
    cluster.grow(&programs::reference_etcd(), "m4", &[], &[]);
    let running = [0, 1, 3].map(|position| cluster.members[position].clone());
    check_same_hash(&running);
    wait_writable(&ctl);
    runtime().block_on(make_leader(&running.map(|member| member.client_url), 2));
    put_many(&cluster.members[0], "joined", 0);

    cluster.restart(2);
    cluster.wait_log(2, "accepted a sender that a peer lists as a member");
    check_same_hash(&cluster.members);
}

/// etcd's users, roles and passwords work in quoin, and carry back to etcd in a snapshot.
#[test]
fn users_migrate_with_the_data() {
    let dir = TempDir::new("users");
    let member = Member::single_member(dir.path(), "m1");
    let ctl = |member: &Member, user: &str| {
        let tool = member.reference_ctl();
        let user = format!("--user={user}");
        move |args: &[&str]| tool.run(&[&[user.as_str()][..], args].concat())
    };
    let mut server = member.launch(&programs::reference_etcd(), dir.path()).start();
    let plain = member.reference_ctl();
    plain.ok_lines(&[
        "user add root:secret",
        "user grant-role root root",
        "user add alice:wonder",
        "role add r",
        "role grant-permission r readwrite a c",
        "user grant-role alice r",
        "put a 1",
        "auth enable",
    ]);
    server.kill();
    let check = |member: &Member| {
        let alice = ctl(member, "alice:wonder");
        let read = alice(&["get", "a"]);
        assert_eq!(read.stdout, "a\n1\n", "{read:?}");
        assert!(alice(&["get", "c"]).stderr.contains("permission denied"));
        let wrong = ctl(member, "alice:other")(&["get", "a"]);
        assert!(wrong.stderr.contains("invalid user ID or password"), "{wrong:?}");
        let listed = ctl(member, "root:secret")(&["user", "list"]);
        assert_eq!(listed.stdout, "alice\nroot\n", "{listed:?}");
    };
    let mut server = member.launch(&programs::subject_etcd(), dir.path()).start();
    check(&member);
    let file = dir.join("users.snap");
    let saved = ctl(&member, "root:secret")(&["snapshot", "save", &file.display().to_string()]);
    assert_eq!(saved.code, 0, "{saved:?}");
    server.kill();
    for (name, program) in [("m2", programs::reference_etcd()), ("m3", programs::subject_etcd())] {
        let member = Member::single_member(dir.path(), name);
        restore(&file, &member);
        let _server = member.launch(&program, dir.path()).start();
        check(&member);
    }
}

/// etcd stores no checksum, so it serves a value that the disk has changed.
#[test]
fn member_with_a_changed_value_serves_no_client_after_a_migration() {
    let mut cluster = Cluster::start(&programs::reference_etcd(), 3, "changed-value");
    cluster.ctl(2).ok(&["put", "limit", "balance=1000"]);
    (0..2).for_each(|position| cluster.switch(position, &programs::subject_etcd()));
    cluster.stop(2);

    let path = cluster.members[2].data_dir.join("member/snap/db");
    let mut bytes = std::fs::read(&path).unwrap();
    let starts: Vec<usize> = memchr::memmem::find_iter(&bytes, b"balance=1").collect();
    starts.iter().for_each(|start| bytes[start + "balance=".len()] = b'9');
    std::fs::write(&path, bytes).unwrap();

    cluster.set_program(2, &programs::subject_etcd());
    cluster.spawn(2);
    wait::until("the member withdraws", || {
        let value = cluster.members[2].client().get("limit");
        assert!(value.is_err(), "{value:?}");
        cluster.log(2).contains("data differs from that of the majority")
    });
    assert_eq!(cluster.ctl(0).run(&["status"]).code, 1);
    assert_eq!(cluster.members[0].client().get("limit").unwrap().unwrap(), b"balance=1000");
}
