//! Connections of clients, over HTTP/2 for calls and HTTP/1.1 for pages.
//!
//! Invariants:
//! - A connection has a place from when it is accepted until it is closed. Those beyond the bound
//!   wait in the queue of the listener.
//! - What a client sends and nobody takes waits with the client.
//!
//! The protocols are those of `hyper`: the server's own driver of HTTP/2 belongs to a member, and
//! the proxy stands beside clients.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use http::Request;
use http::header::CONTENT_TYPE;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use quoin_log as log;
use quoin_tls::{Acceptor, Socket, SocketListener, Stream};
use rustix::process::{Resource, getrlimit};
use tokio::sync::Semaphore;
use tokio::time::sleep;
use tonic::body::Body;

use crate::grpc::calls;
use crate::grpc::pages::Pages;

/// Connections at once, if there are file descriptors for them.
const CONNECTIONS_MAX: usize = 1 << 16;
/// File descriptors that are left for connections to the cluster and the log.
const RESERVED_FILES: usize = 150;
/// The pause after a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// How long the head of a request of HTTP/1.1 may take.
const HEAD_TIME_MAX: Duration = Duration::from_secs(10);
/// Bytes of the head of a call.
const HEAD_BYTES_MAX: u32 = 64 << 10;
/// Bytes that a connection, and a stream of it, may send before they are taken.
const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;
const STREAM_WINDOW_BYTES: u32 = 1 << 20;

/// Where clients connect, and what they may do there.
pub(crate) struct Listener {
    pub(crate) socket: SocketListener,
    pub(crate) tls: Option<Arc<Acceptor>>,
    /// Whether calls are answered beside pages.
    pub(crate) takes_calls: bool,
}

/// How connections of HTTP/2 are kept.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub(crate) streams_max: u32,
    /// The silence after which a client is asked for a sign of life; none for never.
    pub(crate) keep_alive_interval: Option<Duration>,
    pub(crate) keep_alive_timeout: Duration,
}

/// Serves the connections that come to a listener. Never ends.
pub(crate) async fn accept_all(listener: Listener, pages: Arc<Pages>, limits: Limits) {
    let places = Arc::new(Semaphore::new(connections_max()));
    let mut protocols = Builder::new(TokioExecutor::new());
    protocols.http1().timer(TokioTimer::new()).header_read_timeout(HEAD_TIME_MAX);
    protocols
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(limits.streams_max)
        .max_header_list_size(HEAD_BYTES_MAX)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .keep_alive_interval(limits.keep_alive_interval)
        .keep_alive_timeout(limits.keep_alive_timeout);
    let protocols = Arc::new(protocols);
    loop {
        let place = Arc::clone(&places).acquire_owned().await;
        let place = place.expect("nobody closes the semaphore");
        let socket = match listener.socket.accept().await {
            Ok(socket) => socket,
            Err(error) => {
                log::warn!("failed to accept a client connection", "error" => error.to_string());
                sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let (tls, pages) = (listener.tls.clone(), Arc::clone(&pages));
        let (protocols, takes_calls) = (Arc::clone(&protocols), listener.takes_calls);
        tokio::spawn(async move {
            serve(socket, tls, pages, &protocols, takes_calls).await;
            drop(place);
        });
    }
}

/// How many connections the limit of file descriptors allows.
fn connections_max() -> usize {
    let files = getrlimit(Resource::Nofile).current.and_then(|files| files.try_into().ok());
    let files: usize = files.unwrap_or(usize::MAX);
    files.saturating_sub(RESERVED_FILES).clamp(1, CONNECTIONS_MAX)
}

async fn serve(
    socket: Socket,
    tls: Option<Arc<Acceptor>>,
    pages: Arc<Pages>,
    protocols: &Builder<TokioExecutor>,
    takes_calls: bool,
) {
    if socket.set_nodelay().is_err() {
        // It is gone already.
        return;
    }
    let is_secure = tls.is_some();
    let stream = match tls {
        None => Stream::Plain(socket),
        Some(tls) => match tls.accept(socket).await {
            Ok(stream) => stream,
            Err(rejected) => {
                let line = log::record!(Warn, "rejected connection on client endpoint");
                return log::write(&rejected.describe(line));
            }
        },
    };
    let answer = service_fn(move |request: Request<Incoming>| {
        let pages = Arc::clone(&pages);
        async move {
            Ok::<_, Infallible>(if takes_calls && is_call(&request) {
                calls::answer(Arc::clone(&pages.proxy), request).await
            } else {
                pages.answer(&request, is_secure).await.map(Body::new)
            })
        }
    });
    if let Err(error) = protocols.serve_connection(TokioIo::new(stream), answer).await {
        log::debug!("a client connection ended", "error" => error.to_string());
    }
}

fn is_call(request: &Request<Incoming>) -> bool {
    let kind = request.headers().get(CONTENT_TYPE);
    kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}
