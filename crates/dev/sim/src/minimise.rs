//! What a failure needs: the same seed with fewer faults and a simpler world, as long as it still
//! fails.
//!
//! Each fault that strikes draws from a sequence of its own, so that leaving one out changes little
//! of the others. What is left is printed as a script: the command that runs it again, and what
//! befell the members, in order.
//!
//! Not here: why it fails. A simpler run may break another rule than the first one did.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use crate::plan::{Plan, SIMPLER};
use crate::simulation::Outcome;
use crate::suite::run_plan;

/// Runs for one failure, at most.
const RUNS_MAX: usize = 600;
/// Variants of a simpler plan that are tried. What is left out changes the luck of all the rest.
const VARIANTS: u64 = 4;

/// The search for the simplest run that fails.
struct Search {
    best: Outcome,
    runs: usize,
}

/// Returns the simplest run that was found to fail as this one did.
#[must_use]
pub fn minimise(failed: Outcome) -> Outcome {
    let mut search = Search { best: failed, runs: 0 };
    loop {
        let runs = search.runs;
        let is_simpler = search.leave_out_faults() | search.simplify();
        if !is_simpler || search.runs >= RUNS_MAX || search.runs == runs {
            return search.best;
        }
    }
}

impl Search {
    /// Runs a plan in some variants, and keeps the first one that fails.
    fn attempt(&mut self, plan: &Plan) -> bool {
        for variant in (0..VARIANTS).map(|more| self.best.plan.variant + more) {
            if self.runs >= RUNS_MAX {
                return false;
            }
            self.runs += 1;
            let plan = Plan { variant, ..plan.clone() };
            let outcome = run_plan(self.best.seed, plan);
            if outcome.violation.is_some() {
                self.best = outcome;
                return true;
            }
        }
        false
    }

    /// Leaves out as many faults as possible: halves first, then ever smaller parts.
    fn leave_out_faults(&mut self) -> bool {
        let all = || (1..=self.best.strikes).collect::<BTreeSet<u64>>();
        let mut kept = self.best.plan.strikes.clone().unwrap_or_else(all);
        // Those after the failure did not strike.
        kept.retain(|strike| *strike <= self.best.strikes);
        let before = kept.len();
        let mut part = before;
        while part > 0 {
            let mut start = 0;
            while start < kept.len() {
                let left_out: Vec<u64> = kept.iter().copied().skip(start).take(part).collect();
                let mut fewer = kept.clone();
                fewer.retain(|strike| !left_out.contains(strike));
                let plan = Plan { strikes: Some(fewer.clone()), ..self.best.plan.clone() };
                if self.attempt(&plan) {
                    kept = fewer;
                } else {
                    start += part;
                }
            }
            part /= 2;
        }
        kept.len() < before
    }

    fn simplify(&mut self) -> bool {
        let mut is_simpler = false;
        // Operator runs have none of these faults.
        for (name, _) in if self.best.plan.operator { &[] } else { SIMPLER } {
            let mut plan = self.best.plan.clone();
            if !plan.simpler.contains(name) && plan.simplify(name) {
                is_simpler |= self.attempt(&plan);
            }
        }
        is_simpler
    }
}

/// Returns a failure as a script: a command, and what befell the members.
#[must_use]
pub fn script(outcome: &Outcome) -> String {
    let Outcome { seed, plan, violation, .. } = outcome;
    let mut text = format!("quoin-sim --seed {seed} --members {}", plan.members);
    if plan.operator {
        text += " --operator";
    }
    if let Some(sabotage) = plan.sabotage {
        write!(text, " --sabotage {sabotage:?}").ok();
    }
    if plan.variant > 0 {
        write!(text, " --variant {}", plan.variant).ok();
    }
    if !plan.simpler.is_empty() {
        write!(text, " --simpler {}", plan.simpler.join(",")).ok();
    }
    if let Some(strikes) = &plan.strikes {
        let strikes: Vec<String> = strikes.iter().map(u64::to_string).collect();
        write!(text, " --strikes {}", strikes.join(",")).ok();
    }
    for line in &outcome.script {
        write!(text, "\n{line}").ok();
    }
    let violation = violation.as_ref().map(ToString::to_string).unwrap_or_default();
    write!(text, "\n=> {violation}").ok();
    text
}
