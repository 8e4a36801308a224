//! Checks of the witness, which lets half of an even number of voters act as a quorum.

use crate::english::count;
use crate::{Finding, FindingKind, Observed, ObservedMember};

const NEEDED: &str = "quoin_witness_needed";
const READY: &str = "quoin_witness_ready";
const TOMBSTONE_PENDING: &str = "quoin_witness_tombstone_pending";
const EXCLUDED: &str = "quoin_witness_excluded_voters";

/// Reports voters that cannot use the witness.
pub(super) fn unusable(observed: &Observed) -> Vec<Finding> {
    if let Some(recovered) = observed.members.iter().find(|it| is_set(it, TOMBSTONE_PENDING)) {
        return vec![pending_tombstone(recovered)];
    }

    // The console has the metrics of only one member.
    let is_in_use = dependents(observed).next().is_some();
    let failing = observed.members.iter().filter(|member| match &member.evidence {
        Some(evidence) => is_in_use && !member.is_learner && !evidence.writes_witness,
        None => member.status.is_some() && is_set(member, NEEDED) && !is_set(member, READY),
    });
    let Some(first) = failing.clone().next() else { return Vec::new() };
    let why = failing
        .map(|member| format!("{} cannot read or write its record", member.title()))
        .collect();
    let what = "the witness is unusable, so it cannot help if a member fails";
    vec![
        Finding::new(FindingKind::WitnessUnusable, what, why)
            .ctl_at(&first.endpoint, "witness status", "shows the error")
            .fix("", "start the witness with its data, or fix the access to it")
            .ctl("witness set URL", "only if it is permanently lost: replaces it"),
    ]
}

fn pending_tombstone(recovered: &ObservedMember) -> Finding {
    let what = "the members from before the recovery may still accept writes";
    let why = "their witness is unusable, so their record has not been retired".to_owned();
    Finding::new(FindingKind::WitnessUnusable, what, vec![why])
        .fix("", "stop the former members, and make sure that they never start again")
        .ctl_at(&recovered.endpoint, "witness status", "shows the error")
        .ctl("witness remove", "only if it is permanently lost: stops trying")
}

/// Reports that the cluster commits with half of its voters.
pub(super) fn half(observed: &Observed) -> Vec<Finding> {
    let Some(excluded) = excluded_voters(observed) else { return Vec::new() };
    let excluded = count(excluded, "voter", "voters");
    let why = vec![format!("the witness lets the cluster continue without {excluded}")];
    let what = "new writes are on only half of the voters";
    vec![
        Finding::new(FindingKind::ReducedRedundancy, what, why)
            .ctl("witness status", "names the excluded members")
            .fix("", "start or reconnect them; redundancy returns when they have caught up"),
    ]
}

/// Returns the number of excluded voters if the cluster has a leader that commits with a half.
///
/// Followers are consulted only if the leader did not respond, because their view can be stale.
pub(super) fn excluded_voters(observed: &Observed) -> Option<u64> {
    let led = observed.responding().filter(|(_, status)| status.leader != 0);
    let reports = led.filter_map(|(member, status)| {
        Some((status.leader == status.member_id, member.metrics.value(EXCLUDED)? as u64))
    });
    reports.max().map(|(_, excluded)| excluded).filter(|excluded| *excluded > 0)
}

/// Returns whether any member has seen a grant, including a member outside the granted half.
pub(super) fn has_grant(observed: &Observed) -> bool {
    observed.responding().any(|(member, _)| is_set(member, EXCLUDED))
}

/// Returns whether there is a witness that all responding voters can use.
pub(super) fn is_ready(observed: &Observed) -> bool {
    let mut dependents = dependents(observed).peekable();
    dependents.peek().is_some() && dependents.all(|member| is_set(member, READY))
}

/// Returns the responding members that would need the witness after a failure.
fn dependents(observed: &Observed) -> impl Iterator<Item = &ObservedMember> + Clone {
    observed.members.iter().filter(|member| member.status.is_some() && is_set(member, NEEDED))
}

fn is_set(member: &ObservedMember, gauge: &str) -> bool {
    member.metrics.value(gauge).is_some_and(|value| value > 0.0)
}
