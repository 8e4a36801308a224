//! Responses up to etcd's limit of 2 GiB, whose values the member reads while it sends them.

use std::time::Duration;

use quoin_api::etcdserverpb::request_op::Request as Operation;
use quoin_api::etcdserverpb::response_op::Response;
use quoin_api::etcdserverpb::{DeleteRangeRequest, TxnRequest};
use quoin_api::mvccpb::KeyValue;
use quoin_tests::blocking::{BlockingClient, prefix_request, txn_of};
use quoin_tests::cluster::Cluster;
use quoin_tests::http::{self, Request};
use quoin_tests::{load, programs, rpc};
use tonic::Code;
use tonic::codec::CompressionEncoding;

const KEYS: u8 = 20;
const VALUE_BYTES: usize = 1 << 20;

fn start() -> (Cluster, String) {
    let settings = [("enable-grpc-gateway", "true")];
    let cluster = Cluster::start_with(&programs::subject_etcd(), 1, "large", &settings);
    let url = cluster.endpoints().remove(0);
    let client = BlockingClient::new(&url);
    for number in 0..KEYS {
        client.put(&format!("k{number:02}"), &vec![number; VALUE_BYTES]).expect("a put");
    }
    (cluster, url)
}

fn kv(url: &str) -> rpc::Kv {
    rpc::kv(rpc::channel(url, Duration::from_mins(2))).max_decoding_message_size(usize::MAX)
}

fn repeated_list(count: usize) -> TxnRequest {
    txn_of(vec![Operation::RequestRange(prefix_request("k")); count])
}

fn check_pairs(pairs: &[KeyValue]) {
    assert_eq!(pairs.len(), usize::from(KEYS));
    for (number, pair) in (0..).zip(pairs) {
        assert!(pair.value == vec![number; VALUE_BYTES], "value {number}");
    }
}

#[test]
fn response_of_600_mib_needs_little_memory() {
    let (mut cluster, url) = start();
    let before = cluster.server(0).peak_memory_during(|| ());

    let peak = cluster.server(0).peak_memory_during(|| {
        let response = load::runtime().block_on(async { kv(&url).txn(repeated_list(30)).await });
        let responses = response.expect("a response").into_inner().responses;
        assert_eq!(responses.len(), 30);
        for operation in responses {
            let Some(Response::ResponseRange(range)) = operation.response else {
                panic!("no range")
            };
            check_pairs(&range.kvs);
        }
    });
    assert!(peak < before + (100 << 20), "from {before} to {peak} bytes");
}

#[test]
fn response_above_2_gib_is_rejected_as_in_etcd() {
    let (_cluster, url) = start();
    let status =
        BlockingClient::new(&url).txn(repeated_list(103)).map(drop).expect_err("too large");
    assert_eq!(status.code(), Code::ResourceExhausted);
    assert!(status.message().ends_with("vs. 2147483647)"), "{status}");
}

#[test]
fn every_entry_point_sends_a_large_response_whole() {
    let (_cluster, url) = start();

    let upgrade = Request::new("GET", "/v3/kv/range").header("Connection", "Upgrade");
    let mut socket = http::websocket(&url, upgrade);
    socket.send(r#"{"key":"aw==","range_end":"bA=="}"#.into()).expect("an open socket");
    let line = socket.read().expect("a response").into_data();
    let listed: serde_json::Value = serde_json::from_slice(&line).expect("JSON");
    assert_eq!(listed["kvs"].as_array().map(Vec::len), Some(KEYS.into()));

    load::runtime().block_on(async {
        let gzip = CompressionEncoding::Gzip;
        let mut compressing = kv(&url).send_compressed(gzip).accept_compressed(gzip);
        check_pairs(&compressing.range(prefix_request("k")).await.expect("a list").get_ref().kvs);

        let delete = DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: true };
        check_pairs(&kv(&url).delete_range(delete).await.expect("a delete").get_ref().prev_kvs);
    });
}
