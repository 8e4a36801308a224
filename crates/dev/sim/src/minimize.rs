//! Shrinks a failing run by rerunning its seed with fewer faults and a simpler plan for as long as
//! it still fails.
//!
//! Each fault has its own random sequence, so removing one barely affects the others. The result is
//! printed as a script: the command that reproduces it, followed by the faults in order.
//!
//! The minimized run may violate a different invariant than the original.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use crate::kind::RunKind;
use crate::plan::{Plan, SIMPLER};
use crate::simulation::RunOutcome;
use crate::suite::run_plan;

/// Maximum number of runs spent on one failure.
const RUNS_MAX: usize = 600;
/// Number of variants tried per simpler plan, since any simplification shifts the remaining random
/// choices.
const VARIANTS: u64 = 4;

/// The state of the search for the simplest failing run.
struct Minimizer {
    best: RunOutcome,
    runs: usize,
}

/// Returns the simplest failing run that can be derived from `failed`.
#[must_use]
pub fn minimize(failed: RunOutcome) -> RunOutcome {
    let mut search = Minimizer { best: failed, runs: 0 };
    loop {
        let runs = search.runs;
        let is_simpler = search.remove_faults() | search.simplify();
        if !is_simpler || search.runs >= RUNS_MAX || search.runs == runs {
            return search.best;
        }
    }
}

impl Minimizer {
    /// Runs several variants of `plan`. Keeps the first that fails and returns whether any did.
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

    /// Removes as many faults as possible, in chunks of halving size. Returns whether any was
    /// removed.
    fn remove_faults(&mut self) -> bool {
        let all = || (1..=self.best.fault_count).collect::<BTreeSet<u64>>();
        let mut kept = self.best.plan.kept_faults.clone().unwrap_or_else(all);
        // Faults scheduled after the failure were never injected.
        kept.retain(|fault_number| *fault_number <= self.best.fault_count);

        let before = kept.len();
        let mut part = before;
        while part > 0 {
            let mut start = 0;
            while start < kept.len() {
                let left_out: Vec<u64> = kept.iter().copied().skip(start).take(part).collect();
                let mut fewer = kept.clone();
                fewer.retain(|fault_number| !left_out.contains(fault_number));
                let plan = Plan { kept_faults: Some(fewer.clone()), ..self.best.plan.clone() };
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
        for (name, _) in if self.best.plan.kind.has_operator() { &[] } else { SIMPLER } {
            let mut plan = self.best.plan.clone();
            if !plan.simpler.contains(name) && plan.simplify(name) {
                is_simpler |= self.attempt(&plan);
            }
        }
        is_simpler
    }
}

/// Formats a failure as the command that reproduces it, its notable events and the violation.
#[must_use]
pub fn script(outcome: &RunOutcome) -> String {
    let RunOutcome { seed, plan, violation, .. } = outcome;
    let mut text = format!("quoin-sim --seed {seed} --members {}", plan.members);
    if let Some((flag, _)) = RunKind::FLAGS.iter().find(|(_, kind)| *kind == plan.kind) {
        write!(text, " {flag}").ok();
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
    if let Some(strikes) = &plan.kept_faults {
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
