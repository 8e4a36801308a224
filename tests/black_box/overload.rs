//! Tests a member under many clients and under overload: the effect on other clients, and which
//! operator actions still work.
//!
//! The default sizes suit two cores. `SLOW_TESTS=1` uses the full sizes that a member must support.

use std::io::Write as _;
use std::net::Shutdown;
use std::time::{Duration, Instant};

use prost::Message as _;
use quoin_api::etcdserverpb::*;
use quoin_tests::cluster::Cluster;
use quoin_tests::flood::Flood;
use quoin_tests::frames::{DATA, Frame, PING, RST_STREAM, RawConnection, SETTINGS, WINDOW_UPDATE};
use quoin_tests::metrics::page;
use quoin_tests::rpc;
use quoin_tests::users::Script;
use quoin_tests::watch::WatchStream;
use quoin_tests::{load, programs};
use tokio::task::JoinSet;

/// Client-side timeout for each RPC.
const PATIENCE: Duration = Duration::from_secs(60);
/// Bound on the p99 put latency of an unrelated client under load. It is a few milliseconds when
/// idle.
const DISTURBED_MAX: Duration = Duration::from_secs(5);
/// Number of puts that the unrelated client sends per measurement.
const PUTS: usize = 300;

/// Picks the CI size, or the full size with `SLOW_TESTS=1`.
fn size(usual: usize, whole: usize) -> usize {
    if programs::slow_tests() { whole } else { usual }
}

fn alone(label: &str, settings: &[(&'static str, &str)]) -> (Cluster, String) {
    let cluster = Cluster::start_with(&programs::subject_etcd(), 1, label, settings);
    let url = cluster.endpoints().remove(0);
    (cluster, url)
}

/// Sends `PUTS` sequential puts on a new connection, and returns their p99 latency.
async fn put_p99(url: &str) -> Duration {
    put_p99_of(url, PUTS).await
}

async fn put_p99_of(url: &str, puts: usize) -> Duration {
    let mut kv = rpc::kv(rpc::channel(url, PATIENCE));
    let mut times = Vec::new();
    for _ in 0..puts {
        let began = Instant::now();
        let put = PutRequest { key: "other".into(), value: "v".into(), ..Default::default() };
        kv.put(put).await.expect("a put of another client");
        times.push(began.elapsed());
    }
    times.sort();
    times[puts * 99 / 100]
}

/// Prints the unrelated client's latency before and during a load, and asserts `DISTURBED_MAX`.
fn report(what: &str, baseline: Duration, busy: Duration, cluster: &mut Cluster) {
    let pid = cluster.server(0).pid().as_raw_nonzero();
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("it runs");
    let memory = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap_or_default();
    let (ratio, memory) = (busy.div_duration_f64(baseline), memory.trim());
    println!(
        "{what}: p99 of others' puts {baseline:?} before, {busy:?} then ({ratio:.1}x); {memory}"
    );
    assert!(busy < DISTURBED_MAX, "{what}: others wait {busy:?}, and {baseline:?} before");
}

#[test]
fn idle_connections_do_not_slow_other_clients() {
    let count = size(1_000, 10_000);
    let (mut cluster, url) = alone("idle", &[]);
    let baseline = load::runtime().block_on(put_p99(&url));
    let connections: Vec<RawConnection> = (0..count).map(|_| RawConnection::open(&url)).collect();
    let busy = load::runtime().block_on(put_p99(&url));
    report(&format!("{count} idle connections"), baseline, busy, &mut cluster);
    assert!(page(&url).value("quoin_client_connections", &[]) >= count as f64);
    drop(connections);
}

/// Each watcher has its own key, except one in a hundred, which watch the key that the measuring
/// client writes.
#[test]
fn many_watchers_do_not_slow_other_clients() {
    const STREAMS: usize = 100;
    let count = size(10_000, 100_000);
    let (mut cluster, url) = alone("watchers", &[]);
    load::runtime().block_on(async {
        let baseline = put_p99(&url).await;
        let key = |number: usize| WatchCreateRequest {
            key: if number.is_multiple_of(100) {
                "other".into()
            } else {
                format!("{number}").into()
            },
            ..WatchCreateRequest::default()
        };
        let mut streams = Vec::new();
        for first in 0..STREAMS {
            let mut stream =
                WatchStream::open(rpc::streams(&url), key(first)).await.expect("a stream");
            for number in (first..count).step_by(STREAMS) {
                if number != first {
                    stream.create(key(number)).await;
                }
                stream.next(PATIENCE).await.expect("the stream stays open").expect("a response");
            }
            streams.push(stream);
        }
        let watchers = page(&url).value("etcd_debugging_mvcc_watcher_total", &[]);
        let busy = put_p99(&url).await;
        report(&format!("{watchers} watchers"), baseline, busy, &mut cluster);
        assert!(watchers >= count as f64, "{watchers} watchers");
    });
}

/// Each reader watches a heavily written key and never reads its events.
#[test]
fn stalled_watchers_do_not_slow_other_clients() {
    const VALUE_BYTES: usize = 10_000;
    let count = size(200, 2_000);
    let (mut cluster, url) = alone("stalled", &[]);
    let baseline = load::runtime().block_on(put_p99(&url));
    let create = WatchCreateRequest { key: "big".into(), ..WatchCreateRequest::default() };
    let create =
        WatchRequest { request_union: Some(watch_request::RequestUnion::CreateRequest(create)) };
    let create = create.encode_to_vec();
    let length = u32::try_from(create.len()).expect("a short message").to_be_bytes();
    let message = [&[0], &length[..], &create].concat();
    let open = |_| {
        let mut connection = RawConnection::open(&url);
        connection.send(&Frame::call(1, "/etcdserverpb.Watch/Watch")).expect("the frame is sent");
        connection.send(&Frame::new(DATA, 1, &message)).expect("the frame is sent");
        connection
    };
    let connections: Vec<RawConnection> = (0..count).map(open).collect();
    let busy = load::runtime().block_on(async {
        let mut kv = rpc::kv(rpc::channel(&url, PATIENCE));
        for _ in 0..1_000 {
            let value = vec![7; VALUE_BYTES].into();
            let put = PutRequest { key: "big".into(), value, ..PutRequest::default() };
            kv.put(put).await.expect("a put of the watched key");
        }
        put_p99(&url).await
    });
    report(&format!("{count} stalled readers"), baseline, busy, &mut cluster);
    drop(connections);
}

/// With far more puts in flight than the member can process, leases stay alive, health probes
/// succeed, and an operator can still compact, disarm alarms and revoke leases.
#[test]
fn overloaded_member_serves_urgent_requests() {
    const TTL_S: i64 = 10;
    const TIME: Duration = Duration::from_secs(20);
    let (connections, in_flight) = (8, u32::try_from(size(4_000, 12_000)).expect("few"));
    let (mut cluster, url) = alone("overload", &[]);
    let put = PutRequest { key: "flood".into(), value: "v".into(), ..PutRequest::default() };
    load::runtime().block_on(async {
        let baseline = put_p99(&url).await;
        let mut lease = rpc::lease(rpc::channel(&url, PATIENCE));
        // Lease 7 is kept alive, lease 8 expires, and lease 9 is revoked.
        for (id, ttl) in [(7, TTL_S), (8, TTL_S), (9, 600)] {
            let grant = LeaseGrantRequest { ttl, id };
            lease.lease_grant(grant).await.expect("a lease");
        }
        let path = "/etcdserverpb.KV/Put";
        let flood = Flood::start(&url, connections, in_flight, path, &put.encode_to_vec());
        let began = Instant::now();
        let (mut count, mut renewals, mut probes) = (0, Duration::ZERO, Duration::ZERO);
        while began.elapsed() < TIME {
            let asked = Instant::now();
            let renewal = tokio_stream::iter([LeaseKeepAliveRequest { id: 7 }]);
            let renewed = lease.lease_keep_alive(renewal).await.expect("a renewal").into_inner();
            let renewed = { renewed }.message().await.expect("a renewal").expect("a response");
            assert_eq!(renewed.ttl, TTL_S, "the lease expired after {:?}", began.elapsed());
            renewals = renewals.max(asked.elapsed());
            let asked = Instant::now();
            let (code, text) = rpc::http_get(&url, "/health");
            assert_eq!(code, 200, "{text}");
            probes = probes.max(asked.elapsed());
            count += 1;
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        let answered = flood.completed();
        let mut kv = rpc::kv(rpc::channel(&url, PATIENCE));
        let mut upkeep = rpc::maintenance(rpc::channel(&url, PATIENCE));
        let asked = Instant::now();
        let compact = CompactionRequest { revision: 2, physical: false };
        kv.compact(compact).await.expect("a compaction");
        let compacted = asked.elapsed();
        let disarm = AlarmRequest { action: 2, member_id: 0, alarm: 1 };
        upkeep.alarm(disarm).await.expect("an alarm can be disarmed");
        let disarmed = asked.elapsed() - compacted;
        lease.lease_revoke(LeaseRevokeRequest { id: 9 }).await.expect("a lease can be revoked");
        let revoked = asked.elapsed() - compacted - disarmed;
        drop(flood);
        let busy = put_p99(&url).await;
        println!(
            "{answered} calls in {TIME:?}; {count} renewals of up to {renewals:?}, probes of up to \
             {probes:?}; compaction {compacted:?}, alarm {disarmed:?}, revoke {revoked:?}"
        );
        report("after an overload", baseline, busy, &mut cluster);
        let ended = LeaseTimeToLiveRequest { id: 8, keys: false };
        let ended = lease.lease_time_to_live(ended).await.expect("a response").into_inner();
        assert_eq!(ended.ttl, -1, "the lease that was not renewed expires");
    });
}

/// Compares 1,024 puts in flight, which saturate a member, with ten times as many. Writes are
/// queued fairly, so another client's put must not wait behind the whole backlog.
#[test]
fn overload_backlog_does_not_delay_other_clients() {
    const CONNECTIONS: u32 = 4;
    let (mut cluster, url) = alone("tenfold", &[]);
    let put = PutRequest { key: "flood".into(), value: "v".into(), ..PutRequest::default() };
    let idle = load::runtime().block_on(put_p99(&url));
    let [busy, overloaded] = [1_024, 10_240].map(|in_flight| {
        let (path, each) = ("/etcdserverpb.KV/Put", in_flight / CONNECTIONS);
        let began = Instant::now();
        let flood = Flood::start(&url, CONNECTIONS, each, path, &put.encode_to_vec());
        // Wait until the member has processed the initial burst.
        while flood.completed() < u64::from(in_flight) {
            assert!(began.elapsed() < PATIENCE, "the flood gets no responses");
            std::thread::sleep(Duration::from_millis(10));
        }
        let (before, puts) = (flood.completed(), size(30, 1_000));
        let p99 = load::runtime().block_on(put_p99_of(&url, puts));
        let (answered, queued) = (flood.completed(), page(&url).value("quoin_writes_queued", &[]));
        let rate = answered as f64 / began.elapsed().as_secs_f64();
        println!(
            "{in_flight} in flight: {rate:.0} puts/s, {queued} queued, {} for each put of others",
            (answered - before) / puts as u64
        );
        p99
    });
    report("10x overload, against an idle member", idle, overloaded, &mut cluster);
    report("10x overload, against a busy member", busy, overloaded, &mut cluster);
}

/// One connection sends frames of one type as fast as it can. The member must close it or give it
/// only a fair share: a connection that is always readable must not starve the other sockets on its
/// thread.
#[test]
fn frame_floods_affect_only_their_own_connection() {
    const PATH: &str = "/etcdserverpb.KV/Put";
    const CONTINUATION: u8 = 9;
    const CANCEL: [u8; 4] = [0, 0, 0, 8];
    /// Builds the frames to repeat, given an unused stream ID.
    type Frames = fn(u32) -> Vec<Frame>;
    let floods: [(&str, Frames); 6] = [
        ("resets", |id| vec![Frame::call(id, PATH), Frame::new(RST_STREAM, id, &CANCEL)]),
        ("settings", |_| vec![Frame::new(SETTINGS, 0, &[])]),
        ("pings", |_| vec![Frame::new(PING, 0, &[0; 8])]),
        ("empty frames", |id| match id {
            1 => vec![Frame::call(1, PATH)],
            _ => vec![Frame::new(DATA, 1, &[])],
        }),
        ("headers", |id| match id {
            1 => vec![Frame { flags: 0, ..Frame::call(1, PATH) }],
            _ => vec![Frame::new(CONTINUATION, 1, &[0x90; 100])],
        }),
        ("window updates", |_| vec![Frame::new(WINDOW_UPDATE, 0, &[0, 0, 0, 1])]),
    ];
    let (mut cluster, url) = alone("frames", &[]);
    // Connections are assigned to threads round-robin, so on two cores one of two new connections
    // shares a thread with the flood.
    let slowest = || {
        let [first, second] = [(); 2].map(|()| load::runtime().block_on(put_p99(&url)));
        first.max(second)
    };
    for (name, frames) in floods {
        let all = (1..100_000).step_by(2).flat_map(frames);
        let bytes: Vec<u8> = all.flat_map(|frame| frame.bytes()).collect();
        let baseline = slowest();
        let socket = RawConnection::open(&url).stream;
        let began = Instant::now();
        let busy = std::thread::scope(|scope| {
            scope.spawn(
                || while began.elapsed() < PATIENCE && (&socket).write_all(&bytes).is_ok() {},
            );
            let busy = slowest();
            socket.shutdown(Shutdown::Both).ok();
            busy
        });
        report(&format!("a flood of {name}"), baseline, busy, &mut cluster);
    }
}

/// Password hashing is CPU-bound. Clients that already have a token must not wait for it.
#[test]
fn concurrent_logins_do_not_slow_other_clients() {
    let count = size(500, 10_000);
    let (mut cluster, url) = alone("logins", &[("bcrypt-cost", "8")]);
    load::runtime().block_on(async {
        let mut script = Script::new(&url);
        for line in ["- user-add root secret", "- grant-role root root", "- enable"] {
            assert!(script.run(line).await.contains("header"), "{line}");
        }
        script.run("- login root secret").await;
        let times = async |script: &mut Script| {
            let mut times = Vec::new();
            for _ in 0..PUTS {
                let began = Instant::now();
                let said = script.run("root put k v").await;
                assert!(said.contains("header"), "{said}");
                times.push(began.elapsed());
            }
            times.sort();
            times[PUTS * 99 / 100]
        };
        let baseline = times(&mut script).await;
        let began = Instant::now();
        // Run the logins on their own thread, so that they do not delay the measuring client.
        let logins = std::thread::spawn(move || load::runtime().block_on(log_in(&url, count)));
        let busy = times(&mut script).await;
        let [right, wrong, refused] = logins.join().expect("the clients do not panic");
        println!("{right} right, {wrong} wrong, {refused} refused in {:?}", began.elapsed());
        report(&format!("{count} logins"), baseline, busy, &mut cluster);
        assert!(right > 0, "no login succeeded");
    });
}

/// Starts `count` concurrent logins. Every second one uses a unique wrong password, so its result
/// cannot be cached. Returns the counts of successes, wrong passwords and other errors.
async fn log_in(url: &str, count: usize) -> [usize; 3] {
    let mut logins = JoinSet::new();
    for number in 0..count {
        let url = url.to_owned();
        let password = if number % 2 == 0 { "secret".to_owned() } else { format!("{number}") };
        logins
            .spawn(async move { Script::new(&url).run(&format!("- login root {password}")).await });
    }
    let mut outcomes = [0; 3];
    for said in logins.join_all().await {
        let position = match said {
            said if said.contains("header") => 0,
            said if said.contains("invalid user ID or password") => 1,
            _ => 2,
        };
        outcomes[position] += 1;
    }
    outcomes
}
