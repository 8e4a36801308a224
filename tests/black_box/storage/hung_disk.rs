//! Tests a member whose disk hangs indefinitely without an error, as network and worn-out disks do.

use std::path::{Path, PathBuf};
use std::time::Duration;

use quoin_api::etcdserverpb::{HashKvRequest, RangeRequest};
use quoin_tests::background::runtime;
use quoin_tests::blocking::{all_keys, get_request, put_request};
use quoin_tests::cluster::{Cluster, leader_known_to, make_leader};
use quoin_tests::ctl::Etcdctl;
use quoin_tests::hung_disk::HungDisk;
use quoin_tests::member_files::{store_files, wait_for_checkpoint};
use quoin_tests::watch::{WatchStream, watch_request};
use quoin_tests::{programs, rpc, wait};
use rustix::process::Signal;
use tonic::Status;

const WRITES_DURING_HANG: usize = 100;
/// More than the leader sends without an acknowledgment.
const WRITES_BEYOND_WINDOW: usize = 600;
const UNSYNCED_BYTES: &str = "quoin_unsynced_entries_bytes";

#[tokio::test]
async fn follower_with_hung_disk_serves_writes_reads_watches_and_locks() {
    let mut cluster = Cluster::start(&programs::subject_etcd(), 3, "hung-follower");
    let urls = cluster.endpoints();
    let leader = cluster.leader().await;
    let sick = (leader + 1) % 3;
    let mut watch = WatchStream::created(&urls[sick], watch_request("k")).await;

    let _hung = HungDisk::hang(cluster.server(sick).pid());
    let mut at_sick = rpc::kv(rpc::channel(&urls[sick], wait::DEADLINE));
    let mut at_leader = rpc::kv(rpc::channel(&urls[leader], wait::DEADLINE));
    for number in 0..WRITES_BEYOND_WINDOW {
        let writer = if number % 2 == 0 { &mut at_sick } else { &mut at_leader };
        let value = number.to_string();
        writer.put(put_request("k", &value)).await.unwrap();

        let read = at_sick.range(get_request("k")).await.unwrap().into_inner();
        assert_eq!(read.kvs[0].value, value);
        assert_eq!(watch.receive().await.events[0].kv.as_ref(), Some(&read.kvs[0]));
    }

    let locked = cluster.ctl(sick).run(&["lock", "name", "echo", "held"]);
    assert_eq!(locked.stdout, "held\n", "{locked:?}");
}

/// Only the log hangs, so nothing but their order keeps the other files behind it.
#[test]
fn files_wait_for_a_hung_log_and_a_restart_shows_no_older_state() {
    let mut cluster = Cluster::prepare(&programs::subject_etcd(), 3, "hung-log");
    cluster.set_all(&[("snapshot-count", "50")]);
    cluster.start_all().unwrap();
    let leader = cluster.leader_blocking();
    let sick = (leader + 1) % 3;
    let [healthy_dir, sick_dir] = [leader, sick].map(|at| cluster.members[at].data_dir.clone());
    let client = cluster.members[sick].client();
    let stored = client.put("k", b"stored").unwrap();
    wait::until("the copy is current", || database_revision(&sick_dir) == Some(stored));

    let hung = HungDisk::under_log(cluster.server(sick).pid(), 10 * wait::DEADLINE);
    let checkpoints = store_files(&sick_dir, "checkpoint-");
    let before = client.advance(120);
    let unsynced = client.put("k", b"unsynced").unwrap();
    wait_for_checkpoint(&healthy_dir, before + 1);
    wait::until("a healthy copy is current", || database_revision(&healthy_dir) == Some(unsynced));
    wait::until("the stall shows", || cluster.members[sick].metric("quoin_disk_stalled") == 1.0);
    assert!(cluster.members[sick].metric(UNSYNCED_BYTES) > 0.0);
    assert_eq!(store_files(&sick_dir, "checkpoint-"), checkpoints);
    assert_eq!(database_revision(&sick_dir), Some(stored));

    // The process does not exit before its tracer does.
    cluster.server(sick).signal(Signal::KILL);
    drop(hung);
    cluster.kill(sick);
    cluster.spawn(sick);
    let local = RangeRequest { serializable: true, ..get_request("k") };
    let first = wait::until_ok("the member responds", || client.range(local.clone()));
    assert_eq!(first.kvs[0].value, "unsynced");
}

/// Writes never pause, so the newest view is always ahead of the log.
#[test]
fn database_copy_follows_a_very_slow_log() {
    let mut cluster = Cluster::prepare(&programs::subject_etcd(), 3, "slow-log");
    cluster.start_all().unwrap();
    let sick = (cluster.leader_blocking() + 1) % 3;
    let client = cluster.members[sick].client();

    let _slow = HungDisk::under_log(cluster.server(sick).pid(), Duration::from_secs(4));
    let goal = client.put("k", b"v").unwrap();
    wait::until("the copy has that write", || {
        client.put("k", b"v").unwrap();
        database_revision(&cluster.members[sick].data_dir) >= Some(goal)
    });
}

#[test]
fn member_too_far_ahead_of_its_disk_withdraws_until_the_disk_returns() {
    let mut cluster = Cluster::prepare(&programs::subject_etcd(), 3, "hung-bound");
    cluster.members.iter_mut().for_each(|member| member.add_metrics_url());
    cluster.start_all().unwrap();
    let leader = cluster.leader_blocking();
    let sick = (leader + 1) % 3;
    let [at_leader, at_sick] = [leader, sick].map(|at| cluster.members[at].client());

    let hung = HungDisk::under_log(cluster.server(sick).pid(), 10 * wait::DEADLINE);
    let value = vec![b'v'; 1 << 20];
    for _ in 0..70 {
        at_leader.put("large", &value).unwrap();
    }
    cluster.wait_log(sick, "this member's disk has stalled; it rejects client requests");
    let ahead_mib = cluster.members[sick].metric(UNSYNCED_BYTES) / f64::from(1 << 20);
    assert!((62.0..=64.0).contains(&ahead_mib), "{ahead_mib}");
    wait::until("the member refuses clients", || cluster.members[sick].refuses_connections());
    let (status, reason) = rpc::http_get(cluster.members[sick].metrics_url(), "/readyz");
    assert!(status == 503 && reason.contains("disk has stalled"), "{status} {reason}");
    at_leader.put("k", b"accepted").unwrap();

    drop(hung);
    let read = wait::until_ok("the member serves again", || at_sick.get("k"));
    assert_eq!(read.as_deref(), Some(&b"accepted"[..]));
    wait::until("the disk has caught up", || cluster.members[sick].metric(UNSYNCED_BYTES) == 0.0);
}

/// An etcd leader stops sending entries, so the follower never reaches its own bound.
#[test]
fn member_that_is_no_longer_fed_withdraws() {
    let programs = [programs::reference_etcd(), programs::subject_etcd(), programs::subject_etcd()];
    let mut cluster = Cluster::start_mixed(&programs, "hung-unfed");
    runtime().block_on(make_leader(&cluster.endpoints(), 0));

    let _hung = HungDisk::under_log(cluster.server(1).pid(), 10 * wait::DEADLINE);
    cluster.members[0].client().advance(WRITES_BEYOND_WINDOW);
    cluster.wait_log(1, "this member's disk has stalled; it rejects client requests");
}

/// A recovery needs the survivor's status and its local reads.
#[test]
fn member_whose_disk_returns_serves_local_reads_without_a_quorum() {
    let programs = [programs::reference_etcd(), programs::subject_etcd(), programs::subject_etcd()];
    let mut cluster = Cluster::start_mixed(&programs, "hung-alone");
    runtime().block_on(make_leader(&cluster.endpoints(), 0));
    cluster.ctl(1).ok(&["put", "old", "value"]);

    let hung = HungDisk::under_log(cluster.server(1).pid(), 10 * wait::DEADLINE);
    cluster.members[0].client().advance(WRITES_BEYOND_WINDOW);
    wait::until("the member refuses clients", || cluster.members[1].refuses_connections());
    [0, 2].into_iter().for_each(|position| cluster.kill(position));

    drop(hung);
    assert_eq!(cluster.ctl(1).until_ok(&["get", "old", "--consistency=s"]), "old\nvalue\n");
}

/// The hung member has applied as much as the other survivor, but has not stored it.
#[test]
fn diagnose_does_not_recover_from_a_hung_disk() {
    recommends_the_other_survivor(programs::subject_etcd());
}

#[test]
fn diagnose_prefers_etcd_to_a_hung_disk() {
    recommends_the_other_survivor(programs::reference_etcd());
}

fn recommends_the_other_survivor(survivor: PathBuf) {
    let mut programs = vec![programs::subject_etcd(); 5];
    programs[1] = survivor;
    let mut cluster = Cluster::start_mixed(&programs, "hung-newest");
    runtime().block_on(make_leader(&cluster.endpoints(), 4));
    let _hung = HungDisk::under_log(cluster.server(0).pid(), 10 * wait::DEADLINE);
    cluster.members[0].client().advance(20);
    cluster.members[1].client().get("advance").unwrap();

    (2..5).for_each(|position| cluster.kill(position));
    let advice = wait::until_ok("the quorum is lost", || {
        let printed = cluster.ctl(0).run(&["diagnose"]).stdout;
        if printed.contains("has the newest data") { Ok(printed) } else { Err(printed) }
    });
    assert!(advice.contains("m2 has the newest data"), "{advice}");
    assert!(!advice.contains("equally recent"), "{advice}");
}

/// Heartbeats and commits do not need the leader's disk, so Raft alone would keep a leader whose
/// `fdatasync` hangs, although it can soon apply no more.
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
    outcome.expect("the other two disks are a quorum");
    acknowledged.push("through-old".to_owned());
    put(&urls[old], "as-follower").await.expect("the new leader feeds the old one");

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

/// Returns the revision of a copy of `member/snap/db`, or `None` if a refresh has torn it.
fn database_revision(data_dir: &Path) -> Option<i64> {
    let copy = data_dir.with_extension("db");
    std::fs::copy(data_dir.join("member/snap/db"), &copy).ok()?;
    let arguments = ["snapshot", "status", "--write-out=json", copy.to_str()?];
    let status = Etcdctl::bare(&programs::subject_etcdutl()).run(&arguments);
    serde_json::from_str::<serde_json::Value>(&status.stdout).ok()?["revision"].as_i64()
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
