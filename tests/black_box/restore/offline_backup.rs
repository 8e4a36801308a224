//! Tests `etcdutl backup` on data directories written by etcd and by quoin. A new cluster started
//! from the copy must have all v2 and v3 keys.

use std::path::Path;
use std::process::Command;
use std::slice::from_ref;

use quoin_tests::cluster::{Cluster, Member};
use quoin_tests::ctl::Etcdctl;
use quoin_tests::programs;
use quoin_tests::rpc::http_get;
use quoin_tests::server::Server;
use quoin_tests::temp_dir::TempDir;
use serde_json::Value;

/// Runs a v2 command with the reference `etcdctl`.
fn v2(member: &Member, args: &[&str]) {
    let ctl = Etcdctl::bare(&programs::reference_v2_etcdctl()).env("ETCDCTL_API", "2");
    ctl.ok(&[&["--endpoints", &member.client_url], args].concat());
}

/// Writes and compacts v3 keys: enough entries to span a snapshot when `snapshot-count` is 10.
fn fill_v3(member: &Member, compacted: &str) {
    let ctl = Etcdctl::new(&programs::reference_v2_etcdctl(), from_ref(&member.client_url));
    for number in 0..14 {
        ctl.ok(&["put", &format!("k{}", number % 5), &number.to_string()]);
    }
    ctl.ok(&["del", "k3"]);
    ctl.ok(&["compaction", compacted]);
}

fn fill_v2(member: &Member) {
    for number in 0..14 {
        v2(member, &["set", &format!("/a/k{}", number % 5), &number.to_string()]);
    }
    v2(member, &["rm", "/a/k3"]);
    v2(member, &["mkdir", "/empty"]);
    v2(member, &["set", "/_hidden/members/1/attributes", "is a key like others"]);
}

/// Returns all v2 keys with their values.
fn v2_tree(member: &Member) -> Vec<(String, Option<String>)> {
    let mut found = Vec::new();
    for path in ["/v2/keys/?recursive=true", "/v2/keys/_hidden?recursive=true"] {
        let (status, body) = http_get(&member.client_url, path);
        assert!(matches!(status, 200 | 404), "{status}: {body}");
        let answer: Value = serde_json::from_str(&body).expect("JSON");
        collect(&answer["node"], &mut found);
    }
    found.sort();
    found
}

fn collect(node: &Value, found: &mut Vec<(String, Option<String>)>) {
    let key = node["key"].as_str().unwrap_or_default().to_owned();
    found.push((key, node["value"].as_str().map(str::to_owned)));
    node["nodes"].as_array().into_iter().flatten().for_each(|node| collect(node, found));
}

/// Returns the member's KV hash and revision.
fn v3_hash(member: &Member) -> (u64, i64) {
    let ctl = Etcdctl::new(&programs::reference_v2_etcdctl(), from_ref(&member.client_url));
    let answer = ctl.json(&["endpoint", "hashkv", "-w", "json"]);
    let hash = &answer[0]["HashKV"];
    let revision = hash["header"]["revision"].as_i64();
    (hash["hash"].as_u64().expect("a hash"), revision.expect("a revision"))
}

/// The v2 keys and the v3 hash and revision of a cluster.
#[derive(Debug, PartialEq)]
struct Content {
    v2: Vec<(String, Option<String>)>,
    v3: (u64, i64),
}

fn content(member: &Member) -> Content {
    Content { v2: v2_tree(member), v3: v3_hash(member) }
}

fn backup(source: &Path, target: &Path, with_v3: bool) -> String {
    let mut command = Command::new(programs::subject_etcdutl());
    command.arg("backup").arg("--data-dir").arg(source).arg("--backup-dir").arg(target);
    command.args((!with_v3).then_some("--with-v3=false"));
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(output.status.success(), "{command:?}: {output:?}");
    assert!(output.stdout.is_empty(), "{output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

const FORCED: &[(&str, &str)] = &[("enable-v2", "true"), ("force-new-cluster", "true")];
const RESTARTED: &[(&str, &str)] = &[("enable-v2", "true")];

/// Starts the reference on a backup copy and checks its contents, then checks that new writes
/// survive a restart.
#[track_caller]
fn check_copy(reference: &Path, member: &Member, expected: &Content) {
    let mut server = start(reference, &member.with(FORCED));
    assert_eq!(content(member), *expected);
    let ctl = Etcdctl::new(&programs::reference_v2_etcdctl(), from_ref(&member.client_url));
    let list = ctl.ok(&["member", "list"]);
    assert_eq!(list.lines().count(), 1, "{list}");
    assert!(list.contains(&format!(", {}, http://localhost:2380, ", member.name)), "{list}");
    // New entries must not be skipped as already applied to the database.
    ctl.ok(&["put", "after", "1"]);
    v2(member, &["set", "/after", "1"]);
    let later = content(member);
    assert_eq!(later.v3.1, expected.v3.1 + 1);
    assert_eq!(later.v2.len(), expected.v2.len() + 1);
    server.stop();
    let _server = start(reference, &member.with(RESTARTED));
    assert_eq!(content(member), later);
}

/// Returns the info-level log messages without their timestamps.
fn messages(log: &str) -> Vec<String> {
    log.lines()
        .filter_map(|line| line.split_once(" I | "))
        .map(|(_, text)| text.to_owned())
        .collect()
}

/// Backs up one stopped member of a three-member etcd cluster, both with a snapshot and with only a
/// WAL.
#[test]
fn backup_of_etcd_bootstraps_a_new_cluster() {
    let reference = programs::reference_v2_etcd();
    for snapshot_count in ["10", "100000"] {
        let settings = [("enable-v2", "true"), ("snapshot-count", snapshot_count)];
        let mut cluster = Cluster::start_with(&reference, 3, "backup-etcd", &settings);
        let member = cluster.members[1].clone();
        fill_v3(&member, "8");
        fill_v2(&member);
        let expected = content(&member);
        // Stop gracefully: a killed etcd may not have persisted the commit index of its last entry.
        cluster.server(1).stop();
        let dir = TempDir::new("backup-copies");
        for with_v3 in [true, false] {
            let copy = Member::single_member(dir.path(), if with_v3 { "both" } else { "v2" });
            let log = backup(&member.data_dir, &copy.data_dir, with_v3);
            compare_log(&member.data_dir, &dir.join("official"), with_v3, &log);
            let v3 = if with_v3 { expected.v3 } else { empty_v3() };
            check_copy(&reference, &copy, &Content { v2: expected.v2.clone(), v3 });
        }
    }
}

/// Returns the hash and revision of an empty store.
fn empty_v3() -> (u64, i64) {
    (1_084_519_789, 1)
}

/// Asserts that upstream `etcdctl backup` logs the same messages for the same directory.
fn compare_log(source: &Path, target: &Path, with_v3: bool, log: &str) {
    let mut command = Command::new(programs::reference_v2_etcdctl());
    command.env("ETCDCTL_API", "2").arg("backup").arg("--data-dir").arg(source);
    command.arg("--backup-dir").arg(target).args(with_v3.then_some("--with-v3"));
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    std::fs::remove_dir_all(target).expect("the backup directory can be removed");
    let expected = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(messages(log), messages(&expected));
}

/// Starts a member on its existing data directory, if any.
fn start(program: &Path, member: &Member) -> Server {
    let dir = member.data_dir.parent().expect("a directory of the test");
    member.launch(program, dir).start()
}

/// v2 and v3 data moves from etcd to quoin, and through a backup back to etcd.
#[test]
fn backup_of_quoin_starts_in_etcd() {
    let reference = programs::reference_v2_etcd();
    let dir = TempDir::new("backup-ours");
    let mut member = Member::single_member(dir.path(), "m1");
    member.settings = vec![("enable-v2", "true".to_owned())];
    let mut server = start(&reference, &member);
    fill_v2(&member);
    fill_v3(&member, "8");
    let v2 = v2_tree(&member);
    server.kill();
    // Leaves quoin with a checkpoint and further log entries after it.
    member.settings = vec![("snapshot-count", "10".to_owned())];
    let mut server = start(&programs::subject_etcd(), &member);
    fill_v3(&member, "20");
    let v3 = v3_hash(&member);
    server.kill();
    for with_v3 in [true, false] {
        let copy = Member::single_member(dir.path(), if with_v3 { "both" } else { "v2" });
        backup(&member.data_dir, &copy.data_dir, with_v3);
        let v3 = if with_v3 { v3 } else { empty_v3() };
        check_copy(&reference, &copy, &Content { v2: v2.clone(), v3 });
    }
}

/// The copy has a single member, so quoin starts on it without `--force-new-cluster`. It can then
/// be backed up again.
#[test]
fn backup_starts_in_quoin_without_force() {
    let reference = programs::reference_v2_etcd();
    let dir = TempDir::new("backup-here");
    for snapshot_count in ["10", "100000"] {
        let mut member = Member::single_member(dir.path(), &format!("m{snapshot_count}"));
        let settings = [("enable-v2", "true"), ("snapshot-count", snapshot_count)];
        member.set_all(&settings);
        let mut server = start(&reference, &member);
        fill_v3(&member, "8");
        fill_v2(&member);
        let expected = content(&member);
        server.kill();
        let copy = Member::single_member(dir.path(), &format!("copy{snapshot_count}"));
        backup(&member.data_dir, &copy.data_dir, true);
        let mut server = start(&programs::subject_etcd(), &copy);
        assert_eq!(v3_hash(&copy), expected.v3);
        server.kill();
        let again = Member::single_member(dir.path(), &format!("again{snapshot_count}"));
        backup(&copy.data_dir, &again.data_dir, true);
        check_copy(&reference, &again, &expected);
    }
}
