//! Checks of the witness. `docs/internals/witness.md` defines a half and a grant.

use crate::english::count;
use crate::{Finding, FindingKind, Observed, ObservedMember};

const TOMBSTONE_PENDING: &str = "quoin_witness_tombstone_pending";

/// Reports voters that cannot use the witness.
pub(super) fn unusable(observed: &Observed) -> Vec<Finding> {
    if let Some(recovered) = observed.members.iter().find(|it| it.is_set(TOMBSTONE_PENDING)) {
        return vec![pending_tombstone(recovered)];
    }

    let Some(first) = observed.without_witness().next() else { return Vec::new() };
    let why = observed
        .without_witness()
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
    let excluded = count(excluded as u64, "voter", "voters");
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
pub(super) fn excluded_voters(observed: &Observed) -> Option<usize> {
    let led = observed.responding().filter(|(_, status)| status.leader != 0);
    let reports = led.filter_map(|(member, status)| {
        Some((status.leader == status.member_id, member.excluded_voters()?))
    });
    reports.max().map(|(_, excluded)| excluded).filter(|excluded| *excluded > 0)
}
