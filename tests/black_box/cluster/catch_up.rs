//! Tests how a new or restarted member catches up: from the leader's log, or from a snapshot.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use quoin_tests::blocking::BlockingClient;
use quoin_tests::cluster::{Cluster, Member, leader_known_to, retry_until_ready};
use quoin_tests::ctl::Etcdctl;
use quoin_tests::load::runtime;
use quoin_tests::programs;
use quoin_tests::relay::listen;
use quoin_tests::wait;

const VALUE_BYTES: usize = 10_000;
const KEYS: usize = 300;

fn write(url: &str, keys: std::ops::Range<usize>) {
    let mut rng = fastrand::Rng::with_seed(keys.start as u64);
    let client = BlockingClient::new(url);
    for number in keys {
        // Incompressible values make the duration of a rate-limited transfer predictable.
        let value: Vec<u8> = (0..VALUE_BYTES).map(|_| rng.u8(..)).collect();
        client.put(&format!("key{number}"), &value).expect("a quorum");
    }
}

/// Makes a follower miss more entries than the leader keeps in memory, then restarts it. Returns
/// the leader's log output and the time that the follower took to catch up.
fn catch_up(setting: &'static str, value: &str) -> (String, Duration) {
    let settings = [("snapshot-catchup-entries", "10"), (setting, value)];
    let mut cluster = Cluster::start_with(&programs::subject_etcd(), 3, "catch-up", &settings);
    let urls = cluster.endpoints();
    let leader = runtime().block_on(leader_known_to(&urls, 0)).expect("the cluster has a leader");
    let follower = (leader + 1) % 3;
    let ctl = cluster.ctl(follower);
    let count = || {
        retry_until_ready(&ctl, &["get", "key", "--prefix", "--keys-only"])
            .split_whitespace()
            .count()
    };
    write(&urls[leader], 0..KEYS - 50);
    assert_eq!(count(), KEYS - 50);
    // Record the log position first: the leader may read the entries as soon as the follower
    // disconnects.
    let logged = cluster.log(leader).len();
    cluster.kill(follower);
    write(&urls[leader], KEYS - 50..KEYS);
    let began = Instant::now();
    cluster.restart(follower);
    assert_eq!(count(), KEYS);
    (cluster.log(leader).split_off(logged), began.elapsed())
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
    assert!(log.contains("sending the snapshot as a state transfer"), "{log}");
    assert!(log.contains("sent database snapshot"), "{log}");
    // Only a lower bound, because a busy machine can make the transfer slower.
    assert!(took > Duration::from_millis(2500), "{took:?}");
}

/// The first state transfer breaks halfway. The second one sends only the remaining records.
#[test]
fn interrupted_state_transfer_is_resumed() {
    let has_cut = AtomicBool::new(false);
    let mut cluster =
        needing_snapshot(move |client, server| cut_first_transfer(client, server, &has_cut));
    let urls = cluster.endpoints();
    let ctl = |urls: &[String]| Etcdctl::new(&programs::subject_etcdctl(), urls);
    cluster.restart(2);
    let all = ["get", "key", "--prefix", "--write-out=json"];
    let pairs = |urls: &[String]| {
        let response = retry_until_ready(&ctl(urls), &all);
        response.split_once("\"kvs\"").expect("the keys exist").1.to_owned()
    };
    assert!(pairs(&urls[2..]) == pairs(&urls[..1]), "the members have different keys");
    assert!(!cluster.members[2].data_dir.join("member/store/incoming").exists());
    let log = cluster.log(0) + &cluster.log(1);
    let attempts = log.lines().filter(|line| line.contains("the snapshot as a state transfer"));
    let resumed: Vec<bool> =
        attempts.map(|line| !line.contains("\"resumed-after-revision\":0")).collect();
    assert_eq!(resumed, [false, true], "{log}");
}

/// The leader commits a restarted member's publish entry before it sends the snapshot, so that
/// member never applies the entry. It must not wait for the request to time out.
#[test]
fn publish_entry_in_a_snapshot_does_not_time_out() {
    const NEW_URL: &str = "http://127.0.0.1:1";
    let is_published = Arc::new(AtomicBool::new(false));
    let published = Arc::clone(&is_published);
    let is_current = AtomicBool::new(false);
    let mut cluster = needing_snapshot(move |client, server| {
        // The first transfer after the commit may still have an earlier state.
        let is_refused = is_transfer(client)
            && !is_current.swap(published.load(Ordering::Relaxed), Ordering::Relaxed);
        copy_both_ways(client, server, if is_refused { 0 } else { usize::MAX });
    });

    cluster.members[2].set("advertise-client-urls", NEW_URL);
    cluster.spawn(2);
    let ctl = cluster.ctl(0);
    wait::until("the new URL is published", || ctl.ok(&["member", "list"]).contains(NEW_URL));
    is_published.store(true, Ordering::Relaxed);

    cluster.wait_log(2, "published local member to cluster through raft");
    let log = cluster.log(2);
    assert!(!log.contains("failed to publish local member"), "{log}");
}

/// Returns a cluster whose third member is down and needs a snapshot. `forward` relays the
/// connections to that member's peer port.
fn needing_snapshot(forward: impl Fn(&TcpStream, &TcpStream) + Send + Sync + 'static) -> Cluster {
    let mut cluster = Cluster::prepare(&programs::subject_etcd(), 3, "relayed");
    let direct = cluster.members[2].peer_url.clone();
    let relayed = relay(&direct, forward);
    cluster.members[2].advertised_peer_url.clone_from(&relayed);
    for member in &mut cluster.members {
        member.initial_cluster = member.initial_cluster.replace(&direct, &relayed);
        member.set("snapshot-catchup-entries", "10");
    }

    cluster.start_all().expect("the cluster starts");
    cluster.kill(2);
    retry_until_ready(&cluster.ctl(0), &["put", "ready", "1"]);
    write(&cluster.endpoints()[0], 0..KEYS);
    cluster
}

/// A joining member gets its messages by POST, and each linearizable read causes a heartbeat. The
/// heartbeats alone are more than the slow link can carry.
#[test]
fn distant_member_joins_during_linearizable_reads() {
    let program = programs::subject_etcd();
    let mut cluster =
        Cluster::start_with(&program, 1, "catch_up", &[("strict-reconfig-check", "false")]);
    cluster.grow(&program, "m2", &[], &[]);
    let reader = BlockingClient::new(&cluster.endpoints()[0]);
    reader.put("key", b"value").expect("a put");

    let mut distant = Member::single_member(cluster.dir(), "distant");
    distant.advertised_peer_url = relay(&distant.peer_url, delay_requests);
    thread::scope(|scope| {
        let joining = scope.spawn(|| cluster.join(distant, &program, &["--learner"]));
        while !joining.is_finished() {
            reader.get("key").ok();
        }
    });

    let read =
        cluster.reference_ctl(2).ok(&["get", "key", "--consistency=s", "--print-value-only"]);
    assert_eq!(read, "value\n");
}

/// Forwards connections to the peer URL `target` until the test process exits, and returns the URL
/// to use instead. `forward` gets the client's and the server's end of each.
fn relay(target: &str, forward: impl Fn(&TcpStream, &TcpStream) + Send + Sync + 'static) -> String {
    let target = target.trim_start_matches("http://").to_owned();
    let forward = Arc::new(forward);
    listen("127.0.0.1:0", move |client| {
        let Ok(server) = TcpStream::connect(&target) else { return };
        let forward = Arc::clone(&forward);
        thread::spawn(move || forward(&client, &server));
    })
}

/// Closes the first state transfer after half of the data.
fn cut_first_transfer(client: &TcpStream, server: &TcpStream, has_cut: &AtomicBool) {
    let cuts = is_transfer(client) && !has_cut.swap(true, Ordering::Relaxed);
    copy_both_ways(client, server, if cuts { KEYS * VALUE_BYTES / 2 } else { usize::MAX });
}

fn is_transfer(client: &TcpStream) -> bool {
    const UPLOAD: &[u8] = b"POST /raft/state-transfer";
    let mut start = [0; UPLOAD.len()];
    client.peek(&mut start).is_ok() && start == UPLOAD
}

/// Relays a connection, and closes it once the client has sent `limit` bytes.
fn copy_both_ways(client: &TcpStream, server: &TcpStream, limit: usize) {
    thread::scope(|scope| {
        scope.spawn(|| copy(server, client, usize::MAX));
        copy(client, server, limit);
    });
}

fn delay_requests(client: &TcpStream, server: &TcpStream) {
    const DELAY: Duration = Duration::from_millis(100);
    thread::scope(|scope| {
        scope.spawn(|| copy(server, client, usize::MAX));

        let mut buffer = [0; 16 << 10];
        while let Ok(count @ 1..) = (&*client).read(&mut buffer) {
            thread::sleep(DELAY);
            if (&*server).write_all(&buffer[..count]).is_err() {
                break;
            }
        }
        server.shutdown(Shutdown::Write).ok();
    });
}

fn copy(from: &TcpStream, mut to: &TcpStream, limit: usize) {
    io::copy(&mut from.take(limit as u64), &mut to).ok();
    to.shutdown(Shutdown::Write).ok();
}
