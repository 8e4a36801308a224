//! Tests per-user and per-prefix limits: what they reject, who may change them, and their effect on
//! other tenants.

use std::time::{Duration, Instant};

use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::{Compare, PutRequest, RequestOp, TxnRequest};
use quoin_api::v3lockpb::LockRequest;
use quoin_tests::cluster::Cluster;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::hung_disk::HungDisk;
use quoin_tests::metrics::page;
use quoin_tests::users::Script;
use quoin_tests::{load, programs, rpc, wait};
use tokio::task::JoinSet;

const PATIENCE: Duration = Duration::from_secs(60);
const OK: &str = "header";
const FULL: &str = "database space exceeded";
const TOO_MANY: &str = "too many requests";
const DENIED: &str = "permission denied";

fn start(size: usize) -> (Cluster, Vec<String>, Etcdctl) {
    let settings = [("bcrypt-cost", "4")];
    let cluster = Cluster::start_with(&programs::subject_etcd(), size, "limits", &settings);
    let urls = cluster.endpoints();
    let ctl = Etcdctl::new(&programs::subject_etcdctl(), &urls[..1]);
    (cluster, urls, ctl)
}

/// Runs script lines, and checks that each response contains the paired text.
fn check(url: &str, lines: &[(&str, &str)]) {
    load::runtime().block_on(async {
        let mut script = Script::new(url);
        for (line, expected) in lines {
            let said = script.run(line).await;
            assert!(said.contains(expected), "{line}: {said}");
        }
    });
}

/// Puts 100 new keys concurrently through each member, and returns how many puts succeeded.
fn burst(urls: &[String], prefix: &str) -> usize {
    load::runtime().block_on(async {
        let mut puts = JoinSet::new();
        for url in urls {
            let kv = rpc::kv(rpc::channel(url, PATIENCE));
            for number in 0..100 {
                let (mut kv, key) = (kv.clone(), format!("{prefix}{url}/{number}").into());
                puts.spawn(async move { kv.put(PutRequest { key, ..Default::default() }).await });
            }
        }
        puts.join_all().await.iter().flatten().count()
    })
}

#[test]
fn limits_are_set_listed_and_removed() {
    let (_cluster, _, ctl) = start(1);
    let unused = ctl.line("limit set prefix /a/ --bytes=1KiB --keys=5");
    assert!(unused.success().stderr.contains("no key starts with \"/a/\""), "{unused:?}");
    ctl.ok(&["user", "add", "bob", "--no-password"]);
    let set = ctl.line("limit set user bob --rate=7 --bandwidth=2MB");
    assert!(set.success().stderr.contains("while authentication is disabled"), "{set:?}");
    ctl.ok(&["user", "delete", "bob"]);
    let warnings = ctl.line("limit list").stderr;
    assert!(warnings.contains("no user \"bob\"") && warnings.contains("disabled"), "{warnings}");
    let listed = "prefix /a/\tbytes=1024 keys=5\nuser bob\trate=7 bandwidth=2000000\n";
    assert_eq!(ctl.ok(&["limit", "list"]), listed);
    ctl.ok(&["limit", "remove", "user", "bob"]);
    let json = r#"[{"kind":"prefix","prefix":"L2Ev","limit":{"bytes":1024,"keys":5}}]"#;
    assert!(ctl.ok(&["limit", "list", "-w", "json"]).contains(json));
    for (line, complaint) in [
        ("limit remove user bob", "user bob has no limit"),
        ("limit set user bob", "needs --bytes"),
        ("limit set user bob --rate=0", "--rate needs an amount of at least 1"),
        ("limit set user bbo --rate=1", "there is no user \"bbo\""),
        ("limit set prefix /a/* --rate=1", "`*` is not a wildcard"),
        ("limit set bob --rate=1", "needs `user <name>`"),
        (r#"put __quoin/limits/user/bob {"rat":1}"#, "invalid limit: unknown field `rat`"),
        (
            "put __quoin/limits/user/bob {} --lease=1",
            "invalid limit: a limit cannot be attached to a lease",
        ),
    ] {
        let outcome = ctl.line(line);
        assert!(outcome.code != 0 && outcome.stderr.contains(complaint), "{line}: {outcome:?}");
    }

    // An odd prefix is accepted once a key has it.
    ctl.ok(&["put", "/a/ b", "v"]);
    ctl.ok(&["limit", "set", "prefix", "/a/ ", "--keys=5"]);
    ctl.ok(&["limit", "remove", "prefix", "/a/ "]);
}

#[test]
fn size_limit_is_exact_on_one_member_and_survives_a_kill() {
    let (mut cluster, urls, ctl) = start(1);
    ctl.ok(&["limit", "set", "prefix", "a/", "--bytes=10"]);
    ctl.ok(&["limit", "set", "prefix", "b/", "--keys=30"]);
    assert_eq!(burst(&urls, "b/"), 30);
    let refused = [("reason", "size"), ("subject", "prefix b/")];
    assert_eq!(page(&urls[0]).value("quoin_limit_refused_total", &refused), 70.0);
    check(
        &urls[0],
        &[("- put a/1 12345678", FULL), ("- put a/1 123", OK), ("- put a/1 1234567", OK)],
    );
    cluster.kill(0);
    cluster.start_all().expect("the member restarts");
    let lines = [
        ("- put a/1 12345678", FULL),
        ("- put a/1 7654321", OK),
        ("- txn a/1 - a/2", FULL),
        ("- put other 12345678", OK),
        ("- delete a/1", OK),
        ("- put a/2 1234567", OK),
        ("- alarms", "alarms: []"),
    ];
    check(&urls[0], &lines);
}

#[test]
fn all_members_enforce_a_limit_within_its_bound() {
    let (mut cluster, urls, ctl) = start(3);
    ctl.ok(&["limit", "set", "prefix", "a/", "--keys=20"]);
    for position in 0..3 {
        cluster.wait_log(position, "loaded limits");
    }
    let stored = burst(&urls, "a/");
    assert!((20..=60).contains(&stored), "{stored}");
    for url in &urls {
        let used = || page(url).value("quoin_limit_used", &[("resource", "keys")]);
        wait::until_value(&format!("{url} sees the keys"), used, |used| *used >= 20.0);
    }
    assert_eq!(burst(&urls, "a/more/"), 0);
}

/// With a bandwidth limit of one byte per second, the first request overdraws the bucket for
/// minutes.
#[test]
fn tenants_cannot_lift_their_limits_or_consume_those_of_others() {
    let (_cluster, urls, _) = start(1);
    let setup = [
        "- user-add root x",
        "- grant-role root root",
        "- user-add ann x",
        "- role-add a",
        "- allow a READWRITE a/ a0",
        "- grant-role ann a",
        "- user-add bob x",
        "- role-add all",
        "- allow all READWRITE ! *",
        "- grant-role bob all",
        "- enable",
        "- login root x",
        "- login ann x",
        "- login bob x",
        "bob delete ! *",
        &format!("bob put b/1 {}", "v".repeat(1000)),
        r#"root put __quoin/limits/user/ann {"keys":1}"#,
        r#"root put __quoin/limits/prefix/b/ {"bandwidth":1}"#,
    ];
    let long_put = format!("ann put a/1 {}", "v".repeat(1000));
    let lines = [
        ("ann put a/1 v", OK),
        ("ann put a/2 v", FULL),
        ("bob put a/2 v", OK),
        ("bob put __quoin/limits/user/ann {}", DENIED),
        ("bob txn a - __quoin/limits/user/ann", DENIED),
        ("bob delete __quoin/limits/user/ann", DENIED),
        ("bob delete ! *", DENIED),
        ("ann put b/1 1234567890", DENIED),
        ("bob get b/1", OK),
        ("bob get b/1", TOO_MANY),
        ("bob get ! *", OK),
        ("ann lease 7", OK),
        (r#"root put __quoin/limits/user/ann {"bandwidth":1}"#, OK),
        (&long_put, OK),
        ("ann lease 8", TOO_MANY),
        ("ann renew 7", OK),
        ("ann revoke 7", OK),
        ("ann revoke 7", TOO_MANY),
        ("bob lease 9", OK),
        ("bob put c v lease=9", OK),
        ("ann revoke 9", TOO_MANY),
        ("ann leases", TOO_MANY),
        ("ann put forbidden v", TOO_MANY),
        (r#"root put __quoin/limits/prefix/ {"bandwidth":1}"#, OK),
        ("root get a/1", OK),
        ("root get a/1", TOO_MANY),
        ("root delete __quoin/limits/prefix/", OK),
        ("root get a/1", OK),
    ];
    check(&urls[0], &[&setup.map(|line| (line, OK))[..], &lines].concat());
    assert_nothing_forbidden_reaches_the_log(&urls);
}

/// Checks that unauthorized writes are rejected before they are proposed. Outside the limited
/// prefixes, no limit would stop them from filling the Raft log.
fn assert_nothing_forbidden_reaches_the_log(urls: &[String]) {
    let entries = || page(&urls[0]).value("etcd_server_proposals_committed_total", &[]);
    let before = entries();
    assert_eq!(burst(urls, "other/"), 0);
    // The same applies to nested transactions that write nothing.
    let nested = RequestOp { request: Some(Request::RequestTxn(TxnRequest::default())) };
    let compare = vec![Compare { key: "other/".into(), ..Compare::default() }];
    let txn = TxnRequest { compare, success: vec![nested], failure: Vec::new() };
    // It also applies to transactions without any key, and to auth changes.
    let keyless = TxnRequest { compare: Vec::new(), ..txn.clone() };
    load::runtime().block_on(async {
        let mut kv = rpc::kv(rpc::channel(&urls[0], PATIENCE));
        for _ in 0..20 {
            kv.txn(txn.clone()).await.expect_err("the request has no user");
            kv.txn(keyless.clone()).await.expect_err("the request has no user");
        }
    });
    let mut changes = vec![("- login bob x", OK)];
    changes.extend([("- role-add r", "user name is empty"), ("bob role-add r", DENIED)].repeat(20));
    check(&urls[0], &changes);
    assert!(entries() < before + 10.0);
}

/// A put that waits for a usage measurement must then check again whether it adds a key. It may
/// also need more than one measurement: on a slow disk, the next one can precede the apply of the
/// first put.
#[test]
fn concurrent_puts_of_one_new_key_all_fit() {
    let (mut cluster, urls, ctl) = start(1);
    ctl.ok(&["limit", "set", "prefix", "a/", "--keys=2"]);
    // This put waits for the first usage measurement.
    ctl.ok(&["put", "a/1", "v"]);
    let _disk = HungDisk::under(cluster.server(0).pid(), Duration::from_millis(300));
    assert_eq!(put_at(&urls[0], "a/2", 100, 1).len(), 100);
}

/// The rate limit must not reject the deletion of a failed waiter's key, because that key would
/// block all other waiters.
#[test]
fn rate_limit_does_not_leak_a_lock_waiter_key() {
    let (_cluster, urls, ctl) = start(1);
    load::runtime().block_on(async {
        let mut lock = rpc::lock(rpc::channel(&urls[0], PATIENCE));
        Script::new(&urls[0]).run("- lease 7").await;
        lock.lock(LockRequest { name: "a".into(), lease: 0 }).await.expect("the lock is free");
        ctl.ok(&["limit", "set", "prefix", "a/", "--bandwidth=1"]);
        let refused = lock.lock(LockRequest { name: "a".into(), lease: 7 }).await;
        assert!(refused.expect_err("waiting requires a read").message().contains(TOO_MANY));
    });
    let keys = || ctl.ok(&["get", "", "--from-key", "--keys-only"]);
    wait::until_value("the key of the waiter is gone", keys, |keys| !keys.contains("a/7\n"));
}

/// Puts at a fixed rate (open loop), and returns the latencies of the successful puts.
fn put_at(url: &str, key: &'static str, rate: u32, seconds: u32) -> Vec<Duration> {
    load::runtime().block_on(async {
        let kv = rpc::kv(rpc::channel(url, PATIENCE));
        let put = PutRequest { key: key.into(), value: vec![7; 256].into(), ..Default::default() };
        let mut ticks = tokio::time::interval(Duration::from_secs(1) / rate);
        let mut puts = JoinSet::new();
        for _ in 0..rate * seconds {
            ticks.tick().await;
            let (mut kv, put, began) = (kv.clone(), put.clone(), Instant::now());
            puts.spawn(async move { kv.put(put).await.map(|_| began.elapsed()) });
        }
        puts.join_all().await.into_iter().flatten().collect()
    })
}

/// Also prints a neighbor's p99 latency while the tenant is idle, at its limit, and at ten times
/// its limit. `SLOW_TESTS=1` runs five alternating rounds.
#[test]
fn overloading_tenant_gets_only_its_rate() {
    const NEIGHBOUR_RATE: u32 = 300;
    let (rate, rounds, seconds) = if programs::slow_tests() { (500, 5, 3) } else { (50, 1, 1) };
    let (_cluster, urls, ctl) = start(1);
    ctl.ok(&["limit", "set", "prefix", "tenant", &format!("--rate={rate}")]);
    let mut phases = [0, 1, 10].map(|factor| (factor, Vec::new()));
    for _ in 0..rounds {
        for (factor, times) in &mut phases {
            let (url, offered, began) = (urls[0].clone(), rate * *factor, Instant::now());
            let tenant = (offered > 0)
                .then(|| std::thread::spawn(move || put_at(&url, "tenant", offered, seconds)));
            times.extend(put_at(&urls[0], "neighbour", NEIGHBOUR_RATE, seconds));
            let Some(tenant) = tenant else { continue };
            let admitted = tenant.join().expect("the tenant does not panic").len();
            let allowed = f64::from(rate) * (began.elapsed().as_secs_f64() + 1.0) + 1.0;
            assert!(admitted > 0 && admitted as f64 <= allowed, "{admitted} of {allowed}");
        }
    }
    for (factor, mut times) in phases {
        assert_eq!(
            times.len(),
            (NEIGHBOUR_RATE * rounds * seconds) as usize,
            "some of the neighbor's puts were rejected"
        );
        times.sort();
        let p99 = times[times.len() * 99 / 100];
        println!("tenant at {factor}x its limit of {rate}/s: p99 of the neighbor's puts {p99:?}");
    }
}
