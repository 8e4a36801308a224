//! The client port: HTTP/1 and HTTP/2 on one socket, gRPC and the plain endpoints behind it.
//!
//! Each network thread has one event loop and owns its connections. One of them accepts and deals
//! the sockets out in turn.
//!
//! Invariants:
//! - A connection lives and ends on one thread.
//! - Streams per connection and bytes per request are bounded by the configuration; connections,
//!   the calls of all of them, and bytes of requests that are not whole, are bounded in `places`
//!   and `grpc::unfinished`.

mod connection;
mod gate;
mod http1;
mod http2;
mod opened;
mod places;
mod router;
mod traced;

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use quoin_critical_task::{self as vital, AbortOnPanic};
use quoin_log as log;
use quoin_runtime::ResponseQueue;
use quoin_tls::{Acceptor, DetachedSocket, Stream};
use tokio::sync::{mpsc, watch};

use places::{Place, Places};
pub(crate) use router::Router;

use crate::exporter::Exporter;
use crate::tls::{Listener, Traffic};

/// Connections that may wait to be dealt out to a thread.
const DEALT_MAX: usize = 1024;
/// The pause after a failed accept, which doubles from the first to the last.
const ACCEPT_PAUSE_MIN: Duration = Duration::from_millis(5);
const ACCEPT_PAUSE_MAX: Duration = Duration::from_secs(1);

/// The threads of the client port.
#[derive(Debug)]
pub(crate) struct Network {
    threads: Vec<thread::JoinHandle<()>>,
    stop: watch::Sender<bool>,
}

impl Network {
    /// Serves `router` on the listeners with this many threads, until `stop` is told that it is
    /// true.
    pub(crate) fn start(
        listeners: Vec<Listener>,
        router: &Router,
        threads: usize,
        stop: watch::Sender<bool>,
    ) -> io::Result<Self> {
        let stopped = stop.subscribe();
        let places = Places::new(&router.member.metrics, router.config.quota_bytes());
        let mut queues = Vec::new();
        let mut handles = Vec::new();
        for number in 0..threads.max(1) {
            let (sender, dealt) = mpsc::channel(DEALT_MAX);
            queues.push(sender);
            let (router, stopped) = (router.for_thread(), stopped.clone());
            handles.push(spawn(number, move || serve_dealt(dealt, router, stopped))?);
        }
        let (next, stopped) = (queues, stopped);
        handles.push(spawn(threads, move || accept_all(listeners, next, places, stopped))?);
        Ok(Self { threads: handles, stop })
    }

    /// Stops accepting, drains the requests in flight, and waits for the threads.
    pub(crate) fn stop(self) {
        self.stop.send_replace(true);
        for handle in self.threads {
            // A panic of one has already ended the process.
            handle.join().expect("a network thread does not unwind");
        }
    }
}

fn spawn<F>(
    number: usize,
    body: impl FnOnce() -> F + Send + 'static,
) -> io::Result<thread::JoinHandle<()>>
where
    F: Future<Output = ()>,
{
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let name = format!("network-{number}");
    thread::Builder::new().name(name).spawn(move || {
        // Connections that wait for this thread, or are dealt out by it, would wait for ever.
        let _abort = AbortOnPanic;
        runtime.block_on(body());
    })
}

/// Accepts on all listeners until the stop, and deals the sockets out in turn.
async fn accept_all(
    listeners: Vec<Listener>,
    queues: Vec<mpsc::Sender<Dealt>>,
    places: Places,
    stopped: watch::Receiver<bool>,
) {
    let mut accepting = tokio::task::JoinSet::new();
    for listener in listeners {
        let (queues, places, stopped) = (queues.clone(), places.clone(), stopped.clone());
        accepting.spawn(async move {
            let _abort = AbortOnPanic;
            let address = listener.socket.address();
            if let Err(error) = accept(listener, queues, places, stopped).await {
                log::error!("stopped accepting client connections",
                    "address" => address, "error" => error.to_string());
            }
        });
    }
    while accepting.join_next().await.is_some() {}
}

async fn accept(
    listener: Listener,
    queues: Vec<mpsc::Sender<Dealt>>,
    places: Places,
    mut stopped: watch::Receiver<bool>,
) -> io::Result<()> {
    let Listener { socket, tls, takes_plain, traffic } = listener;
    let listener = socket.attach()?;
    let mut turn = 0;
    let mut pause = ACCEPT_PAUSE_MIN;
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            _ = stopped.changed() => return Ok(()),
        };
        match accepted {
            Ok(stream) => {
                pause = ACCEPT_PAUSE_MIN;
                // Dropping the socket ends the connection: the client learns at once that it must
                // go elsewhere, which it would not in the queue of the listener.
                let Some(place) = places.take(stream.as_fd().as_raw_fd()) else { continue };
                turn = (turn + 1) % queues.len();
                // The threads end after the accept loops, so the queue is open.
                let (stream, tls) = (stream.detach()?, tls.clone());
                let dealt = Dealt { stream, tls, takes_plain, traffic, place };
                drop(queues[turn].send(dealt).await);
            }
            Err(error) if is_transient(&error) => {
                log::warn!("failed to accept a client connection", "error" => error.to_string());
                // Out of file descriptors: connections must end before more can begin.
                tokio::time::sleep(pause).await;
                pause = ACCEPT_PAUSE_MAX.min(pause * 2);
            }
            Err(error) => return Err(error),
        }
    }
}

/// Returns true for errors of one connection, or of a moment, that do not end the listener.
fn is_transient(error: &io::Error) -> bool {
    !matches!(error.kind(), io::ErrorKind::InvalidInput | io::ErrorKind::NotConnected)
}

/// A connection that is dealt out to a thread.
struct Dealt {
    stream: DetachedSocket,
    /// What makes its handshake, if it begins with one.
    tls: Option<Arc<Acceptor>>,
    /// Whether it may also begin without one.
    takes_plain: bool,
    traffic: Traffic,
    place: Place,
}

/// Returns the router for the clients of a listener. Those that come over TLS may name any host, as
/// in etcd: a page of a foreign site cannot reach this member by the name of that site, which no
/// certificate here has.
fn router_of(router: &Router, is_tls: bool, traffic: Traffic) -> Router {
    let checks_host = router.exporter.checks_host && !is_tls;
    let exporter = Exporter { checks_host, ..Exporter::clone(&router.exporter) };
    let mut keep_alive = router.keep_alive;
    // etcd serves a shared TLS port through net/http, which has no ping policy.
    if is_tls && traffic == Traffic::All {
        keep_alive.min_time_ms = 0;
    }
    Router { exporter: Arc::new(exporter), traffic, keep_alive, ..router.clone() }
}

/// Serves the connections dealt to this thread until the stop, and a little longer.
async fn serve_dealt(
    mut dealt: mpsc::Receiver<Dealt>,
    router: Router,
    stopped: watch::Receiver<bool>,
) {
    let mut routers = BTreeMap::new();
    let mut connections = tokio::task::JoinSet::new();
    let mut stop = stopped.clone();
    vital::spawn(Arc::clone(&router.services.watch).run(stopped.clone()));
    vital::spawn(ResponseQueue::of_this_thread().run());
    loop {
        let next = tokio::select! {
            next = dealt.recv() => next,
            _ = stop.changed() => None,
        };
        let Some(Dealt { stream, tls, takes_plain, traffic, place }) = next else { break };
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
                        let (stream, router) = (Stream::Plain(stream), router_for(false));
                        connections.spawn(connection::serve(stream, place, router, stopped))
                    }
                    Some(tls) => {
                        let plain = takes_plain.then(|| router_for(false));
                        let router = router_for(true);
                        let served =
                            connection::serve_over_tls(stream, tls, place, router, plain, stopped);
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
