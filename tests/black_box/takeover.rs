//! Moves data from etcd to quoin and back: a killed etcd's directory, and snapshots in both
//! directions. The hash of the whole history must stay the same each time.
//!
//! Snapshots are restored with the `etcdutl` next to the reference etcd or, if there is none, with
//! the reference `etcdctl`, which supports restores up to etcd 3.5.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::slice::from_ref;
use std::time::Duration;

use quoin_api::etcdserverpb::{HashKvRequest, PutRequest};
use quoin_tests::cluster::{Member, make_leader};
use quoin_tests::compare::Session;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::generate::{Generator, splits_old_members};
use quoin_tests::programs::{self, Version};
use quoin_tests::rng::Rng;
use quoin_tests::rpc;
use quoin_tests::server::{START_TIMEOUT, Server};
use quoin_tests::temp_dir::TempDir;
use quoin_tests::wait;

/// The number of log entries that etcd before 3.6 retains for lagging followers.
const KEPT_BY_OLD_ETCD: u32 = 5000;
/// The number of random requests sent before the kill.
const REQUESTS: u64 = 400;

fn start(program: &Path, member: &Member, dir: &TempDir) -> Server {
    let server = Server::start(&member.launch(program, dir.path()));
    server.unwrap_or_else(|error| panic!("{}: {error}", program.display()))
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a single-threaded runtime").block_on(future)
}

fn connect(member: &Member) -> Session {
    let channel = rpc::channel(&member.client_url, Duration::from_secs(30));
    Session::new(&member.client_url, channel)
}

/// Sends random requests, then writes two known keys that must survive a restart.
fn fill(member: &Member, label: &str) {
    let seed = Rng::seed_of_run(label);
    let version = programs::etcd_version(&programs::reference_etcd());
    block_on(async {
        let mut session = connect(member);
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
    let ctl = Etcdctl::new(&programs::reference_etcdctl(), from_ref(&member.client_url));
    ctl.ok(&["put", "kept", "1"]);
    ctl.ok(&["put", "large", &"x".repeat(100_000)]);
}

/// Returns the hash of the member's whole history, and its current revision.
fn hash(member: &Member) -> (u32, i64) {
    block_on(async {
        let mut session = connect(member);
        let answer = session.maintenance.hash_kv(HashKvRequest { revision: 0 }).await;
        let answer = answer.expect("the member responds").into_inner();
        (answer.hash, answer.header.expect("every response has a header").revision)
    })
}

fn member_list(member: &Member) -> String {
    Etcdctl::new(&programs::reference_etcdctl(), from_ref(&member.client_url))
        .ok(&["member", "list"])
}

fn copy(from: &Path, to: &Path) {
    let status = Command::new("cp").arg("-a").arg(from).arg(to).status();
    assert!(status.expect("cp is installed").success());
}

/// Returns the path and contents of each file in `dir`, sorted by path.
fn files(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir).expect("a directory") {
        let path = entry.expect("an entry").path();
        files.push((path.clone(), std::fs::read(&path).expect("a file")));
    }
    files.sort();
    files
}

fn save(member: &Member, file: &Path) {
    let ctl = Etcdctl::new(&programs::reference_etcdctl(), from_ref(&member.client_url));
    ctl.ok(&["snapshot", "save", &file.display().to_string()]);
}

/// Restores a snapshot into the member's data directory with etcd's own tool.
fn restore(file: &Path, member: &Member) {
    let beside = programs::reference_etcd().with_file_name("etcdutl");
    let tool = if beside.is_file() { beside } else { programs::reference_etcdctl() };
    let mut command = Command::new(tool);
    command.args(["snapshot", "restore"]).arg(file).arg("--data-dir").arg(&member.data_dir);
    command.args(["--name", &member.name, "--initial-cluster", &member.initial_cluster]);
    command.args(["--initial-advertise-peer-urls", &member.advertised_peer_url]);
    command.args(["--initial-cluster-token", "quoin-tests"]);
    let output = command.output().expect("the restore tool runs");
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}

/// etcd and quoin each start on a copy of the killed directory, so both recover the same state,
/// including in-flight writes.
#[test]
fn killed_etcd_directory_opens() {
    for snapshot_count in ["100000", "50"] {
        let dir = TempDir::new("takeover");
        let member = Member::single_member(dir.path(), "m1");
        let reference = programs::reference_etcd();
        let launch = member.launch(&reference, dir.path());
        let text = format!("{}snapshot-count: {snapshot_count}\n", member.yaml());
        std::fs::write(&launch.args[1], text).expect("the file is writable");
        let mut server = Server::start(&launch).unwrap_or_else(|error| panic!("{error}"));
        fill(&member, "takeover");
        server.kill();
        let twin = dir.join("twin");
        copy(&member.data_dir, &twin);
        let mut server = start(&reference, &member, &dir);
        let expected = (hash(&member), member_list(&member));
        server.kill();
        std::fs::remove_dir_all(&member.data_dir).expect("the directory is writable");
        std::fs::rename(&twin, &member.data_dir).expect("the directory is writable");
        let mut server = start(&programs::subject_etcd(), &member, &dir);
        assert_eq!((hash(&member), member_list(&member)), expected);
        let ctl = Etcdctl::new(&programs::reference_etcdctl(), from_ref(&member.client_url));
        ctl.ok(&["put", "after", "1"]);
        server.kill();
        let _server = start(&programs::subject_etcd(), &member, &dir);
        assert_eq!(ctl.ok(&["get", "after"]), "after\n1\n");
        assert_eq!(ctl.ok(&["get", "kept"]), "kept\n1\n");
    }
}

#[test]
fn snapshots_restore_in_both_directions() {
    let dir = TempDir::new("backup");
    let next = |name: &str| Member::single_member(dir.path(), name);
    let first = next("m1");
    let mut server = start(&programs::reference_etcd(), &first, &dir);
    fill(&first, "backup");
    let expected = hash(&first);
    let file = dir.join("reference.snap");
    save(&first, &file);
    server.kill();

    let second = next("m2");
    restore(&file, &second);
    let mut server = start(&programs::subject_etcd(), &second, &dir);
    assert_eq!(hash(&second), expected);
    assert_eq!(member_list(&second).lines().count(), 1);
    let file = dir.join("subject.snap");
    save(&second, &file);
    server.kill();

    for (name, program) in [("m3", programs::reference_etcd()), ("m4", programs::subject_etcd())] {
        let member = next(name);
        restore(&file, &member);
        let _server = start(&program, &member, &dir);
        assert_eq!(hash(&member), expected, "{name}");
        let ctl = Etcdctl::new(&programs::reference_etcdctl(), from_ref(&member.client_url));
        ctl.ok(&["put", "after", "1"]);
        ctl.ok(&["del", "", "--prefix"]);
    }
}

#[test]
fn truncated_database_is_rejected_and_left_unchanged() {
    let dir = TempDir::new("cut-off");
    let member = Member::single_member(dir.path(), "m1");
    let mut server = start(&programs::reference_etcd(), &member, &dir);
    fill(&member, "cut-off");
    server.terminate(START_TIMEOUT).unwrap_or_else(|error| panic!("{error}"));
    let database = member.data_dir.join("member/snap/db");
    let bytes = std::fs::read(&database).expect("the database exists");
    std::fs::write(&database, &bytes[..8192]).expect("the database is writable");
    let before =
        (files(database.parent().expect("a parent")), files(&member.data_dir.join("member/wal")));
    let launch = member.launch(&programs::subject_etcd(), dir.path());
    let mut server = Server::spawn(&launch);
    let status = server.wait_exit(START_TIMEOUT);
    let log = server.log_tail();
    assert_eq!(status.and_then(|status| status.code()), Some(1), "{log}");
    assert!(log.contains("member/snap/db") && log.contains("is truncated"), "{log}");
    let after =
        (files(database.parent().expect("a parent")), files(&member.data_dir.join("member/wal")));
    assert!(before == after, "files were changed");
    // The same directory starts once the file is intact again.
    std::fs::write(&database, &bytes).expect("the database is writable");
    let _server = start(&programs::subject_etcd(), &member, &dir);
}

/// Spawns a member that compacts its Raft log aggressively, so that a lagging peer needs a
/// snapshot.
fn spawn_with_short_log(program: &Path, member: &Member, dir: &TempDir) -> Server {
    let launch = member.launch(program, dir.path());
    let settings = "snapshot-count: 20\nsnapshot-catchup-entries: 5\n";
    let text = format!("{}{settings}", member.yaml());
    std::fs::write(&launch.args[1], text).expect("the file is writable");
    Server::spawn(&launch)
}

fn put_many(ctl: &Etcdctl, prefix: &str) {
    // More entries than the minimum that a member retains in its log.
    for number in 0..160 {
        ctl.ok(&["put", &format!("{prefix}{}", number % 30), &number.to_string()]);
    }
}

/// Sends `times` sequential puts over gRPC, which is faster than running `etcdctl`.
fn put_fast(member: &Member, times: u32) {
    block_on(async {
        let mut kv = rpc::kv(rpc::channel(&member.client_url, Duration::from_secs(30)));
        for number in 0..times {
            let (key, value) = (format!("fast{}", number % 30), number.to_string());
            let (key, value) = (key.into(), value.into());
            let put = kv.put(PutRequest { key, value, ..PutRequest::default() }).await;
            put.unwrap_or_else(|status| panic!("{status}"));
        }
    });
}

/// Configures three members of one cluster.
fn three(dir: &TempDir) -> Vec<Member> {
    let mut members: Vec<Member> =
        ["m1", "m2", "m3"].map(|name| Member::single_member(dir.path(), name)).into();
    let everyone: Vec<String> = members.iter().map(|m| m.initial_cluster.clone()).collect();
    members.iter_mut().for_each(|member| member.initial_cluster = everyone.join(","));
    members
}

fn ready(server: &mut Server) {
    server.wait_ready(START_TIMEOUT).unwrap_or_else(|error| panic!("{error}"));
}

/// Waits until all members are at the same revision, and compares their hashes.
fn check_same_hash(members: &[Member]) {
    let read = || members.iter().map(hash).collect::<Vec<_>>();
    let hashes = wait::until_value("the members are at the same revision", read, |hashes| {
        hashes.iter().all(|hash| hash.1 == hashes[0].1)
    });
    assert!(hashes.iter().all(|hash| hash.0 == hashes[0].0), "{hashes:?}");
}

/// Retries a put until it succeeds. A write forwarded to a killed leader is lost, and its client
/// only sees a timeout.
fn wait_writable(ctl: &Etcdctl) {
    let put = || ctl.run(&["--command-timeout=1s", "put", "writable", "yes"]);
    wait::until_value("a write succeeds", put, |outcome| outcome.code == 0);
}

/// Transfers leadership to `to`. All members must be running.
fn move_leader(members: &[Member], to: usize) {
    let urls: Vec<String> = members.iter().map(|member| member.client_url.clone()).collect();
    block_on(make_leader(&urls, to));
}

/// One member of an etcd cluster migrates to quoin. It falls behind and receives a snapshot from
/// etcd; then it leads and sends a snapshot to a lagging etcd.
#[test]
fn quoin_and_etcd_catch_up_from_each_others_snapshots() {
    let (reference, subject) = (programs::reference_etcd(), programs::subject_etcd());
    let version = programs::etcd_version(&reference);
    // Before 3.6, the number of entries that etcd retains is not configurable.
    let kept = if version < (Version { major: 3, minor: 6 }) { KEPT_BY_OLD_ETCD } else { 0 };
    let dir = TempDir::new("mixed");
    let members = three(&dir);
    let urls: Vec<String> = members.iter().map(|member| member.client_url.clone()).collect();
    let ctl = |of: &[usize]| {
        let urls: Vec<String> = of.iter().map(|&member| urls[member].clone()).collect();
        Etcdctl::new(&programs::reference_etcdctl(), &urls)
    };
    let mut servers: Vec<Server> =
        members.iter().map(|member| spawn_with_short_log(&reference, member, &dir)).collect();
    servers.iter_mut().for_each(ready);
    put_many(&ctl(&[0]), "a");
    servers[2].kill();
    servers[2] = spawn_with_short_log(&subject, &members[2], &dir);
    ready(&mut servers[2]);
    check_same_hash(&members);

    servers[2].kill();
    wait_writable(&ctl(&[0]));
    put_many(&ctl(&[0]), "b");
    put_fast(&members[0], kept);
    servers[2] = spawn_with_short_log(&subject, &members[2], &dir);
    servers[2]
        .wait_log("received and saved database snapshot", START_TIMEOUT)
        .unwrap_or_else(|error| panic!("{error}"));
    ready(&mut servers[2]);
    check_same_hash(&members);

    move_leader(&members, 2);
    servers[1].kill();
    put_many(&ctl(&[0, 2]), "c");
    servers[1] = spawn_with_short_log(&reference, &members[1], &dir);
    servers[2]
        .wait_log("sent database snapshot", START_TIMEOUT)
        .unwrap_or_else(|error| panic!("{error}"));
    ready(&mut servers[1]);
    check_same_hash(&members);
    // The received snapshot must also survive a restart.
    servers[1].kill();
    servers[1] = spawn_with_short_log(&reference, &members[1], &dir);
    ready(&mut servers[1]);
    check_same_hash(&members);
}

/// A member that was down while a new member joined must accept that member as leader, although its
/// own log does not list it. It confirms the sender with a known peer, and rejects messages from
/// senders that no peer lists.
#[test]
fn member_follows_a_leader_that_joined_while_it_was_down() {
    let (reference, subject) = (programs::reference_etcd(), programs::subject_etcd());
    let dir = TempDir::new("joined");
    let mut members = three(&dir);
    // Without this, etcd refuses to add a member while another one is down.
    for member in &mut members[..2] {
        member.settings.push(("strict-reconfig-check", "false".to_owned()));
    }
    let mut servers: Vec<Server> = Vec::new();
    for (member, program) in members.iter().zip([&reference, &reference, &subject]) {
        servers.push(Server::spawn(&member.launch(program, dir.path())));
    }
    servers.iter_mut().for_each(ready);
    check_same_hash(&members);
    servers[2].kill();

    let ctl = Etcdctl::new(&programs::reference_etcdctl(), from_ref(&members[0].client_url));
    wait_writable(&ctl);
    let mut joined = Member::single_member(dir.path(), "m4");
    ctl.ok(&["member", "add", "m4", &format!("--peer-urls={}", joined.peer_url)]);
    joined.initial_cluster = format!("{},{}", members[0].initial_cluster, joined.initial_cluster);
    let launch = joined.launch(&reference, dir.path());
    let (new, existing) = ("initial-cluster-state: new", "initial-cluster-state: existing");
    let text = joined.yaml().replace(new, existing);
    std::fs::write(&launch.args[1], text).expect("the file is writable");
    let mut fourth = Server::spawn(&launch);
    ready(&mut fourth);
    let of_now = [members[0].clone(), members[1].clone(), joined.clone()];
    check_same_hash(&of_now);
    wait_writable(&ctl);
    move_leader(&of_now, 2);
    put_many(&ctl, "joined");

    servers[2] = Server::spawn(&members[2].launch(&subject, dir.path()));
    servers[2]
        .wait_log("accepted a sender that a peer lists as a member", START_TIMEOUT)
        .unwrap_or_else(|error| panic!("{error}"));
    ready(&mut servers[2]);
    let everyone = [members[0].clone(), members[1].clone(), joined, members[2].clone()];
    check_same_hash(&everyone);
}

/// etcd's users, roles and passwords work in quoin, and carry back to etcd in a snapshot.
#[test]
fn users_migrate_with_the_data() {
    let dir = TempDir::new("users");
    let member = Member::single_member(dir.path(), "m1");
    let ctl = |member: &Member, user: &str| {
        let tool = Etcdctl::new(&programs::reference_etcdctl(), from_ref(&member.client_url));
        let user = format!("--user={user}");
        move |args: &[&str]| tool.run(&[&[user.as_str()][..], args].concat())
    };
    let mut server = start(&programs::reference_etcd(), &member, &dir);
    let plain = Etcdctl::new(&programs::reference_etcdctl(), from_ref(&member.client_url));
    for line in [
        "user add root:secret",
        "user grant-role root root",
        "user add alice:wonder",
        "role add r",
        "role grant-permission r readwrite a c",
        "user grant-role alice r",
        "put a 1",
        "auth enable",
    ] {
        plain.ok(&line.split(' ').collect::<Vec<_>>());
    }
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
    let mut server = start(&programs::subject_etcd(), &member, &dir);
    check(&member);
    let file = dir.join("users.snap");
    let saved = ctl(&member, "root:secret")(&["snapshot", "save", &file.display().to_string()]);
    assert_eq!(saved.code, 0, "{saved:?}");
    server.kill();
    for (name, program) in [("m2", programs::reference_etcd()), ("m3", programs::subject_etcd())] {
        let member = Member::single_member(dir.path(), name);
        restore(&file, &member);
        let _server = start(&program, &member, &dir);
        check(&member);
    }
}
