//! Accepts client connections while the member serves, and refuses them while it is withdrawn.
//!
//! Many clients, and load balancers with a TCP check, leave a member only if their connection
//! fails. So a withdrawn member closes its listeners, like an etcd that has exited.
//!
//! Invariant: a member that loses a listener stops, because all its probes would still pass.

use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::sync::Arc;
use std::time::Duration;

use quoin_critical_task::AbortOnPanic;
use quoin_gocompat::system_error;
use quoin_log as log;
use quoin_runtime::{Halted, NodeHandle, halt};
use quoin_socket::{DetachedSocket, SocketListener};
use quoin_tls::Acceptor;
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use super::limits::{ConnectionLimiter, ConnectionPermit};
use crate::tls::{ClientListener, ListenerTraffic};

/// The initial and maximum backoff after a failure to accept.
const BACKOFF_MIN: Duration = Duration::from_millis(5);
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// Passes the connections of `member` round-robin to the network threads' `queues`.
#[derive(Clone)]
pub(super) struct Dispatcher {
    pub(super) member: Arc<NodeHandle>,
    pub(super) queues: Vec<mpsc::Sender<AcceptedConnection>>,
    pub(super) limits: ConnectionLimiter,
}

/// The protocols of a listener.
#[derive(Clone)]
pub(super) struct Protocols {
    /// The TLS acceptor, if the listener serves TLS.
    pub(super) tls: Option<Arc<Acceptor>>,
    /// Whether the listener also accepts plaintext connections.
    pub(super) accepts_plaintext: bool,
    pub(super) traffic: ListenerTraffic,
}

/// An accepted connection on its way to a network thread. It is detached from the accepting event
/// loop, so that its thread can register it.
pub(super) struct AcceptedConnection {
    pub(super) stream: DetachedSocket,
    pub(super) protocols: Protocols,
    pub(super) permit: ConnectionPermit,
}

/// Serves all listeners until shutdown.
pub(super) async fn accept_all(
    listeners: Vec<ClientListener>,
    dispatcher: Dispatcher,
    stopped: watch::Receiver<bool>,
) {
    let mut accepting = tokio::task::JoinSet::new();
    for listener in listeners {
        let dispatcher = dispatcher.clone();
        let mut stopped = stopped.clone();
        accepting.spawn(async move {
            let _abort = AbortOnPanic;
            let address = listener.socket.address();
            tokio::select! {
                Err(error) = dispatcher.serve(listener) => {
                    let reason = format!("{address}: {}", system_error(&error));
                    let Halted = halt("failed to listen for clients", &reason);
                }
                _ = stopped.changed() => {}
            }
        });
    }

    while accepting.join_next().await.is_some() {}
}

impl Dispatcher {
    /// Accepts connections whenever the member is not withdrawn. Returns only with an error.
    async fn serve(&self, listener: ClientListener) -> io::Result<()> {
        let ClientListener { mut socket, tls, accepts_plaintext, traffic } = listener;
        let protocols = Protocols { tls, accepts_plaintext, traffic };

        loop {
            let listener = socket.attach()?;
            tokio::select! {
                biased;
                () = self.member.until_withdrawn(true) => {}
                failed = self.accept(&listener, &protocols) => return failed,
            }

            let address = listener.close()?;
            self.member.until_withdrawn(false).await;
            socket = address.listen()?;
        }
    }

    /// Accepts connections on `listener`. Returns only with an error.
    async fn accept(&self, listener: &SocketListener, protocols: &Protocols) -> io::Result<()> {
        let mut next_thread = 0;
        let mut backoff = BACKOFF_MIN;

        loop {
            let stream = match listener.accept().await {
                Ok(stream) => stream,
                Err(error) if is_transient(&error) => {
                    log::warn!("failed to accept a client connection",
                        "error" => error.to_string());
                    // Probably out of file descriptors. Back off to let connections close.
                    sleep(backoff).await;
                    backoff = BACKOFF_MAX.min(backoff * 2);
                    continue;
                }
                Err(error) => return Err(error),
            };
            backoff = BACKOFF_MIN;

            // At the limit, accept and close the connection so that the client fails over
            // immediately. In the listen backlog it would just wait.
            let Some(permit) = self.limits.try_acquire(stream.as_fd().as_raw_fd()) else {
                continue;
            };
            let stream = stream.detach()?;
            let accepted = AcceptedConnection { stream, protocols: protocols.clone(), permit };

            // The send fails only during shutdown, and dropping the connection is then correct.
            next_thread = (next_thread + 1) % self.queues.len();
            drop(self.queues[next_thread].send(accepted).await);
        }
    }
}

/// Returns whether an accept error is temporary or affects only one connection, so that the
/// listener remains usable.
fn is_transient(error: &io::Error) -> bool {
    !matches!(error.kind(), io::ErrorKind::InvalidInput | io::ErrorKind::NotConnected)
}
