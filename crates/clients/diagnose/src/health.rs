//! Derives from an observation who is up, who leads, and the state of the quorum and the witness.
//!
//! Each fact about the witness has several sources, because etcd gives no evidence, the
//! console has the metrics of only one member, and a member's metrics may be unreadable.

use quoin_api::quoinpb::WitnessStatusResponse;
use quoin_api::quoinpb::witness_status_response::State;
use quoin_health::{
    Assessment, HealthEvidence, Impairment, Obstacle, VoterReport, assess, quorum_size,
};

use crate::metrics::label;
use crate::{Observed, ObservedHistory, ObservedMember};

/// Whether the cluster can commit writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuorumState {
    /// There is a leader.
    Available {
        /// The number of further voters that may fail.
        tolerance: usize,
    },
    /// Enough voters are up, but too few of them store entries.
    Stalled,
    /// Enough voters are up, but none of them has a leader.
    NoLeader,
    /// Too few voters are up, but one has a leader. The others have just failed, or only this host
    /// cannot reach them.
    Unconfirmed,
    /// Too few voters are up, and none has a leader.
    Lost,
}

impl Observed {
    /// Returns the voters, or nothing if the member list is unknown.
    pub fn voters(&self) -> impl Iterator<Item = &ObservedMember> {
        self.members.iter().filter(|member| member.id != 0 && !member.is_learner)
    }

    /// Returns the number of voters that run.
    pub fn voters_up(&self) -> usize {
        self.voters().filter(|voter| self.is_up(voter)).count()
    }

    /// Returns whether a member runs, even if this client cannot query it.
    pub fn is_up(&self, member: &ObservedMember) -> bool {
        if member.status.is_some() {
            return true;
        }
        if !member.peer_failure.is_empty() || member.wait_reason().is_some() {
            return false;
        }

        // A hung member keeps its peer connections for a while, but it also accepts this client's.
        let is_linked = self.peers_of(member, true).next().is_some()
            && self.peers_of(member, false).count() == 0;
        member.rejected_step.is_some() || (is_linked && !member.takes_connections)
    }

    /// Returns the members that report their connection to `member` as active, or as inactive.
    pub fn peers_of(
        &self,
        member: &ObservedMember,
        is_active: bool,
    ) -> impl Iterator<Item = &ObservedMember> {
        let id = member.id;
        self.members.iter().filter(move |it| it.metrics.is_connected_to(id) == Some(is_active))
    }

    /// Returns the leader of the highest term that has one. It may just have failed.
    pub fn leader(&self) -> Option<u64> {
        // A learner can keep a failed leader for good, so it counts only if no voter reports.
        let reports = self.responding().filter(|(_, status)| status.has_raft_state());
        let (_, best) =
            reports.max_by_key(|(it, status)| (!it.is_learner, status.leader != 0, status.term))?;
        (best.leader != 0).then_some(best.leader)
    }

    /// Returns how many committed entries `member` has not applied, if it reports its position.
    pub fn lag(&self, member: &ObservedMember) -> Option<u64> {
        let status = member.status.as_ref().filter(|status| status.has_raft_state())?;
        let committed = self.responding().map(|(_, status)| status.committed()).max()?;
        Some(committed.saturating_sub(status.applied_index))
    }

    /// Returns why `member` refuses clients, if it reports that. A member that takes this client's
    /// connection has returned since its peers have asked it.
    pub fn withdrawal(&self, member: &ObservedMember) -> Option<Obstacle> {
        if member.takes_connections {
            return member.reported_withdrawal(member.id);
        }

        // A member of another history gives its peers no evidence, but is part of their conflict.
        let is_at_its_address = |node: &&ObservedHistory| member.peer_urls.contains(&node.peer_url);
        let in_conflict = self.conflicts.iter().find(is_at_its_address);
        let relayed = member.evidence.as_ref().and_then(|it| it.service.to_serving);
        let in_metrics = self.members.iter().find_map(|it| it.reported_withdrawal(member.id));
        relayed.or(in_conflict.and_then(|node| node.withdrawal)).or(in_metrics)
    }

    /// Returns the evidence of `member`. A peer of release 1.0.0 reports a withdrawal only in its
    /// metrics.
    fn evidence(&self, member: &ObservedMember) -> Option<HealthEvidence> {
        let mut evidence = member.evidence.clone()?;
        evidence.service.to_serving = evidence.service.to_serving.or(self.withdrawal(member));
        Some(evidence)
    }

    /// Applies the health model.
    pub fn assessment(&self) -> Assessment {
        let excluded = self.witness().into_iter().flat_map(|witness| &witness.excluded);
        let without_evidence = HealthEvidence {
            writes_witness: self.is_witness_ready(),
            excluded: excluded.map(|member| member.id).collect(),
            ..HealthEvidence::default()
        };

        let report = |voter: &ObservedMember| {
            let status = voter.status.as_ref().filter(|status| status.has_raft_state());
            VoterReport {
                id: voter.id,
                is_up: self.is_up(voter),
                leader: status.map(|status| status.leader),
                term: status.map_or(0, |status| status.term),
                evidence: self.evidence(voter).unwrap_or_else(|| without_evidence.clone()),
            }
        };
        assess(&self.voters().map(report).collect::<Vec<_>>())
    }

    /// Returns why the cluster cannot count on a voter, or why a learner cannot follow it.
    pub fn impairment(&self, member: &ObservedMember) -> Option<Impairment> {
        let assessment = self.assessment();
        if member.is_learner {
            assessment.learner_impairment(&self.evidence(member)?)
        } else {
            assessment.impairment(member.id)
        }
    }

    /// Returns whether the cluster can commit writes.
    pub fn quorum(&self) -> QuorumState {
        let has_leader = self.leader().is_some();
        if let Some(tolerance) = self.assessment().tolerance().filter(|_| has_leader) {
            return QuorumState::Available { tolerance };
        }

        let needed =
            quorum_size(self.voters().count(), self.has_grant() || self.is_witness_ready());
        match (self.voters_up() >= needed, has_leader) {
            (true, true) => QuorumState::Stalled,
            (true, false) => QuorumState::NoLeader,
            (false, true) => QuorumState::Unconfirmed,
            (false, false) => QuorumState::Lost,
        }
    }

    /// Returns the witness as the best informed member knows it, if there is one.
    pub fn witness(&self) -> Option<&WitnessStatusResponse> {
        let leader = self.leader();
        let informed = self.members.iter().filter(|it| it.witness.state() != State::None);
        informed.max_by_key(|it| (!it.is_learner, Some(it.id) == leader)).map(|it| &it.witness)
    }

    /// Returns the voters that respond, but have not shown that they can write the witness.
    pub fn without_witness(&self) -> impl Iterator<Item = &ObservedMember> {
        let is_in_use = self.members.iter().any(ObservedMember::needs_witness);
        self.voters().filter(move |voter| match &voter.evidence {
            Some(evidence) => is_in_use && !evidence.writes_witness,
            None => voter.needs_witness() && !voter.reaches_witness(),
        })
    }

    /// Returns whether there is a witness that all responding voters can use.
    pub(crate) fn is_witness_ready(&self) -> bool {
        let mut dependents = self.members.iter().filter(|it| it.needs_witness()).peekable();
        dependents.peek().is_some() && dependents.all(ObservedMember::reaches_witness)
    }

    /// Returns whether any member has seen a grant, including a member outside the granted half.
    pub(crate) fn has_grant(&self) -> bool {
        self.responding().any(|(member, _)| member.excluded_voters() > Some(0))
    }
}

impl ObservedMember {
    /// Returns whether the member has started, and responds to this client or to a peer. A peer's
    /// word does not count if the member leaves this client waiting, as it would any other.
    pub fn serves(&self) -> bool {
        let is_silent =
            self.takes_connections && self.rejected_step.is_none() && !self.failure.is_empty();
        self.status.is_some() && !self.name.is_empty() && !is_silent
    }

    /// Returns what the member waits for, if it has not opened its data yet.
    pub fn wait_reason(&self) -> Option<&str> {
        label(self.metrics.labeled("quoin_startup_waiting").next()?.0, "reason")
    }

    /// Returns why member `id` refuses clients, according to this member's metrics.
    fn reported_withdrawal(&self, id: u64) -> Option<Obstacle> {
        let id = format!("{id:x}");
        let mut series = self.metrics.labeled("quoin_member_withdrawn");
        let (labels, _) = series.find(|(labels, _)| label(labels, "member_id") == Some(&id))?;
        Obstacle::from_name(label(labels, "reason")?)
    }

    /// Returns the number of voters that the witness has excluded, if the member reports that.
    pub(crate) fn excluded_voters(&self) -> Option<usize> {
        let scraped = self.metrics.value("quoin_witness_excluded_voters").map(|it| it as usize);
        let reported = self.witness.header.map(|_| self.witness.excluded.len());
        let shown = self.evidence.as_ref().map(|it| it.excluded.len());
        scraped.max(reported).max(shown)
    }

    /// Returns whether the member responds, and would need the witness after a failure.
    fn needs_witness(&self) -> bool {
        let is_used =
            !self.is_learner && !matches!(self.witness.state(), State::None | State::Unused);
        self.status.is_some() && (is_used || self.is_set("quoin_witness_needed"))
    }

    fn reaches_witness(&self) -> bool {
        self.witness.state() == State::Ready || self.is_set("quoin_witness_ready")
    }
}
