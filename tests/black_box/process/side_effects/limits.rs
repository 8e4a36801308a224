//! Tests the quota and rate limits under concurrent requests and through `grpc-proxy`.

use std::time::Duration;

use quoin_api::etcdserverpb::compare::TargetUnion;
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::{Compare, LeaseRevokeRequest, PutRequest, RequestOp, TxnRequest};
use quoin_tests::grpc_proxy::Proxy;
use quoin_tests::hung_disk::HungDisk;
use quoin_tests::metrics::page;
use quoin_tests::users::Script;
use quoin_tests::{load, rpc};
use tokio::task::JoinSet;

use super::{PATIENCE, run, start};

/// A sync latency long enough to keep all requests of a burst in flight together.
const SLOW_SYNC: Duration = Duration::from_millis(200);

/// Failed compare-and-swaps store nothing, so they must not raise NOSPACE on an empty store.
#[test]
fn only_stored_bytes_raise_nospace_and_a_burst_stays_within_the_quota() {
    let (mut cluster, url, ctl) = start(&[("quota-backend-bytes", "1000000")]);
    let _disk = HungDisk::under(cluster.server(0).pid(), SLOW_SYNC);
    let burst = |compare: Vec<Compare>| {
        let (key, value) = ("k".into(), vec![0; 150_000].into());
        let request = Some(Request::RequestPut(PutRequest { key, value, ..Default::default() }));
        let txn = TxnRequest { compare, success: vec![RequestOp { request }], failure: Vec::new() };
        load::runtime().block_on(async {
            let kv = rpc::kv(rpc::channel(&url, PATIENCE));
            let send = |(mut kv, txn): (rpc::Kv, TxnRequest)| async move { kv.txn(txn).await };
            let calls = JoinSet::from_iter(vec![(kv, txn); 20].into_iter().map(send));
            calls.join_all().await.iter().flatten().count()
        })
    };
    let target_union = Some(TargetUnion::Version(9));
    assert_eq!(burst(vec![Compare { key: "k".into(), target_union, ..Default::default() }]), 20);
    assert_eq!(run(&ctl, "alarm list").0, "");
    assert_eq!(burst(Vec::new()), 6);
    assert!(run(&ctl, "alarm list").0.contains("NOSPACE"));
}

/// Enables authentication. `bob` may access `a/`, and has overdrawn his bandwidth limit for
/// minutes.
async fn throttle_bob(script: &mut Script) {
    script
        .run_all(&[
            "- user-add root x",
            "- grant-role root root",
            "- user-add bob x",
            "- role-add a",
            "- allow a READWRITE a/ a0",
            "- grant-role bob a",
            "- enable",
            "- login root x",
            "- login bob x",
            "bob lease 7",
            r#"root put __quoin/limits/user/bob {"bandwidth":1}"#,
            &format!("bob put a/k {}", "v".repeat(1000)),
        ])
        .await;
}

/// Revoking a live lease is exempt from the rate limit, but concurrent revokes of the same lease
/// must not all get that exemption.
#[test]
fn only_one_of_concurrent_revokes_is_exempt_from_limits() {
    let (mut cluster, url, _) = start(&[]);
    let entries = || page(&url).value("etcd_server_proposals_committed_total", &[]);
    load::runtime().block_on(async {
        let mut script = Script::new(&url);
        throttle_bob(&mut script).await;
        let (before, lease) = (entries(), rpc::lease(rpc::channel(&url, PATIENCE)));
        let _disk = HungDisk::under(cluster.server(0).pid(), SLOW_SYNC);
        let mut revokes = JoinSet::new();
        for mut lease in vec![lease; 100] {
            let mut request = tonic::Request::new(LeaseRevokeRequest { id: 7 });
            let token = script.token("bob").expect("a token").parse().expect("ASCII");
            request.metadata_mut().insert("token", token);
            revokes.spawn(async move { lease.lease_revoke(request).await });
        }
        assert_eq!(revokes.join_all().await.iter().flatten().count(), 1);
        assert!(entries() < before + 10.0);
    });
}

/// The proxy authorizes each new watcher with a read. If a rate limit rejects that read, the proxy
/// must not cancel the watcher.
#[test]
fn proxy_creates_rate_limited_watchers_only_if_permitted() {
    let (cluster, url, _) = start(&[]);
    let proxy = Proxy::of(&cluster, &[]);
    load::runtime().block_on(async {
        let (mut direct, mut proxied) = (Script::new(&url), Script::new(&proxy.url()));
        throttle_bob(&mut direct).await;
        proxied.set_token("bob", direct.token("bob").expect("a token"));
        assert!(proxied.run("bob get a/k").await.contains("too many requests"));
        let permitted = proxied.run("bob watch a/k").await;
        assert!(permitted.contains("canceled: false"), "{permitted}");
        let forbidden = proxied.run("bob watch b/k").await;
        assert!(forbidden.contains("permission denied"), "{forbidden}");
    });
}
