//! Checks of a member's disk budget: free space, failing checkpoints, and the NOSPACE alarm that
//! either of them causes on a quorum.
//!
//! etcd reports none of this. A quoin without a disk budget reports only its free space, and exits
//! on a full disk.

use quoin_gocompat::size;
use quoin_health::Obstacle;

use crate::metrics::label;
use crate::{Finding, FindingKind, Observed, ObservedMember, ObservedStatus, Severity};

/// The free disk space needed for the next two WAL segments.
const LOG_SEGMENTS_BYTES: u64 = 128_000_000;
/// The headroom is low below [`LOG_SEGMENTS_BYTES`] plus this fraction of the database. The alert
/// `QuoinDiskNearlyFull` has the same threshold.
const HEADROOM_DATABASE_DIVISOR: u64 = 4;
/// With this much headroom, a member no longer keeps its alarm for lack of space.
const RESUME_BYTES: u64 = 8 << 20;

/// Reports disks that are full or nearly full.
pub(super) fn free_space(observed: &Observed) -> Vec<Finding> {
    let mut why = Vec::new();
    let mut severity = Severity::Warning;
    let mut has_budget = false;
    for (member, status) in observed.responding() {
        let shortfall = directory_shortfall(member, status);
        let needed = LOG_SEGMENTS_BYTES + status.db_bytes / HEADROOM_DATABASE_DIVISOR;
        let headroom = headroom(member);
        if member.metrics.is_empty() && observed.withdrawal(member) == Some(Obstacle::DiskFull) {
            why.push(format!("{} is short of space, and refuses clients", member.title()));
            severity = Severity::Critical;
            continue;
        }
        if shortfall.is_none() && headroom.is_none_or(|headroom| headroom >= needed) {
            continue;
        }

        let title = member.title();
        why.extend(shortfall);
        why.extend(super::kept::describe(member));
        why.push(match headroom {
            None => format!("{title} exits if a write fails"),
            Some(_) if is_full(member) => format!("{title} has little more than its reserve left"),
            Some(bytes) => format!("{title} can write {} before it needs its reserve", size(bytes)),
        });
        has_budget |= headroom.is_some();
        if headroom.is_none() || is_full(member) {
            severity = Severity::Critical;
        }
    }
    if why.is_empty() {
        return Vec::new();
    }

    let finding = Finding::new(FindingKind::DiskFull, "a disk is full or nearly full", why)
        .fix("df -h", "on the member's host: shows which file system is full")
        .fix("", "enlarge the file system or delete other files; never delete the member's files");
    let mut finding = Finding { severity, ..finding };
    // Without a budget, a compaction needs free space before it frees any.
    if has_budget {
        let compact = format!("compaction --physical {}", observed.revision());
        finding = finding.ctl(compact, super::space::COMPACTION_NOTE);
    }
    vec![finding]
}

/// Describes the first directory of `member` that lacks free space. The reserve that a member holds
/// does not count as free, because the member lacks space before it uses that.
fn directory_shortfall(member: &ObservedMember, status: &ObservedStatus) -> Option<String> {
    member.metrics.labeled("quoin_disk_available_bytes").find_map(|(labels, available)| {
        let dir = label(labels, "dir")?;
        let available = available as u64;
        // A snapshot from the leader is stored alongside the state that it replaces.
        let snapshot_bytes = if dir == "data" { status.db_bytes } else { 0 };
        let needed = LOG_SEGMENTS_BYTES.saturating_add(snapshot_bytes);
        (available < needed).then(|| {
            let (title, available, needed) = (member.title(), size(available), size(needed));
            format!("{title} has {available} free in its --{dir}-dir and may need {needed}")
        })
    })
}

/// Reports each member whose last checkpoint failed.
pub(super) fn checkpoints(observed: &Observed) -> Vec<Finding> {
    let failing = observed.members.iter().filter(|member| fails_checkpoints(member));
    let findings = failing.map(|member| {
        let what = format!("{} cannot write checkpoints", member.title());
        let why = "its last checkpoint failed, and its WAL grows until one succeeds".to_owned();
        let finding = Finding::new(FindingKind::CheckpointsFailing, what, vec![why])
            .fix(
                "journalctl -u etcd | grep 'failed to save snapshot'",
                "on its host: shows the error",
            )
            .fix("", "make its --data-dir writable again; the member retries automatically");
        if is_full(member) { finding.caused_by(FindingKind::DiskFull) } else { finding }
    });
    findings.collect()
}

/// Reports each member whose `member/snap/db` is late.
pub(super) fn database(observed: &Observed) -> Vec<Finding> {
    let findings = observed.members.iter().filter_map(|member| {
        let seconds = member.late_database_seconds()?;
        let what = format!("member/snap/db of {} is {seconds} s old", member.title());
        let why = "a copy of that file lacks the writes since then".to_owned();
        let finding = Finding::new(FindingKind::DatabaseLate, what, vec![why])
            .fix("journalctl -u etcd | grep 'failed to update'", "on its host: shows any error")
            .fix("", "without an error, its disk is too slow for the writes")
            .fix("", "if its disk cannot hold the file, --snap-db-max-age=0 turns it off")
            .ctl("snapshot save FILE", "takes a current backup meanwhile");
        Some(if is_full(member) { finding.caused_by(FindingKind::DiskFull) } else { finding })
    });
    findings.collect()
}

/// Explains the NOSPACE alarm of `member`, if its disk budget keeps the alarm active.
pub(super) fn alarm(member: &ObservedMember) -> Option<Finding> {
    if !has_pressure(member) {
        return None;
    }
    let title = member.title();
    let (cause, reason, remedy) = if is_full(member) {
        (FindingKind::DiskFull, "is out of disk space", "free space on its disk")
    } else if fails_checkpoints(member) {
        (FindingKind::CheckpointsFailing, "cannot write checkpoints", "fix its checkpoints")
    } else {
        // A long WAL is normal while a checkpoint is behind, so it explains no alarm.
        return None;
    };

    let what = format!("the cluster rejects writes because {title} {reason}");
    let why = vec![format!("{title} has an active NOSPACE alarm")];
    let finding = Finding::new(FindingKind::NoSpace, what, why)
        .fix("", format!("{remedy}; the alarm then clears by itself"));
    Some(finding.caused_by(cause))
}

/// Returns the bytes that `member` can write before it lacks space, if it has a disk budget.
fn headroom(member: &ObservedMember) -> Option<u64> {
    member.metrics.value("quoin_disk_headroom_bytes").map(|bytes| bytes as u64)
}

/// Returns whether the disk budget would keep an alarm active, for space or for a long WAL.
fn has_pressure(member: &ObservedMember) -> bool {
    member.metrics.value("quoin_disk_pressure") > Some(0.0)
}

fn is_full(member: &ObservedMember) -> bool {
    has_pressure(member) && headroom(member).is_some_and(|bytes| bytes < RESUME_BYTES)
}

fn fails_checkpoints(member: &ObservedMember) -> bool {
    member.metrics.value("quoin_checkpoints_failing") > Some(0.0)
}
