//! Sends one HTTP request to one server, on a new connection.
//!
//! Invariants:
//! - A request fails unless the response headers arrive within the header timeout. Long polls are
//!   exempt.
//! - No step outlasts the request's deadline.
//! - The size of the response body is bounded.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use quoin_gocompat::system_error;
use quoin_socket::{ProxyMode, Socket};
use quoin_tls::AlpnProtocols;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout, timeout_at};

use super::{Deadline, Error, Url};
use crate::Tls;
use crate::tls::Handshake;

/// The maximum response body size. It is large because a recursive listing is a single response.
pub(super) const MAX_BODY_BYTES: usize = 1 << 30;

/// An HTTP request to one server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct V2HttpRequest {
    pub(super) method: &'static str,
    pub(super) url: Url,
    /// The content type and the body. Requests that set a value have a body even if it is empty.
    pub(super) body: Option<(&'static str, String)>,
    /// The value of the `Authorization` header.
    pub(super) authorization: Option<String>,
    /// TLS settings, used if the URL is `https`.
    pub(super) tls: Tls,
    /// Whether the request is a long poll, which is exempt from the header timeout.
    pub(super) is_long_poll: bool,
}

/// A complete HTTP response.
#[derive(Clone, Debug)]
pub(super) struct Response {
    pub(super) status: u16,
    pub(super) headers: http::HeaderMap,
    pub(super) body: Bytes,
}

impl Response {
    /// Returns the value of a header, or an empty string if it is absent.
    pub(super) fn header(&self, name: &str) -> &str {
        self.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
    }
}

/// The timeouts and the size limit of a request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// The timeout for establishing the connection.
    pub(super) dial: Duration,
    /// The timeout for everything up to the response headers. `None` disables it.
    pub(super) header: Option<Duration>,
    /// The deadline of the whole request, if any.
    pub(super) deadline: Option<Instant>,
    /// The maximum size of the response body, in bytes.
    pub(super) body_bytes: usize,
}

/// Sends a request and returns the complete response. `endpoint` names the server in errors. `sent`
/// is set as soon as the server may have received the request.
pub(super) async fn round_trip(
    request: V2HttpRequest,
    endpoint: &str,
    limits: Limits,
    sent: &AtomicBool,
) -> Result<Response, Error> {
    let header_end =
        limits.header.filter(|_| !request.is_long_poll).map(|limit| Instant::now() + limit);
    let timeout_error = || {
        let is_over = limits.deadline.is_some_and(|deadline| deadline <= Instant::now());
        if is_over { Error::Deadline } else { Error::HeaderTimeout(endpoint.to_owned()) }
    };

    let head = exchange(request, limits.dial, sent);
    let response = match header_end.into_iter().chain(limits.deadline).min() {
        None => head.await,
        // Check explicitly: the timer has millisecond resolution, so a nearby server could respond
        // before an expired timer fires.
        Some(end) if end <= Instant::now() => Err(timeout_error()),
        Some(end) => timeout_at(end, head).await.unwrap_or_else(|_| Err(timeout_error())),
    }?;

    let (parts, body) = response.into_parts();
    let body = read_body(body, limits.body_bytes);
    let body = match limits.deadline {
        None => body.await,
        Some(end) => timeout_at(end, body).await.unwrap_or(Err(Error::Deadline)),
    }?;
    Ok(Response { status: parts.status.as_u16(), headers: parts.headers, body })
}

/// Dials `url` without sending a request, and returns the connection error, if any.
pub(super) async fn dial_error(url: &Url, dial: Duration, deadline: Deadline) -> Option<Error> {
    let left = deadline.map_or(dial, |at| at.saturating_duration_since(Instant::now()));
    timeout(left.min(dial), connect(url, dial)).await.ok()?.err()
}

/// Connects, sends the request and returns once the response headers arrive.
async fn exchange(
    request: V2HttpRequest,
    dial: Duration,
    sent: &AtomicBool,
) -> Result<http::Response<Incoming>, Error> {
    let url = &request.url;
    let handshake = match url.scheme.as_str() {
        "http" => None,
        "https" => Some(Handshake::new(&request.tls, AlpnProtocols::Http1).map_err(Error::Text)?),
        other => return Err(Error::Text(format!("unsupported protocol scheme {other:?}"))),
    };
    if url.host.is_empty() {
        return Err(Error::Text("http: no Host in request URL".to_owned()));
    }

    let (stream, address) = connect(url, dial).await?;
    let local = stream.local_addr().map_err(|error| Error::Text(error.to_string()))?;
    let Some(handshake) = handshake else {
        sent.store(true, Ordering::Relaxed);
        return send(&request, stream, local, address).await;
    };

    let (host, _) = url.host_and_port();
    let secure = handshake.make(Socket::Tcp(stream), host.trim_matches(['[', ']'])).await;
    sent.store(secure.is_ok(), Ordering::Relaxed);
    let secure = secure.map_err(|error| Error::Text(quoin_tls::reason(&error)))?;
    send(&request, secure, local, address).await
}

/// Sends the request on `stream` and returns once the response headers arrive.
async fn send(
    request: &V2HttpRequest,
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    local: SocketAddr,
    remote: SocketAddr,
) -> Result<http::Response<Incoming>, Error> {
    let connection_error = |error: hyper::Error| connection_error(&error, local, remote);
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
        .await
        .map_err(connection_error)?;
    // The connection closes after its single response. Connection errors also surface through the
    // response.
    tokio::spawn(async move { connection.await.ok() });
    let mut message = message(request)?;
    if request.url.scheme == "http" {
        quoin_socket::prepare_request(&mut message, &address(&request.url)?);
    }
    sender.send_request(message).await.map_err(connection_error)
}

fn message(request: &V2HttpRequest) -> Result<http::Request<Full<Bytes>>, Error> {
    let mut builder = http::Request::builder()
        .method(request.method)
        .uri(request.url.request_target())
        .header(http::header::HOST, request.url.host.as_bytes());
    if let Some(authorization) = &request.authorization {
        builder = builder.header(http::header::AUTHORIZATION, authorization.as_str());
    }
    let mut content = Bytes::new();
    if let Some((content_type, body)) = &request.body {
        builder = builder.header(http::header::CONTENT_TYPE, *content_type);
        content = Bytes::from(body.clone());
    }
    builder.body(Full::new(content)).map_err(|error| Error::Text(error.to_string()))
}

/// Returns `host:port`, using the scheme's default port if the URL has none.
fn address(url: &Url) -> Result<String, Error> {
    let (host, port) = url.host_and_port();
    let port = port.unwrap_or(if url.scheme == "https" { "443" } else { "80" });
    if port.parse::<u16>().is_err() {
        return Err(Error::Connection(format!("dial tcp: address {port}: invalid port")));
    }
    Ok(if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") })
}

/// Returns whether requests for `url` go through `HTTP_PROXY`, which sees them in plaintext.
pub fn is_forwarded(url: &str) -> bool {
    let address = Url::parse(url).ok().filter(|url| url.scheme == "http").map(|url| address(&url));
    address.and_then(Result::ok).is_some_and(|address| quoin_socket::is_forwarded(&address))
}

async fn connect(url: &Url, limit: Duration) -> Result<(TcpStream, SocketAddr), Error> {
    let address = address(url)?;
    let route = if url.scheme == "https" { ProxyMode::Tunnel } else { ProxyMode::Forward };
    let dialed = timeout(limit, quoin_socket::dial(&address, route, None)).await;
    let dialed =
        dialed.map_err(|_| Error::Connection(format!("dial tcp {address}: i/o timeout")))?;
    let stream = dialed.map_err(|error| Error::Connection(error.to_string()))?;
    let remote = stream.peer_addr().map_err(|error| Error::Connection(system_error(&error)))?;
    Ok((stream, remote))
}

/// Formats an OS error as Go does: the system call, then the lowercase reason.
fn system_call(call: &str, error: &io::Error) -> String {
    match error.raw_os_error() {
        Some(_) => format!("{call}: {}", system_error(error)),
        None => error.to_string(),
    }
}

/// Converts the error of a connection that produced no response to Go's message.
fn connection_error(error: &hyper::Error, local: SocketAddr, remote: SocketAddr) -> Error {
    let source = std::error::Error::source(error);
    if let Some(error) = source.and_then(|source| source.downcast_ref::<io::Error>()) {
        if let Some(reason) = quoin_tls::tls_reason(error) {
            return Error::Text(reason);
        }
        let reason = system_call("read", error);
        return Error::Connection(format!("read tcp {local}->{remote}: {reason}"));
    }
    if error.is_incomplete_message() || error.is_canceled() || error.is_closed() {
        return Error::Text("EOF".to_owned());
    }
    Error::Text(format!("net/http: HTTP/1.x transport connection broken: {error}"))
}

async fn read_body(mut body: Incoming, bytes_max: usize) -> Result<Bytes, Error> {
    let mut bytes = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|_| Error::Text("unexpected EOF".to_owned()))?;
        let Ok(data) = frame.into_data() else {
            continue;
        };
        if bytes.len() + data.len() > bytes_max {
            return Err(Error::Text(format!("the response is larger than {bytes_max} bytes")));
        }
        bytes.extend_from_slice(&data);
    }
    Ok(bytes.freeze())
}
