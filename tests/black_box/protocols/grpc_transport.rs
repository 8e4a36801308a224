//! Tests gRPC features below the etcd services, against both quoin and etcd: message compression
//! and the health service.

use std::time::Duration;

use quoin_api::etcdserverpb::kv_client::KvClient;
use quoin_api::etcdserverpb::watch_client::WatchClient;
use quoin_api::etcdserverpb::{
    PutRequest, RangeRequest, WatchCreateRequest, WatchRequest, watch_request::RequestUnion,
};
use quoin_api::healthpb::health_check_response::ServingStatus;
use quoin_api::healthpb::health_client::HealthClient;
use quoin_api::healthpb::{HealthCheckRequest, HealthListRequest};
use quoin_tests::cluster::Cluster;
use quoin_tests::programs::{reference_etcd, subject_etcd};
use quoin_tests::rpc;
use quoin_tests::wait;
use tonic::Code;
use tonic::codec::CompressionEncoding::Gzip;

const SOON: Duration = wait::DEADLINE;

/// Starts quoin and etcd, and returns each with its client URL.
fn servers(label: &str) -> [(Cluster, String); 2] {
    [subject_etcd(), reference_etcd()].map(|program| Cluster::alone(&program, label, &[]))
}

/// Clients can enable gzip on their channel, in Go and Python for example. Both unary RPCs and
/// watch streams must then work.
#[tokio::test]
async fn gzip_requests_get_gzip_responses() {
    for (_cluster, url) in servers("gzip") {
        let channel = rpc::streams(&url);
        let mut kv = KvClient::new(channel.clone()).send_compressed(Gzip).accept_compressed(Gzip);
        let value = "compressible ".repeat(20_000);
        let put = PutRequest { key: "k".into(), value: value.clone().into(), ..Default::default() };
        let answer = kv.put(put).await.unwrap_or_else(|error| panic!("{url}: {error}"));
        assert_eq!(answer.metadata().get("grpc-encoding").unwrap(), "gzip", "{url}");
        let range = || RangeRequest { key: "k".into(), ..Default::default() };
        let answer = kv.range(range()).await.unwrap_or_else(|error| panic!("{url}: {error}"));
        assert_eq!(answer.into_inner().kvs[0].value, value, "{url}");
        let mut plain = KvClient::new(channel.clone()).accept_compressed(Gzip);
        let answer = plain.range(range()).await.unwrap_or_else(|error| panic!("{url}: {error}"));
        assert_eq!(answer.metadata().get("grpc-encoding"), None, "{url}");
        // A decompression bomb: 20 MB of zeros compress to 20 kB.
        let bomb = PutRequest { value: vec![0; 20 << 20].into(), ..Default::default() };
        let refused = kv.put(bomb).await.expect_err("the message is too large");
        let text = "grpc: received message after decompression larger than max 2097152";
        let found = (refused.code(), refused.message());
        assert_eq!(found, (Code::ResourceExhausted, text), "{url}");

        let create =
            WatchCreateRequest { key: "k".into(), start_revision: 1, ..Default::default() };
        let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests =
            tokio_stream::StreamExt::chain(tokio_stream::iter([create]), tokio_stream::pending());
        let mut watch = WatchClient::new(channel).send_compressed(Gzip).accept_compressed(Gzip);
        let watched = watch.watch(requests).await;
        let mut watched = watched.unwrap_or_else(|error| panic!("{url}: {error}")).into_inner();
        loop {
            let next = tokio::time::timeout(SOON, watched.message()).await.expect("an event");
            let next = next.unwrap_or_else(|error| panic!("{url}: {error}")).expect("no end");
            if let Some(event) = next.events.first() {
                assert_eq!(event.kv.as_ref().unwrap().value, value, "{url}");
                break;
            }
        }
    }
}

/// Covers `Check`, `List` and `Watch`. For an unknown service, `Check` fails with etcd's message,
/// and `Watch` reports `ServiceUnknown` and stays open.
#[tokio::test]
async fn health_service_matches_etcd() {
    for (mut cluster, url) in servers("health") {
        let server = cluster.server(0);
        let mut health = HealthClient::new(rpc::streams(&url));
        let of = |service: &str| HealthCheckRequest { service: service.to_owned() };
        let answer = health.check(of("")).await.unwrap().into_inner();
        assert_eq!(answer.status(), ServingStatus::Serving, "{url}");
        for unknown in ["x", "etcdserverpb.KV"] {
            let refused =
                health.check(of(unknown)).await.expect_err("the service is not registered");
            let found = (refused.code(), refused.message());
            assert_eq!(found, (Code::NotFound, "unknown service"), "{url}");
        }
        let list = health.list(HealthListRequest {}).await.unwrap().into_inner();
        let list: Vec<_> =
            list.statuses.iter().map(|(name, it)| (&name[..], it.status())).collect();
        assert_eq!(list, [("", ServingStatus::Serving)], "{url}");
        let mut known = health.watch(of("")).await.unwrap().into_inner();
        let first = known.message().await.unwrap().expect("a first status");
        assert_eq!(first.status(), ServingStatus::Serving, "{url}");
        let mut unknown = health.watch(of("x")).await.unwrap().into_inner();
        let first = unknown.message().await.unwrap().expect("a first status");
        assert_eq!(first.status(), ServingStatus::ServiceUnknown, "{url}");
        let more = tokio::time::timeout(Duration::from_millis(300), unknown.message()).await;
        assert!(more.is_err(), "{url}: the stream stays open: {more:?}");
        // Open health streams must not delay shutdown.
        server.stop();
        let end = tokio::time::timeout(SOON, known.message()).await.expect("an end");
        assert!(end.is_err(), "{url}: {end:?}");
    }
}
