//! Runs many seeds and aggregates their results.

use crate::coverage::Coverage;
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
    if plan.operator { operator::run(seed, plan) } else { Simulation::new(seed, plan).run() }
}

/// Returns the initial cluster size of a seed's operator run.
#[must_use]
pub fn operator_members(seed: u64) -> usize {
    match seed % 16 {
        14 => 2,
        15 => 5,
        rest if rest % 2 == 0 => 1,
        _ => 3,
    }
}

/// Returns the initial cluster size of a seed's run with a witness.
#[must_use]
pub fn witness_members(seed: u64) -> usize {
    match seed % 8 {
        3 | 7 => 4,
        5 => 3,
        _ => 2,
    }
}

/// Returns the initial cluster size of a seed's run with finite disks.
#[must_use]
pub fn finite_disk_members(seed: u64) -> usize {
    match seed % 8 {
        1 | 5 => 1,
        3 => 2,
        7 => 5,
        _ => 3,
    }
}

/// Runs a seed with the plan drawn from it.
#[must_use]
pub fn run(seed: u64, members: usize) -> RunOutcome {
    Simulation::new(seed, Plan::draw(seed, members)).run()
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
    let members = |seed| match sabotage.needs_operator() {
        true => operator_members(seed),
        false if Plan::draw(0, 1).sabotaged(sabotage).has_witness() => 2,
        false if sabotage == Sabotage::StaysSoleMember => 1,
        false if seed % 2 == 0 && sabotage != Sabotage::MinorityConfirmsRead => 3,
        false => 5,
    };
    let run = |seed| run_sabotaged(seed, members(seed), sabotage, only_consequences);
    seeds.into_iter().map(run).find(|outcome| outcome.violation.is_some())
}

/// Pairs of (cluster size, n): every nth seed runs at that size.
const SIZES: &[(usize, u64)] = &[(3, 1), (5, 2), (1, 16), (2, 16), (4, 16), (6, 32), (7, 32)];

impl SuiteReport {
    /// Runs a seed at the given cluster size, or at every size that is scheduled for this seed.
    pub fn run_sizes(&mut self, seed: u64, members: Option<usize>, twice: bool) {
        let due = SIZES.iter().filter(|(_, every)| seed.is_multiple_of(*every));
        let sizes = members.map_or_else(|| due.map(|(size, _)| *size).collect(), |size| vec![size]);
        for size in sizes {
            if twice {
                self.run_twice(seed, size);
            } else {
                self.run_once(seed, size);
            }
        }
    }

    /// Runs the operator actions of a seed.
    pub fn run_operator(&mut self, seed: u64, members: Option<usize>, twice: bool) {
        let members = members.unwrap_or_else(|| operator_members(seed));
        self.run_repeatably(seed, Plan { operator: true, ..Plan::draw(seed, members) }, twice);
    }

    /// Runs a seed with a witness.
    pub fn run_witness(&mut self, seed: u64, members: Option<usize>, twice: bool) {
        let members = members.unwrap_or_else(|| witness_members(seed));
        self.run_repeatably(seed, Plan::draw(seed, members).with_witness(), twice);
    }

    /// Runs a seed with finite disks.
    pub fn run_finite_disk(&mut self, seed: u64, members: Option<usize>, twice: bool) {
        let members = members.unwrap_or_else(|| finite_disk_members(seed));
        self.run_repeatably(seed, Plan::draw(seed, members).with_finite_disk(), twice);
    }

    fn run_repeatably(&mut self, seed: u64, plan: Plan, twice: bool) {
        let members = plan.members;
        let hash = self.add(run_plan(seed, plan.clone()));
        if twice && run_plan(seed, plan).hash != hash {
            self.differing.push((seed, members));
        }
    }

    /// Runs a seed twice, recording the result and whether the two runs differ.
    pub fn run_twice(&mut self, seed: u64, members: usize) {
        let hash = self.run_once(seed, members);
        if run(seed, members).hash != hash {
            self.differing.push((seed, members));
        }
    }

    /// Runs a seed, records the result, and returns the trace hash.
    pub fn run_once(&mut self, seed: u64, members: usize) -> u64 {
        self.add(run(seed, members))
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
