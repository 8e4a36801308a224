//! Tests of the gateway against a mock gRPC server.

use std::time::Duration;

use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use parking_lot::Mutex;
use prost::Message as _;
use quoin_api::etcdserverpb::{LeaseKeepAliveResponse, RangeRequest, RangeResponse, WatchResponse};
use quoin_api::mvccpb::{Event, KeyValue};
use quoin_grpc::partial_requests::PartialRequestBudget;

use super::*;

const LIMIT: usize = 100;

/// A mock gRPC server that returns fixed frames and records the request.
struct MockBackend {
    permits: Arc<Semaphore>,
    parts: Mutex<Vec<Result<Frame<Bytes>, Status>>>,
    received: Mutex<Option<(http::request::Parts, Result<Bytes, Status>)>>,
}

impl MockBackend {
    fn new(parts: Vec<Result<Frame<Bytes>, Status>>) -> Arc<Self> {
        let permits = Arc::new(Semaphore::new(1));
        Arc::new(Self { permits, parts: Mutex::new(parts), received: Mutex::default() })
    }
}

impl GrpcBackend for MockBackend {
    fn call(self: &Arc<Self>, request: Request<Body>) -> GatewayFuture {
        let this = Arc::clone(self);
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let body = body.collect().await.map(|body| body.to_bytes());
            *this.received.lock() = Some((head, body));
            let parts = std::mem::take(&mut *this.parts.lock());
            Response::new(Body::new(StreamBody::new(tokio_stream::iter(parts))))
        })
    }

    fn message_bytes_max(&self) -> usize {
        LIMIT
    }

    fn permits(&self) -> &Arc<Semaphore> {
        &self.permits
    }
}

fn message(message: &impl prost::Message) -> Result<Frame<Bytes>, Status> {
    let length = u32::try_from(message.encoded_len()).expect("the length fits").to_be_bytes();
    Ok(Frame::data([&[0], &length[..], &message.encode_to_vec()].concat().into()))
}

fn end(status: &Status) -> Result<Frame<Bytes>, Status> {
    let mut trailers = HeaderMap::new();
    status.add_header(&mut trailers).expect("the status is valid header text");
    Ok(Frame::trailers(trailers))
}

fn post(path: &str, json: &str) -> Request<Full<Bytes>> {
    let json = Full::new(Bytes::copy_from_slice(json.as_bytes()));
    Request::post(path).body(json).expect("a request")
}

async fn send(backend: &Arc<MockBackend>, request: Request<Full<Bytes>>) -> (u16, String) {
    let path = request.uri().path().to_owned();
    let response = handle(path.as_bytes(), request, backend).await;
    let status = response.status().as_u16();
    let body = response.into_body().collect().await;
    let body = body.map_or_else(|error| error.to_string().into(), |body| body.to_bytes());
    (status, String::from_utf8_lossy(&body).into_owned())
}

#[tokio::test]
async fn truncated_body_is_a_bad_request() {
    let backend = MockBackend::new(Vec::new());
    let truncated = quoin_http_codec::http1::BodyError("unexpected EOF");
    let frames = [Ok(Frame::data(Bytes::from("{\"key\":\"YQ==\"}"))), Err(truncated)];
    let request = Request::post("/").body(StreamBody::new(tokio_stream::iter(frames)));
    let response = handle(b"/v3/kv/put", request.expect("a request"), &backend).await;
    assert_eq!(response.status(), 400);
    assert!(backend.received.lock().is_none());
}

#[tokio::test]
async fn json_request_becomes_a_grpc_call() {
    let range = RangeResponse { count: 5, ..RangeResponse::default() };
    let backend = MockBackend::new(vec![message(&range), end(&Status::ok(""))]);
    let mut request = post("/v3/kv/range", "{\"key\":\"YQ==\"} and more");
    for (name, value) in [
        ("authorization", "t"),
        ("grpc-metadata-hasleader", "true"),
        ("grpc-metadata-content-type", "text/html"),
        ("grpc-metadata-grpc-encoding", "gzip"),
        ("grpc-timeout", "5S"),
        ("cookie", "c"),
    ] {
        request.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    assert_eq!(send(&backend, request).await, (200, "{\"count\":\"5\"}".to_owned()));
    let (head, body) = backend.received.lock().take().expect("a call was made");
    assert_eq!(head.uri, "/etcdserverpb.KV/Range");
    let headers = head
        .headers
        .iter()
        .map(|(name, value)| format!("{name}: {}", value.to_str().expect("headers are text")));
    let mut headers: Vec<_> = headers.collect();
    headers.sort();
    let expected = [
        "authorization: t",
        "content-type: application/grpc",
        "grpc-timeout: 5S",
        "hasleader: true",
    ];
    assert_eq!(headers, expected);
    let received =
        RangeRequest::decode(body.expect("a complete body").slice(5..)).expect("a request");
    assert_eq!(received, RangeRequest { key: "a".into(), ..RangeRequest::default() });
}

#[tokio::test]
async fn error_sets_the_http_status_until_output_is_sent() {
    let denied = || end(&Status::permission_denied("no"));
    let backend = MockBackend::new(vec![denied()]);
    let rejected = send(&backend, post("/v3/kv/range", "")).await;
    assert_eq!(rejected, (403, "{\"code\":7,\"message\":\"no\"}".to_owned()));

    let path = "/v3/lease/keepalive";
    let backend = MockBackend::new(vec![denied()]);
    let rejected = send(&backend, post(path, "")).await;
    let error = r#"{"error":{"code":7,"grpc_code":7,"message":"no"}}"#;
    assert_eq!(rejected, (403, format!("{error}\n")));

    let renewed = LeaseKeepAliveResponse { id: 5, ..LeaseKeepAliveResponse::default() };
    let backend = MockBackend::new(vec![message(&renewed), message(&renewed), denied()]);
    let line = "{\"result\":{\"ID\":\"5\"}}\n";
    let cut = format!("{line}{line}{error}\n");
    assert_eq!(send(&backend, post(path, "")).await, (200, cut));

    // A truncated response must not look complete.
    let large = RangeResponse { kvs: vec![Default::default(); 30_000], ..Default::default() };
    let backend =
        MockBackend::new(vec![message(&large), Err(Status::resource_exhausted("stalled"))]);
    let (status, text) = send(&backend, post("/v3/kv/range", "")).await;
    assert!(status == 200 && text.contains("stalled"), "{status} {text}");
}

/// etcd3gw parses a watch chunk by chunk. It hangs if a large event is split into two chunks,
/// because neither is valid JSON.
#[tokio::test]
async fn each_stream_message_is_one_chunk() {
    let value = vec![b'v'; 10_000];
    let kv = KeyValue { key: "k".into(), value: value.into(), ..KeyValue::default() };
    let events = vec![Event { kv: Some(kv), ..Event::default() }];
    let event = WatchResponse { events, ..WatchResponse::default() };
    let created = WatchResponse { created: true, ..WatchResponse::default() };
    let bytes = |response: &WatchResponse| {
        let frame = message(response).expect("a valid message");
        frame.into_data().expect("a data frame")
    };
    let sent = [bytes(&created), bytes(&event), bytes(&created), bytes(&event)].concat();
    let first_bytes = bytes(&created).len();
    // Send the input unsplit, then split inside the value, then split inside the length prefix.
    for cut in [sent.len(), first_bytes + 5_000, first_bytes + 2] {
        let (begin, rest) = sent.split_at(cut);
        let parts = [begin, rest].map(|part| Ok(Frame::data(Bytes::copy_from_slice(part))));
        let backend = MockBackend::new(parts.into());
        let request = post("/v3/watch", "{\"create_request\":{\"key\":\"aw==\"}}");
        let mut body = handle(b"/v3/watch", request, &backend).await.into_body();
        let mut lines = Vec::new();
        while let Some(part) = body.frame().await {
            let part = part.expect("the call succeeds").into_data().expect("a data frame");
            assert_eq!(part.iter().position(|&byte| byte == b'\n'), Some(part.len() - 1));
            lines.push(part.len());
        }
        assert!(lines.len() == 4 && lines[1] > 13_000 && lines[..2] == lines[2..], "{lines:?}");
    }
}

#[tokio::test]
async fn invalid_and_oversized_requests_are_rejected() {
    for (path, json, status, text) in [
        ("/v3/kv/range", "{".to_owned(), 400, "{\"code\":3,\"message\":\"unexpected EOF\"}"),
        ("/v3/kv/nothing", "{}".to_owned(), 404, "{\"code\":5,\"message\":\"Not Found\"}"),
        (
            "/v3/kv/range",
            format!("{{{}", " ".repeat(2 * LIMIT)),
            429,
            "{\"code\":8,\"message\":\"grpc: received message larger than max (201 vs. 200)\"}",
        ),
    ] {
        let backend = MockBackend::new(Vec::new());
        assert_eq!(send(&backend, post(path, &json)).await, (status, text.to_owned()));
        assert!(backend.received.lock().is_none());
    }
    // A stream's requests are read only after its call has started.
    for (json, reason) in [
        ("{\"ID\":5}{\"ID\":[]}".to_owned(), "invalid value for int64 field ID: ["),
        (format!("[{}", " ".repeat(2 * LIMIT)), "larger than max (201 vs. 200)"),
    ] {
        let backend = MockBackend::new(Vec::new());
        send(&backend, post("/v3/lease/keepalive", &json)).await;
        let (_, body) = backend.received.lock().take().expect("a call was made");
        let rejected = body.expect_err("the body is invalid");
        assert!(rejected.message().contains(reason), "{rejected:?}");
    }
}

/// Requests that wait for a permit must be charged. Otherwise 10,000 connections with one 1 MB
/// request each would hold 10 GB.
#[tokio::test(start_paused = true)]
async fn request_is_charged_while_it_waits_for_a_permit() {
    let backend = MockBackend::new(vec![message(&RangeResponse::default()), end(&Status::ok(""))]);
    let all = Arc::new(PartialRequestBudget::new(LIMIT));
    let json = format!("{{\"key\":\"{}\"}}", "YWFh".repeat(10));
    let mut request = post("/v3/kv/range", &json);
    request.extensions_mut().insert(all.connection());
    request.headers_mut().insert(TIMEOUT, HeaderValue::from_static("5S"));

    let taken = Arc::clone(backend.permits()).acquire_owned().await.expect("the semaphore is open");
    let started = Instant::now();
    let late = tokio::spawn({
        let (backend, request) = (Arc::clone(&backend), request.clone());
        async move { send(&backend, request).await }
    });
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(all.bytes() > json.len(), "{} bytes are charged", all.bytes());
    let text = "{\"code\":4,\"message\":\"context deadline exceeded\"}";
    assert_eq!(late.await.expect("no panic"), (504, text.to_owned()));
    assert_eq!((started.elapsed().as_secs(), all.bytes()), (5, 0));

    drop(taken);
    assert_eq!(send(&backend, request).await, (200, "{}".to_owned()));
    assert_eq!(all.bytes(), 0);
}
