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
use super::io::TimeoutIo;
use super::limits;
use super::shared::TransportContext;
use super::urls::{PeerScheme, PeerUrl};

/// The body of a request to a peer.
pub(super) type RequestBody = UnsyncBoxBody<Bytes, io::Error>;

/// The future that performs a connection's socket I/O.
pub(super) type ConnectionDriver =
    http1::Connection<TokioIo<TimeoutIo<MaybeTlsStream>>, RequestBody>;

/// An HTTP/1 client connection to a peer.
pub(super) struct PeerConnection {
    pub(super) sender: http1::SendRequest<RequestBody>,
    /// `None` once the connection has closed or failed.
    pub(super) driver: Option<ConnectionDriver>,
}

impl PeerConnection {
    /// Returns whether the connection can carry another request.
    pub(super) fn is_reusable(&self) -> bool {
        self.driver.is_some()
    }
}

/// A connection that is kept for the next request to the same URL.
pub(super) struct IdleConnection {
    pub(super) url: PeerUrl,
    pub(super) connection: PeerConnection,
}

/// An error in a request to a peer.
#[derive(Debug, thiserror::Error)]
pub(super) enum PeerRequestError {
    #[error("{0}")]
    Connect(#[from] ConnectError),
    #[error("{}", with_source(.0))]
    Http(#[from] hyper::Error),
    /// The connection failed while a request was in flight.
    #[error("{}", with_source(.0))]
    PeerConnection(hyper::Error),
    #[error("failed to read the response: {0}")]
    ReadResponse(String),
}

/// Formats a hyper error together with its underlying cause, which hyper's own message omits. A
/// disconnect is worded as in Go, because operators search for that text.
fn with_source(error: &hyper::Error) -> String {
    let Some(source) = error.source() else { return error.to_string() };
    let Some(io_error) = source.downcast_ref::<io::Error>() else {
        return format!("{error}: {source}");
    };
    // A peer that rejects this member's certificate sends its alert after the handshake.
    if let Some(reason) = tls_reason(io_error) {
        return reason;
    }

    match io_error.kind() {
        // Use Go's wording, so that searches for etcd's message match.
        io::ErrorKind::UnexpectedEof => "unexpected EOF".to_owned(),
        _ => format!("{error}: {source}"),
    }
}

/// Whether reads on a connection time out when no data arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadTimeout {
    /// Reads time out. Used for streams, on which the peer sends heartbeats.
    Enabled,
    /// Reads do not time out. Used for requests whose caller sets its own deadline.
    Disabled,
}

/// Opens a connection to a peer.
pub(super) async fn connect(
    shared: &TransportContext,
    url: &PeerUrl,
    read_timeout: ReadTimeout,
) -> Result<PeerConnection, PeerRequestError> {
    let io = open(shared, url).await?;
    let io = match read_timeout {
        // Writes always time out, because a peer that stops reading would pin local memory.
        ReadTimeout::Enabled => TimeoutIo::reads_and_writes(io, limits::IO_DEADLINE),
        ReadTimeout::Disabled => TimeoutIo::writes(io, limits::IO_DEADLINE),
    };

    let (sender, driver) =
        http1::Builder::new().title_case_headers(true).handshake(TokioIo::new(io)).await?;
    Ok(PeerConnection { sender, driver: Some(driver) })
}

/// Opens the TCP or Unix connection and performs the TLS handshake if needed.
async fn open(shared: &TransportContext, url: &PeerUrl) -> Result<MaybeTlsStream, ConnectError> {
    let dialer = &shared.options.dialer;
    // Without a timeout, TCP would back off for minutes and be slow to notice a healed partition.
    let limit = shared.dial_timeout();
    let timed_out = |_| {
        let reason = io::Error::new(io::ErrorKind::TimedOut, "i/o timeout");
        ConnectError::unreachable(url, reason)
    };

    let socket = timeout(limit, dialer.open_socket(url)).await.map_err(timed_out)??;
    timeout(limit, dialer.handshake(socket, url)).await.map_err(timed_out)?
}

/// Runs `work` while driving the connection in the same task. If the connection fails, waits for
/// `work` to finish and replaces its error with the connection's, which names the cause.
pub(super) async fn drive<T>(
    driver: &mut Option<ConnectionDriver>,
    work: impl Future<Output = Result<T, PeerRequestError>>,
) -> Result<T, PeerRequestError> {
    let mut work = pin!(work);
    let Some(running) = driver else { return work.await };

    let io_error = tokio::select! {
        // Poll `work` first, so that a response that arrived just before the connection closed is
        // not lost.
        biased;
        done = &mut work => return done,
        end = running => end.err(),
    };

    // Clearing the driver signals to the caller that the connection cannot be reused.
    *driver = None;
    match (work.await, io_error) {
        (Err(_), Some(cause)) => Err(PeerRequestError::PeerConnection(cause)),
        (result, _) => result,
    }
}

/// Builds a request to a peer, with this member's identity headers.
pub(super) fn request(
    shared: &TransportContext,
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
    shared.identity.add_headers(headers);
    shared.history().add_header(headers);

    if url.scheme == PeerScheme::Http {
        quoin_socket::prepare_request(&mut request, &url.authority);
    }
    request
}

/// Builds a POST request to a peer.
pub(super) fn post(
    shared: &TransportContext,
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
pub(super) async fn read_body(response: Response<Incoming>) -> Result<Bytes, PeerRequestError> {
    // Members send only a one-line message here, so a longer body does not come from a member.
    let body = Limited::new(response.into_body(), limits::RESPONSE_BYTES);
    match body.collect().await {
        Ok(collected) => Ok(collected.to_bytes()),
        Err(error) if error.is::<LengthLimitError>() => {
            Err(PeerRequestError::ReadResponse("the body is too long".to_owned()))
        }
        Err(error) => Err(PeerRequestError::ReadResponse(error.to_string())),
    }
}
