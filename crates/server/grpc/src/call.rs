//! The gRPC protocol handling around a handler: header validation, deadlines and reading the
//! request.
//!
//! Status codes and messages match grpc-go's, because clients compare them.
//!
//! Invariant: an RPC never expires before its client's deadline, and it expires with an error that
//! no client treats as permission to retry a write ([`deadline_error`]).
//!
//! See `methods` for the mapping from paths to handlers.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, Method as HttpMethod, Request, Response, StatusCode, Version};
use http_body_util::BodyExt as _;
use hyper::body::Body as HttpBody;
use quoin_api::error::Error;
use quoin_api::rpc::Rpc;
use quoin_api::status::status_response;
use quoin_metrics::{CallMetrics, ReceivedCounter};
use tokio::time::Instant;
use tonic::Status;
use tonic::body::Body;

use super::audit::RpcAudit;
use super::compression::{self, Encoding, Inflated};
use super::encoded::{self, EncodedResponse, KvResponse, StreamTerms};
use super::framing::{PREFIX_BYTES, message_bytes};
use super::kv::pipeline::{self, KvStep};
use super::lease::Renewals;
use super::messages::MessageFramer;
pub use super::methods::KvDecoder;
use super::methods::{Handler, HandlerFn, unknown_path};
use super::partial_requests::ConnectionBudget;
pub use super::preflight::deadline;
use super::preflight::{Preflight, RpcOptions, await_first_message, requires_leader};
use super::requests::RequestStream;
use super::stats::RpcStats;
use super::{Caller, Services, access, rpc_metrics, watch};

/// The pending HTTP response to an RPC.
pub type ResponseFuture = Pin<Box<dyn Future<Output = Response<Body>> + Send>>;

/// Marks a request from the JSON gateway. Like etcd's gateway, it reports every expired deadline as
/// `DeadlineExceeded`; gateway clients do not retry on that code.
#[derive(Clone, Copy, Debug)]
pub struct FromGateway;

/// Returns the error for an RPC whose deadline has passed.
///
/// clientv3 retries any RPC after `DeadlineExceeded` or `Canceled` while its own context is live,
/// which is possible if its timer fires late or its clock is slower than the server's. A write that
/// may still commit therefore fails with `Unavailable`, as in etcd.
pub fn deadline_error(may_commit: bool) -> Error {
    if may_commit { Error::Timeout } else { Error::ContextDeadlineExceeded }
}

/// Returns the server-side timeout of an RPC with the given client deadline.
///
/// A write gets a small margin, so that the client's own timer usually fires first and the client
/// reports a consistent error.
pub fn time_limit(deadline: Duration, may_commit: bool) -> Duration {
    const WRITE_MARGIN: Duration = Duration::from_millis(100);
    if may_commit { deadline.saturating_add(WRITE_MARGIN) } else { deadline }
}

/// Returns whether a request is gRPC: HTTP/2 with a gRPC content type.
pub fn is_grpc<B>(request: &Request<B>) -> bool {
    request.version() == Version::HTTP_2 && is_grpc_type(request.headers())
}

/// Returns whether the content type is `application/grpc`, with or without a suffix.
pub fn is_grpc_type(headers: &HeaderMap) -> bool {
    let kind = headers.get(CONTENT_TYPE).map_or(&[][..], |kind| kind.as_bytes());
    let kind = kind.strip_prefix(b"application/grpc");
    kind.is_some_and(|rest| matches!(rest.first(), None | Some(b'+' | b';')))
}

/// Returns the RPC's optional timeout if its headers qualify for the fast path.
///
/// Returns `None` for a compressed, non-POST or non-gRPC request, or a malformed `grpc-timeout`.
pub fn fast_path_timeout(method: &HttpMethod, headers: &HeaderMap) -> Option<Option<Duration>> {
    let is_eligible = *method == HttpMethod::POST
        && is_grpc_type(headers)
        && matches!(Encoding::of(headers), Ok(Encoding::Identity));
    if is_eligible { deadline(headers).ok() } else { None }
}

/// Returns the request decoder of an RPC that the KV pipeline serves.
pub fn kv_decoder(rpc: Rpc) -> Option<KvDecoder> {
    match Handler::of(rpc) {
        Handler::Kv(decode) => Some(decode),
        Handler::Unary(..)
        | Handler::ServerStream(..)
        | Handler::LeaseKeepAlive
        | Handler::Watch => None,
    }
}

/// Serves an RPC whose messages have at most `limit` bytes. This is the entry point for every RPC
/// that does not take the KV fast path.
pub fn serve<B>(services: &Arc<Services>, request: Request<B>, limit: usize) -> ResponseFuture
where
    B: HttpBody<Data = Bytes> + Send + Unpin + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let rpc = Rpc::from_path(request.uri().path());
    let metrics = &services.member.metrics;
    let counted = rpc.and_then(|rpc| CallMetrics::begin(metrics, rpc));
    if let Some(counted) = &counted {
        metrics.clients.count(request.headers(), counted.is_stream());
    }

    let ready = |counted, response| -> ResponseFuture {
        Box::pin(std::future::ready(rpc_metrics::count(counted, response)))
    };

    let preflight = Preflight::new(rpc, request.headers()).check(&services.member);
    let preflight = preflight.map_err(|status| (StatusCode::OK, status));
    let options = match preflight.and_then(|()| check(&request)) {
        Ok(options) => options,
        Err((code, mut status)) => {
            if rpc == Some(Rpc::LeaseKeepAlive) {
                status = services.renewal_rejection(request.headers(), status);
            }
            let mut response = status_response(status);
            *response.status_mut() = code;
            let rejection = ready(counted, response);
            if rpc != Some(Rpc::LeaseKeepAlive) {
                return rejection;
            }
            return Box::pin(async move {
                await_first_message(request.into_body()).await;
                rejection.await
            });
        }
    };
    let Some(rpc) = rpc else {
        return ready(None, status_response(unknown_path(request.uri().path())));
    };

    let received = counted.as_ref().map(CallMetrics::received);
    if rpc == Rpc::Watch {
        return ready(counted, watch::open(services, request, limit, options, received));
    }

    let RpcOptions { deadline, encoding } = options;
    let expires_at = deadline.and_then(|deadline| Instant::now().checked_add(deadline));
    // gRPC clients retry after `DeadlineExceeded`, so a write times out with another error. Clients
    // of the JSON gateway do not retry.
    let may_commit = rpc.must_not_repeat() && request.extensions().get::<FromGateway>().is_none();
    let services = Arc::clone(services);
    Box::pin(async move {
        let handled = dispatch(services, rpc, request, limit, encoding, received, expires_at);
        let timeout = deadline.map(|deadline| time_limit(deadline, may_commit));
        let handled =
            with_timeout(timeout, handled).await.map_err(|_| deadline_error(may_commit).into());
        let response = handled.flatten().unwrap_or_else(status_response);
        quoin_response_budget::pace(compression::deflate(
            encoding,
            rpc_metrics::count(counted, response),
        ))
    })
}

/// Identifies the caller, reads the request, and runs the handler within its audit record.
async fn dispatch<B>(
    services: Arc<Services>,
    rpc: Rpc,
    request: Request<B>,
    limit: usize,
    encoding: Encoding,
    received: Option<ReceivedCounter>,
    deadline: Option<Instant>,
) -> Result<Response<Body>, Status>
where
    B: HttpBody<Data = Bytes> + Send + Unpin + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let (head, body) = request.into_parts();
    let connection = head.extensions.get::<Arc<ConnectionBudget>>().cloned();
    let caller = head.extensions.get::<Caller>().cloned().unwrap_or_default();
    let mut caller = caller.with_token_of(&head.headers);
    caller.is_single_read = access::is_single_read(rpc);
    // Status RPCs work without a quorum, which a login needs, so they also accept a password.
    if rpc.is_served_early() {
        caller = services.with_password(caller, &head.headers).await?;
    }

    let terms = StreamTerms { deadline, requires_leader: requires_leader(&head.headers) };
    let handler = Handler::of(rpc);
    if let Handler::LeaseKeepAlive = handler {
        let requests = RequestStream::new(body, limit, encoding, received, connection);
        services.admit(&caller, rpc.privilege()).await?;
        let mut renewals = Renewals::new(&services, requests, terms.requires_leader, caller);
        // A JSON call is one renewal, whose body may come late. Patroni does not repeat it.
        if head.extensions.get::<FromGateway>().is_none() {
            renewals.close_at_stop();
        }
        return Ok(encoded::respond(encoded::stream(renewals, deadline)));
    }

    let messages = MessageFramer::new(body, limit).encoded(encoding).counted_by(received.clone());
    let messages = messages.charged_to(connection).unary();
    let message =
        read_single_message(&mut Inflated::new(messages, encoding, limit, received)).await?;

    match handler {
        Handler::Kv(decode) => {
            let started = pipeline::start(&services, decode(message)?, caller);
            let response = pipeline::finish(&services, started).await?;
            response.into_http()
        }
        Handler::Unary(handler, fields) => {
            let mut audit =
                RpcAudit::of_rpc(&services, &caller, rpc, |it| fields(it, &message)).await;
            let stats = RpcStats::begin(&caller);
            let result = audit.track(run(handler, &services, rpc, message, caller, terms)).await;
            audit.end_unary(rpc, &result);
            stats.end_non_kv(&services.config, rpc.path());
            result.map(EncodedResponse::into_http)
        }
        Handler::ServerStream(handler, fields) => {
            let mut audit =
                RpcAudit::of_rpc(&services, &caller, rpc, |it| fields(it, &message)).await;
            let result = audit.track(run(handler, &services, rpc, message, caller, terms)).await;
            if result.is_err() {
                audit.end(&result);
            }
            Ok(encoded::respond(audit.follow(result?)))
        }
        Handler::LeaseKeepAlive | Handler::Watch => {
            Err(Status::internal("a bidirectional stream was dispatched as a single request"))
        }
    }
}

/// Runs a handler if the caller has the privilege that the RPC requires.
async fn run<T>(
    handler: HandlerFn<T>,
    services: &Arc<Services>,
    rpc: Rpc,
    message: Bytes,
    caller: Caller,
    terms: StreamTerms,
) -> Result<T, Status> {
    services.hold_rpc(&caller, rpc).await?;
    services.admit(&caller, rpc.privilege()).await?;
    handler(Arc::clone(services), message, caller, terms).await
}

/// Completes a KV RPC that started on the connection's fast path and now has to wait. Records its
/// metrics in `rpc`.
pub async fn finish(services: Arc<Services>, next: KvStep, rpc: CallMetrics) -> Response<Body> {
    let encoded = pipeline::finish(&services, next).await.and_then(KvResponse::into_http);
    let response = encoded.unwrap_or_else(status_response);
    quoin_response_budget::pace(rpc_metrics::count(Some(rpc), response))
}

/// Reads the body to its end and returns the first message, without its prefix. Discards any
/// further messages.
async fn read_single_message<M>(messages: &mut M) -> Result<Bytes, Status>
where
    M: HttpBody<Data = Bytes, Error = Box<dyn std::error::Error + Send + Sync>> + Unpin,
{
    let mut complete: Option<Bytes> = None;
    // `messages` yields only complete messages, but each may be split across several frames.
    let mut chunks = BytesMut::new();
    while let Some(frame) = messages.frame().await {
        let Ok(data) = frame.map_err(Status::from_error)?.into_data() else { break };
        if complete.is_some() {
            continue;
        }

        if chunks.is_empty() && message_bytes(&data).is_some_and(|bytes| bytes <= data.len()) {
            complete = Some(data);
        } else {
            if chunks.is_empty() {
                // The whole message has arrived, so a false length cannot allocate memory.
                chunks.reserve(message_bytes(&data).unwrap_or(0));
            }
            chunks.extend_from_slice(&data);
            if message_bytes(&chunks).is_some_and(|bytes| bytes <= chunks.len()) {
                complete = Some(std::mem::take(&mut chunks).freeze());
            }
        }
    }

    let mut message = complete.ok_or_else(|| Status::internal("Missing request message."))?;
    let end = message_bytes(&message).unwrap_or_default();
    message.truncate(end);
    message.advance(PREFIX_BYTES);
    Ok(message)
}

/// Awaits a future until the optional deadline.
///
/// The future is dropped on timeout, but a proposal that it has already made may still be applied.
pub async fn with_timeout<T>(
    deadline: Option<Duration>,
    result: impl Future<Output = T>,
) -> Result<T, Status> {
    let Some(deadline) = deadline else { return Ok(result.await) };
    let result = tokio::time::timeout(deadline, result).await;
    result.map_err(|_| Status::deadline_exceeded("context deadline exceeded"))
}

/// Validates the request headers and returns the RPC's options, or the HTTP and gRPC status with
/// which to reject it.
pub(super) fn check<B>(request: &Request<B>) -> Result<RpcOptions, (StatusCode, Status)> {
    if request.method() != HttpMethod::POST {
        let method = request.method().as_str();
        let text = format!("Received a HEADERS frame with :method {method:?} which should be POST");
        return Err((StatusCode::METHOD_NOT_ALLOWED, Status::internal(text)));
    }

    let deadline = deadline(request.headers()).map_err(|reason| {
        let text = format!("malformed grpc-timeout: transport: {reason}");
        (StatusCode::BAD_REQUEST, Status::internal(text))
    })?;
    let encoding = Encoding::of(request.headers()).map_err(|status| (StatusCode::OK, status))?;
    Ok(RpcOptions { deadline, encoding })
}

/// Returns the time after which the connection aborts an RPC with a deadline.
///
/// A streaming handler notices its deadline only when it is polled for the next message, which
/// never happens if the client has stopped reading.
pub fn lifetime(path: &str, headers: &HeaderMap) -> Option<Duration> {
    /// How long after its deadline an RPC may take to deliver its final status.
    const DEADLINE_GRACE: Duration = Duration::from_secs(1);
    let deadline = deadline(headers).ok()??;
    // `/v3` covers the paths of the JSON gateway.
    let is_rpc = path.starts_with("/v3") || is_grpc_type(headers);
    if is_rpc { Some(deadline.saturating_add(DEADLINE_GRACE)) } else { None }
}

#[cfg(test)]
mod tests;
