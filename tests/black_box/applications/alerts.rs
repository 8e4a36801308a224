//! Checks etcd's standard alerts and dashboard panels with a real Prometheus: injects faults into a
//! cluster and expects the matching alert to fire.
//!
//! The expressions and thresholds follow etcd's monitoring mixin, without the `for` durations.
//! `etcdDatabaseHighFragmentationRatio` is omitted, because it calls for a defragmentation, which
//! quoin never needs (see `docs/reference/metrics.md`).

use std::time::{Duration, Instant};

use prost::Message as _;
use quoin_api::etcdserverpb::auth_client::AuthClient;
use quoin_api::etcdserverpb::{AuthUserGrantRoleRequest, PutRequest};
use quoin_tests::cluster::{Cluster, make_leader, wait_for_leader};
use quoin_tests::flood::Flood;
use quoin_tests::hung_disk::HungDisk;
use quoin_tests::prometheus::Prometheus;
use quoin_tests::{load, programs, rpc};
use rustix::process::Signal;

/// Timeout for an alert to fire.
const PATIENCE: Duration = Duration::from_secs(90);
const CALL_TIMEOUT: Duration = Duration::from_secs(20);
const QUOTA_BYTES: f64 = 20e6;

const MEMBERS_DOWN: &str = "max without (endpoint) (sum without (instance) (up == bool 0) or \
    count without (To) (sum without (instance) \
    (rate(etcd_network_peer_sent_failures_total[2m])) > 0.01)) > 0";
const INSUFFICIENT: &str = "sum without (instance) (up == bool 1) < \
    (count without (instance) (up) + 1) / 2";
const NO_LEADER: &str = "etcd_server_has_leader == 0";
/// The subquery step is in seconds here, instead of the mixin's minutes.
const LEADER_CHANGES: &str = "increase((max without (instance) \
    (etcd_server_leader_changes_seen_total) or \
    0 * absent(etcd_server_leader_changes_seen_total))[15m:1s]) >= 4";
const FAILED_REQUESTS: &str = "100 * sum without (grpc_type, grpc_code) \
    (rate(grpc_server_handled_total{grpc_code=~\"Unknown|FailedPrecondition|ResourceExhausted|\
    Internal|Unavailable|DataLoss|DeadlineExceeded\"}[5m])) / \
    sum without (grpc_type, grpc_code) (rate(grpc_server_handled_total[5m])) > 5";
const SLOW_REQUESTS: &str = "histogram_quantile(0.99, sum without (grpc_type) \
    (rate(grpc_server_handling_seconds_bucket{grpc_method!=\"Defragment\",\
    grpc_type=\"unary\"}[5m]))) > 0.15";
const SLOW_PEERS: &str = "histogram_quantile(0.99, \
    rate(etcd_network_peer_round_trip_time_seconds_bucket[5m])) > 0.15";
const FAILED_PROPOSALS: &str = "rate(etcd_server_proposals_failed_total[15m]) > 5";
const SLOW_SYNCS: &str = "histogram_quantile(0.99, \
    rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m])) > 1";
const SLOW_COMMITS: &str = "histogram_quantile(0.99, \
    rate(etcd_disk_backend_commit_duration_seconds_bucket[5m])) > 0.25";
const LOW_SPACE: &str = "100 * last_over_time(etcd_mvcc_db_total_size_in_bytes[5m]) / \
    last_over_time(etcd_server_quota_backend_bytes[5m]) > 95";
const GROWTH: &str = "predict_linear(etcd_mvcc_db_total_size_in_bytes[4h], 4 * 60 * 60) > \
    etcd_server_quota_backend_bytes";

/// Alerts that must never fire for a healthy cluster, even on a busy machine.
const QUIET: [&str; 7] = [
    MEMBERS_DOWN,
    INSUFFICIENT,
    NO_LEADER,
    LEADER_CHANGES,
    FAILED_REQUESTS,
    FAILED_PROPOSALS,
    LOW_SPACE,
];

/// The queries of the dashboard panels.
const PANELS: [&str; 19] = [
    "sum(etcd_server_has_leader)",
    "sum(rate(grpc_server_started_total{grpc_type=\"unary\"}[1m]))",
    "sum(rate(grpc_server_handled_total{grpc_type=\"unary\",grpc_code=~\"Unknown|Unavailable|\
     FailedPrecondition\"}[1m]))",
    "sum(grpc_server_started_total{grpc_service=\"etcdserverpb.Watch\",\
     grpc_type=\"bidi_stream\"}) - sum(grpc_server_handled_total{\
     grpc_service=\"etcdserverpb.Watch\",grpc_type=\"bidi_stream\"})",
    "sum(grpc_server_started_total{grpc_service=\"etcdserverpb.Lease\",\
     grpc_type=\"bidi_stream\"}) - sum(grpc_server_handled_total{\
     grpc_service=\"etcdserverpb.Lease\",grpc_type=\"bidi_stream\"})",
    "etcd_mvcc_db_total_size_in_bytes",
    "histogram_quantile(0.99, sum by (instance, le) \
     (rate(etcd_disk_wal_fsync_duration_seconds_bucket[1m])))",
    "sum by (instance, le) (rate(etcd_disk_backend_commit_duration_seconds_bucket[1m]))",
    "process_resident_memory_bytes",
    "rate(etcd_network_client_grpc_received_bytes_total[1m])",
    "rate(etcd_network_client_grpc_sent_bytes_total[1m])",
    "sum by (instance) (rate(etcd_network_peer_received_bytes_total[1m]))",
    "sum by (instance) (rate(etcd_network_peer_sent_bytes_total[1m]))",
    "sum(rate(etcd_server_proposals_failed_total[1m]))",
    "sum(etcd_server_proposals_pending)",
    "sum(rate(etcd_server_proposals_committed_total[1m]))",
    "sum(rate(etcd_server_proposals_applied_total[1m]))",
    "changes(etcd_server_leader_changes_seen_total[1d])",
    "histogram_quantile(0.99, sum by (instance, le) \
     (rate(etcd_network_peer_round_trip_time_seconds_bucket[1m])))",
];

fn put(value_bytes: usize) -> PutRequest {
    PutRequest { key: "k".into(), value: vec![7; value_bytes].into(), ..PutRequest::default() }
}

/// Transfers leadership to the next member five times.
async fn change_leaders(urls: &[String]) {
    for _ in 0..5 {
        let leader = wait_for_leader(urls, 0).await;
        make_leader(urls, (leader + 1) % urls.len()).await;
        // Let Prometheus scrape each change before the next one.
        tokio::time::sleep(Duration::from_secs(2)).await;
    }
}

/// Sends failing requests, then writes until the quota is nearly exhausted.
async fn misuse(urls: &[String]) {
    let mut auth = AuthClient::new(rpc::channel(&urls[0], CALL_TIMEOUT));
    let mut kv = rpc::kv(rpc::channel(&urls[0], CALL_TIMEOUT));
    for _ in 0..5 {
        let request = AuthUserGrantRoleRequest { user: "nobody".to_owned(), role: "r".to_owned() };
        auth.user_grant_role(request).await.expect_err("there is no such user");
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    const VALUE_BYTES: usize = 400_000;
    for _ in 0..(0.97 * QUOTA_BYTES) as usize / VALUE_BYTES {
        kv.put(put(VALUE_BYTES)).await.expect("the put is within the quota");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Repeatedly suspends a member until `is_noticed` returns true. Peers probe every four seconds, so
/// the cycle length must not divide that interval, or every probe could miss the pauses.
fn stutter(cluster: &mut Cluster, member: usize, is_noticed: impl Fn() -> bool) {
    let began = Instant::now();
    while !is_noticed() && began.elapsed() < PATIENCE {
        for (signal, time) in [(Signal::STOP, 2_800), (Signal::CONT, 100)] {
            cluster.server(member).signal(signal);
            std::thread::sleep(Duration::from_millis(time));
        }
    }
}

#[test]
fn each_alert_fires_on_its_fault() {
    let quota = QUOTA_BYTES.to_string();
    let settings = [
        ("quota-backend-bytes", quota.as_str()),
        ("snapshot-count", "20"),
        // Enables the RPC latency histograms, which are off by default as in etcd.
        ("metrics", "extensive"),
    ];
    let mut cluster = Cluster::start_with(&programs::subject_etcd(), 3, "alerts", &settings);
    let urls = cluster.endpoints();
    let prometheus = Prometheus::start(cluster.dir(), &urls);
    let fires = |name: &str, expression: &str| prometheus.wait_for(name, expression);
    let runtime = load::runtime();
    fires("three members", "count(up == 1) == 3");
    for panel in PANELS {
        fires("panel", panel);
    }
    for alert in QUIET {
        assert!(prometheus.query(alert).is_empty(), "{alert}");
    }

    runtime.block_on(change_leaders(&urls));
    fires("etcdHighNumberOfLeaderChanges", LEADER_CHANGES);
    runtime.block_on(misuse(&urls));
    fires("etcdHighNumberOfFailedGRPCRequests", FAILED_REQUESTS);
    fires("etcdDatabaseQuotaLowSpace", LOW_SPACE);
    fires("etcdExcessiveDatabaseGrowth", GROWTH);

    // Requests wait only if every quorum has a slow disk.
    let leader = runtime.block_on(cluster.leader());
    let disks = [leader, (leader + 1) % urls.len()]
        .map(|member| HungDisk::under(cluster.server(member).pid(), Duration::from_millis(1_500)));
    let mut kv = runtime.block_on(async { rpc::kv(rpc::channel(&urls[leader], CALL_TIMEOUT)) });
    for _ in 0..6 {
        // Ignore errors: the leader may change during the stall.
        drop(runtime.block_on(kv.put(put(1))));
    }
    drop(disks);
    fires("etcdHighFsyncDurations", SLOW_SYNCS);
    fires("etcdGRPCRequestsSlow", SLOW_REQUESTS);
    let disk = HungDisk::slow_under(cluster.server(leader).pid(), Duration::from_millis(400));
    for _ in 0..40 {
        // Every 20 puts trigger a checkpoint.
        drop(runtime.block_on(kv.put(put(1))));
    }
    fires("etcdHighCommitDurations", SLOW_COMMITS);
    drop(disk);

    let leader = runtime.block_on(cluster.leader());
    let [slow, other] = [1, 2].map(|step| (leader + step) % urls.len());
    stutter(&mut cluster, slow, || !prometheus.query(SLOW_PEERS).is_empty());
    fires("etcdMemberCommunicationSlow", SLOW_PEERS);

    cluster.kill(slow);
    fires("etcdMembersDown", MEMBERS_DOWN);
    cluster.kill(other);
    fires("etcdInsufficientMembers", INSUFFICIENT);
    fires("etcdNoLeader", NO_LEADER);
    let flood =
        Flood::start(&urls[leader], 1, 6_000, "/etcdserverpb.KV/Put", &put(1).encode_to_vec());
    fires("etcdHighNumberOfFailedProposals", FAILED_PROPOSALS);
    drop(flood);
}
