//! Checks the spans that a collector receives.

use std::sync::Arc;

use opentelemetry::Value;
use opentelemetry::trace::SpanId;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{SpanData, SpanExporter};
use parking_lot::Mutex;
use prost::Message as _;
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::{Compare, PutRequest, RangeRequest, RequestOp, TxnRequest};

use super::*;

/// An in-memory span exporter.
#[derive(Clone, Debug, Default)]
struct Collected(Arc<Mutex<Vec<SpanData>>>);

impl SpanExporter for Collected {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        self.0.lock().extend(batch);
        Ok(())
    }
}

fn settings(sampling_per_million: u32) -> TracingSettings {
    TracingSettings {
        address: "localhost:4317".to_owned(),
        service_name: "etcd".to_owned(),
        instance_id: "m1".to_owned(),
        sampling_per_million,
    }
}

fn headers(traceparent: Option<&'static str>) -> HeaderMap {
    let mut headers = HeaderMap::new();
    if let Some(traceparent) = traceparent {
        headers.insert("traceparent", traceparent.parse().unwrap());
    }
    headers
}

fn attribute(span: &SpanData, name: &str) -> Value {
    let found = span.attributes.iter().find(|attribute| attribute.key.as_str() == name);
    found.unwrap_or_else(|| panic!("no {name} in {span:?}")).value.clone()
}

#[test]
fn traced_rpc_has_a_span_with_a_child_for_its_request() {
    let collected = Collected::default();
    let tracing = Tracing::with(&settings(0), collected.clone());
    let parent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    let put = PutRequest { key: "k".into(), lease: 7, ..PutRequest::default() };
    let operation = |request| RequestOp { request: Some(request) };
    let txn = TxnRequest {
        compare: vec![Compare { key: "c".into(), ..Compare::default() }],
        success: vec![
            operation(Request::RequestRange(RangeRequest::default())),
            operation(Request::RequestPut(put)),
        ],
        failure: Vec::new(),
    };
    let path = "/etcdserverpb.KV/Txn";
    let call =
        tracing.call(path, &headers(Some(parent))).expect("the client's traceparent is sampled");
    drop(call.request(path, &txn.encode_to_vec().into()));
    assert!(call.request("/etcdserverpb.Cluster/MemberList", &Bytes::new()).is_none());
    call.end(14, "no leader");
    tracing.provider.force_flush().unwrap();

    let spans = collected.0.lock();
    let [request, call] = &spans[..] else { panic!("{spans:?}") };
    assert_eq!((&*call.name, &*request.name), ("etcdserverpb.KV/Txn", "txn"));
    let trace = "0af7651916cd43dd8448eb211c80319c";
    assert_eq!(call.span_context.trace_id().to_string(), trace);
    assert_eq!(call.parent_span_id, SpanId::from_hex("b7ad6b7169203331").unwrap());
    assert_eq!(request.parent_span_id, call.span_context.span_id());
    assert_eq!(call.status, Status::error("no leader"));
    assert_eq!(attribute(call, "rpc.response.status_code").as_str(), "UNAVAILABLE");
    for (name, value) in [
        ("compare_first_key", "c"),
        ("success_first_key", "k"),
        ("success_first_type", "range"),
        ("success_first_lease", "7"),
        ("compare_len", "1"),
        ("success_len", "2"),
        ("failure_len", "0"),
        ("read_only", "false"),
    ] {
        assert_eq!(attribute(request, name).as_str(), value, "{name}");
    }
}

#[test]
fn sampling_follows_the_rate_unless_the_client_opts_out() {
    let never = Tracing::with(&settings(0), Collected::default());
    let always = Tracing::with(&settings(1_000_000), Collected::default());
    let path = "/etcdserverpb.KV/Range";
    assert!(never.call(path, &headers(None)).is_none());
    assert!(always.call(path, &headers(None)).is_some());
    let not_recorded = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-00";
    assert!(always.call(path, &headers(Some(not_recorded))).is_none());
    assert!(never.call(path, &headers(Some("x"))).is_none());
}
