//! What is stored: how much of it, how old it is, and whether it is the same everywhere.

use quoin_gocompat::size;

use super::members::endpoints;
use crate::metrics::label;
use crate::shell::word;
use crate::words::count;
use crate::{Finding, Kind, Member, Observed, Status};

/// Percent of the quota from which on a server warns, too.
const QUOTA_NEAR_PERCENT: u64 = 75;
/// Free bytes that a disk needs for the next two segments of the log.
const LOG_RESERVE_BYTES: u64 = 128_000_000;
/// Revisions that are too many if they are also many for each key. Kubernetes, and the setting for
/// automatic compaction, keep far fewer.
const HISTORY_MIN: u64 = 100_000;
const HISTORY_PER_KEY: u64 = 10;
/// Bytes of a database below which its free space does not matter.
const FREE_MIN_BYTES: u64 = 100_000_000;
/// Leases below which it does not matter who forgot them.
const LEASES_MIN: u64 = 1_000;

/// Members whose data differs.
pub(super) fn corrupt(observed: &Observed) -> Vec<Finding> {
    let raised = observed.alarms.iter().filter(|alarm| alarm.name == "CORRUPT");
    let raised = raised.map(|alarm| {
        let id = alarm.member_id;
        let member = observed.members.iter().find(|member| member.id == id);
        let title = member.map_or_else(|| format!("member {id:x}"), Member::title);
        let why = vec![format!("{title} has raised the alarm CORRUPT")];
        let finding = Finding::new(Kind::Corrupt, "members have different data", why);
        if member.is_some_and(is_ours) {
            return finding
                .mend("", "wait some minutes: the member is rebuilt from the others by itself")
                .mend("journalctl -u etcd -n 50", "on its machine: why it is not, if it lasts");
        }
        finding
            .mend("etcdctl endpoint hashkv --cluster", "shows which member differs")
            .mend(format!("etcdctl member remove {id:x}"), "then add it again without its data")
            .mend("etcdctl alarm disarm", "when all have the same data")
    });
    raised.collect()
}

/// Disks that are full, or nearly so.
pub(super) fn disks(observed: &Observed) -> Vec<Finding> {
    let short = observed.answering().filter_map(|(member, status)| {
        member.metrics.labelled("quoin_disk_available_bytes").find_map(|(labels, available)| {
            let (dir, available) = (label(labels, "dir")?, available as u64);
            // A snapshot from the leader is stored beside the state that it replaces.
            let snapshot_bytes = if dir == "data" { status.db_bytes } else { 0 };
            let needed = LOG_RESERVE_BYTES.saturating_add(snapshot_bytes);
            (available < needed).then(|| {
                let (title, available, needed) = (member.title(), size(available), size(needed));
                format!("{title} has {available} free in its --{dir}-dir and may need {needed}")
            })
        })
    });
    let why: Vec<String> = short.collect();
    if why.is_empty() {
        return Vec::new();
    }
    let what = "a disk is full or nearly so: its member stops when a write fails";
    vec![
        Finding::new(Kind::DiskFull, what, why)
            .mend("df -h", "on its machine: which file system is it?")
            .mend("", "enlarge it, or delete other files; never those of the member"),
    ]
}

/// A database that has reached its quota, or soon will.
pub(super) fn full(observed: &Observed) -> Vec<Finding> {
    let is_full = observed.alarms.iter().any(|alarm| alarm.name == "NOSPACE");
    let used = observed.answering().filter(|(_, status)| status.quota_bytes > 0);
    let used = used.map(|(member, status)| {
        let percent = status.db_bytes.saturating_mul(100) / status.quota_bytes;
        (percent, member, status)
    });
    let worst = used.max_by_key(|(percent, _, _)| *percent);
    let mut why = Vec::new();
    if is_full {
        why.push("the alarm NOSPACE is raised: writes are refused until it is disarmed".to_owned());
    }
    let percent = worst.map_or(0, |(percent, _, _)| percent);
    if let Some((_, member, status)) = worst {
        why.push(usage(percent, member, status));
    }
    let (kind, what) = match is_full {
        true => (Kind::NoSpace, "the database has reached its quota"),
        false if percent >= QUOTA_NEAR_PERCENT => {
            (Kind::QuotaNear, "the database has nearly reached its quota")
        }
        false => return Vec::new(),
    };
    let revision = observed.answering().map(|(_, status)| status.revision).max().unwrap_or(0);
    let mut finding = Finding::new(kind, what, why)
        .mend("etcdctl du", "shows what takes the space")
        .mend(format!("etcdctl compaction --physical {revision}"), "drops the history");
    if observed.answering().any(|(member, _)| !is_ours(member)) {
        let defrag = format!("etcdctl --endpoints={} defrag", endpoints(observed));
        finding = finding.mend(defrag, "gives the space back; each member stands still meanwhile");
    }
    if is_full {
        finding = finding.mend("etcdctl alarm disarm", "lets writes in again");
    }
    vec![finding.mend("", "if everything is needed: start members with more --quota-backend-bytes")]
}

fn usage(percent: u64, member: &Member, status: &Status) -> String {
    let (bytes, quota) = (size(status.db_bytes), size(status.quota_bytes));
    let title = member.title();
    let free = status.db_bytes.saturating_sub(status.db_used_bytes);
    let free = match free {
        0 => String::new(),
        free => format!("; {} of it are free, but not given back", size(free)),
    };
    format!("{title} has {bytes} of {quota} ({percent} %){free}")
}

/// Whether a member is of this project and no etcd, which keeps free space in its file until it is
/// told to give it back.
fn is_ours(member: &Member) -> bool {
    member.metrics.labelled("quoin_build_info").next().is_some()
}

/// History that nobody compacts.
pub(super) fn history(observed: &Observed) -> Vec<Finding> {
    let told = observed.answering().filter_map(|(member, status)| {
        let compacted = member.metrics.value("etcd_debugging_mvcc_compact_revision")?;
        Some((status.revision.saturating_sub(compacted.max(0.0) as u64), status.revision))
    });
    let Some((kept, revision)) = told.max() else { return Vec::new() };
    let Some(keys) = observed.keys else { return Vec::new() };
    if kept < HISTORY_MIN || kept < keys.saturating_mul(HISTORY_PER_KEY) {
        return Vec::new();
    }
    let keys = count(keys, "key", "keys");
    let why = vec![format!("there are {kept} revisions since the last compaction, of {keys}")];
    let note = "start members with it, so that this never comes back";
    vec![
        Finding::new(Kind::LongHistory, "the history is long", why)
            .mend(format!("etcdctl compaction {revision}"), "drops it")
            .mend("etcd --auto-compaction-retention=1h ...", note),
    ]
}

/// Space in the files that is not used.
pub(super) fn free(observed: &Observed) -> Vec<Finding> {
    let wasteful = observed.answering().filter(|(member, status)| {
        let is_large = status.db_bytes >= FREE_MIN_BYTES;
        is_large && status.db_used_bytes < status.db_bytes / 2 && !is_ours(member)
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
    let defrag = format!("etcdctl --endpoints={} defrag", endpoints(observed));
    let finding = Finding::new(Kind::FreeSpace, "much of the database's file is free", why);
    vec![finding.mend(defrag, "gives it back; each member stands still meanwhile")]
}

/// Values for which another store would be better.
pub(super) fn large_values(observed: &Observed) -> Vec<Finding> {
    let Some(values) = observed.values.as_ref() else { return Vec::new() };
    let Some(first) = values.largest.first() else { return Vec::new() };
    let largest = values.largest.iter();
    let mut why: Vec<String> =
        largest.map(|value| format!("{} has {}", word(&value.key), size(value.bytes))).collect();
    let (large, looked_at) = (values.large, count(values.count, "value", "values"));
    why.push(format!("{large} of {looked_at} that were looked at are larger than 500 kB"));
    let delete = format!("etcdctl del -- {}", word(&first.key));
    let what = "values are too large: each write copies them to all members";
    vec![
        Finding::new(Kind::LargeValue, what, why)
            .mend("", "keep them in a store for files, and only their names here")
            .mend(delete, "if nobody needs it"),
    ]
}

/// Leases that clients have forgotten.
pub(super) fn leases(observed: &Observed) -> Vec<Finding> {
    let (Some(leases), Some(keys)) = (observed.leases, observed.keys) else { return Vec::new() };
    if leases < LEASES_MIN || leases <= keys {
        return Vec::new();
    }
    let why = vec![format!("{leases} leases, but only {}", count(keys, "key", "keys"))];
    let what = "clients grant leases that they do not use";
    vec![
        Finding::new(Kind::ForgottenLeases, what, why)
            .mend("etcdctl lease list", "shows them; `lease timetolive --keys ID` who has keys")
            .mend("", "let clients keep one lease, and revoke it when they end"),
    ]
}
