//! Chooses the member to recover from after a lost quorum.
//!
//! Raft orders logs by the term of the last entry, then by its index. etcd reports neither, so the
//! commit index decides if any candidate runs etcd.

use std::cmp::Reverse;

use crate::english::list;
use crate::{Finding, Observed, ObservedMember, ObservedStatus};

/// Adds the members' log positions and the recovery steps to the finding of a lost quorum.
pub(super) fn advise(observed: &Observed, mut finding: Finding) -> Finding {
    let known = rank_members(observed, &mut finding.why);

    // A member that has never started has no data.
    let unknown = observed.members.iter().filter(|it| !it.name.is_empty() && !has_position(it));
    let unknown: Vec<String> = unknown.map(ObservedMember::title).collect();
    if !unknown.is_empty() {
        let unknown = list(&unknown);
        finding.why.push(format!("{unknown} could not be asked, and may have newer data"));
        let note = format!("on {unknown}, if the disk is readable: shows the log position");
        finding = finding.fix("etcdutl recover --dry-run --data-dir DIR", note);
    }

    if !unknown.is_empty() && known.first().is_some_and(|(it, _)| is_excluded(observed, it)) {
        let holders = list(&unknown);
        let note = format!("start {holders}; recovering another member loses acknowledged writes");
        return finding.fix("", note).fix(
            "etcdutl recover --data-dir DIR",
            format!(
                "only if that is impossible: stop all members, and use the \
                 disk of {holders} if it is readable"
            ),
        );
    }

    let newest = match known.first() {
        Some((member, _)) if unknown.is_empty() => member.title(),
        Some((member, _)) => format!("{}, unless another member is newer", member.title()),
        None => "the member with the newest data".to_owned(),
    };
    finding
        .fix("", "only if a quorum cannot be brought back: stop all members, then")
        .fix("etcdutl recover --data-dir DIR", format!("on {newest}; then start only that member"))
}

/// Returns the members whose position is known, newest first, and describes each in `why`.
fn rank_members<'a>(
    observed: &'a Observed,
    why: &mut Vec<String>,
) -> Vec<(&'a ObservedMember, &'a ObservedStatus)> {
    let mut known: Vec<_> = observed.responding().filter(|(it, _)| has_position(it)).collect();
    let has_logs = known.iter().all(|(_, status)| status.last_log_index > 0);
    let position = |status: &ObservedStatus| match has_logs {
        true => (status.last_log_term, status.last_log_index),
        false if status.last_log_index == 0 => (0, status.committed()),
        // A member with a slow disk has committed entries that its files lack.
        false => (0, status.committed().min(status.last_log_index)),
    };
    known.sort_by_key(|(member, status)| (Reverse(position(status)), member.is_learner));

    for (rank, (member, status)) in known.iter().enumerate() {
        let place = match position(status) {
            (term, index) if has_logs => format!("its log ends at term {term}, index {index}"),
            (_, index) => format!("it has committed index {index}"),
        };
        let verdict = match rank {
            _ if is_excluded(observed, member) => {
                "is excluded by the witness, and has missed writes"
            }
            0 => "has the newest data of the members that respond",
            _ if position(status) == position(known[0].1) => "is equally recent",
            _ => "is behind",
        };
        why.push(format!("{} {verdict}: {place}", member.title()));
    }
    known
}

fn is_excluded(observed: &Observed, member: &ObservedMember) -> bool {
    let mut evidence = observed.members.iter().filter_map(|it| it.evidence.as_ref());
    evidence.any(|it| it.excluded.contains(&member.id))
}

fn has_position(member: &ObservedMember) -> bool {
    member.status.as_ref().is_some_and(|it| it.last_log_index > 0 || it.committed() > 0)
}
