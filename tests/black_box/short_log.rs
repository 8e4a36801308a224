//! Starts members whose WAL has lost its end, as after a power cut on a disk that ignores flushes.

use std::path::PathBuf;

use quoin_tests::cluster::Cluster;
use quoin_tests::member_files::{copy, wal_segments};
use quoin_tests::{programs, wait};

pub(crate) const ACCEPTED: &str = "starting with incomplete files";
const REBUILT: &str = "rebuilt this member from its peers";

/// Starts members whose writes are only in the WAL.
fn start(size: usize) -> Cluster {
    Cluster::start_with(&programs::subject_etcd(), size, "short-log", &[("snap-db-max-age", "0")])
}

fn put(cluster: &Cluster, position: usize, key: &str) {
    let client = cluster.members[position].client();
    wait::until_ok("a put succeeds", || client.put(&format!("key/{key}"), b""));
}

fn keys(cluster: &Cluster, position: usize) -> Vec<String> {
    let client = cluster.members[position].client();
    let list = wait::until_ok("a read succeeds", || client.list("key/"));
    list.kvs.iter().map(|kv| String::from_utf8_lossy(&kv.key["key/".len()..]).into()).collect()
}

fn saved_log(cluster: &Cluster, position: usize) -> PathBuf {
    cluster.dir().join(format!("saved-{position}.wal"))
}

/// Saves a member's only segment, once it has all writes.
fn save_log(cluster: &Cluster, position: usize) {
    keys(cluster, position);
    copy(&wal_segments(&cluster.members[position].data_dir)[0], &saved_log(cluster, position));
}

fn lose_log_end(cluster: &mut Cluster, position: usize) {
    cluster.kill(position);
    copy(&saved_log(cluster, position), &wal_segments(&cluster.members[position].data_dir)[0]);
}

/// Each member keeps one more write than the previous one, and all lose the last.
#[test]
fn cluster_continues_with_the_longest_of_its_short_logs() {
    for size in 1..=3 {
        let mut cluster = start(size);
        let mut expected = Vec::new();
        for position in 0..size {
            expected.push(position.to_string());
            put(&cluster, position, &expected[position]);
            save_log(&cluster, position);
        }
        put(&cluster, 0, "lost");
        (0..size).for_each(|position| drop(keys(&cluster, position)));
        (0..size).for_each(|position| lose_log_end(&mut cluster, position));

        cluster.start_all().unwrap_or_else(|error| panic!("{error}"));
        cluster.wait_log(size - 1, ACCEPTED);
        cluster.wait_log(size - 1, "\"lacks\":\"the entries after ");
        put(&cluster, 0, "new");
        expected.push("new".to_owned());
        (0..size).for_each(|position| assert_eq!(keys(&cluster, position), expected));
    }
}

/// Members 0 and 1 have committed a write that member 2 lacks. With the vote of member 0, member 2
/// could overwrite it.
#[test]
fn short_log_waits_while_an_intact_quorum_may_exist() {
    let mut cluster = start(3);
    save_log(&cluster, 0);
    cluster.kill(2);
    put(&cluster, 0, "committed");
    cluster.kill(1);
    lose_log_end(&mut cluster, 0);

    cluster.spawn(0);
    cluster.spawn(2);
    cluster.wait_log(0, "waiting to rebuild");
    assert_ne!(cluster.ctl(2).run(&["--command-timeout=3s", "put", "other", ""]).code, 0);

    cluster.spawn(1);
    cluster.wait_log(0, REBUILT);
    assert!(!cluster.log(0).contains(ACCEPTED), "{}", cluster.logs());
    (0..3).for_each(|position| assert_eq!(keys(&cluster, position), ["committed"]));
}

/// The leader keeps running, and has counted acknowledgments that the follower has lost.
#[test]
fn one_of_two_voters_gets_its_lost_entries_back() {
    let mut cluster = start(2);
    let follower = 1 - cluster.leader_blocking();
    save_log(&cluster, follower);
    put(&cluster, follower, "committed");
    lose_log_end(&mut cluster, follower);

    cluster.restart(follower);
    cluster.wait_log(follower, ACCEPTED);
    put(&cluster, follower, "new");
    (0..2).for_each(|position| assert_eq!(keys(&cluster, position), ["committed", "new"]));
}
