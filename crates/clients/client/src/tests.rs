//! Tests the client against scripted mock servers.

mod credentials;
mod streams;

use std::assert_matches;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use http::{HeaderMap, Request, Response};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use prost::Message;
use quoin_api::error::Error as EtcdError;
use quoin_api::{etcdserverpb as pb, mvccpb};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tonic::Code;

use crate::call::RetryPolicy;
use crate::{Client, Error, Observer, Options};

/// The mock server's action for one request.
enum MockAction {
    /// Responds with these messages.
    Respond(Vec<Bytes>),
    /// Responds with a well-known etcd error.
    Reject(EtcdError),
    /// Responds with an arbitrary gRPC status.
    Fail(Code, &'static str),
    /// Never responds.
    Hang,
}

impl MockAction {
    fn message(message: &impl Message) -> Self {
        Self::Respond(vec![message.encode_to_vec().into()])
    }
}

/// A mock server that runs one script entry per request and records the requests.
struct Server {
    endpoint: String,
    requests: Arc<Mutex<Vec<String>>>,
    task: JoinHandle<()>,
}

impl Drop for Server {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Server {
    async fn start(script: Vec<MockAction>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = listener.local_addr().unwrap().to_string();
        let requests = Arc::new(Mutex::new(Vec::new()));
        let script = Arc::new(Mutex::new(VecDeque::from(script)));
        let notes = requests.clone();
        let task = tokio::spawn(async move {
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                let (script, notes) = (script.clone(), notes.clone());
                let service =
                    service_fn(move |request| respond(request, script.clone(), notes.clone()));
                let builder = http2::Builder::new(TokioExecutor::new());
                tokio::spawn(builder.serve_connection(TokioIo::new(stream), service));
            }
        });
        Self { endpoint, requests, task }
    }

    fn requests(&self) -> Vec<String> {
        self.requests.lock().clone()
    }
}

async fn respond(
    request: Request<Incoming>,
    script: Arc<Mutex<VecDeque<MockAction>>>,
    notes: Arc<Mutex<Vec<String>>>,
) -> Result<Response<BoxBody<Bytes, !>>, !> {
    let version = request.headers()["client-api-version"].to_str().unwrap();
    let token = request.headers().get("token").map(|token| token.to_str().unwrap());
    let token = token.map_or_else(String::new, |token| format!(" {token}"));
    notes.lock().push(format!("{} {version}{token}", request.uri().path()));
    let action = script.lock().pop_front().expect("the script has an entry for every request");
    let (messages, code, text) = match action {
        MockAction::Respond(messages) => (messages, Code::Ok, ""),
        MockAction::Reject(known) => (Vec::new(), known.code().into(), known.message()),
        MockAction::Fail(code, text) => (Vec::new(), code, text),
        MockAction::Hang => std::future::pending().await,
    };
    let mut body = BytesMut::new();
    for message in messages {
        body.put_u8(0);
        body.put_u32(u32::try_from(message.len()).unwrap());
        body.put(message);
    }
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", (code as i32).into());
    trailers.insert("grpc-message", text.parse().unwrap());
    let body = Full::new(body.freeze()).with_trailers(async { Some(Ok(trailers)) }).boxed();
    Ok(Response::builder().header("content-type", "application/grpc").body(body).unwrap())
}

fn options(endpoints: &[&str]) -> Options {
    Options {
        endpoints: endpoints.iter().map(|&endpoint| endpoint.to_owned()).collect(),
        command_timeout: Some(Duration::from_secs(30)),
        ..Options::default()
    }
}

fn connect(endpoints: &[&str]) -> Client {
    Client::connect(options(endpoints)).unwrap()
}

/// Returns an endpoint with no listener.
async fn unreachable_endpoint() -> String {
    TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap().to_string()
}

fn put() -> pb::PutRequest {
    pb::PutRequest { key: "k".into(), value: "v".into(), ..pb::PutRequest::default() }
}

fn get() -> pb::RangeRequest {
    pb::RangeRequest { key: "k".into(), ..pb::RangeRequest::default() }
}

fn range(keys: &[&'static str], count: i64, more: bool) -> pb::RangeResponse {
    let key = |key: &&'static str| mvccpb::KeyValue {
        key: Bytes::from_static(key.as_bytes()),
        ..mvccpb::KeyValue::default()
    };
    pb::RangeResponse { header: None, kvs: keys.iter().map(key).collect(), more, count }
}

#[tokio::test]
async fn request_carries_the_api_version() {
    let server = Server::start(vec![MockAction::message(&range(&["k"], 1, false))]).await;
    let response = connect(&[&server.endpoint]).range(get()).await.unwrap();
    assert_eq!(response, range(&["k"], 1, false));
    assert_eq!(server.requests(), ["/etcdserverpb.KV/Range 3.7"]);
}

#[tokio::test]
async fn reads_are_retried_while_unavailable() {
    let script = vec![
        MockAction::Reject(EtcdError::NoLeader),
        MockAction::Fail(Code::Unavailable, "going away"),
        MockAction::message(&range(&[], 0, false)),
    ];
    let server = Server::start(script).await;
    let failures = Arc::new(Mutex::new(Vec::new()));
    let seen = failures.clone();
    let observer = Observer::new(move |attempt| {
        assert!(attempt.addresses.is_some());
        seen.lock().push((attempt.attempt, attempt.error.wire_text()));
    });
    let options = Options { observer: Some(observer), ..options(&[&server.endpoint]) };
    Client::connect(options).unwrap().range(get()).await.unwrap();
    assert_eq!(server.requests().len(), 3);
    let expected = [
        (0, "rpc error: code = Unavailable desc = etcdserver: no leader".to_owned()),
        (1, "rpc error: code = Unavailable desc = going away".to_owned()),
    ];
    assert_eq!(*failures.lock(), expected);
}

#[tokio::test]
async fn writes_are_not_retried_once_sent() {
    let script =
        vec![MockAction::Reject(EtcdError::NoLeader), MockAction::Fail(Code::Unavailable, "x")];
    let server = Server::start(script).await;
    let client = connect(&[&server.endpoint]);
    assert_eq!(client.put(put()).await, Err(Error::Server(EtcdError::NoLeader)));
    let error = client.delete_range(pb::DeleteRangeRequest::default()).await.unwrap_err();
    assert_eq!(error.to_string(), "rpc error: code = Unavailable desc = x");
    assert_eq!(server.requests().len(), 2);
}

#[tokio::test]
async fn write_rejected_by_a_learner_is_retried_on_another_endpoint() {
    let learner = Server::start(vec![MockAction::Reject(EtcdError::NotSupportedForLearner)]).await;
    let client = connect(&[&learner.endpoint]);
    let error = client.put(put()).await.unwrap_err();
    assert_eq!(error, Error::Server(EtcdError::NotSupportedForLearner));
    for (endpoints, allowed) in [(1, false), (2, true)] {
        let left = Duration::from_secs(1);
        assert_eq!(RetryPolicy::IfUnprocessed.allows(&error, endpoints, left), allowed);
    }
}

/// Without a quorum, the server times out after 7 s, before `--command-timeout=10s` expires. It had
/// no leader and so did not propose the write, which makes retries safe until the client's
/// deadline.
#[tokio::test]
async fn write_is_retried_after_the_server_times_out_without_a_leader() {
    let server_timeout = || MockAction::Reject(EtcdError::ContextDeadlineExceeded);
    let script =
        vec![server_timeout(), server_timeout(), MockAction::message(&pb::PutResponse::default())];
    let server = Server::start(script).await;
    connect(&[&server.endpoint]).put(put()).await.unwrap();
    assert_eq!(server.requests().len(), 3);

    let server = Server::start(vec![server_timeout(), MockAction::Hang]).await;
    let soon = Some(Duration::from_millis(300));
    let options = Options { command_timeout: soon, ..options(&[&server.endpoint]) };
    let error = Client::connect(options).unwrap().put(put()).await.unwrap_err();
    assert_eq!(error, Error::Deadline { unreachable: None });
    // After a timeout from an intermediary, the write may have been proposed.
    let script = vec![MockAction::Fail(Code::DeadlineExceeded, "upstream timeout")];
    let server = Server::start(script).await;
    connect(&[&server.endpoint]).put(put()).await.unwrap_err();
    assert_eq!(server.requests().len(), 1);
    // Close to the deadline, the server's timeout may be the RPC's own deadline.
    let error = Error::Server(EtcdError::ContextDeadlineExceeded);
    assert!(!RetryPolicy::IfUnprocessed.allows(&error, 1, Duration::from_millis(50)));
}

/// clientv3 behind a proxy would send the write again after either code.
#[tokio::test]
async fn a_forwarded_write_never_fails_with_a_retryable_code() {
    let actions = [
        MockAction::Fail(Code::DeadlineExceeded, "late"),
        MockAction::Fail(Code::Cancelled, "gone"),
    ];
    for action in actions.into_iter().chain([MockAction::Hang]) {
        let timeout =
            Duration::from_millis(if matches!(action, MockAction::Hang) { 50 } else { 60_000 });
        let server = Server::start(vec![action]).await;
        let call = crate::ForwardedCall {
            path: http::uri::PathAndQuery::from_static("/etcdserverpb.KV/Put"),
            token: None,
            deadline: Some(tokio::time::Instant::now() + timeout),
            requires_leader: false,
            is_read: false,
        };
        let client = connect(&[&server.endpoint]);
        let status = client.forward(&call, Bytes::new()).await.unwrap_err();
        assert_eq!(Error::from(status), Error::Server(EtcdError::Timeout));
        assert!(server.requests().len() <= 1);
    }
}

#[tokio::test]
async fn unreachable_endpoints_are_skipped() {
    let responses = || MockAction::message(&pb::PutResponse::default());
    let server = Server::start(vec![responses(), responses()]).await;
    let (down, wrong) = (unreachable_endpoint().await, "no-port");
    let client = connect(&[&down, wrong, &server.endpoint]);
    client.put(put()).await.unwrap();
    client.put(put()).await.unwrap();
    assert_eq!(server.requests(), ["/etcdserverpb.KV/Put 3.7"; 2]);
}

#[tokio::test]
async fn requests_are_balanced_round_robin() {
    let script = || vec![MockAction::message(&pb::PutResponse::default())];
    let (one, two) = (Server::start(script()).await, Server::start(script()).await);
    let client = connect(&[&one.endpoint, &two.endpoint]);
    // Wait until both connections are ready.
    while client.pool.next().await.addresses == client.pool.next().await.addresses {
        tokio::task::yield_now().await;
    }
    client.put(put()).await.unwrap();
    client.put(put()).await.unwrap();
    assert_eq!((one.requests().len(), two.requests().len()), (1, 1));
}

/// A write that races with a graceful shutdown is reported as unprocessed by `GOAWAY`. Each write
/// must succeed, and must be processed exactly once.
#[tokio::test]
async fn writes_survive_graceful_connection_shutdown() {
    const CHANGES: usize = 30;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = listener.local_addr().unwrap().to_string();
    let responses = (0..CHANGES).map(|_| MockAction::message(&pb::PutResponse::default()));
    let script: Arc<Mutex<VecDeque<MockAction>>> = Arc::new(Mutex::new(responses.collect()));
    let notes = Arc::new(Mutex::new(Vec::new()));
    let seen = notes.clone();
    let server = tokio::spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let (script, seen) = (script.clone(), seen.clone());
            let requests = Arc::new(tokio::sync::Notify::new());
            let first = requests.clone();
            let service = service_fn(move |request| {
                first.notify_one();
                respond(request, script.clone(), seen.clone())
            });
            let builder = http2::Builder::new(TokioExecutor::new());
            let mut connection =
                std::pin::pin!(builder.serve_connection(TokioIo::new(stream), service));
            tokio::select! {
                () = requests.notified() => connection.as_mut().graceful_shutdown(),
                ended = connection.as_mut() => panic!("{ended:?}"),
            }
            // The result for the last connection depends on when the client disconnects.
            connection.await.ok();
        }
    });
    let client = connect(&[&endpoint]);
    for _ in 0..CHANGES {
        client.put(put()).await.unwrap();
    }
    assert_eq!(notes.lock().len(), CHANGES);
    server.abort();
}

#[tokio::test]
async fn unreachable_cluster_reports_a_deadline_with_the_dial_error() {
    let endpoint = unreachable_endpoint().await;
    let soon = Some(Duration::from_millis(100));
    let options = Options { command_timeout: soon, ..options(&[&endpoint]) };
    let error = Client::connect(options).unwrap().put(put()).await.unwrap_err();
    assert_eq!(error.to_string(), "context deadline exceeded");
    assert_eq!(error.code(), Some(Code::DeadlineExceeded));
    let reason = format!("dial tcp {endpoint}: connect: connection refused");
    assert!(error.wire_text().contains(&reason), "{}", error.wire_text());
    let cause = std::error::Error::source(&error).unwrap().to_string();
    assert!(cause.contains(&reason), "{cause}");
}

#[tokio::test]
async fn unresponsive_server_reports_a_deadline() {
    let server = Server::start(vec![MockAction::Hang]).await;
    let soon = Some(Duration::from_millis(200));
    let options = Options { command_timeout: soon, ..options(&[&server.endpoint]) };
    let error = Client::connect(options).unwrap().range(get()).await.unwrap_err();
    assert_eq!(error.to_string(), "context deadline exceeded");
}

#[tokio::test]
async fn deadline_of_a_connected_stream_does_not_blame_the_connection() {
    let server = Server::start(vec![MockAction::Hang]).await;
    let soon = Some(Duration::from_millis(200));
    let options = Options { command_timeout: soon, ..options(&[&server.endpoint]) };
    let client = Client::connect(options).unwrap();
    client.pool.next().await;
    assert_eq!(client.range_stream(get()).await, Err(Error::Deadline { unreachable: None }));
}

/// Timers are coarse, so without an explicit check a write could be sent after its deadline.
#[tokio::test]
async fn expired_request_is_not_sent() {
    let server = Server::start(Vec::new()).await;
    let options = Options { command_timeout: Some(Duration::ZERO), ..options(&[&server.endpoint]) };
    let client = Client::connect(options).unwrap();
    client.pool.next().await;
    assert_eq!(client.put(put()).await, Err(Error::Deadline { unreachable: None }));
    assert_eq!(server.requests(), Vec::<String>::new());
}

#[tokio::test]
async fn non_http2_port_never_becomes_ready() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = listener.local_addr().unwrap().to_string();
    let server = tokio::spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            stream.writable().await.unwrap();
            stream.try_write(b"HTTP/1.1 400 Bad Request\r\n\r\n").unwrap();
        }
    });
    let soon = Some(Duration::from_millis(200));
    let options = Options { command_timeout: soon, ..options(&[&endpoint]) };
    let error = Client::connect(options).unwrap().put(put()).await.unwrap_err();
    assert_matches!(&error, Error::Deadline { unreachable: Some(_) });
    server.abort();
}

#[tokio::test]
async fn size_limit_errors_match_etcd() {
    let large = pb::RangeResponse {
        kvs: vec![mvccpb::KeyValue { value: vec![0; 100].into(), ..mvccpb::KeyValue::default() }],
        ..pb::RangeResponse::default()
    };
    let server = Server::start(vec![MockAction::message(&large)]).await;
    let options = Options {
        max_send_bytes: Some(5),
        max_recv_bytes: Some(50),
        ..options(&[&server.endpoint])
    };
    let client = Client::connect(options.clone()).unwrap();
    let error = client.put(put()).await.unwrap_err().to_string();
    let text = "rpc error: code = ResourceExhausted desc =";
    assert_eq!(error, format!("{text} trying to send message larger than max (6 vs. 5)"));
    let error = client.range(get()).await.unwrap_err().to_string();
    assert_eq!(error, format!("{text} grpc: received message larger than max (104 vs. 50)"));

    let error = Client::connect(Options { max_send_bytes: Some(51), ..options }).unwrap_err();
    let text = "gRPC message recv limit (50 bytes) must be greater than send limit (51 bytes)";
    assert_eq!(error.to_string(), text);
    assert_eq!(Client::connect(self::options(&[])).unwrap_err(), Error::NoEndpoints);
}

#[tokio::test]
async fn streamed_range_chunks_are_merged() {
    let header = pb::ResponseHeader { revision: 7, ..pb::ResponseHeader::default() };
    let mut first = range(&["a", "b"], 0, false);
    first.header = Some(header);
    let chunks = [first, range(&["c"], 9, true)].map(|response| {
        let chunk = pb::RangeStreamResponse { range_response: Some(response) };
        Bytes::from(chunk.encode_to_vec())
    });
    let server = Server::start(vec![MockAction::Respond(chunks.to_vec())]).await;
    let whole = connect(&[&server.endpoint]).range_stream(get()).await.unwrap();
    let mut expected = range(&["a", "b", "c"], 9, true);
    expected.header = Some(header);
    assert_eq!(whole, expected);
}

#[test]
fn errors_unknown_to_the_go_client_include_their_code() {
    let text = |known| Error::Server(known).to_string();
    assert_eq!(text(EtcdError::Compacted), EtcdError::Compacted.message());
    let expected = "rpc error: code = Unimplemented desc = \
                    RangeStream does not support custom sort orders";
    assert_eq!(text(EtcdError::RangeStreamSort), expected);
}

#[tokio::test]
async fn maintenance_rpcs_go_to_the_named_endpoint() {
    let status = |version: &str| pb::StatusResponse {
        version: version.to_owned(),
        ..pb::StatusResponse::default()
    };
    let one = Server::start(vec![MockAction::message(&status("1"))]).await;
    let two =
        Server::start(vec![MockAction::message(&status("2")), MockAction::message(&status("2"))])
            .await;
    let client = connect(&[&one.endpoint, &two.endpoint]);
    assert_eq!(client.status(&two.endpoint).await.unwrap().version, "2");
    assert_eq!(client.status(&one.endpoint).await.unwrap().version, "1");
    assert_eq!(client.status(&two.endpoint).await.unwrap().version, "2");
}
