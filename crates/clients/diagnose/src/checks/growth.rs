//! Forecasts when a growing store reaches its quota.
//!
//! Every busy store grows between compactions, so the rate of a few seconds is not enough. It
//! counts only if the earlier compactions give no reason to expect that the next ones keep up.

use quoin_gocompat::size;

use super::space::QUOTA_NEAR_PERCENT;
use crate::english::count;
use crate::{Observed, ObservedMember, ObservedStatus};

/// How far ahead the forecast looks.
const HORIZON_S: f64 = 3600.0;
/// Fewer puts than this are single writes rather than a rate.
const PUTS_MIN: f64 = 4.0;

const USED: &str = "etcd_mvcc_db_total_size_in_use_in_bytes";
const BEFORE_COMPACTION: &str = "quoin_db_size_before_compaction_bytes";
const AFTER_COMPACTION: &str = "quoin_db_size_after_compaction_bytes";

/// Describes the member that reaches its quota first, if one does within the hour.
pub(super) fn forecast(observed: &Observed) -> Option<String> {
    let forecasts = observed.responding().filter_map(|(member, status)| {
        let (rate, left_s) = extrapolate(member, status)?;
        let is_likely = left_s < HORIZON_S && outruns_compaction(observed, member, status, left_s);
        is_likely.then_some((member, rate, left_s as u64))
    });
    let (member, rate, left_s) = forecasts.min_by_key(|(_, _, left_s)| *left_s)?;

    let left = match left_s {
        0..120 => count(left_s, "second", "seconds"),
        _ => count(left_s / 60, "minute", "minutes"),
    };
    let (title, rate) = (member.title(), size(rate as u64));
    Some(format!("{title} grows by {rate} per second, which fills the quota in {left}"))
}

/// Returns the growth in bytes per second, and the seconds until it fills the quota.
fn extrapolate(member: &ObservedMember, status: &ObservedStatus) -> Option<(f64, f64)> {
    let elapsed_s = member.metrics_time - member.before_time;
    let has_rate = elapsed_s > 0.0 && member.growth("etcd_mvcc_put_total")? >= PUTS_MIN;
    let grown = member.growth(USED).filter(|grown| has_rate && *grown > 0.0)?;

    let free = status.quota_bytes as f64 - member.metrics.value(USED)?;
    let rate = grown / elapsed_s;
    (free > 0.0).then_some((rate, free / rate))
}

/// Returns whether compactions are unlikely to stop the growth within `left_s`.
fn outruns_compaction(
    observed: &Observed,
    member: &ObservedMember,
    status: &ObservedStatus,
    left_s: f64,
) -> bool {
    let value = |name| member.metrics.value(name);
    if value("etcd_debugging_mvcc_compact_revision").is_some_and(|revision| revision <= 0.0) {
        return true;
    }

    // A steady store regains what its last compaction freed. Twice that allows for varying load.
    // A compaction near the quota was more likely a rescue, which does not predict the next.
    let near = (status.quota_bytes / 100 * QUOTA_NEAR_PERCENT) as f64;
    if let (Some(before), Some(after)) = (value(BEFORE_COMPACTION), value(AFTER_COMPACTION))
        && after > 0.0
        && before < near
    {
        return value(USED) > Some(after + 2.0 * (before - after));
    }

    // The time that has passed without a compaction is a lower bound for their interval.
    let compacted = value("etcd_debugging_mvcc_db_compaction_last");
    let (Some(compacted), Some(started)) = (compacted, value("process_start_time_seconds")) else {
        return false;
    };
    left_s < observed.time - compacted.max(started)
}
