//! Starts members whose WAL has lost its end, as after a power cut on a disk that ignores flushes.

use std::path::PathBuf;

use quoin_tests::cluster::{Cluster, Member};
use quoin_tests::member_files::{copy, wal_segments};
use quoin_tests::small_disk::{MIB, SmallDisk};
use quoin_tests::{programs, wait};

pub(crate) const ACCEPTED: &str = "starting with incomplete files";
const SPARED: &str = "starting with a short log";
const REBUILT: &str = "rebuilt this member from its peers";

/// With these settings, the writes are only in the WAL.
const SETTINGS: [(&str, &str); 1] = [("snap-db-max-age", "0")];

fn start(size: usize) -> Cluster {
    Cluster::start_with(&programs::subject_etcd(), size, "short-log", &SETTINGS)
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

/// Waits until a serializable read finds `key`. A learner serves no other read.
fn wait_for_key(cluster: &Cluster, position: usize, key: &str) {
    let key = format!("key/{key}");
    let get = || cluster.ctl(position).run(&["get", "--consistency=s", &key]).stdout;
    wait::until_value("the member has the key", get, |found| found.contains(&key));
}

fn saved_log(cluster: &Cluster, position: usize) -> PathBuf {
    cluster.dir().join(format!("saved-{position}.wal"))
}

/// Saves a member's only segment, once it has all writes.
fn save_log(cluster: &Cluster, position: usize) {
    keys(cluster, position);
    copy_log(cluster, position);
}

fn copy_log(cluster: &Cluster, position: usize) {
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

#[test]
fn short_log_completes_a_quorum_while_the_third_voter_stays_away() {
    let mut cluster = start(3);
    save_log(&cluster, 0);
    put(&cluster, 1, "committed");
    keys(&cluster, 0);
    cluster.kill(2);
    lose_log_end(&mut cluster, 0);

    cluster.restart(0);
    cluster.wait_log(0, ACCEPTED);
    put(&cluster, 0, "new");
    cluster.restart(2);
    (0..3).for_each(|position| assert_eq!(keys(&cluster, position), ["committed", "new"]));
}

#[test]
fn one_of_two_voters_starts_without_its_own_promotion() {
    let mut cluster = start(1);
    let id = cluster.grow(&programs::subject_etcd(), "promoted", &SETTINGS, &["--learner"]);
    put(&cluster, 0, "saved");
    wait_for_key(&cluster, 1, "saved");
    copy_log(&cluster, 1);
    wait::until("the promotion", || cluster.ctl(0).run(&["member", "promote", &id]).code == 0);
    put(&cluster, 0, "committed");
    lose_log_end(&mut cluster, 1);

    cluster.restart(1);
    cluster.wait_log(1, ACCEPTED);
    assert_eq!(keys(&cluster, 1), ["committed", "saved"]);
}

/// The member is once a voter and once a learner. The leader has counted its lost acknowledgments.
#[test]
fn short_log_catches_up_if_a_rebuild_does_not_fit() {
    for options in [&[][..], &["--learner"]] {
        let disk = SmallDisk::new(320 * MIB);
        let mut cluster = start(2);
        let mut member = Member::single_member(cluster.dir(), "tight").with(&SETTINGS);
        member.data_dir = disk.path().join("data");
        cluster.join(member, &programs::subject_etcd(), options);
        let short = 2;

        put(&cluster, 0, "saved");
        wait_for_key(&cluster, short, "saved");
        copy_log(&cluster, short);
        put(&cluster, 0, "committed");
        wait_for_key(&cluster, short, "committed");
        lose_log_end(&mut cluster, short);

        // The files of an earlier rebuild leave enough space to serve, but not for another rebuild.
        let kept = cluster.members[short].data_dir.join("member/wal.kept-1");
        std::fs::create_dir(&kept).expect("a new directory");
        std::fs::write(kept.join("old"), vec![1; 160 << 20]).expect("a new file");

        cluster.restart(short);
        cluster.wait_log(short, SPARED);
        put(&cluster, 0, "new");
        wait_for_key(&cluster, short, "new");
        wait_for_key(&cluster, short, "committed");
    }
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
