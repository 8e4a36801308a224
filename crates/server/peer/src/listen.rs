//! The peer listener: one task per connection.
//!
//! A connection that idles or sends its request head slowly is closed; one that stops to read
//! what it asked for fails its write deadline.

use std::convert::Infallible;
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use quoin_log::{Record, record};
use quoin_tls::{Acceptor, Socket, SocketListener, Stream};
use tokio::task::JoinSet;

use super::Transport;
use super::io::Deadlined;
use super::{id_text, limits};

/// Pause after an accept that failed, for instance because no file descriptor was left.
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A socket to which members connect.
#[derive(Debug)]
pub struct Listener {
    /// The socket.
    pub socket: SocketListener,
    /// What makes the handshakes, if it speaks TLS.
    pub tls: Option<Arc<Acceptor>>,
}

/// Serves the peers that connect to `listener` until `shutdown` resolves, then closes their
/// connections.
pub async fn serve(
    listener: Listener,
    transport: Arc<Transport>,
    shutdown: impl Future<Output = ()>,
) {
    let mut shutdown = pin!(shutdown);
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            // Dropping the set of tasks closes their connections.
            () = &mut shutdown => return,
            // Tasks that ended leave the set, so that its length is the number of open connections.
            Some(_) = connections.join_next() => continue,
            accepted = listener.socket.accept() => accepted,
        };
        match accepted {
            Ok(stream) if connections.len() < limits::CONNECTIONS => {
                // Without it only latency suffers.
                stream.set_nodelay().ok();
                let (tls, transport) = (listener.tls.clone(), Arc::clone(&transport));
                // The handshake is part of the connection's task, so it keeps no other from being
                // accepted.
                connections.spawn(async move {
                    let log = |record: &Record| transport.shared.log(record);
                    let opened = open(stream, tls.as_deref(), log).await;
                    if let Some(stream) = opened {
                        serve_connection(stream, transport).await;
                    }
                });
            }
            // Dropped, and so closed. Members have a few connections each, so others fill the port.
            Ok(_) => log(&transport, "too many connections on the peer listener".to_owned()),
            Err(error) => {
                log(&transport, error.to_string());
                tokio::time::sleep(ACCEPT_RETRY_INTERVAL).await;
            }
        }
    }
}

/// Returns a connection that is ready for the first request. None if its handshake fails, which is
/// logged.
pub(super) async fn open(
    socket: Socket,
    tls: Option<&Acceptor>,
    log: impl Fn(&Record),
) -> Option<Stream> {
    let Some(tls) = tls else { return Some(Stream::Plain(socket)) };
    let rejected = match tls.accept(socket).await {
        Ok(stream) => return Some(stream),
        Err(rejected) => rejected,
    };
    log(&rejected.describe(record!(Warn, "rejected connection on peer endpoint")));
    None
}

/// Serves one connection until it is closed.
async fn serve_connection(io: Stream, transport: Arc<Transport>) {
    let shown = &io.peer_certificate();
    let io = TokioIo::new(Deadlined::writes(io, limits::IO_DEADLINE));
    let service = service_fn(|request| {
        let transport = Arc::clone(&transport);
        async move { Ok::<_, Infallible>(transport.handle(request, shown).await) }
    });
    // A connection that breaks is the business of whoever used it: a stream reports its own loss.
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
