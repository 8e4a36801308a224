//! Turns the responses of the other nodes into facts for the node, and at most one action.
//!
//! A member surveys its peers in rounds, from its start to its exit. It calls [`Life::step`] after
//! each response, because a silent node must not delay a decision that another one's response
//! proves. The first row that applies gives the action.
//!
//! | evidence | action | rule |
//! |---|---|---|
//! | it has yet to open its data | wait, open, rebuild or refuse | [`startup`](crate::startup) |
//! | a forced member has removed it | exit with code 0 | [`standing`](crate::standing) |
//! | it has bootstrapped again, and has less data | discard its history | `standing` |
//! | the side that it has conceded to has stopped | exit with code 1 | `standing` |
//! | the operator has kept another history | discard its history | `comparison` |
//! | the states differ without a majority | raise the alarm | `comparison` |
//! | the states are equal, and lack a history | adopt one | `comparison` |
//! | it leads with corrupt or differing data | transfer the leadership | `repair` |
//! | it has such data, and the others can spare it | restart to be rebuilt | `repair` |
//! | it has been rebuilt | clear its alarm | |
//!
//! Invariant: silence is not evidence. No fact expires, and no data is replaced, because a node
//! does not respond.

use std::collections::BTreeSet;
use std::time::Duration;

use quoin_store::Member;

pub use self::action::{Departure, LifeAction, RebuildCause};
use self::comparison::ComparisonState;
pub use self::comparison::StateComparison;
pub use self::own::{OwnSide, OwnStart};
pub use self::repair::RebuildBlock;
use self::repair::RepairState;
use crate::standing::{Claim, Standing};
use crate::startup::{StartCase, StartStep};
use crate::survey::{PeerSurvey, Question, Rejections};

mod action;
mod comparison;
mod own;
mod repair;
#[cfg(test)]
pub(crate) mod tests;

/// The pause between rounds, which is that of an etcd leader's requests for versions.
const PAUSE: Duration = Duration::from_secs(4);
/// The pause while something is about to change, such as a conflict or a rebuild.
const UNSETTLED_PAUSE: Duration = Duration::from_secs(1);
/// The pause while the version of a peer or of the cluster is unknown.
const EARLY_PAUSE: Duration = Duration::from_millis(500);
/// The shortest pause of a member that waits to start. It grows with the wait.
const START_PAUSE_MIN: Duration = Duration::from_millis(50);

/// A member's memory of its earlier rounds.
#[derive(Debug, Default)]
pub struct Life {
    /// With a short log, the time since which enough voters for a quorum have responded.
    quorum_since: Option<Duration>,
    claim: Claim,
    comparison: ComparisonState,
    repair: RepairState,
}

/// The member that asks.
#[derive(Clone, Copy, Debug)]
pub enum LifeStage<'a> {
    /// It has yet to open its data.
    Starting(&'a StartCase),
    /// Its node runs.
    Running(&'a OwnSide<'a>),
}

/// The result of a step.
#[derive(Debug, Default)]
pub struct LifeVerdict {
    /// The questions that the round still needs. If there are none, it is over.
    pub questions: BTreeSet<Question>,
    /// The longest time until the next round, once this one is over.
    pub pause: Duration,
    /// The facts for the node.
    pub facts: SurveyFacts,
    /// The action to take.
    pub action: Option<LifeAction>,
    /// The members that the transport must dial and accept, ahead of the local log.
    pub missed_members: Vec<Member>,
    /// Whether this process runs on a copy of a running member's files, once that is known.
    pub is_copy: Option<bool>,
    /// Whether the member is about to be rebuilt, so that the others must not count on it.
    pub is_leaving: bool,
    /// The comparison of the states, at the step that completes it.
    pub comparison: Option<StateComparison>,
    /// Why a rebuild that the member needs does not start.
    pub blocked_rebuild: Option<(RebuildCause, RebuildBlock)>,
}

/// The facts from which a node derives its [service](crate::service), apart from its disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SurveyFacts {
    /// Its claim to the cluster.
    pub standing: Standing,
    /// Whether its state differs from that of a majority.
    pub has_diverged: bool,
    /// Whether it has lost data to corruption.
    pub is_corrupt: bool,
}

impl SurveyFacts {
    /// The facts of a node whose first round is not over.
    pub const PENDING: Self =
        Self { standing: Standing::Pending, has_diverged: false, is_corrupt: false };
}

impl Life {
    /// Returns the verdict on the responses of a round so far. `now` is counted from the first
    /// round.
    ///
    /// After a verdict without questions, the caller must start a new round.
    pub fn step(
        &mut self,
        stage: LifeStage<'_>,
        survey: &PeerSurvey,
        now: Duration,
    ) -> LifeVerdict {
        match stage {
            LifeStage::Starting(case) => self.step_starting(case, survey, now),
            LifeStage::Running(own) => self.step_running(own, survey, now),
        }
    }

    /// Checking a cluster's health can take seconds, so only a start that would wait does that.
    fn step_starting(
        &mut self,
        case: &StartCase,
        survey: &PeerSurvey,
        now: Duration,
    ) -> LifeVerdict {
        let ask = |questions| LifeVerdict { questions, ..LifeVerdict::default() };
        let questions = survey.unanswered(case.questions(survey));
        if !questions.is_empty() {
            return ask(questions);
        }

        let later = case.health_questions(survey);
        let questions = survey.unanswered(later.iter().cloned());
        if !questions.is_empty() && questions != later {
            return ask(questions);
        }

        let step = case.step(survey, &mut self.quorum_since, now);
        if matches!(step, StartStep::Wait(_)) && !questions.is_empty() {
            return ask(questions);
        }
        let pause = (now / 4).clamp(START_PAUSE_MIN, UNSETTLED_PAUSE);
        LifeVerdict { pause, action: Some(LifeAction::Start(step)), ..LifeVerdict::default() }
    }

    fn step_running(
        &mut self,
        own: &OwnSide<'_>,
        survey: &PeerSurvey,
        now: Duration,
    ) -> LifeVerdict {
        let departure = self.claim.step(own, survey, now);
        let mut verdict = LifeVerdict {
            action: departure.map(LifeAction::Leave),
            missed_members: self.claim.missed_members(own, survey),
            questions: survey.unanswered(self.claim.questions(own, survey)),
            ..LifeVerdict::default()
        };

        // A round that waits for a silent learner would keep a sole voter from leading.
        if self.claim.standing() == Standing::Pending && now < own.first_wait() {
            verdict.pause = own.first_wait() - now;
        } else if verdict.action.is_none() {
            self.check_state(own, survey, &mut verdict);
        }

        verdict.facts = SurveyFacts {
            standing: self.claim.standing(),
            has_diverged: self.comparison.has_diverged(),
            is_corrupt: own.is_corrupt,
        };
        verdict.is_copy = self.comparison.check_copy(own, survey);
        verdict.is_leaving = self.repair.is_leaving();
        verdict
    }

    /// Adds the questions about the members' states and health, and decides what the responses
    /// require.
    fn check_state(&mut self, own: &OwnSide<'_>, survey: &PeerSurvey, verdict: &mut LifeVerdict) {
        if self.comparison.is_due(own, survey, self.period(own, survey)) {
            let questions = survey.unanswered(self.comparison.questions(own, survey));
            let is_intact = !own.is_refilling && !self.repair.is_leaving();
            if questions.is_empty() {
                let comparison = self.comparison.conclude(own, survey, is_intact);
                verdict.action.clone_from(&comparison.action);
                verdict.comparison = Some(comparison);
            } else {
                self.comparison.check_early(own, survey, is_intact);
            }
            verdict.questions.extend(questions);
        }

        let cluster = own.cluster();
        let need = self.comparison.need(own);
        let health = own.peers().map(|peer| cluster.health_question(peer));
        verdict.questions.extend(survey.unanswered(health.chain(need.questions(own))));
        if !verdict.questions.is_empty() {
            return;
        }

        let repair = self.repair.step(own, survey, &need, &mut verdict.blocked_rebuild);
        let clean_up = own.must_clear_alarm().then_some(LifeAction::ClearAlarm);
        verdict.action = verdict.action.take().or(repair).or(clean_up);
        verdict.pause = self.repair.pause(own).unwrap_or(self.period(own, survey));
    }

    /// Returns the pause between the rounds of a running member.
    fn period(&self, own: &OwnSide<'_>, survey: &PeerSurvey) -> Duration {
        let is_unsettled = survey.rejected != Rejections::default()
            || self.claim.standing() == Standing::Outsider
            || self.comparison.has_conflict()
            || own.must_clear_alarm()
            || !own.is_listed();

        let pause = if own.lacks_versions {
            EARLY_PAUSE
        } else if is_unsettled {
            UNSETTLED_PAUSE
        } else {
            PAUSE
        };
        pause.min(own.start.comparison_period())
    }
}
