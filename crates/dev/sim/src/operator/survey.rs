//! The survey of `cluster::startup`, from which a start that depends on the others takes its step.

use quoin_health::{VoterReport, assess};
use quoin_node::startup::{ExistingCluster, PeerAnswer, PeerSurvey};
use quoin_raft::NodeId;

use super::OperatorRun;

impl OperatorRun {
    /// Returns the response of the member at address `id`, if it runs.
    pub(super) fn running_answer(&self, id: NodeId) -> Option<PeerAnswer> {
        let node = self.node(id)?;
        let members = node.store().membership().members().cloned().collect();
        let history = node.history_claim().applied;
        let cluster = self.machines[&id].stopped.promises.metadata.cluster;
        Some(PeerAnswer::Member(ExistingCluster { id: cluster, history, members }))
    }
}

/// Returns a survey with `answers`, in which the voters that pass `is_healthy` serve reads.
pub(super) fn survey_of(
    answers: impl Iterator<Item = (Vec<String>, PeerAnswer)>,
    is_healthy: impl Fn(NodeId) -> bool,
) -> PeerSurvey {
    let mut survey = PeerSurvey { answers: answers.collect(), ..PeerSurvey::default() };
    let report = |id| VoterReport { id, is_up: is_healthy(NodeId(id)), ..VoterReport::default() };
    let assessed = |cluster: &ExistingCluster| {
        let reports: Vec<VoterReport> = cluster.voters().map(|it| report(it.id)).collect();
        (cluster.clone(), assess(&reports))
    };
    survey.assessments = survey.clusters().map(assessed).collect();
    survey
}
