//! Tests `/metrics`: compares the families with etcd's, and checks the values after known traffic.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quoin_api::etcdserverpb::alarm_request::AlarmAction;
use quoin_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::{
    AlarmRequest, AlarmType, CompactionRequest, Compare, DeleteRangeRequest, LeaseGrantRequest,
    LeaseKeepAliveRequest, LeaseRevokeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
    WatchCreateRequest,
};
use quoin_tests::blocking::put_request;
use quoin_tests::cluster::{Cluster, Member};
use quoin_tests::ctl::Etcdctl;
use quoin_tests::load::runtime;
use quoin_tests::metrics::families::{COUNTERS, GAUGES, HISTOGRAMS};
use quoin_tests::metrics::{Page, page};
use quoin_tests::ports::free_port;
use quoin_tests::programs::{self, Version};
use quoin_tests::rpc;
use quoin_tests::server::Server;
use quoin_tests::temp_dir::TempDir;
use quoin_tests::wait;
use quoin_tests::watch::WatchStream;
use tonic::codegen::{Bytes, tokio_stream};

/// Client-side timeout for each RPC.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for background effects, allowing for a busy machine.
const PATIENCE: Duration = Duration::from_secs(60);
/// The etcd version whose metric families `COUNTERS`, `GAUGES` and `HISTOGRAMS` list.
const TABLE_VERSION: Version = Version { major: 3, minor: 7 };

/// The metrics that etcd's alerts and dashboards use, with their label names.
const READ_BY_ALERTS: &[(&str, &[&str])] = &[
    ("etcd_server_has_leader", &[]),
    ("etcd_server_leader_changes_seen_total", &[]),
    ("etcd_server_proposals_committed_total", &[]),
    ("etcd_server_proposals_applied_total", &[]),
    ("etcd_server_proposals_pending", &[]),
    ("etcd_server_proposals_failed_total", &[]),
    ("etcd_server_quota_backend_bytes", &[]),
    ("etcd_disk_wal_fsync_duration_seconds", &[]),
    ("etcd_disk_backend_commit_duration_seconds", &[]),
    ("etcd_network_client_grpc_received_bytes_total", &[]),
    ("etcd_network_client_grpc_sent_bytes_total", &[]),
    ("etcd_mvcc_db_total_size_in_bytes", &[]),
    ("etcd_mvcc_db_total_size_in_use_in_bytes", &[]),
    ("grpc_server_handled_total", &["grpc_code", "grpc_method", "grpc_service", "grpc_type"]),
    ("grpc_server_started_total", &["grpc_method", "grpc_service", "grpc_type"]),
    ("grpc_server_handling_seconds", &["grpc_method", "grpc_service", "grpc_type"]),
    ("process_resident_memory_bytes", &[]),
];
/// Like `READ_BY_ALERTS`, for metrics that exist only on a member with peers.
const PEER_METRICS_READ_BY_ALERTS: &[(&str, &[&str])] = &[
    ("etcd_network_peer_sent_bytes_total", &["To"]),
    ("etcd_network_peer_received_bytes_total", &["From"]),
    ("etcd_network_peer_sent_failures_total", &["To"]),
    ("etcd_network_peer_round_trip_time_seconds", &["To"]),
    ("etcd_network_active_peers", &["Local", "Remote"]),
    ("etcd_network_known_peers", &["Local", "Remote"]),
];

/// Polls `/metrics` until `is_there` returns true, and returns that page.
#[track_caller]
fn wait_for(url: &str, what: &str, is_there: impl Fn(&Page) -> bool) -> Page {
    wait::until_ok(what, || {
        let page = page(url);
        if is_there(&page) { Ok(page) } else { Err(format!("{:?}", page.families)) }
    })
}

fn kind_in_table(name: &str) -> Option<&'static str> {
    let tables = [("counter", COUNTERS), ("gauge", GAUGES), ("histogram", HISTOGRAMS)];
    tables.into_iter().find_map(|(kind, names)| names.contains(&name).then_some(kind))
}

#[track_caller]
fn check_read(page: &Page, wanted: &[(&str, &[&str])]) {
    for (name, labels) in wanted {
        let family = page.families.get(*name).unwrap_or_else(|| panic!("there is no {name}"));
        let labels: Vec<String> = labels.iter().map(|&label| label.to_owned()).collect();
        assert_eq!(family.label_names(), BTreeSet::from([labels]), "{name}");
    }
}

#[test]
fn metric_families_match_etcd() {
    let reference = programs::reference_etcd();
    let settings = [("metrics", "extensive")];
    let (_subject, url) = Cluster::alone(&programs::subject_etcd(), "metrics-subject", &settings);
    let (_original, original_url) = Cluster::alone(&reference, "metrics-reference", &settings);
    let original = page(&original_url);
    let ours = page(&url);
    check_read(&ours, READ_BY_ALERTS);
    assert_eq!(programs::etcd_version(&reference), TABLE_VERSION);
    for (name, family) in original.families.iter().filter(|(name, _)| !name.starts_with("go_")) {
        assert_eq!(kind_in_table(name), Some(family.kind.as_str()), "the table: {name}");
    }
    for (name, family) in &ours.families {
        if name.starts_with("quoin_") || name.starts_with("go_") {
            continue;
        }
        assert_eq!(kind_in_table(name), Some(family.kind.as_str()), "{name}");
        let Some(theirs) = original.families.get(name) else { continue };
        assert_eq!(family.kind, theirs.kind, "{name}");
        assert_eq!(family.bounds(), theirs.bounds(), "{name}");
        // Some families have no samples until their first event.
        let (labels, known) = (family.label_names(), theirs.label_names());
        assert!(labels.is_empty() || known.is_empty() || labels == known, "{name}: {labels:?}");
    }
    let methods = |page: &Page| -> BTreeSet<_> {
        let handled = &page.families["grpc_server_handled_total"].samples;
        handled.iter().map(|(_, labels, _)| labels.clone()).collect()
    };
    let missing: Vec<_> = methods(&original).difference(&methods(&ours)).cloned().collect();
    assert!(missing.is_empty(), "methods and codes missing at startup: {missing:?}");
}

#[test]
fn members_report_peer_metrics() {
    let cluster = Cluster::start(&programs::subject_etcd(), 3, "metrics-cluster");
    let urls = cluster.endpoints();
    // The first peer probe runs after a few seconds.
    let pages: Vec<Page> = urls
        .iter()
        .map(|url| {
            wait_for(url, "round trips to both peers", |page| {
                let counts = page.values("etcd_network_peer_round_trip_time_seconds_count", &[]);
                counts.len() == 2 && counts.iter().all(|count| *count > 0.0)
            })
        })
        .collect();
    let sum = |name| pages.iter().map(|page| page.value(name, &[])).sum::<f64>();
    assert_eq!(sum("etcd_server_has_leader"), 3.0);
    assert_eq!(sum("etcd_server_is_leader"), 1.0);
    assert_eq!(sum("etcd_server_is_learner"), 0.0);
    let ids: BTreeSet<String> = pages
        .iter()
        .map(|page| page.families["etcd_server_id"].samples[0].1["server_id"].clone())
        .collect();
    assert_eq!(ids.len(), 3);
    for page in &pages {
        check_read(page, PEER_METRICS_READ_BY_ALERTS);
        assert_eq!(page.values("etcd_network_known_peers", &[]), [1.0; 3]);
        assert_eq!(page.values("etcd_network_active_peers", &[]), [1.0; 2]);
        for name in ["etcd_network_peer_sent_bytes_total", "etcd_network_peer_received_bytes_total"]
        {
            let bytes = page.values(name, &[]);
            assert!(
                bytes.len() == 2 && bytes.iter().all(|bytes| *bytes > 0.0),
                "{name}: {bytes:?}"
            );
        }
        let remotes = &page.families["etcd_network_known_peers"].samples;
        assert!(remotes.iter().all(|(_, labels, _)| ids.contains(&labels["Remote"])));
        for (name, family) in &page.families {
            let is_own = name.starts_with("quoin_") || name.starts_with("go_");
            assert!(is_own || kind_in_table(name) == Some(family.kind.as_str()), "{name}");
        }
    }
}

fn bytes(text: &str) -> Bytes {
    text.as_bytes().to_vec().into()
}

/// Builds a transaction that puts two keys if `a1` has this version, and otherwise reads `a1`.
fn txn(version: i64) -> TxnRequest {
    let compare = Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Version.into(),
        key: bytes("a1"),
        target_union: Some(TargetUnion::Version(version)),
        ..Compare::default()
    };
    let operation = |request| RequestOp { request: Some(request) };
    let read = RangeRequest { key: bytes("a1"), ..RangeRequest::default() };
    TxnRequest {
        compare: vec![compare],
        success: vec![
            operation(Request::RequestPut(put_request("t1", "1"))),
            operation(Request::RequestPut(put_request("t2", "2"))),
        ],
        failure: vec![operation(Request::RequestRange(read))],
    }
}

/// The expected increase of a metric after `traffic`, in both etcd and quoin: (name, labels,
/// delta).
type Added = (&'static str, &'static [(&'static str, &'static str)], f64);
const ADDED: &[Added] = &[
    ("etcd_mvcc_put_total", &[], 14.0),
    ("etcd_mvcc_delete_total", &[], 2.0),
    // The put and the delete with `prev_kv`, and the transaction with two puts.
    ("etcd_mvcc_txn_total", &[], 3.0),
    ("etcd_debugging_mvcc_keys_total", &[], 10.0),
    ("etcd_debugging_mvcc_events_total", &[], EVENTS as f64),
    ("etcd_debugging_mvcc_pending_events_total", &[], 0.0),
    ("etcd_debugging_mvcc_watch_stream_total", &[], 1.0),
    ("etcd_debugging_mvcc_watcher_total", &[], 1.0),
    ("etcd_debugging_mvcc_slow_watcher_total", &[], 0.0),
    ("etcd_debugging_mvcc_current_revision", &[], 15.0),
    // From -1 (never compacted) to 5.
    ("etcd_debugging_mvcc_compact_revision", &[], 6.0),
    ("etcd_debugging_lease_granted_total", &[], 1.0),
    ("etcd_debugging_lease_renewed_total", &[], 2.0),
    ("etcd_debugging_lease_revoked_total", &[], 1.0),
    ("etcd_debugging_lease_ttl_total_count", &[], 1.0),
    ("etcd_debugging_lease_ttl_total_sum", &[], 600.0),
    ("grpc_server_started_total", &[("grpc_method", "Put")], 12.0),
    ("grpc_server_msg_received_total", &[("grpc_method", "Put")], 12.0),
    ("grpc_server_msg_sent_total", &[("grpc_method", "Put")], 12.0),
    ("grpc_server_handled_total", &[("grpc_method", "Put"), ("grpc_code", "OK")], 12.0),
    ("grpc_server_handled_total", &[("grpc_method", "Range"), ("grpc_code", "OK")], 4.0),
    ("grpc_server_handled_total", &[("grpc_method", "Range"), ("grpc_code", "OutOfRange")], 1.0),
    ("grpc_server_handled_total", &[("grpc_method", "Txn"), ("grpc_code", "OK")], 2.0),
    ("grpc_server_handled_total", &[("grpc_method", "Compact"), ("grpc_code", "OK")], 1.0),
    ("grpc_server_msg_sent_total", &[("grpc_method", "LeaseKeepAlive")], 2.0),
    ("grpc_server_handled_total", &[("grpc_method", "LeaseKeepAlive"), ("grpc_code", "OK")], 1.0),
    ("grpc_server_started_total", &[("grpc_method", "Watch")], 1.0),
    ("etcd_server_client_requests_total", &[("type", "stream")], 2.0),
    ("etcd_server_client_requests_total", &[("type", "unary")], 23.0),
];
/// Expected increases of the metrics that etcd has since 3.7.
const ADDED_SINCE_3_7: &[Added] = &[
    ("etcd_debugging_mvcc_total_put_size_in_bytes", &[], 69.0),
    ("etcd_server_request_duration_seconds_count", &[("type", "Put")], 12.0),
    ("etcd_server_request_duration_seconds_count", &[("type", "Range")], 5.0),
    ("etcd_server_request_duration_seconds_count", &[("type", "Txn")], 2.0),
    ("etcd_server_apply_duration_seconds_count", &[("op", "Put"), ("success", "true")], 12.0),
    ("etcd_server_apply_duration_seconds_count", &[("op", "Txn"), ("success", "true")], 2.0),
    ("etcd_server_range_duration_seconds_count", &[("success", "true")], 4.0),
];
/// The reads in `traffic`: five ranges, one range in a transaction, two comparisons and two
/// `prev_kv` lookups.
const RANGES: f64 = 10.0;
/// The number of events that the watcher in `traffic` receives.
const EVENTS: usize = 14;

/// Sends a known number of requests of every kind. Returns the watch stream, to keep it open.
async fn traffic(url: &str) -> WatchStream {
    let (key, end) = (bytes("a"), bytes("b"));
    let create = WatchCreateRequest { key, range_end: end, ..WatchCreateRequest::default() };
    let mut watch = WatchStream::open(rpc::streams(url), create).await.expect("a stream");
    watch.next(PATIENCE).await.expect("an open stream").expect("the watcher is created");
    let mut kv = rpc::kv(rpc::channel(url, CALL_TIMEOUT));
    for number in 0..10 {
        kv.put(put_request(format!("a{number}"), "val")).await.expect("a put");
    }
    let previous = PutRequest { prev_kv: true, ..put_request("a1", "new") };
    kv.put(previous).await.expect("a put with prev_kv");
    for limit in 0..4 {
        let (key, range_end) = (bytes("a"), bytes("b"));
        let range = RangeRequest { key, range_end, limit, ..RangeRequest::default() };
        kv.range(range).await.expect("a range");
    }
    let future = RangeRequest { key: bytes("a"), revision: 1000, ..RangeRequest::default() };
    kv.range(future).await.expect_err("a range at a future revision");
    kv.txn(txn(2)).await.expect("a transaction that puts");
    kv.txn(txn(7)).await.expect("a transaction that reads");
    let delete = DeleteRangeRequest { key: bytes("a2"), prev_kv: true, ..Default::default() };
    kv.delete_range(delete).await.expect("a deletion");
    let mut lease = rpc::lease(rpc::channel(url, CALL_TIMEOUT));
    lease.lease_grant(LeaseGrantRequest { ttl: 600, id: 7 }).await.expect("a lease");
    let renewals = vec![LeaseKeepAliveRequest { id: 7 }; 2];
    let renewals = lease.lease_keep_alive(tokio_stream::iter(renewals)).await.expect("a stream");
    let mut renewals = renewals.into_inner();
    while renewals.message().await.expect("a renewal").is_some() {}
    kv.put(PutRequest { lease: 7, ..put_request("a3", "leased") })
        .await
        .expect("a put with a lease");
    lease.lease_revoke(LeaseRevokeRequest { id: 7 }).await.expect("a revoke");
    let compaction = CompactionRequest { revision: 5, physical: true };
    kv.compact(compaction).await.expect("a compaction");
    let mut events = 0;
    while events < EVENTS {
        let response = watch.next(PATIENCE).await.expect("an open stream");
        events += response.expect("all events arrive").events.len();
    }
    watch
}

/// Starts `program`, runs `traffic`, and checks by how much each metric increased.
fn check_added(program: &Path, label: &str, (ranges, since_3_7): (f64, bool)) {
    let (_cluster, url) = Cluster::alone(program, label, &[]);
    // A member publishes its name and version through Raft, some time after startup.
    let version = |page: &Page| page.families.contains_key("etcd_cluster_version");
    let before = wait_for(&url, "a cluster version", version);
    let runtime = runtime();
    let _watch = runtime.block_on(traffic(&url));
    let more: &[Added] = if since_3_7 { ADDED_SINCE_3_7 } else { &[] };
    let ranges: Added = ("etcd_mvcc_range_total", &[], ranges);
    let wrong = |after: &Page| -> Vec<String> {
        let sum = |page: &Page, name, labels| page.values(name, labels).iter().sum::<f64>();
        let added = ADDED.iter().chain(more).chain([&ranges]).map(|(name, labels, wanted)| {
            let added = sum(after, name, labels) - sum(&before, name, labels);
            (added != *wanted).then(|| format!("{name}{labels:?}: got {added}, expected {wanted}"))
        });
        added.flatten().collect()
    };
    // An RPC is counted as handled shortly after the client receives the response.
    wait::until_value(
        &format!("{label} has counted every RPC"),
        || wrong(&page(&url)),
        Vec::is_empty,
    );
}

#[test]
fn counters_match_known_traffic() {
    check_added(&programs::subject_etcd(), "metrics-counts", (RANGES, true));
}

#[test]
fn etcd_counters_match_known_traffic() {
    let reference = programs::reference_etcd();
    let since_3_7 = programs::etcd_version(&reference) >= TABLE_VERSION;
    // etcd counts one more range, with which compaction reads the current revision.
    check_added(&reference, "metrics-counts-reference", (RANGES + 1.0, since_3_7));
}

/// Entries replayed at startup were already counted by the previous process.
#[test]
fn restart_does_not_recount_replayed_entries() {
    let mut cluster = Cluster::start(&programs::subject_etcd(), 1, "metrics-restart");
    let url = cluster.endpoints().remove(0);
    let ctl = cluster.ctl_all();
    (0..5).for_each(|_| drop(ctl.ok(&["put", "key", "value"])));
    assert_eq!(page(&url).value("etcd_mvcc_put_total", &[]), 5.0);
    cluster.kill(0);
    cluster.start_all().expect("a restart");
    let page = page(&url);
    assert_eq!(page.value("etcd_mvcc_put_total", &[]), 0.0);
    assert_eq!(page.value("etcd_debugging_mvcc_keys_total", &[]), 1.0);
}

#[test]
fn quota_warnings_are_raised_and_cleared() {
    let settings = [("quota-backend-bytes", "1000000")];
    let (mut cluster, url) = Cluster::alone(&programs::subject_etcd(), "metrics-quota", &settings);
    let ctl = cluster.ctl_all();
    let warnings = |page: &Page| -> Vec<f64> {
        let of = |percent| page.value("quoin_quota_warning", &[("percent", percent)]);
        ["75", "85", "95"].map(of).to_vec()
    };
    let value = "v".repeat(100_000);
    let mut seen = BTreeSet::new();
    for _ in 0..9 {
        ctl.ok(&["put", "key", &value]);
        seen.insert(warnings(&page(&url)).iter().sum::<f64>() as u32);
    }
    assert_eq!(seen, BTreeSet::from([0, 1, 2]));
    // This value still fits, but leaves the store almost full.
    ctl.ok(&["put", "key", &"v".repeat(60_000)]);
    let full = page(&url);
    assert_eq!(warnings(&full), [1.0; 3]);
    assert_eq!(full.value("etcd_server_quota_backend_bytes", &[]), 1_000_000.0);
    // The warning must be logged even though no further write follows.
    let said = "\"percent-used\":95";
    cluster.wait_log(0, said);
    ctl.ok(&["put", "key", "small"]);
    ctl.ok(&["compaction", "12", "--physical"]);
    let page = page(&url);
    assert_eq!(warnings(&page), [0.0; 3]);
    assert_eq!(page.value("etcd_debugging_mvcc_db_compaction_keys_total", &[]), 10.0);
    let compactions = "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds_count";
    assert_eq!(page.value(compactions, &[]), 1.0);
}

/// The leader sends a snapshot to a member that has fallen too far behind.
#[test]
fn snapshots_between_members_are_counted() {
    let settings = [("snapshot-count", "50"), ("snapshot-catchup-entries", "5")];
    let subject = programs::subject_etcd();
    let mut cluster = Cluster::start_with(&subject, 3, "metrics-snapshots", &settings);
    let urls = cluster.endpoints();
    let leads = |url: &String| page(url).value("etcd_server_is_leader", &[]) > 0.0;
    let leader = urls.iter().position(leads).expect("a leader");
    let away = (leader + 1) % 3;
    cluster.kill(away);
    runtime().block_on(async {
        let mut kv = rpc::kv(rpc::channel(&urls[leader], CALL_TIMEOUT));
        for number in 0..400 {
            kv.put(put_request("key", number.to_string())).await.expect("a put");
        }
    });
    cluster.start_all().expect("a restart");
    let taken = "etcd_network_snapshot_receive_success";
    let receiver = wait_for(&urls[away], "a snapshot", |page| {
        page.values(taken, &[]).iter().sum::<f64>() > 0.0
    });
    let sent = "etcd_network_snapshot_send_success";
    let sender = wait_for(&urls[leader], "the snapshot send to complete", |page| {
        page.values(sent, &[]).iter().sum::<f64>() > 0.0
    });
    let sum = |page: &Page, name| page.values(name, &[]).iter().sum::<f64>();
    for (page, counted) in [
        (&receiver, "etcd_network_snapshot_receive_total_duration_seconds_count"),
        (&receiver, "etcd_snap_db_save_total_duration_seconds_count"),
        (&sender, "etcd_network_snapshot_send_total_duration_seconds_count"),
        (&sender, "etcd_disk_backend_snapshot_duration_seconds_count"),
    ] {
        assert!(sum(page, counted) >= 1.0, "{counted}");
    }
    for (page, now) in [
        (&receiver, "etcd_network_snapshot_receive_inflights_total"),
        (&receiver, "etcd_server_snapshot_apply_in_progress_total"),
        (&sender, "etcd_network_snapshot_send_inflights_total"),
    ] {
        assert_eq!(sum(page, now), 0.0, "{now}");
    }
    let commits = sum(&sender, "etcd_disk_backend_commit_duration_seconds_count");
    assert!(commits > 0.0 && sum(&sender, "quoin_background_written_bytes_total") > 0.0);
    assert!(sum(&sender, "quoin_segment_live_bytes") > 0.0);
}

#[test]
fn alarm_gauge_is_set_while_the_alarm_is_raised() {
    let (cluster, url) = Cluster::alone(&programs::subject_etcd(), "metrics-alarm", &[]);
    let ctl = cluster.ctl_all();
    let alarm = |kind| page(&url).value("etcd_debugging_server_alarms", &[("alarm_type", kind)]);
    assert_eq!((alarm("NOSPACE"), alarm("CORRUPT")), (0.0, 0.0));
    let id = page(&url).families["etcd_server_id"].samples[0].1["server_id"].clone();
    let member_id = u64::from_str_radix(&id, 16).expect("a hexadecimal ID");
    raise_alarm(&url, member_id, AlarmType::Nospace);
    assert_eq!((alarm("NOSPACE"), alarm("CORRUPT")), (1.0, 0.0));
    ctl.ok(&["alarm", "disarm"]);
    assert_eq!(alarm("NOSPACE"), 0.0);
}

/// The corruption check raises its alarm for the ID 0 if no majority agrees, and an alarm outlives
/// the removal of its member. Both stop writes.
#[test]
fn alarm_gauge_includes_alarms_of_no_current_member() {
    let (cluster, url) = Cluster::alone(&programs::subject_etcd(), "metrics-other-alarm", &[]);
    let ctl = cluster.ctl_all();
    for (member_id, kind) in [(0, AlarmType::Corrupt), (0xabc, AlarmType::Nospace)] {
        let id = format!("{member_id:x}");
        let labels = [("alarm_type", kind.as_str_name()), ("server_id", id.as_str())];
        let gauge = || page(&url).values("etcd_debugging_server_alarms", &labels);

        raise_alarm(&url, member_id, kind);
        assert_eq!(gauge(), [1.0]);
        ctl.ok(&["alarm", "disarm"]);
        assert!(gauge().is_empty());
    }
}

fn raise_alarm(url: &str, member_id: u64, kind: AlarmType) {
    let action = AlarmAction::Activate.into();
    let raise = AlarmRequest { action, member_id, alarm: kind.into() };
    let raised = runtime()
        .block_on(async { rpc::maintenance(rpc::channel(url, CALL_TIMEOUT)).alarm(raise).await });
    raised.expect("an alarm");
}

/// `etcdctl check datascale` reads the member's memory use from `/metrics`, before and after its
/// load.
#[test]
fn check_datascale_reads_memory_from_metrics() {
    for program in [programs::subject_etcdctl(), programs::reference_etcdctl()] {
        let (cluster, url) = Cluster::alone(&programs::subject_etcd(), "metrics-datascale", &[]);
        let ctl = Etcdctl::new(&program, &cluster.endpoints());
        let outcome = ctl.run(&["check", "datascale", "--load=s"]);
        let said = format!("{}{}", outcome.stdout, outcome.stderr);
        assert!(said.contains("PASS: Approximate system memory used"), "{program:?}: {outcome:?}");
        assert!(page(&url).value("etcd_mvcc_put_total", &[]) >= 10_000.0);
    }
}

/// Returns an unstarted member with `--listen-metrics-urls` set to `urls`, and the server binary.
fn with_listeners(dir: &Path, urls: &str) -> (Member, PathBuf) {
    let mut member = Member::single_member(dir, "m1");
    member.set("listen-metrics-urls", urls);
    (member, programs::subject_etcd())
}

#[test]
fn metrics_listeners_serve_metrics_and_health() {
    let dir = TempDir::new("metrics-listeners");
    let urls = [0, 1].map(|_| format!("http://127.0.0.1:{}", free_port()));
    let (member, program) = with_listeners(dir.path(), &urls.join(","));
    let mut server = member.launch(&program, dir.path()).start();
    for url in &urls {
        assert_eq!(page(url).value("etcd_server_has_leader", &[]), 1.0);
        let (status, body) = rpc::http_get(url, "/health");
        assert_eq!(status, 200, "{body}");
        assert_eq!(body, r#"{"health":"true","reason":""}"#);
        assert_eq!(rpc::http_get(url, "/version").0, 404);
    }
    let healthy = page(&member.client_url).value("etcd_server_health_success", &[]);
    assert_eq!(healthy, 2.0);
    // Handler latency is measured only with `--metrics=extensive`.
    let page = page(&urls[0]);
    assert!(!page.families.contains_key("grpc_server_handling_seconds"));
    let served = page.value("promhttp_metric_handler_requests_total", &[("code", "200")]);
    assert_eq!(served, 3.0);
    server.stop();
}

#[test]
fn https_metrics_listener_requires_a_certificate() {
    let dir = TempDir::new("metrics-secure");
    let url = format!("https://127.0.0.1:{}", free_port());
    let (member, program) = with_listeners(dir.path(), &url);
    let error = Server::start(&member.launch(&program, dir.path())).expect_err("a refusal");
    let said = "client TLS key/cert (--cert-file, --key-file) must be provided for metrics \
                secure url";
    assert!(error.contains(said), "{error}");
}
