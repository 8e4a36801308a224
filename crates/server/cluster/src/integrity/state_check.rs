//! Holds the findings of the comparison between this member and the other nodes of its cluster ID.
//!
//! The [survey](crate::survey) fetches each node's `report`, and `quoin_node::life` judges them.
//! `choice` passes on the operator's choice between histories, and `log_lines` logs the findings.

mod choice;
mod log_lines;
pub(crate) mod report;

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quoin_api::error::Error;
use quoin_api::history::HistoryId;
use quoin_api::quoinpb::{HistoriesResponse, NodeHistory};
use quoin_config::{Config, url_strings};
use quoin_datadir::DataDir;
use quoin_datadir::budget::{Budget, Writer};
use quoin_node::agreement::{StateReport, StateVerdict};
use quoin_node::life::StateComparison;
use quoin_runtime::{Changes, NodeHandle, Obstacle};
use quoin_store::{ContentHash, View};
use quoin_vfs::FileSystem;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::health::peer_view::PEER_TIMEOUT;

/// How long a v2 request waits for a comparison. That outlasts one with a silent peer.
const V2_WAIT_MAX: Duration = Duration::from_secs(5);
/// How long, and how often, a starting member compares again while the states differ undecided.
const UNDECIDED_WAIT_MAX: Duration = Duration::from_secs(3);
const UNDECIDED_PAUSE: Duration = Duration::from_millis(100);

/// Reports this member's state, and holds the findings about the other nodes.
pub struct StateMonitor {
    member: Arc<NodeHandle>,
    config: Arc<Config>,
    fs: Arc<dyn FileSystem>,
    dir: DataDir,
    /// See [`StateReport::process`].
    process: u64,
    findings: Mutex<StateFindings>,
    /// Held by the one v2 request that waits for a comparison on behalf of all.
    v2_check: tokio::sync::Mutex<()>,
    /// Counts the requests for a comparison.
    pub(crate) requests: Changes,
    /// The number of requests that a comparison has served.
    served: watch::Sender<u64>,
    /// Whether the member is hashing its keys and values.
    is_hashing: watch::Sender<bool>,
}

#[derive(Default)]
struct StateFindings {
    /// The verdict of the last comparison.
    verdict: Option<StateVerdict>,
    conflicts: Vec<StateReport>,
    /// The histories that the operator has discarded in favor of this one.
    discards: Vec<HistoryId>,
    has_diverged: bool,
    has_stale_v2: bool,
    /// The number of installed snapshots when the v2 store was last compared.
    v2_compared_at: Option<u64>,
    /// The last hash of the keys and values, with the number of installed snapshots before it.
    content: Option<(u64, Result<ContentHash, Error>)>,
}

impl StateMonitor {
    /// Creates the monitor of a member whose files `budget` covers.
    pub fn new(member: Arc<NodeHandle>, config: Arc<Config>, budget: &Arc<Budget>) -> Self {
        Self {
            process: RandomState::new().hash_one(member.id),
            member,
            config,
            fs: budget.fs(Writer::Store),
            dir: budget.dir().clone(),
            findings: Mutex::default(),
            v2_check: tokio::sync::Mutex::default(),
            requests: Changes::default(),
            served: watch::Sender::default(),
            is_hashing: watch::Sender::default(),
        }
    }

    /// Returns this member's history (the founding, restore or forced start that its data stems
    /// from), and the nodes that the last round found with another history or a duplicate ID.
    pub fn histories(&self) -> HistoriesResponse {
        let local = summary(&self.state(&self.member.view()));
        let findings = self.findings.lock();
        HistoriesResponse {
            header: Some(self.member.header(local.revision)),
            local: Some(local),
            conflicts: findings.conflicts.iter().map(summary).collect(),
            has_stale_v2: findings.has_stale_v2,
        }
    }

    /// Compares this member with those of its peers that respond promptly.
    pub async fn compare(&self) {
        if self.member.peek().membership().members().count() > 1 {
            self.compare_within(PEER_TIMEOUT).await;
        }

        if *self.is_hashing.borrow() {
            let mut is_hashing = self.is_hashing.subscribe();
            timeout(PEER_TIMEOUT, is_hashing.wait_for(|is_hashing| !is_hashing)).await.ok();
            self.compare_within(PEER_TIMEOUT).await;
        }

        // The voter that decides a difference may still be hashing, or applying the last entry.
        let until_decided = async {
            while self.findings.lock().verdict == Some(StateVerdict::Undecided) {
                tokio::time::sleep(UNDECIDED_PAUSE).await;
                self.compare_within(PEER_TIMEOUT).await;
            }
        };
        timeout(UNDECIDED_WAIT_MAX, until_decided).await.ok();
    }

    /// Starts to hash the keys and values at `revision`, unless that runs or has failed.
    pub(crate) fn hash_content(self: &Arc<Self>, view: &Arc<View>, revision: i64) {
        let snapshots = self.member.state_points.snapshots();
        let has_failed =
            matches!(self.findings.lock().content, Some((at, Err(_))) if at == snapshots);
        if has_failed || self.is_hashing.send_replace(true) {
            return;
        }

        let (monitor, view) = (Arc::clone(self), Arc::clone(view));
        tokio::task::spawn_blocking(move || {
            let content = view.content_hash(revision);
            monitor.findings.lock().content = Some((snapshots, content));
            monitor.is_hashing.send_replace(false);
            monitor.requests.record();
        });
    }

    /// Returns whether this member differs from a majority. Its service shows that a turn later.
    pub fn has_diverged(&self) -> bool {
        self.findings.lock().has_diverged
    }

    /// Returns whether this member must reject v2 requests, because its state has passed through an
    /// etcd that dropped v2 keys which a peer still has.
    ///
    /// Only a state of unknown history is affected. The first call after a start or an installed
    /// snapshot waits for a comparison with the peers.
    pub async fn has_stale_v2(&self) -> bool {
        if self.member.peek().history_id() != HistoryId::UNKNOWN {
            return false;
        }

        let _turn = self.v2_check.lock().await;
        let is_compared =
            self.findings.lock().v2_compared_at == Some(self.member.state_points.snapshots());
        // Catch up first, so that the members have a hash at the same index.
        if !is_compared && self.member.leader() != 0 && self.member.linearize().await.is_ok() {
            let snapshots = self.member.state_points.snapshots();
            self.compare_within(V2_WAIT_MAX).await;
            self.findings.lock().v2_compared_at = Some(snapshots);
        }

        self.findings.lock().has_stale_v2
    }

    /// Prepares for a round that follows this many `requests`. Returns whether one of them waits.
    pub(crate) fn begin_round(&self, requests: u64) -> bool {
        self.pass_on_choice();
        requests > *self.served.borrow()
    }

    /// Records the comparison of a round that has followed this many `requests`.
    pub(crate) fn record(&self, comparison: &StateComparison, has_diverged: bool, requests: u64) {
        let local = self.state(&self.member.view());
        let mut findings = self.findings.lock();
        for (relation, other) in &comparison.conflicts {
            if !findings.conflicts.iter().any(|known| known.process == other.process) {
                log_lines::conflict(*relation, &local, other);
            }
        }

        let verdict = Some(comparison.agreement.verdict.clone());
        if comparison.is_enforced && findings.verdict != verdict {
            log_lines::verdict(&self.member, &comparison.agreement);
        }

        findings.verdict = verdict;
        findings.conflicts = comparison.conflicts.iter().map(|(_, it)| it.clone()).collect();
        findings.has_diverged = has_diverged;
        findings.has_stale_v2 = comparison.has_stale_v2.unwrap_or(findings.has_stale_v2);
        self.served.send_replace(requests);
    }

    /// Returns the report with which this member, whose state is `view`, is compared.
    pub(crate) fn state(&self, view: &View) -> StateReport {
        let member = &self.member;
        let advertised = url_strings(&self.config.initial_advertise_peer_urls);
        let snapshots = member.state_points.snapshots();
        let content = self.findings.lock().content.filter(|(at, _)| *at == snapshots);
        StateReport {
            member: member.id,
            process: self.process,
            name: self.config.name.clone(),
            peer_url: advertised.into_iter().next().unwrap_or_default(),
            history: view.history_id(),
            revision: view.revision(),
            keys: view.keys() as u64,
            members: view.membership().members().map(|member| member.id).collect(),
            leads_alone: member.is_leader() && view.conf().voters == [member.id],
            withdrawal: member.service().to_serving,
            is_received: snapshots > 0,
            content: content.and_then(|(_, content)| content.ok()),
            points: member.state_points.recent(view.state_point()),
            discards: self.findings.lock().discards.clone(),
            supersedes_asker: false,
        }
    }

    /// Starts a round with a comparison, and waits for at most `limit` until it has one.
    async fn compare_within(&self, limit: Duration) {
        self.requests.record();
        let request = self.requests.count();
        let mut served = self.served.subscribe();
        timeout(limit, served.wait_for(|served| *served >= request)).await.ok();
    }
}

/// Returns the description of a node that operators see in the API and the metrics.
fn summary(state: &StateReport) -> NodeHistory {
    NodeHistory {
        history: state.history.to_string(),
        member_id: state.member,
        process: state.process,
        name: state.name.clone(),
        peer_url: state.peer_url.clone(),
        revision: state.revision,
        keys: state.keys,
        withdrawal: Obstacle::name_of(state.withdrawal),
    }
}

impl std::fmt::Debug for StateMonitor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StateMonitor").finish_non_exhaustive()
    }
}
