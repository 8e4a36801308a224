//! Orders findings: the most urgent first, and causes before their effects.

use std::cmp::Reverse;

use crate::{Finding, FindingKind, Severity};

/// Sorts the findings and completes `follows_from` for each.
pub(crate) fn arrange(mut findings: Vec<Finding>) -> Vec<Finding> {
    let found: Vec<FindingKind> = findings.iter().map(|finding| finding.kind).collect();
    // A cause is as urgent as its most severe effect. Causes are declared before their effects, so
    // one pass in reverse order also propagates urgency to indirect causes.
    findings.sort_by_key(|finding| Reverse(finding.kind));
    let mut urgency: Vec<(FindingKind, Severity)> = Vec::new();
    for finding in &mut findings {
        let causes = finding.kind.facts().causes.iter().filter(|cause| found.contains(cause));
        finding.follows_from.extend(causes);
        let raised = urgency.iter().filter(|(kind, _)| *kind == finding.kind);
        let urgent = raised.map(|(_, urgent)| *urgent).fold(finding.severity, Severity::max);
        urgency.push((finding.kind, urgent));
        urgency.extend(finding.follows_from.iter().map(|cause| (*cause, urgent)));
    }
    let urgency = |kind: FindingKind| urgency.iter().filter(|it| it.0 == kind).map(|it| it.1).max();
    findings.sort_by_cached_key(|it| (Reverse(urgency(it.kind)), it.kind, it.what.clone()));
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn order(kinds: &[FindingKind]) -> Vec<FindingKind> {
        let findings = kinds.iter().map(|kind| Finding::new(*kind, "", Vec::new())).collect();
        arrange(findings).into_iter().map(|finding| finding.kind).collect()
    }

    #[test]
    fn causes_come_first_and_inherit_urgency_of_effects() {
        for expected in [
            &[FindingKind::MemberDown, FindingKind::QuorumLost][..],
            &[FindingKind::MemberDown, FindingKind::NoRedundancy, FindingKind::LeaderChanges],
            &[FindingKind::NoSpace, FindingKind::FailingRequests],
            &[FindingKind::SlowDisk, FindingKind::LeaderChanges, FindingKind::SlowRequests],
            // A slow disk is only a warning, unless it causes a critical finding such as
            // `NoLeader`.
            &[FindingKind::NoSpace, FindingKind::SlowDisk],
            &[
                FindingKind::NoSpace,
                FindingKind::SlowDisk,
                FindingKind::NoLeader,
                FindingKind::QuotaNear,
            ],
            &[FindingKind::ClockSkew, FindingKind::CertificateExpired, FindingKind::MemberDown],
            &[FindingKind::CertificateEnding, FindingKind::VersionsDiffer],
        ] {
            let mut given = expected.to_vec();
            given.reverse();
            assert_eq!(order(&given), expected);
        }
    }

    #[test]
    fn finding_lists_its_causes() {
        let kinds = [FindingKind::FailingRequests, FindingKind::SlowDisk, FindingKind::NoSpace];
        let findings = kinds.map(|kind| Finding::new(kind, "", Vec::new()));
        let last = arrange(findings.to_vec()).pop().unwrap();
        assert_eq!(last.follows_from, [FindingKind::NoSpace, FindingKind::SlowDisk]);
    }
}
