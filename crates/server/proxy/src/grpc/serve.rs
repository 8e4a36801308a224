//! Accepts client connections: HTTP/2 for RPCs and HTTP/1.1 for metrics and health.
//!
//! Invariants:
//! - A connection holds a permit from accept until close. Connections over the limit wait in the
//!   listen backlog.
//! - Flow control leaves data that the proxy has not read with the client.
//!
//! The proxy uses `hyper`, because the server's own HTTP/2 driver is tied to a member.

use std::sync::Arc;
use std::time::Duration;

use http::Request;
use http::header::CONTENT_TYPE;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use quoin_log as log;
use quoin_socket::{Socket, SocketListener};
use quoin_tls::{Acceptor, MaybeTlsStream};
use rustix::process::{Resource, getrlimit};
use tokio::sync::Semaphore;
use tokio::time::sleep;
use tonic::body::Body;

use crate::grpc::calls;
use crate::grpc::pages::HttpEndpoints;

/// Maximum number of concurrent connections, if the file descriptor limit allows that many.
const CONNECTIONS_MAX: usize = 1 << 16;
/// File descriptors reserved for upstream connections and log files.
const RESERVED_FILES: usize = 150;
/// Delay after a failed accept.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Timeout for reading the headers of an HTTP/1.1 request.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of an HTTP/2 header list.
const HEAD_BYTES_MAX: u32 = 64 << 10;
/// HTTP/2 flow-control window of a connection; `STREAM_WINDOW_BYTES` is that of each stream.
const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;
const STREAM_WINDOW_BYTES: u32 = 1 << 20;

/// A listening socket and its configuration.
pub(crate) struct ProxyListener {
    pub(crate) socket: SocketListener,
    pub(crate) tls: Option<Arc<Acceptor>>,
    /// Whether the listener serves gRPC in addition to metrics and health.
    pub(crate) serves_grpc: bool,
}

/// HTTP/2 settings for client connections.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ProxyHttp2Settings {
    pub(crate) streams_max: u32,
    /// Idle time before a keepalive ping; `None` disables pings.
    pub(crate) keep_alive_interval: Option<Duration>,
    pub(crate) keep_alive_timeout: Duration,
}

/// Accepts and serves connections on `listener`. Never returns.
pub(crate) async fn accept_all(
    listener: ProxyListener,
    pages: Arc<HttpEndpoints>,
    limits: ProxyHttp2Settings,
) {
    let permits = Arc::new(Semaphore::new(connections_max()));
    let protocols = Arc::new(protocols(&limits));

    loop {
        let permit = Arc::clone(&permits).acquire_owned().await;
        let permit = permit.expect("the semaphore is never closed");
        let socket = match listener.socket.accept().await {
            Ok(socket) => socket,
            Err(error) => {
                log::warn!("failed to accept a client connection", "error" => error.to_string());
                sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };

        let tls = listener.tls.clone();
        let pages = Arc::clone(&pages);
        let protocols = Arc::clone(&protocols);
        let serves_grpc = listener.serves_grpc;
        tokio::spawn(async move {
            serve(socket, tls, pages, &protocols, serves_grpc).await;
            drop(permit);
        });
    }
}

/// Returns the settings for serving HTTP/1 and HTTP/2.
fn protocols(limits: &ProxyHttp2Settings) -> Builder<TokioExecutor> {
    let mut protocols = Builder::new(TokioExecutor::new());
    protocols.http1().timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT);
    protocols
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(limits.streams_max)
        .max_header_list_size(HEAD_BYTES_MAX)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .keep_alive_interval(limits.keep_alive_interval)
        .keep_alive_timeout(limits.keep_alive_timeout);
    protocols
}

/// Returns the connection limit that the file descriptor limit allows.
fn connections_max() -> usize {
    let files = getrlimit(Resource::Nofile).current.and_then(|files| files.try_into().ok());
    let files: usize = files.unwrap_or(usize::MAX);
    files.saturating_sub(RESERVED_FILES).clamp(1, CONNECTIONS_MAX)
}

async fn serve(
    socket: Socket,
    tls: Option<Arc<Acceptor>>,
    pages: Arc<HttpEndpoints>,
    protocols: &Builder<TokioExecutor>,
    serves_grpc: bool,
) {
    if socket.set_nodelay().is_err() {
        // The client has already disconnected.
        return;
    }

    let is_secure = tls.is_some();
    let stream = match tls {
        None => MaybeTlsStream::Plain(socket),
        Some(tls) => match tls.accept(socket).await {
            Ok(stream) => stream,
            Err(rejected) => {
                let line = log::record!(Warn, "rejected connection on client endpoint");
                return log::write(&rejected.describe(line));
            }
        },
    };

    let service = service_fn(move |request: Request<Incoming>| {
        let pages = Arc::clone(&pages);
        async move {
            Ok::<_, !>(if serves_grpc && is_grpc(&request) {
                calls::handle_rpc(Arc::clone(&pages.proxy), request).await
            } else {
                pages.handle(&request, is_secure).await.map(Body::new)
            })
        }
    });
    if let Err(error) = protocols.serve_connection(TokioIo::new(stream), service).await {
        log::debug!("client connection closed with an error", "error" => error.to_string());
    }
}

fn is_grpc(request: &Request<Incoming>) -> bool {
    let kind = request.headers().get(CONTENT_TYPE);
    kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}
