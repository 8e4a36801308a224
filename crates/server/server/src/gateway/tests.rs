//! The gateway before calls that answer what a test says.

use std::sync::Mutex;
use std::time::Duration;

use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use prost::Message as _;
use quoin_api::etcdserverpb::{LeaseKeepAliveResponse, RangeRequest, RangeResponse, WatchResponse};
use quoin_api::mvccpb::{Event, KeyValue};
use quoin_grpc::unfinished::Unfinished;

use super::*;

const LIMIT: usize = 100;

/// Answers with these parts, and keeps what was asked.
struct Canned {
    places: Arc<Semaphore>,
    parts: Mutex<Vec<Result<Frame<Bytes>, Status>>>,
    asked: Mutex<Option<(http::request::Parts, Result<Bytes, Status>)>>,
}

impl Canned {
    fn new(parts: Vec<Result<Frame<Bytes>, Status>>) -> Arc<Self> {
        let places = Arc::new(Semaphore::new(1));
        Arc::new(Self { places, parts: Mutex::new(parts), asked: Mutex::default() })
    }
}

impl Calls for Canned {
    fn call(self: &Arc<Self>, request: Request<Body>) -> Answer {
        let this = Arc::clone(self);
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let body = body.collect().await.map(|body| body.to_bytes());
            *this.asked.lock().expect("no test panics here") = Some((head, body));
            let parts = std::mem::take(&mut *this.parts.lock().expect("no test panics here"));
            Response::new(Body::new(StreamBody::new(tokio_stream::iter(parts))))
        })
    }

    fn message_bytes_max(&self) -> usize {
        LIMIT
    }

    fn places(&self) -> &Arc<Semaphore> {
        &self.places
    }
}

fn message(message: &impl prost::Message) -> Result<Frame<Bytes>, Status> {
    let length = u32::try_from(message.encoded_len()).expect("it is short").to_be_bytes();
    Ok(Frame::data([&[0], &length[..], &message.encode_to_vec()].concat().into()))
}

fn end(status: &Status) -> Result<Frame<Bytes>, Status> {
    let mut trailers = HeaderMap::new();
    status.add_header(&mut trailers).expect("it is text");
    Ok(Frame::trailers(trailers))
}

fn post(path: &str, json: &str) -> Request<Full<Bytes>> {
    let json = Full::new(Bytes::copy_from_slice(json.as_bytes()));
    Request::post(path).body(json).expect("a request")
}

async fn answer(calls: &Arc<Canned>, request: Request<Full<Bytes>>) -> (u16, String) {
    let path = request.uri().path().to_owned();
    let response = handle(path.as_bytes(), request, calls).await;
    let status = response.status().as_u16();
    let body = response.into_body().collect().await;
    let body = body.map_or_else(|error| error.to_string().into(), |body| body.to_bytes());
    (status, String::from_utf8_lossy(&body).into_owned())
}

#[tokio::test]
async fn a_request_becomes_a_call() {
    let range = RangeResponse { count: 5, ..RangeResponse::default() };
    let calls = Canned::new(vec![message(&range), end(&Status::ok(""))]);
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
    assert_eq!(answer(&calls, request).await, (200, "{\"count\":\"5\"}".to_owned()));
    let (head, body) = calls.asked.lock().expect("no panic").take().expect("a call was made");
    assert_eq!(head.uri, "/etcdserverpb.KV/Range");
    let headers = head
        .headers
        .iter()
        .map(|(name, value)| format!("{name}: {}", value.to_str().expect("they are text")));
    let mut headers: Vec<_> = headers.collect();
    headers.sort();
    let expected = [
        "authorization: t",
        "content-type: application/grpc",
        "grpc-timeout: 5S",
        "hasleader: true",
    ];
    assert_eq!(headers, expected);
    let asked = RangeRequest::decode(body.expect("it is whole").slice(5..)).expect("a request");
    assert_eq!(asked, RangeRequest { key: "a".into(), ..RangeRequest::default() });
}

#[tokio::test]
async fn a_call_that_fails_has_its_status_until_something_was_sent() {
    let denied = || end(&Status::permission_denied("no"));
    let calls = Canned::new(vec![denied()]);
    let refused = answer(&calls, post("/v3/kv/range", "")).await;
    assert_eq!(refused, (403, "{\"code\":7,\"message\":\"no\"}".to_owned()));

    let path = "/v3/lease/keepalive";
    let calls = Canned::new(vec![denied()]);
    let refused = answer(&calls, post(path, "")).await;
    assert_eq!(refused, (403, "{\"error\":{\"code\":7,\"message\":\"no\"}}\n".to_owned()));

    let renewed = LeaseKeepAliveResponse { id: 5, ..LeaseKeepAliveResponse::default() };
    let calls = Canned::new(vec![message(&renewed), message(&renewed), denied()]);
    let line = "{\"result\":{\"ID\":\"5\"}}\n";
    let cut = format!("{line}{line}{{\"error\":{{\"code\":7,\"message\":\"no\"}}}}\n");
    assert_eq!(answer(&calls, post(path, "")).await, (200, cut));

    // What cannot be sent as a whole must not look as if it were.
    let large = RangeResponse { kvs: vec![Default::default(); 30_000], ..Default::default() };
    let calls = Canned::new(vec![message(&large), Err(Status::resource_exhausted("stalled"))]);
    let (status, text) = answer(&calls, post("/v3/kv/range", "")).await;
    assert!(status == 200 && text.contains("stalled"), "{status} {text}");
}

/// etcd3gw, which reads a watch chunk by chunk, waited for ever behind the first large value: its
/// event came in two chunks, neither of which was JSON.
#[tokio::test]
async fn each_message_of_a_stream_leaves_as_one_part() {
    let value = vec![b'v'; 10_000];
    let kv = KeyValue { key: "k".into(), value: value.into(), ..KeyValue::default() };
    let events = vec![Event { kv: Some(kv), ..Event::default() }];
    let event = WatchResponse { events, ..WatchResponse::default() };
    let created = WatchResponse { created: true, ..WatchResponse::default() };
    let bytes = |response: &WatchResponse| {
        let frame = message(response).expect("it is a message");
        frame.into_data().expect("it is no trailer")
    };
    let sent = [bytes(&created), bytes(&event), bytes(&created), bytes(&event)].concat();
    let first_bytes = bytes(&created).len();
    // In one piece, then cut inside the value, then cut inside the length.
    for cut in [sent.len(), first_bytes + 5_000, first_bytes + 2] {
        let (begin, rest) = sent.split_at(cut);
        let parts = [begin, rest].map(|part| Ok(Frame::data(Bytes::copy_from_slice(part))));
        let calls = Canned::new(parts.into());
        let request = post("/v3/watch", "{\"create_request\":{\"key\":\"aw==\"}}");
        let mut body = handle(b"/v3/watch", request, &calls).await.into_body();
        let mut lines = Vec::new();
        while let Some(part) = body.frame().await {
            let part = part.expect("no call fails").into_data().expect("it is text");
            assert_eq!(part.iter().position(|&byte| byte == b'\n'), Some(part.len() - 1));
            lines.push(part.len());
        }
        assert!(lines.len() == 4 && lines[1] > 13_000 && lines[..2] == lines[2..], "{lines:?}");
    }
}

#[tokio::test]
async fn requests_are_bounded_and_refused_by_name() {
    for (path, json, status, text) in [
        ("/v3/kv/range", "{".to_owned(), 400, "{\"code\":3,\"message\":\"unexpected EOF\"}"),
        ("/v3/kv/nothing", "{}".to_owned(), 404, "{\"code\":5,\"message\":\"Not Found\"}"),
        (
            "/v3/kv/range",
            format!("{{{}", " ".repeat(2 * LIMIT)),
            429,
            "{\"code\":8,\"message\":\"grpc: received message larger than max (201 vs. 100)\"}",
        ),
    ] {
        let calls = Canned::new(Vec::new());
        assert_eq!(answer(&calls, post(path, &json)).await, (status, text.to_owned()));
        assert!(calls.asked.lock().expect("no panic").is_none());
    }
    // The requests of a stream are read when its call is under way.
    for (json, reason) in [
        ("{\"ID\":5}{\"ID\":[]}".to_owned(), "invalid value for int64 field ID: ["),
        (format!("[{}", " ".repeat(2 * LIMIT)), "larger than max (201 vs. 100)"),
    ] {
        let calls = Canned::new(Vec::new());
        answer(&calls, post("/v3/lease/keepalive", &json)).await;
        let (_, body) = calls.asked.lock().expect("no panic").take().expect("a call was made");
        let refused = body.expect_err("it cannot be read");
        assert!(refused.message().contains(reason), "{refused:?}");
    }
}

/// Requests that waited for the place of their call were counted by nobody: 10,000 connections with
/// one of 1 MB each took 10 GB.
#[tokio::test(start_paused = true)]
async fn a_request_is_counted_until_its_call_has_a_place() {
    let calls = Canned::new(vec![message(&RangeResponse::default()), end(&Status::ok(""))]);
    let all = Arc::new(Unfinished::new(LIMIT));
    let json = format!("{{\"key\":\"{}\"}}", "YWFh".repeat(10));
    let mut request = post("/v3/kv/range", &json);
    request.extensions_mut().insert(all.connection());
    request.headers_mut().insert(TIMEOUT, HeaderValue::from_static("5S"));

    let taken = Arc::clone(calls.places()).acquire_owned().await.expect("it is open");
    let began = Instant::now();
    let late = tokio::spawn({
        let (calls, request) = (Arc::clone(&calls), request.clone());
        async move { answer(&calls, request).await }
    });
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(all.bytes() > json.len(), "{} bytes are counted", all.bytes());
    let text = "{\"code\":4,\"message\":\"context deadline exceeded\"}";
    assert_eq!(late.await.expect("no panic"), (504, text.to_owned()));
    assert_eq!((began.elapsed().as_secs(), all.bytes()), (5, 0));

    drop(taken);
    assert_eq!(answer(&calls, request).await, (200, "{}".to_owned()));
    assert_eq!(all.bytes(), 0);
}
