//! Injects real faults and checks that `etcdctl diagnose` reports each one as its first finding,
//! even if a member never responds.

use std::process::Command;
use std::time::Duration;

use quoin_tests::background::Background;
use quoin_tests::blocking::put_request;
use quoin_tests::certificates::CertificateAuthority;
use quoin_tests::cluster::{Cluster, Member, leader_known_to};
use quoin_tests::ctl::{COMMAND_TIMEOUT, Etcdctl};
use quoin_tests::hung_disk::HungDisk;
use quoin_tests::metrics::page;
use quoin_tests::small_disk::{MIB, SmallDisk};
use quoin_tests::temp_dir::TempDir;
use quoin_tests::watch::{WatchStream, watch_request};
use quoin_tests::{links, load, programs, rpc, wait};
use rustix::process::Signal;
use serde_json::Value;

const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Number of 64 KiB puts after which a 1 MiB quota must be exceeded.
const PUTS_MAX: usize = 40;

/// Runs `etcdctl diagnose`. Returns the kinds of its findings, its exit code and the full report.
fn diagnose(endpoints: &[String], flags: &[&str]) -> (Vec<String>, i32, String) {
    let tool = Etcdctl::new(&programs::subject_etcdctl(), endpoints);
    let outcome = tool.run(&[&["diagnose", "-w", "json"], flags].concat());
    let report: Value = serde_json::from_str(&outcome.stdout)
        .unwrap_or_else(|error| panic!("{error}: {outcome:?}"));
    let findings = report["findings"].as_array().expect("a list of findings");
    let kinds = findings.iter().map(|finding| finding["kind"].as_str().expect("a kind").to_owned());
    let kinds: Vec<String> = kinds.collect();
    println!("{kinds:?}");
    (kinds, outcome.code, format!("{report:#}"))
}

/// Asserts that the first findings are `expected` and that the exit code is 1. Returns the report.
#[track_caller]
fn check(endpoints: &[String], flags: &[&str], expected: &[&str]) -> String {
    let (kinds, code, report) = diagnose(endpoints, flags);
    assert!(kinds.iter().zip(expected).all(|(found, expected)| found == expected), "{report}");
    assert!(kinds.len() >= expected.len(), "{report}");
    assert_eq!(code, 1, "{report}");
    report
}

#[track_caller]
fn check_healthy(endpoints: &[String]) {
    let (kinds, code, report) = diagnose(endpoints, &[]);
    assert_eq!((kinds.len(), code), (0, 0), "{report}");
    assert!(report.contains("\"gaps\": []"), "{report}");
}

/// Starts clients that write continuously.
fn start_writers(url: &str, clients: usize) -> Background<()> {
    let url = url.to_owned();
    Background::spawn_async(async move |running| {
        let channel = rpc::channel(&url, CALL_TIMEOUT);
        let write = |number| {
            let (mut kv, running) = (rpc::kv(channel.clone()), running.clone());
            async move {
                while running.is_on() {
                    // A disk may hang for longer than the request timeout.
                    if let Err(status) = kv.put(put_request(format!("/hot/{number}"), "")).await {
                        assert_eq!(status.message(), "etcdserver: request timed out");
                    }
                }
            }
        };
        tokio::task::JoinSet::from_iter((0..clients).map(write)).join_all().await;
    })
}

#[test]
fn reports_hung_and_stopped_members() {
    let mut cluster = Cluster::start(&programs::subject_etcd(), 3, "diagnose-members");
    let urls = cluster.endpoints();
    check_healthy(&urls);
    cluster.server(2).signal(Signal::STOP);
    // If it was the leader, the others may still be electing a new one.
    let report = check(&urls, &[], &["member-down"]);
    assert!(
        report.contains("m3 is not responding") && report.contains("no-redundancy"),
        "{report}"
    );
    cluster.kill(2);
    let report = check(&urls, &[], &["member-down"]);
    assert!(report.contains("m3 is down") && report.contains("no-redundancy"), "{report}");
    cluster.kill(1);
    check(&urls, &[], &["member-down", "member-down", "quorum-lost"]);
    cluster.kill(0);
    check(&urls, &[], &["member-down", "member-down", "member-down"]);
}

#[test]
fn reports_near_and_exceeded_quota() {
    let settings = [("quota-backend-bytes", "1048576")];
    let cluster = Cluster::start_with(&programs::subject_etcd(), 1, "diagnose-quota", &settings);
    let urls = cluster.endpoints();
    let tool = Etcdctl::new(&programs::subject_etcdctl(), &urls);
    let value = "v".repeat(64 << 10);
    for _ in 0..13 {
        tool.ok(&["put", "key", &value]);
    }
    check(&urls, &[], &["quota-near"]);
    let is_refused = (0..PUTS_MAX).any(|_| tool.run(&["put", "key", &value]).code != 0);
    assert!(is_refused, "the quota is never reached");
    check(&urls, &[], &["no-space"]);
}

#[test]
fn reports_growth_unless_compactions_free_it() {
    let settings = [("quota-backend-bytes", "100000000")];
    let cluster = Cluster::start_with(&programs::subject_etcd(), 1, "diagnose-growth", &settings);
    let urls = cluster.endpoints();
    let tool = Etcdctl::new(&programs::subject_etcdctl(), &urls);
    let url = urls[0].clone();
    let writer = Background::spawn_async(async move |running| {
        let mut kv = rpc::kv(rpc::channel(&url, CALL_TIMEOUT));
        while running.is_on() {
            kv.put(put_request("key", "v".repeat(20_000))).await.expect("the quota has room");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
    let report = check(&urls, &[], &["quota-near"]);
    assert!(report.contains("which fills the quota in"), "{report}");

    // A store that is compacted this often is far from its quota.
    let client = cluster.members[0].client();
    let large = |_| client.put("key", &vec![0; 1_000_000]).expect("the quota has room");
    let revision = (0..8).map(large).max().expect("a put");
    tool.ok(&["compaction", "--physical", &revision.to_string()]);
    let (kinds, _, report) = diagnose(&urls, &[]);
    assert!(!kinds.contains(&"quota-near".to_owned()), "{report}");
    writer.stop();
}

#[test]
fn reports_large_values_and_hot_keys() {
    let cluster = Cluster::start(&programs::subject_etcd(), 1, "diagnose-keys");
    let urls = cluster.endpoints();
    let tool = Etcdctl::new(&programs::subject_etcdctl(), &urls);
    let put = tool.run_with_input(&["put", "/secrets/bob"], &"hush".repeat(1 << 18));
    assert_eq!(put.code, 0, "{put:?}");
    let bundle = cluster.dir().join("bundle.json");
    let flag = format!("--bundle={}", bundle.display());
    let (kinds, code, report) = diagnose(&urls, &[&flag]);
    assert_eq!((kinds, code), (vec!["large-value".to_owned()], 0), "{report}");
    assert!(report.contains("/secrets/bob") && report.contains("no continuous backup"), "{report}");
    let bundle = std::fs::read_to_string(bundle).expect("the bundle was written");
    let bundle: Value = serde_json::from_str(&bundle).expect("JSON");
    assert_eq!(bundle["findings"][0]["kind"], "large-value");
    let text = bundle.to_string();
    assert!(!text.contains("bob") && !text.contains("hush"), "{text}");

    tool.ok(&["del", "/secrets/bob"]);
    let writers = start_writers(&urls[0], 16);
    let report = check(&urls, &[], &["hot-prefix"]);
    assert!(report.contains("most writes go to /hot/"), "{report}");
    writers.stop();
}

#[test]
fn reports_slow_and_hung_disks() {
    let mut cluster = Cluster::start(&programs::subject_etcd(), 1, "diagnose-disk");
    let urls = cluster.endpoints();
    // The hung disk outlasts the command, so the diagnosis cannot wait for it.
    for sync in [Duration::from_millis(150), 2 * COMMAND_TIMEOUT] {
        let disk = HungDisk::under(cluster.server(0).pid(), sync);
        let writers = start_writers(&urls[0], 1);
        wait::until("a write is pending", || {
            page(&urls[0]).value("etcd_server_proposals_pending", &[]) >= 1.0
        });
        check(&urls, &[], &["slow-disk"]);
        drop(disk);
        writers.stop();
    }
}

#[test]
fn reports_disk_filled_by_another_process() {
    let disk = SmallDisk::new(300 * MIB);
    let dir = TempDir::new("diagnose-full");
    let member = Member::single_member(disk.path(), "m1");
    let _server = member.launch_by_flags(&programs::subject_etcd(), dir.path()).start();
    let urls = [member.client_url];
    check_healthy(&urls);

    disk.fill();
    let report = check(&urls, &[], &["disk-full"]);
    // The exact number depends on whether the member has already used part of its reserve.
    assert!(report.contains("free in its --data-dir and may need 128 MB"), "{report}");

    // The member may hold a little more than its reserve, which these writes use up.
    let tool = Etcdctl::new(&programs::subject_etcdctl(), &urls);
    let value = "v".repeat(1 << 20);
    wait::until("the alarm is raised", || {
        tool.run_with_input(&["put", "key"], &value);
        tool.run(&["alarm", "list"]).stdout.contains("NOSPACE")
    });
    let report = check(&urls, &[], &["disk-full"]);
    assert!(report.contains("m1 is out of disk space") && !report.contains("quota"), "{report}");
    assert!(page(&urls[0]).value("quoin_disk_pressure", &[]) > 0.0);

    disk.free_all();
    wait::until("the alarm is disarmed", || tool.run(&["put", "key", "value"]).code == 0);
    check_healthy(&urls);
}

#[test]
fn reports_failing_checkpoints_until_one_succeeds() {
    // Short ticks shorten the delay before a failed checkpoint is repeated.
    let settings = [("snapshot-count", "20"), ("heartbeat-interval", "20")];
    let etcd = programs::subject_etcd();
    let cluster = Cluster::start_with(&etcd, 1, "diagnose-checkpoints", &settings);
    let urls = cluster.endpoints();
    let tool = Etcdctl::new(&programs::subject_etcdctl(), &urls);
    let metric = |name| page(&urls[0]).value(name, &[]);
    assert_eq!(metric("quoin_checkpoints_failing"), 0.0);

    // Directories in place of the temporary files stop root too, which permissions would not.
    let store = cluster.members[0].data_dir.join("member/store");
    let obstacles = (20..300).map(|index| store.join(format!("lineage-{index:016x}.tmp")));
    obstacles.clone().try_for_each(std::fs::create_dir).expect("the names are free");
    wait::until("a checkpoint fails", || {
        tool.ok(&["put", "key", "value"]);
        metric("quoin_checkpoints_failing") == 1.0
    });
    let report = check(&urls, &[], &["checkpoints-failing"]);
    assert!(report.contains("m1 cannot write checkpoints"), "{report}");

    // The member may remove some of them itself.
    obstacles.for_each(|path| drop(std::fs::remove_dir(path)));
    wait::until("a checkpoint succeeds", || metric("quoin_checkpoints_failing") == 0.0);
    check_healthy(&urls);
    assert!(metric("quoin_checkpoint_failures_total") >= 1.0);
    assert_eq!(metric("quoin_disk_pressure"), 0.0);
}

#[test]
fn reports_packet_loss_between_members() {
    links::isolated(diagnose_packet_loss);
}

fn diagnose_packet_loss() {
    let mut cluster = Cluster::prepare(&programs::subject_etcd(), 3, "diagnose-loss");
    links::connect(&mut cluster.members);
    cluster.start_all().unwrap_or_else(|error| panic!("{error}"));
    let urls = cluster.endpoints();
    let leader = load::runtime().block_on(leader_known_to(&urls, 0)).expect("a leader");
    let follower = (leader + 1) % 3;
    links::lose_packets(follower, 30);
    // Retry, because the loss is random: about one diagnosis in twenty sees only its symptoms.
    let mut diagnoses = (0..6).map(|_| diagnose(&urls, &[]));
    let named =
        diagnoses.find(|(kinds, _, _)| kinds.first().is_some_and(|it| it == "slow-network"));
    let (_, _, report) = named.expect("slow-network is the first finding");
    assert!(report.contains(&format!("m{}: reads", follower + 1)), "{report}");
}

#[test]
fn reports_clock_skew() {
    // Preload the library directly, because the `faketime` wrapper would stay as the member's
    // parent process.
    let library = Command::new("faketime").args(["-m", "now", "printenv", "LD_PRELOAD"]).output();
    let library =
        String::from_utf8(library.expect("faketime is installed").stdout).expect("a path");
    let etcd = programs::subject_etcd();
    let mut cluster = Cluster::start(&etcd, 3, "diagnose-clock");
    cluster.kill(2);
    let launch = cluster.members[2].launch(&etcd, cluster.dir()).env("LD_PRELOAD", library.trim());
    let launch = launch.env("FAKETIME", "+30").env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    let _ahead = launch.start();
    let report = check(&cluster.endpoints(), &[], &["clock-skew"]);
    assert!(report.contains("the clock of m3 is at least"), "{report}");
}

#[test]
fn reports_watcher_that_does_not_read() {
    let cluster = Cluster::start(&programs::subject_etcd(), 1, "diagnose-watcher");
    let (urls, runtime) = (cluster.endpoints(), load::runtime());
    let _unread = runtime.block_on(async {
        let unread =
            WatchStream::open(rpc::streams(&urls[0]), watch_request("key")).await.expect("a watch");
        let mut kv = rpc::kv(rpc::channel(&urls[0], CALL_TIMEOUT));
        let put = put_request("key", vec![0; 256 << 10]);
        // 32 MiB, which is more than the buffers of the connection and of the stream hold.
        for _ in 0..128 {
            kv.put(put.clone()).await.expect("a put");
        }
        unread
    });
    let report = check(&urls, &[], &["stalled-client", "watchers-behind"]);

    let list = cluster.ctl(0).json(&["clients", "-wjson", "--sort-by=unsent"]);
    let first = &list["clients"][0];
    assert_eq!(first["watches"], 1, "{list}");
    assert!(report.contains(first["address"].as_str().unwrap()), "{report}");
}

#[test]
fn reports_expiring_and_expired_certificates() {
    let dir = TempDir::new("diagnose-certificates");
    let authority = CertificateAuthority::new(&dir.join("ca"));
    authority.sign_for_days(3, "ending", "IP:127.0.0.1");
    authority.sign_expired("ended", "IP:127.0.0.1");
    for (name, expected) in [
        ("ending", &["certificate-ending"][..]),
        ("ended", &["certificate-expired", "member-unreachable"]),
    ] {
        let mut member = Member::single_member(dir.path(), name);
        member.secure_clients(&authority, name);
        let _server = member.launch_by_flags(&programs::subject_etcd(), dir.path()).start();
        let trusted = format!("--cacert={}", authority.path("ca.pem"));
        check(&[member.client_url], &[&trusted], expected);
    }

    let mut member = Member::single_member(dir.path(), "peer");
    member.secure_peers(&authority, "ending");
    let _server = member.launch_by_flags(&programs::subject_etcd(), dir.path()).start();
    check(&[member.client_url], &[], &["certificate-ending"]);
}

#[test]
fn reports_nothing_for_healthy_upstream_etcd() {
    let cluster = Cluster::start(&programs::reference_etcd(), 1, "diagnose-reference");
    check_healthy(&cluster.endpoints());
}
