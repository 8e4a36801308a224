//! Checks for members that run, but cannot reach each other.

use super::histories::has_conflict;
use crate::{Finding, FindingKind, Observed, ObservedMember};

/// Names each pair of responding members that has no connection.
pub(super) fn broken(observed: &Observed) -> Vec<Finding> {
    // Nodes in conflict reject each other.
    if has_conflict(observed) {
        return Vec::new();
    }

    let members: Vec<&ObservedMember> = observed.responding().map(|(member, _)| member).collect();
    let mut why = Vec::new();
    for (position, one) in members.iter().enumerate() {
        for other in members[position + 1..].iter().filter(|other| is_broken(one, other)) {
            why.push(format!("{} and {} have no connection", one.title(), other.title()));
        }
    }
    if why.is_empty() {
        return Vec::new();
    }

    let finding = Finding::new(FindingKind::BrokenLink, "members cannot reach each other", why);
    let purpose = "on each of those hosts, for the other one; then check routes and firewalls";
    vec![finding.fix("nc -vz HOST 2380", purpose)]
}

/// Returns whether one of the two members reports that it has no connection to the other.
pub(super) fn is_broken(one: &ObservedMember, other: &ObservedMember) -> bool {
    let misses = |from: &ObservedMember, id| from.metrics.is_connected_to(id) == Some(false);
    misses(one, other.id) || misses(other, one.id)
}
