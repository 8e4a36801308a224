//! The JSON gateway at `/v3/...`: converts a JSON request to an in-process gRPC call, and converts
//! the response back to JSON.
//!
//! The call takes the normal gRPC path, so the same checks, metrics and logging apply. The caller
//! is identified by its headers only. As in etcd, where the gateway presents its own certificate,
//! the client's certificate is ignored.
//!
//! Invariants:
//! - The HTTP response starts only after the call's first message or error, so its status code is
//!   correct.
//! - Output that the client has not read stays in the gRPC call, where it is bounded.
//! - A request that waits for a concurrency permit is charged to the budget for partially received
//!   requests.
//!
//! See `quoin_json_gateway` for the mapping of paths to RPCs and the JSON encoding.

mod requests;
mod responses;

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HeaderName, HeaderValue};
use http::{HeaderMap, Method as HttpMethod, Request, Response, Uri, Version};
use http_body_util::Full;
use hyper::body::Body as HttpBody;
use quoin_grpc::partial_requests::{ChargedBody, ConnectionBudget, RequestCharge};
use quoin_grpc::{Caller, call};
use quoin_json_gateway::{GatewayMethod, Streaming};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use tonic::Status;
use tonic::body::Body;

use self::requests::{JsonRequestStream, read_single_request};
pub(crate) use self::responses::error_response;

/// The prefix of HTTP headers that are forwarded as gRPC metadata.
const METADATA: &str = "grpc-metadata-";
/// Transport headers of gRPC, which a client cannot set through metadata.
const RESERVED: [&str; 3] = ["content-type", "te", "user-agent"];
/// The header that carries the client's timeout.
const TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");

/// A boxed future that resolves to an HTTP response.
pub(crate) type GatewayFuture = Pin<Box<dyn Future<Output = Response<Body>> + Send>>;

/// The gRPC server that the gateway forwards its calls to.
pub(crate) trait GrpcBackend: Send + Sync + 'static {
    /// Serves a gRPC request.
    fn call(self: &Arc<Self>, request: Request<Body>) -> GatewayFuture;
    /// Returns the maximum size of a request message.
    fn message_bytes_max(&self) -> usize;
    /// Returns the semaphore that limits concurrent gateway calls. etcd's gateway uses a single
    /// gRPC connection, so calls beyond `--max-concurrent-streams` wait.
    fn permits(&self) -> &Arc<Semaphore>;
}

/// Serves a gateway request. `path` must already be decoded and normalized.
pub(crate) async fn handle<B, C>(
    path: &[u8],
    request: Request<B>,
    backend: &Arc<C>,
) -> Response<Body>
where
    B: HttpBody<Data = Bytes> + Send + Unpin + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    C: GrpcBackend,
{
    let Some(method) = GatewayMethod::at(path) else {
        return error_response(&Status::not_found("Not Found"));
    };
    if *request.method() != HttpMethod::POST {
        return error_response(&Status::unimplemented("Method Not Allowed"));
    }

    let (mut call, charge) = match to_grpc_request(method, request, backend).await {
        Ok(converted) => converted,
        Err(status) => return error_response(&status),
    };
    match acquire_permit(backend.permits(), call.headers_mut(), charge).await {
        Ok(permit) => responses::convert(method, backend.call(call).await, permit).await,
        Err(status) => error_response(&status),
    }
}

/// Waits for a concurrency permit until the request's deadline, then reduces the `grpc-timeout`
/// header by the time spent waiting.
///
/// `charge` counts the request against its connection's memory budget during the wait.
async fn acquire_permit(
    permits: &Arc<Semaphore>,
    headers: &mut HeaderMap,
    mut charge: Option<RequestCharge>,
) -> Result<Option<OwnedSemaphorePermit>, Status> {
    if let Ok(permit) = Arc::clone(permits).try_acquire_owned() {
        return Ok(Some(permit));
    }

    // Charge the fixed overhead too, because any number of small requests may be waiting.
    if let Some(charge) = &mut charge {
        charge.add_rpc_overhead()?;
    }
    let deadline = call::deadline(headers).unwrap_or_default();
    let started = Instant::now();
    let permit = call::with_timeout(deadline, Arc::clone(permits).acquire_owned()).await?;

    if let Some(left) = deadline.map(|deadline| deadline.saturating_sub(started.elapsed())) {
        // The header allows at most eight digits, which is more than a day in milliseconds.
        let text = format!("{}m", left.as_nanos().div_ceil(1_000_000).min(99_999_999));
        headers.insert(TIMEOUT, HeaderValue::try_from(text).expect("digits and a unit are valid"));
    }

    // The semaphore is never closed, so this is always `Some`.
    Ok(permit.ok())
}

/// Converts a JSON request to a gRPC request. The returned charge keeps the request's bytes counted
/// until it is dropped.
async fn to_grpc_request<B, C>(
    method: &'static GatewayMethod,
    request: Request<B>,
    backend: &Arc<C>,
) -> Result<(Request<Body>, Option<RequestCharge>), Status>
where
    B: HttpBody<Data = Bytes> + Send + Unpin + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    C: GrpcBackend,
{
    let (head, body) = request.into_parts();
    let headers = metadata(&head.headers)?;
    let connection = head.extensions.get::<Arc<ConnectionBudget>>().cloned();
    let bytes_max = backend.message_bytes_max();

    let (body, held) = match method.streaming() {
        Streaming::Bidi => {
            let body = JsonRequestStream::new(method, body, bytes_max, connection.as_ref());
            (Body::new(body), connection.as_ref().map(ConnectionBudget::charge))
        }
        Streaming::Unary | Streaming::Server => {
            let mut body = ChargedBody::new(body, connection.as_ref());
            let request = read_single_request(method, &mut body, bytes_max).await?;
            (Body::new(Full::new(request)), body.into_charge())
        }
    };

    let mut call = Request::new(body);
    *call.method_mut() = HttpMethod::POST;
    *call.uri_mut() = Uri::from_static(method.grpc_path());
    *call.version_mut() = Version::HTTP_2;
    *call.headers_mut() = headers;

    // As in etcd, a client certificate does not authenticate a gateway call.
    let caller = head.extensions.get::<Caller>().map(Caller::anonymous);
    call.extensions_mut().insert(caller.unwrap_or_default());
    call.extensions_mut().insert(call::FromGateway);
    if let Some(connection) = connection {
        call.extensions_mut().insert(connection);
    }
    Ok((call, held))
}

/// Builds the gRPC headers from the client's `grpc-metadata-` headers, auth token and timeout.
fn metadata(given: &HeaderMap) -> Result<HeaderMap, Status> {
    let mut headers = HeaderMap::new();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));

    for (name, value) in given {
        if name == AUTHORIZATION {
            headers.append(AUTHORIZATION, value.clone());
        }
        let name = name.as_str().strip_prefix(METADATA);
        let is_allowed = |name: &&str| !RESERVED.contains(name) && !name.starts_with("grpc-");
        if let Some(name) = name.filter(is_allowed)
            && let Ok(name) = HeaderName::from_bytes(name.as_bytes())
        {
            headers.append(name, value.clone());
        }
    }

    if let Some(timeout) = given.get(TIMEOUT) {
        headers.insert(TIMEOUT, timeout.clone());
        call::deadline(&headers).map_err(|_| {
            let timeout = String::from_utf8_lossy(timeout.as_bytes());
            Status::invalid_argument(format!("invalid grpc-timeout: {timeout}"))
        })?;
    }
    Ok(headers)
}

#[cfg(test)]
mod tests;
