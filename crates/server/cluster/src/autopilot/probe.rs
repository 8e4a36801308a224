//! The probe protocol: `POST /quoin/autopilot` with a JSON `Hello`, which returns a JSON `Report`.
//!
//! A probe changes nothing in the cluster. The leader adds a node only after each has probed the
//! other, so joining takes the same peer credentials in both directions as replication does.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use quoin_autopilot::{Hello, Probe, ProbeFailure, Report};
use quoin_config::{Config, Url};
use quoin_peer::{Dialer, plain_text, wrong_method};
use tokio::time::timeout;

use super::connections::{ProbeConnections, ProbeTarget};
use crate::transport::peer_http::{self, PeerError, PeerPort};

pub(crate) const PATH: &str = "/quoin/autopilot";

/// Maximum size of a request body, and the time allowed for reading it.
const HELLO_BYTES_MAX: usize = 8 << 10;
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an exchange continues after its probe has timed out.
const LATE_RESPONSE_WAIT: Duration = Duration::from_secs(1);

/// Sends probes over the peer port.
#[derive(Debug)]
pub(super) struct Prober {
    dialer: Dialer,
    connections: ProbeConnections,
    /// The configured URLs, each of which stands for all addresses of its host.
    expanded: Vec<Url>,
    timeout: Duration,
}

impl Prober {
    pub(super) fn new(config: &Config, dialer: &Dialer) -> Self {
        let timeout = config.election();
        let connections = ProbeConnections::new(dialer.clone(), timeout + LATE_RESPONSE_WAIT);
        Self {
            dialer: dialer.clone(),
            connections,
            expanded: config.autopilot_peers.clone(),
            timeout,
        }
    }

    /// Probes all `urls` concurrently.
    pub(super) async fn probe(&self, hello: &Hello, urls: BTreeSet<String>) -> Vec<Probe> {
        let body = encode(hello);
        let probes = urls.iter().map(|url| self.probe_url(url, &body));
        let probes = join_all(probes).await;

        if hello.cluster.is_some() {
            self.connections.end_round();
        } else {
            // A node without a cluster resolves the names again in every round. It must not found a
            // cluster if a name has just moved to a member.
            self.connections.close_all();
        }

        probes.into_iter().flatten().collect()
    }

    /// Awaits `work`, and meanwhile repeats the probes every `pause`. A blank node learns of this
    /// member from them, and must not wait for a silent node or a slow membership change.
    pub(super) async fn while_probing<T>(
        &self,
        hello: &Hello,
        pause: Duration,
        work: impl Future<Output = T>,
    ) -> T {
        let mut work = std::pin::pin!(work);
        loop {
            match timeout(pause, &mut work).await {
                Ok(output) => return output,
                Err(_) => self.connections.send_to_idle(&request(encode(hello))),
            }
        }
    }

    /// Probes `url`. A name in `--autopilot-peers` may resolve to several nodes, and then gives one
    /// result per address.
    async fn probe_url(&self, url: &str, body: &Bytes) -> Vec<Probe> {
        let probe =
            |result: Result<_, _>| Probe { url: url.to_owned(), result: result.map_err(failure) };
        let port = PeerPort::new(&self.dialer, url);
        let is_expanded = self.expanded.iter().any(|it| it.as_str() == url);
        let ports =
            if is_expanded { port.each_address(self.timeout).await } else { Ok(vec![port]) };
        let ports = match ports {
            Ok(ports) => ports,
            Err(error) => return vec![probe(Err(error))],
        };

        // Nodes often listen on only one of their IPv4 and IPv6 addresses, so ignore a family in
        // which every address refuses the connection.
        let families = ports.iter().map(|port| port.address.is_some_and(|it| it.is_ipv4()));
        let results = join_all(ports.iter().map(|port| self.exchange(*port, body))).await;
        let results: Vec<(bool, _)> = families.zip(results).collect();
        let unrefused = results.iter().filter(|(_, it)| !matches!(it, Err(PeerError::Refused(_))));
        let used: BTreeSet<bool> = unrefused.map(|(family, _)| *family).collect();

        let kept =
            results.into_iter().filter(|(family, _)| used.is_empty() || used.contains(family));
        kept.map(|(_, result)| probe(result)).collect()
    }

    /// Sends one probe.
    async fn exchange(&self, port: PeerPort<'_>, body: &Bytes) -> Result<Report, PeerError> {
        let request = request(body.clone());
        let target = ProbeTarget { url: port.url.to_owned(), address: port.address };
        peer_http::with_timeout(self.timeout, self.connections.send(target, request)).await
    }
}

fn failure(error: PeerError) -> ProbeFailure {
    if error == PeerError::Status(StatusCode::NOT_FOUND) {
        ProbeFailure::Unsupported
    } else {
        ProbeFailure::Failed(error.to_string())
    }
}

fn encode(hello: &Hello) -> Bytes {
    serde_json::to_vec(hello).expect("a probe serializes to JSON").into()
}

fn request(body: Bytes) -> Request<Full<Bytes>> {
    peer_http::empty_request(Method::POST, PATH).map(|_| Full::new(body))
}

/// Handles a probe request with the report that `report` builds.
pub(super) async fn reply(
    request: Request<Incoming>,
    report: impl FnOnce(&Hello) -> Report,
) -> Response<String> {
    if request.method() != Method::POST {
        return wrong_method(Method::POST);
    }

    let body = timeout(HELLO_TIMEOUT, Limited::new(request.into_body(), HELLO_BYTES_MAX).collect());
    let body = body.await.ok().and_then(Result::ok).map(|body| body.to_bytes());
    match body.and_then(|body| serde_json::from_slice::<Hello>(&body).ok()) {
        Some(hello) => {
            Response::new(serde_json::to_string(&report(&hello)).expect("a report serializes"))
        }
        None => plain_text(StatusCode::BAD_REQUEST, "invalid probe"),
    }
}
