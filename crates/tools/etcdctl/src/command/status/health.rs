//! Derives roles, lag and the state of the quorum from a survey.

use quoin_api::quoinpb::witness_status_response::State;
use quoin_api::replica::is_replica_id;
use quoin_health::{Assessment, HealthEvidence, VoterReport, assess};

use super::survey::{Survey, SurveyedMember};

/// Whether the cluster can commit writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QuorumState {
    /// There is a leader, and this many more voters may fail.
    Available { tolerance: usize },
    /// Enough voters respond, but too few of them store entries.
    Stalled,
    /// Enough voters respond, but none of them has a leader.
    NoLeader,
    /// Too few voters respond, but one has a leader. The others have just failed, or only this host
    /// cannot reach them.
    Unconfirmed,
    /// Too few voters respond, and none has a leader.
    Lost,
}

impl Survey {
    pub(crate) fn voters(&self) -> impl Iterator<Item = &SurveyedMember> {
        self.members.iter().filter(|member| !member.listed.is_learner)
    }

    pub(crate) fn responding_voters(&self) -> usize {
        self.voters().filter(|voter| voter.responds()).count()
    }

    /// Returns the leader of the highest term that has one. It may just have failed.
    pub(crate) fn leader(&self) -> Option<u64> {
        let led = self.voters().filter(|it| it.responds() && it.state.leader != 0);
        led.max_by_key(|it| it.state.raft_term).map(|it| it.state.leader)
    }

    pub(crate) fn assessment(&self) -> Assessment {
        // For an older release, only the relaying member's view of the witness is known.
        let relayed = HealthEvidence {
            writes_witness: self.witness.state() == State::Ready,
            excluded: self.witness.excluded.iter().map(|member| member.id).collect(),
            ..HealthEvidence::default()
        };
        let report = |voter: &SurveyedMember| {
            let evidence = voter.evidence.as_ref().unwrap_or(&relayed);
            VoterReport::new(voter.listed.id, &voter.state, evidence.clone())
        };
        assess(&self.voters().map(report).collect::<Vec<_>>())
    }

    /// Returns the voters that respond, but have not shown that they can write the witness.
    pub(crate) fn without_witness(&self) -> impl Iterator<Item = &SurveyedMember> {
        let is_needed = !matches!(self.witness.state(), State::None | State::Unused);
        self.voters().filter(move |voter| {
            is_needed && voter.evidence.as_ref().is_some_and(|it| !it.writes_witness)
        })
    }

    pub(crate) fn quorum(&self) -> QuorumState {
        if let (Some(tolerance), Some(_)) = (self.assessment().tolerance(), self.leader()) {
            return QuorumState::Available { tolerance };
        }

        let voters = self.voters().count();
        let has_witness = !self.witness.excluded.is_empty() || self.witness.state() == State::Ready;
        let needed = quoin_health::quorum_size(voters, has_witness);
        match (self.responding_voters().checked_sub(needed), self.leader()) {
            (Some(_), Some(_)) => QuorumState::Stalled,
            (Some(_), None) => QuorumState::NoLeader,
            (None, Some(_)) => QuorumState::Unconfirmed,
            (None, None) => QuorumState::Lost,
        }
    }

    pub(crate) fn role(&self, member: &SurveyedMember) -> &'static str {
        match member.listed.is_learner {
            true if is_replica_id(member.listed.id) => "replica",
            true => "learner",
            false if !member.responds() => "voter",
            false if self.leader() == Some(member.listed.id) => "leader",
            false => "follower",
        }
    }

    /// Returns how many committed entries `member` has not applied, if it reports its position.
    pub(crate) fn lag(&self, member: &SurveyedMember) -> Option<u64> {
        let committed = self.members.iter().map(|it| it.state.commit_index).max().unwrap_or(0);
        member.has_raft_state().then(|| committed.saturating_sub(member.state.applied_index))
    }

    /// Returns the members that report no leader although another member has one.
    pub(crate) fn cut_off(&self) -> impl Iterator<Item = &SurveyedMember> {
        let has_leader = self.leader().is_some();
        self.members
            .iter()
            .filter(move |it| has_leader && it.has_raft_state() && it.state.leader == 0)
    }

    pub(crate) fn is_healthy(&self) -> bool {
        matches!(self.quorum(), QuorumState::Available { .. })
            && self.members.iter().all(SurveyedMember::responds)
            && self.cut_off().next().is_none()
            && self.assessment().impaired().next().is_none()
            && self.without_witness().next().is_none()
            && self.alarms.is_empty()
            && self.witness.state() != State::Unreachable
            && self.witness.excluded.is_empty()
            && self.foreign_endpoints.is_empty()
            && self.histories.conflicts().next().is_none()
            && self.histories.stale_v2.is_empty()
    }
}
