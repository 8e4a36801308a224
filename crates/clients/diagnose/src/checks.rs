//! The checks: one function for each kind of finding, or for a group of mutually exclusive kinds.
//!
//! Each check receives the whole observation. Data that a member did not report never causes a
//! finding.

mod autopilot;
mod backups;
mod clients;
mod disk;
mod growth;
mod health;
mod held_version;
mod histories;
mod kept;
mod links;
mod load;
mod members;
mod migration;
mod quorum;
mod recovery;
mod space;
mod times;
mod witness;

pub use held_version::HeldVersion;

use crate::{Finding, FindingKind, Observed};

/// Runs all checks and returns the findings, unordered. If the quorum is lost, drops the
/// remediation steps that need one.
pub(crate) fn all(observed: &Observed) -> Vec<Finding> {
    const CHECKS: [fn(&Observed) -> Vec<Finding>; 41] = [
        members::foreign,
        histories::conflict,
        histories::stale_v2,
        members::unresponsive,
        health::impaired,
        members::lagging,
        members::versions,
        held_version::held,
        members::learners,
        quorum::voters,
        quorum::one_voter,
        quorum::leader,
        quorum::leader_changes,
        witness::unusable,
        witness::half,
        space::corrupt,
        space::full,
        space::unknown_alarms,
        disk::free_space,
        disk::checkpoints,
        disk::database,
        kept::files,
        space::history,
        space::free,
        space::large_values,
        space::leases,
        times::clocks,
        times::certificates,
        load::disks,
        links::broken,
        load::networks,
        load::limits,
        migration::limits,
        load::hot_prefix,
        clients::flooding,
        clients::stalled,
        load::watchers,
        load::requests,
        backups::stale,
        autopilot::waiting,
        autopilot::decisions,
    ];

    let mut findings: Vec<Finding> = CHECKS.iter().flat_map(|check| check(observed)).collect();
    if findings.iter().any(|finding| finding.kind == FindingKind::QuorumLost) {
        for finding in &mut findings {
            finding.fix.retain(|step| !step.needs_quorum());
        }
    }
    quorum::reassure(observed, &mut findings);

    for step in findings.iter_mut().flat_map(|finding| &mut finding.fix) {
        step.aim(&observed.target);
    }
    findings
}

/// Returns remarks that are not problems of the running cluster.
pub(crate) fn notes(observed: &Observed) -> Vec<String> {
    backups::missing(observed).into_iter().collect()
}
