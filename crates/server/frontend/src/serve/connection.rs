//! The lifecycle of a client connection: TLS handshake, protocol detection, serving and draining.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use quoin_log as log;
use quoin_socket::Socket;
use quoin_tls::{Acceptor, MaybeTlsStream};
use rustix::net::{RecvFlags, recv};
use tokio::io::Interest;
use tokio::time::{Instant, timeout};

use super::client_socket::{ClientSocket, HttpVersion, StopSignal, TLS_HANDSHAKE_BYTE};
use super::limits::ConnectionPermit;
use super::router::Router;
use super::{http1, http2};
use crate::clock::request_timeout;
use crate::tls::{self, ListenerTraffic};

/// How long shutdown waits for reads, streams and stalled clients.
const STOP_GRACE: Duration = Duration::from_secs(1);
/// How often shutdown checks for in-flight writes after the grace period.
const DRAIN_POLL: Duration = Duration::from_millis(50);
/// How long a withdrawn member keeps a connection, so that a brief withdrawal disturbs none.
const WITHDRAWN_GRACE: Duration = Duration::from_secs(1);
/// How long a client may take to send the bytes that identify its protocol.
const FIRST_BYTES_TIMEOUT: Duration = Duration::from_secs(30);

/// Performs the TLS handshake and then calls [`serve`]. If `plain` is set, a connection that does
/// not start with a handshake is served as plaintext by that router.
pub(super) async fn serve_over_tls(
    socket: Socket,
    acceptor: Arc<Acceptor>,
    permit: ConnectionPermit,
    router: Arc<Router>,
    plain: Option<Arc<Router>>,
    mut stopped: StopSignal,
) {
    if let Some(plain) = plain {
        let mut first = [0];
        let peeked = tokio::select! {
            peeked = timeout(FIRST_BYTES_TIMEOUT, peek(&socket, &mut first)) => peeked,
            _ = stopped.changed() => return,
        };
        match peeked {
            Ok(Ok(1..)) if first == [TLS_HANDSHAKE_BYTE] => {}
            Ok(Ok(1..)) => {
                return Box::pin(serve(MaybeTlsStream::Plain(socket), permit, plain, stopped))
                    .await;
            }
            Ok(Ok(0) | Err(_)) | Err(_) => return log_closed("the client sent no data"),
        }
    }

    // Box the handshake so that its state is freed as soon as it completes.
    let handshake = Box::pin(tls::open(socket, Some(&acceptor)));
    let stream = tokio::select! {
        stream = handshake => stream,
        _ = stopped.changed() => return,
    };
    if let Some(stream) = stream {
        serve(stream, permit, router, stopped).await;
    }
}

/// Waits for the first byte of a connection without consuming it. Returns 0 at EOF.
async fn peek(socket: &Socket, first: &mut [u8; 1]) -> io::Result<usize> {
    match socket {
        Socket::Tcp(stream) => stream.peek(first).await,
        Socket::Unix(stream) => {
            let try_peek =
                || -> io::Result<usize> { Ok(recv(stream, &mut *first, RecvFlags::PEEK)?.0) };
            stream.async_io(Interest::READABLE, try_peek).await
        }
    }
}

/// Serves a connection until it closes or is drained at shutdown, then releases its permit.
pub(super) async fn serve(
    stream: MaybeTlsStream,
    _permit: ConnectionPermit,
    router: Arc<Router>,
    mut stopped: StopSignal,
) {
    let detected = tokio::select! {
        detected = timeout(FIRST_BYTES_TIMEOUT, ClientSocket::detect(stream)) => detected,
        _ = stopped.changed() => return,
    };
    let Ok(detected) = detected else { return log_closed("the client sent no data") };

    match detected {
        // Close the connection, as etcd's gRPC-only server does for another protocol.
        Ok(Some((_, HttpVersion::Http1))) if router.traffic == ListenerTraffic::Grpc => {
            log_closed("HTTP/1 is not served on a gRPC-only listener");
        }
        // Box each protocol's state so that it is allocated only once the protocol is known.
        Ok(Some((opened, HttpVersion::Http1))) => {
            Box::pin(serve_http1(opened, router, stopped)).await
        }
        Ok(Some((opened, HttpVersion::Http2))) => {
            Box::pin(serve_http2(opened, router, stopped)).await
        }
        Ok(None) => {}
        Err(error) => log_closed(&error.to_string()),
    }
}

fn log_closed(error: &str) {
    log::debug!("client connection closed", "error" => error.to_owned());
}

/// Serves a connection. After a stop or a withdrawal, reads and streams get `STOP_GRACE`, and
/// pending writes get up to the request timeout.
async fn serve_http2(opened: ClientSocket, router: Arc<Router>, mut stopped: StopSignal) {
    let mut connection = http2::Http2Connection::new(opened, Arc::clone(&router));
    let served = async {
        if router.is_ready() {
            connection.run().await
        } else {
            // Without the SETTINGS frame, gRPC clients keep using other members.
            Box::pin(connection.run_withholding_settings()).await
        }
    };
    let end = tokio::select! {
        end = served => Some(end),
        _ = stopped.changed() => None,
        () = lasting_withdrawal(&router) => None,
    };

    let end = match end {
        Some(end) => end,
        // To the client, the connection attempt has failed.
        None if connection.is_muted() && router.member.is_withdrawn() => return,
        None => {
            connection.shut_down();
            let end = tokio::select! {
                end = connection.run() => end,
                () = drained(&router) => return log::debug!("force-closed a connection"),
            };
            // Closing a socket with unread data resets the connection. The client could then miss
            // the GOAWAY frame that makes its pending requests safe to retry.
            connection.linger().await;
            end
        }
    };

    if let Err(error) = end {
        log_closed(&error.to_string());
    }
}

/// Completes once the member has been withdrawn for `WITHDRAWN_GRACE`. Many clients, and all that
/// are behind a TCP load balancer, try another member only when they lose their connection.
async fn lasting_withdrawal(router: &Router) {
    let lasting = async {
        loop {
            router.member.until_withdrawn(true).await;
            tokio::time::sleep(WITHDRAWN_GRACE).await;
            if router.member.is_withdrawn() {
                return;
            }
        }
    };
    // The set polls its future only when that is woken, which spares each request a shared lock.
    FuturesUnordered::from_iter([lasting]).next().await;
}

async fn serve_http1(opened: ClientSocket, router: Arc<Router>, mut stopped: StopSignal) {
    let served = http1::Http1Connection::new(opened, Arc::clone(&router)).run(stopped.clone());
    let end = tokio::select! {
        end = served => end,
        () = lasting_withdrawal(&router) => return log_closed("the member has withdrawn"),
        () = shutdown_drained(&mut stopped, &router) => {
            return log::debug!("force-closed a connection");
        }
    };
    if let Err(error) = end {
        log_closed(&error.to_string());
    }
}

/// Completes once shutdown has started and in-flight requests have had their time to finish.
async fn shutdown_drained(stopped: &mut StopSignal, router: &Router) {
    stopped.wait_for(|stopped| *stopped).await.ok();
    Box::pin(drained(router)).await;
}

/// Completes when a stopping member may close its connections: after the grace period, once no
/// write is waiting for consensus or the request timeout has passed.
///
/// Clients can retry reads and streams on another member, but they cannot safely retry a write.
async fn drained(router: &Router) {
    let limit = Instant::now() + request_timeout(&router.config);
    tokio::time::sleep(STOP_GRACE).await;

    let is_idle = || router.member.metrics.consensus.proposals_pending.load() <= 0;
    while Instant::now() < limit {
        let was_idle = is_idle();
        // Require two idle checks in a row, to leave time to send the last responses.
        tokio::time::sleep(DRAIN_POLL).await;
        if was_idle && is_idle() {
            return;
        }
    }
}
