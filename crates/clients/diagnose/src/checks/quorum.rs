//! Checks of the quorum, fault tolerance and leader stability.

use quoin_health::{Impairment, quorum_size};

use super::histories::link_advice;
use super::{recovery, witness};
use crate::english::count;
use crate::metrics::label;
use crate::{Finding, FindingKind, Observed, QuorumState};

/// The number of leader changes per 15 minutes that triggers a finding, as in etcd's alerting rule.
const LEADER_CHANGES: f64 = 4.0;
const QUARTER_OF_AN_HOUR_S: f64 = 900.0;

/// Reports a lost quorum, or a cluster that cannot tolerate another failure.
pub(super) fn voters(observed: &Observed) -> Vec<Finding> {
    let voters = observed.voters().count();
    let alive = observed.voters_up();
    // `witness::half` reports a cluster that runs on a half.
    let is_half =
        alive >= quorum_size(voters, true) && witness::excluded_voters(observed).is_some();
    if voters == 0 || is_half {
        return Vec::new();
    }

    let needed = quorum_size(voters, false);
    let live = count(alive as u64, "is up", "are up");
    let mut why = vec![format!("of {voters} voting members, {live}; a quorum needs {needed}")];
    let health = observed.assessment();
    if lacks_majority(observed) && health.tolerance().is_none() {
        if observed.has_grant() {
            let grant = "the witness has chosen a half, which may still accept writes if it is \
                only cut off from this host";
            why.push(grant.to_owned());
        }
        let what = "the cluster has lost its quorum and cannot accept writes";
        let missing = count((needed - alive) as u64, "more voter", "more voters");
        let first = format!("first try to bring back {missing}, which loses no data");
        let finding = Finding::new(FindingKind::QuorumLost, what, why).fix("", first);
        return vec![recovery::advise(observed, finding)];
    }
    if health.tolerance() > Some(0) {
        return Vec::new();
    }
    // `leader` reports the voters that are cut off, as a critical finding.
    if health.tolerance() == Some(0) && health.impaired().any(|it| it.1 != Impairment::CutOff) {
        let finding = Finding::new(
            FindingKind::NoRedundancy,
            "one more member failure would lose the quorum",
            why,
        );
        let remedy = match alive < voters {
            true => "bring the missing members back online",
            false => "repair the impaired members, and stop no other",
        };
        return vec![finding.fix("", remedy)];
    }
    if voters == 2 && !observed.is_witness_ready() {
        let why = vec!["every write needs both members".to_owned()];
        let what = "a two-member cluster is unavailable if either member fails";
        let finding = Finding::new(FindingKind::TwoMembers, what, why);
        return vec![
            finding
                .ctl("member add NAME --peer-urls=URL", "adds a third member")
                .ctl("witness set URL", "or, if both are quoin: lets either continue alone"),
        ];
    }
    Vec::new()
}

/// Adds to each finding about a missing or impaired voter that writes still work, if they do.
pub(super) fn reassure(observed: &Observed, findings: &mut [Finding]) {
    use FindingKind::{Corrupt, FailingRequests, HistoryConflict, NoLeader, NoSpace};
    use FindingKind::{MemberDown, MemberNotStarted, VoterImpaired};

    // The followers of a leader that has just failed still name it.
    let leader = observed.members.iter().find(|member| Some(member.id) == observed.leader());
    let commits = matches!(observed.quorum(), QuorumState::Available { .. })
        && leader.is_some_and(|leader| observed.impairment(leader).is_none());
    let obstacles = [HistoryConflict, Corrupt, NoSpace, NoLeader, FailingRequests];
    if !commits || findings.iter().any(|finding| obstacles.contains(&finding.kind)) {
        return;
    }

    for finding in findings {
        if [MemberDown, MemberNotStarted, VoterImpaired].contains(&finding.kind) {
            finding.why.push("writes still work, because the cluster has a quorum".to_owned());
        }
    }
}

/// Returns whether too few voters are up to elect a leader without a witness.
fn lacks_majority(observed: &Observed) -> bool {
    observed.voters_up() < quorum_size(observed.voters().count(), false)
}

/// Reports the single voter that a recovery leaves. A member that was founded alone is meant to be.
pub(super) fn one_voter(observed: &Observed) -> Vec<Finding> {
    let has_earlier_data = observed.responding().any(|(member, _)| {
        let histories = member.metrics.labeled("quoin_history_revision");
        // A history's ID starts with its origin, which is 0 for a founding.
        let mut origins =
            histories.filter_map(|(labels, _)| label(labels, "history")?.split('-').next());
        origins.any(|origin| u64::from_str_radix(origin, 16).is_ok_and(|origin| origin != 0))
    });
    if !has_earlier_data || observed.voters().count() != 1 {
        return Vec::new();
    }

    let what = "the cluster has one voter, and tolerates no failure";
    let why =
        vec!["it was recovered, restored or migrated, and no other voter has its data".to_owned()];
    let mut finding = Finding::new(FindingKind::OneVoter, what, why);
    // By default, the cluster rejects a second learner.
    if !observed.members.iter().any(|it| it.is_learner && !it.is_read_replica) {
        let add = "member add NAME --learner --peer-urls=URL";
        finding =
            finding.ctl(add, "adds one member back; start it with the settings that this prints");
    }
    vec![
        finding.ctl(
            "member promote NAME",
            "once the learner has caught up; only then add the next one",
        ),
    ]
}

/// Reports members that have no leader even though a quorum of voters is alive.
pub(super) fn leader(observed: &Observed) -> Vec<Finding> {
    let is_possible = !lacks_majority(observed);
    let lost = observed.responding().filter(|(_, status)| is_possible && status.is_leaderless());
    let why: Vec<String> =
        lost.map(|(member, _)| format!("{} has no leader", member.title())).collect();
    if why.is_empty() {
        return Vec::new();
    }
    let finding = Finding::new(FindingKind::NoLeader, "some members have no leader", why);
    vec![
        finding
            .fix("", link_advice(observed))
            .fix("journalctl -u etcd -n 50", "on the members' hosts: shows the election results"),
    ]
}

/// Reports frequent leader changes.
pub(super) fn leader_changes(observed: &Observed) -> Vec<Finding> {
    const CHANGES: &str = "etcd_server_leader_changes_seen_total";

    let mut why = Vec::new();
    for (member, _) in observed.responding() {
        if let Some(changes) = member.growth(CHANGES).filter(|changes| *changes > 0.0) {
            why.push(format!("{} saw {changes} leader changes during the check", member.title()));
            continue;
        }

        let started = member.metrics.value("process_start_time_seconds");
        let (Some(changes), Some(started)) = (member.metrics.value(CHANGES), started) else {
            continue;
        };
        let quarters = ((observed.time - started) / QUARTER_OF_AN_HOUR_S).max(1.0);
        if changes / quarters >= LEADER_CHANGES {
            let hours = (observed.time - started) / 3600.0;
            why.push(format!("{} saw {changes} leader changes in {hours:.1} h", member.title()));
        }
    }

    if why.is_empty() {
        return Vec::new();
    }

    let note = "for distant members, raise --heartbeat-interval and --election-timeout";
    vec![
        Finding::new(FindingKind::LeaderChanges, "the leader changes frequently", why)
            .fix("", note),
    ]
}
