//! Tests how a restarted follower catches up: from the leader's log, or from a snapshot.

use std::time::{Duration, Instant};

use quoin_api::etcdserverpb::PutRequest;
use quoin_tests::cluster::{Cluster, leader_known_to};
use quoin_tests::ctl::Etcdctl;
use quoin_tests::load::runtime;
use quoin_tests::resizable::retry_until_ready;
use quoin_tests::{programs, rpc};

const PATIENCE: Duration = Duration::from_secs(60);
const VALUE_BYTES: usize = 10_000;
const KEYS: usize = 300;

fn write(url: &str, keys: std::ops::Range<usize>) {
    runtime().block_on(async {
        let mut kv = rpc::kv(rpc::channel(url, PATIENCE));
        for number in keys {
            let (key, value) = (format!("key{number}").into(), vec![b'v'; VALUE_BYTES].into());
            kv.put(PutRequest { key, value, ..PutRequest::default() }).await.expect("a quorum");
        }
    });
}

/// Makes a follower miss more entries than the leader keeps in memory, then restarts it. Returns
/// the leader's log output and the time that the follower took to catch up.
fn catch_up(setting: &'static str, value: &str) -> (String, Duration) {
    let settings = [("snapshot-catchup-entries", "10"), (setting, value)];
    let mut cluster = Cluster::start_with(&programs::subject_etcd(), 3, "catch-up", &settings);
    let urls = cluster.endpoints();
    let leader = runtime().block_on(leader_known_to(&urls, 0)).expect("the cluster has a leader");
    let follower = (leader + 1) % 3;
    let count = || {
        let ctl = Etcdctl::new(&programs::subject_etcdctl(), &urls[follower..=follower]);
        retry_until_ready(&ctl, &["get", "key", "--prefix", "--keys-only"])
            .split_whitespace()
            .count()
    };
    write(&urls[leader], 0..KEYS - 50);
    assert_eq!(count(), KEYS - 50);
    // Record the log position first: the leader may read the entries as soon as the follower
    // disconnects.
    let logged = cluster.server(leader).log_text().len();
    cluster.kill(follower);
    write(&urls[leader], KEYS - 50..KEYS);
    let began = Instant::now();
    cluster.spawn(follower);
    cluster.wait_ready(follower, PATIENCE).expect("the follower catches up");
    assert_eq!(count(), KEYS);
    (cluster.server(leader).log_text().split_off(logged), began.elapsed())
}

#[test]
fn few_missed_entries_do_not_trigger_a_large_snapshot() {
    let (log, _) = catch_up("memory-budget-bytes", "100000");
    assert!(log.contains("read entries from the log for a follower"), "{log}");
    assert!(!log.contains("sending database snapshot"), "{log}");
}

#[test]
fn snapshot_respects_the_send_rate_limit() {
    let (log, took) = catch_up("snapshot-send-rate-bytes", &(KEYS * VALUE_BYTES / 3).to_string());
    assert!(log.contains("sent database snapshot"), "{log}");
    // Only a lower bound, because a busy machine can make the transfer slower.
    assert!(took > Duration::from_millis(2500), "{took:?}");
}
