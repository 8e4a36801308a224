//! Tests bursts that etcd serves without an error: many callers at once, large requests on one
//! connection, and expensive transactions.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use quoin_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quoin_api::etcdserverpb::{Compare, LeaseGrantRequest, LeaseKeepAliveRequest};
use quoin_client::Client;
use quoin_tests::blocking::{put_all, put_request};
use quoin_tests::cluster::Cluster;
use quoin_tests::grpc_proxy::Proxy;
use quoin_tests::load::runtime;
use quoin_tests::ports::free_port;
use quoin_tests::server::{Launch, Server};
use quoin_tests::{programs, rpc};
use tokio::task::JoinSet;

const CALLERS: usize = 1000;
const PATIENCE: Duration = Duration::from_mins(2);

fn alone(label: &str) -> (Cluster, String) {
    Cluster::alone(&programs::subject_etcd(), label, &[])
}

#[test]
fn thousand_callers_share_the_library_the_proxy_and_the_gateway() {
    let (cluster, url) = alone("callers");
    let proxy = Proxy::of(&cluster, &[]);
    let address = format!("127.0.0.1:{}", free_port());
    let launch = Launch::new(&programs::subject_etcd(), cluster.dir(), "gateway");
    let arguments = ["gateway", "start", "--endpoints", &url, "--listen-addr", &address];
    let mut gateway = Server::spawn(&launch.args(&arguments));
    gateway.expect_log("ready to proxy client requests");

    let mut revisions = Vec::new();
    for endpoint in [url, proxy.url(), format!("http://{address}")] {
        runtime().block_on(async {
            let client = Client::connect_to([endpoint]).unwrap();
            for _ in 0..3 {
                let put = |number| {
                    let kv = client.kv();
                    async move { kv.put(format!("key/{number}"), "value").await.unwrap() }
                };
                revisions.extend((0..CALLERS).map(put).collect::<JoinSet<_>>().join_all().await);
            }
        });
    }

    revisions.sort_unstable();
    assert_eq!(revisions, Vec::from_iter((2..).take(9 * CALLERS)));
}

/// The client sends one frame of each request in turn. Together they exceed every buffer.
#[test]
fn large_puts_on_one_connection_all_succeed() {
    let (_cluster, url) = alone("large-puts");
    runtime().block_on(async {
        let kv = rpc::kv(rpc::channel(&url, PATIENCE));
        let request = put_request("key", vec![7; 500_000]);
        let put = |_| {
            let (mut kv, request) = (kv.clone(), request.clone());
            async move { kv.put(request).await.err() }
        };
        let failures = (0..600).map(put).collect::<JoinSet<_>>().join_all().await;
        let failures: Vec<_> = failures.into_iter().flatten().collect();
        assert!(failures.is_empty(), "{} failed: {}", failures.len(), failures[0]);
    });
}

/// Each transaction compares the revisions of 12,800 keys.
#[test]
fn renewal_does_not_wait_for_a_batch_of_expensive_transactions() {
    const TRANSACTIONS: usize = 200;
    let (_cluster, url) = alone("expensive");
    runtime().block_on(async {
        let channel = rpc::channel(&url, PATIENCE);
        let mut kv = rpc::kv(channel.clone());
        for batch in 0..100 {
            let keys = (0..128).map(|number| (format!("p/{batch}/{number}"), Vec::new()));
            kv.txn(put_all(keys)).await.unwrap();
        }
        let mut leases = rpc::lease(channel);
        leases.lease_grant(LeaseGrantRequest { id: 7, ttl: 600 }).await.unwrap();

        let mut guarded = put_all([("guarded".to_owned(), Vec::new())]);
        guarded.compare.push(Compare {
            key: "p/".into(),
            range_end: "p0".into(),
            target: CompareTarget::Mod.into(),
            result: CompareResult::Less.into(),
            target_union: Some(TargetUnion::ModRevision(1 << 40)),
        });
        let ended = Arc::new(AtomicUsize::new(0));
        let mut transactions = JoinSet::new();
        for _ in 0..TRANSACTIONS {
            let (mut kv, guarded, ended) = (kv.clone(), guarded.clone(), Arc::clone(&ended));
            transactions.spawn(async move {
                drop(kv.txn(guarded).await);
                ended.fetch_add(1, Ordering::Relaxed);
            });
        }

        // The first few may have had a batch of their own.
        for _ in 0..TRANSACTIONS / 10 {
            transactions.join_next().await;
        }
        let renewal = tokio_stream::once(LeaseKeepAliveRequest { id: 7 });
        let mut renewals = leases.lease_keep_alive(renewal).await.unwrap().into_inner();
        assert_eq!(renewals.message().await.unwrap().unwrap().ttl, 600);
        assert!(ended.load(Ordering::Relaxed) < TRANSACTIONS);
    });
}
