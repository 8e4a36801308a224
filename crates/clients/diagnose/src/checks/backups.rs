//! Checks for missing or stale backups.

use crate::{Finding, FindingKind, Observed, ObservedMember};

const SNAPSHOT: &str = "quoin_backup_last_snapshot_timestamp_seconds";
const SHIPPED: &str = "quoin_backup_last_shipped_timestamp_seconds";
const VERIFIED: &str = "quoin_backup_last_verified_timestamp_seconds";
const SAVE: &str = "snapshot save backup.db";
const FAILURES: &str = "quoin_backup_failures_total";

/// Each timestamp gauge, with its maximum age in minutes and a description. The limits are far
/// above the default intervals, because members do not export their configured intervals.
const AGES_MAX: [(&str, u64, &str); 3] = [
    (SHIPPED, 15, "changes were last shipped"),
    (SNAPSHOT, 48 * 60, "the newest snapshot was taken"),
    (VERIFIED, 48 * 60, "a test restore last succeeded"),
];

/// Reports a continuous backup that is enabled but stale or missing.
pub(super) fn stale(observed: &Observed) -> Vec<Finding> {
    // One member with a recent backup is enough.
    let highest = |name| {
        let values = observed.responding().filter_map(|(member, _)| member.metrics.value(name));
        values.reduce(f64::max)
    };

    // A member whose metrics are unknown may be the one that ships the backup. Only its status
    // shows how recent that is.
    let unscraped = observed.responding().filter(|(it, _)| it.metrics.is_empty());
    let is_partial = unscraped.clone().any(|(_, status)| status.has_backup);
    let shipped = unscraped.map(|(_, status)| status.backup_unix_ms as f64 / 1000.0);
    let shipped = shipped.chain(highest(SHIPPED)).reduce(f64::max);
    let Some(failures) = is_partial.then_some(0.0).or_else(|| highest(FAILURES)) else {
        return Vec::new();
    };

    let newest = |name| {
        let time = if name == SHIPPED { shipped } else { highest(name).filter(|_| !is_partial) };
        // A timestamp of zero means "never".
        time.filter(|time| *time > 0.0)
    };

    let too_old = AGES_MAX.into_iter().filter_map(|(name, minutes_max, what)| {
        let minutes = (observed.time - newest(name)?) as u64 / 60;
        (minutes >= minutes_max)
            .then(|| format!("{what} {} h {} min ago", minutes / 60, minutes % 60))
    });
    let mut why: Vec<String> = too_old.collect();
    if failures > 0.0 && newest(SNAPSHOT).and(newest(SHIPPED)).is_none() {
        why.push("no member has completed a backup since it started".to_owned());
    } else if failures > 0.0 && highest(VERIFIED).is_some() && newest(VERIFIED).is_none() {
        why.push("no test restore has succeeded".to_owned());
    }

    if why.is_empty() {
        return Vec::new();
    }

    why.extend((failures > 0.0).then(|| format!("failed attempts: {failures}")));
    vec![
        Finding::new(FindingKind::BackupStale, "the backup is stale or missing", why)
            .ctl_at(snapshot_endpoint(observed), SAVE, "takes a manual backup now")
            .fix(
                "journalctl -u etcd -g backup",
                "on the members: shows why --backup-to is failing",
            ),
    ]
}

/// Returns a note if every member is known to run without a continuous backup. It is not a finding,
/// because the operator may take snapshots in another way. etcd has no continuous backups.
pub(super) fn missing(observed: &Observed) -> Option<String> {
    let has_none = |member: &ObservedMember| {
        member.status.as_ref().is_some_and(|status| {
            let is_known = !status.quoin_version.is_empty() || !member.metrics.is_empty();
            is_known && !status.has_backup && member.metrics.value(FAILURES).is_none()
        })
    };
    let members = &observed.members;
    (members.iter().all(has_none) && members.iter().any(ObservedMember::is_quoin)).then(|| {
        let command = observed.target.command_at(snapshot_endpoint(observed), SAVE);
        format!("no continuous backup: set --backup-to, or schedule `{command}`")
    })
}

/// Returns the endpoint of the voter with the newest data. A snapshot comes from one member.
fn snapshot_endpoint(observed: &Observed) -> &str {
    let newest = observed.responding().max_by_key(|(member, status)| {
        (member.failure.is_empty(), !member.is_learner, status.applied_index)
    });
    newest.map_or("", |(member, _)| &member.endpoint)
}
