//! Corrupts a member's files while it is stopped or running. The member must rebuild itself from
//! its peers without operator action, and must not serve wrong data in the meantime. The `chaos`
//! test injects corruption at random.

use std::path::{Path, PathBuf};
use std::time::Duration;

use quoin_api::etcdserverpb::{RangeRequest, TxnRequest};
use quoin_store::{Checkpoint, CheckpointId};
use quoin_tests::blocking::{BlockingClient, prefix_request, put_all};
use quoin_tests::cluster::Cluster;
use quoin_tests::member_files::{corrupt, files_under, wait_for_checkpoint};
use quoin_tests::programs;
use quoin_tests::rng::Rng;
use quoin_tests::rpc::http_get;
use quoin_tests::server::READY;
use quoin_vfs::OsFs;

const MEMBERS: usize = 3;
const KEYS: usize = 120;
const REBUILT: &str = "rebuilt this member from its peers";

/// Starts a cluster and writes enough data to create WAL, checkpoint and segment files.
fn start(label: &str, settings: &[(&'static str, &str)]) -> Cluster {
    let mut all = vec![("snapshot-count", "50")];
    all.extend(settings);
    let cluster = Cluster::start_with(&programs::subject_etcd(), MEMBERS, label, &all);
    let client = cluster.members[0].client();
    let pair = |key| (format!("key{key:03}"), format!("value{key:03}").into_bytes());
    for first in (0..KEYS).step_by(40) {
        client.txn(put_all((first..first + 40).map(pair))).expect("a txn");
    }
    // Append enough entries to trigger a checkpoint.
    let index = client.advance(60);
    for member in &cluster.members {
        wait_for_checkpoint(&member.data_dir, index);
    }
    cluster
}

fn wait_until_rebuilt(cluster: &mut Cluster, position: usize) {
    cluster.wait_log(position, REBUILT);
    cluster.wait_log(position, READY);
}

/// Asserts that the member has all keys locally, using a serializable read.
fn check(cluster: &Cluster, position: usize) {
    let ctl = cluster.ctl(position);
    let found = ctl.ok(&["get", "key", "--prefix", "--consistency=s", "--print-value-only"]);
    let expected: String = (0..KEYS).map(|key| format!("value{key:03}\n")).collect();
    assert_eq!(found, expected);
}

fn file(cluster: &Cluster, position: usize, dir: &str, prefix: &str) -> PathBuf {
    let files = files_under(&cluster.members[position].data_dir.join("member").join(dir));
    let has_prefix = |path: &&PathBuf| {
        path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(prefix))
    };
    files.iter().rfind(has_prefix).unwrap_or_else(|| panic!("no {prefix} among {files:?}")).clone()
}

#[test]
fn corrupted_member_is_rebuilt_from_peers() {
    let mut cluster = start("rebuilt", &[]);
    for (position, (dir, prefix)) in [("wal", "0"), ("store", "checkpoint")].into_iter().enumerate()
    {
        cluster.kill(position);
        corrupt(&file(&cluster, position, dir, prefix));
        cluster.spawn(position);
        wait_until_rebuilt(&mut cluster, position);
        check(&cluster, position);
        // The rebuilt member votes again: with another member down, the quorum depends on it.
        let other = (position + 1) % MEMBERS;
        cluster.kill(other);
        let ctl = cluster.ctl(position);
        assert_eq!(ctl.ok(&["--command-timeout=30s", "put", "last", "one"]), "OK\n");
        cluster.restart(other);
    }
}

/// The peers know the member, but "already bootstrapped" would not tell the operator what to fix.
#[test]
fn missing_wal_is_named_and_the_member_returns_with_it() {
    let mut cluster = start("unmounted", &[]);
    cluster.kill(0);
    let member = cluster.members[0].data_dir.join("member");
    let (wal, elsewhere) = (member.join("wal"), member.join("elsewhere"));
    std::fs::rename(&wal, &elsewhere).expect("the WAL can be moved");
    cluster.spawn(0);
    let cause = format!("whose log is not in {}", wal.display());
    cluster.wait_log(0, &cause);
    cluster.kill(0);
    std::fs::rename(&elsewhere, &wal).expect("the WAL can be moved back");
    cluster.restart(0);
    check(&cluster, 0);
}

/// Enough values of 1 MiB to fill a WAL segment, and enough records for a key file.
const LARGE_VALUES: usize = 64;
const MANY_KEYS: usize = 66_000;

fn put_txn(keys: impl IntoIterator<Item = String>, value: &[u8]) -> TxnRequest {
    put_all(keys.into_iter().map(|key| (key, value.to_vec())))
}

fn random_value() -> Vec<u8> {
    let mut rng = Rng::new(1);
    (0..1 << 17).flat_map(|_| rng.any().to_le_bytes()).collect()
}

/// Returns transactions that write [`LARGE_VALUES`] different suffixes of [`random_value`].
fn put_large_values() -> Vec<TxnRequest> {
    let random = random_value();
    (0..LARGE_VALUES).map(|key| put_txn([format!("large{key}")], &random[key..])).collect()
}

/// Returns transactions that write [`MANY_KEYS`] keys. They need `--max-txn-ops=6000`.
fn put_many_keys() -> Vec<TxnRequest> {
    let keys: Vec<_> = (0..MANY_KEYS).map(|key| format!("many{key}")).collect();
    keys.chunks(6000).map(|keys| put_txn(keys.to_vec(), b"")).collect()
}

fn commit(url: &str, txns: impl IntoIterator<Item = TxnRequest>) {
    let client = BlockingClient::new(url);
    txns.into_iter().for_each(|txn| drop(client.txn(txn).expect("a txn")));
}

fn get_large_value(url: &str, key: usize) -> Option<Vec<u8>> {
    BlockingClient::new(url).get(&format!("large{key}")).ok()?
}

fn count_many_keys(url: &str) -> i64 {
    let request = RangeRequest { count_only: true, ..prefix_request("many") };
    BlockingClient::new(url).range(request).expect("a read").count
}

/// One member has a corrupt key file, and later another has a corrupt value file.
#[test]
fn corrupt_key_file_and_value_file_are_rebuilt_from_peers() {
    // Only the entry count triggers the checkpoint, so it starts after the WAL segment is sealed.
    let settings =
        [("snapshot-count", "100"), ("memory-budget-bytes", "268435456"), ("max-txn-ops", "6000")];
    let mut cluster = Cluster::start_with(&programs::subject_etcd(), MEMBERS, "linked", &settings);
    let urls = cluster.endpoints();
    let random = random_value();
    let last = (0..30).map(|_| put_txn(["last".to_owned()], b""));
    commit(&urls[0], put_large_values().into_iter().chain(put_many_keys()).chain(last));
    for (position, prefix) in ["keys-", "values-"].into_iter().enumerate() {
        cluster.wait_log(position, "saved snapshot");
        cluster.kill(position);
        corrupt(&file(&cluster, position, "store", prefix));
        cluster.members[position].set("scrub-interval", "1000000000");
        cluster.spawn(position);
        wait_until_rebuilt(&mut cluster, position);
        assert!(cluster.log(position).contains(&format!("store/{prefix}")), "{}", cluster.logs());
        for key in 0..LARGE_VALUES {
            let found = get_large_value(&urls[position], key).expect("a read");
            assert!(found == random[key..], "large{key} differs");
        }
        assert_eq!(count_many_keys(&urls[position]), MANY_KEYS as i64);
    }
}

/// A member cannot start with a corrupt index, and a single member has no peer to rebuild it.
#[test]
fn idle_single_member_repairs_its_index_before_it_stops() {
    let settings =
        [("snapshot-count", "30"), ("max-txn-ops", "6000"), ("scrub-interval", "500000000")];
    let mut cluster = Cluster::start_with(&programs::subject_etcd(), 1, "index", &settings);
    let url = cluster.members[0].client_url.clone();
    // The transactions stay below the entry count, so the first checkpoint has all keys.
    commit(&url, put_many_keys());
    write(&url, 25);
    cluster.wait_log(0, "saved snapshot");
    let remove: fn(&Path) = |path| std::fs::remove_file(path).expect("the file exists");
    let corruptions = ["keys-", "checkpoint-", "lineage-"].map(|it| (it, corrupt as fn(&Path)));
    for (prefix, damage) in [("checkpoint-", remove)].into_iter().chain(corruptions) {
        let path = file(&cluster, 0, "store", prefix);
        damage(&path);
        cluster.wait_log(0, &path.display().to_string());
        restart(&mut cluster);
        assert_eq!(count_many_keys(&url), MANY_KEYS as i64);
    }
}

fn restart(cluster: &mut Cluster) {
    cluster.stop(0);
    cluster.restart(0);
}

/// A value file is a link to a WAL segment, and startup reads the segment that has the checkpoint's
/// last entry. The corruption is found by a read, and then by the scrub.
#[test]
fn single_member_starts_after_corruption_in_its_newest_value_file() {
    for interval in ["0", "500000000"] {
        // A checkpoint is due just before the first WAL segment is full, and waits for its seal.
        let settings = [("memory-budget-bytes", "120000000"), ("scrub-interval", interval)];
        let mut cluster = Cluster::start_with(&programs::subject_etcd(), 1, "shared", &settings);
        let url = cluster.members[0].client_url.clone();
        commit(&url, put_large_values());
        cluster.wait_log(0, "saved snapshot");
        let is_readable = |key| get_large_value(&url, key).is_some();
        // Empty the cache.
        restart(&mut cluster);
        let path = file(&cluster, 0, "store", "values-");
        corrupt(&path);
        if interval == "0" {
            // Stop at once, without waiting for the member to log the failed read.
            assert!((0..LARGE_VALUES).any(|key| !is_readable(key)));
            restart(&mut cluster);
        } else {
            cluster.wait_log(0, &path.display().to_string());
            restart(&mut cluster);
        }
        assert_eq!((0..LARGE_VALUES).filter(|key| !is_readable(*key)).count(), 1);
    }
}

#[test]
fn scrub_detects_corruption_in_unread_data() {
    let mut cluster = start("scrub", &[("scrub-interval", "2000000000")]);
    corrupt(&file(&cluster, 1, "store", "segment"));
    wait_until_rebuilt(&mut cluster, 1);
    assert!(cluster.log(1).contains("is corrupt at byte"), "{}", cluster.logs());
    check(&cluster, 1);
}

/// The first scrub must run soon after startup, not a full interval later. Otherwise, corruption on
/// two members could go unnoticed until the third needs their data and neither has a complete copy.
#[test]
fn offline_corruption_is_detected_soon_after_startup() {
    let mut cluster = start("scrub-first", &[]);
    cluster.kill(1);
    corrupt(&file(&cluster, 1, "store", "segment"));
    cluster.spawn(1);
    wait_until_rebuilt(&mut cluster, 1);
    check(&cluster, 1);
}

/// With one other member down, no leader can be elected without the corrupted member, so it must
/// not discard its files.
#[test]
fn corrupted_member_needed_for_quorum_keeps_its_files() {
    let mut cluster = start("needed", &[]);
    cluster.kill(0);
    cluster.kill(1);
    let log = file(&cluster, 0, "wal", "0");
    corrupt(&log);
    let damaged = std::fs::read(&log).expect("the log can be read");
    cluster.members[0].add_metrics_url();
    cluster.spawn(0);
    let text = "waiting to rebuild: the other members have no quorum without this member";
    cluster.wait_log(0, text);
    assert!(std::fs::read(&log).expect("the log still exists") == damaged, "the log was modified");
    // A failed liveness probe would restart the member in vain.
    let url = cluster.members[0].metrics_url();
    assert_eq!(http_get(url, "/livez").0, 200);
    assert!(http_get(url, "/readyz").1.contains("its files are corrupt"));
    // Once the other member is back, the rebuild proceeds.
    cluster.spawn(1);
    cluster.wait_log(0, REBUILT);
    check(&cluster, 0);
}

/// A member that has detected corruption but is needed for the quorum must not keep announcing that
/// it is about to rebuild. Otherwise, a second corrupted member cannot count on it, and neither
/// recovers.
#[test]
fn two_corrupted_members_are_rebuilt_in_turn() {
    let mut cluster = start("two", &[("scrub-interval", "2000000000")]);
    cluster.kill(2);
    corrupt(&file(&cluster, 1, "store", "segment"));
    let text = "the other members have no quorum without this member";
    cluster.wait_log(1, text);
    corrupt(&file(&cluster, 2, "wal", "0"));
    cluster.spawn(2);
    for position in [2, 1] {
        wait_until_rebuilt(&mut cluster, position);
    }
    (0..MEMBERS).for_each(|position| check(&cluster, position));
}

/// One member is restored from an older snapshot than the others and is given their history, so its
/// log matches theirs but its data does not. It withdraws and is rebuilt from its peers,
/// also without any write.
#[test]
fn diverged_member_is_rebuilt() {
    let mut cluster = start("states", &[("state-check-interval", "300000000")]);
    let ctl = cluster.ctl(0);
    let [old, new] =
        ["old.db", "new.db"].map(|name| cluster.dir().join(name).display().to_string());
    ctl.ok(&["snapshot", "save", &old]);
    ctl.ok(&["put", "newer", "than the old snapshot"]);
    ctl.ok(&["snapshot", "save", &new]);
    (0..MEMBERS).for_each(|position| cluster.kill(position));
    for (position, snapshot) in [&new, &old, &new].into_iter().enumerate() {
        cluster.restore(position, snapshot, &[]);
    }
    copy_history(&cluster.members[0].data_dir, &cluster.members[1].data_dir);
    cluster.start_all().unwrap_or_else(|text| panic!("{text}"));
    let server = cluster.server(1);
    server.expect_log(REBUILT);
    assert!(server.log_text().contains("this member's data differs from that of the majority"));
    assert!(server.log_text().contains("differs from that of the majority of members"));
    let ctl = cluster.ctl_all();
    assert_eq!(ctl.ok(&["alarm", "list"]), "");
    check(&cluster, 1);
    // The member has the missing key, and further writes raise no new alarm.
    let own = cluster.ctl(1);
    assert_eq!(own.ok(&["get", "newer", "--consistency=s"]), "newer\nthan the old snapshot\n");
    write(&cluster.members[1].client_url, 300);
    std::thread::sleep(Duration::from_secs(1));
    assert_eq!(ctl.ok(&["alarm", "list"]), "");
}

/// Gives a restored member the history of another, which makes its difference a corruption.
pub(crate) fn copy_history(from: &Path, to: &Path) {
    let [from, to] = [from, to].map(|dir| dir.join("member/store"));
    let id = CheckpointId { index: MEMBERS as u64 };
    let load = |dir| Checkpoint::load(&OsFs, dir, id).expect("a restored checkpoint").store;

    let store = load(&to);
    let members = store.membership().members().cloned().collect();
    let mut store = store.into_new_cluster_with_v2(members);
    store.set_history_id(load(&from).history_id());
    store.checkpoint(store.view().conf()).write(&OsFs, &to).expect("the checkpoint is replaced");
}

/// Sends `entries` puts, ignoring errors.
fn write(url: &str, entries: usize) {
    let client = BlockingClient::new(url);
    (0..entries).for_each(|_| drop(client.put("last", b"one")));
}
