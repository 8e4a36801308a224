//! Applies the health model on a member: for its metrics, its readiness and membership changes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quoin_api::error::Error;
use quoin_health::{Assessment, HealthEvidence, Impairment, Obstacle, VoterReport, assess};
use quoin_node::DiskPace;
use quoin_store::Member;
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::health::evidence::EvidenceSources;
use crate::health::member_report::MemberReport;
use crate::health::peer_view::PeerView;
use crate::witness::{WitnessState, WitnessStatus};

/// How long a probe waits for the leader. Kubernetes allows a probe 1 s by default.
const LEADER_WAIT: Duration = Duration::from_millis(500);

/// The reports of other voters, by ID.
type PeerReports = BTreeMap<u64, VoterReport>;

/// Assesses the cluster from this member's point of view.
#[derive(Debug)]
pub struct HealthMonitor {
    /// The sources of this member's own evidence.
    pub sources: EvidenceSources,
    /// The view of the other members.
    pub peers: Arc<PeerView>,
    /// Lets one probe at a time ask the leader, because probes need no login.
    leader_turn: Mutex<()>,
}

/// Assesses a cluster from the result of [`MemberStates::all`](crate::MemberStates::all).
#[must_use]
pub fn assess_reports(reports: &[(Member, MemberReport)]) -> Assessment {
    let voters = reports.iter().filter(|(member, _)| !member.is_learner);
    assess(&voters.map(|(member, report)| report.of_voter(member.id)).collect::<Vec<_>>())
}

impl HealthMonitor {
    pub(crate) fn new(sources: EvidenceSources, peers: Arc<PeerView>) -> Self {
        Self { sources, peers, leader_turn: Mutex::default() }
    }

    /// Returns this member's current observations of its disk, its peers and the witness.
    pub fn evidence(&self) -> HealthEvidence {
        self.sources.gather()
    }

    /// Assesses the cluster from the last poll, without contacting a peer.
    pub fn recent(&self) -> Assessment {
        let mut reports = PeerReports::new();
        for (id, report) in &self.peers.rounds().borrow().reports {
            let Ok(report) = report else { continue };
            // The leader's own evidence shows more recently who follows it.
            reports.insert(*id, VoterReport { leader: None, ..report.of_voter(*id) });
        }
        self.assess_with(reports, self.evidence())
    }

    /// Returns each member that refuses clients, with the reason. That of a peer is from the last
    /// poll.
    pub fn withdrawals(&self) -> BTreeMap<u64, Obstacle> {
        let own = &self.sources.member;
        let mut services = vec![(own.id, own.service())];
        for (id, report) in &self.peers.rounds().borrow().reports {
            let evidence = report.as_ref().ok().and_then(|report| report.evidence.as_ref());
            services.extend(evidence.map(|evidence| (*id, evidence.service)));
        }
        services.into_iter().filter_map(|(id, it)| Some((id, it.to_serving?))).collect()
    }

    /// Asks the other voters, and assesses the cluster.
    pub(crate) async fn current(&self) -> Assessment {
        let reports = self.ask(|_| true).await;
        self.assess_with(reports, self.evidence())
    }

    /// Runs the `failover` check of `/readyz`. Fails if this voter's own condition would keep it
    /// from taking over when another voter fails.
    ///
    /// With a witness, it asks the leader whether this voter lags or is excluded, which means that
    /// the cluster commits without it and the witness would not vote for it.
    pub async fn readiness(&self) -> Result<(), Impairment> {
        let EvidenceSources { member, witness, .. } = &self.sources;
        if self.voters().len() < 2 || member.is_learner() {
            return Ok(());
        }

        // An exclusion cannot be lifted while the witness is down, and then changes nothing.
        let state = witness.status().map(|status| status.state);
        let has_witness = matches!(state, Some(WitnessState::Pending | WitnessState::Ready));
        let reports = if has_witness { self.ask_leader().await } else { PeerReports::new() };

        // All disks may be slow at once, and a member must stay ready while it completes writes.
        let evidence = self.sources.gather_with(member.disk_pace() == DiskPace::Hung);
        let Some(impairment) = self.assess_with(reports, evidence).impairment(member.id) else {
            return Ok(());
        };
        match impairment {
            Impairment::DiskStalled
            | Impairment::Rebuilding
            | Impairment::Conceded
            | Impairment::Diverged
            | Impairment::Lagging => Err(impairment),
            Impairment::Excluded if has_witness => Err(impairment),
            // A linearizable read reports a missing leader.
            Impairment::Excluded
            | Impairment::Down
            | Impairment::CutOff
            | Impairment::Partitioned => Ok(()),
        }
    }

    /// Waits until this member's own log has all that it has applied.
    ///
    /// etcd's reads and writes wait for its disk, so scripts take `/health` and the list of alarms
    /// for proof that they may stop the next member.
    ///
    /// # Errors
    /// Fails after the request timeout.
    pub async fn confirm_disk(&self) -> Result<(), Error> {
        let EvidenceSources { member, request_timeout, .. } = &self.sources;
        timeout(*request_timeout, member.log_barrier.passed()).await.map_err(|_| Error::Timeout)
    }

    /// Returns the witness's status with the exclusions that the leader knows. A follower reads
    /// them from the witness only periodically.
    pub async fn witness_status(&self) -> Option<WitnessStatus> {
        let mut status = self.sources.witness.status()?;
        if let Some((_, leader)) = self.ask_leader().await.pop_first() {
            status.excluded = leader.evidence.excluded;
        }
        Some(status)
    }

    /// Returns the report of the leader, if that is another voter and responds in time.
    async fn ask_leader(&self) -> PeerReports {
        let asked = async {
            let _turn = self.leader_turn.lock().await;
            self.ask(|id| id == self.sources.member.leader()).await
        };
        timeout(LEADER_WAIT, asked).await.unwrap_or_default()
    }

    /// Returns the reports of the connected voters for which `is_wanted` holds, if they respond.
    async fn ask(&self, is_wanted: impl Fn(u64) -> bool) -> PeerReports {
        let own = &self.sources.member;
        let mut voters = self.voters();
        voters.retain(|it| it.id != own.id && is_wanted(it.id) && self.sources.is_connected(it.id));

        let requests = voters.into_iter().map(|voter| async move {
            let report = self.peers.ask(&voter).await.ok()?;
            Some((voter.id, report.of_voter(voter.id)))
        });
        join_all(requests).await.into_iter().flatten().collect()
    }

    /// Assesses the cluster from the other voters' `reports` and this member's `evidence`. A
    /// voter counts as up if it is connected now, with or without a report.
    fn assess_with(&self, mut reports: PeerReports, evidence: HealthEvidence) -> Assessment {
        let own = &self.sources.member;
        let leader = Some(own.leader());
        reports.insert(
            own.id,
            VoterReport { id: own.id, is_up: true, leader, term: own.term(), evidence },
        );

        let report = |Member { id, .. }: Member| {
            let is_up = self.sources.is_connected(id);
            VoterReport { id, is_up, ..reports.remove(&id).unwrap_or_default() }
        };
        assess(&self.voters().into_iter().map(report).collect::<Vec<_>>())
    }

    fn voters(&self) -> Vec<Member> {
        let view = self.sources.member.view();
        view.membership().members().filter(|it| !it.is_learner).cloned().collect()
    }
}
