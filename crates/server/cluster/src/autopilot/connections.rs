//! The connections that carry probes, one per target.
//!
//! A round probes every node, and all nodes probe one that is slow. With a TLS handshake for each
//! probe, that node would never catch up. So a connection is reused, and an exchange continues for
//! a while after its probe has timed out, which saves the connection for the next round.
//!
//! Invariants:
//! - A target has at most one exchange in flight, unless the caller closes all connections.
//! - A probe gets only the response to its own request, so a round never acts on an older report.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::Request;
use http_body_util::Full;
use parking_lot::Mutex;
use quoin_autopilot::Report;
use quoin_peer::Dialer;
use tokio::sync::OwnedMutexGuard;
use tokio::task::JoinHandle;

use crate::transport::peer_http::{self, PeerError, PeerPort, RequestConnection};

/// How long a connection is reused. It notices no change of DNS records or certificates.
const CONNECTION_AGE_MAX: Duration = Duration::from_secs(10);

/// The destination of a probe.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ProbeTarget {
    pub(super) url: String,
    /// The address to dial in place of the URL's host.
    pub(super) address: Option<SocketAddr>,
}

/// The connections to the targets of the current and the previous round.
#[derive(Debug)]
pub(super) struct ProbeConnections {
    dialer: Dialer,
    exchange_timeout: Duration,
    slots: Mutex<BTreeMap<ProbeTarget, TargetSlot>>,
}

#[derive(Debug, Default)]
struct TargetSlot {
    /// Locked for the duration of an exchange.
    kept: Arc<tokio::sync::Mutex<Option<KeptConnection>>>,
    /// Whether the current round has probed the target.
    is_used: bool,
}

#[derive(Debug)]
struct KeptConnection {
    connection: RequestConnection,
    opened: Instant,
}

impl ProbeConnections {
    pub(super) fn new(dialer: Dialer, exchange_timeout: Duration) -> Self {
        Self { dialer, exchange_timeout, slots: Mutex::default() }
    }

    /// Sends `request` once the target's previous exchange completes. Dropping the future does not
    /// cancel an exchange that has started.
    pub(super) async fn send(
        &self,
        target: ProbeTarget,
        request: Request<Full<Bytes>>,
    ) -> Result<Report, PeerError> {
        let kept = {
            let mut slots = self.slots.lock();
            let slot = slots.entry(target.clone()).or_default();
            slot.is_used = true;
            Arc::clone(&slot.kept)
        };

        let task = self.start(target, kept.lock_owned().await, request);
        task.await.map_err(peer_http::broken)?
    }

    /// Sends `request` to each target that has no exchange in flight, and ignores the responses.
    pub(super) fn send_to_idle(&self, request: &Request<Full<Bytes>>) {
        for (target, slot) in &*self.slots.lock() {
            if let Ok(kept) = Arc::clone(&slot.kept).try_lock_owned() {
                self.start(target.clone(), kept, request.clone());
            }
        }
    }

    /// Spawns an exchange that holds the target's connection lock until it completes. It outlives a
    /// probe that times out, so that the connection to a slow node is not lost.
    fn start(
        &self,
        target: ProbeTarget,
        mut kept: OwnedMutexGuard<Option<KeptConnection>>,
        request: Request<Full<Bytes>>,
    ) -> JoinHandle<Result<Report, PeerError>> {
        let dialer = self.dialer.clone();
        let exchanged = async move { exchange(&dialer, &target, &mut kept, request).await };
        tokio::spawn(peer_http::with_timeout(self.exchange_timeout, exchanged))
    }

    /// Closes the connections that this round has not used.
    pub(super) fn end_round(&self) {
        self.slots.lock().retain(|_, slot| std::mem::take(&mut slot.is_used));
    }

    /// Makes the next probes open new connections.
    pub(super) fn close_all(&self) {
        self.slots.lock().clear();
    }
}

/// Sends a probe over the `kept` connection if that is recent and works, and otherwise over a new
/// one. Leaves a reusable connection in `kept`, which saves the next TLS handshake.
async fn exchange(
    dialer: &Dialer,
    target: &ProbeTarget,
    kept: &mut Option<KeptConnection>,
    request: Request<Full<Bytes>>,
) -> Result<Report, PeerError> {
    // The node may have restarted. A probe is idempotent, so it can be sent again.
    if let Some(mut old) = kept.take()
        && old.opened.elapsed() < CONNECTION_AGE_MAX
        && old.connection.is_reusable().await
        && let Ok(report) = fetch_report(&mut old.connection, request.clone()).await
    {
        *kept = Some(old);
        return Ok(report);
    }

    let port = PeerPort { dialer, url: &target.url, address: target.address };
    let mut connection = port.connect().await?;
    let report = fetch_report(&mut connection, request).await?;

    // Another URL may be that of a load balancer, where the next connection finds another node.
    if target.address.is_some() || report.profile.peer_urls.contains(&target.url) {
        *kept = Some(KeptConnection { connection, opened: Instant::now() });
    }
    Ok(report)
}

/// Sends a probe and decodes the response.
async fn fetch_report(
    connection: &mut RequestConnection,
    request: Request<Full<Bytes>>,
) -> Result<Report, PeerError> {
    connection.exchange(request).await?.successful()?.json()
}

#[cfg(test)]
mod tests {
    use http::{Method, Response};
    use quoin_autopilot::{MemberState, NodeState, Profile};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::transport::peer_http::tests::encode;

    /// The connections, and the scripted node that they probe.
    struct ProbedNode {
        connections: ProbeConnections,
        listener: TcpListener,
        url: String,
        advertised: String,
    }

    impl ProbedNode {
        async fn start() -> Self {
            let connections = ProbeConnections::new(Dialer::default(), Duration::from_secs(60));
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let url = format!("http://{}", listener.local_addr().unwrap());
            Self { connections, listener, advertised: url.clone(), url }
        }

        /// Returns the ID in the report.
        async fn probe(&self) -> u64 {
            let target = ProbeTarget { url: self.url.clone(), address: None };
            let request = peer_http::empty_request(Method::GET, "/");
            self.connections.send(target, request).await.unwrap().profile.id
        }

        /// Accepts a connection and reads its first request.
        async fn accept(&self) -> TcpStream {
            let (mut stream, _) = self.listener.accept().await.unwrap();
            assert!(has_request(&mut stream).await);
            stream
        }

        async fn respond(&self, stream: &mut TcpStream, id: u64) {
            let peer_urls = vec![self.advertised.clone()];
            let profile = Profile { id, peer_urls, ..Profile::default() };
            let state = NodeState::Member(MemberState::default());
            let report = Report { profile, contacts: Vec::new(), state };
            let response = Response::new(serde_json::to_string(&report).unwrap());
            stream.write_all(encode(&response).as_bytes()).await.unwrap();
        }

        /// Runs a probe that must open a connection, and returns the node's end of it.
        async fn probe_on_new_connection(&self) -> TcpStream {
            let node = async {
                let mut stream = self.accept().await;
                self.respond(&mut stream, 1).await;
                stream
            };
            let (id, stream) = tokio::join!(self.probe(), node);
            assert_eq!(id, 1);
            stream
        }
    }

    /// Reads a request. Returns false if the connection closes instead.
    async fn has_request(stream: &mut TcpStream) -> bool {
        stream.read(&mut [0; 1024]).await.unwrap() > 0
    }

    #[tokio::test]
    async fn late_response_is_dropped_and_its_connection_is_reused() {
        let node = ProbedNode::start().await;
        let mut stream = tokio::select! {
            id = node.probe() => panic!("node {id} has not responded yet"),
            stream = node.accept() => stream,
        };
        node.connections.end_round();

        let (id, ()) = tokio::join!(node.probe(), async {
            node.respond(&mut stream, 1).await;
            assert!(has_request(&mut stream).await);
            node.respond(&mut stream, 2).await;
        });
        assert_eq!(id, 2);
    }

    #[tokio::test]
    async fn closed_connection_fails_no_probe() {
        let node = ProbedNode::start().await;
        drop(node.probe_on_new_connection().await);
        let mut stream = node.probe_on_new_connection().await;

        let closes_after_the_request = async move { assert!(has_request(&mut stream).await) };
        tokio::join!(node.probe_on_new_connection(), closes_after_the_request);
    }

    #[tokio::test]
    async fn connection_is_closed_after_a_round_without_its_target() {
        let node = ProbedNode::start().await;
        let mut stream = node.probe_on_new_connection().await;
        node.connections.end_round();
        node.connections.end_round();
        assert!(!has_request(&mut stream).await);
    }

    #[tokio::test]
    async fn no_connection_is_reused_after_all_were_closed() {
        let node = ProbedNode::start().await;
        let mut stream = node.probe_on_new_connection().await;
        node.connections.close_all();
        assert!(!has_request(&mut stream).await);
    }

    #[tokio::test]
    async fn connection_through_a_load_balancer_is_not_reused() {
        let mut node = ProbedNode::start().await;
        node.advertised = "http://node.test:2380".to_owned();
        let mut stream = node.probe_on_new_connection().await;
        assert!(!has_request(&mut stream).await);
    }
}
