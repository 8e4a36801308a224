//! Tests a leader whose disk hangs indefinitely without an error, as network and worn-out disks do.

use quoin_api::etcdserverpb::{HashKvRequest, RangeRequest};
use quoin_tests::blocking::{all_keys, put_request};
use quoin_tests::cluster::{Cluster, leader_known_to};
use quoin_tests::hung_disk::HungDisk;
use quoin_tests::{programs, rpc, wait};
use tonic::Status;

const WRITES_DURING_HANG: usize = 100;

/// Heartbeats and commits do not need the leader's disk, so Raft alone would keep a leader whose
/// `fdatasync` hangs, and every read and write through it would fail for that long.
#[tokio::test]
async fn leader_with_hung_disk_is_replaced_and_rejoins_as_follower() {
    let mut cluster = Cluster::start(&programs::subject_etcd(), 3, "hung-disk");
    let urls = cluster.endpoints();
    let mut acknowledged = Vec::new();
    for number in 0..20 {
        let key = format!("before{number}");
        put(&urls[number % 3], &key).await.expect("a healthy cluster accepts writes");
        acknowledged.push(key);
    }
    let old = leader_known_to(&urls, 0).await.expect("a cluster that accepts writes has a leader");
    let survivor = (old + 1) % 3;

    let hung = HungDisk::hang(cluster.server(old).pid());
    let through_old = tokio::spawn({
        let url = urls[old].clone();
        async move { put(&url, "through-old").await }
    });
    wait::until_ok_async("another member leads", async || {
        let leader = leader_known_to(&urls, survivor).await;
        leader.filter(|leader| *leader != old).ok_or_else(|| cluster.logs())
    })
    .await;

    for number in 0..WRITES_DURING_HANG {
        let key = format!("during{number}");
        let written = put(&urls[survivor], &key).await;
        written.unwrap_or_else(|status| panic!("{status}\n{}", cluster.logs()));
        acknowledged.push(key);
    }
    let outcome = through_old.await.expect("a put does not panic");
    assert!(outcome.is_err(), "a member acknowledged a write that it did not sync");

    drop(hung);
    // A linearizable read succeeds only once the old leader has caught up.
    wait::until_ok_async("the old leader serves reads", async || {
        missing(&urls[old], &acknowledged).await
    })
    .await;
    for url in &urls {
        assert_eq!(missing(url, &acknowledged).await.expect("a response"), [""; 0], "{url}");
    }
    let hashes = [hash(&urls[0]).await, hash(&urls[1]).await, hash(&urls[2]).await];
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
    let leaders = [leader_known_to(&urls, old).await, leader_known_to(&urls, survivor).await];
    assert_eq!(leaders[0], leaders[1], "the old leader follows the new one");
    assert_ne!(leaders[0], Some(old));
    let log = cluster.log(old);
    let warning = log.lines().find(|line| line.contains("slow fdatasync"));
    assert!(warning.is_some_and(|line| line.contains(r#""election-timeout":"#)), "{log}");
}

async fn put(url: &str, key: &str) -> Result<(), Status> {
    let mut kv = rpc::kv(rpc::channel(url, wait::DEADLINE));
    kv.put(put_request(key, "v")).await.map(drop)
}

/// Returns the subset of `keys` that the member does not have.
async fn missing<'a>(url: &str, keys: &'a [String]) -> Result<Vec<&'a str>, Status> {
    let mut kv = rpc::kv(rpc::channel(url, wait::DEADLINE));
    let all = RangeRequest { keys_only: true, ..all_keys() };
    let found = kv.range(all).await?.into_inner().kvs;
    let is_missing = |key: &&str| !found.iter().any(|kv| kv.key == key.as_bytes());
    Ok(keys.iter().map(String::as_str).filter(is_missing).collect())
}

/// Returns the hash of a member's whole history, and the last revision that the hash covers.
async fn hash(url: &str) -> (u32, i64) {
    let mut member = rpc::maintenance(rpc::channel(url, wait::DEADLINE));
    let hash = member.hash_kv(HashKvRequest { revision: 0 }).await;
    let hash = hash.unwrap_or_else(|status| panic!("{url}: {status}")).into_inner();
    (hash.hash, hash.hash_revision)
}
