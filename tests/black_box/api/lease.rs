//! Tests leases on real members: a lease lasts at least its TTL, expires soon afterward with all
//! its keys, and survives leader failures.
//!
//! Upper bounds are generous because the machine may be busy. The strict check is that no lease
//! expires early.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use quoin_api::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest, LeaseRevokeRequest,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, PutRequest, RangeRequest,
};
use quoin_tests::blocking::{get_request, put_request};
use quoin_tests::cluster::{Cluster, make_leader, wait_for_leader};
use quoin_tests::load::runtime;
use quoin_tests::programs;
use quoin_tests::rpc;
use quoin_tests::wait;
use rustix::process::Signal;
use tonic::codegen::tokio_stream::{self, StreamExt as _};
use tonic::{Request, Status};

/// Client-side timeout for each RPC.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for events that should happen promptly, such as an election or an expiry.
const SOON: Duration = wait::DEADLINE;

async fn grant(url: &str, id: i64, ttl: i64) -> Result<(i64, i64), Status> {
    let mut lease = rpc::lease(rpc::channel(url, CALL_TIMEOUT));
    let granted = lease.lease_grant(LeaseGrantRequest { ttl, id }).await?.into_inner();
    Ok((granted.id, granted.ttl))
}

async fn put(url: &str, key: &str, lease: i64) -> Result<i64, Status> {
    let put = PutRequest { lease, ..put_request(key, "") };
    let answer = rpc::kv(rpc::channel(url, CALL_TIMEOUT)).put(put).await?.into_inner();
    Ok(answer.header.map_or(0, |header| header.revision))
}

/// Returns the number of keys from `first` onward, and the revision of the read.
async fn keys(url: &str, first: &str) -> Result<(i64, i64), Status> {
    let range = RangeRequest { range_end: "\0".into(), count_only: true, ..get_request(first) };
    let answer = rpc::kv(rpc::channel(url, CALL_TIMEOUT)).range(range).await?.into_inner();
    Ok((answer.count, answer.header.map_or(0, |header| header.revision)))
}

/// Renews the leases over one keep-alive stream, and returns their TTLs.
async fn renew(url: &str, ids: &[i64]) -> Result<Vec<i64>, Status> {
    let mut lease = rpc::lease(rpc::channel(url, CALL_TIMEOUT));
    let requests: Vec<_> = ids.iter().map(|id| LeaseKeepAliveRequest { id: *id }).collect();
    let mut answers = lease.lease_keep_alive(tokio_stream::iter(requests)).await?.into_inner();
    let mut times = Vec::new();
    for id in ids {
        let Some(answer) = answers.message().await? else { break };
        assert_eq!(answer.id, *id, "responses arrive in order");
        times.push(answer.ttl);
    }
    assert!(answers.message().await?.is_none(), "the stream closes after the last response");
    Ok(times)
}

async fn time(url: &str, id: i64) -> Result<LeaseTimeToLiveResponse, Status> {
    let mut lease = rpc::lease(rpc::channel(url, CALL_TIMEOUT));
    let request = LeaseTimeToLiveRequest { id, keys: true };
    Ok(lease.lease_time_to_live(request).await?.into_inner())
}

async fn listed(url: &str) -> Result<Vec<i64>, Status> {
    let mut lease = rpc::lease(rpc::channel(url, CALL_TIMEOUT));
    let answer = lease.lease_leases(LeaseLeasesRequest {}).await?.into_inner();
    Ok(answer.leases.iter().map(|lease| lease.id).collect())
}

async fn revoke(url: &str, id: i64) -> Result<(), Status> {
    let mut lease = rpc::lease(rpc::channel(url, CALL_TIMEOUT));
    lease.lease_revoke(LeaseRevokeRequest { id }).await.map(drop)
}

/// Waits until the leases are exactly `ids`.
async fn wait_for_leases(url: &str, ids: &[i64]) {
    wait::until_ok_async(&format!("the leases are {ids:?}"), async || {
        let listed = listed(url).await.expect("a list");
        if listed == ids { Ok(()) } else { Err(format!("{listed:?}")) }
    })
    .await;
}

#[test]
fn lease_lasts_its_ttl_and_expires_with_its_keys() {
    let cluster = Cluster::start(&programs::subject_etcd(), 1, "lease");
    let url = cluster.endpoints().remove(0);
    runtime().block_on(async {
        // The server raises a short TTL to the minimum, and picks a positive ID.
        let (id, ttl) = grant(&url, 0, 1).await.expect("a grant");
        assert!(id > 0 && ttl == 2, "{id} {ttl}");
        wait_for_leases(&url, &[]).await;

        let granted = Instant::now();
        let (id, _) = grant(&url, 0, 5).await.expect("a grant");
        for key in ["a", "b", "c"] {
            put(&url, key, id).await.expect("a put");
        }
        // Keys that belong to another lease, or to none, survive the expiry.
        let (other, _) = grant(&url, 7, 600).await.expect("a grant");
        put(&url, "moved", id).await.expect("a put");
        put(&url, "moved", other).await.expect("a put");
        let before = put(&url, "plain", 0).await.expect("a put");
        let left = time(&url, id).await.expect("a time");
        assert_eq!((left.granted_ttl, left.keys.len()), (5, 3));
        wait_for_leases(&url, &[other]).await;
        assert!(granted.elapsed() >= Duration::from_secs(5), "{:?}", granted.elapsed());
        let (left, revision) = keys(&url, "a").await.expect("a count");
        assert_eq!((left, revision), (2, before + 1), "all keys are deleted in one revision");
        assert_eq!(time(&url, id).await.expect("a response").ttl, -1);
        assert_eq!(renew(&url, &[id, other, id]).await.expect("responses"), [0, 600, 0]);
        revoke(&url, other).await.expect("the lease exists");
        let again = revoke(&url, other).await.expect_err("the lease is already revoked");
        assert_eq!(again.message(), "etcdserver: requested lease not found");
        let refused = grant(&url, 1, 9_000_000_001).await.expect_err("the TTL is too large");
        assert_eq!(refused.message(), "etcdserver: too large lease TTL");
        assert_eq!(keys(&url, "a").await.expect("a count").0, 1);
    });
}

#[test]
fn every_member_serves_keep_alive_and_time_to_live() {
    all_members_serve_leases(&vec![programs::subject_etcd(); 3], "lease-members");
}

/// etcd and quoin followers forward lease requests to the leader, whichever of the two it runs.
#[test]
fn mixed_cluster_serves_leases() {
    let (subject, reference) = (programs::subject_etcd(), programs::reference_etcd());
    all_members_serve_leases(&[subject.clone(), reference, subject], "lease-mixed");
}

/// etcd honors a lease checkpoint written by quoin but never clears it, which would cut renewals
/// short. A later quoin leader must not trust that checkpoint either, because etcd may have renewed
/// the lease.
#[test]
fn renewal_under_etcd_leader_lasts_its_full_ttl() {
    let (subject, reference) = (programs::subject_etcd(), programs::reference_etcd());
    let cluster = Cluster::start_mixed(&[subject.clone(), reference, subject], "lease-renewal");
    let urls = cluster.endpoints();
    runtime().block_on(async {
        make_leader(&urls, 0).await;
        grant(&urls[0], 1, 60).await.expect("a grant");
        tokio::time::sleep(Duration::from_secs(12)).await;
        make_leader(&urls, 1).await;
        let renewed = Instant::now();
        assert_eq!(renew(&urls[1], &[1]).await.expect("a response"), [60]);
        for leads in [1, 2] {
            let left = time(&urls[leads], 1).await.expect("a response").ttl;
            let least = 58 - i64::try_from(renewed.elapsed().as_secs()).unwrap();
            assert!(left >= least, "member {leads} reports {left} s, expected {least} s");
            make_leader(&urls, (leads + 1) % 3).await;
        }
    });
}

fn all_members_serve_leases(programs: &[PathBuf], label: &str) {
    let cluster = Cluster::start_mixed(programs, label);
    let urls = cluster.endpoints();
    runtime().block_on(async {
        for number in 0..3 {
            let leads = wait_for_leader(&urls, 0).await;
            let (long, short) = (100 + number, 200 + number);
            grant(&urls[0], long, 300).await.expect("a grant");
            grant(&urls[1], short, 5).await.expect("a grant");
            put(&urls[2], "long", long).await.expect("a put");
            put(&urls[2], "short", short).await.expect("a put");
            for round in 0..6 {
                tokio::time::sleep(Duration::from_secs(1)).await;
                for url in &urls {
                    let renewed = Instant::now();
                    let times = renew(url, &[long, short, 999]).await.expect("responses");
                    assert_eq!(times, [300, 5, 0], "{leads} leads, round {round}, {url}");
                    let left = time(url, long).await.expect("a response");
                    let answer = (left.granted_ttl, left.keys.len());
                    assert_eq!(answer, (300, 1), "{leads} leads, {url}");
                    let least =
                        298 - i64::try_from(renewed.elapsed().as_secs()).expect("a short time");
                    assert!((least..=300).contains(&left.ttl), "{leads} leads, {url}: {left:?}");
                    assert_eq!(time(url, 999).await.expect("a response").ttl, -1);
                }
            }
            revoke(&urls[1], long).await.expect("the lease exists");
            wait_for_leases(&urls[leads], &[]).await;
            for url in &urls {
                assert_eq!(keys(url, "short").await.expect("a count").0, 0);
            }
            make_leader(&urls, (leads + 1) % 3).await;
        }
    });
}

/// In etcd, a new leader resets every lease to its full TTL, so an abandoned lease may never expire
/// (etcd issues 9395, 13294).
#[test]
fn remaining_ttl_survives_leader_failure() {
    let mut cluster = Cluster::start(&programs::subject_etcd(), 3, "lease-kill");
    let urls = cluster.endpoints();
    runtime().block_on(async {
        let leads = wait_for_leader(&urls, 0).await;
        let granted = Instant::now();
        grant(&urls[leads], 1, 60).await.expect("a grant");
        grant(&urls[leads], 2, 60).await.expect("a grant");
        tokio::time::sleep(Duration::from_secs(12)).await;
        // This lease has its full TTL again, which the next leader must not shorten.
        let renewed = Instant::now();
        assert_eq!(renew(&urls[leads], &[2]).await.expect("a response"), [60]);
        cluster.kill(leads);
        let survivor = (leads + 1) % 3;
        let left = time(&urls[survivor], 1).await.expect("the new leader responds");
        let real = Duration::from_secs(60).saturating_sub(granted.elapsed()).as_secs();
        let told = u64::try_from(left.ttl).expect("the lease is alive");
        assert!(told + 1 >= real, "{told} s reported, {real} s left");
        assert!(told <= 52, "{told} s reported, {real} s left");
        let left = time(&urls[survivor], 2).await.expect("the new leader responds");
        let real = Duration::from_secs(60).saturating_sub(renewed.elapsed()).as_secs();
        assert!(u64::try_from(left.ttl).expect("the lease is alive") + 1 >= real, "{left:?}");
    });
}

/// A leader that is paused for longer than a TTL must not, on resuming, revoke leases that a newer
/// leader has renewed (etcd issues 12528, 15247).
#[test]
fn paused_leader_does_not_revoke_renewed_leases() {
    let mut cluster = Cluster::start(&programs::subject_etcd(), 3, "lease-stop");
    let urls = cluster.endpoints();
    runtime().block_on(async {
        let leads = wait_for_leader(&urls, 0).await;
        let others = [(leads + 1) % 3, (leads + 2) % 3];
        let ids: Vec<i64> = (1..=200).collect();
        for id in &ids {
            grant(&urls[leads], *id, 5).await.expect("a grant");
        }
        cluster.server(leads).signal(Signal::STOP);
        let stopped = Instant::now();
        while stopped.elapsed() < Duration::from_secs(9) {
            let url = &urls[others[0]];
            let times = renew(url, &ids).await.expect("the other members elect a leader");
            assert!(times.iter().all(|ttl| *ttl == 5), "{times:?}");
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
        cluster.server(leads).signal(Signal::CONT);
        let resumed = Instant::now();
        while resumed.elapsed() < Duration::from_secs(4) {
            for url in &urls {
                let times = renew(url, &ids).await.expect("all members find the leader");
                assert!(times.iter().all(|ttl| *ttl == 5), "{times:?}");
            }
        }
        assert_eq!(listed(&urls[others[0]]).await.expect("a list").len(), ids.len());
    });
}

/// Mass expiry must not block other writes. In etcd, half a million leases take
/// ten minutes to expire (issue 12105) and stall other requests (issue 9360).
#[test]
fn mass_expiry_does_not_block_puts() {
    const LEASES: i64 = 3000;
    let cluster = Cluster::start(&programs::subject_etcd(), 3, "lease-many");
    let urls = cluster.endpoints();
    runtime().block_on(async {
        let leads = wait_for_leader(&urls, 0).await;
        let channel = rpc::channel(&urls[leads], CALL_TIMEOUT);
        let mut tasks = Vec::new();
        for first in 0..50 {
            let (mut lease, mut kv) = (rpc::lease(channel.clone()), rpc::kv(channel.clone()));
            tasks.push(tokio::spawn(async move {
                for id in (1..=LEASES).filter(|id| id % 50 == first) {
                    let request = LeaseGrantRequest { ttl: 8, id };
                    lease.lease_grant(request).await.expect("a grant");
                    let put = PutRequest { lease: id, ..put_request(format!("leased/{id}"), "") };
                    kv.put(put).await.expect("a put");
                }
            }));
        }
        for task in tasks {
            task.await.expect("no task panics");
        }

        // Each expiry takes one revision, so the revision of a put shows how many preceded it.
        let mut expired_before_put = Vec::new();
        let mut puts = 0;
        let started = Instant::now();
        while expired_before_put.last() != Some(&LEASES) {
            assert!(started.elapsed() < wait::DEADLINE, "expired: {:?}", expired_before_put.last());
            let revision = put(&urls[leads], "other", 0).await.expect("a put");
            puts += 1;
            expired_before_put.push(revision - 1 - LEASES - puts);
        }
        let is_interleaved = expired_before_put.iter().any(|count| (1..LEASES).contains(count));
        assert!(is_interleaved, "no put was applied between the first expiry and the last");

        assert_eq!(listed(&urls[leads]).await.expect("a list"), [0; 0]);
        for url in &urls {
            assert_eq!(keys(url, "leased/").await.expect("a count").0, 1, "{url}");
        }
    });
}

/// Wraps `message` in a request with the require-leader (`hasleader`) metadata.
fn require_leader<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("hasleader", "true".parse().expect("a header value"));
    request
}

/// Without a leader, new require-leader RPCs fail immediately and open streams fail soon after.
/// This applies to every RPC, including serializable reads.
#[test]
fn require_leader_calls_fail_without_a_leader() {
    let mut cluster = Cluster::start(&programs::subject_etcd(), 3, "lease-leader");
    let url = cluster.members[0].client_url.clone();
    runtime().block_on(async {
        grant(&url, 7, 600).await.expect("a grant");
        let mut lease = rpc::lease(rpc::streams(&url));
        let renewals = tokio_stream::once(LeaseKeepAliveRequest { id: 7 });
        let renewals = renewals.chain(tokio_stream::pending());
        let answers =
            lease.lease_keep_alive(require_leader(renewals)).await.expect("there is a leader");
        let mut answers = answers.into_inner();
        assert_eq!(answers.message().await.expect("a response").expect("a response").ttl, 600);
        cluster.kill(1);
        cluster.kill(2);
        let end = tokio::time::timeout(SOON, answers.message()).await.expect("the leader is lost");
        let no_leader = |status: Status| {
            assert_eq!(status.message(), "etcdserver: no leader");
            assert_eq!(status.code(), tonic::Code::Unavailable);
        };
        no_leader(end.expect_err("the stream fails"));
        let renewals = tokio_stream::pending::<LeaseKeepAliveRequest>();
        no_leader(
            lease.lease_keep_alive(require_leader(renewals)).await.expect_err("a new stream"),
        );
        let request = LeaseGrantRequest { ttl: 60, id: 8 };
        no_leader(lease.lease_grant(require_leader(request)).await.expect_err("a grant"));
        let range = RangeRequest { serializable: true, ..get_request("a") };
        let mut kv = rpc::kv(rpc::channel(&url, CALL_TIMEOUT));
        no_leader(kv.range(require_leader(range.clone())).await.expect_err("a read"));
        kv.range(range).await.expect("a read that does not require a leader");
    });
}

/// A stopping member closes a session's stream with an error, and does not wait for the client.
#[test]
fn keep_alive_stream_closes_when_the_member_stops() {
    let (mut cluster, url) = Cluster::alone(&programs::subject_etcd(), "lease-stop", &[]);
    runtime().block_on(async {
        let (id, _) = grant(&url, 0, 600).await.unwrap();
        let requests =
            tokio_stream::once(LeaseKeepAliveRequest { id }).chain(tokio_stream::pending());
        let mut lease = rpc::lease(rpc::channel(&url, SOON));
        let mut responses = lease.lease_keep_alive(requests).await.unwrap().into_inner();
        assert_eq!(responses.message().await.unwrap().unwrap().ttl, 600);

        let stopped = tokio::task::spawn_blocking(move || cluster.stop(0));
        let end = responses.message().await.expect_err("the member stops");
        assert_eq!(end.message(), "etcdserver: server stopped");
        stopped.await.expect("the member exits in time");
    });
}
