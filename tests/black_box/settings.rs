//! Tests individual settings through their effect on clients, operators and the disk.
//!
//! `crates/server/config/src/support/tests.rs` maps every setting to its test.

use std::fs;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use quoin_api::etcdserverpb::{PutRequest, RangeRequest, WatchCreateRequest};
use quoin_tests::cluster::{Cluster, Member};
use quoin_tests::ctl::Etcdctl;
use quoin_tests::metrics::page;
use quoin_tests::server::Server;
use quoin_tests::temp_dir::TempDir;
use quoin_tests::watch::WatchStream;
use quoin_tests::{programs, rpc, wait};

/// Timeout for background effects, allowing for a busy machine.
const PATIENCE: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(50);

/// A single-member cluster and its directory.
struct StandaloneMember {
    server: Server,
    member: Member,
    dir: TempDir,
}

impl StandaloneMember {
    fn start(program: &Path, settings: &[(&'static str, &str)]) -> Self {
        let dir = TempDir::new("settings");
        let mut member = Member::single_member(dir.path(), "m1");
        let owned = settings
            .iter()
            .map(|(key, value)| (*key, value.replace("DIR", &dir.path().display().to_string())));
        member.settings.extend(owned);
        let server = Server::start(&member.launch(program, dir.path()));
        let server = server.unwrap_or_else(|error| panic!("{settings:?}: {error}"));
        Self { server, member, dir }
    }

    fn subject(settings: &[(&'static str, &str)]) -> Self {
        Self::start(&programs::subject_etcd(), settings)
    }

    fn restart(&mut self) {
        self.server.terminate(PATIENCE).unwrap_or_else(|error| panic!("{error}"));
        let launch = self.member.launch(&programs::subject_etcd(), self.dir.path());
        self.server = Server::start(&launch).unwrap_or_else(|error| panic!("{error}"));
    }

    fn ctl(&self) -> Etcdctl {
        let endpoints = [self.member.client_url.clone()];
        Etcdctl::new(&programs::reference_etcdctl(), &endpoints)
    }
}

fn runtime() -> tokio::runtime::Runtime {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a single-threaded runtime")
}

/// Returns the WAL segments in `dir`, oldest first.
fn log_files(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).unwrap_or_else(|error| panic!("{dir:?}: {error}"));
    let paths = entries.map(|entry| entry.expect("the directory can be read").path());
    let mut files: Vec<PathBuf> =
        paths.filter(|path| path.extension().is_some_and(|it| it == "wal")).collect();
    files.sort();
    files
}

#[test]
fn wal_dir_sets_the_wal_location() {
    let mut alone = StandaloneMember::subject(&[("wal-dir", "DIR/log")]);
    alone.ctl().ok(&["put", "key", "value"]);
    assert!(!log_files(&alone.dir.join("log")).is_empty());
    assert!(!alone.member.data_dir.join("member/wal").exists());
    alone.restart();
    assert_eq!(alone.ctl().ok(&["get", "key", "--print-value-only"]), "value\n");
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
        let mut alone = StandaloneMember::subject(&settings);
        let wal = alone.member.data_dir.join("member/wal");
        let first = log_files(&wal).remove(0);
        runtime().block_on(async {
            let mut kv = rpc::kv(rpc::channel(&alone.member.client_url, PATIENCE));
            for number in 0..PUTS {
                let (key, value) = ("key".into(), vec![number as u8; PUT_BYTES].into());
                kv.put(PutRequest { key, value, ..PutRequest::default() }).await.expect("a put");
            }
            // Trigger a snapshot in the second segment, which makes the first one obsolete.
            for _ in 0..PUTS {
                let (key, value) = ("other".into(), "value".into());
                kv.put(PutRequest { key, value, ..PutRequest::default() }).await.expect("a put");
                tokio::time::sleep(PAUSE / 5).await;
            }
        });
        if !stays {
            wait::until(&format!("{first:?} is removed"), || {
                alone.ctl().ok(&["put", "other", "value"]);
                !first.exists()
            });
        }
        alone.restart();
        assert_eq!(first.exists(), stays, "--max-wals={kept}");
        let status = alone.ctl().ok(&["get", "key", "-w", "fields"]);
        assert!(status.contains(&format!("\"Version\" : {PUTS}\n")), "--max-wals={kept}");
    }
}

#[test]
fn txn_ops_and_request_size_are_limited() {
    let settings = [("max-txn-ops", "2"), ("max-request-bytes", "1000")];
    let [reference, subject] =
        [programs::reference_etcd(), programs::subject_etcd()].map(|program| {
            let alone = StandaloneMember::start(&program, &settings);
            let ctl = alone.ctl();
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
    let alone = StandaloneMember::subject(&[("max-request-bytes", "90000000")]);
    runtime().block_on(async {
        let channel = rpc::channel(&alone.member.client_url, Duration::from_secs(60));
        let mut kv = rpc::kv(channel).max_encoding_message_size(usize::MAX);
        let (key, value) = ("key".into(), vec![0; 64 << 20].into());
        let status = kv.put(PutRequest { key, value, ..PutRequest::default() }).await.unwrap_err();
        assert_eq!(status.message(), "etcdserver: request is too large");
    });
}

#[test]
fn streams_per_connection_are_limited() {
    let alone = StandaloneMember::subject(&[("max-concurrent-streams", "1")]);
    runtime().block_on(async {
        let url = &alone.member.client_url;
        let channel = rpc::channel(url, Duration::from_secs(2));
        let everything = WatchCreateRequest { key: "key".into(), ..WatchCreateRequest::default() };
        let stream =
            WatchStream::open(channel.clone(), everything).await.expect("the first stream");
        let range = RangeRequest { key: "key".into(), ..RangeRequest::default() };
        rpc::kv(channel.clone()).range(range.clone()).await.expect_err("no stream is available");
        rpc::kv(rpc::channel(url, PATIENCE))
            .range(range.clone())
            .await
            .expect("another connection");
        drop(stream);
        rpc::kv(channel).range(range).await.expect("a stream is available again");
    });
}

/// The client completes the HTTP/2 preface and then never responds.
#[test]
fn idle_connections_are_pinged() {
    const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    const EMPTY_SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    const PING: u8 = 6;
    let settings =
        [("grpc-keepalive-interval", "1000000000"), ("grpc-keepalive-timeout", "1000000000")];
    let alone = StandaloneMember::subject(&settings);
    let host = alone.member.client_url.strip_prefix("http://").expect("a plain URL");
    let began = Instant::now();
    let mut stream = TcpStream::connect(host).expect("the member listens");
    stream.set_read_timeout(Some(PATIENCE)).expect("a nonzero timeout");
    stream.write_all(PREFACE).and_then(|()| stream.write_all(&EMPTY_SETTINGS)).expect("a packet");
    let mut pinged_after = None;
    loop {
        let mut head = [0; 9];
        match stream.read_exact(&mut head) {
            Ok(()) => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => panic!("still connected"),
            Err(_) => break,
        }
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
        let mut payload = vec![0; length as usize];
        stream.read_exact(&mut payload).expect("a complete frame");
        if head[3] == PING {
            pinged_after = Some(began.elapsed());
        }
    }
    let pinged_after = pinged_after.expect("a ping before the connection closes");
    assert!(pinged_after >= Duration::from_millis(900), "{pinged_after:?}");
}

/// Starts two members. Returns the cluster and the indexes of its leader and its follower.
fn pair(settings: &[(&'static str, &str)]) -> (Cluster, usize, usize) {
    let mut cluster = Cluster::start_with(&programs::subject_etcd(), 2, "pair", settings);
    let is_leader = cluster.server(1).log_text().contains("became leader at term");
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
    let waited = cluster.server(leader).wait_log(STEPPED_DOWN, PATIENCE);
    waited.unwrap_or_else(|error| panic!("{error}"));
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
        let before = cluster.server(follower).log_text().len();
        // A closed port would start a pre-vote regardless of the flag.
        cluster.server(leader).signal(rustix::process::Signal::STOP);
        let log = || cluster.server(follower).log_text().split_off(before);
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
    let elected = cluster.server(one).wait_log(ELECTED, PATIENCE);
    elected.unwrap_or_else(|error| panic!("{error}"));
    assert!(started.elapsed() > Duration::from_secs(3), "elected after {:?}", started.elapsed());

    cluster.wait_ready(one, PATIENCE).unwrap_or_else(|error| panic!("{error}"));
    let log = cluster.server(one).log_text();
    assert!(log.contains("skipping initial election tick advance"), "{log}");
}

/// Sends a GET with this `Origin` header, and returns the raw response in lowercase.
fn response_for_origin(origin: &str, url: &str, path: &str) -> String {
    let host = url.strip_prefix("http://").expect("a plain URL");
    let mut stream = TcpStream::connect(host).expect("the member listens");
    let request = format!(
        "GET {path} HTTP/1.1\r\nHost: {host}\r\nOrigin: {origin}\r\nConnection: close\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).expect("the request is sent");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("a UTF-8 response");
    answer.to_ascii_lowercase()
}

#[test]
fn cors_allows_only_the_listed_origins() {
    let alone = StandaloneMember::subject(&[("cors", "http://friend.example:8080")]);
    let allowed = |origin: &str| {
        let answer = response_for_origin(origin, &alone.member.client_url, "/v2/keys/");
        answer.contains(&format!("access-control-allow-origin: {origin}\r\n"))
    };
    assert!(allowed("http://friend.example:8080"));
    assert!(!allowed("http://other.example:8080"));
}

#[test]
fn v2_api_can_be_disabled() {
    for (enabled, code) in [("true", 200), ("false", 404)] {
        let alone = StandaloneMember::subject(&[("enable-v2", enabled)]);
        assert_eq!(rpc::http_get(&alone.member.client_url, "/v2/keys/").0, code, "{enabled}");
    }
}

#[test]
fn log_format_level_and_outputs_are_applied() {
    let dir = TempDir::new("settings");
    let mut member = Member::single_member(dir.path(), "m1");
    let file = dir.join("etcd.log");
    let outputs = format!("[\"{}\", stderr]", file.display());
    for (key, value) in
        [("log-format", "console"), ("log-level", "warn"), ("log-outputs", &outputs)]
    {
        member.settings.push((key, value.to_owned()));
    }
    // At level `warn` the ready line is not logged, so `Server::start` cannot be used.
    let launch = member.launch(&programs::subject_etcd(), dir.path()).args(&[]);
    let mut server = Server::spawn(&launch);
    let read = || fs::read_to_string(&file).unwrap_or_default();
    let text = wait::until_value("a warning is logged", read, |text| text.contains("\twarn\t"));
    assert!(!text.contains("\tinfo\t") && !text.contains("{\"level\""), "{text}");
    server.wait_log("\twarn\t", PATIENCE).expect("the warning is also on stderr");
}

#[test]
fn reads_slower_than_warning_apply_duration_are_logged() {
    const SLOW: &str = "apply request took too long";
    for (nanoseconds, is_slow) in [("1", true), ("60000000000", false)] {
        let mut alone = StandaloneMember::subject(&[("warning-apply-duration", nanoseconds)]);
        alone.ctl().ok(&["get", "key"]);
        alone.server.terminate(PATIENCE).unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(alone.server.log_text().contains(SLOW), is_slow, "{nanoseconds}");
    }
}
