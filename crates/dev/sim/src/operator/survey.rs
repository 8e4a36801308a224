//! The rounds of `cluster::survey`: the machines respond to the questions of `quoin_node::life`.

use std::time::Duration;

use quoin_datadir::Marker;
use quoin_datadir::repeated_force::OwnAddress;
use quoin_health::{HealthEvidence, VoterReport};
use quoin_node::agreement::StateReport;
use quoin_node::life::{Life, LifeAction, LifeStage, LifeVerdict, OwnSide, OwnStart};
use quoin_node::standing::supersedes;
use quoin_node::startup::{StartCase, StartStep};
use quoin_node::survey::{
    Addressee, Answer, ExistingCluster, PeerAnswer, PeerSurvey, Question, RebuildRoom,
};
use quoin_raft::NodeId;

use super::OperatorRun;
use super::machine::member;
use crate::sabotage::Sabotage;

/// Far more questions than a round has.
const QUESTIONS_MAX: usize = 1000;

/// Runs one round, with one response per step. The result has the first action and the comparison
/// of any step, and every member that one has accepted.
pub(super) fn run_round(
    life: &mut Life,
    stage: LifeStage<'_>,
    mut survey: PeerSurvey,
    answer: impl Fn(&Question) -> Answer,
) -> LifeVerdict {
    let mut earlier = LifeVerdict::default();
    for _ in 0..QUESTIONS_MAX {
        let mut verdict = life.step(stage, &survey, survey.started_at);
        verdict.action = earlier.action.or(verdict.action);
        verdict.comparison = earlier.comparison.or(verdict.comparison);

        let has_left = matches!(verdict.action, Some(LifeAction::Leave(_)));
        let Some(question) = verdict.questions.pop_first().filter(|_| !has_left) else {
            return verdict;
        };
        let answer = answer(&question);
        survey.answers.insert(question, answer);
        earlier = verdict;
    }
    panic!("a round never ends");
}

impl OperatorRun {
    /// Runs one round of a member that waits to start, and returns its step. `node` gives the
    /// response of each machine, and `health` the report of one that completes a read.
    pub(super) fn start_step(
        &self,
        life: &mut Life,
        case: &StartCase,
        survey: PeerSurvey,
        node: impl Fn(NodeId) -> PeerAnswer,
        health: impl Fn(NodeId) -> Option<VoterReport>,
    ) -> StartStep {
        let health = |to: &Addressee| health(self.address(&to.urls)?);
        let answer = |question: &Question| match question {
            Question::Node(urls) => {
                Answer::Node(self.address(urls).map_or(PeerAnswer::Unavailable, &node))
            }
            Question::Health(to, id) => Answer::Health(health(to).filter(|it| it.id == *id)),
            Question::Read(to) => Answer::Read(health(to).is_some()),
            Question::States(url) => {
                let asker = case.metadata().unwrap_or_default().node;
                let at = self.address(std::slice::from_ref(url));
                Answer::States(at.and_then(|at| self.state_for(at, asker)).into_iter().collect())
            }
            Question::OwnAddress(_) => Answer::OwnAddress(OwnAddress::Silent),
            Question::Members(_) | Question::OwnRead(_) | Question::OwnDisk => {
                unreachable!("only a running member asks {question:?}")
            }
        };

        match run_round(life, LifeStage::Starting(case), survey, answer).action {
            Some(LifeAction::Start(step)) => step,
            action => unreachable!("{action:?} is no step of a start"),
        }
    }

    /// Runs one round of the member that runs at address `id`.
    pub(super) fn running_round(
        &self,
        id: NodeId,
        life: &mut Life,
        start: &OwnStart,
        survey: PeerSurvey,
    ) -> LifeVerdict {
        let status = self.node(id).expect("callers name running members").status();
        let view = self.view(id);
        let mut state = self.state_report(id);
        if self.has_bug(Sabotage::MemberInUseRejoins) {
            state.revision = 1;
        }

        let own = OwnSide {
            start,
            state: &state,
            membership: view.membership(),
            applied: status.applied.0,
            compacted: view.compact_revision(),
            uses_v2: view.v2().is_used(),
            leader: status.leader.0,
            has_had_leader: status.has_had_leader,
            is_refilling: status.service.is_rebuilding(),
            is_corrupt: false,
            was_rebuilt: false,
            may_have_alarm: false,
            has_cluster_alarm: false,
            lacks_versions: false,
        };
        run_round(life, LifeStage::Running(&own), survey, |question| self.answer_for(id, question))
    }

    /// Returns whether the survey of member `id` accepts `sender`, which its membership lacks.
    pub(super) fn accepts_sender(&self, id: NodeId, sender: NodeId) -> bool {
        let seed_urls = self.ids().into_iter().flat_map(|any| member(any.0).peer_urls).collect();
        let cluster = self.machines[&id].stopped.promises.metadata.cluster;
        let start = OwnStart { cluster, seed_urls, ..OwnStart::default() };

        let mut survey = PeerSurvey { started_at: Duration::from_secs(1), ..Default::default() };
        survey.rejected.add_sender(sender.0);
        let verdict = self.running_round(id, &mut Life::default(), &start, survey);
        verdict.missed_members.iter().any(|missed| missed.id == sender.0)
    }

    /// Returns what runs at address `id`.
    pub(super) fn answer(&self, id: NodeId) -> PeerAnswer {
        if let Some(cluster) = self.cluster_at(id) {
            return PeerAnswer::Member(cluster);
        }

        let machine = &self.machines[&id];
        let is_founder = self.forks.has_found_once && machine.stopped.files.has(Marker::Founding);
        match (machine.is_waiting, is_founder) {
            (true, true) => PeerAnswer::Founder,
            (true, false) => PeerAnswer::Blank,
            (false, _) => PeerAnswer::Stopped,
        }
    }

    /// Returns the cluster of the member at address `id`, if it runs.
    pub(super) fn cluster_at(&self, id: NodeId) -> Option<ExistingCluster> {
        let node = self.node(id)?;
        let members = node.store().membership().members().cloned().collect();
        let history = node.history_claim().applied;
        let cluster = self.machines[&id].stopped.promises.metadata.cluster;
        Some(ExistingCluster { id: cluster, history, members })
    }

    /// Returns the report of the member at address `id` about its health, if it runs.
    pub(super) fn health_at(&self, id: NodeId) -> Option<VoterReport> {
        let node = self.node(id)?;
        let status = node.status();
        let service = status.service;
        Some(VoterReport {
            id: node.options().id.0,
            is_up: true,
            leader: Some(status.leader.0),
            term: status.term.0,
            evidence: HealthEvidence {
                is_rebuilding: service.is_rebuilding(),
                service,
                ..HealthEvidence::default()
            },
        })
    }

    /// Responds to a question of the member that runs at address `asker`.
    fn answer_for(&self, asker: NodeId, question: &Question) -> Answer {
        let is_cut = |at: &NodeId| {
            *at != asker && self.isolated.is_some_and(|it| [asker, *at].contains(&it))
        };
        let reached = |urls: &[String]| self.address(urls).filter(|at| !is_cut(at));
        let at_url = |url: &String| reached(std::slice::from_ref(url));
        let addressed = |to: &Addressee| {
            let is_expected = |at: &NodeId| {
                self.cluster_at(*at).is_some_and(|it| !it.history.conflicts_with(to.history))
            };
            reached(&to.urls).filter(is_expected)
        };

        match question {
            Question::Node(urls) => Answer::Node(match reached(urls) {
                Some(at) => self.answer(at),
                None if self.has_bug(Sabotage::SilenceIsStop) => PeerAnswer::Stopped,
                None => PeerAnswer::Unavailable,
            }),
            Question::Members(url) => Answer::Members(
                at_url(url).and_then(|at| self.cluster_at(at)).into_iter().collect(),
            ),
            Question::States(url) => {
                let id = self.machines[&asker].stopped.promises.metadata.node;
                Answer::States(
                    at_url(url).and_then(|at| self.state_for(at, id)).into_iter().collect(),
                )
            }
            Question::Health(to, id) => Answer::Health(
                addressed(to).and_then(|at| self.health_at(at)).filter(|it| it.id == *id),
            ),
            Question::Read(to) => {
                Answer::Read(addressed(to).is_some_and(|at| self.serves_reads(at)))
            }
            Question::OwnRead(_) => {
                let is_current = |leader| self.is_on_side_of(asker, leader);
                Answer::Read(self.leaders().into_iter().any(is_current))
            }
            Question::OwnDisk => Answer::OwnDisk(RebuildRoom::default()),
            Question::OwnAddress(_) => unreachable!("only a start asks for its own address"),
        }
    }

    /// Returns the state that the machine at address `at` reports to member `asker`. While the
    /// leaders act as etcd, none does.
    fn state_for(&self, at: NodeId, asker: NodeId) -> Option<StateReport> {
        let node = self.node(at).filter(|_| !self.catch_up.is_etcd())?;
        let status = node.status();
        let store = node.store();
        let has_leader = !status.leader.is_none();
        let supersedes_asker = !status.service.has_conceded()
            && supersedes(store.history_id(), store.membership(), has_leader, asker.0);
        Some(StateReport { supersedes_asker, ..self.state_report(at) })
    }

    fn serves_reads(&self, at: NodeId) -> bool {
        let status = self.node(at).map(|node| node.status());
        status.is_some_and(|it| {
            !it.leader.is_none() && !it.service.is_withdrawn() && !it.service.is_rebuilding()
        })
    }

    /// Returns the machine at these peer URLs.
    fn address(&self, urls: &[String]) -> Option<NodeId> {
        self.ids().into_iter().find(|id| member(id.0).peer_urls == urls)
    }
}
