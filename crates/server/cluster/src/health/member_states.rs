//! Reports this member's state to its peers, and every member's state to clients. Needs no leader
//! and no log entry.
//!
//! Invariant: one round of requests runs at a time, and all clients that wait for it share its
//! result.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use http::{Method, Response};
use quoin_api::quoinpb::MemberState;
use quoin_config::version;
use quoin_datadir::budget::Pressure;
use quoin_peer::wrong_method;
use quoin_runtime::{NodeHandle, store_bytes};
use quoin_store::Member;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::health::evidence::EvidenceSources;
use crate::health::member_report::{MemberReport, ReportFailure};
use crate::health::peer_view::{PEER_TIMEOUT, PeerView};
use crate::transport::peer_http::PeerError;

/// The minimum time between the starts of two rounds, which bounds the load that clients can put on
/// the peer port.
const ROUND_INTERVAL_MIN: Duration = Duration::from_millis(200);

/// Returns the time up to which a continuous backup is complete, in Unix milliseconds.
pub type BackupProgress = Box<dyn Fn() -> u64 + Send + Sync>;

/// Reports this member's state, and asks the peers for theirs.
pub struct MemberStates {
    member: Arc<NodeHandle>,
    sources: EvidenceSources,
    peers: Arc<PeerView>,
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

impl fmt::Debug for MemberStates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemberStates").finish_non_exhaustive()
    }
}

impl MemberStates {
    /// Creates the collector. `backup` is `None` if this member has no continuous backup.
    pub fn new(
        sources: EvidenceSources,
        peers: Arc<PeerView>,
        quota_bytes: i64,
        backup: Option<BackupProgress>,
    ) -> Self {
        let member = Arc::clone(&sources.member);
        Self { member, sources, peers, quota_bytes, backup, last_round: Mutex::default() }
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
        let lacks_space = member.space.pressure() != Pressure::Ample;
        let checks_compactions = Some(member.hashes.has_check());
        let evidence = Some(self.sources.gather());
        let is_from_etcd = member.is_from_etcd();
        MemberReport { state, evidence, checks_compactions, is_from_etcd, lacks_space }
    }

    /// Returns each member with its state, from a round that completed after this call started.
    ///
    /// A round asks all members. Concurrent callers share one, and rounds are spaced out, which
    /// bounds the load that clients can put on the peer port.
    pub fn all(&self) -> BoxFuture<'_, Vec<(Member, MemberReport)>> {
        Box::pin(async move {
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
        })
    }

    /// Returns the report of `member`. If the request fails, the report has only `error` set.
    async fn state_of(&self, member: &Member) -> MemberReport {
        if member.id == self.member.id {
            return self.local();
        }

        let error = match self.peers.ask(member).await {
            Ok(report) => return report,
            Err(ReportFailure { url, error: PeerError::TimedOut }) => {
                format!("{url}: no response in {PEER_TIMEOUT:?}")
            }
            Err(ReportFailure { url, error }) => format!("{url}: {error}"),
        };
        MemberState { error, ..MemberState::default() }.into()
    }

    /// Handles a peer's request for this member's state.
    pub(crate) fn reply(&self, method: &Method) -> Response<String> {
        if method != Method::GET {
            return wrong_method(Method::GET);
        }
        self.local().to_response(self.member.cluster_id, self.member.id)
    }
}
