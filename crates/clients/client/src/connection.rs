//! An HTTP/2 connection to one endpoint.
//!
//! A connection is ready once the server's first SETTINGS frame arrives. A port that accepts
//! connections but does not speak HTTP/2 therefore never becomes ready, and never receives a
//! request.
//!
//! Invariant: an error has [`Unprocessed`] as its source only if the server did not process the
//! request. Either the request was never sent, or the server refused the stream.
//!
//! See `pool` for endpoint selection and reconnection.

use std::fmt;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use http::Uri;
use http_body_util::BodyExt;
use http_body_util::combinators::MapErr;
use hyper::body::Incoming;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use quoin_gocompat::system_error;
use quoin_socket::{DialError, ProxyMode, Socket, dial};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};
use tonic::Status;
use tonic::body::Body;

use crate::endpoint::{Address, Endpoint};
use crate::tls::Handshake;
use crate::{Addresses, ConnectFailure, ConnectStage, Options};

/// The bytes of one response that are buffered until its caller reads them.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
/// The largest window that HTTP/2 allows, so that a caller that does not read delays no other.
/// `h2` also closes a connection whose unread small frames are many in relation to this window.
const CONNECTION_WINDOW_BYTES: u32 = (1 << 31) - 1;

/// The sending half of a connection; clones share it.
#[derive(Clone, Debug)]
pub(crate) struct EndpointConnection {
    sender: http2::SendRequest<Body>,
    /// The scheme and authority for requests on this connection.
    pub(crate) origin: Uri,
    /// The local and remote addresses, or `None` for a Unix socket.
    pub(crate) addresses: Option<Addresses>,
}

/// The future that drives a connection's I/O. It completes when the connection closes.
pub(crate) type Driver = Pin<Box<dyn Future<Output = hyper::Result<()>> + Send>>;

impl EndpointConnection {
    /// Connects and waits for the server's HTTP/2 preface, within the dial timeout. If
    /// `preface_wait` is set, proceeds without the preface after that time.
    pub(crate) async fn dial(
        endpoint: &Endpoint,
        handshake: Option<&Handshake>,
        options: &Options,
        preface_wait: Option<Duration>,
    ) -> Result<(Self, Driver), ConnectFailure> {
        let limit =
            if options.dial_timeout.is_zero() { Duration::MAX } else { options.dial_timeout };
        let timed_out =
            |stage| ConnectFailure::new(stage, format!("dial {}: i/o timeout", endpoint.authority));

        let started_at = Instant::now();
        let dialed = timeout(limit, open_socket(&endpoint.address, handshake.is_some())).await;
        let dialed = dialed.map_err(|_| timed_out(ConnectStage::Dial))?;
        let (socket, addresses) =
            dialed.map_err(|reason| ConnectFailure::new(ConnectStage::Dial, reason))?;

        let left = limit.saturating_sub(started_at.elapsed());
        let opened = open(socket, endpoint, handshake, addresses, options, preface_wait);
        timeout(left, opened).await.map_err(|_| timed_out(ConnectStage::Stalled))?
    }

    /// Returns whether the connection can accept requests.
    pub(crate) fn is_open(&self) -> bool {
        !self.sender.is_closed()
    }
}

async fn open_socket(
    address: &Address,
    is_secure: bool,
) -> Result<(Socket, Option<Addresses>), String> {
    match address {
        Address::Tcp(address) => {
            let failed = |error| dial_error("tcp", address, &error);
            let stream = connect(address).await?;
            let remote = stream.peer_addr().map_err(failed)?;
            let local = stream.local_addr().map_err(failed)?;
            Ok((Socket::Tcp(stream), Some(Addresses { remote, local, is_secure })))
        }
        Address::Unix(path) => {
            let failed = |error| dial_error("unix", path, &error);
            let stream = UnixStream::connect(path).await.map_err(failed)?;
            Ok((Socket::Unix(stream), None))
        }
        Address::Invalid(reason) => Err(format!("dial tcp: {reason}")),
    }
}

/// Connects to `host:port`, through the proxy if the environment names one.
pub(crate) async fn connect(address: &str) -> Result<TcpStream, String> {
    dial(address, ProxyMode::Tunnel, None).await.map_err(|error| match error {
        // As in Go, report an address without a host exactly as it was given.
        DialError::Connect(_, error) if address.starts_with(':') => {
            dial_error("tcp", address, &error)
        }
        error => error.to_string(),
    })
}

/// Performs the TLS handshake, if any, and waits for the server's HTTP/2 preface.
async fn open(
    socket: Socket,
    endpoint: &Endpoint,
    handshake: Option<&Handshake>,
    addresses: Option<Addresses>,
    options: &Options,
    preface_wait: Option<Duration>,
) -> Result<(EndpointConnection, Driver), ConnectFailure> {
    let origin = origin(endpoint, handshake.is_some());
    let Some(handshake) = handshake else {
        return http2_handshake(socket, origin, addresses, options, preface_wait).await;
    };
    let rejected = |error| ConnectFailure::of_io(ConnectStage::Tls, &error);
    let stream = handshake.make(socket, endpoint.host()).await.map_err(rejected)?;
    http2_handshake(stream, origin, addresses, options, preface_wait).await
}

/// Formats a dial error as grpc-go does, because users and tests search for that text.
fn dial_error(network: &str, address: &str, error: &io::Error) -> String {
    let what = match error.raw_os_error() {
        Some(_) => format!("connect: {}", system_error(error)),
        None => error.to_string(),
    };
    format!("dial {network} {address}: {what}")
}

/// Returns the scheme and authority for requests, or `http://localhost` if the endpoint is not a
/// valid URI authority. As in etcd's client, the authority of a Unix socket is its file name.
fn origin(endpoint: &Endpoint, is_secure: bool) -> Uri {
    let scheme = if is_secure { "https" } else { "http" };
    let parsed = match &endpoint.address {
        Address::Tcp(_) | Address::Unix(_) => {
            format!("{scheme}://{}", endpoint.server()).parse().ok()
        }
        Address::Invalid(_) => None,
    };
    parsed.unwrap_or_else(|| Uri::from_static("http://localhost"))
}

async fn http2_handshake(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    origin: Uri,
    addresses: Option<Addresses>,
    options: &Options,
    preface_wait: Option<Duration>,
) -> Result<(EndpointConnection, Driver), ConnectFailure> {
    let failed = |error: &dyn fmt::Display| ConnectFailure::new(ConnectStage::Preface, error);
    let (preface_sender, preface) = oneshot::channel();
    let stream = PrefaceSniffer { stream, head: Vec::new(), preface_sender: Some(preface_sender) };

    let mut builder = http2::Builder::new(TokioExecutor::new());
    builder
        .timer(TokioTimer::new())
        .keep_alive_interval(options.probe_interval())
        .keep_alive_timeout(options.keepalive_timeout)
        .max_send_buf_size(1 << 20)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .initial_stream_window_size(STREAM_WINDOW_BYTES);

    let (sender, connection) =
        builder.handshake(TokioIo::new(stream)).await.map_err(|error| failed(&error))?;
    let mut driver: Driver = Box::pin(connection);

    tokio::select! {
        biased;
        // Check the preface first: the driver also fails on an invalid preface, but with a less
        // specific error.
        Ok(preface) = preface => match preface {
            ServerPreface::Settings => {
                Ok((EndpointConnection { sender, origin, addresses }, driver))
            }
            ServerPreface::Http1 => Err(failed(&HTTP1_PREFACE_ERROR)),
            ServerPreface::Failed(failure) => Err(failure),
            ServerPreface::Other => Err(failed(&"http2: frame too large")),
        },
        () = tokio::time::sleep(preface_wait.unwrap_or_default()), if preface_wait.is_some() => {
            Ok((EndpointConnection { sender, origin, addresses }, driver))
        }
        closed = &mut driver => match closed {
            Ok(()) => Err(failed(&"EOF")),
            Err(error) => Err(failed(&error)),
        },
    }
}

/// grpc-go's error message for a server that responds with HTTP/1.1.
const HTTP1_PREFACE_ERROR: &str = "http2: failed reading the frame payload: http2: frame too \
    large, note that the frame header looked like an HTTP/1.1 header";

/// The classification of the first bytes that the server sent.
enum ServerPreface {
    Settings,
    Http1,
    Other,
    /// The read failed, for a reason that hyper does not report.
    Failed(ConnectFailure),
}

/// A stream wrapper that inspects the server's first frame header and reports it on a channel.
struct PrefaceSniffer<S> {
    stream: S,
    head: Vec<u8>,
    preface_sender: Option<oneshot::Sender<ServerPreface>>,
}

/// The offset of the type in an HTTP/2 frame header, after the three length bytes.
const FRAME_TYPE: usize = 3;
const SETTINGS: u8 = 4;
/// The start of an HTTP/1.1 response. It is 9 bytes long, like an HTTP/2 frame header.
const HTTP1: &[u8] = b"HTTP/1.1 ";

impl<S: AsyncRead + Unpin> AsyncRead for PrefaceSniffer<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let polled = Pin::new(&mut self.stream).poll_read(cx, buffer);
        if let Poll::Ready(Err(error)) = &polled
            && let Some(preface_sender) = self.preface_sender.take()
        {
            let failure = ConnectFailure::of_io(ConnectStage::Preface, error);
            preface_sender.send(ServerPreface::Failed(failure)).ok();
        }

        if self.preface_sender.is_some() {
            let missing = HTTP1.len() - self.head.len();
            self.head.extend(buffer.filled()[before..].iter().take(missing));
            if let Some(&kind) = self.head.get(FRAME_TYPE)
                && let Some(preface_sender) = self.preface_sender.take()
            {
                let preface = match kind {
                    _ if self.head.starts_with(HTTP1) => ServerPreface::Http1,
                    SETTINGS => ServerPreface::Settings,
                    _ => ServerPreface::Other,
                };
                // The send fails only if the caller no longer waits for the preface.
                preface_sender.send(preface).ok();
            }
        }
        polled
    }
}

/// Ignores write errors before the preface. The next read fails too, and can tell why the server
/// closed the connection.
impl<S: AsyncWrite + Unpin> AsyncWrite for PrefaceSniffer<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match Pin::new(&mut self.stream).poll_write(cx, bytes) {
            Poll::Ready(Err(_)) if self.preface_sender.is_some() => Poll::Ready(Ok(bytes.len())),
            polled => polled,
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match Pin::new(&mut self.stream).poll_flush(cx) {
            Poll::Ready(Err(_)) if self.preface_sender.is_some() => Poll::Ready(Ok(())),
            polled => polled,
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// An error source that marks a request as not processed by the server, and so safe to resend.
#[derive(Debug)]
pub(crate) struct Unprocessed;

impl fmt::Display for Unprocessed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the server did not process the request")
    }
}

impl std::error::Error for Unprocessed {}

/// Returns whether the server reported the stream as unprocessed, with `GOAWAY` or
/// `REFUSED_STREAM`.
fn is_refused(error: &hyper::Error) -> bool {
    let source = std::error::Error::source(error);
    source.and_then(|source| source.downcast_ref::<h2::Error>()).is_some_and(|error| {
        let refused = error.reason() == Some(h2::Reason::REFUSED_STREAM);
        error.is_remote() && (error.is_go_away() || error.is_reset() && refused)
    })
}

/// Converts a transport error to an `Unavailable` status.
fn transport_status(error: &hyper::Error) -> Status {
    let mut text = format!("error reading from server: {error}");
    if let Some(source) = std::error::Error::source(error) {
        text = format!("{text}: {source}");
    }
    Status::unavailable(text)
}

impl tower_service::Service<http::Request<Body>> for EndpointConnection {
    type Response = http::Response<MapErr<Incoming, fn(hyper::Error) -> Status>>;
    type Error = Status;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Status>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        // Always ready: if the connection is closed, `call` reports the request as unprocessed.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let sent = self.sender.try_send_request(request);
        Box::pin(async move {
            match sent.await {
                Ok(response) => {
                    let transport_status: fn(hyper::Error) -> Status =
                        |error| transport_status(&error);
                    Ok(response.map(|body| body.map_err(transport_status)))
                }
                Err(error) => {
                    let mut status = transport_status(error.error());
                    // hyper returns the request only if it was never sent.
                    if error.message().is_some() || is_refused(error.error()) {
                        status.set_source(Arc::new(Unprocessed));
                    }
                    Err(status)
                }
            }
        })
    }
}
