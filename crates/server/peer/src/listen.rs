//! The peer listener, which serves each connection in its own task.
//!
//! A connection is closed if it is idle or sends its request headers too slowly. A peer that stops
//! reading a response hits the write timeout.

use std::sync::Arc;
use std::time::Duration;

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use quoin_log::{LogRecord, record};
use quoin_socket::{Socket, SocketListener};
use quoin_tls::{Acceptor, MaybeTlsStream};
use tokio::task::JoinSet;

use super::Transport;
use super::inbound::BoxFuture;
use super::io::TimeoutIo;
use super::{id_text, limits};

/// Delay after a failed accept, for example when file descriptors are exhausted.
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A listening socket for peer connections.
#[derive(Debug)]
pub struct PeerListener {
    /// The bound socket.
    pub socket: SocketListener,
    /// The TLS acceptor, if this listener uses TLS.
    pub tls: Option<Arc<Acceptor>>,
}

/// Serves the peers that connect to `listener` until `shutdown` resolves, then closes their
/// connections.
pub fn serve(
    listener: PeerListener,
    transport: Arc<Transport>,
    mut shutdown: BoxFuture<()>,
) -> BoxFuture<()> {
    Box::pin(async move {
        let mut connections = JoinSet::new();
        loop {
            let accepted = tokio::select! {
                // Dropping the `JoinSet` aborts the tasks and closes their connections.
                () = &mut shutdown => return,
                // Reap finished tasks, so that the set's length is the number of open connections.
                Some(_) = connections.join_next() => continue,
                accepted = listener.socket.accept() => accepted,
            };

            match accepted {
                Ok(stream) if connections.len() < limits::CONNECTIONS => {
                    // A failure here affects only latency.
                    stream.set_nodelay().ok();

                    // The connection's task runs the handshake, which would block this loop.
                    let tls = listener.tls.clone();
                    connections.spawn(serve_connection(stream, tls, Arc::clone(&transport)));
                }
                // Drop the connection. Members need only a few each, so other clients must be
                // filling the port.
                Ok(_) => log(&transport, "too many connections on the peer listener".to_owned()),
                Err(error) => {
                    log(&transport, error.to_string());
                    tokio::time::sleep(ACCEPT_RETRY_INTERVAL).await;
                }
            }
        }
    })
}

/// Performs the TLS handshake if `tls` is set. Logs a failure and returns `None`.
pub(super) async fn open(
    socket: Socket,
    tls: Option<&Acceptor>,
    log: impl Fn(&LogRecord),
) -> Option<MaybeTlsStream> {
    let Some(tls) = tls else { return Some(MaybeTlsStream::Plain(socket)) };

    match tls.accept(socket).await {
        Ok(stream) => Some(stream),
        Err(rejected) => {
            log(&rejected.describe(record!(Warn, "rejected connection on peer endpoint")));
            None
        }
    }
}

/// Serves one connection until it is closed.
async fn serve_connection(socket: Socket, tls: Option<Arc<Acceptor>>, transport: Arc<Transport>) {
    // Each failed authentication is logged, even if it looks like the previous one.
    let log_failure = |record: &LogRecord| transport.shared.log_always(record);
    let Some(io) = open(socket, tls.as_deref(), log_failure).await else { return };

    let certificate = &io.peer_certificate();
    let io = TokioIo::new(TimeoutIo::writes(io, limits::IO_DEADLINE));
    let service = service_fn(|request| {
        let transport = Arc::clone(&transport);
        async move { Ok::<_, !>(transport.handle(request, certificate).await) }
    });

    // Ignore connection errors: the user of the connection, such as a stream, reports its own
    // failure.
    http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(limits::HEADER_DEADLINE)
        .title_case_headers(true)
        .serve_connection(io, service)
        .await
        .ok();
}

fn log(transport: &Transport, error: String) {
    let shared = &transport.shared;
    shared.log(&record!(
        Warn, "rejected connection on peer endpoint",
        "local-member-id" => id_text(shared.options.node_id),
        "error" => error,
    ));
}
