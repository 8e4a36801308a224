//! Runs many seeds and aggregates their results.

use crate::coverage::Coverage;
use crate::kind::RunKind;
use crate::operator;
use crate::plan::Plan;
use crate::sabotage::Sabotage;
use crate::simulation::{RunOutcome, Simulation};

/// The aggregated results of many runs.
#[derive(Clone, Debug, Default)]
pub struct SuiteReport {
    /// Number of runs.
    pub runs: u64,
    /// Total number of steps.
    pub steps: u64,
    /// Total simulated time, in microseconds.
    pub simulated_us: u64,
    /// Total number of committed entries.
    pub entries: u64,
    /// Combined coverage of all runs.
    pub coverage: Coverage,
    /// The runs that violated an invariant.
    pub failed: Vec<RunOutcome>,
    /// The (seed, cluster size) pairs that were not deterministic across two runs.
    pub differing: Vec<(u64, usize)>,
}

/// Runs a seed with a plan.
#[must_use]
pub fn run_plan(seed: u64, plan: Plan) -> RunOutcome {
    if !plan.is_scaled_down {
        return run_kind(seed, plan);
    }

    let (mut outcome, reached) = quoin_vfs::with_small_thresholds(|| run_kind(seed, plan));
    outcome.coverage.add_thresholds(&reached);
    outcome
}

fn run_kind(seed: u64, plan: Plan) -> RunOutcome {
    match plan.kind.has_operator() {
        true => operator::run(seed, plan),
        false => Simulation::new(seed, plan).run(),
    }
}

/// Runs a seed with a planted bug. `only_consequences` disables the direct durability checks.
#[must_use]
pub fn run_sabotaged(
    seed: u64,
    members: usize,
    sabotage: Sabotage,
    only_consequences: bool,
) -> RunOutcome {
    let plan = Plan { only_consequences, ..Plan::draw(seed, members).sabotaged(sabotage) };
    run_plan(seed, plan)
}

/// Returns the first run among `seeds` that detects the planted bug.
#[must_use]
pub fn first_found(
    sabotage: Sabotage,
    only_consequences: bool,
    seeds: impl IntoIterator<Item = u64>,
) -> Option<RunOutcome> {
    let provoked = Plan::draw(0, 1).sabotaged(sabotage);
    let members = |seed| match provoked.kind.has_operator() {
        true => provoked.kind.members(seed),
        false if provoked.has_witness() => 2,
        false if sabotage == Sabotage::StaysSoleMember => 1,
        false if seed % 2 == 0 && sabotage != Sabotage::MinorityConfirmsRead => 3,
        false => 5,
    };
    let run = |seed| run_sabotaged(seed, members(seed), sabotage, only_consequences);
    seeds.into_iter().map(run).find(|outcome| outcome.violation.is_some())
}

/// Pairs of (cluster size, n): every nth seed of the default kind runs at that size.
const SIZES: &[(usize, u64)] = &[(3, 1), (5, 2), (1, 16), (2, 16), (4, 16), (6, 32), (7, 32)];

impl SuiteReport {
    /// Runs a seed at the given cluster size, or at every size that is scheduled for it. `twice`
    /// repeats each run, to check that it is deterministic.
    pub fn run(&mut self, kind: RunKind, seed: u64, members: Option<usize>, twice: bool) {
        let due = SIZES.iter().filter(|(_, every)| seed.is_multiple_of(*every));
        let sizes = match (kind, members) {
            (RunKind::Faults, None) => due.map(|(size, _)| Some(*size)).collect(),
            _ => vec![members],
        };

        for size in sizes {
            let plan = kind.plan(seed, size);
            let hash = self.add(run_plan(seed, plan.clone()));
            if twice && run_plan(seed, plan.clone()).hash != hash {
                self.differing.push((seed, plan.members));
            }
        }
    }

    fn add(&mut self, outcome: RunOutcome) -> u64 {
        let hash = outcome.hash;
        self.runs += 1;
        self.steps += outcome.steps;
        self.entries += outcome.entries;
        self.simulated_us += outcome.simulated_us;
        self.coverage += &outcome.coverage;
        if outcome.violation.is_some() {
            self.failed.push(outcome);
        }
        hash
    }
}
