//! Tests `etcdctl du`, `top --watched` and the `Inspect` service behind them, and times `ls`,
//! `tree` and `du` on many keys.
//!
//! `QUOIN_KEYS=10000000` runs `times_on_many_keys` at full size. `QUOIN_SCATTERED=1` writes the
//! keys out of order, which is the worst case for `du`.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use quoin_api::quoinpb::UsageRequest;
use quoin_api::quoinpb::inspect_client::InspectClient;
use quoin_tests::blocking::put_all;
use quoin_tests::cluster::Cluster;
use quoin_tests::ctl::{COMMAND_TIMEOUT, Etcdctl};
use quoin_tests::load::runtime;
use quoin_tests::programs::{reference_etcd, subject_etcd, subject_etcdctl};
use quoin_tests::rpc;
use quoin_tests::server::{Launch, Server};
use quoin_tests::wait;

/// Puts per transaction. `WRITERS` transactions are in flight at a time.
const BATCH: u64 = 128;
const WRITERS: u64 = 16;
/// Number of output lines that fill the first screen of a terminal.
const SCREEN_LINES: usize = 24;

/// Writes `key(n)` for every `n` below `count`, with values of 0 to 31 bytes.
fn fill(cluster: &Cluster, count: u64, key: impl Fn(u64) -> String + Copy + Send + 'static) {
    let pair = move |number| (key(number), vec![b'v'; number as usize % 32]);
    runtime().block_on(async {
        let mut writers = tokio::task::JoinSet::new();
        for writer in 0..WRITERS {
            let mut kv = rpc::kv(rpc::channel(&cluster.endpoints()[0], COMMAND_TIMEOUT));
            writers.spawn(async move {
                for first in (writer * BATCH..count).step_by((WRITERS * BATCH) as usize) {
                    let txn = put_all((first..count.min(first + BATCH)).map(pair));
                    kv.txn(txn).await.expect("the transaction succeeds");
                }
            });
        }
        writers.join_all().await;
    });
}

/// Splits `du` output into columns, and drops the history column.
fn without_history(output: &str) -> Vec<Vec<&str>> {
    let lines = output.lines().map(|line| line.split('\t').collect::<Vec<_>>());
    lines.map(|columns| vec![columns[0], columns[2], columns[3]]).collect()
}

#[test]
fn server_side_du_matches_a_scan_of_etcd() {
    let clusters = [subject_etcd(), reference_etcd()].map(|program| {
        let cluster = Cluster::start(&program, 1, "du");
        fill(&cluster, 5000, |number| format!("/d/{}/{number}", number % 2500));
        for key in ["/", "/d", "/d/", "/d//x", "/d/7", "e::f:::g", "e::h"] {
            cluster.ctl_all().ok(&["put", key, &"v".repeat(200)]);
        }
        cluster
    });
    let [ours, theirs] = clusters.each_ref().map(Cluster::ctl_all);
    // RPCs alternate between quoin and etcd, as in a cluster that is migrating from etcd.
    let mixed =
        Etcdctl::new(&subject_etcdctl(), &clusters.each_ref().map(Cluster::endpoints).concat());
    for line in ["du", "du /d", "du --depth=2", "du --depth=9 /", "du --separator=::", "du /no"] {
        let args: Vec<&str> = line.split(' ').collect();
        let (counted, scanned) = (ours.ok(&args), theirs.run(&args));
        assert!(!counted.contains("\t-\t") && scanned.stdout.contains("\t-\t"), "{line}");
        assert_eq!(scanned.stderr, "", "{line}");
        assert_eq!(without_history(&counted), without_history(&scanned.stdout), "{line}");
        assert_eq!(without_history(&counted), without_history(&mixed.ok(&args)), "{line}");
    }
}

#[test]
fn history_is_counted_until_it_is_compacted() {
    let cluster = Cluster::start(&subject_etcd(), 1, "du-history");
    let ctl = cluster.ctl_all();
    ctl.ok(&["put", "a/k", "12345"]);
    ctl.ok(&["del", "a/k"]);
    ctl.ok(&["put", "b/k", "1"]);
    // The put's record takes 18 bytes, and the tombstone's 5.
    assert_eq!(ctl.ok(&["du"]), "0\t23\t0\ta/\n4\t0\t1\tb/\n4\t23\t1\t\n");
    assert_eq!(ctl.ok(&["du", "--rev=2"]), "8\t-\t1\ta/\n8\t-\t1\t\n");
    ctl.ok(&["compaction", "4"]);
    assert_eq!(ctl.ok(&["du"]), "4\t0\t1\tb/\n4\t0\t1\t\n");
}

#[test]
fn users_see_only_what_they_may_read() {
    let cluster = Cluster::start(&subject_etcd(), 1, "du-auth");
    let run = |line: &str| cluster.ctl_all().line(line);
    for line in ["put a/k 1", "put b/k 1", "put c/k 1"] {
        assert_eq!(run(line).code, 0);
    }
    runtime().block_on(async {
        let mut inspect =
            InspectClient::new(rpc::channel(&cluster.endpoints()[0], COMMAND_TIMEOUT));
        let request = UsageRequest { prefix: "b/".into(), ..UsageRequest::default() };
        let refused = inspect.usage(request.clone()).await.expect_err("there is no separator");
        assert_eq!(refused.code(), tonic::Code::InvalidArgument);
        for (start, entries) in [("a", 1), ("c", 0)] {
            let (separator, start) = ("/".into(), start.into());
            let page = inspect.usage(UsageRequest { separator, start, ..request.clone() }).await;
            assert_eq!(page.expect("a page").into_inner().entries.len(), entries);
        }
    });
    for line in [
        "user add root:secret",
        "user add app:secret",
        "role add app",
        "role grant-permission app --prefix read b/",
        "role grant-permission app --prefix write c/",
        "user grant-role app app",
        "auth enable",
        "--user=root:secret top --watched",
    ] {
        assert_eq!(run(line).code, 0, "{line}");
    }
    assert_eq!(run("--user=app:secret du b").stdout, "4\t0\t1\tb/k\n4\t0\t1\tb/\n");
    for line in ["du", "du a", "du c", "top --watched b"] {
        let denied = run(&format!("--user=app:secret {line}"));
        assert_eq!(denied.stderr, "Error: etcdserver: permission denied\n", "{line}");
        assert_eq!(run(line).stderr, "Error: etcdserver: user name is empty\n", "{line}");
    }
}

#[test]
fn watchers_are_summed_across_endpoints() {
    let cluster = Cluster::start(&subject_etcd(), 2, "watched");
    let urls = cluster.endpoints();
    let watches =
        [(0, "p/ --prefix"), (0, "p/ --prefix"), (1, "p/ --prefix"), (1, "a c"), (0, "k")];
    let _watching = watches.map(|(member, range)| {
        let launch = Launch::new(&subject_etcdctl(), cluster.dir(), "watch");
        let launch = launch.args(&["--endpoints", &urls[member], "watch"]);
        Server::spawn(&launch.args(&range.split(' ').collect::<Vec<_>>()))
    });
    let ctl = cluster.ctl_all();
    wait::until_value(
        "all watchers are shown",
        || ctl.ok(&["top", "--watched"]),
        |shown| shown == "3\tp/ --prefix\n1\ta c\n1\tk\n",
    );
    assert_eq!(ctl.ok(&["top", "--watched", "p"]), "3\tp/ --prefix\n");
}

/// Runs a command until it has printed `lines_max` lines or exits. Returns the last line and the
/// elapsed time.
fn timed(cluster: &Cluster, line: &str, lines_max: usize) -> (String, Duration) {
    let began = Instant::now();
    let mut command = Command::new(subject_etcdctl());
    command.args(["--endpoints", &cluster.endpoints()[0]]).args(line.split(' '));
    let mut child = command.stdout(Stdio::piped()).spawn().expect("the tool starts");
    let lines = BufReader::new(child.stdout.take().expect("a pipe")).lines();
    let last = lines.take(lines_max).last().expect("a line").expect("text");
    let took = began.elapsed();
    // The closed pipe makes the child exit.
    child.wait().expect("the child can be awaited");
    (last, took)
}

#[test]
fn times_on_many_keys() {
    let keys: u64 = std::env::var("QUOIN_KEYS").map_or(20_000, |keys| keys.parse().unwrap());
    // A prime, so that multiplying by it permutes the numbers.
    let step = if std::env::var_os("QUOIN_SCATTERED").is_some() { 2_654_435_761 } else { 1 };
    let cluster = Cluster::start(&subject_etcd(), 1, "many-keys");
    let began = Instant::now();
    fill(&cluster, keys, move |number| {
        let number = number * step % keys;
        format!("/r/{:03}/{:05}/{number:08}", number * 1000 / keys, number * 10_000 / keys)
    });
    println!("{keys} keys in 1,000 directories written in {:.1?}", began.elapsed());
    // Only a measurement needs a median.
    let samples = if std::env::var_os("QUOIN_KEYS").is_some() { 3 } else { 1 };
    let report = |what: &str, line: &str, lines_max| {
        let mut runs = Vec::from_iter((0..samples).map(|_| timed(&cluster, line, lines_max)));
        runs.sort_by_key(|(_, took)| *took);
        let (last, median) = runs.swap_remove(samples / 2);
        println!("{line:<20} {what:<13} {median:>8.1?}");
        last
    };
    for line in ["ls /r", "tree /r", "tree --depth=2 /r", "find /r/*/*7", "du /r"] {
        report("first screen", line, SCREEN_LINES);
    }
    assert_eq!(report("all", "ls /r", usize::MAX), "/r/999/");
    for line in ["du /r", "du /"] {
        let total = report("all", line, usize::MAX);
        assert!(total.contains(&format!("\t0\t{keys}\t")), "{total}");
    }
}
