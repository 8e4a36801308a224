//! Per-crate allowances for existing rule violations. A crate's count may decrease but never
//! increase.

use std::collections::BTreeMap;

use super::finding::Finding;

/// A rule whose violations are counted per crate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rule {
    /// Modules in oversized dependency cycles.
    Cycles,
    /// Lines that are too long.
    Columns,
    /// Function parameters of tuple type.
    Tuples,
}

/// Allowed violation counts by rule and crate. Remove an entry when its count reaches zero, and
/// never add one.
const ALLOWANCES: &[(Rule, &str, usize)] = &[];

/// A finding, and the amount that it adds to its crate's violation count.
#[derive(Clone, Debug)]
pub(super) struct CountedFinding {
    pub(super) rule: Rule,
    pub(super) crate_name: String,
    pub(super) count: usize,
    pub(super) finding: Finding,
}

/// Returns the findings of crates that exceed their allowance, and notes about allowances that can
/// be lowered.
pub(super) fn check(counted: Vec<CountedFinding>) -> (Vec<Finding>, Vec<String>) {
    check_against(ALLOWANCES, counted)
}

fn check_against(
    accepted: &[(Rule, &str, usize)],
    counted: Vec<CountedFinding>,
) -> (Vec<Finding>, Vec<String>) {
    let mut counts: BTreeMap<(Rule, &str), usize> = BTreeMap::new();
    for one in &counted {
        *counts.entry((one.rule, &one.crate_name)).or_default() += one.count;
    }

    let mut notes = Vec::new();
    for &(rule, name, limit) in accepted {
        let count = counts.get(&(rule, name)).copied().unwrap_or(0);
        if count < limit {
            notes.push(format!("{rule:?} in {name}: {count} left, lower the limit of {limit}"));
        }
    }

    // Report all of the crate's findings, because the new one cannot be identified.
    let limit = |rule: Rule, name: &str| {
        let entry = accepted.iter().find(|entry| (entry.0, entry.1) == (rule, name));
        entry.map_or(0, |entry| entry.2)
    };
    let is_over = |one: &&CountedFinding| {
        counts[&(one.rule, one.crate_name.as_str())] > limit(one.rule, &one.crate_name)
    };
    (counted.iter().filter(is_over).map(|one| one.finding.clone()).collect(), notes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns one `Rule::Tuples` finding in the crate `raft` for each count in `counts`.
    fn found(counts: &[usize]) -> Vec<CountedFinding> {
        let one = |&count: &usize| CountedFinding {
            rule: Rule::Tuples,
            crate_name: "raft".to_owned(),
            count,
            finding: Finding::new("a.rs", count, "takes a tuple"),
        };
        counts.iter().map(one).collect()
    }

    #[test]
    fn count_may_decrease_but_not_increase() {
        let accepted = [(Rule::Tuples, "raft", 3)];
        let check = |counts: &[usize]| {
            let (findings, notes) = check_against(&accepted, found(counts));
            (findings.len(), notes.len())
        };
        assert_eq!(check(&[1, 2]), (0, 0));
        assert_eq!(check(&[1, 2, 1]), (3, 0));
        assert_eq!(check(&[2]), (0, 1));
        assert_eq!(check(&[]), (0, 1));
    }

    #[test]
    fn allowance_applies_to_one_rule_and_crate() {
        for accepted in [(Rule::Cycles, "raft", 9), (Rule::Tuples, "store", 9)] {
            assert_eq!(check_against(&[accepted], found(&[1])).0.len(), 1);
        }
    }
}
