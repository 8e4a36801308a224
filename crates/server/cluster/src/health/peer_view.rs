//! This member's view of the others, which each round of the [survey](crate::survey) updates.
//!
//! The cluster version, downgrades, the v2 API, the health model and membership changes read it.
//! A decision that needs the present state asks through it, which also updates it. Each round also
//! records whether a peer may need this member's compaction hashes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use quoin_health::VoterReport;
use quoin_peer::Dialer;
use quoin_runtime::NodeHandle;
use quoin_store::Member;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use crate::health::member_report::{self, MemberReport, ReportFailure};
use crate::transport::peer_http::PeerError;
use crate::version::peer_versions::{
    PeerVersion, V2Rejection, VersionsByPeer, may_run_etcd_3_4, v2_rejection,
};

/// Maximum time that a v2 request waits for a peer's version.
const VERSION_WAIT_MAX: Duration = Duration::from_secs(2);
/// The time that a peer has to respond while a client waits.
pub(crate) const PEER_TIMEOUT: Duration = Duration::from_secs(1);

/// The latest knowledge about the other members.
#[derive(Debug)]
pub struct PeerView {
    /// The local member.
    pub member: Arc<NodeHandle>,
    dialer: Dialer,
    round: watch::Sender<PeerRound>,
    /// The round in progress, until every peer has responded.
    next_round: Mutex<Option<PeerRound>>,
    /// The peers that may run `CompactHashCheck`.
    checkers: Mutex<BTreeSet<u64>>,
    /// The last reported version of each peer, which stays while the peer is unreachable.
    versions: Mutex<BTreeMap<u64, PeerVersion>>,
    hurry: Notify,
}

/// The result of asking every peer once.
#[derive(Clone, Debug, Default)]
pub(crate) struct PeerRound {
    /// Whether this member was the leader when it asked.
    pub(crate) as_leader: bool,
    pub(crate) reports: BTreeMap<u64, Result<MemberReport, ReportFailure>>,
}

impl PeerRound {
    pub(crate) fn versions(&self) -> VersionsByPeer {
        let version = |report: &Result<_, _>| PeerVersion::of(report.as_ref().ok()?);
        self.reports.iter().map(|(id, report)| (*id, version(report))).collect()
    }

    /// Returns the peers that may run `CompactHashCheck`. A peer that did not respond counts if it
    /// is in `previous`, the result of the last round.
    fn compaction_checkers(&self, previous: &BTreeSet<u64>) -> BTreeSet<u64> {
        let checkers = self.reports.iter().filter(|(id, report)| match report {
            Ok(report) => report.may_check_compactions(),
            Err(_) => previous.contains(id),
        });
        checkers.map(|(id, _)| *id).collect()
    }
}

impl PeerView {
    /// Creates a view that knows no peer yet.
    pub fn new(member: Arc<NodeHandle>, dialer: Dialer) -> Self {
        Self {
            member,
            dialer,
            round: watch::Sender::default(),
            next_round: Mutex::default(),
            checkers: Mutex::default(),
            versions: Mutex::default(),
            hurry: Notify::new(),
        }
    }

    /// Starts to collect the reports of a round.
    pub(crate) fn begin_round(&self) {
        let round = PeerRound { as_leader: self.member.is_leader(), reports: BTreeMap::new() };
        *self.next_round.lock() = Some(round);
    }

    /// Asks `peer` for the round in progress.
    pub(crate) async fn poll(&self, peer: &Member) -> Option<VoterReport> {
        let report = self.fetch(peer).await;
        let health = report.as_ref().ok().map(|report| report.of_voter(peer.id));
        if let Some(round) = &mut *self.next_round.lock() {
            round.reports.insert(peer.id, report);
        }
        health
    }

    /// Publishes the round in progress if every peer has responded.
    pub(crate) fn publish_if_complete(&self) {
        let peers: BTreeSet<u64> = self.last_versions().into_keys().collect();
        let is_complete = |it: &mut PeerRound| peers.iter().all(|id| it.reports.contains_key(id));
        let Some(mut round) = self.next_round.lock().take_if(is_complete) else { return };
        round.reports.retain(|id, _| peers.contains(id));
        self.versions.lock().retain(|id, _| peers.contains(id));

        let mut checkers = self.checkers.lock();
        *checkers = round.compaction_checkers(&checkers);
        self.member.hashes.set_peer_may_check(!checkers.is_empty());
        self.round.send_replace(round);
    }

    /// Returns whether the cluster version is undecided, or a peer has never responded.
    pub(crate) fn lacks_versions(&self) -> bool {
        let is_decided = self.member.peek().membership().version().is_some();
        !is_decided || self.last_versions().values().any(Option::is_none)
    }

    /// Waits until a v2 request needs the next round.
    pub(crate) async fn hurried(&self) {
        self.hurry.notified().await;
    }

    /// Returns a receiver that holds the latest round, and signals the next ones.
    pub(crate) fn rounds(&self) -> watch::Receiver<PeerRound> {
        self.round.subscribe()
    }

    /// Asks `peer` now, and waits for at most [`PEER_TIMEOUT`].
    pub(crate) async fn ask(&self, peer: &Member) -> Result<MemberReport, ReportFailure> {
        let silent = || ReportFailure { url: peer.peer_urls.join(","), error: PeerError::TimedOut };
        timeout(PEER_TIMEOUT, self.fetch(peer)).await.map_err(|_| silent())?
    }

    /// Asks all peers now.
    pub(crate) async fn ask_all(&self) -> PeerRound {
        let as_leader = self.member.is_leader();
        let mut peers: Vec<Member> = self.member.peek().membership().members().cloned().collect();
        peers.retain(|peer| peer.id != self.member.id);

        let reports = join_all(peers.iter().map(|peer| self.fetch(peer))).await;
        PeerRound { as_leader, reports: peers.iter().map(|peer| peer.id).zip(reports).collect() }
    }

    /// Polls the peers, and returns whether one may be etcd 3.4.
    pub async fn may_run_etcd_3_4(&self) -> bool {
        // A silent peer's last version proves nothing, because its binary may be being swapped.
        let others = self.ask_all().await.versions();

        // An initial member has a name before it starts, but no client URLs.
        let view = self.member.peek();
        let has_started =
            |id| view.membership().member(id).is_some_and(|it| !it.client_urls.is_empty());
        may_run_etcd_3_4(&others, has_started)
    }

    /// Returns the reason to reject client v2 requests, if a member may crash when it applies one.
    pub fn v2_rejection(&self) -> Option<V2Rejection> {
        let view = self.member.peek();
        v2_rejection(view.membership().version(), view.v2().is_used(), &self.last_versions())
    }

    /// Like [`Self::v2_rejection`], but waits briefly for peers of unknown version. Members that
    /// start together can serve before they know each other's versions.
    pub async fn v2_rejection_after_poll(&self) -> Option<V2Rejection> {
        // Fast path: nothing blocks the request, so skip the timer.
        self.v2_rejection()?;

        let mut rounds = self.rounds();
        let known = async {
            while self.v2_rejection().is_some_and(|it| it.is_version_unknown) {
                self.hurry.notify_one();
                rounds.changed().await.expect("this view owns the sender");
            }
        };
        timeout(VERSION_WAIT_MAX, known).await.ok();
        self.v2_rejection()
    }

    async fn fetch(&self, peer: &Member) -> Result<MemberReport, ReportFailure> {
        let report = member_report::fetch(&self.dialer, self.member.cluster_id, peer).await?;
        self.versions.lock().extend(PeerVersion::of(&report).map(|version| (peer.id, version)));

        // Only a newcomer follows its peers, so that no member stops serving v2 to its clients.
        let is_from_etcd = report.is_from_etcd || report.state.quoin_version.is_empty();
        if is_from_etcd && self.member.is_newcomer.load(Ordering::Relaxed) {
            self.member.set_from_etcd();
        }
        Ok(report)
    }

    /// Returns the last reported version of each current peer.
    fn last_versions(&self) -> VersionsByPeer {
        let view = self.member.peek();
        let known = self.versions.lock();
        let others = view.membership().members().filter(|other| other.id != self.member.id);
        others.map(|other| (other.id, known.get(&other.id).copied())).collect()
    }
}

#[cfg(test)]
mod tests {
    use quoin_api::quoinpb::MemberState;

    use super::*;

    #[test]
    fn peer_counts_as_a_checker_until_it_denies_that_or_leaves() {
        let report = |checks_compactions| {
            Ok(MemberReport { checks_compactions, ..MemberState::default().into() })
        };
        let silent = Err(ReportFailure { url: String::new(), error: PeerError::TimedOut });

        let mut checkers = BTreeSet::new();
        for (step, response, expected) in [
            ("never seen", Some(silent.clone()), false),
            ("etcd", Some(report(None)), true),
            ("stopped", Some(silent.clone()), true),
            ("quoin", Some(report(Some(false))), false),
            ("stopped again", Some(silent), false),
            ("quoin with the gate", Some(report(Some(true))), true),
            ("removed", None, false),
        ] {
            let reports = response.into_iter().map(|response| (2, response)).collect();
            checkers = PeerRound { as_leader: false, reports }.compaction_checkers(&checkers);
            assert_eq!(checkers.contains(&2), expected, "{step}");
        }
    }
}
