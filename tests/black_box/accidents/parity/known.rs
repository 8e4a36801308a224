//! Finds the steps in which quoin is worse than etcd, and looks them up in `known.txt`.

use std::collections::BTreeSet;

use super::observation::{Check, Failure};
use super::run::Step;

/// A situation in which quoin is known to be worse than etcd.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct KnownCase {
    /// A seed that shows the case.
    pub(super) seed: u64,
    /// The name of the step. It may end with an accident that overlaps.
    step: String,
    /// The checks that may be worse.
    checks: BTreeSet<Check>,
}

/// A step in which quoin is worse.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Difference {
    pub(super) causes: Vec<String>,
    pub(super) worse: BTreeSet<Failure>,
}

impl Difference {
    /// Returns whether the `known` cases together account for every failure.
    pub(super) fn is_listed(&self, known: &[KnownCase]) -> bool {
        self.worse.iter().all(|(check, _)| known.iter().any(|case| case.explains(self, *check)))
    }

    /// Returns whether an earlier run has shown a part of this difference.
    pub(super) fn repeats(&self, earlier: &Self) -> bool {
        self.causes == earlier.causes && !self.worse.is_disjoint(&earlier.worse)
    }
}

impl KnownCase {
    pub(super) fn all() -> Vec<Self> {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/black_box/accidents/parity/known.txt");
        let text = std::fs::read_to_string(path).expect("the list exists");
        let cases = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
        cases.map(Self::parse).collect()
    }

    fn parse(line: &str) -> Self {
        let fields: Vec<&str> = line.split('|').map(str::trim).collect();
        let [seed, step, checks] = fields[..] else { panic!("known.txt: {line:?}") };
        let checks = checks.split(' ').map(Check::parse).collect();
        Self { seed: seed.parse().expect("a seed"), step: step.to_owned(), checks }
    }

    /// Returns whether this case accounts for a part of `difference`.
    pub(super) fn shows_in(&self, difference: &Difference) -> bool {
        difference.worse.iter().any(|(check, _)| self.explains(difference, *check))
    }

    fn explains(&self, difference: &Difference, check: Check) -> bool {
        let is_cause = |name: &str| difference.causes.iter().any(|cause| cause == name);
        self.step.split(" with ").all(is_cause) && self.checks.contains(&check)
    }
}

/// Compares two runs of one scenario.
///
/// A lost write stays lost, so a failed safety check counts only in the first of consecutive steps.
pub(super) fn differences(ours: &[Step], theirs: &[Step]) -> Vec<Difference> {
    assert_eq!(ours.len(), theirs.len(), "both runs have the same steps");
    let mut found = Vec::new();
    let mut repeated = BTreeSet::new();

    for (ours, theirs) in ours.iter().zip(theirs) {
        let mut worse = ours.seen.worse_than(&theirs.seen);
        let checks = worse.iter().map(|(check, _)| *check);
        let unsafe_now = checks.filter(|check| check.is_safety()).collect();
        worse.retain(|(check, _)| !repeated.contains(check));
        repeated = unsafe_now;

        if !worse.is_empty() {
            found.push(Difference { causes: ours.causes.clone(), worse });
        }
    }
    found
}

#[test]
fn known_case_hides_neither_another_check_nor_a_later_difference() {
    let ours = "step A: Goal@all\nstep B with A: Goal@all\tLock@all\n\
                step C: Lock@all\nstep D: Goal@all";
    let theirs = "step A:\nstep B with A:\nstep C:\nstep D:";
    let found = differences(&Step::parse_all(ours), &Step::parse_all(theirs));

    for (case, expected) in [
        ("0 | A | Goal", [true, false, false]),
        ("0 | A | Goal Lock", [true, true, false]),
        ("0 | B with A | Goal Lock", [false, true, false]),
        ("0 | D | Read", [false, false, false]),
    ] {
        let explained = found.iter().map(|it| it.is_listed(&[KnownCase::parse(case)]));
        assert_eq!(explained.collect::<Vec<bool>>(), expected, "{case}");
    }
}
