//! Runs abusive loads together under a memory bound: clients that do not read, leave requests
//! incomplete, read everything, or write at full speed. One well-behaved client must keep getting
//! its puts acknowledged.
//!
//! Without the server's limits, any one of these loads could make a member use gigabytes. The test
//! takes seconds in CI. To run it manually:
//!
//! ```text
//! QUOIN_SOAK_S=600 QUOIN_SOAK_VALUES=64 tests/run --no-capture soak::
//! QUOIN_SOAK_LOADS=txns,writes ...       run only these loads
//! QUOIN_SOAK_MIB=4096 ...                use another memory bound
//! ```
//!
//! Put latency is printed but not asserted, because the machine may be busy.

use std::collections::BTreeSet;
use std::os::unix::process::ExitStatusExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use prost::Message;
use quoin_api::etcdserverpb::request_op::Request as Operation;
use quoin_api::etcdserverpb::watch_request::RequestUnion;
use quoin_api::etcdserverpb::{
    CompactionRequest, PutRequest, RangeRequest, TxnRequest, WatchCreateRequest, WatchRequest,
};
use quoin_tests::blocking::{BlockingClient, all_keys, put_all, put_request, txn_of};
use quoin_tests::cluster::Cluster;
use quoin_tests::frames::{DATA, Frame, RawConnection, UnfinishedCalls, WINDOW_UPDATE};
use quoin_tests::load::runtime;
use quoin_tests::server::Server;
use quoin_tests::watch::{WatchStream, watch_request};
use quoin_tests::{programs, rpc};

/// How long the loads run in CI.
const SHORT: Duration = Duration::from_secs(8);
/// The bound on the member's resident memory.
const MEMORY_MIB: u64 = 2048;
/// RPC timeout for well-behaved clients.
const PATIENCE: Duration = Duration::from_secs(60);

const SIGTERM: i32 = 15;
/// The number of values written before the loads start, in CI. Each has `VALUE_BYTES` bytes.
const VALUES: u64 = 16;
const VALUE_BYTES: usize = 1 << 20;
const SLOW_READERS: usize = 100;
/// A slow reader consumes this many bytes, then pauses for `SLOW_PAUSE`.
const SLOW_BYTES: u32 = 16 << 10;
const SLOW_PAUSE: Duration = Duration::from_millis(200);
const WATCHERS: usize = 800;
const SILENT_WATCHERS: usize = 200;
const TXN_RANGES: usize = 12;
const READ_RANGES: usize = 25;
/// The number of clients that request all keys concurrently. Each reads for `ASKING_PAUSE`, then
/// disconnects.
const ASKING: usize = 4;
const ASKING_PAUSE: Duration = Duration::from_millis(500);
const UNFINISHED: usize = 300;
const UNFINISHED_BYTES: usize = 1_400_000;
const WRITERS: usize = 8;
const WRITTEN_BYTES: usize = 256 << 10;
const WRITTEN_BYTES_PER_S: u64 = 290_000_000;
/// The number of keys that each range delete removes.
const DELETED: usize = 10_000;

/// Starts a load, which runs until the test stops it.
type Load = fn(&Arc<Soak>);

const LOADS: [(&str, Load); 7] = [
    ("readers", slow_readers),
    ("watchers", watchers),
    ("txns", write_txns),
    ("reads", readonly_txns),
    ("unfinished", unfinished),
    ("writes", writes),
    ("deletes", deletes),
];

/// State shared by all loads.
struct Soak {
    url: String,
    is_over: AtomicBool,
    written: AtomicU64,
    events: AtomicU64,
}

impl Soak {
    fn is_running(&self) -> bool {
        !self.is_over.load(Ordering::Relaxed)
    }
}

/// Stops the loads when dropped, even if the test panics.
struct StopLoadsOnDrop(Arc<Soak>);

impl Drop for StopLoadsOnDrop {
    fn drop(&mut self) {
        self.0.is_over.store(true, Ordering::Relaxed);
    }
}

/// Without the server's limits, a 130-byte write transaction takes 5.3 GB on the member that serves
/// it, 25 ranges in one transaction 3.9 GB, 300 incomplete puts 720 MB, and four seconds of writes
/// at 290 MB/s 1.5 GB. Each would also stall all other clients.
#[test]
fn abusive_clients_cannot_exhaust_memory_or_stall_others() {
    let number = |name: &str| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let time = number("QUOIN_SOAK_S").map_or(SHORT, Duration::from_secs);
    let bound = number("QUOIN_SOAK_MIB").unwrap_or(MEMORY_MIB);
    let chosen = std::env::var("QUOIN_SOAK_LOADS").ok();
    let chosen: Option<BTreeSet<&str>> = chosen.as_deref().map(|text| text.split(',').collect());

    let quota = (64_u64 << 30).to_string();
    let (mut cluster, url) =
        Cluster::alone(&programs::subject_etcd(), "soak", &[("quota-backend-bytes", &quota)]);
    let client = BlockingClient::new(&url);
    for number in 0..number("QUOIN_SOAK_VALUES").unwrap_or(VALUES) {
        client.put(&format!("value{number}"), &vec![b'v'; VALUE_BYTES]).expect("a put");
    }
    drop(client);

    let server = cluster.server(0);
    let soak = Arc::new(Soak {
        url,
        is_over: AtomicBool::new(false),
        written: AtomicU64::new(0),
        events: AtomicU64::new(0),
    });
    let over = StopLoadsOnDrop(Arc::clone(&soak));
    let before = server.status_field("VmRSS:") >> 10;
    let wanted = |name: &str| chosen.as_ref().is_none_or(|chosen| chosen.contains(name));
    for (_, load) in LOADS.iter().filter(|(name, _)| wanted(name)) {
        load(&soak);
    }
    let puts = puts_of_another(&soak, time, server, bound);
    drop(over);

    let peak = server.status_field("VmHWM:") >> 10;
    let rate = soak.written.load(Ordering::Relaxed) / time.as_secs().max(1) / 1_000_000;
    let events = soak.events.load(Ordering::Relaxed);
    println!("{before} MiB before, {peak} MiB peak; {rate} MB/s written, {events} events read");
    println!("puts of another client: {puts}");
    assert!(server.try_exit().is_none(), "the member exited");
    assert!(peak < bound, "{peak} MiB");
    let ended = server.stop();
    // Like etcd, the member terminates with the signal that it received.
    let signal = ended.signal().unwrap_or(SIGTERM);
    assert_eq!(signal, SIGTERM, "{ended}");
}

/// Sends sequential small puts for `time`, and asserts that they keep succeeding and that memory
/// stays below `bound`. Returns a latency summary.
fn puts_of_another(soak: &Soak, time: Duration, server: &Server, bound: u64) -> String {
    let (mut took, mut failed) = (Vec::new(), 0);
    let began = Instant::now();
    runtime().block_on(async {
        let mut kv = rpc::kv(rpc::channel(&soak.url, PATIENCE));
        while began.elapsed() < time || took.is_empty() {
            let put = PutRequest { key: "other".into(), ..PutRequest::default() };
            let at = Instant::now();
            let put = kv.put(put).await;
            took.push(at.elapsed());
            if let Err(status) = put {
                failed += 1;
                assert!(
                    failed * 2 < took.len() + 20,
                    "puts fail: {status} ({failed} of {})",
                    took.len()
                );
            }
            let resident = server.status_field("VmRSS:") >> 10;
            assert!(resident < bound, "{resident} MiB after {:?}", began.elapsed());
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    });
    took.sort_unstable();
    let at = |part: usize| took[(took.len() - 1) * part / 1000];
    format!(
        "{} ({failed} refused), median {:?}, p99 {:?}, longest {:?}",
        took.len(),
        at(500),
        at(990),
        at(1000)
    )
}

/// Sends a complete request on a new connection, without reading the response.
fn ask(url: &str, path: &str, request: &impl Message) -> RawConnection {
    let mut connection = RawConnection::open(url);
    let data = Frame::request(1, &request.encode_to_vec());
    // A member that is too busy may close the connection.
    connection.send(&Frame::call(1, path)).and_then(|()| connection.send(&data)).ok();
    connection
}

/// Calls `work` repeatedly on a new thread until the loads are stopped.
fn repeat(soak: &Arc<Soak>, mut work: impl FnMut(&Soak) + Send + 'static) {
    let soak = Arc::clone(soak);
    thread::spawn(move || {
        while soak.is_running() {
            work(&soak);
        }
    });
}

fn slow_readers(soak: &Arc<Soak>) {
    for _ in 0..SLOW_READERS {
        repeat(soak, |soak| {
            let mut connection = ask(&soak.url, "/etcdserverpb.KV/Range", &all_keys());
            let mut taken = 0;
            while soak.is_running() {
                // A long silence is fine: the response may be queued behind others.
                let Ok(Some(frame)) = connection.next(PATIENCE) else { return };
                taken += u32::try_from(frame.payload.len()).expect("a frame is small");
                if frame.kind == DATA && taken >= SLOW_BYTES {
                    thread::sleep(SLOW_PAUSE);
                    for stream in [0, 1] {
                        let update = Frame::new(WINDOW_UPDATE, stream, &taken.to_be_bytes());
                        connection.send(&update).ok();
                    }
                    taken = 0;
                }
            }
        });
    }
}

fn watchers(soak: &Arc<Soak>) {
    for _ in 0..SILENT_WATCHERS {
        let create = WatchCreateRequest { range_end: "\0".into(), ..watch_request("\0") };
        let request_union = Some(RequestUnion::CreateRequest(create));
        let request = WatchRequest { request_union };
        let connection = ask(&soak.url, "/etcdserverpb.Watch/Watch", &request);
        let soak = Arc::clone(soak);
        thread::spawn(move || {
            while soak.is_running() {
                thread::sleep(SLOW_PAUSE);
            }
            drop(connection);
        });
    }
    let soak = Arc::clone(soak);
    thread::spawn(move || {
        runtime().block_on(async {
            let mut reading = tokio::task::JoinSet::new();
            let channels: Vec<_> = (0..8).map(|_| rpc::streams(&soak.url)).collect();
            for number in 0..WATCHERS {
                // Only a few watch the large values, because the test process could not keep up
                // with more.
                let key = match number % 100 {
                    0 => format!("written{}", number / 100).into(),
                    number if number % 2 == 0 => "txn".into(),
                    _ => "other".into(),
                };
                let create = WatchCreateRequest { key, ..WatchCreateRequest::default() };
                let (channel, soak) = (channels[number % 8].clone(), Arc::clone(&soak));
                reading.spawn(async move {
                    let opened = WatchStream::open(channel, create.clone()).await;
                    let Ok(mut stream) = opened else { return };
                    while soak.is_running() {
                        match stream.next(SLOW_PAUSE).await {
                            Ok(Some(response)) => {
                                let events = response.events.len() as u64;
                                soak.events.fetch_add(events, Ordering::Relaxed);
                                // A compaction overtook the watcher, so create it again.
                                if response.canceled {
                                    stream.create(create.clone()).await;
                                }
                            }
                            Ok(None) => {}
                            Err(_) => return,
                        }
                    }
                });
            }
            while reading.join_next().await.is_some() {}
        });
    });
}

fn txn(ranges: usize, put: Option<PutRequest>) -> TxnRequest {
    let ranges = vec![Operation::RequestRange(all_keys()); ranges];
    txn_of(put.map(Operation::RequestPut).into_iter().chain(ranges))
}

fn asking(soak: &Arc<Soak>, request: &TxnRequest) {
    for _ in 0..ASKING {
        let request = request.clone();
        repeat(soak, move |soak| {
            let mut connection = ask(&soak.url, "/etcdserverpb.KV/Txn", &request);
            let until = Instant::now() + ASKING_PAUSE;
            while Instant::now() < until && connection.next(ASKING_PAUSE).is_ok() {}
        });
    }
}

fn write_txns(soak: &Arc<Soak>) {
    let put = PutRequest { key: "txn".into(), ..PutRequest::default() };
    asking(soak, &txn(TXN_RANGES, Some(put)));
}

fn readonly_txns(soak: &Arc<Soak>) {
    asking(soak, &txn(READ_RANGES, None));
}

fn unfinished(soak: &Arc<Soak>) {
    let part = vec![7; UNFINISHED_BYTES];
    let announced = u32::try_from(UNFINISHED_BYTES + 1).expect("a small number");
    repeat(soak, move |soak| {
        let mut calls = UnfinishedCalls::open(&soak.url);
        for _ in 0..UNFINISHED {
            if !soak.is_running() {
                return;
            }
            calls.send_partial("/etcdserverpb.KV/Put", announced, &part);
        }
        thread::sleep(Duration::from_secs(1));
    });
}

/// Writes at up to `WRITTEN_BYTES_PER_S`, and compacts the history periodically.
fn writes(soak: &Arc<Soak>) {
    let began = Instant::now();
    for writer in 0..WRITERS {
        let soak = Arc::clone(soak);
        thread::spawn(move || {
            runtime().block_on(async {
                let mut kv = rpc::kv(rpc::channel(&soak.url, PATIENCE));
                while soak.is_running() {
                    let due = began.elapsed().as_secs_f64() * WRITTEN_BYTES_PER_S as f64;
                    if soak.written.load(Ordering::Relaxed) as f64 > due {
                        tokio::time::sleep(Duration::from_millis(1)).await;
                        continue;
                    }
                    let put = put_request(format!("written{writer}"), vec![b'w'; WRITTEN_BYTES]);
                    if kv.put(put).await.is_ok() {
                        soak.written.fetch_add(WRITTEN_BYTES as u64, Ordering::Relaxed);
                    }
                }
            });
        });
    }
    repeat(soak, |soak| {
        thread::sleep(Duration::from_secs(2));
        runtime().block_on(async {
            let mut kv = rpc::kv(rpc::channel(&soak.url, PATIENCE));
            let range = RangeRequest { key: "other".into(), ..RangeRequest::default() };
            let Ok(range) = kv.range(range).await else { return };
            let revision = range.into_inner().header.map_or(0, |header| header.revision);
            // Ignore errors: this revision may already be compacted.
            kv.compact(CompactionRequest { revision, physical: false }).await.ok();
        });
    });
}

/// Repeatedly deletes `DELETED` keys in one request, which watchers receive as one large revision.
fn deletes(soak: &Arc<Soak>) {
    repeat(soak, |soak| {
        let client = BlockingClient::new(&soak.url);
        for first in (0..DELETED).step_by(100) {
            if !soak.is_running() {
                return;
            }
            let pair = |number| (format!("deleted{number}"), Vec::new());
            client.txn(put_all((first..first + 100).map(pair))).ok();
        }
        client.delete_prefix("deleted").ok();
    });
}
