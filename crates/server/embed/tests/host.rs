//! Embedded servers leak nothing and change no process-wide state. The test has its own process.
//!
//! `QUOIN_EMBED_STARTS=1000` runs more starts, and `--nocapture` prints the startup times.
#![cfg(target_os = "linux")]
#![expect(clippy::print_stdout, reason = "the measurements are for a person to read")]

use std::alloc::System;
use std::fs;
use std::net::TcpListener;
use std::pin::pin;
use std::time::{Duration, Instant};

use quoin_client::Client;
use quoin_embed::Builder;
use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};

/// This would not compile if the server had a global allocator of its own.
#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// Room for lazily initialized tables. One leaked server takes far more.
const HEAP_SLACK_BYTES: usize = 16 << 10;

fn entries(dir: &str) -> usize {
    fs::read_dir(dir).expect("/proc is mounted").count()
}

fn status(fields: &[&str]) -> Vec<String> {
    let status = fs::read_to_string("/proc/self/status").expect("/proc is mounted");
    let is_wanted = |line: &&str| fields.iter().any(|field| line.starts_with(field));
    status.lines().filter(is_wanted).map(str::to_owned).collect()
}

/// Returns the signal handlers, the umask and the resource limits.
fn global_state() -> (Vec<String>, String) {
    let limits = fs::read_to_string("/proc/self/limits").expect("/proc is mounted");
    (status(&["SigCgt", "SigIgn", "Umask"]), limits)
}

/// Returns the heap size once only `threads` threads remain. A finished thread needs a moment to
/// exit.
fn heap_bytes(threads: usize) -> usize {
    for _ in 0..10_000 {
        if entries("/proc/self/task") == threads {
            break;
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    assert_eq!(entries("/proc/self/task"), threads);
    let stats = ALLOCATOR.stats();
    stats.bytes_allocated - stats.bytes_deallocated
}

/// Starts a server, uses it, and stops it. Returns the time until it was ready.
fn cycle(builder: &Builder, stays_connected: bool) -> Duration {
    let started = Instant::now();
    let server = builder.clone().start().expect("the server starts");
    let took = started.elapsed();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("descriptors are available");
    let used = runtime.block_on(async {
        let client = Client::connect_to([server.endpoint()])?;
        let session = client.session(Duration::from_secs(60)).await?;
        let mut changes = client.kv().watch_prefix("key").await?;
        client.kv().put_with_lease("key", "value", session.lease()).await?;
        assert!(changes.try_next().await?.is_some());
        Ok::<_, quoin_client::Error>((session, changes))
    });
    let used = used.expect("the requests succeed");
    let connected = stays_connected.then_some((used, runtime));
    server.stop().expect("the server stops");
    drop(connected);
    took
}

/// Stops a member while a write and a read wait for the quorum that it has lost.
fn stop_with_requests_in_flight() {
    let sockets = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").expect("a port is free"));
    let urls = sockets.map(|it| format!("http://{}", it.local_addr().expect("it is bound")));
    let [server, other] = [0, 1].map(|number| {
        let builder = Builder::in_memory().set("name", format!("m{number}"));
        let builder = builder.set("initial-cluster", format!("m0={},m1={}", urls[0], urls[1]));
        builder.set("listen-peer-urls", &urls[number]).spawn().expect("the server starts")
    });
    server.wait_until_ready(Duration::from_secs(60)).expect("the members form a cluster");
    drop(other);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("descriptors are available").block_on(async {
        let kv = Client::connect_to([server.endpoint()]).expect("the endpoint is valid").kv();
        let mut requests = pin!(async { tokio::join!(kv.put("key", "value"), kv.get("key")) });
        let waited = tokio::time::timeout(Duration::from_millis(200), &mut requests).await;
        assert!(waited.is_err(), "the requests must wait for a quorum: {waited:?}");
        server.stop().expect("the server stops");
    });
}

#[test]
fn starts_and_stops_leave_the_process_unchanged() {
    let starts = std::env::var("QUOIN_EMBED_STARTS").map_or(40, |text| text.parse().unwrap());
    let (state, threads) = (global_state(), entries("/proc/self/task"));
    let dir = tempfile::tempdir().unwrap();
    let builders = [
        ("in memory", Builder::in_memory(), starts, true),
        ("temporary", Builder::temporary(), starts, true),
        ("data directory", Builder::with_data_dir(dir.path()), starts / 10, false),
    ];
    for (name, builder, starts, stays_connected) in builders {
        let mut times = Vec::with_capacity(starts);
        let first = cycle(&builder, stays_connected);
        let (heap, descriptors) = (heap_bytes(threads), entries("/proc/self/fd"));
        let resident = status(&["RssAnon"]);
        times.extend((0..starts).map(|_| cycle(&builder, stays_connected)));
        let grown = heap_bytes(threads).saturating_sub(heap);
        assert!(grown < HEAP_SLACK_BYTES, "{name}: the heap grew by {grown} bytes");
        assert_eq!(entries("/proc/self/fd"), descriptors, "{name}");
        times.sort();
        let [median, p99] = [50, 99].map(|percent| times[starts * percent / 100]);
        println!("{name}: first {first:?}, median {median:?}, p99 {p99:?}, heap +{grown} bytes");
        println!("{name}: {resident:?} before, {:?} after", status(&["RssAnon"]));
    }
    stop_with_requests_in_flight();
    let (heap, descriptors) = (heap_bytes(threads), entries("/proc/self/fd"));
    stop_with_requests_in_flight();
    assert!(heap_bytes(threads) < heap + HEAP_SLACK_BYTES);
    assert_eq!(entries("/proc/self/fd"), descriptors);
    assert_eq!(global_state(), state);
    assert!(rustls::crypto::CryptoProvider::get_default().is_none());
}
