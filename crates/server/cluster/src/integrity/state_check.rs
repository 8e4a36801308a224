//! Continuously checks that the nodes with this cluster's ID hold one history and one state.
//!
//! Every few seconds, a member fetches a report (`report`) from its peers, from its own listed
//! address, and from every other node that it has heard of. `quoin_node::agreement` judges the
//! reports. `conflicts` acts on nodes of another history, and `remedies` on peers that differ.

mod conflicts;
mod remedies;
mod report;

use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use quoin_api::history::HistoryId;
use quoin_api::quoinpb::HistoriesResponse;
use quoin_config::{Config, url_strings};
use quoin_datadir::DataDir;
use quoin_datadir::budget::{Budget, Writer};
use quoin_node::agreement::{Agreement, StateReport, StateVerdict};
use quoin_peer::Dialer;
use quoin_runtime::NodeHandle;
use quoin_vfs::FileSystem;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

pub(crate) use self::report::{HASHES_PATH, NodeReport, own_side};

/// The time between rounds if `--state-check-interval` is 0. Histories are still compared.
const DEFAULT_PERIOD: Duration = Duration::from_secs(5);
/// The time between rounds while there is a conflict.
const CONFLICT_PERIOD: Duration = Duration::from_secs(1);
/// How long an agreement lasts if no entry is applied.
const IDLE_PERIOD: Duration = Duration::from_secs(60);
/// The maximum number of rejected senders to ask in one round.
const SUSPECTS_MAX: usize = 16;

/// Compares this member with the other nodes, and holds the findings.
pub struct StateMonitor {
    member: Arc<NodeHandle>,
    config: Arc<Config>,
    dialer: Dialer,
    fs: Arc<dyn FileSystem>,
    dir: DataDir,
    /// See [`StateReport::process`].
    process: u64,
    findings: Mutex<StateFindings>,
    /// Held by the one v2 request that compares the states on behalf of all.
    v2_check: tokio::sync::Mutex<()>,
    suspected: Notify,
    /// Notified when the operator has discarded this member's history.
    pub discarded: Notify,
}

#[derive(Default)]
struct StateFindings {
    /// The peer URLs of the senders that the transport has rejected since the last round.
    suspects: BTreeSet<String>,
    conflicts: Vec<NodeReport>,
    /// The histories that the operator has discarded in favor of this one.
    discards: Vec<HistoryId>,
    has_stale_v2: bool,
    /// The number of installed snapshots when the v2 store was last compared.
    v2_compared_at: Option<u64>,
}

/// The reports of one round, and the result of comparing them.
struct StateRound {
    own: StateReport,
    others: Vec<NodeReport>,
    agreement: Agreement,
}

impl StateMonitor {
    /// Creates the monitor of a member whose files `budget` covers.
    pub fn new(
        member: Arc<NodeHandle>,
        config: Arc<Config>,
        dialer: Dialer,
        budget: &Arc<Budget>,
    ) -> Self {
        Self {
            process: RandomState::new().hash_one(member.id),
            member,
            config,
            dialer,
            fs: budget.fs(Writer::Store),
            dir: budget.dir().clone(),
            findings: Mutex::default(),
            v2_check: tokio::sync::Mutex::default(),
            suspected: Notify::new(),
            discarded: Notify::new(),
        }
    }

    /// Returns this member's history (the founding, restore or forced start that its data stems
    /// from), and the nodes that the last round found with another history or a duplicate ID.
    pub fn histories(&self) -> HistoriesResponse {
        let local = self.report().summary();
        let findings = self.findings.lock();
        HistoriesResponse {
            header: Some(self.member.header(local.revision)),
            local: Some(local),
            conflicts: findings.conflicts.iter().map(NodeReport::summary).collect(),
            has_stale_v2: findings.has_stale_v2,
        }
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
            self.compare(BTreeSet::new()).await;
            self.findings.lock().v2_compared_at = Some(snapshots);
        }

        self.findings.lock().has_stale_v2
    }

    /// Starts the next round early, and includes the node at `url`, which the transport has
    /// rejected for stating another history.
    pub(crate) fn suspect(&self, url: &str) {
        let suspects = &mut self.findings.lock().suspects;
        if suspects.len() < SUSPECTS_MAX {
            suspects.insert(url.to_owned());
        }
        self.suspected.notify_one();
    }

    /// Periodically compares histories and state hashes with the other nodes, and acts on any
    /// difference. Never returns.
    ///
    /// After a full agreement, rounds are skipped for a while unless an entry is applied. With an
    /// interval of 0, conflicting histories are still reported, but different hashes cause no
    /// alarm, withdrawal or rebuild.
    pub async fn run(self: Arc<Self>) {
        let interval = self.config.state_check_interval.std();
        let period = if interval.is_zero() { DEFAULT_PERIOD } else { interval };
        let mut previous = StateVerdict::Same;
        let mut agreed: Option<(u64, Instant)> = None;
        self.check_listed_address().await;

        loop {
            sleep(period.min(CONFLICT_PERIOD)).await;
            let applied = self.member.peek().applied().index;
            let is_idle =
                agreed.is_some_and(|(index, at)| index == applied && at.elapsed() < IDLE_PERIOD);
            let urls = self.take_suspects();
            if !is_idle || !urls.is_empty() {
                let round = self.compare(urls).await;
                self.handle_conflicts(&round);
                let is_named = self.adopt_history(&round).await;
                if !interval.is_zero() && self.member.is_intact() {
                    self.remedy(&round.agreement, round.agreement.verdict != previous).await;
                }

                let Agreement { index, is_complete, verdict, .. } = round.agreement;
                let is_agreed = is_named && is_complete && verdict == StateVerdict::Same;
                agreed = if is_agreed { Some((index, Instant::now())) } else { None };
                previous = verdict;
            }

            if self.findings.lock().conflicts.is_empty() {
                let rest = period.saturating_sub(CONFLICT_PERIOD);
                timeout(rest, self.suspected.notified()).await.ok();
            }
        }
    }

    /// Returns the peer URLs of the rejected senders and of the nodes in conflict.
    fn take_suspects(&self) -> BTreeSet<String> {
        let mut findings = self.findings.lock();
        let mut urls = std::mem::take(&mut findings.suspects);
        urls.extend(findings.conflicts.iter().take(SUSPECTS_MAX).map(|it| it.fetched_at.clone()));
        urls
    }

    /// Compares this member's state hashes with those of its peers, and fetches the reports of the
    /// nodes at `urls` too. Also asks its own listed URLs, where a copy of it may respond.
    async fn compare(&self, mut urls: BTreeSet<String>) -> StateRound {
        let before = self.report();
        let membership = self.member.view().membership().clone();
        let peers = membership.members().filter(|other| other.id != self.member.id);
        urls.extend(peers.flat_map(|peer| peer.peer_urls.clone()));
        urls.extend(self.listed_urls());
        urls.extend(url_strings(&self.config.autopilot_peers));
        let others = join_all(urls.iter().map(|url| self.fetch_all(url))).await.concat();

        // The peers responded at some time between this member's two samples.
        let mut own = self.report().state();
        own.points.extend(before.state().points.pop());
        let states: Vec<StateReport> = others.iter().map(NodeReport::state).collect();
        let agreement = Agreement::of(&own, &states, &membership);

        let is_stale = matches!(&agreement.verdict,
            StateVerdict::StaleV2 { stale, .. } if stale.contains(&own.member));
        // An incomplete round may lack the peer with the v2 keys, so it clears the finding only if
        // this member knows its history, and thus has lost no keys to etcd.
        if is_stale || agreement.is_complete || own.history != HistoryId::UNKNOWN {
            self.findings.lock().has_stale_v2 = is_stale;
        }
        StateRound { own, others, agreement }
    }
}

impl std::fmt::Debug for StateMonitor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StateMonitor").finish_non_exhaustive()
    }
}
