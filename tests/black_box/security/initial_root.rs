//! Tests `--initial-root-password-file`.

use std::fs;
use std::process::Command;
use std::time::Instant;

use quoin_tests::cluster::{Cluster, Member};
use quoin_tests::programs::subject_etcd;
use quoin_tests::server::{START_TIMEOUT, Server};
use quoin_tests::temp_dir::TempDir;

const SETTING: &str = "initial-root-password-file";
const MARKER: &str = "member/initial-auth-pending";

/// Gives `member` the setting, with the file `NAME.password` next to its data directory.
fn set_password(member: &mut Member, content: &str) {
    let file = member.data_dir.with_extension("password");
    fs::write(&file, content).expect("the directory is writable");
    member.settings.extend([(SETTING, file.display().to_string()), ("bcrypt-cost", "4".into())]);
}

fn start(member: &Member, dir: &TempDir) -> Server {
    member.launch(&subject_etcd(), dir.path()).start()
}

#[test]
fn racing_members_enable_authentication_once() {
    let mut cluster = Cluster::prepare(&subject_etcd(), 3, "initial-root");
    for member in &mut cluster.members {
        let content = format!("\u{feff}secret-{}\r\n", member.name);
        set_password(member, &content);
    }
    // The first member opens its port while it waits for a quorum, and holds this write.
    cluster.spawn(0);
    let early = cluster.ctl(0);
    let early = std::thread::spawn(move || {
        early.run(&["--dial-timeout=30s", "--command-timeout=30s", "put", "early", "x"])
    });
    cluster.start_all().unwrap();
    assert_ne!(early.join().unwrap().code, 0);
    for member in &cluster.members {
        assert!(member.ctl().run(&["put", "k", "v"]).stderr.contains("user name is empty"));
    }
    let client = cluster.ctl(0);
    let logins = ["m1", "m2", "m3"].map(|name| format!("--user=root:secret-{name}"));
    let valid: Vec<&String> =
        logins.iter().filter(|login| client.run(&[login, "get", "k"]).code == 0).collect();
    assert_eq!(valid.len(), 1);
    assert!(client.ok(&[valid[0], "auth", "status"]).contains("AuthRevision: 4"));
    assert_eq!(client.ok(&[valid[0], "get", "--prefix", ""]), "");
    let logs: String = (0..3).map(|position| cluster.log(position)).collect();
    assert_eq!(logs.matches("initial password of another member").count(), 2);
    assert!(!logs.contains("secret-m"));
}

/// A member is killed as soon as it has applied the first step, while it is the only member with
/// the setting. Whichever later steps it had proposed, its restart completes the rest.
#[test]
fn killed_member_completes_the_setup_without_the_file() {
    let mut cluster = Cluster::prepare(&subject_etcd(), 3, "initial-root-kill");
    set_password(&mut cluster.members[2], "pw");
    let log = cluster.dir().join("m3.log");
    cluster.members[2].settings.push(("log-outputs", format!("[stderr, {}]", log.display())));
    (0..3).for_each(|position| cluster.spawn(position));
    let deadline = Instant::now() + START_TIMEOUT;
    // The steps are milliseconds apart, so this does not sleep.
    while !fs::read_to_string(&log).unwrap_or_default().contains("added a user") {
        assert!(Instant::now() < deadline, "root was not added");
        std::thread::yield_now();
    }
    cluster.kill(2);
    fs::remove_file(cluster.dir().join("m3.password")).unwrap();
    cluster.start_all().unwrap();
    let status = cluster.ctl(2).ok(&["--user=root:pw", "auth", "status"]);
    assert!(status.contains("Status: true") && status.contains("AuthRevision: 4"), "{status}");
}

#[test]
fn setting_does_nothing_after_the_first_start() {
    let dir = TempDir::new("initial-root-later");
    let mut member = Member::single_member(dir.path(), "a");
    set_password(&mut member, "pw\n");
    let server = start(&member, &dir);
    member.ctl().ok(&["--user=root:pw", "auth", "disable"]);
    drop(server);
    fs::remove_file(dir.join("a.password")).unwrap();
    let server = start(&member, &dir);
    member.ctl().ok(&["put", "k", "v"]);
    drop(server);
    // A member that crashed during the setup, and returns after the operator's change.
    fs::write(member.data_dir.join(MARKER), "").unwrap();
    let _server = start(&member, &dir);
    member.ctl().ok(&["put", "k", "v"]);
    assert!(!member.data_dir.join(MARKER).exists());
}

#[test]
fn existing_data_and_joining_members_stay_without_authentication() {
    let dir = TempDir::new("initial-root-existing");
    let mut first = Member::single_member(dir.path(), "a");
    drop(start(&first, &dir));
    set_password(&mut first, "pw");
    let _first = start(&first, &dir);
    let mut second = Member::single_member(dir.path(), "b");
    first.ctl().ok(&["member", "add", "b", "--learner", "--peer-urls", &second.peer_url]);
    second.initial_cluster = format!("{},{}", first.initial_cluster, second.initial_cluster);
    second.set("initial-cluster-state", "existing");
    set_password(&mut second, "pw");
    let _second = start(&second, &dir);
    assert_eq!(first.ctl().ok(&["user", "list"]), "");
}

#[test]
fn explicit_v2_api_is_reported_as_unprotected() {
    let dir = TempDir::new("initial-root-v2");
    let mut member = Member::single_member(dir.path(), "a");
    set_password(&mut member, "pw");
    let warning = "the root password does not protect v2 keys";
    assert!(!start(&member, &dir).log_text().contains(warning));
    member.set("enable-v2", "true");
    assert!(start(&member, &dir).log_text().contains(warning));
    let mut check = Command::new(subject_etcd());
    let output = check.args(["--check-config", "--config-file"]).arg(dir.join("a.yaml")).output();
    assert!(String::from_utf8_lossy(&output.unwrap().stdout).contains(warning));
}

#[test]
fn empty_password_fails_before_anything_is_created() {
    let dir = TempDir::new("initial-root-empty");
    let mut member = Member::single_member(dir.path(), "a");
    set_password(&mut member, "\n");
    let mut server = Server::spawn(&member.launch(&subject_etcd(), dir.path()));
    server.expect_failure(&["a.password: the password is empty"]);
    assert!(!member.data_dir.exists());
}
