//! Runs a schedule on one implementation, and prints what the applications see in each step.

use std::fmt;
use std::time::{Duration, Instant};

use quoin_tests::managed::Goal;
use quoin_tests::programs::is_upstream;

use super::applications::{Applications, Group};
use super::parse_name;
use super::schedule::Step;
use super::stage::Stage;
use super::tally::{self, Count, Tally};

/// A step lasts this long after its event, so that a lease that was not renewed expires within it.
const AFTERMATH: Duration = Duration::from_secs(16);
/// It then lasts until every application works, but no longer than this.
const RECOVERY_MAX: Duration = Duration::from_secs(45);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Reference,
    Subject,
}

/// All that one process needs to know for a run.
#[derive(Debug)]
pub(super) struct Order {
    pub(super) side: Side,
    pub(super) group: Group,
    pub(super) steps: Vec<Step>,
}

/// A cluster with running applications.
pub(super) struct Run {
    pub(super) applications: Applications,
    // Declared last, because it owns the applications' directories.
    pub(super) stage: Stage,
}

impl Order {
    pub(super) fn parse(text: &str) -> Self {
        let mut words = text.split(' ');
        Self {
            side: parse_name(words.next().unwrap(), &[Side::Reference, Side::Subject]),
            group: parse_name(words.next().unwrap(), &Group::ALL),
            steps: words.map(Step::parse).collect(),
        }
    }
}

impl fmt::Display for Order {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {:?}", self.side, self.group)?;
        self.steps.iter().try_for_each(|step| write!(f, " {step}"))
    }
}

/// # Panics
/// If the cluster or an application cannot be started, or if quoin panics.
pub(super) fn run(order: &Order) {
    // The test harness has left a line unfinished.
    println!();
    let stage = Stage::build(order);
    let applications = Applications::start(&stage, order.group);
    let mut run = Run { applications, stage };

    let unsettled = run.settle();
    assert!(unsettled.is_empty(), "{unsettled:?} do not work: {:?}", run.applications.report());
    run.applications.report();

    for step in &order.steps {
        run.step(*step);
    }
    run.stage.assert_no_panic();
}

impl Run {
    fn step(&mut self, step: Step) {
        let prepared = self.stage.move_leader(step.leader);
        self.applications.gather_at(step.member);
        self.wait_until_settled();
        let preparation = self.applications.report();

        let began = Instant::now();
        let goal = self.perform(step);
        let took = began.elapsed();
        let unsettled = self.settle();

        let mut tallies = self.applications.report();
        // The requests of the preparation are no part of the event, but no loss goes uncounted.
        for (application, earlier) in preparation {
            tallies.entry(application).or_default().add_losses(&earlier);
        }
        for application in &unsettled {
            tallies.get_mut(application).expect("it has a tally").add(Count::Stranded, 1);
        }

        let mut operator = Tally::default();
        for error in [prepared, goal, self.expect_no_exit()].into_iter().filter_map(Result::err) {
            operator.add(Count::MissedGoals, 1);
            operator.errors.insert(error, 1);
        }
        tallies.insert("operator".to_owned(), operator);

        println!("{step} took {took:.1?}; {}", self.stage.usage());
        tally::print(step, &tallies);
    }

    /// etcd exits on a full disk, but nothing here may end a member of quoin.
    fn expect_no_exit(&mut self) -> Goal {
        let exits = std::mem::take(&mut self.stage.exits);
        let is_allowed = exits == 0 || is_upstream(&self.stage.programs.etcd);
        if is_allowed { Ok(()) } else { Err(format!("{exits} exits of members")) }
    }

    /// Returns the applications that still do not work.
    fn settle(&mut self) -> Vec<String> {
        self.endure(AFTERMATH);
        self.wait_until_settled()
    }

    fn wait_until_settled(&mut self) -> Vec<String> {
        self.supervise_until(RECOVERY_MAX, |run| run.applications.unsettled().is_empty());
        self.applications.unsettled()
    }

    /// Lets time pass.
    pub(super) fn endure(&mut self, duration: Duration) {
        self.supervise_until(duration, |_| false);
    }

    /// Acts as the service managers until `is_done`. Returns false if `limit` passes first.
    pub(super) fn supervise_until(
        &mut self,
        limit: Duration,
        is_done: impl Fn(&mut Self) -> bool,
    ) -> bool {
        let began = Instant::now();
        while began.elapsed() < limit {
            if is_done(self) {
                return true;
            }
            self.stage.restart_exited();
            self.applications.restart_exited();
            std::thread::sleep(Duration::from_millis(100));
        }
        false
    }
}
