//! Reports the members that respond but cannot be counted on.

use quoin_health::Impairment;

use super::histories::link_advice;
use super::members::replace_command;
use crate::{Finding, FindingKind, Observed, ObservedMember, ObservedStatus};

/// Reports each impaired member that no other check reports.
pub(super) fn impaired(observed: &Observed) -> Vec<Finding> {
    observed.members.iter().filter_map(|member| finding(observed, member)).collect()
}

fn finding(observed: &Observed, member: &ObservedMember) -> Option<Finding> {
    let impairment = observed.impairment(member)?;
    let is_leaderless = member.status.as_ref().is_some_and(ObservedStatus::is_leaderless);
    let remedy = match impairment {
        Impairment::Down | Impairment::Excluded => return None,
        Impairment::Conceded => return None,
        Impairment::Diverged => return Some(diverged(observed, member)),
        Impairment::CutOff if is_leaderless => return None,
        Impairment::DiskStalled => "repair or free its disk, or replace the member",
        Impairment::Rebuilding if member.is_learner => "wait until the rebuild completes",
        Impairment::Rebuilding => "stop no other member until the rebuild completes",
        Impairment::Lagging => "unless it is catching up, check its disk and its network",
        Impairment::CutOff | Impairment::Partitioned => link_advice(observed),
    };

    let effect = if member.is_read_replica {
        "its clients' writes and linearizable reads may fail, but the voters are not affected"
    } else if member.is_learner {
        "it could not replace a voter"
    } else if observed.assessment().tolerance().is_some() {
        "it responds, but does not help the cluster to survive a failure"
    } else {
        "too few voters store entries in time, so writes are very slow or fail"
    };

    let kind =
        if member.is_learner { FindingKind::LearnerImpaired } else { FindingKind::VoterImpaired };
    let what = format!("{} {impairment}", member.title());
    Some(Finding::new(kind, what, vec![effect.to_owned()]).fix("", remedy))
}

fn diverged(observed: &Observed, member: &ObservedMember) -> Finding {
    let what = format!("{} {}", member.title(), Impairment::Diverged);
    let why = vec!["the other members agree with each other, and keep serving".to_owned()];
    Finding::new(FindingKind::Corrupt, what, why)
        .fix("journalctl -u etcd -n 50", "on its host: shows whether it is rebuilt automatically")
        .ctl(replace_command(observed, member), "if not; then stop it, and move its data away")
}
