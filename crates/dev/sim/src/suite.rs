//! Many seeds in a row.

use crate::coverage::Coverage;
use crate::operator;
use crate::plan::Plan;
use crate::sabotage::Sabotage;
use crate::simulation::{Outcome, Simulation};

/// What many runs came to.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// How many runs there were.
    pub runs: u64,
    /// The steps of all runs.
    pub steps: u64,
    /// The time that all runs simulated, in microseconds.
    pub simulated_us: u64,
    /// The entries that all runs committed.
    pub entries: u64,
    /// What the runs met.
    pub coverage: Coverage,
    /// The runs that broke a rule.
    pub failed: Vec<Outcome>,
    /// The seeds, with the number of members, of which two runs differed.
    pub differing: Vec<(u64, usize)>,
}

/// Runs a seed with a plan.
#[must_use]
pub fn run_plan(seed: u64, plan: Plan) -> Outcome {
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

/// Runs a seed.
#[must_use]
pub fn run(seed: u64, members: usize) -> Outcome {
    Simulation::new(seed, Plan::draw(seed, members)).run()
}

/// Runs a seed with a rule broken on purpose. With `only_consequences` nobody looks at the disks.
#[must_use]
pub fn run_sabotaged(
    seed: u64,
    members: usize,
    sabotage: Sabotage,
    only_consequences: bool,
) -> Outcome {
    let plan = Plan { only_consequences, ..Plan::draw(seed, members).sabotaged(sabotage) };
    run_plan(seed, plan)
}

/// Returns the first run of these seeds that finds a planted bug.
#[must_use]
pub fn first_found(
    sabotage: Sabotage,
    only_consequences: bool,
    seeds: impl IntoIterator<Item = u64>,
) -> Option<Outcome> {
    let members = |seed| match sabotage.needs_operator() {
        true => operator_members(seed),
        false if seed % 2 == 0 => 3,
        false => 5,
    };
    let run = |seed| run_sabotaged(seed, members(seed), sabotage, only_consequences);
    seeds.into_iter().map(run).find(|outcome| outcome.violation.is_some())
}

/// The sizes of clusters, and of how many seeds one is run in each.
const SIZES: &[(usize, u64)] = &[(3, 1), (5, 2), (1, 16), (2, 16), (4, 16), (6, 32), (7, 32)];

impl Report {
    /// Runs a seed in a cluster of one size, or of each whose turn it is.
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
        let plan = Plan { operator: true, ..Plan::draw(seed, members) };
        let hash = self.add(run_plan(seed, plan.clone()));
        if twice && run_plan(seed, plan).hash != hash {
            self.differing.push((seed, members));
        }
    }

    /// Runs a seed twice, and notes what it came to.
    pub fn run_twice(&mut self, seed: u64, members: usize) {
        let hash = self.run_once(seed, members);
        if run(seed, members).hash != hash {
            self.differing.push((seed, members));
        }
    }

    /// Runs a seed, and notes what it came to. Returns the hash of the run.
    pub fn run_once(&mut self, seed: u64, members: usize) -> u64 {
        self.add(run(seed, members))
    }

    fn add(&mut self, outcome: Outcome) -> u64 {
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
