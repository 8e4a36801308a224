//! Rules that are younger than the code: where a crate still breaks one, the figure may only fall.

use std::collections::BTreeMap;

use super::finding::Finding;

/// A rule whose findings are counted for each crate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rule {
    /// Modules in circles that are too large.
    Cycles,
    /// Lines that are too long.
    Columns,
    /// Parameters that are tuples.
    Tuples,
}

/// What is still accepted. Take a line away when its figure reaches zero; add none.
const ACCEPTED: &[(Rule, &str, usize)] = &[
    (Rule::Columns, "bbolt", 2),
    (Rule::Columns, "config", 26),
    (Rule::Columns, "log", 4),
    (Rule::Columns, "raft", 2),
    (Rule::Columns, "store", 49),
    (Rule::Columns, "etcdutl", 5),
    (Rule::Columns, "wal", 2),
];

/// A finding of a counted rule, and by how much it raises the figure of its crate.
#[derive(Clone, Debug)]
pub(super) struct Counted {
    pub(super) rule: Rule,
    pub(super) crate_name: String,
    pub(super) figure: usize,
    pub(super) finding: Finding,
}

/// The findings that count, and remarks on figures that can be lowered.
pub(super) fn check(counted: Vec<Counted>) -> (Vec<Finding>, Vec<String>) {
    check_against(ACCEPTED, counted)
}

fn check_against(
    accepted: &[(Rule, &str, usize)],
    counted: Vec<Counted>,
) -> (Vec<Finding>, Vec<String>) {
    let mut figures: BTreeMap<(Rule, &str), usize> = BTreeMap::new();
    for one in &counted {
        *figures.entry((one.rule, &one.crate_name)).or_default() += one.figure;
    }
    let limit = |rule: Rule, name: &str| {
        let entry = accepted.iter().find(|entry| (entry.0, entry.1) == (rule, name));
        entry.map_or(0, |entry| entry.2)
    };
    let mut remarks = Vec::new();
    for &(rule, name, limit) in accepted {
        let figure = figures.get(&(rule, name)).copied().unwrap_or(0);
        if figure < limit {
            remarks.push(format!("{rule:?} of {name}: {figure}, lower the accepted {limit}"));
        }
    }
    // All findings of the crate are shown: nobody knows which of them is the new one.
    let is_over = |one: &&Counted| {
        figures[&(one.rule, one.crate_name.as_str())] > limit(one.rule, &one.crate_name)
    };
    (counted.iter().filter(is_over).map(|one| one.finding.clone()).collect(), remarks)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Findings of one rule in the crate `raft` with these figures.
    fn found(figures: &[usize]) -> Vec<Counted> {
        let one = |&figure: &usize| Counted {
            rule: Rule::Tuples,
            crate_name: "raft".to_owned(),
            figure,
            finding: Finding::new("a.rs", figure, "takes a tuple"),
        };
        figures.iter().map(one).collect()
    }

    #[test]
    fn a_figure_may_fall_but_not_rise() {
        let accepted = [(Rule::Tuples, "raft", 3)];
        let check = |figures: &[usize]| {
            let (findings, remarks) = check_against(&accepted, found(figures));
            (findings.len(), remarks.len())
        };
        assert_eq!(check(&[1, 2]), (0, 0));
        assert_eq!(check(&[1, 2, 1]), (3, 0));
        assert_eq!(check(&[2]), (0, 1));
        assert_eq!(check(&[]), (0, 1));
    }

    #[test]
    fn an_exception_is_for_one_rule_and_one_crate() {
        for accepted in [(Rule::Cycles, "raft", 9), (Rule::Tuples, "store", 9)] {
            assert_eq!(check_against(&[accepted], found(&[1])).0.len(), 1);
        }
    }
}
