//! Detects dependency cycles between modules.
//!
//! A cycle of two or three modules is allowed, as one concept split across files. Larger cycles are
//! reported, because their modules cannot be understood, moved or tested separately.

use std::collections::{BTreeMap, BTreeSet};

use petgraph::algo::{greedy_feedback_arc_set, tarjan_scc};
use petgraph::graph::DiGraph;

use super::finding::Finding;
use super::modules::Use;

/// Maximum number of modules in an allowed cycle.
const MAX_MODULES: usize = 3;

/// Returns the size and a finding for each cycle of more than `MAX_MODULES` modules. The finding
/// lists the uses to remove to break the cycle.
pub(super) fn check(uses: &BTreeSet<Use>) -> Vec<(usize, Finding)> {
    let mut findings = Vec::new();
    for cycle in cycles(uses) {
        let inside = |file: &String| cycle.contains(file.as_str());
        let inner = uses.iter().filter(|one| inside(&one.from) && inside(&one.to));
        let names: Vec<&str> = cycle.iter().copied().collect();
        let mut message =
            format!("dependency cycle of {} modules: {}", names.len(), names.join(", "));
        message.push_str("; to break it, remove");
        for ((from, to), uses) in cuts(inner) {
            let (first, others) = (uses[0], uses.len() - 1);
            let more = if others == 0 { String::new() } else { format!(" and {others} more") };
            message
                .push_str(&format!("\n    {from}:{}: {}{more}, of {to}", first.line, first.path));
        }
        findings.push((names.len(), Finding::new(names[0], 0, message)));
    }
    findings
}

/// Returns the strongly connected components that have more than `MAX_MODULES` files.
fn cycles(uses: &BTreeSet<Use>) -> Vec<BTreeSet<&str>> {
    let graph = graph(uses.iter());
    let large = tarjan_scc(&graph).into_iter().filter(|files| files.len() > MAX_MODULES);
    large.map(|files| files.into_iter().map(|file| graph[file]).collect()).collect()
}

/// Returns a small set of uses whose removal breaks all cycles, grouped by source and target file.
fn cuts<'a>(uses: impl Iterator<Item = &'a Use>) -> BTreeMap<(&'a str, &'a str), Vec<&'a Use>> {
    let mut cuts: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for edge in greedy_feedback_arc_set(&graph(uses)) {
        let one: &'a Use = edge.weight();
        cuts.entry((one.from.as_str(), one.to.as_str())).or_default().push(one);
    }
    cuts
}

fn graph<'a>(uses: impl Iterator<Item = &'a Use>) -> DiGraph<&'a str, &'a Use> {
    let mut graph = DiGraph::new();
    let mut nodes = BTreeMap::new();
    for one in uses {
        let [from, to] = [&one.from, &one.to]
            .map(|file| *nodes.entry(file).or_insert_with(|| graph.add_node(file.as_str())));
        graph.add_edge(from, to, one);
    }
    graph
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Asserts the sizes of the reported cycles. Each use is two letters: `"ab"` means that `a`
    /// uses `b`.
    fn check_sizes(uses: &[&str], expected: &[usize]) {
        let one = |(line, pair): (usize, &&str)| {
            let (from, to) = pair.split_at(1);
            Use { from: from.to_owned(), to: to.to_owned(), line, path: format!("{to}::f") }
        };
        let found = check(&uses.iter().enumerate().map(one).collect());
        let sizes: Vec<usize> = found.iter().map(|(size, _)| *size).collect();
        assert_eq!(sizes, expected, "{found:?}");
    }

    #[test]
    fn small_cycles_and_long_chains_pass() {
        check_sizes(&["ab", "ba", "bc", "ca", "cd", "de", "ef", "af"], &[]);
    }

    #[test]
    fn cycle_of_four_is_reported() {
        check_sizes(&["ab", "bc", "cd", "da"], &[4]);
        check_sizes(&["ab", "ba", "bc", "cb", "cd", "dc", "xy"], &[4]);
    }

    #[test]
    fn finding_names_use_that_breaks_cycle() {
        let uses = ["ab", "bc", "cd", "da"].map(|pair| {
            let (from, to) = pair.split_at(1);
            Use { from: from.to_owned(), to: to.to_owned(), line: 7, path: format!("{to}::f") }
        });
        let found = check(&uses.into_iter().collect());
        let message = &found[0].1.message;
        assert_eq!(message.lines().count(), 2, "{message}");
        assert!(message.contains(":7: "), "{message}");
    }
}
