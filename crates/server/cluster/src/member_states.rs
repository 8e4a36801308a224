//! Collects the state of every member over the peer port. Needs no leader and no log entry.
//!
//! `GET /quoin/member-state` returns a member's own state as JSON. A peer without that route, which
//! is etcd or an older quoin, reports only its version.
//!
//! Invariants:
//! - One round of requests runs at a time, and all callers that wait for it share its result.
//! - A response counts only if it carries this cluster's ID, because another cluster may have taken
//!   over the peer's URL.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, select_ok, try_join};
use http::{HeaderValue, Method, Response, StatusCode};
use quoin_api::quoinpb::MemberState;
use quoin_config::version;
use quoin_datadir::budget::Pressure;
use quoin_health::{HealthEvidence, Impairment, VoterReport};
use quoin_peer::{Dialer, wrong_method};
use quoin_runtime::{NodeHandle, store_bytes};
use quoin_store::Member;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until, timeout};

use crate::evidence::EvidenceSources;
use crate::peer_http::{PeerError, PeerPort, VersionBody, identify};

pub(crate) const PATH: &str = "/quoin/member-state";
/// The response has this header while the member's disk budget is under pressure.
const LACKS_SPACE: &str = "x-quoin-lacks-space";

/// The time that a peer has to respond, including the dial and the fallback to `/version`.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);
/// The minimum time between the starts of two rounds, which bounds the load that clients can put on
/// the peer port.
const ROUND_INTERVAL_MIN: Duration = Duration::from_millis(200);

/// Returns the time up to which a continuous backup is complete, in Unix milliseconds.
pub type BackupProgress = Box<dyn Fn() -> u64 + Send + Sync>;

/// Reports this member's state, and asks the peers for theirs.
pub struct MemberStates {
    member: Arc<NodeHandle>,
    sources: EvidenceSources,
    dialer: Dialer,
    quota_bytes: i64,
    backup: Option<BackupProgress>,
    /// Locked for the duration of a round, so that later callers wait for its result.
    last_round: Mutex<Option<StatesRound>>,
}

struct StatesRound {
    started_at: Instant,
    completed_at: Instant,
    states: Vec<(Member, MemberReport)>,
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
}

/// A member's report about itself, which is the body of the peer route.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MemberReport {
    /// The state, without the fields that come from the member list.
    #[serde(flatten, with = "MemberStateFields")]
    pub state: MemberState,
    /// `None` for etcd and older releases.
    pub evidence: Option<HealthEvidence>,
}

impl From<MemberState> for MemberReport {
    fn from(state: MemberState) -> Self {
        Self { state, evidence: None }
    }
}

impl MemberReport {
    /// Converts this report from voter `id` to the input of the health model. etcd sends no
    /// evidence, which counts as having observed no fault.
    pub(crate) fn of_voter(&self, id: u64) -> VoterReport {
        VoterReport::new(id, &self.state, self.evidence.clone().unwrap_or_default())
    }
}

impl fmt::Debug for MemberStates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemberStates").finish_non_exhaustive()
    }
}

impl MemberStates {
    /// Creates the collector. `backup` is `None` if this member has no continuous backup.
    pub fn new(
        sources: EvidenceSources,
        dialer: Dialer,
        quota_bytes: i64,
        backup: Option<BackupProgress>,
    ) -> Self {
        let member = Arc::clone(&sources.member);
        Self { member, sources, dialer, quota_bytes, backup, last_round: Mutex::default() }
    }

    /// Returns this member's report.
    pub fn local(&self) -> MemberReport {
        let member = &self.member;
        let view = self.member.view();
        let (commit_index, applied_index) = member.indexes();
        let (last_log_term, last_log_index) = member.last_entry();
        let db_size = i64::try_from(store_bytes(&view)).unwrap_or(i64::MAX);

        let state = MemberState {
            version: version::ETCD_VERSION.to_owned(),
            quoin_version: version::QUOIN_VERSION.to_owned(),
            leader: member.leader(),
            raft_term: member.term(),
            last_log_term,
            last_log_index,
            commit_index,
            applied_index,
            revision: view.revision(),
            db_size,
            db_size_in_use: db_size,
            db_size_quota: self.quota_bytes,
            has_backup: self.backup.is_some(),
            backup_unix_ms: self.backup.as_ref().map_or(0, |progress| progress()),
            ..MemberState::default()
        };
        MemberReport { state, evidence: Some(self.sources.gather()) }
    }

    /// Returns each member with its state, from a round that completed after this call started.
    ///
    /// A round asks all members. Concurrent callers share one, and rounds are spaced out, which
    /// bounds the load that clients can put on the peer port.
    pub async fn all(&self) -> Vec<(Member, MemberReport)> {
        let called_at = Instant::now();
        let mut last_round = self.last_round.lock().await;
        if let Some(round) = &*last_round {
            let members = round.states.iter().map(|(member, _)| member);
            if round.completed_at >= called_at
                && members.eq(self.member.view().membership().members())
            {
                return round.states.clone();
            }
            sleep_until(round.started_at + ROUND_INTERVAL_MIN).await;
        }

        let started_at = Instant::now();
        let members: Vec<Member> = self.member.view().membership().members().cloned().collect();
        // Sample the local state within the round, so that all indexes are comparable.
        let states = join_all(members.iter().map(|member| self.state_of(member))).await;
        let states: Vec<_> = members.into_iter().zip(states).collect();

        let completed_at = Instant::now();
        *last_round = Some(StatesRound { started_at, completed_at, states: states.clone() });
        states
    }

    /// Returns the report of `member`. If the request fails, the report has only `error` set.
    async fn state_of(&self, member: &Member) -> MemberReport {
        if member.id == self.member.id {
            return self.local();
        }
        let state = fetch(&self.dialer, self.member.cluster_id, member).await;
        state.unwrap_or_else(|error| MemberState { error, ..MemberState::default() }.into())
    }

    /// Handles a peer's request for this member's state.
    pub(crate) fn reply(&self, method: &Method) -> Response<String> {
        if method != Method::GET {
            return wrong_method(Method::GET);
        }

        let mut response = respond(self.member.cluster_id, self.member.id, self.local());
        // The leader does not promote a learner that is short of disk space.
        if self.member.space.pressure() != Pressure::Ample {
            response.headers_mut().insert(LACKS_SPACE, HeaderValue::from_static("true"));
        }
        response
    }
}

/// A reason why a learner that has caught up could stop all writes as a voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PromotionObstacle {
    /// It is short of disk space, or nearly so.
    LacksSpace,
    /// It would not acknowledge the next entry.
    Impaired(Impairment),
}

/// Asks `learner` for a reason not to promote it. Returns `None` if it is fit to vote, or if it
/// responds without a usable report.
pub(crate) async fn promotion_obstacle(
    dialer: &Dialer,
    learner: &Member,
) -> Option<PromotionObstacle> {
    let asks = learner.peer_urls.iter().map(|url| PeerPort::new(dialer, url).get(PATH));
    let mut responses = join_all(asks).await;
    responses.retain(|it| matches!(it, Ok(_) | Err(PeerError::Status(StatusCode::NOT_FOUND))));
    if responses.is_empty() {
        return Some(PromotionObstacle::Impaired(Impairment::Down));
    }

    // etcd responds without a report.
    let response = responses.into_iter().flatten().next()?;
    if response.headers.contains_key(LACKS_SPACE) {
        return Some(PromotionObstacle::LacksSpace);
    }

    let report: MemberReport = serde_json::from_slice(&response.body).ok()?;
    report.evidence?.impairment().map(PromotionObstacle::Impaired)
}

/// Encodes `report`, with the IDs that let the peer check that it reached the intended member.
fn respond(cluster_id: u64, member_id: u64, report: MemberReport) -> Response<String> {
    let body = serde_json::to_string(&report);
    let response = Response::new(body.expect("a member state serializes to JSON"));
    identify(response, cluster_id, Some(member_id))
}

/// Asks a peer at all of its URLs concurrently, so that an unresponsive URL does not hide the peer.
pub(crate) async fn fetch(
    dialer: &Dialer,
    cluster_id: u64,
    peer: &Member,
) -> Result<MemberReport, String> {
    if peer.peer_urls.is_empty() {
        return Err("the member has no peer URL".to_owned());
    }

    let requests = peer.peer_urls.iter().map(|url| {
        Box::pin(async move {
            let port = PeerPort::new(dialer, url);
            let state = timeout(PEER_TIMEOUT, fetch_at(port, cluster_id, peer.id)).await;
            let state = state.map_err(|_| format!("{url}: no response in {PEER_TIMEOUT:?}"))?;
            state.map_err(|reason| format!("{url}: {reason}"))
        })
    });
    select_ok(requests).await.map(|(state, _)| state)
}

/// Fetches a member's report from one URL. etcd lacks the route, and reports only its version.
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
        response => response?.expect(cluster_id, Some(member_id))?.json(),
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;
    use crate::peer_http::tests::serve;

    async fn fetch_from(urls: &[&str], cluster_id: u64, id: u64) -> Result<MemberState, String> {
        let peer_urls = urls.iter().map(|url| (*url).to_owned()).collect();
        let member = Member { id, peer_urls, ..Member::default() };
        Ok(fetch(&Dialer::default(), cluster_id, &member).await?.state)
    }

    #[tokio::test]
    async fn only_the_expected_member_is_believed() {
        let state = MemberState { revision: 9, leader: u64::MAX, ..MemberState::default() };
        let url = serve(&respond(1, 2, state.clone().into()), 3).await;
        assert_eq!(fetch_from(&[&url], 1, 2).await, Ok(state));
        assert!(fetch_from(&[&url], 7, 2).await.unwrap_err().contains("another cluster"));
        assert!(fetch_from(&[&url], 1, 7).await.unwrap_err().contains("another member"));
        assert!(fetch_from(&[], 1, 2).await.is_err());
    }

    #[tokio::test]
    async fn an_unresponsive_url_times_out_and_does_not_hide_another() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let silent = format!("http://{}", listener.local_addr().unwrap());
        let url = serve(&respond(1, 2, MemberState::default().into()), 1).await;
        assert_eq!(fetch_from(&[&silent, &url], 1, 2).await, Ok(MemberState::default()));
        assert_eq!(fetch_from(&[&silent], 1, 2).await, Err(format!("{silent}: no response in 1s")));
    }

    #[test]
    fn unknown_and_missing_fields_are_tolerated() {
        let report: MemberReport = serde_json::from_str(r#"{"revision":3,"later":1}"#).unwrap();
        assert_eq!(report, MemberState { revision: 3, ..MemberState::default() }.into());
    }
}
