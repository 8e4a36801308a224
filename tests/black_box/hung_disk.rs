//! Tests a leader whose disk hangs indefinitely without an error, as network and worn-out disks do.

use std::time::{Duration, Instant};

use quoin_api::etcdserverpb::{HashKvRequest, PutRequest, RangeRequest};
use quoin_tests::cluster::{Cluster, leader_known_to};
use quoin_tests::hung_disk::HungDisk;
use quoin_tests::{programs, rpc};
use tonic::Status;

/// How long a sync hangs unless the test releases it earlier.
const HANG: Duration = Duration::from_secs(60);
/// A generous bound on electing a new leader on a busy machine. The test prints the actual time.
const HAND_OVER_BOUND: Duration = Duration::from_secs(10);
/// How long the test writes through the other members while the disk hangs.
const WRITE_PERIOD: Duration = Duration::from_secs(3);
const PATIENCE: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(10);

/// Heartbeats and commits do not need the leader's disk, so Raft alone would keep a leader whose
/// `fdatasync` hangs, and every read and write through it would fail for that long.
#[tokio::test]
async fn leader_with_hung_disk_is_replaced_and_rejoins_as_follower() {
    let mut cluster = Cluster::start(&programs::subject_etcd(), 3, "hung-disk");
    let urls = cluster.endpoints();
    let mut acknowledged = Vec::new();
    for number in 0..20 {
        let key = format!("before{number}");
        put(&urls[number % 3], &key, PATIENCE).await.expect("a healthy cluster accepts writes");
        acknowledged.push(key);
    }
    let old = leader_known_to(&urls, 0).await.expect("a cluster that accepts writes has a leader");
    let survivor = (old + 1) % 3;

    let hung = HungDisk::under(cluster.server(old).pid(), HANG);
    let began = Instant::now();
    let through_old = tokio::spawn({
        let url = urls[old].clone();
        async move { put(&url, "through-old", HAND_OVER_BOUND).await }
    });
    loop {
        if put(&urls[survivor], "handed-over", Duration::from_millis(500)).await.is_ok()
            && leader_known_to(&urls, survivor).await.is_some_and(|leader| leader != old)
        {
            break;
        }
        let waited = began.elapsed();
        assert!(waited < HAND_OVER_BOUND, "no new leader after {waited:?}\n{}", cluster.logs());
        tokio::time::sleep(PAUSE).await;
    }
    println!("new leader {:?} after the disk hung", began.elapsed());
    acknowledged.push("handed-over".to_owned());

    let (began, mut slowest) = (Instant::now(), Duration::ZERO);
    while began.elapsed() < WRITE_PERIOD {
        let (key, asked) = (format!("during{}", acknowledged.len()), Instant::now());
        let written = put(&urls[survivor], &key, PATIENCE).await;
        written.unwrap_or_else(|status| panic!("{status}\n{}", cluster.logs()));
        slowest = slowest.max(asked.elapsed());
        acknowledged.push(key);
        tokio::time::sleep(PAUSE).await;
    }
    println!("{} writes acknowledged, the slowest after {slowest:?}", acknowledged.len());
    let outcome = through_old.await.expect("a put does not panic");
    assert!(outcome.is_err(), "a member acknowledged a write that it did not sync");

    drop(hung);
    let began = Instant::now();
    // A linearizable read succeeds only once the old leader has caught up.
    while let Err(status) = missing(&urls[old], &acknowledged).await {
        assert!(began.elapsed() < PATIENCE, "{status}\n{}", cluster.logs());
        tokio::time::sleep(PAUSE).await;
    }
    println!("the old leader serves reads {:?} after its disk recovered", began.elapsed());
    for url in &urls {
        assert_eq!(missing(url, &acknowledged).await.expect("a response"), [""; 0], "{url}");
    }
    let hashes = [hash(&urls[0]).await, hash(&urls[1]).await, hash(&urls[2]).await];
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
    let leaders = [leader_known_to(&urls, old).await, leader_known_to(&urls, survivor).await];
    assert_eq!(leaders[0], leaders[1], "the old leader follows the new one");
    assert_ne!(leaders[0], Some(old));
    let log = cluster.server(old).log_text();
    let warning = log.lines().find(|line| line.contains("slow fdatasync"));
    assert!(warning.is_some_and(|line| line.contains(r#""election-timeout":"#)), "{log}");
}

async fn put(url: &str, key: &str, timeout: Duration) -> Result<(), Status> {
    let mut kv = rpc::kv(rpc::channel(url, timeout));
    let (key, value) = (key.to_owned().into(), "v".into());
    kv.put(PutRequest { key, value, ..PutRequest::default() }).await.map(drop)
}

/// Returns the subset of `keys` that the member does not have.
async fn missing<'a>(url: &str, keys: &'a [String]) -> Result<Vec<&'a str>, Status> {
    let mut kv = rpc::kv(rpc::channel(url, PATIENCE));
    let (key, range_end) = (b"\0".as_slice().into(), b"\0".as_slice().into());
    let all = RangeRequest { key, range_end, keys_only: true, ..RangeRequest::default() };
    let found = kv.range(all).await?.into_inner().kvs;
    let is_missing = |key: &&str| !found.iter().any(|kv| kv.key == key.as_bytes());
    Ok(keys.iter().map(String::as_str).filter(is_missing).collect())
}

/// Returns the hash of a member's whole history, and the last revision that the hash covers.
async fn hash(url: &str) -> (u32, i64) {
    let mut member = rpc::maintenance(rpc::channel(url, PATIENCE));
    let hash = member.hash_kv(HashKvRequest { revision: 0 }).await;
    let hash = hash.unwrap_or_else(|status| panic!("{url}: {status}")).into_inner();
    (hash.hash, hash.hash_revision)
}
