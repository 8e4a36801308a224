//! Applies the health model, and reports the voters that respond but cannot be counted on.

use quoin_health::{Assessment, HealthEvidence, Impairment, VoterReport, assess};

use super::members::is_alive;
use super::witness;
use crate::{Finding, FindingKind, Observed, ObservedMember};

pub(super) fn assessment(observed: &Observed) -> Assessment {
    // For an older release, only the metrics describe the witness.
    let scraped =
        HealthEvidence { writes_witness: witness::is_ready(observed), ..HealthEvidence::default() };
    let report = |voter: &ObservedMember| {
        let status = voter.status.as_ref().filter(|status| status.has_raft_state());
        VoterReport {
            id: voter.id,
            is_up: is_alive(observed, voter),
            leader: status.map(|status| status.leader),
            term: status.map_or(0, |status| status.last_log_term),
            evidence: voter.evidence.as_ref().unwrap_or(&scraped).clone(),
        }
    };
    let voters = observed.members.iter().filter(|member| member.id != 0 && !member.is_learner);
    assess(&voters.map(report).collect::<Vec<_>>())
}

/// Reports each impaired voter that no other check reports.
pub(super) fn impaired(observed: &Observed) -> Vec<Finding> {
    let assessment = assessment(observed);
    let effect = match assessment.tolerance() {
        Some(_) => "it responds, but does not help the cluster to survive a failure",
        None => "too few voters store entries in time, so writes are very slow or fail",
    };

    let finding = |member: &ObservedMember| {
        let impairment = assessment.impairment(member.id)?;
        let remedy = match impairment {
            Impairment::Down | Impairment::CutOff | Impairment::Excluded => return None,
            Impairment::DiskStalled => "repair or free its disk, or replace the member",
            Impairment::Rebuilding => "stop no other member until the rebuild completes",
            Impairment::Lagging => "unless it is catching up, check its disk and its network",
            Impairment::Partitioned => {
                "check that the members can reach each other's peer URLs quickly"
            }
        };
        let what = format!("{} {impairment}", member.title());
        Some(
            Finding::new(FindingKind::VoterImpaired, what, vec![effect.to_owned()]).fix("", remedy),
        )
    };
    observed.members.iter().filter_map(finding).collect()
}
