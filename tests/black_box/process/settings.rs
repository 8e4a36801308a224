//! Tests individual settings through their effect on clients, operators and the disk.
//!
//! `crates/server/config/src/support/tests.rs` maps every setting to its test.

use std::fs;
use std::io::ErrorKind;
use std::time::{Duration, Instant};

use quoin_tests::blocking::{get_request, put_request};
use quoin_tests::cluster::{Cluster, Member};
use quoin_tests::ctl::Etcdctl;
use quoin_tests::frames::{PING, RawConnection};
use quoin_tests::http::{Connection, Request};
use quoin_tests::load::runtime;
use quoin_tests::member_files::{files_under, wal_segments};
use quoin_tests::metrics::page;
use quoin_tests::server::Server;
use quoin_tests::temp_dir::TempDir;
use quoin_tests::watch::{WatchStream, watch_request};
use quoin_tests::{programs, rpc, wait};

/// Timeout for background effects, allowing for a busy machine.
const PATIENCE: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(50);

fn alone(settings: &[(&'static str, &str)]) -> (Cluster, String) {
    Cluster::alone(&programs::subject_etcd(), "settings", settings)
}

#[test]
fn wal_dir_sets_the_wal_location() {
    let dir = TempDir::new("wal-dir");
    let (mut cluster, _) = alone(&[("wal-dir", &dir.join("log").display().to_string())]);
    cluster.reference_ctl(0).ok(&["put", "key", "value"]);
    assert!(files_under(&dir.join("log")).iter().any(|it| it.extension() == Some("wal".as_ref())));
    assert!(!cluster.members[0].data_dir.join("member/wal").exists());
    cluster.switch(0, &programs::subject_etcd());
    assert_eq!(cluster.reference_ctl(0).ok(&["get", "key", "--print-value-only"]), "value\n");
}

#[test]
fn offline_tools_point_to_a_forgotten_wal_dir() {
    for (_, program) in programs::both() {
        let dir = TempDir::new("wal-dir");
        let wal = dir.join("log").display().to_string();
        let (mut cluster, _) = Cluster::alone(&program, "settings", &[("wal-dir", &wal)]);
        cluster.reference_ctl(0).ok(&["put", "key", "value"]);
        cluster.stop(0);

        let data_dir = cluster.members[0].data_dir.display();
        let output = dir.join("output").display().to_string();
        let export = format!("export --output-dir={output}");
        let backup = format!("backup --backup-dir={output}");
        for command in [&export, &backup, "check v2store", "inspect", "salvage"] {
            let utl = Etcdctl::bare(&programs::subject_etcdutl());
            let outcome = utl.line(&format!("{command} --data-dir={data_dir}"));
            assert_ne!(outcome.code, 0, "{outcome:?}");

            // On a directory of etcd, `backup` has the message of etcd's command.
            let printed = outcome.stdout + &outcome.stderr;
            let hints = ["--wal-dir", "member/wal: no such file"];
            assert!(hints.iter().any(|hint| printed.contains(hint)), "{command}: {printed}");
        }
    }
}

/// `--max-wals=0` means unlimited retention, so no WAL segment may be deleted.
#[test]
fn max_wals_zero_keeps_all_segments() {
    // Enough data to fill more than one 64 MB WAL segment.
    const PUTS: u32 = 80;
    const PUT_BYTES: usize = 1_000_000;
    for (kept, stays) in [("0", true), ("5", false)] {
        let settings =
            [("max-wals", kept), ("snapshot-count", "10"), ("snapshot-catchup-entries", "1")];
        let (mut cluster, _) = alone(&settings);
        let first = wal_segments(&cluster.members[0].data_dir).remove(0);
        let client = cluster.members[0].client();
        for number in 0..PUTS {
            client.put("key", &vec![number as u8; PUT_BYTES]).expect("a put");
        }
        // Trigger a snapshot in the second segment, which makes the first one obsolete.
        for _ in 0..PUTS {
            client.put("other", b"value").expect("a put");
            std::thread::sleep(PAUSE / 5);
        }
        if !stays {
            wait::until(&format!("{first:?} is removed"), || {
                cluster.reference_ctl(0).ok(&["put", "other", "value"]);
                !first.exists()
            });
        }
        cluster.switch(0, &programs::subject_etcd());
        assert_eq!(first.exists(), stays, "--max-wals={kept}");
        let status = cluster.reference_ctl(0).ok(&["get", "key", "-w", "fields"]);
        assert!(status.contains(&format!("\"Version\" : {PUTS}\n")), "--max-wals={kept}");
    }
}

#[test]
fn txn_ops_and_request_size_are_limited() {
    let settings = [("max-txn-ops", "2"), ("max-request-bytes", "1000")];
    let [reference, subject] =
        [programs::reference_etcd(), programs::subject_etcd()].map(|program| {
            let (cluster, _) = Cluster::alone(&program, "settings", &settings);
            let ctl = cluster.reference_ctl(0);
            let two = ctl.run_with_input(&["txn"], "\n\nput a 1\nput b 2\n\n\n");
            let three = ctl.run_with_input(&["txn"], "\n\nput a 1\nput b 2\nput c 3\n\n\n");
            let small = ctl.run(&["put", "key", &"v".repeat(900)]);
            let large = ctl.run(&["put", "key", &"v".repeat(1_000)]);
            [two, three, small, large].map(|outcome| {
                let said = outcome.stderr.lines().last().unwrap_or_default().to_owned();
                (outcome.code, said.split(" desc = ").last().map(str::to_owned))
            })
        });
    assert_eq!(reference, subject);
    assert_eq!(subject.map(|(code, _)| code), [0, 1, 0, 1]);
}

/// `too many requests` would make the client retry a write that can never succeed.
#[test]
fn write_above_64_mib_is_too_large() {
    let (_cluster, url) = alone(&[("max-request-bytes", "90000000")]);
    runtime().block_on(async {
        let mut kv = rpc::kv(rpc::channel(&url, PATIENCE)).max_encoding_message_size(usize::MAX);
        let status = kv.put(put_request("key", vec![0; 64 << 20])).await.unwrap_err();
        assert_eq!(status.message(), "etcdserver: request is too large");
    });
}

#[test]
fn streams_per_connection_are_limited() {
    let (_cluster, url) = alone(&[("max-concurrent-streams", "1")]);
    runtime().block_on(async {
        let channel = rpc::channel(&url, Duration::from_secs(2));
        let stream = WatchStream::open(channel.clone(), watch_request("key"))
            .await
            .expect("the first stream");
        rpc::kv(channel.clone())
            .range(get_request("key"))
            .await
            .expect_err("no stream is available");
        rpc::kv(rpc::channel(&url, PATIENCE))
            .range(get_request("key"))
            .await
            .expect("another connection");
        drop(stream);
        rpc::kv(channel).range(get_request("key")).await.expect("a stream is available again");
    });
}

/// The client completes the HTTP/2 preface and then never responds.
#[test]
fn idle_connections_are_pinged() {
    let settings =
        [("grpc-keepalive-interval", "1000000000"), ("grpc-keepalive-timeout", "1000000000")];
    let (_cluster, url) = alone(&settings);
    let began = Instant::now();
    let mut connection = RawConnection::open(&url);
    let mut pinged_after = None;
    loop {
        match connection.next(PATIENCE) {
            Ok(Some(frame)) if frame.kind == PING => pinged_after = Some(began.elapsed()),
            Ok(Some(_)) => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => panic!("still connected"),
            Ok(None) | Err(_) => break,
        }
    }
    let pinged_after = pinged_after.expect("a ping before the connection closes");
    assert!(pinged_after >= Duration::from_millis(900), "{pinged_after:?}");
}

/// Starts two members. Returns the cluster and the indexes of its leader and its follower.
fn pair(settings: &[(&'static str, &str)]) -> (Cluster, usize, usize) {
    let cluster = Cluster::start_with(&programs::subject_etcd(), 2, "pair", settings);
    let is_leader = cluster.log(1).contains("became leader at term");
    let leader = usize::from(is_leader);
    (cluster, leader, 1 - leader)
}

#[test]
fn heartbeat_interval_sets_the_heartbeat_rate() {
    let sent = |interval: &str| {
        let (cluster, leader, _) =
            pair(&[("heartbeat-interval", interval), ("election-timeout", "5000")]);
        let bytes = || {
            let page = page(&cluster.members[leader].client_url);
            page.value("etcd_network_peer_sent_bytes_total", &[])
        };
        let before = bytes();
        std::thread::sleep(Duration::from_secs(2));
        bytes() - before
    };
    let (often, seldom) = (sent("20"), sent("1000"));
    assert!(often > 2.0 * seldom, "{often} bytes versus {seldom}");
}

#[test]
fn quorum_loss_is_detected_after_the_election_timeout() {
    const STEPPED_DOWN: &str = "stepped down to follower since quorum is not active";
    let (mut cluster, leader, follower) = pair(&[("election-timeout", "4000")]);
    let killed = Instant::now();
    cluster.kill(follower);
    cluster.wait_log(leader, STEPPED_DOWN);
    // With the default timeout, the leader would step down within two seconds.
    assert!(killed.elapsed() > Duration::from_secs(3), "stepped down after {:?}", killed.elapsed());
}

#[test]
fn pre_vote_keeps_an_isolated_member_from_campaigning() {
    for (pre_vote, becomes, never) in [
        ("true", "became pre-candidate", "became candidate"),
        ("false", "became candidate", "pre-candidate"),
    ] {
        let (mut cluster, leader, follower) = pair(&[("pre-vote", pre_vote)]);
        let before = cluster.log(follower).len();
        // A closed port would start a pre-vote regardless of the flag.
        cluster.server(leader).signal(rustix::process::Signal::STOP);
        let log = || cluster.log(follower).split_off(before);
        let said = wait::until_value(&format!("the log has {becomes:?}"), log, |log| {
            log.contains(becomes)
        });
        assert!(!said.contains(never), "{said}");
    }
}

#[test]
fn initial_election_tick_advance_can_be_disabled() {
    const ELECTED: &str = "elected leader";
    let settings = [("initial-election-tick-advance", "false"), ("election-timeout", "4000")];
    let (mut cluster, one, other) = pair(&settings);
    cluster.kill(one);
    cluster.kill(other);
    let started = Instant::now();
    cluster.spawn(one);
    cluster.spawn(other);
    cluster.wait_log(one, ELECTED);
    assert!(started.elapsed() > Duration::from_secs(3), "elected after {:?}", started.elapsed());

    cluster.wait_ready(one, PATIENCE).unwrap_or_else(|error| panic!("{error}"));
    let log = cluster.log(one);
    assert!(log.contains("skipping initial election tick advance"), "{log}");
}

#[test]
fn cors_allows_only_the_listed_origins() {
    let (_cluster, url) = alone(&[("cors", "http://friend.example:8080")]);
    let allowed = |origin: &str| {
        let request = Request::new("GET", "/v2/keys/").header("Origin", origin);
        let response = Connection::new(&url).send(&request).expect("a response");
        response.head.header("Access-Control-Allow-Origin") == Some(origin)
    };
    assert!(allowed("http://friend.example:8080"));
    assert!(!allowed("http://other.example:8080"));
}

#[test]
fn v2_api_can_be_disabled() {
    for (enabled, code) in [("true", 200), ("false", 404)] {
        let (_cluster, url) = alone(&[("enable-v2", enabled)]);
        assert_eq!(rpc::http_get(&url, "/v2/keys/").0, code, "{enabled}");
    }
}

#[test]
fn log_format_level_and_outputs_are_applied() {
    let dir = TempDir::new("settings");
    let mut member = Member::single_member(dir.path(), "m1");
    let file = dir.join("etcd.log");
    let outputs = format!("[\"{}\", stderr]", file.display());
    member.set_all(&[("log-format", "console"), ("log-level", "warn"), ("log-outputs", &outputs)]);
    // At level `warn` the ready line is not logged, so `Server::start` cannot be used.
    let launch = member.launch(&programs::subject_etcd(), dir.path()).args(&[]);
    let mut server = Server::spawn(&launch);
    let read = || fs::read_to_string(&file).unwrap_or_default();
    let text = wait::until_value("a warning is logged", read, |text| text.contains("\twarn\t"));
    assert!(!text.contains("\tinfo\t") && !text.contains("{\"level\""), "{text}");
    server.expect_log("\twarn\t");
}

#[test]
fn reads_slower_than_warning_apply_duration_are_logged() {
    const SLOW: &str = "apply request took too long";
    for (nanoseconds, is_slow) in [("1", true), ("60000000000", false)] {
        let (mut cluster, _) = alone(&[("warning-apply-duration", nanoseconds)]);
        cluster.reference_ctl(0).ok(&["get", "key"]);
        cluster.server(0).stop();
        assert_eq!(cluster.log(0).contains(SLOW), is_slow, "{nanoseconds}");
    }
}
