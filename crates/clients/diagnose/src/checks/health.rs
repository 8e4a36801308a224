//! Reports the voters that respond but cannot be counted on.

use quoin_health::Impairment;

use super::histories::link_advice;
use crate::{Finding, FindingKind, Observed, ObservedMember, ObservedStatus};

/// Reports each impaired voter that no other check reports.
pub(super) fn impaired(observed: &Observed) -> Vec<Finding> {
    let assessment = observed.assessment();
    let effect = match assessment.tolerance() {
        Some(_) => "it responds, but does not help the cluster to survive a failure",
        None => "too few voters store entries in time, so writes are very slow or fail",
    };

    let finding = |member: &ObservedMember| {
        let impairment = assessment.impairment(member.id)?;
        let is_leaderless = member.status.as_ref().is_some_and(ObservedStatus::is_leaderless);
        let remedy = match impairment {
            Impairment::Down | Impairment::Excluded => return None,
            Impairment::CutOff if is_leaderless => return None,
            Impairment::DiskStalled => "repair or free its disk, or replace the member",
            Impairment::Rebuilding => "stop no other member until the rebuild completes",
            Impairment::Lagging => "unless it is catching up, check its disk and its network",
            Impairment::CutOff | Impairment::Partitioned => link_advice(observed),
        };
        let what = format!("{} {impairment}", member.title());
        Some(
            Finding::new(FindingKind::VoterImpaired, what, vec![effect.to_owned()]).fix("", remedy),
        )
    };
    observed.members.iter().filter_map(finding).collect()
}
