//! Tests the Lock and Election services: compares their responses with upstream etcd's, and checks
//! quoin's stronger guarantees for clients that disconnect or lose their lease.

use std::future::Future;
use std::time::Duration;

use quoin_api::etcdserverpb::{
    LeaseGrantRequest, LeaseLeasesRequest, LeaseRevokeRequest, RangeRequest,
};
use quoin_api::v3electionpb::{
    CampaignRequest, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest, ResignRequest,
};
use quoin_api::v3lockpb::{LockRequest, UnlockRequest};
use quoin_tests::cluster::Cluster;
use quoin_tests::ctl::Etcdctl;
use quoin_tests::load::runtime;
use quoin_tests::users::Script;
use quoin_tests::{programs, rpc, wait};
use rustix::process::Signal;
use tonic::{Response, Status};

/// Timeout for an RPC that is not expected to block.
const SOON: Duration = Duration::from_secs(20);
/// Timeout for a whole test.
const LONGEST: Duration = Duration::from_secs(90);
/// An RPC that has not returned after this long is considered blocked.
const BLOCKED_AFTER: Duration = Duration::from_millis(300);

fn run<T>(work: impl Future<Output = T>) -> T {
    let work =
        async { tokio::time::timeout(LONGEST, work).await.expect("the test completes in time") };
    runtime().block_on(work)
}

/// Clients of one member, with a transcript of their responses.
struct Session {
    url: String,
    lock: rpc::Lock,
    election: rpc::Election,
    transcript: Vec<String>,
}

impl Session {
    async fn new(cluster: &Cluster) -> Self {
        let url = cluster.endpoints().remove(0);
        let (lock, election) = (rpc::lock(rpc::streams(&url)), rpc::election(rpc::streams(&url)));
        let session = Self { url, lock, election, transcript: Vec::new() };
        for id in 1..=3 {
            let grant = LeaseGrantRequest { id, ttl: 600 };
            session.lease().lease_grant(grant).await.expect("a grant");
        }
        session
    }

    fn lease(&self) -> rpc::Lease {
        rpc::lease(rpc::channel(&self.url, SOON))
    }

    /// Returns the keys under the prefix `name/`.
    async fn keys(&self, name: &str) -> Vec<String> {
        let key = format!("{name}/").into_bytes().into();
        let range_end = format!("{name}0").into_bytes().into();
        let range = RangeRequest { key, range_end, ..RangeRequest::default() };
        let answer = rpc::kv(rpc::channel(&self.url, SOON)).range(range).await.expect("a range");
        let keys = answer.into_inner().kvs.into_iter();
        keys.map(|pair| String::from_utf8_lossy(&pair.key).into_owned()).collect()
    }

    /// Waits until there are exactly `count` keys under `name/`.
    async fn keys_become(&self, name: &str, count: usize) {
        wait::until_ok_async(&format!("{name} has {count} keys"), async || {
            let keys = self.keys(name).await;
            if keys.len() == count { Ok(()) } else { Err(format!("{keys:?}")) }
        })
        .await;
    }

    /// Appends a response to the transcript, without server-specific IDs.
    fn record<T: std::fmt::Debug>(&mut self, what: &str, answer: Result<Response<T>, Status>) {
        let text = match answer {
            Ok(answer) => without_ids(&format!("{:?}", answer.into_inner())),
            Err(status) => format!("{:?}: {}", status.code(), status.message()),
        };
        self.transcript.push(format!("{what}: {text}"));
    }
}

/// Removes the cluster ID, member ID and Raft term.
fn without_ids(text: &str) -> String {
    let is_own =
        |part: &&str| ["cluster_id", "member_id", "raft_term"].iter().any(|own| part.contains(own));
    text.split(", ").filter(|part| !is_own(part)).collect::<Vec<_>>().join(", ")
}

fn lock(name: &str, lease: i64) -> LockRequest {
    LockRequest { name: name.to_owned().into_bytes().into(), lease }
}

fn campaign(name: &str, lease: i64, value: &str) -> CampaignRequest {
    let bytes = |text: &str| text.to_owned().into_bytes().into();
    CampaignRequest { name: bytes(name), lease, value: bytes(value) }
}

fn leader_key(name: &str, key: &str, rev: i64, lease: i64) -> LeaderKey {
    let bytes = |text: &str| text.to_owned().into_bytes().into();
    LeaderKey { name: bytes(name), key: bytes(key), rev, lease }
}

async fn refusals(session: &mut Session) {
    let Session { lock: locks, election, .. } = &mut *session;
    let (mut locks, mut election) = (locks.clone(), election.clone());
    session.record("unknown lease", locks.lock(lock("a", 77)).await);
    session.record("negative lease", locks.lock(lock("a", -5)).await);
    session.record("no key", locks.unlock(UnlockRequest::default()).await);
    let key = b"none".to_vec().into();
    session.record("another key", locks.unlock(UnlockRequest { key }).await);
    session.record("unknown lease", election.campaign(campaign("e", 77, "v")).await);
    session.record("no leader", election.leader(LeaderRequest::default()).await);
    let leaders = [None, Some(LeaderKey::default()), Some(leader_key("e", "e/77", 3, 1))];
    for leader in leaders {
        let proclaim = ProclaimRequest { leader: leader.clone(), ..ProclaimRequest::default() };
        session.record("proclaim", election.proclaim(proclaim).await);
        session.record("resign", election.resign(ResignRequest { leader }).await);
    }
}

async fn locks(session: &mut Session) {
    let mut locks = session.lock.clone();
    session.record("first", locks.lock(lock("a", 1)).await);
    session.record("no name", locks.lock(lock("", 1)).await);
    session.record("another name", locks.lock(lock("b", 2)).await);
    let mut waiting = locks.clone();
    let mut second = Box::pin(waiting.lock(lock("a", 2)));
    assert!(tokio::time::timeout(BLOCKED_AFTER, &mut second).await.is_err(), "the lock is taken");
    let mut waiting = locks.clone();
    let mut third = Box::pin(waiting.lock(lock("a", 3)));
    assert!(tokio::time::timeout(BLOCKED_AFTER, &mut third).await.is_err(), "the lock is taken");
    let key = b"a/1".to_vec().into();
    session.record("unlock", locks.unlock(UnlockRequest { key }).await);
    session.record("second", second.await);
    assert!(tokio::time::timeout(BLOCKED_AFTER, &mut third).await.is_err(), "the lock is taken");
    // Revoking a lease releases its locks.
    session.lease().lease_revoke(LeaseRevokeRequest { id: 2 }).await.expect("a lease");
    session.record("third", third.await);
    let keys = session.keys("a").await;
    session.transcript.push(format!("{keys:?}"));
}

async fn elections(session: &mut Session) {
    let mut election = session.election.clone();
    let name = || LeaderRequest { name: b"e".to_vec().into() };
    session.record("first", election.campaign(campaign("e", 1, "one")).await);
    // Observe only after a campaign: without a leader, the server does not even send response
    // headers.
    let mut seen = election.observe(name()).await.expect("a stream").into_inner();
    session.record("leader", election.leader(name()).await);
    let mut next = async |what: &str, session: &mut Session| {
        let seen = tokio::time::timeout(SOON, seen.message()).await.expect("a response");
        let seen: LeaderResponse = seen.expect("no error").expect("no end");
        session.record(what, Ok(Response::new(seen)));
    };
    next("observed", session).await;
    session.record("another value", election.campaign(campaign("e", 1, "uno")).await);
    next("observed", session).await;
    let mut waiting = election.clone();
    let mut second = Box::pin(waiting.campaign(campaign("e", 3, "two")));
    assert!(tokio::time::timeout(BLOCKED_AFTER, &mut second).await.is_err(), "there is a leader");
    let leader = election.leader(name()).await.expect("a leader").into_inner().kv.expect("a key");
    let leader = leader_key("e", "e/1", leader.create_revision, 1);
    let proclaim = ProclaimRequest { leader: Some(leader.clone()), value: b"1".to_vec().into() };
    session.record("proclaim", election.proclaim(proclaim.clone()).await);
    next("observed", session).await;
    session.record("resign", election.resign(ResignRequest { leader: Some(leader) }).await);
    session.record("proclaim", election.proclaim(proclaim).await);
    session.record("second", second.await);
    next("observed", session).await;
}

#[test]
fn locks_and_elections_match_etcd() {
    let ours = Cluster::start(&programs::subject_etcd(), 1, "concurrency");
    let etcd = Cluster::start(&programs::reference_etcd(), 1, "concurrency-etcd");
    let transcript = [ours, etcd].map(|cluster| {
        run(async {
            let mut session = Session::new(&cluster).await;
            refusals(&mut session).await;
            locks(&mut session).await;
            elections(&mut session).await;
            // This comes last, because quoin rewrites the key, which shifts all later revisions.
            let again = session.lock.lock(lock("a", 3)).await;
            session.record("again", again);
            session.transcript
        })
    });
    let [ours, etcd] = &transcript;
    for (ours, etcd) in ours.iter().zip(etcd) {
        assert_eq!(ours, etcd);
    }
    assert_eq!(ours.len(), etcd.len());
}

#[test]
fn canceled_lock_request_leaves_no_key() {
    let cluster = Cluster::start(&programs::subject_etcd(), 1, "gone");
    run(async {
        let session = Session::new(&cluster).await;
        let mut locks = session.lock.clone();
        locks.lock(lock("a", 1)).await.expect("a lock");
        // Once with the client's lease, and once with a lease that the server creates.
        for lease in [2, 0] {
            let mut waiting = locks.clone();
            let waiting = tokio::time::timeout(BLOCKED_AFTER, waiting.lock(lock("a", lease)));
            assert!(waiting.await.is_err(), "the lock is taken");
            session.keys_become("a", 1).await;
        }
        // Also cancel at earlier points; most of these RPCs are canceled before their key is
        // written.
        for delay in 0..40 {
            let mut waiting = locks.clone();
            let delay = Duration::from_micros(delay * 100);
            drop(tokio::time::timeout(delay, waiting.lock(lock("a", 2))).await);
        }
        // Lock again as the holder, as a barrier: this request is applied after all canceled ones,
        // so none of them can create a key once it returns.
        locks.lock(lock("a", 1)).await.expect("its own lock");
        session.keys_become("a", 1).await;
        let leases = session.lease().lease_leases(LeaseLeasesRequest {}).await.expect("a list");
        assert_eq!(leases.into_inner().leases.len(), 3);
        assert_eq!(session.keys("a").await, ["a/1"]);
    });
}

/// etcd differs here: it reports such a candidate as the leader, and keeps such a client waiting
/// for a lock that it can never acquire.
#[test]
fn waiter_fails_immediately_when_its_lease_is_revoked() {
    let cluster = Cluster::start(&programs::subject_etcd(), 1, "lost");
    run(async {
        let session = Session::new(&cluster).await;
        let (mut locks, mut elections) = (session.lock.clone(), session.election.clone());
        locks.lock(lock("a", 1)).await.expect("a lock");
        elections.campaign(campaign("e", 1, "")).await.expect("a leader");
        let (mut locks, mut elections) = (locks.clone(), elections.clone());
        let revoke = async {
            session.keys_become("a", 2).await;
            session.keys_become("e", 2).await;
            session.lease().lease_revoke(LeaseRevokeRequest { id: 2 }).await.expect("a lease");
        };
        let both = async {
            tokio::join!(locks.lock(lock("a", 2)), elections.campaign(campaign("e", 2, "")), revoke)
        };
        let (lock, campaign, ()) = tokio::time::timeout(SOON, both).await.expect("answers");
        assert_eq!(lock.expect_err("no lock").message(), "mutex: session is expired");
        let refused = campaign.expect_err("no leader");
        assert_eq!(refused.message(), "etcdserver: requested lease not found");
    });
}

/// Large range responses take a separate path. The election service, as an in-process client, must
/// still get their key-value pairs, or it would miss a leader with a large value and elect a second
/// one.
#[test]
fn leader_with_a_large_value_is_visible() {
    let cluster = Cluster::start(&programs::subject_etcd(), 1, "long");
    run(async {
        let session = Session::new(&cluster).await;
        let lease = |id| LeaseGrantRequest { ttl: 60, id };
        for id in [11, 12] {
            session.lease().lease_grant(lease(id)).await.expect("a lease");
        }
        let value = "v".repeat(1_300_000);
        let mut elections = session.election.clone();
        elections.campaign(campaign("e", 11, &value)).await.expect("a leader");
        let leader = elections.leader(LeaderRequest { name: "e".into() }).await.expect("a leader");
        let shown = leader.into_inner().kv.expect("its key").value;
        assert_eq!(shown.len(), value.len());
        let mut second = session.election.clone();
        let second = second.campaign(campaign("e", 12, "short"));
        let waited = tokio::time::timeout(Duration::from_secs(1), second).await;
        assert!(waited.is_err(), "two leaders: {waited:?}");
    });
}

/// The waiter's user is deleted, so the call cannot remove its key with the caller's permissions.
#[test]
fn lock_that_loses_its_login_leaves_no_key() {
    let cluster =
        Cluster::start_with(&programs::subject_etcd(), 1, "login", &[("bcrypt-cost", "4")]);
    run(async {
        let mut session = Session::new(&cluster).await;
        session.lock.lock(lock("a", 1)).await.expect("a lock");
        let mut script = Script::new(&session.url);
        for user in ["root", "alice"] {
            script.run(&format!("- user-add {user} secret")).await;
            script.run(&format!("- grant-role {user} root")).await;
        }
        for line in ["- enable", "- login root secret", "- login alice secret"] {
            script.run(line).await;
        }
        let keys_become = async |script: &mut Script, count: usize| {
            wait::until_ok_async("the number of keys", async || {
                let listed = script.run("root get a/ a0").await;
                if listed.contains(&format!("count: {count}")) { Ok(()) } else { Err(listed) }
            })
            .await;
        };

        let mut request = tonic::Request::new(lock("a", 2));
        let token = script.token("alice").expect("a token").parse().expect("ASCII");
        request.metadata_mut().insert("token", token);
        let (locked, _) = tokio::join!(session.lock.lock(request), async {
            keys_become(&mut script, 2).await;
            script.run("root user-delete alice").await;
            script.run("root revoke 1").await
        });
        assert_eq!(locked.expect_err("no user").message(), "etcdserver: invalid auth token");
        keys_become(&mut script, 0).await;
    });
}

/// Two calls time out without a quorum, and their keys are written when it returns. One client has
/// aborted. The other one has retried, and the cleanup of its first call must not take its lock.
#[test]
fn lock_that_times_out_leaves_no_key_and_spares_its_retry() {
    let mut cluster = Cluster::start(&programs::subject_etcd(), 2, "late");
    run(async {
        let session = Session::new(&cluster).await;
        let leader = cluster.leader().await;
        let url = cluster.endpoints().remove(leader);
        let take = async |name, lease| rpc::lock(rpc::streams(&url)).lock(lock(name, lease)).await;

        cluster.server(1 - leader).signal(Signal::STOP);
        let (abandoned, retried) = tokio::join!(take("a", 1), take("b", 2));
        assert!(abandoned.is_err() && retried.is_err());
        let (retried, ()) =
            tokio::join!(wait::until_ok_async("the retry", async || take("b", 2).await), async {
                tokio::time::sleep(BLOCKED_AFTER).await;
                cluster.server(1 - leader).signal(Signal::CONT);
            });
        assert!(
            retried.get_ref().header.expect("a header").revision >= 3,
            "both keys were written"
        );

        take("a", 3).await.expect("the abandoned lock is free");
        assert!(tokio::time::timeout(BLOCKED_AFTER, take("b", 3)).await.is_err(), "two owners");
        assert!(session.keys("b").await.contains(&"b/2".to_owned()));
    });
}

/// Two calls wait with one lease. The later one is canceled after the earlier one got the lock.
#[test]
fn canceled_call_does_not_release_the_lock_of_its_twin() {
    let mut cluster = Cluster::start(&programs::subject_etcd(), 3, "twins");
    run(async {
        let _session = Session::new(&cluster).await;
        let leader = cluster.leader().await;
        let follower = (leader + 1) % 3;
        let urls = cluster.endpoints();
        let ctl = Etcdctl::new(&programs::subject_etcdctl(), &urls[leader..=leader]);
        let take = async |at: usize, lease| {
            rpc::lock(rpc::streams(&urls[at])).lock(lock("a", lease)).await
        };
        let written = async |version: u8| {
            wait::until_ok_async("the write of a call", async || {
                let shown = ctl.ok(&["get", "a/2", "-w", "json"]);
                if shown.contains(&format!("\"version\":{version}")) { Ok(()) } else { Err(shown) }
            })
            .await;
        };

        take(leader, 1).await.expect("a lock");
        let mut first = Box::pin(take(leader, 2));
        tokio::select! { _ = &mut first => panic!("two owners"), () = written(1) => {} }
        ctl.ok(&["put", "a/2", "host", "--ignore-lease"]);
        let mut second = Box::pin(take(follower, 2));
        tokio::select! { _ = &mut second => panic!("two owners"), () = written(3) => {} }

        cluster.server(follower).signal(Signal::STOP);
        ctl.ok(&["del", "a/1"]);
        first.await.expect("a lock");
        drop(second);
        written(4).await;
        cluster.server(follower).signal(Signal::CONT);

        assert!(
            tokio::time::timeout(BLOCKED_AFTER, take(follower, 3)).await.is_err(),
            "two owners"
        );
        assert_eq!(ctl.ok(&["get", "a/2"]), "a/2\nhost\n");
    });
}
