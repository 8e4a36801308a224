//! Outgoing HTTP connections and requests to a peer.
//!
//! Each connection is driven by the task that uses it, so received bytes reach the caller without a
//! handoff between tasks.

use std::error::Error as _;
use std::future::Future;
use std::io;
use std::pin::pin;

use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1;
use hyper::header::{CONTENT_TYPE, HOST, HeaderValue};
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use quoin_tls::{MaybeTlsStream, tls_reason};
use tokio::time::timeout;

use super::dialer::ConnectError;
use super::io::Deadlined;
use super::limits;
use super::shared::Shared;
use super::urls::{PeerUrl, Scheme};

/// The body of a request to a peer.
pub(super) type RequestBody = UnsyncBoxBody<Bytes, io::Error>;

/// The future that performs a connection's socket I/O.
pub(super) type Driver = http1::Connection<TokioIo<Deadlined<MaybeTlsStream>>, RequestBody>;

/// An HTTP/1 client connection to a peer.
pub(super) struct Connection {
    pub(super) sender: http1::SendRequest<RequestBody>,
    /// `None` once the connection has closed or failed.
    pub(super) driver: Option<Driver>,
}

/// An error in a request to a peer.
#[derive(Debug, thiserror::Error)]
pub(super) enum DialError {
    #[error("{0}")]
    Connect(#[from] ConnectError),
    #[error("{}", with_source(.0))]
    Http(#[from] hyper::Error),
    /// The connection failed while a request was in flight.
    #[error("{}", with_source(.0))]
    Connection(hyper::Error),
    #[error("failed to read the response: {0}")]
    Answer(String),
}

/// Formats a hyper error together with its underlying cause, which hyper's own message omits. A
/// disconnect is worded as in Go, because operators search for that text.
fn with_source(error: &hyper::Error) -> String {
    let Some(source) = error.source() else { return error.to_string() };
    let Some(broken) = source.downcast_ref::<io::Error>() else {
        return format!("{error}: {source}");
    };
    // A peer that rejects this member's certificate sends its alert after the handshake.
    if let Some(reason) = tls_reason(broken) {
        return reason;
    }
    match broken.kind() {
        // Use Go's wording, so that searches for etcd's message match.
        io::ErrorKind::UnexpectedEof => "unexpected EOF".to_owned(),
        _ => format!("{error}: {source}"),
    }
}

/// Whether reads on a connection time out when no data arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Silence {
    /// Reads time out. Used for streams, on which the peer sends heartbeats.
    Fails,
    /// Reads do not time out. Used for requests whose caller sets its own deadline.
    IsFine,
}

/// Opens a connection to a peer.
pub(super) async fn connect(
    shared: &Shared,
    url: &PeerUrl,
    silence: Silence,
) -> Result<Connection, DialError> {
    let io = open(shared, url).await?;
    let io = match silence {
        // Writes always time out, because a peer that stops reading would pin local memory.
        Silence::Fails => Deadlined::reads_and_writes(io, limits::IO_DEADLINE),
        Silence::IsFine => Deadlined::writes(io, limits::IO_DEADLINE),
    };
    let (sender, driver) =
        http1::Builder::new().title_case_headers(true).handshake(TokioIo::new(io)).await?;
    Ok(Connection { sender, driver: Some(driver) })
}

/// Opens the TCP or Unix connection and performs the TLS handshake if needed.
async fn open(shared: &Shared, url: &PeerUrl) -> Result<MaybeTlsStream, ConnectError> {
    let dialer = &shared.options.dialer;
    // Without a timeout, TCP would back off for minutes and be slow to notice a healed partition.
    let late =
        |_| ConnectError::unreachable(url, io::Error::new(io::ErrorKind::TimedOut, "i/o timeout"));
    let socket = timeout(shared.dial_timeout(), dialer.reach(url)).await.map_err(late)??;
    timeout(shared.dial_timeout(), dialer.secure(socket, url)).await.map_err(late)?
}

/// Runs `work` while driving the connection in the same task. If the connection fails, waits for
/// `work` to finish and replaces its error with the connection's, which names the cause.
pub(super) async fn drive<T>(
    driver: &mut Option<Driver>,
    work: impl Future<Output = Result<T, DialError>>,
) -> Result<T, DialError> {
    let mut work = pin!(work);
    let Some(running) = driver else { return work.await };
    let broken = tokio::select! {
        // Poll `work` first, so that a response that arrived just before the connection closed is
        // not lost.
        biased;
        done = &mut work => return done,
        end = running => end.err(),
    };
    // Clearing the driver signals to the caller that the connection cannot be reused.
    *driver = None;
    work.await.map_err(|error| broken.map_or(error, DialError::Connection))
}

/// Builds a request to a peer, with this member's identity headers.
pub(super) fn request(
    shared: &Shared,
    url: &PeerUrl,
    method: Method,
    path: &str,
    body: RequestBody,
) -> Request<RequestBody> {
    let mut request = Request::new(body);
    *request.method_mut() = method;
    *request.uri_mut() = path.parse().expect("peer API paths are valid URIs");
    let headers = request.headers_mut();
    headers.insert(HOST, url.host_header());
    shared.identity.introduce(headers);
    if url.scheme == Scheme::Http {
        quoin_tls::prepare_request(&mut request, &url.authority);
    }
    request
}

/// Builds a POST request to a peer.
pub(super) fn post(
    shared: &Shared,
    url: &PeerUrl,
    path: &str,
    content_type: &'static str,
    body: RequestBody,
) -> Request<RequestBody> {
    let mut request = request(shared, url, Method::POST, path, body);
    request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    request
}

/// Wraps in-memory bytes as a request body.
pub(super) fn fixed(bytes: impl Into<Bytes>) -> RequestBody {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed_unsync()
}

/// Reads a short response body completely. Fails if it exceeds the size limit.
pub(super) async fn answer(response: Response<Incoming>) -> Result<Bytes, DialError> {
    // Members send only a one-line message here, so a longer body does not come from a member.
    let body = Limited::new(response.into_body(), limits::ANSWER_BYTES);
    match body.collect().await {
        Ok(collected) => Ok(collected.to_bytes()),
        Err(error) if error.is::<LengthLimitError>() => {
            Err(DialError::Answer("the body is too long".to_owned()))
        }
        Err(error) => Err(DialError::Answer(error.to_string())),
    }
}
