//! A member's report about itself, which it serves as JSON at `GET /quoin/member-state`.
//!
//! A peer without that route, which is etcd, reports only its version.

use futures_util::future::{select_ok, try_join};
use http::{HeaderValue, Response, StatusCode};
use quoin_api::quoinpb::MemberState;
use quoin_health::{HealthEvidence, VoterReport};
use quoin_peer::Dialer;
use quoin_store::Member;
use serde::{Deserialize, Serialize};

use crate::transport::peer_http::{PeerError, PeerPort, VersionBody, broken, identify};

pub(crate) const PATH: &str = "/quoin/member-state";
const LACKS_SPACE: &str = "x-quoin-lacks-space";

/// A member's report about itself.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MemberReport {
    /// The state, without the fields that come from the member list.
    #[serde(flatten, with = "MemberStateFields")]
    pub state: MemberState,
    /// `None` for etcd.
    pub evidence: Option<HealthEvidence>,
    /// Whether it has `CompactHashCheck`. `None` for etcd.
    pub(crate) checks_compactions: Option<bool>,
    /// Whether its data has come from etcd. A member that joins later learns that from its peers.
    #[serde(default)]
    pub(crate) is_from_etcd: bool,
    /// Whether its disk budget is under pressure, which prevents its promotion. The header
    /// `X-Quoin-Lacks-Space` carries this.
    #[serde(skip)]
    pub(crate) lacks_space: bool,
}

/// The reason why a peer has given no report, at the last of its URLs that failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReportFailure {
    pub(crate) url: String,
    pub(crate) error: PeerError,
}

/// The fields that only the member itself knows. Unknown fields are ignored and missing ones are
/// zero, so that members of different versions interoperate.
#[derive(Serialize, Deserialize)]
#[serde(remote = "MemberState", default = "MemberState::default")]
struct MemberStateFields {
    #[serde(skip)]
    member: Option<quoin_api::etcdserverpb::Member>,
    #[serde(skip)]
    is_read_replica: bool,
    #[serde(skip)]
    error: String,
    version: String,
    quoin_version: String,
    leader: u64,
    raft_term: u64,
    last_log_term: u64,
    last_log_index: u64,
    commit_index: u64,
    applied_index: u64,
    revision: i64,
    db_size: i64,
    db_size_in_use: i64,
    db_size_quota: i64,
    has_backup: bool,
    backup_unix_ms: u64,
    #[serde(skip)]
    backup_url: String,
}

impl From<MemberState> for MemberReport {
    fn from(state: MemberState) -> Self {
        Self {
            state,
            evidence: None,
            checks_compactions: None,
            is_from_etcd: false,
            lacks_space: false,
        }
    }
}

impl MemberReport {
    /// Converts this report from voter `id` to the input of the health model. etcd sends no
    /// evidence, which counts as having observed no fault.
    pub(crate) fn of_voter(&self, id: u64) -> VoterReport {
        VoterReport::new(id, &self.state, self.evidence.clone().unwrap_or_default())
    }

    /// Returns whether the member may ask for compaction hashes when it leads.
    pub(crate) fn may_check_compactions(&self) -> bool {
        self.checks_compactions != Some(false)
    }

    /// Encodes the report of member `member_id`.
    pub(crate) fn to_response(&self, cluster_id: u64, member_id: u64) -> Response<String> {
        let body = serde_json::to_string(self).expect("a member state serializes to JSON");
        let mut response = identify(Response::new(body), cluster_id, Some(member_id));
        if self.lacks_space {
            response.headers_mut().insert(LACKS_SPACE, HeaderValue::from_static("true"));
        }
        response
    }
}

/// Asks a peer at all of its URLs concurrently, so that an unresponsive URL does not hide the peer.
pub(crate) async fn fetch(
    dialer: &Dialer,
    cluster_id: u64,
    peer: &Member,
) -> Result<MemberReport, ReportFailure> {
    if peer.peer_urls.is_empty() {
        let error = broken("the member has no peer URL");
        return Err(ReportFailure { url: String::new(), error });
    }

    let requests = peer.peer_urls.iter().map(|url| {
        Box::pin(async move {
            let report = fetch_at(PeerPort::new(dialer, url), cluster_id, peer.id).await;
            report.map_err(|error| ReportFailure { url: url.clone(), error })
        })
    });
    select_ok(requests).await.map(|(report, _)| report)
}

async fn fetch_at(
    port: PeerPort<'_>,
    cluster_id: u64,
    member_id: u64,
) -> Result<MemberReport, PeerError> {
    match port.get(PATH).await {
        Err(PeerError::Status(StatusCode::NOT_FOUND)) => {
            let (versions, _) = try_join(port.versions(), port.cluster(cluster_id)).await?;
            let VersionBody { etcdserver: version, quoin: quoin_version, .. } = versions;
            Ok(MemberState { version, quoin_version, ..MemberState::default() }.into())
        }
        response => {
            let response = response?.expect(cluster_id, Some(member_id))?;
            let lacks_space = response.headers.contains_key(LACKS_SPACE);
            Ok(MemberReport { lacks_space, ..response.json()? })
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;
    use crate::transport::peer_http::tests::serve;

    async fn fetch_from(
        urls: &[&str],
        cluster_id: u64,
        id: u64,
    ) -> Result<MemberReport, PeerError> {
        let peer_urls = urls.iter().map(|url| (*url).to_owned()).collect();
        let member = Member { id, peer_urls, ..Member::default() };
        fetch(&Dialer::default(), cluster_id, &member).await.map_err(|failure| failure.error)
    }

    #[tokio::test]
    async fn only_the_expected_member_is_believed() {
        let state = MemberState { revision: 9, leader: u64::MAX, ..MemberState::default() };
        let checks_compactions = Some(false);
        let report = MemberReport { checks_compactions, lacks_space: true, ..state.into() };
        let url = serve(&report.to_response(1, 2), 3).await;

        assert_eq!(fetch_from(&[&url], 1, 2).await, Ok(report));
        assert_eq!(fetch_from(&[&url], 7, 2).await, Err(PeerError::OtherCluster));
        assert_eq!(fetch_from(&[&url], 1, 7).await, Err(PeerError::OtherMember));
        assert!(fetch_from(&[], 1, 2).await.is_err());
    }

    #[tokio::test]
    async fn an_unresponsive_url_times_out_and_does_not_hide_another() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let silent = format!("http://{}", listener.local_addr().unwrap());
        let report = MemberReport::from(MemberState::default());
        let url = serve(&report.to_response(1, 2), 1).await;

        assert_eq!(fetch_from(&[&silent, &url], 1, 2).await, Ok(report));
        assert_eq!(fetch_from(&[&silent], 1, 2).await, Err(PeerError::TimedOut));
    }

    #[test]
    fn known_obstacles_are_read_and_others_are_ignored() {
        for obstacle in quoin_health::Obstacle::ALL {
            let name = serde_json::to_string(&obstacle).unwrap();
            let json = format!(r#"{{"service":{{"to_serving":{name},"to_voting":"later"}}}}"#);
            let service = serde_json::from_str::<HealthEvidence>(&json).unwrap().service;
            assert_eq!((service.to_serving, service.to_voting), (Some(obstacle), None));
        }
    }

    #[test]
    fn unknown_and_missing_fields_are_tolerated() {
        let report: MemberReport = serde_json::from_str(r#"{"revision":3,"later":1}"#).unwrap();
        assert_eq!(report, MemberState { revision: 3, ..MemberState::default() }.into());
        assert!(report.may_check_compactions(), "an older release expects every hash");
    }
}
