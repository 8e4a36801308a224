//! Checks which RPCs a lagging member without a quorum still serves, against the table in
//! `docs/reference/consistency.md` and against upstream etcd.

use std::path::Path;
use std::pin::Pin;
use std::time::Duration;

use quoin_api::etcdserverpb::cluster_client::ClusterClient;
use quoin_api::etcdserverpb::request_op::Request as Operation;
use quoin_api::etcdserverpb::watch_client::WatchClient;
use quoin_api::etcdserverpb::watch_request::RequestUnion;
use quoin_api::etcdserverpb::{
    AlarmRequest, CompactionRequest, DefragmentRequest, DeleteRangeRequest, HashKvRequest,
    HashRequest, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest, LeaseRevokeRequest,
    LeaseTimeToLiveRequest, MemberListRequest, MoveLeaderRequest, PutRequest, RangeRequest,
    SnapshotRequest, StatusRequest, TxnRequest, WatchCreateRequest, WatchRequest,
};
use quoin_api::healthpb::HealthCheckRequest;
use quoin_api::healthpb::health_client::HealthClient;
use quoin_tests::blocking::txn_of;
use quoin_tests::cluster::Cluster;
use quoin_tests::load::runtime;
use quoin_tests::programs::{self, etcd_version, reference_etcd, subject_etcd};
use quoin_tests::rpc;
use quoin_tests::wait;
use rustix::process::Signal;
use tonic::transport::Channel;
use tonic::{Request, Status};

/// The state that a member needs in order to serve an RPC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Needs {
    /// Only its own applied state.
    Itself,
    /// Confirmation from a quorum.
    Quorum,
}
use Needs::{Itself, Quorum};

type PendingRpc = Pin<Box<dyn Future<Output = Result<(), Status>> + Send>>;
type Calls = Vec<(&'static str, Needs, PendingRpc)>;

/// Timeout of one RPC. Local RPCs return immediately. The timeout exceeds an election, so that a
/// member has enough time to wrongly serve an RPC that needs a quorum.
const PATIENCE: Duration = Duration::from_secs(4);
const LEASE: i64 = 7;

fn answered<T>(call: impl Future<Output = Result<T, Status>> + Send + 'static) -> PendingRpc {
    Box::pin(async move { call.await.map(drop) })
}

fn range(serializable: bool) -> RangeRequest {
    RangeRequest { key: "key".into(), serializable, ..Default::default() }
}

/// Returns a put to a separate key, because it may still commit once the quorum is back.
fn put() -> PutRequest {
    PutRequest { key: "perhaps".into(), value: "lost".into(), ..Default::default() }
}

fn kv_calls(channel: &Channel, minor: u32) -> Calls {
    let client = || rpc::kv(channel.clone());
    let ranged = |serializable| {
        let mut kv = client();
        answered(async move { kv.range(range(serializable)).await })
    };
    let streamed = |serializable| {
        let mut kv = client();
        answered(
            async move { kv.range_stream(range(serializable)).await?.into_inner().message().await },
        )
    };
    let tried = |request: TxnRequest| {
        let mut kv = client();
        answered(async move { kv.txn(request).await })
    };
    let (mut putting, mut deleting, mut compacting) = (client(), client(), client());
    let delete = DeleteRangeRequest { key: "perhaps".into(), ..Default::default() };
    let compact = CompactionRequest { revision: 2, physical: false };
    let mut calls: Calls = vec![
        ("range", Quorum, ranged(false)),
        ("serializable range", Itself, ranged(true)),
        ("put", Quorum, answered(async move { putting.put(put()).await })),
        ("delete", Quorum, answered(async move { deleting.delete_range(delete).await })),
        ("compact", Quorum, answered(async move { compacting.compact(compact).await })),
        ("txn that writes", Quorum, tried(txn_of([Operation::RequestPut(put())]))),
        ("txn that reads", Quorum, tried(txn_of([Operation::RequestRange(range(false))]))),
        ("serializable txn", Itself, tried(txn_of([Operation::RequestRange(range(true))]))),
        (
            "txn that reads both ways",
            Quorum,
            tried(txn_of([true, false].map(|it| Operation::RequestRange(range(it))))),
        ),
        ("txn inside a txn", Quorum, tried(txn_of([Operation::RequestTxn(txn_of([]))]))),
        ("txn without operations", Itself, tried(txn_of([]))),
    ];
    if minor >= 7 {
        calls.push(("range stream", Quorum, streamed(false)));
        calls.push(("serializable range stream", Itself, streamed(true)));
    }
    calls
}

fn lease_calls(channel: &Channel) -> Calls {
    let client = || rpc::lease(channel.clone());
    let (mut grant, mut revoke, mut time, mut list, mut renew) =
        (client(), client(), client(), client(), client());
    let grant = async move { grant.lease_grant(LeaseGrantRequest { id: 0, ttl: 60 }).await };
    let revoke = async move { revoke.lease_revoke(LeaseRevokeRequest { id: LEASE }).await };
    let ask = LeaseTimeToLiveRequest { id: LEASE, keys: false };
    let time = async move { time.lease_time_to_live(ask).await };
    let list = async move { list.lease_leases(LeaseLeasesRequest {}).await };
    let renewals = tokio_stream::iter([LeaseKeepAliveRequest { id: LEASE }]);
    let renew = async move {
        let mut answers = renew.lease_keep_alive(renewals).await?.into_inner();
        answers.message().await?.ok_or_else(|| Status::unavailable("the stream ended"))
    };
    vec![
        ("lease grant", Quorum, answered(grant)),
        ("lease revoke", Quorum, answered(revoke)),
        ("lease keep alive", Quorum, answered(renew)),
        ("lease time to live", Quorum, answered(time)),
        ("lease list", Itself, answered(list)),
    ]
}

fn cluster_calls(channel: &Channel, minor: u32) -> Calls {
    let listed = |linearizable| {
        let mut cluster = ClusterClient::new(channel.clone());
        answered(async move { cluster.member_list(MemberListRequest { linearizable }).await })
    };
    let mut calls: Calls = vec![("member list of its own", Itself, listed(false))];
    // etcd 3.4 has no linearizable member list.
    if minor >= 5 {
        calls.push(("member list", Quorum, listed(true)));
    }
    calls
}

fn maintenance_calls(channel: &Channel) -> Calls {
    let client = || rpc::maintenance(channel.clone());
    let mut alarm = client();
    let alarm = async move { alarm.alarm(AlarmRequest::default()).await };
    let mut status = client();
    let status = async move { status.status(StatusRequest {}).await };
    let mut defragment = client();
    let defragment = async move { defragment.defragment(DefragmentRequest {}).await };
    let mut hash = client();
    let hash = async move { hash.hash(HashRequest {}).await };
    let mut hash_kv = client();
    let hash_kv = async move { hash_kv.hash_kv(HashKvRequest { revision: 0 }).await };
    let mut snapshot = client();
    let snapshot =
        async move { snapshot.snapshot(SnapshotRequest {}).await?.into_inner().message().await };
    let mut transfer = client();
    let transfer = async move { transfer.move_leader(MoveLeaderRequest { target_id: 1 }).await };
    let mut health = HealthClient::new(channel.clone());
    let health = async move { health.check(HealthCheckRequest::default()).await };
    vec![
        ("alarm list", Quorum, answered(alarm)),
        ("status", Itself, answered(status)),
        ("defragment", Itself, answered(defragment)),
        ("hash", Itself, answered(hash)),
        ("hash of the keys", Itself, answered(hash_kv)),
        ("snapshot", Itself, answered(snapshot)),
        ("move leader", Quorum, answered(transfer)),
        ("health", Itself, answered(health)),
    ]
}

fn watch_calls(channel: &Channel) -> Calls {
    let watched = |requires_leader: bool| {
        let mut watch = WatchClient::new(channel.clone());
        let create = WatchCreateRequest { key: "key".into(), ..Default::default() };
        let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests =
            tokio_stream::StreamExt::chain(tokio_stream::iter([create]), tokio_stream::pending());
        let mut request = Request::new(requests);
        if requires_leader {
            request.metadata_mut().insert("hasleader", "true".parse().expect("a word"));
        }
        answered(async move { watch.watch(request).await?.into_inner().message().await })
    };
    vec![("watch", Itself, watched(false)), ("watch with a leader", Quorum, watched(true))]
}

/// Sends all RPCs concurrently and returns, for each, whether it succeeded in time.
async fn ask(url: &str, minor: u32, has_lost_leader: bool) -> Vec<(&'static str, Needs, bool)> {
    let channel = rpc::channel(url, PATIENCE);
    let mut calls = kv_calls(&channel, minor);
    calls.extend(lease_calls(&channel));
    calls.extend(cluster_calls(&channel, minor));
    calls.extend(maintenance_calls(&channel));
    let is_known = |call: &(&'static str, Needs, PendingRpc)| {
        has_lost_leader || call.0 != "watch with a leader"
    };
    calls.extend(watch_calls(&channel).into_iter().filter(is_known));
    let mut asked = tokio::task::JoinSet::new();
    for (name, needs, call) in calls {
        asked.spawn(async move {
            let outcome = tokio::time::timeout(PATIENCE, call).await;
            (name, needs, matches!(outcome, Ok(Ok(()))))
        });
    }
    asked.join_all().await
}

#[track_caller]
fn assert_as_in_the_table(program: &Path, when: &str, asked: Vec<(&'static str, Needs, bool)>) {
    for (name, needs, was_answered) in asked {
        let expected = needs == Itself;
        assert_eq!(was_answered, expected, "{}, {when}: {name}", program.display());
    }
}

/// Suspends one member while the others make progress, then resumes it in isolation and checks
/// which RPCs it serves. `leads_at_first` selects the leader instead of a follower.
fn check(program: &Path, leads_at_first: bool) {
    let minor = etcd_version(program).minor;
    let mut cluster = Cluster::start(program, 3, "consistency");
    let urls = cluster.endpoints();
    let runtime = runtime();
    let _guard = runtime.enter();
    let leader = runtime.block_on(cluster.leader());
    let lagging = if leads_at_first { leader } else { (leader + 1) % 3 };
    let others = [(lagging + 1) % 3, (lagging + 2) % 3];
    let write = |at: usize, value: &'static str| {
        let put = || PutRequest { key: "key".into(), value: value.into(), ..Default::default() };
        let mut kv = rpc::kv(rpc::channel(&urls[at], PATIENCE));
        // Retry while the remaining members elect a leader.
        runtime.block_on(wait::until_ok_async("a quorum accepts a write", async || {
            kv.put(put()).await
        }));
    };
    let mut lease = rpc::lease(rpc::channel(&urls[leader], wait::DEADLINE));
    let grant = LeaseGrantRequest { id: LEASE, ttl: 600 };
    runtime.block_on(async { lease.lease_grant(grant).await }).expect("a quorum");
    write(leader, "old");
    // The member misses a write and resumes without a quorum, still believing in the old leader.
    cluster.server(lagging).signal(Signal::STOP);
    write(others[0], "new");
    others.iter().for_each(|&other| cluster.server(other).signal(Signal::STOP));
    cluster.server(lagging).signal(Signal::CONT);
    let asked = runtime.block_on(ask(&urls[lagging], minor, false));
    assert_as_in_the_table(program, "right after resuming", asked);
    let asked = runtime.block_on(ask(&urls[lagging], minor, true));
    assert_as_in_the_table(program, "after losing the leader", asked);
    let mut probes = vec![("/health", 503), ("/version", 200)];
    if minor >= 7 {
        probes.extend([("/health?serializable=true", 200), ("/livez", 200)]);
    }
    // etcd blocks on these probes instead of responding.
    if !programs::is_upstream(program) {
        let own = [("/readyz", 503), ("/v2/keys", 200), ("/v2/keys?quorum=true", 500)];
        probes.extend(own);
    }
    for (path, code) in probes {
        let (found, body) = rpc::http_get(&urls[lagging], path);
        assert_eq!(found, code, "{}: {path}: {body}", program.display());
    }
    others.iter().for_each(|&other| cluster.server(other).signal(Signal::CONT));
    let fresh = runtime.block_on(wait::until_ok_async("the quorum is back", async || {
        rpc::kv(rpc::channel(&urls[lagging], PATIENCE)).range(range(false)).await
    }));
    assert_eq!(fresh.into_inner().kvs[0].value, "new", "{}", program.display());
}

/// `alarm list` and the other reads that etcd sends through Raft must not be served from the local
/// view, which may be stale.
#[test]
fn isolated_follower_serves_only_local_rpcs() {
    check(&subject_etcd(), false);
}

/// The member does not yet know that another leader has been elected.
#[test]
fn deposed_leader_serves_only_local_rpcs() {
    check(&subject_etcd(), true);
}

#[test]
fn isolated_etcd_follower_serves_the_same_rpcs() {
    check(&reference_etcd(), false);
}
