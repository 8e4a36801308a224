//! Tests a member under many clients and under overload: the effect on other clients, and which
//! operator actions still work.
//!
//! The tests assert counts and the order of events, and only print latencies. The default sizes
//! suit two cores. `SLOW_TESTS=1` uses the full sizes that a member must support.

use std::io::{Read as _, Write as _};
use std::net::Shutdown;
use std::time::{Duration, Instant};

use prost::Message as _;
use quoin_api::etcdserverpb::watch_request::RequestUnion;
use quoin_api::etcdserverpb::*;
use quoin_tests::blocking::{operation, put_request, txn_of};
use quoin_tests::cluster::Cluster;
use quoin_tests::flood::Flood;
use quoin_tests::frames::{
    DATA, Frame, PING, RST_STREAM, RawConnection, SETTINGS, WINDOW_UPDATE, framed,
};
use quoin_tests::hung_disk::HungDisk;
use quoin_tests::metrics::page;
use quoin_tests::rpc;
use quoin_tests::users::Script;
use quoin_tests::watch::{WatchStream, watch_request};
use quoin_tests::{load, programs, wait};
use tokio::task::JoinSet;

const PUT: &str = "/etcdserverpb.KV/Put";
/// Client-side timeout for each RPC.
const PATIENCE: Duration = Duration::from_secs(60);

/// The number of transactions that one connection queues ahead of another's put.
const BACKLOG: usize = 96;

/// Picks the CI size, or the full size with `SLOW_TESTS=1`.
fn size(usual: usize, whole: usize) -> usize {
    if programs::slow_tests() { whole } else { usual }
}

/// Returns the number of puts that the unrelated client sends per measurement.
fn puts() -> usize {
    size(50, 300)
}

fn alone(label: &str, settings: &[(&'static str, &str)]) -> (Cluster, String) {
    Cluster::alone(&programs::subject_etcd(), label, settings)
}

/// Sends sequential puts on a new connection, which must all succeed. Returns their p99 latency.
async fn put_p99(url: &str) -> Duration {
    put_p99_of(url, puts()).await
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

/// Returns a number from the member's `/proc/PID/status`. Sizes are in KiB.
fn process_status(cluster: &mut Cluster, field: &str) -> usize {
    cluster.server(0).status_field(field) as usize
}

/// Prints the unrelated client's latency before and during a load.
fn report(what: &str, baseline: Duration, busy: Duration) {
    let ratio = busy.div_duration_f64(baseline);
    println!("{what}: p99 of others' puts {baseline:?} before, {busy:?} then ({ratio:.1}x)");
}

/// Waits until a metric is at least `least`.
fn wait_for_metric(url: &str, name: &str, least: usize) {
    let read = || page(url).value(name, &[]);
    wait::until_value(&format!("{name} reaches {least}"), read, |value| *value >= least as f64);
}

#[test]
fn idle_connections_take_no_threads_and_little_memory() {
    const CONNECTION_KIB_MAX: usize = 32;
    let count = size(1_000, 10_000);
    let (mut cluster, url) = alone("idle", &[]);
    let baseline = load::runtime().block_on(put_p99(&url));
    let before_kib = process_status(&mut cluster, "RssAnon:");
    let threads_before = process_status(&mut cluster, "Threads:");

    let connections: Vec<RawConnection> = (0..count).map(|_| RawConnection::open(&url)).collect();
    wait_for_metric(&url, "quoin_client_connections", count);
    let busy = load::runtime().block_on(put_p99(&url));
    report(&format!("{count} idle connections"), baseline, busy);

    let grown_kib = process_status(&mut cluster, "RssAnon:").saturating_sub(before_kib);
    assert!(grown_kib < count * CONNECTION_KIB_MAX, "{grown_kib} KiB for {count} connections");
    let threads = process_status(&mut cluster, "Threads:");
    assert!(
        threads < threads_before + count / 100,
        "{threads} threads, and {threads_before} before"
    );
    assert!(page(&url).value("quoin_client_connections", &[]) >= count as f64);
    drop(connections);
}

/// The task of an HTTP/1 connection is as large as its largest request handler.
#[test]
fn idle_http1_connections_take_little_memory() {
    const CONNECTIONS: usize = 1_000;
    const CONNECTION_KIB_MAX: usize = 12;
    let (mut cluster, url) = alone("idle-http1", &[]);
    let open = || {
        let mut stream = RawConnection::silent(&url).stream;
        stream.write_all(b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n").expect("it is open");
        stream.read_exact(&mut [0]).expect("a response");
        stream
    };
    let _first = open();
    let before_kib = process_status(&mut cluster, "RssAnon:");

    let _connections: Vec<_> = (0..CONNECTIONS).map(|_| open()).collect();

    let grown_kib = process_status(&mut cluster, "RssAnon:").saturating_sub(before_kib);
    assert!(grown_kib < CONNECTIONS * CONNECTION_KIB_MAX, "{grown_kib} KiB");
}

/// Each watcher has its own key, except one in a hundred, which watch the key that the measuring
/// client writes.
#[test]
fn put_notifies_only_its_own_among_many_watchers() {
    const STREAMS: usize = 100;
    let count = size(10_000, 100_000);
    let (_cluster, url) = alone("watchers", &[]);
    load::runtime().block_on(async {
        let baseline = put_p99(&url).await;
        let key = |number: usize| match number % 100 {
            0 => watch_request("other"),
            _ => watch_request(number.to_string()),
        };
        let mut streams = Vec::new();
        for first in 0..STREAMS {
            let mut stream =
                WatchStream::open(rpc::streams(&url), key(first)).await.expect("a stream");
            for number in (first..count).step_by(STREAMS) {
                if number != first {
                    stream.create(key(number)).await;
                }
                stream.receive().await;
            }
            streams.push(stream);
        }
        let watchers = page(&url).value("etcd_debugging_mvcc_watcher_total", &[]);
        let busy = put_p99(&url).await;
        report(&format!("{watchers} watchers"), baseline, busy);
        assert!(watchers >= count as f64, "{watchers} watchers");

        // The first stream has all watchers of the written key.
        let expected = puts() * count / 100;
        let mut events = 0;
        while events < expected {
            events += streams[0].receive().await.events.len();
        }
        assert_eq!(events, expected);

        // On every other stream, the first event is that of a later put.
        let mut kv = rpc::kv(rpc::channel(&url, PATIENCE));
        for (first, stream) in streams.iter_mut().enumerate().skip(1) {
            kv.put(put_request(key(first).key, "")).await.expect("a put");
            let events = stream.receive().await.events;
            let keys: Vec<_> = events.into_iter().flat_map(|it| it.kv).map(|kv| kv.key).collect();
            assert_eq!(keys, [key(first).key]);
        }
    });
}

/// Each reader watches a heavily written key and never reads its events.
#[test]
fn stalled_watchers_block_no_put_and_hold_little_memory() {
    const EVENTS: usize = 1_000;
    const VALUE_BYTES: usize = 10_000;
    let count = size(200, 2_000);
    let (mut cluster, url) = alone("stalled", &[]);
    let baseline = load::runtime().block_on(put_p99(&url));
    let request_union = Some(RequestUnion::CreateRequest(watch_request("big")));
    let message = framed(&WatchRequest { request_union }.encode_to_vec());
    let open = |_| {
        let mut connection = RawConnection::open(&url);
        connection.send(&Frame::call(1, "/etcdserverpb.Watch/Watch")).expect("the frame is sent");
        connection.send(&Frame::new(DATA, 1, &message)).expect("the frame is sent");
        connection
    };
    let connections: Vec<RawConnection> = (0..count).map(open).collect();
    wait_for_metric(&url, "etcd_debugging_mvcc_watcher_total", count);
    let before_kib = process_status(&mut cluster, "RssAnon:");

    let busy = load::runtime().block_on(async {
        let mut kv = rpc::kv(rpc::channel(&url, PATIENCE));
        for _ in 0..EVENTS {
            kv.put(put_request("big", [7; VALUE_BYTES])).await.expect("a put of the watched key");
        }
        put_p99(&url).await
    });
    report(&format!("{count} stalled readers"), baseline, busy);

    let grown_kib = process_status(&mut cluster, "RssAnon:").saturating_sub(before_kib);
    let unread_kib = count * EVENTS * VALUE_BYTES / 1024;
    assert!(grown_kib < unread_kib / 8, "{grown_kib} KiB for {unread_kib} KiB of unread events");
    drop(connections);
}

/// With far more puts in flight than the member can process, leases stay alive, health probes
/// succeed, and an operator can still compact, disarm alarms and revoke leases.
#[test]
fn overloaded_member_serves_urgent_requests() {
    const TTL_S: i64 = 10;
    const KEPT: i64 = 7;
    const EXPIRING: i64 = 8;
    const REVOKED: i64 = 9;
    let in_flight = u32::try_from(size(4_000, 12_000)).expect("few");
    let (_cluster, url) = alone("overload", &[]);
    let put = PutRequest { key: "flood".into(), value: "v".into(), ..PutRequest::default() };
    load::runtime().block_on(async {
        let mut lease = rpc::lease(rpc::channel(&url, PATIENCE));
        for (id, ttl) in [(KEPT, TTL_S), (EXPIRING, TTL_S), (REVOKED, 600)] {
            lease.lease_grant(LeaseGrantRequest { ttl, id }).await.expect("a lease");
        }
        let flood = Flood::start(&url, 8, in_flight, PUT, &put.encode_to_vec());

        // The kept lease was granted first, so only its renewals let it outlive the other.
        let mut most_queued = 0.0_f64;
        wait::until_ok_async("the lease without renewals expires", async || {
            let expiring = LeaseTimeToLiveRequest { id: EXPIRING, keys: false };
            let left_s =
                lease.lease_time_to_live(expiring).await.expect("a response").into_inner().ttl;

            let renewal = tokio_stream::iter([LeaseKeepAliveRequest { id: KEPT }]);
            let mut renewals =
                lease.lease_keep_alive(renewal).await.expect("a stream").into_inner();
            let renewed = renewals.message().await.expect("a renewal").expect("a response");
            assert_eq!(renewed.ttl, TTL_S, "the renewed lease expired");

            let (code, text) = rpc::http_get(&url, "/health");
            assert_eq!(code, 200, "{text}");
            most_queued = most_queued.max(page(&url).value("quoin_writes_queued", &[]));

            let leases = lease
                .lease_leases(LeaseLeasesRequest {})
                .await
                .expect("a list")
                .into_inner()
                .leases;
            if leases.iter().any(|it| it.id == EXPIRING) {
                return Err(format!("{left_s} s are left"));
            }
            Ok(())
        })
        .await;
        assert!(most_queued > 0.0, "the flood did not overload the member");

        let mut kv = rpc::kv(rpc::channel(&url, PATIENCE));
        kv.compact(CompactionRequest { revision: 2, physical: false }).await.expect("a compaction");
        let mut upkeep = rpc::maintenance(rpc::channel(&url, PATIENCE));
        let disarm = AlarmRequest { action: 2, member_id: 0, alarm: 1 };
        upkeep.alarm(disarm).await.expect("an alarm can be disarmed");
        lease
            .lease_revoke(LeaseRevokeRequest { id: REVOKED })
            .await
            .expect("a lease can be revoked");

        drop(flood);
        put_p99(&url).await;
    });
}

/// One connection builds a backlog while the disk hangs. Another connection then sends one put,
/// which must be applied before much of that backlog. The revisions show the order.
#[test]
fn put_overtakes_the_backlog_of_another_connection() {
    let overtaken = wait::until_ok("no write expires in the queue", overtaken_writes);
    assert!(overtaken >= BACKLOG / 4, "the put overtook {overtaken} of {BACKLOG} writes");
}

/// Returns how many writes of the backlog were applied after the put. Fails if a write expired in
/// the queue, which happens if the machine stalls for seconds.
fn overtaken_writes() -> Result<usize, String> {
    let (mut cluster, url) = alone("backlog", &[]);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let _context = runtime.enter();
    let put =
        |number| request_op::Request::RequestPut(put_request(format!("backlog/{number}"), ""));
    // A transaction costs as much as its longer branch, so 16 of these fill the admission window.
    let txn =
        TxnRequest { failure: (0..128).map(put).map(operation).collect(), ..txn_of([put(0)]) };

    let wait_for_writes = |count: usize| {
        let read = || {
            let page = page(&url);
            page.value("etcd_server_proposals_pending", &[])
                + page.value("etcd_server_proposals_failed_total", &[])
                + page.value("quoin_writes_shed_total", &[])
        };
        wait::until_value("the writes have arrived", read, |seen| *seen >= count as f64);
    };

    let hung = HungDisk::hang(cluster.server(0).pid());
    let flooder = rpc::kv(rpc::channel(&url, PATIENCE));
    let mut backlog = JoinSet::new();
    for _ in 0..BACKLOG {
        let mut flooder = flooder.clone();
        let txn = txn.clone();
        backlog.spawn(async move { flooder.txn(txn).await });
    }
    wait_for_writes(BACKLOG);

    let mut other = rpc::kv(rpc::channel(&url, PATIENCE));
    let other = runtime.spawn(async move { other.put(put_request("other", "")).await });
    wait_for_writes(BACKLOG + 1);
    drop(hung);

    let response = runtime.block_on(other).expect("the client does not panic");
    let header = response.map_err(|status| status.to_string())?.into_inner().header;
    let revision = header.expect("a header").revision;
    let mut overtaken = 0;
    for response in runtime.block_on(backlog.join_all()) {
        let header = response.map_err(|status| status.to_string())?.into_inner().header;
        overtaken += usize::from(header.expect("a header").revision > revision);
    }
    Ok(overtaken)
}

/// An import outruns a checkpoint, as on a busy host. It must wait for a thread that is not
/// deprioritized, and delay no small write.
#[test]
fn import_waits_for_a_checkpoint_at_normal_priority() {
    let (mut cluster, url) = alone("import", &[("memory-budget-bytes", "0")]);
    let pid = cluster.server(0).pid();
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let _context = runtime.enter();

    let hung = HungDisk::hang_checkpoints(pid);
    let mut importer = rpc::kv(rpc::channel(&url, PATIENCE));
    let import = runtime.spawn(async move {
        for key in 0..62 {
            importer.put(put_request(key.to_string(), vec![0; 1_000_000])).await.expect("a put");
        }
    });
    let delayed_turns = || page(&url).value("quoin_held_turns_total", &[]);
    wait::until_value("the import waits", delayed_turns, |turns| *turns > 0.0);

    assert_eq!(thread_nice(pid, "checkpoint"), thread_nice(pid, "consensus"));
    let mut other = rpc::kv(rpc::channel(&url, PATIENCE));
    runtime.block_on(other.put(put_request("small", ""))).expect("a small put passes");
    assert!(!import.is_finished());

    drop(hung);
    runtime.block_on(import).expect("no put of the import fails");
}

/// Returns the nice value of the thread called `name`.
fn thread_nice(process: rustix::process::Pid, name: &str) -> String {
    let tasks = std::fs::read_dir(format!("/proc/{}/task", process.as_raw_nonzero()));
    let tasks = tasks.expect("the process is running").flatten();
    let mut stats = tasks.filter_map(|task| std::fs::read_to_string(task.path().join("stat")).ok());
    let stat = stats.find(|stat| stat.contains(&format!("({name})"))).expect("the thread exists");
    stat.split(' ').nth(18).expect("the nice field").to_owned()
}

/// Compares 1,024 puts in flight, which saturate a member, with ten times as many.
#[test]
fn flood_of_puts_fails_no_put_of_another_client() {
    const CONNECTIONS: u32 = 4;
    let (_cluster, url) = alone("tenfold", &[]);
    let put = PutRequest { key: "flood".into(), value: "v".into(), ..PutRequest::default() };
    let idle = load::runtime().block_on(put_p99(&url));
    let [busy, overloaded] = [1_024, 10_240].map(|in_flight| {
        let each = in_flight / CONNECTIONS;
        let began = Instant::now();
        let flood = Flood::start(&url, CONNECTIONS, each, PUT, &put.encode_to_vec());
        // Wait until the member has processed the initial burst.
        wait::until("the flood is served", || flood.completed() >= u64::from(in_flight));
        let (before, puts) = (flood.completed(), size(10, 1_000));
        let p99 = load::runtime().block_on(put_p99_of(&url, puts));
        let (answered, queued) = (flood.completed(), page(&url).value("quoin_writes_queued", &[]));
        let rate = answered as f64 / began.elapsed().as_secs_f64();
        println!(
            "{in_flight} in flight: {rate:.0} puts/s, {queued} queued, {} for each put of others",
            (answered - before) / puts as u64
        );
        p99
    });
    report("10x overload, against an idle member", idle, overloaded);
    report("10x overload, against a busy member", busy, overloaded);
}

/// One connection sends frames of one type as fast as it can. The member must close it or give it
/// only a fair share: a connection that is always readable must not starve the other sockets on its
/// thread.
#[test]
fn frame_floods_affect_only_their_own_connection() {
    const CONTINUATION: u8 = 9;
    const CANCEL: [u8; 4] = [0, 0, 0, 8];
    /// Builds the frames to repeat, given an unused stream ID.
    type Frames = fn(u32) -> Vec<Frame>;
    let floods: [(&str, Frames); 6] = [
        ("resets", |id| vec![Frame::call(id, PUT), Frame::new(RST_STREAM, id, &CANCEL)]),
        ("settings", |_| vec![Frame::new(SETTINGS, 0, &[])]),
        ("pings", |_| vec![Frame::new(PING, 0, &[0; 8])]),
        ("empty frames", |id| match id {
            1 => vec![Frame::call(1, PUT)],
            _ => vec![Frame::new(DATA, 1, &[])],
        }),
        ("headers", |id| match id {
            1 => vec![Frame { flags: 0, ..Frame::call(1, PUT) }],
            _ => vec![Frame::new(CONTINUATION, 1, &[0x90; 100])],
        }),
        ("window updates", |_| vec![Frame::new(WINDOW_UPDATE, 0, &[0, 0, 0, 1])]),
    ];
    let (_cluster, url) = alone("frames", &[]);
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
            // The flood lasts until its connection closes, so the puts must be served during it.
            let flood = scope.spawn(|| {
                while began.elapsed() < wait::DEADLINE {
                    if (&socket).write_all(&bytes).is_err() {
                        return true;
                    }
                }
                false
            });
            let busy = slowest();
            socket.shutdown(Shutdown::Both).ok();
            let was_closed = flood.join().expect("the flood does not panic");
            assert!(was_closed, "the puts finished only after the flood of {name}");
            busy
        });
        report(&format!("a flood of {name}"), baseline, busy);
    }
}

/// Password hashing is CPU-bound. Clients that already have a token must not wait for it.
///
/// An unknown user's password is hashed at the configured cost, and the highest cost takes days.
#[test]
fn puts_do_not_wait_for_password_hashing() {
    const LOGINS: usize = 16;
    let (mut cluster, url) = alone("hashing", &[("bcrypt-cost", "4")]);
    let runtime = load::runtime();
    runtime.block_on(enable_auth(&url));
    cluster.kill(0);
    cluster.members[0].settings = vec![("bcrypt-cost", "31".to_owned())];
    cluster.start_all().unwrap_or_else(|text| panic!("{text}"));

    runtime.block_on(async {
        let mut script = Script::new(&url);
        script.run("- login root secret").await;
        let mut logins = JoinSet::new();
        for _ in 0..LOGINS {
            let url = url.clone();
            logins.spawn(async move { Script::new(&url).run("- login nobody secret").await });
        }
        wait::until_ok_async("the logins have arrived", async || {
            let labels = [("grpc_method", "Authenticate")];
            let started: f64 = page(&url).values("grpc_server_started_total", &labels).iter().sum();
            if started > LOGINS as f64 { Ok(()) } else { Err(started) }
        })
        .await;

        for _ in 0..puts() {
            script.run_all(&["root put k v"]).await;
        }
        while let Some(said) = logins.try_join_next() {
            let said = said.expect("the client does not panic");
            assert!(
                !said.contains("invalid user ID"),
                "a hash finished, so the test proves nothing"
            );
        }
    });
}

async fn enable_auth(url: &str) {
    let mut script = Script::new(url);
    script.run_all(&["- user-add root secret", "- grant-role root root", "- enable"]).await;
}

#[test]
fn flood_of_logins_fails_no_put_of_another_client() {
    let count = size(50, 10_000);
    let (_cluster, url) = alone("logins", &[("bcrypt-cost", "8")]);
    load::runtime().block_on(async {
        enable_auth(&url).await;
        let mut script = Script::new(&url);
        script.run("- login root secret").await;
        let times = async |script: &mut Script| {
            let mut times = Vec::new();
            for _ in 0..puts() {
                let began = Instant::now();
                script.run_all(&["root put k v"]).await;
                times.push(began.elapsed());
            }
            times.sort();
            times[puts() * 99 / 100]
        };
        let baseline = times(&mut script).await;
        let began = Instant::now();
        // Run the logins on their own thread, so that they do not delay the measuring client.
        let logins = std::thread::spawn(move || load::runtime().block_on(log_in(&url, count)));
        let busy = times(&mut script).await;
        let [right, wrong, refused] = logins.join().expect("the clients do not panic");
        println!("{right} right, {wrong} wrong, {refused} refused in {:?}", began.elapsed());
        report(&format!("{count} logins"), baseline, busy);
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
