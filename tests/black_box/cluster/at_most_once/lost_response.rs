//! A follower that the leader cannot dial forwards writes by POST. A proxy between them loses the
//! response to one of those requests, after the leader has read it.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::sync::{Arc, Mutex};

use quoin_api::etcdserverpb::{PutRequest, RangeRequest};
use quoin_tests::cluster::{Cluster, make_leader};
use quoin_tests::programs::subject_etcd;
use quoin_tests::relay::listen;
use quoin_tests::server::START_TIMEOUT;
use quoin_tests::{metrics, rpc, wait};

const KEY: &[u8] = b"counted-key";
/// The first POST of each pipeline worker uses a new connection, so a few writes may be needed.
const WRITES_MAX: i64 = 100;

/// A TCP proxy in front of a member's peer port.
#[derive(Default)]
struct Relay {
    is_refusing: bool,
    sockets: Vec<TcpStream>,
    /// The number of POST requests that carried [`KEY`].
    posts: i64,
    /// The connection whose response is lost, by its position in `sockets`.
    doomed: Option<usize>,
}

type SharedRelay = Arc<Mutex<Relay>>;

/// Starts a relay to `url`, and returns it with its own URL.
fn start_relay(url: &str) -> (SharedRelay, String) {
    let target = url.trim_start_matches("http://").to_owned();
    let relay = SharedRelay::default();
    let shared = Arc::clone(&relay);
    let own_url = listen("127.0.0.1:0", move |near| {
        let mut state = shared.lock().expect("no thread panicked");
        if !state.is_refusing
            && let Ok(far) = TcpStream::connect(&target)
        {
            let number = state.sockets.len();
            state.sockets.push(near.try_clone().expect("a socket"));
            carry_requests(&shared, number, &near, &far);
            let shared = Arc::clone(&shared);
            carry(&far, &near, move |_| {
                shared.lock().expect("no thread panicked").doomed != Some(number)
            });
        }
    });
    (relay, own_url)
}

/// Dooms the first reused connection that posts [`KEY`].
fn carry_requests(relay: &SharedRelay, number: usize, near: &TcpStream, far: &TcpStream) {
    let relay = Arc::clone(relay);
    let mut requests = 0;
    carry(near, far, move |bytes| {
        requests += usize::from(bytes.starts_with(b"POST /raft "));
        if requests > 0 && bytes.windows(KEY.len()).any(|window| window == KEY) {
            let mut relay = relay.lock().expect("no thread panicked");
            relay.posts += 1;
            if requests > 1 {
                relay.doomed.get_or_insert(number);
            }
        }
        true
    });
}

/// Copies bytes on a new thread. Closes both sockets once `passes` returns false.
fn carry(from: &TcpStream, to: &TcpStream, mut passes: impl FnMut(&[u8]) -> bool + Send + 'static) {
    let mut from = from.try_clone().expect("a socket");
    let mut to = to.try_clone().expect("a socket");
    to.set_nodelay(true).ok();
    std::thread::spawn(move || {
        let mut buffer = vec![0; 1 << 16];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            if !passes(&buffer[..length]) || to.write_all(&buffer[..length]).is_err() {
                break;
            }
        }
        from.shutdown(Shutdown::Both).ok();
        to.shutdown(Shutdown::Both).ok();
    });
}

/// Starts two members that reach each other through relays.
fn start_relayed() -> (Cluster, Vec<SharedRelay>) {
    let mut cluster = Cluster::prepare(&subject_etcd(), 2, "lost-response");
    let mut relays = Vec::new();
    let mut everyone = Vec::new();
    for member in &mut cluster.members {
        let (relay, url) = start_relay(&member.peer_url);
        relays.push(relay);
        everyone.push(format!("{}={url}", member.name));
        member.advertised_peer_url = url;
        member.set("election-timeout", super::abandoned::ELECTION_MS);
    }
    for member in &mut cluster.members {
        member.initial_cluster = everyone.join(",");
    }
    cluster.start_all().unwrap_or_else(|error| panic!("{error}"));
    (cluster, relays)
}

#[tokio::test]
async fn forwarded_write_is_applied_once_if_its_response_is_lost() {
    let (mut cluster, relays) = start_relayed();
    let urls = cluster.endpoints();
    make_leader(&urls, 0).await;

    // Without a stream that the leader dialed, the follower can only post its messages.
    let sent_failures = || -> f64 {
        let page = metrics::page(&urls[1]);
        page.values("etcd_network_peer_sent_failures_total", &[]).iter().sum()
    };
    let lost_streams = |cluster: &mut Cluster| {
        let log = cluster.log(1);
        let lost = log.lines().filter(|line| line.contains("lost TCP streaming connection"));
        lost.filter(|line| line.contains("stream-writer-type") && line.contains("Message")).count()
    };
    let lost_before = lost_streams(&mut cluster);
    relays[1].lock().unwrap().is_refusing = true;
    for socket in &relays[1].lock().unwrap().sockets {
        socket.shutdown(Shutdown::Both).ok();
    }
    wait::until("the follower loses its stream", || lost_streams(&mut cluster) > lost_before);

    let mut kv = rpc::kv(rpc::channel(&urls[1], START_TIMEOUT));
    let mut writes = 0;
    let mut failures_before = 0.0;
    while relays[0].lock().unwrap().doomed.is_none() {
        assert!(writes < WRITES_MAX, "no write was posted on a reused connection");
        failures_before = sent_failures();
        kv.put(PutRequest { key: KEY.into(), ..PutRequest::default() }).await.unwrap();
        writes += 1;
    }

    let posts = || relays[0].lock().unwrap().posts;
    wait::until("the follower gives up or posts again", || {
        sent_failures() > failures_before || posts() > writes
    });
    assert!(posts() <= writes, "{writes} writes were posted {} times", posts());
    let range = kv.range(RangeRequest { key: KEY.into(), ..RangeRequest::default() }).await;
    assert_eq!(range.unwrap().into_inner().kvs[0].version, writes);
}
