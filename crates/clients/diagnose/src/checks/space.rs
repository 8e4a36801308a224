//! Checks of the stored data: consistency, quota, history, value sizes and leases.

use quoin_gocompat::size;

use super::members::{endpoints, replace_command};
use super::{disk, growth};
use crate::english::count;
use crate::shell::shell_quote;
use crate::{Alarm, Finding, FindingKind, Observed, ObservedMember, ObservedStatus, Severity};

/// The percentage of the quota that triggers a finding. The server warns at the same level.
pub(super) const QUOTA_NEAR_PERCENT: u64 = 75;
/// History is too long if it has at least `HISTORY_MIN` revisions and `HISTORY_PER_KEY` revisions
/// per key. Kubernetes and automatic compaction keep far fewer.
const HISTORY_MIN: u64 = 100_000;
const HISTORY_PER_KEY: u64 = 10;
/// Unused space is not reported for databases smaller than this.
const FREE_MIN_BYTES: u64 = 100_000_000;
/// Fewer large values than this are advice rather than a warning.
const LARGE_VALUES_MIN: u64 = 10;
/// Leaked leases are not reported below this number of leases.
const LEASES_MIN: u64 = 1_000;

/// The note of every step that compacts, because the operator may need the history first.
pub(super) const COMPACTION_NOTE: &str =
    "frees the space of old revisions; after that, `undo` cannot restore them";

/// Reports active CORRUPT alarms.
pub(super) fn corrupt(observed: &Observed) -> Vec<Finding> {
    let raised = observed.alarms.iter().filter(|alarm| alarm.name == "CORRUPT");
    raised.map(|alarm| corrupt_member(observed, alarm.member_id)).collect()
}

/// Returns the finding for a `CORRUPT` alarm on the member `id`.
fn corrupt_member(observed: &Observed, id: u64) -> Finding {
    let member = observed.members.iter().find(|member| member.id == id);
    let title = match member {
        Some(member) => member.title(),
        None if id == Alarm::WHOLE_CLUSTER => "the whole cluster".to_owned(),
        None => format!("member {id:x}"),
    };
    let why = vec![format!("{title} has an active CORRUPT alarm")];
    let finding = Finding::new(FindingKind::Corrupt, "the members' data is inconsistent", why);

    // Only a member that knows its history is rebuilt.
    if observed.history.is_some() && member.is_some_and(ObservedMember::is_quoin) {
        return finding
            .fix("", "wait a few minutes: the member is rebuilt from its peers automatically")
            .fix("journalctl -u etcd -n 50", "on its host, if the alarm persists: shows why");
    }

    let mut finding = finding.ctl("endpoint hashkv --cluster", "shows which member differs");
    let note = "replace the member that differs";
    finding = match member {
        Some(member) => finding.ctl(replace_command(observed, member), note),
        None => finding.fix("", note),
    };
    finding.ctl("alarm disarm", "once all members have the same data")
}

/// Reports NOSPACE alarms by their cause, and a database that is close to its quota or about to be.
pub(super) fn full(observed: &Observed) -> Vec<Finding> {
    let used = observed.responding().filter(|(_, status)| status.quota_bytes > 0);
    let used = used.map(|(member, status)| {
        let percent = status.db_bytes.saturating_mul(100) / status.quota_bytes;
        (percent, member, status)
    });
    let worst = used.max_by_key(|(percent, _, _)| *percent);
    let is_near = worst.is_some_and(|(percent, _, _)| percent >= QUOTA_NEAR_PERCENT);
    let usage = worst.map(|(percent, member, status)| usage(percent, member, status));

    let mut findings = Vec::new();
    let mut has_quota_alarm = false;
    for alarm in observed.alarms.iter().filter(|alarm| alarm.name == "NOSPACE") {
        let member = observed.members.iter().find(|member| member.id == alarm.member_id);
        if let Some(finding) = member.and_then(disk::alarm) {
            findings.push(finding);
        } else if let Some(member) = member.filter(|it| !is_near && hides_disk(observed, it)) {
            findings.push(unexplained_alarm(member, usage.clone()));
        } else if member.is_none() && !is_near {
            findings.push(memberless_alarm(alarm.member_id, usage.clone()));
        } else {
            has_quota_alarm = true;
        }
    }

    let forecast = growth::forecast(observed).filter(|_| !has_quota_alarm);
    if has_quota_alarm || is_near || forecast.is_some() {
        findings.push(quota(observed, has_quota_alarm, usage, forecast));
    }
    findings
}

/// Reports the alarms that no other check knows.
pub(super) fn unknown_alarms(observed: &Observed) -> Vec<Finding> {
    let unknown = observed.alarms.iter().filter(|it| !["CORRUPT", "NOSPACE"].contains(&&*it.name));
    let finding = |alarm: &Alarm| {
        let why = vec![format!("it was raised for member {:x}", alarm.member_id)];
        Finding::new(FindingKind::UnknownAlarm, "an alarm of an unknown type is active", why)
            .ctl("alarm list", "shows its type")
    };
    unknown.map(finding).collect()
}

/// Returns whether `member` may run quoin, but its metrics were not observed.
fn hides_disk(observed: &Observed, member: &ObservedMember) -> bool {
    match member.status {
        Some(_) => member.is_quoin() && member.metrics.is_empty(),
        None => observed.members.iter().any(ObservedMember::is_quoin),
    }
}

/// Reports an alarm that neither the quota nor the observed metrics explain.
fn unexplained_alarm(member: &ObservedMember, usage: Option<String>) -> Finding {
    let title = member.title();
    let what = format!("the cluster rejects writes because {title} has a NOSPACE alarm");
    let mut why = vec![format!("the disk of {title} was not checked, and may be full or failing")];
    why.extend(usage);
    Finding::new(FindingKind::NoSpace, what, why)
        .fix("journalctl -u etcd | grep NOSPACE; df -h", "on its host: shows the cause")
        .ctl("alarm disarm", "if the alarm remains after the cause is fixed")
}

/// Reports an alarm that no member clears: one for the whole cluster, or for a member that the
/// cluster no longer has, as after a restore.
fn memberless_alarm(id: u64, usage: Option<String>) -> Finding {
    let mut why = Vec::new();
    let what = if id == Alarm::WHOLE_CLUSTER {
        why.push("the alarm was raised for the whole cluster".to_owned());
        "the cluster rejects writes because of a NOSPACE alarm"
    } else {
        why.push(format!("the alarm belongs to {id:x}, which is not a member"));
        "the cluster rejects writes because of a former member's NOSPACE alarm"
    };
    why.extend(usage);
    Finding::new(FindingKind::NoSpace, what, why).ctl("alarm disarm", "allows writes again")
}

fn quota(
    observed: &Observed,
    is_full: bool,
    usage: Option<String>,
    forecast: Option<String>,
) -> Finding {
    let mut why = Vec::new();
    if is_full {
        why.push(
            "the NOSPACE alarm is active: writes are rejected until it is disarmed".to_owned(),
        );
    }
    why.extend(usage);
    let is_growing = forecast.is_some();
    why.extend(forecast);
    let (kind, what) = match (is_full, is_growing) {
        (true, _) => (FindingKind::NoSpace, "the database has reached its quota"),
        (false, true) => (FindingKind::QuotaNear, "the quota will be full within the hour"),
        (false, false) => (FindingKind::QuotaNear, "the database has nearly reached its quota"),
    };

    let mut finding = Finding::new(kind, what, why);
    if is_growing {
        finding = finding.ctl("top", "shows which keys are written most");
    }
    let compact = format!("compaction --physical {}", observed.revision());
    finding = finding.ctl("du", "shows which keys use the space").ctl(compact, COMPACTION_NOTE);
    // etcd keeps free space in its database file until it is defragmented.
    if observed.responding().any(|(member, _)| !member.is_quoin()) {
        finding = finding.ctl_at(
            &endpoints(observed),
            "defrag",
            "reclaims the space; blocks each member while it runs",
        );
    }
    if is_full {
        finding = finding.ctl("alarm disarm", "allows writes again");
    }
    finding
        .fix("", "if all data is needed, restart the members with a higher --quota-backend-bytes")
}

fn usage(percent: u64, member: &ObservedMember, status: &ObservedStatus) -> String {
    let (bytes, quota) = (size(status.db_bytes), size(status.quota_bytes));
    let title = member.title();
    let free = status.db_bytes.saturating_sub(status.db_used_bytes);
    let free = match free {
        0 => String::new(),
        free => format!("; {} of that is free but not yet reclaimed", size(free)),
    };
    format!("{title} uses {bytes} of {quota} ({percent}%){free}")
}

/// Reports a long history that is not being compacted.
pub(super) fn history(observed: &Observed) -> Vec<Finding> {
    let reported = observed.responding().filter_map(|(member, status)| {
        let compacted = member.metrics.value("etcd_debugging_mvcc_compact_revision")?;
        Some((status.revision.saturating_sub(compacted.max(0.0) as u64), status.revision))
    });
    let Some((kept, revision)) = reported.max() else { return Vec::new() };
    let Some(keys) = observed.keys else { return Vec::new() };
    if kept < HISTORY_MIN || kept < keys.saturating_mul(HISTORY_PER_KEY) {
        return Vec::new();
    }
    let keys = count(keys, "key", "keys");
    let why = vec![format!("{kept} revisions since the last compaction, for {keys}")];
    let note = "on all members: compacts automatically, and keeps an hour for `undo`";
    vec![
        Finding::new(FindingKind::LongHistory, "the revision history needs compaction", why)
            .ctl(format!("compaction {revision}"), COMPACTION_NOTE)
            .fix("etcd --auto-compaction-retention=1h ...", note),
    ]
}

/// Reports etcd members whose database files are mostly unused space.
pub(super) fn free(observed: &Observed) -> Vec<Finding> {
    let wasteful = observed.responding().filter(|(member, status)| {
        let is_large = status.db_bytes >= FREE_MIN_BYTES;
        is_large && (1..status.db_bytes / 2).contains(&status.db_used_bytes) && !member.is_quoin()
    });
    let why: Vec<String> = wasteful
        .map(|(member, status)| {
            let (used, all) = (size(status.db_used_bytes), size(status.db_bytes));
            format!("{} uses {used} of {all}", member.title())
        })
        .collect();
    if why.is_empty() {
        return Vec::new();
    }
    let finding = Finding::new(FindingKind::FreeSpace, "much of the database file is unused", why);
    vec![finding.ctl_at(
        &endpoints(observed),
        "defrag",
        "reclaims the space; blocks each member while it runs",
    )]
}

/// Reports values that are too large for etcd.
pub(super) fn large_values(observed: &Observed) -> Vec<Finding> {
    let Some(values) = observed.values.as_ref() else { return Vec::new() };
    let Some(first) = values.largest.first() else { return Vec::new() };
    let largest = values.largest.iter();
    let mut why: Vec<String> = largest
        .map(|value| format!("{} is {}", shell_quote(&value.key), size(value.bytes)))
        .collect();
    let (large, examined) = (values.large, count(values.count, "value", "values"));
    why.push(format!("larger than 500 kB: {large} of the {examined} examined"));
    let delete = format!("del -- {}", shell_quote(&first.key));
    let what = "some values are too large; every write replicates them to all members";
    let severity = if large < LARGE_VALUES_MIN { Severity::Advice } else { Severity::Warning };
    vec![
        Finding { severity, ..Finding::new(FindingKind::LargeValue, what, why) }
            .fix("", "move them to an object store and keep only references here")
            .ctl(delete, "if the key is not needed"),
    ]
}

/// Reports leases that clients have probably leaked.
pub(super) fn leases(observed: &Observed) -> Vec<Finding> {
    let (Some(leases), Some(keys)) = (observed.leases, observed.keys) else { return Vec::new() };
    if leases < LEASES_MIN || leases <= keys {
        return Vec::new();
    }
    let why = vec![format!("{leases} leases, but only {}", count(keys, "key", "keys"))];
    let what = "clients are granting leases that they do not use";
    vec![
        Finding::new(FindingKind::ForgottenLeases, what, why)
            .ctl("lease list", "lists them; `lease timetolive --keys ID` shows attached keys")
            .fix("", "change clients to reuse one lease and revoke it on exit"),
    ]
}
