//! The client port, which serves gRPC and plain HTTP over HTTP/1 and HTTP/2 on the same socket.
//!
//! Each network thread runs one event loop and owns its connections. A separate thread accepts
//! connections and distributes them round-robin.
//!
//! Invariants:
//! - A connection stays on one thread for its whole lifetime.
//! - The configuration bounds the streams per connection and the bytes per request. `limits` bounds
//!   the number of connections and RPCs, and `grpc::partial_requests` bounds the bytes of partially
//!   received requests.

mod client_socket;
mod connection;
mod gate;
mod http1;
mod http2;
mod limits;
mod router;
#[cfg(feature = "telemetry")]
mod traced;

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use quoin_critical_task::AbortOnPanic;
use quoin_log as log;
use quoin_runtime::ResponseQueue;
use quoin_tls::{Acceptor, DetachedSocket, MaybeTlsStream};
use tokio::sync::{mpsc, watch};

use limits::{ConnectionLimiter, ConnectionPermit};
pub use router::Router;

use crate::exporter::Exporter;
use crate::tls::{ClientListener, ListenerTraffic};

/// The capacity of each network thread's queue of accepted connections.
const ACCEPT_QUEUE_MAX: usize = 1024;
/// The initial and maximum backoff after a failed accept.
const ACCEPT_BACKOFF_MIN: Duration = Duration::from_millis(5);
const ACCEPT_BACKOFF_MAX: Duration = Duration::from_secs(1);

/// The threads that serve the client port.
#[derive(Debug)]
pub struct NetworkThreads {
    threads: Vec<thread::JoinHandle<()>>,
    stop: watch::Sender<bool>,
}

impl NetworkThreads {
    /// Starts `threads` network threads and an accept thread, which serve `router` on the listeners
    /// until `stop` is set to true.
    pub fn start(
        listeners: Vec<ClientListener>,
        router: &Router,
        threads: usize,
        stop: watch::Sender<bool>,
    ) -> io::Result<Self> {
        let stopped = stop.subscribe();
        let limits = ConnectionLimiter::new(&router.member.metrics, &router.config);

        let mut queues = Vec::new();
        let mut handles = Vec::new();
        for number in 0..threads.max(1) {
            let (sender, assigned) = mpsc::channel(ACCEPT_QUEUE_MAX);
            queues.push(sender);
            let router = router.for_thread();
            let stopped = stopped.clone();
            handles.push(spawn(&format!("network-{number}"), move || {
                run_network_thread(assigned, router, stopped)
            })?);
        }

        handles.push(spawn("accept", move || accept_all(listeners, queues, limits, stopped))?);
        Ok(Self { threads: handles, stop })
    }

    /// Stops accepting, drains the requests in flight, and waits for the threads.
    pub fn stop(self) {
        self.stop.send_replace(true);
        for handle in self.threads {
            // `AbortOnPanic` has already reported any panic.
            handle.join().ok();
        }
    }
}

/// Runs `body` on a new thread with its own event loop, until it completes or the embedded server
/// that owns the thread is closed.
fn spawn<F>(
    name: &str,
    body: impl FnOnce() -> F + Send + 'static,
) -> io::Result<thread::JoinHandle<()>>
where
    F: Future<Output = ()>,
{
    let runtime = quoin_critical_task::runtime()?;
    quoin_critical_task::spawn_thread(name, move || {
        // Abort on panic, because the connections assigned to this thread would otherwise hang.
        let _abort = AbortOnPanic;
        runtime.block_on(async {
            tokio::select! {
                () = body() => {}
                () = quoin_critical_task::closed() => {}
            }
        });
    })
}

/// Accepts connections on all listeners until shutdown, and distributes them round-robin.
async fn accept_all(
    listeners: Vec<ClientListener>,
    queues: Vec<mpsc::Sender<AcceptedConnection>>,
    limits: ConnectionLimiter,
    stopped: watch::Receiver<bool>,
) {
    let mut accepting = tokio::task::JoinSet::new();
    for listener in listeners {
        let queues = queues.clone();
        let limits = limits.clone();
        let stopped = stopped.clone();
        accepting.spawn(async move {
            let _abort = AbortOnPanic;
            let address = listener.socket.address();
            if let Err(error) = accept(listener, queues, limits, stopped).await {
                log::error!("stopped accepting client connections",
                    "address" => address, "error" => error.to_string());
            }
        });
    }

    while accepting.join_next().await.is_some() {}
}

/// Accepts connections until shutdown, and passes them round-robin to the network threads'
/// `queues`. Each socket is detached from this event loop, so that its thread can register it.
async fn accept(
    listener: ClientListener,
    queues: Vec<mpsc::Sender<AcceptedConnection>>,
    limits: ConnectionLimiter,
    mut stopped: watch::Receiver<bool>,
) -> io::Result<()> {
    let ClientListener { socket, tls, accepts_plaintext, traffic } = listener;
    let listener = socket.attach()?;
    let mut next_thread = 0;
    let mut backoff = ACCEPT_BACKOFF_MIN;

    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            _ = stopped.changed() => return Ok(()),
        };

        match accepted {
            Ok(stream) => {
                backoff = ACCEPT_BACKOFF_MIN;
                // At the limit, accept and close the connection so that the client fails over
                // immediately. In the listen backlog it would just wait.
                let Some(permit) = limits.try_acquire(stream.as_fd().as_raw_fd()) else { continue };

                next_thread = (next_thread + 1) % queues.len();
                let stream = stream.detach()?;
                let tls = tls.clone();
                let assigned =
                    AcceptedConnection { stream, tls, accepts_plaintext, traffic, permit };
                // The send fails only during shutdown, and dropping the connection is then correct.
                drop(queues[next_thread].send(assigned).await);
            }
            Err(error) if is_transient(&error) => {
                log::warn!("failed to accept a client connection", "error" => error.to_string());
                // Probably out of file descriptors. Back off to let connections close.
                tokio::time::sleep(backoff).await;
                backoff = ACCEPT_BACKOFF_MAX.min(backoff * 2);
            }
            Err(error) => return Err(error),
        }
    }
}

/// Returns whether an accept error is temporary or affects only one connection, so that the
/// listener remains usable.
fn is_transient(error: &io::Error) -> bool {
    !matches!(error.kind(), io::ErrorKind::InvalidInput | io::ErrorKind::NotConnected)
}

/// An accepted connection on its way to a network thread.
struct AcceptedConnection {
    stream: DetachedSocket,
    /// The TLS acceptor, if the listener serves TLS.
    tls: Option<Arc<Acceptor>>,
    /// Whether the listener also accepts plaintext connections.
    accepts_plaintext: bool,
    traffic: ListenerTraffic,
    permit: ConnectionPermit,
}

/// Returns the router for one kind of connection.
///
/// As in etcd, TLS connections skip the host check. DNS rebinding cannot work over TLS, because
/// this member's certificate does not contain the attacker's host name.
fn router_of(router: &Router, is_tls: bool, traffic: ListenerTraffic) -> Router {
    let checks_host = router.exporter.checks_host && !is_tls;
    let exporter = Exporter { checks_host, ..Exporter::clone(&router.exporter) };

    let mut keep_alive = router.keep_alive;
    // etcd serves a shared TLS port through net/http, which has no ping policy.
    if is_tls && traffic == ListenerTraffic::All {
        keep_alive.min_time_ms = 0;
    }
    Router { exporter: Arc::new(exporter), traffic, keep_alive, ..router.clone() }
}

/// Runs a network thread: serves its assigned connections until shutdown, then waits for them to
/// drain.
async fn run_network_thread(
    mut assigned: mpsc::Receiver<AcceptedConnection>,
    router: Router,
    stopped: watch::Receiver<bool>,
) {
    let mut routers = BTreeMap::new();
    let mut connections = tokio::task::JoinSet::new();
    let mut stop = stopped.clone();

    quoin_critical_task::spawn(Arc::clone(&router.services.watch).run(stopped.clone()));
    // Install the queue before serving any request, so that completion callbacks run on this thread
    // instead of the consensus thread.
    quoin_critical_task::spawn(ResponseQueue::install_for_current_thread().run());

    loop {
        let next = tokio::select! {
            next = assigned.recv() => next,
            _ = stop.changed() => None,
        };
        let Some(AcceptedConnection { stream, tls, accepts_plaintext, traffic, permit }) = next
        else {
            break;
        };

        let attached = stream.attach().and_then(|stream| stream.set_nodelay().map(|()| stream));
        match attached {
            Ok(stream) => {
                let stopped = stopped.clone();
                let mut router_for = |is_tls| {
                    let new = || Arc::new(router_of(&router, is_tls, traffic));
                    Arc::clone(routers.entry((is_tls, traffic)).or_insert_with(new))
                };
                match tls {
                    None => {
                        let stream = MaybeTlsStream::Plain(stream);
                        let router = router_for(false);
                        connections.spawn(connection::serve(stream, permit, router, stopped))
                    }
                    Some(tls) => {
                        let plain = if accepts_plaintext { Some(router_for(false)) } else { None };
                        let router = router_for(true);
                        let served =
                            connection::serve_over_tls(stream, tls, permit, router, plain, stopped);
                        connections.spawn(served)
                    }
                };
            }
            Err(error) => log::debug!("lost a client connection", "error" => error.to_string()),
        }

        while connections.try_join_next().is_some() {}
    }

    while connections.join_next().await.is_some() {}
}
