//! The wire format of a [`StateReport`], which a node serves as JSON at `GET /quoin/history` on its
//! peer port. The query is the ID of the member that asks, in hexadecimal. Fields may only be
//! added.

use http::{Method, Response, Uri};
use quoin_node::agreement::StateReport;
use quoin_node::standing::supersedes;
use quoin_peer::{HISTORY_PATH, wrong_method};
use quoin_runtime::Obstacle;
use quoin_store::{ContentHash, STATE_HASH_VERSION, StatePoint};
use serde::{Deserialize, Serialize};

use super::StateMonitor;
use crate::transport::peer_http::{PeerPort, identify};

#[derive(Serialize, Deserialize)]
struct StateBody {
    cluster: u64,
    member: u64,
    process: u64,
    name: String,
    peer_url: String,
    history: String,
    revision: i64,
    keys: u64,
    members: Vec<u64>,
    hash_version: u32,
    /// The index, the state hash and the v2 hash of each point, oldest first.
    points: Vec<[u64; 3]>,
    /// Each point's hash without the leases.
    without_leases: Vec<u64>,
    has_diverged: bool,
    discards: Vec<String>,
    supersedes: bool,
    #[serde(default)]
    withdrawal: String,
    #[serde(default)]
    is_received: bool,
    #[serde(default)]
    leads_alone: bool,
    /// The revision and the hash of the keys and values.
    #[serde(default)]
    content: Option<(i64, u32)>,
}

/// Returns the state of the node at `port`, as it reports it to member `asker`, if that node
/// belongs to `cluster`.
pub(crate) async fn fetch_state(
    port: PeerPort<'_>,
    cluster: u64,
    asker: u64,
) -> Option<StateReport> {
    let response = port.get(&format!("{HISTORY_PATH}?{asker:x}")).await.ok()?;
    let body: StateBody = response.expect(cluster, None).ok()?.json().ok()?;
    Some(body.into_state())
}

impl StateMonitor {
    /// Serves this member's report.
    pub(crate) fn reply(&self, target: &Uri, method: &Method) -> Response<String> {
        if method != Method::GET {
            return wrong_method(Method::GET);
        }

        let member = &self.member;
        let view = member.view();
        let mut state = self.state(&view);
        if let Some(id) = target.query().and_then(|id| u64::from_str_radix(id, 16).ok()) {
            let has_leader = member.leader() != 0;
            state.supersedes_asker = supersedes(state.history, view.membership(), has_leader, id)
                && !member.service().has_conceded();
        }

        let body = StateBody::of(state, member.cluster_id);
        let text = serde_json::to_string(&body).expect("a report serializes to JSON");
        identify(Response::new(text), member.cluster_id, Some(member.id))
    }
}

impl StateBody {
    fn of(state: StateReport, cluster: u64) -> Self {
        Self {
            cluster,
            member: state.member,
            process: state.process,
            name: state.name,
            peer_url: state.peer_url,
            history: state.history.to_string(),
            revision: state.revision,
            keys: state.keys,
            members: state.members,
            hash_version: STATE_HASH_VERSION,
            points: state.points.iter().map(|point| [point.index, point.state, point.v2]).collect(),
            without_leases: state.points.iter().map(|point| point.without_leases).collect(),
            has_diverged: state.withdrawal == Some(Obstacle::Diverged),
            discards: state.discards.iter().map(ToString::to_string).collect(),
            supersedes: state.supersedes_asker,
            withdrawal: Obstacle::name_of(state.withdrawal),
            is_received: state.is_received,
            leads_alone: state.leads_alone,
            content: state.content.map(|content| (content.revision, content.hash)),
        }
    }

    /// Omits the hashes of another version, because they would look like corruption.
    fn into_state(self) -> StateReport {
        let points = self.points.into_iter().zip(self.without_leases);
        let points = points.filter(|_| self.hash_version == STATE_HASH_VERSION);
        let point = |([index, state, v2], without_leases): ([u64; 3], u64)| StatePoint {
            index,
            state,
            without_leases,
            v2,
        };
        let diverged = self.has_diverged.then_some(Obstacle::Diverged);

        StateReport {
            member: self.member,
            process: self.process,
            name: self.name,
            peer_url: self.peer_url,
            history: self.history.parse().unwrap_or_default(),
            revision: self.revision,
            keys: self.keys,
            members: self.members,
            withdrawal: Obstacle::from_name(&self.withdrawal).or(diverged),
            is_received: self.is_received,
            leads_alone: self.leads_alone,
            content: self.content.map(|(revision, hash)| ContentHash { revision, hash }),
            points: points.map(point).collect(),
            discards: self.discards.iter().filter_map(|history| history.parse().ok()).collect(),
            supersedes_asker: self.supersedes,
        }
    }
}

#[cfg(test)]
mod tests {
    use quoin_peer::Dialer;

    use super::*;
    use crate::transport::peer_http::tests::serve;

    fn state() -> StateReport {
        StateReport {
            points: vec![StatePoint { index: 64, state: u64::MAX, without_leases: 5, v2: 1 }],
            withdrawal: Some(Obstacle::Diverged),
            discards: vec!["0-a".parse().unwrap()],
            ..StateReport::default()
        }
    }

    #[tokio::test]
    async fn only_a_valid_report_of_the_same_cluster_counts() {
        let dialer = Dialer::default();
        let fetch = async |body: &str, cluster| {
            let url = serve(&identify(Response::new(body.to_owned()), 7, None), 1).await;
            fetch_state(PeerPort::new(&dialer, &url), cluster, 1).await
        };

        let body = serde_json::to_string(&StateBody::of(state(), 7)).unwrap();
        assert_eq!(fetch(&body, 7).await, Some(state()));
        assert_eq!(fetch(&body, 8).await, None);
        assert_eq!(fetch("{}", 7).await, None);
    }

    #[test]
    fn report_of_release_1_0_is_read() {
        let mut json = serde_json::to_value(StateBody::of(state(), 7)).unwrap();
        for added in ["withdrawal", "is_received", "leads_alone", "content"] {
            json.as_object_mut().unwrap().remove(added).unwrap();
        }
        assert_eq!(serde_json::from_value::<StateBody>(json).unwrap().into_state(), state());
    }

    #[test]
    fn hashes_of_another_version_are_not_compared() {
        let body = StateBody { hash_version: STATE_HASH_VERSION + 1, ..StateBody::of(state(), 7) };
        assert_eq!(body.into_state().points, []);
    }
}
