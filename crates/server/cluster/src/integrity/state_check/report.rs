//! The report that a node serves at `GET /quoin/history` on its peer port, as JSON. Fields may only
//! be added.

use futures_util::future::join_all;
use http::{Method, Response, StatusCode, Uri};
use quoin_api::quoinpb::NodeHistory;
use quoin_config::url_strings;
use quoin_node::agreement::StateReport;
use quoin_node::standing::OwnSide;
use quoin_peer::{HISTORY_PATH, plain_text, wrong_method};
use quoin_runtime::{NodeHandle, Obstacle};
use quoin_store::{STATE_HASH_VERSION, StatePoint, View};
use serde::{Deserialize, Serialize};

use super::StateMonitor;
use crate::transport::peer_http::{PeerPort, REQUEST_TIMEOUT, identify};

/// The state hashes alone, for releases without histories. The number is the version of the hash.
pub(crate) const HASHES_PATH: &str = "/quoin/states/2";
const _: () = assert!(STATE_HASH_VERSION == 2, "remove the path, which promises the old hash");

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeReport {
    /// The URL that the report came from.
    #[serde(skip)]
    pub(super) fetched_at: String,
    cluster: u64,
    pub(crate) member: u64,
    pub(super) process: u64,
    name: String,
    peer_url: String,
    history: String,
    revision: i64,
    keys: u64,
    members: Vec<u64>,
    hash_version: u32,
    /// The index, the state hash and the v2 hash of each point, oldest first.
    points: Vec<[u64; 3]>,
    /// Each point's hash without the leases. Older releases do not send it.
    #[serde(default)]
    without_leases: Vec<u64>,
    /// Whether the node has withdrawn because it differs. Older releases do not send it.
    #[serde(default)]
    has_diverged: bool,
    /// The histories that the operator has discarded in favor of this one.
    pub(super) discards: Vec<String>,
    /// Whether the node supersedes the member whose ID is the request's query, in hexadecimal.
    #[serde(default)]
    supersedes: bool,
}

impl NodeReport {
    /// Returns the report of the node at `port`, if it supersedes member `id` of `cluster`.
    pub(crate) async fn of_superseding(port: PeerPort<'_>, cluster: u64, id: u64) -> Option<Self> {
        let report = Self::fetch(port, &format!("{HISTORY_PATH}?{id:x}"), cluster).await;
        report.filter(|report| report.supersedes)
    }

    async fn fetch(port: PeerPort<'_>, path: &str, cluster: u64) -> Option<Self> {
        let response = port.get(path).await.ok()?.expect(cluster, None).ok()?;
        Some(Self { fetched_at: port.url.to_owned(), ..response.json().ok()? })
    }

    /// Returns the input for comparing members. Each point has the state hashes at one log index.
    /// Those of another hash version are omitted, because they would look like corruption.
    pub(crate) fn state(&self) -> StateReport {
        let is_comparable = self.hash_version == STATE_HASH_VERSION;
        let points = if is_comparable { self.points.as_slice() } else { &[] };
        let point = |(at, &[index, state, v2]): (usize, &[u64; 3])| {
            // Without this hash, a difference in the leases counts like any other.
            let without_leases = self.without_leases.get(at).copied().unwrap_or(state);
            StatePoint { index, state, without_leases, v2 }
        };

        StateReport {
            member: self.member,
            process: self.process,
            history: self.history.parse().unwrap_or_default(),
            members: self.members.clone(),
            has_diverged: self.has_diverged,
            points: points.iter().enumerate().map(point).collect(),
        }
    }

    /// Returns the description of the node that operators see in the API, logs and metrics.
    pub(super) fn summary(&self) -> NodeHistory {
        NodeHistory {
            history: self.history.clone(),
            member_id: self.member,
            process: self.process,
            name: self.name.clone(),
            peer_url: self.peer_url.clone(),
            revision: self.revision,
            keys: self.keys,
        }
    }
}

impl StateMonitor {
    /// Serves this member's report as JSON. `HASHES_PATH` has only the log indexes and state
    /// hashes, for releases without histories.
    pub(crate) fn reply(&self, target: &Uri, method: &Method) -> Response<String> {
        if method != Method::GET {
            return wrong_method(Method::GET);
        }

        let mut report = self.report();
        if let Some(id) = target.query().and_then(|id| u64::from_str_radix(id, 16).ok()) {
            let view = self.member.view();
            let own = own_side(&self.member, &view, false);
            report.supersedes = own.supersedes(id) && self.member.service().concession().is_none();
        }

        let response = if target.path() == HASHES_PATH {
            let lines =
                report.points.iter().map(|[index, state, _]| format!("{index:x} {state:x}"));
            plain_text(StatusCode::OK, &lines.collect::<Vec<_>>().join("\n"))
        } else {
            Response::new(serde_json::to_string(&report).expect("a report serializes to JSON"))
        };

        identify(response, report.cluster, Some(report.member))
    }

    /// Builds the report that peers compare themselves with: this member's identity, its history,
    /// and its state hashes at recent log indexes (`points`).
    pub(super) fn report(&self) -> NodeReport {
        let view = self.member.view();
        let points = self.member.state_points.recent(view.state_point());
        let advertised = url_strings(&self.config.initial_advertise_peer_urls);

        NodeReport {
            fetched_at: String::new(),
            cluster: self.member.cluster_id,
            member: self.member.id,
            process: self.process,
            name: self.config.name.clone(),
            peer_url: advertised.into_iter().next().unwrap_or_default(),
            history: view.history_id().to_string(),
            revision: view.revision(),
            keys: view.keys() as u64,
            members: view.membership().members().map(|member| member.id).collect(),
            hash_version: STATE_HASH_VERSION,
            points: points.iter().map(|point| [point.index, point.state, point.v2]).collect(),
            without_leases: points.iter().map(|point| point.without_leases).collect(),
            discards: self.findings.lock().discards.iter().map(ToString::to_string).collect(),
            supersedes: false,
            has_diverged: self.member.service().to_serving == Some(Obstacle::Diverged),
        }
    }

    /// Returns the reports of the nodes of this cluster at `url`. A name in `--autopilot-peers` may
    /// resolve to several.
    pub(super) async fn fetch_all(&self, url: &str) -> Vec<NodeReport> {
        let port = PeerPort::new(&self.dialer, url);
        let mut ports = vec![port];
        if self.config.autopilot_peers.iter().any(|peer| peer.as_str() == url) {
            ports = port.each_address(REQUEST_TIMEOUT).await.unwrap_or(ports);
        }

        let cluster = self.member.cluster_id;
        let fetches = ports.into_iter().map(|port| NodeReport::fetch(port, HISTORY_PATH, cluster));
        join_all(fetches).await.into_iter().flatten().collect()
    }
}

/// Describes `member`, whose state is `view`. See [`OwnSide::is_current`].
pub(crate) fn own_side<'a>(member: &NodeHandle, view: &'a View, is_current: bool) -> OwnSide<'a> {
    OwnSide {
        id: member.id,
        history: view.history_id(),
        membership: view.membership(),
        is_refilling: !member.is_intact(),
        has_leader: member.leader() != 0,
        has_had_leader: member.has_had_leader(),
        is_current,
    }
}

#[cfg(test)]
mod tests {
    use quoin_peer::Dialer;

    use super::*;
    use crate::transport::peer_http::tests::serve;

    fn report(hash_version: u32) -> NodeReport {
        let points = vec![[64, u64::MAX, 1]];
        NodeReport { cluster: 7, hash_version, points, ..NodeReport::default() }
    }

    #[tokio::test]
    async fn only_a_valid_report_of_the_same_cluster_counts() {
        let sent = report(STATE_HASH_VERSION);
        let dialer = Dialer::default();
        let fetch = async |body: &str, cluster| {
            let url = serve(&identify(Response::new(body.to_owned()), 7, None), 1).await;
            let report = NodeReport::fetch(PeerPort::new(&dialer, &url), HISTORY_PATH, cluster);
            report.await.map(|report| report.state())
        };

        let body = serde_json::to_string(&sent).unwrap();
        assert_eq!(fetch(&body, 7).await, Some(sent.state()));
        assert_eq!(fetch(&body, 8).await, None);
        assert_eq!(fetch("{}", 7).await, None);
    }

    #[test]
    fn report_of_an_older_release_has_only_the_whole_hash() {
        let newer = NodeReport { without_leases: vec![5], ..report(STATE_HASH_VERSION) };
        assert_eq!(newer.state().points[0].without_leases, 5);

        let mut json = serde_json::to_value(&newer).unwrap();
        json.as_object_mut().unwrap().remove("without_leases").unwrap();
        let older: NodeReport = serde_json::from_value(json).unwrap();
        assert_eq!(older.state().points[0].without_leases, u64::MAX);
    }

    #[test]
    fn hashes_of_another_version_are_not_compared() {
        assert_eq!(report(STATE_HASH_VERSION).state().points.len(), 1);
        assert_eq!(report(STATE_HASH_VERSION + 1).state().points, []);
    }
}
