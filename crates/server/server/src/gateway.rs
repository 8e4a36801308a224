//! The JSON gateway, `/v3/...`: a request becomes a call of gRPC and is answered as any other, then
//! its answer becomes JSON.
//!
//! What a member refuses over gRPC, counts or logs, it refuses, counts and logs here, because the
//! call goes the same way. Who calls is known from the headers alone: the certificate of a client
//! counts for nothing, as in etcd, where it is the gateway's own.
//!
//! Invariants:
//! - A response begins with the first message or the failure of its call, so that its status is
//!   right.
//! - What the client does not take waits in the call, where it is bounded.
//! - What waits for the place of its call counts as a request that is not whole.
//!
//! Not here: which path is which call, and how messages look in JSON (the crate `gateway`).

mod requests;
mod responses;

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HeaderName, HeaderValue, WWW_AUTHENTICATE};
use http::{HeaderMap, Method as HttpMethod, Request, Response, StatusCode, Uri, Version};
use http_body_util::Full;
use hyper::body::Body as HttpBody;
use quoin_grpc::unfinished::{Charge, Charged, OnConnection};
use quoin_grpc::{Caller, call};
use quoin_json_gateway::{Method, Streaming, http_status, status_json};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use tonic::body::Body;
use tonic::{Code, Status};

use self::requests::{Requests, only_request};

/// What a header begins with that is for gRPC.
const METADATA: &str = "grpc-metadata-";
/// Headers that belong to the call itself, which no client may set.
const RESERVED: [&str; 3] = ["content-type", "te", "user-agent"];
/// The time that the client gives the call.
const TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");

/// The answer to a call.
pub(crate) type Answer = Pin<Box<dyn Future<Output = Response<Body>> + Send>>;

/// What answers calls of gRPC.
pub(crate) trait Calls: Send + Sync + 'static {
    /// Answers a call.
    fn call(self: &Arc<Self>, request: Request<Body>) -> Answer;
    /// Returns how many bytes a message may have.
    fn message_bytes_max(&self) -> usize;
    /// Returns the places of calls under way. etcd's gateway makes its calls on one connection of
    /// gRPC, so that those beyond `--max-concurrent-streams` wait.
    fn places(&self) -> &Arc<Semaphore>;
}

/// Answers a request for a path that is decoded and clean.
pub(crate) async fn handle<B, C>(path: &[u8], request: Request<B>, calls: &Arc<C>) -> Response<Body>
where
    B: HttpBody<Data = Bytes> + Send + Unpin + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    C: Calls,
{
    let Some(method) = Method::at(path) else {
        return refuse(&Status::not_found("Not Found"));
    };
    if *request.method() != HttpMethod::POST {
        return refuse(&Status::unimplemented("Method Not Allowed"));
    }
    match begin(method, request, calls).await {
        Ok((mut call, held)) => match enter(calls.places(), call.headers_mut(), held).await {
            Ok(place) => responses::convert(method, calls.call(call).await, place).await,
            Err(status) => refuse(&status),
        },
        Err(status) => refuse(&status),
    }
}

/// Waits for the place of a call, until its client gives up. What is left of its time is for the
/// call.
async fn enter(
    places: &Arc<Semaphore>,
    headers: &mut HeaderMap,
    mut held: Option<Charge>,
) -> Result<Option<OwnedSemaphorePermit>, Status> {
    if let Ok(place) = Arc::clone(places).try_acquire_owned() {
        return Ok(Some(place));
    }
    // Any number of calls may wait, and the smallest takes memory, too.
    held.as_mut().map_or(Ok(()), Charge::add_call)?;
    let (deadline, began) = (call::deadline(headers).unwrap_or_default(), Instant::now());
    let place = call::within(deadline, Arc::clone(places).acquire_owned()).await?;
    if let Some(left) = deadline.map(|deadline| deadline.saturating_sub(began.elapsed())) {
        // Eight digits are the most that it may have: more than a day.
        let text = format!("{}m", left.as_nanos().div_ceil(1_000_000).min(99_999_999));
        headers.insert(TIMEOUT, HeaderValue::try_from(text).expect("digits and a letter"));
    }
    // The places are never closed.
    Ok(place.ok())
}

/// Makes the call that a request asks for. What it holds is counted as long as the second lives.
async fn begin<B, C>(
    method: &'static Method,
    request: Request<B>,
    calls: &Arc<C>,
) -> Result<(Request<Body>, Option<Charge>), Status>
where
    B: HttpBody<Data = Bytes> + Send + Unpin + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    C: Calls,
{
    let (head, body) = request.into_parts();
    let headers = metadata(&head.headers)?;
    let connection = head.extensions.get::<Arc<OnConnection>>().cloned();
    let bytes_max = calls.message_bytes_max();
    let (body, held) = match method.streaming() {
        Streaming::Bidi => {
            let body = Requests::new(method, body, bytes_max, connection.as_ref());
            (Body::new(body), connection.as_ref().map(OnConnection::charge))
        }
        Streaming::Unary | Streaming::Server => {
            let mut body = Charged::new(body, connection.as_ref());
            let request = only_request(method, &mut body, bytes_max).await?;
            (Body::new(Full::new(request)), body.into_charge())
        }
    };
    let mut call = Request::new(body);
    *call.method_mut() = HttpMethod::POST;
    *call.uri_mut() = Uri::from_static(method.grpc_path());
    *call.version_mut() = Version::HTTP_2;
    *call.headers_mut() = headers;
    let remote = head.extensions.get::<Caller>().and_then(|caller| caller.remote);
    call.extensions_mut().insert(Caller { remote, ..Caller::default() });
    call.extensions_mut().insert(call::FromGateway);
    if let Some(connection) = connection {
        call.extensions_mut().insert(connection);
    }
    Ok((call, held))
}

/// Returns the headers of a call: what the client has marked for gRPC, and its token.
fn metadata(given: &HeaderMap) -> Result<HeaderMap, Status> {
    let mut headers = HeaderMap::new();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    for (name, value) in given {
        if name == AUTHORIZATION {
            headers.append(AUTHORIZATION, value.clone());
        }
        let name = name.as_str().strip_prefix(METADATA);
        let is_free = |name: &&str| !RESERVED.contains(name) && !name.starts_with("grpc-");
        if let Some(name) = name.filter(is_free)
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

/// Returns the response of a call that failed before anything of its answer was sent.
fn refuse(status: &Status) -> Response<Body> {
    let mut response = json(status.code(), status_json(status.code().into(), status.message()));
    if status.code() == Code::Unauthenticated
        && let Ok(message) = HeaderValue::from_str(status.message())
    {
        response.headers_mut().insert(WWW_AUTHENTICATE, message);
    }
    response
}

fn json(code: Code, body: impl Into<Bytes>) -> Response<Body> {
    let mut response = Response::new(Body::new(Full::new(body.into())));
    let status = StatusCode::from_u16(http_status(code.into()));
    *response.status_mut() = status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let json = HeaderValue::from_static("application/json");
    response.headers_mut().insert(CONTENT_TYPE, json);
    response
}

#[cfg(test)]
mod tests;
