//! The one loop in which a member asks the other nodes, while it waits to start and while it runs.
//!
//! `quoin_node::life` chooses the questions of each round, and draws the conclusions. `ask` sends
//! the requests. The [`Surveyor`] supplies the member's own facts and follows the verdict: that is
//! `running` for a member that runs, and [`startup`](crate::startup) for one that waits.

pub(crate) mod ask;
pub(crate) mod rejected;
pub(crate) mod running;

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use quoin_node::life::{Life, LifeAction, LifeVerdict};
use quoin_node::startup::StartStep;
use quoin_node::survey::{Answer, PeerSurvey, Question};
use tokio::time::{Instant, sleep};

/// A member that surveys its peers.
pub(crate) trait Surveyor: Sync {
    /// Prepares for the round of `survey`.
    fn begin_round(&self, _survey: &mut PeerSurvey) {}

    /// Calls [`Life::step`], and follows the verdict, except for an action that is the last one.
    fn step(&self, life: &mut Life, survey: &mut PeerSurvey, now: Duration) -> LifeVerdict;

    /// Finds the response to `question`, within a bounded time.
    fn answer<'a>(&'a self, question: &'a Question) -> BoxFuture<'a, Answer>;

    /// Waits for an event that the round in progress must not wait out.
    fn interruption(&self) -> BoxFuture<'_, Interruption> {
        Box::pin(std::future::pending())
    }

    /// Waits for at most `pause` after the round of `survey`.
    fn pause<'a>(&'a self, _survey: &'a PeerSurvey, pause: Duration) -> BoxFuture<'a, ()> {
        Box::pin(sleep(pause))
    }
}

/// The effect of an event on the round in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Interruption {
    /// The round may have further questions.
    Step,
    /// Its responses are too old, so the next round starts at once.
    Restart,
}

/// Runs rounds until an action starts the member, or stops it. Returns that action.
pub(crate) async fn run(surveyor: &dyn Surveyor) -> LifeAction {
    let started = Instant::now();
    let mut life = Life::default();

    for number in 0.. {
        let mut survey = PeerSurvey { number, started_at: started.elapsed(), ..Default::default() };
        surveyor.begin_round(&mut survey);
        let mut asked = BTreeSet::new();
        let mut answers = FuturesUnordered::new();

        loop {
            let verdict = surveyor.step(&mut life, &mut survey, started.elapsed());
            if let Some(action) = verdict.action.filter(ends_survey) {
                return action;
            }
            if verdict.questions.is_empty() {
                answers.clear();
                surveyor.pause(&survey, verdict.pause).await;
                break;
            }

            for question in verdict.questions.into_iter().filter(|it| asked.insert(it.clone())) {
                answers.push(async move { (surveyor.answer(&question).await, question) });
            }
            tokio::select! {
                Some((answer, question)) = answers.next() => {
                    survey.answers.insert(question, answer);
                }
                interruption = surveyor.interruption() => {
                    if interruption == Interruption::Restart {
                        break;
                    }
                }
            }
        }
    }
    unreachable!("a process ends before its rounds are used up")
}

fn ends_survey(action: &LifeAction) -> bool {
    match action {
        LifeAction::Start(step) => !matches!(step, StartStep::Wait(_)),
        LifeAction::Leave(_) | LifeAction::Rebuild(_) => true,
        LifeAction::RaiseAlarm
        | LifeAction::Adopt(_)
        | LifeAction::TransferLeader(_)
        | LifeAction::ClearAlarm => false,
    }
}
