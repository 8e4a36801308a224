//! The client port, which serves gRPC and plain HTTP over HTTP/1 and HTTP/2 on the same socket.
//!
//! Each network thread runs one event loop and owns its connections. A separate thread accepts
//! connections and distributes them round-robin (`accept`).
//!
//! Invariants:
//! - A connection stays on one thread for its whole lifetime.
//! - The configuration bounds the streams per connection and the bytes per request. `limits` bounds
//!   the number of connections and RPCs, and `grpc::partial_requests` bounds the bytes of partially
//!   received requests.

mod accept;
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
use std::sync::Arc;
use std::thread;

use quoin_critical_task::AbortOnPanic;
use quoin_log as log;
use quoin_runtime::ResponseQueue;
use quoin_tls::MaybeTlsStream;
use tokio::sync::{mpsc, watch};

use accept::{AcceptedConnection, Dispatcher, Protocols, accept_all};
use limits::ConnectionLimiter;
pub use router::Router;

use crate::exporter::Exporter;
use crate::tls::{ClientListener, ListenerTraffic};

/// The capacity of each network thread's queue of accepted connections.
const ACCEPT_QUEUE_MAX: usize = 1024;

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

        let dispatcher = Dispatcher { member: Arc::clone(&router.member), queues, limits };
        handles.push(spawn("accept", move || accept_all(listeners, dispatcher, stopped))?);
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
        let Some(AcceptedConnection { stream, protocols, permit }) = next else { break };
        let Protocols { tls, accepts_plaintext, traffic } = protocols;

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
