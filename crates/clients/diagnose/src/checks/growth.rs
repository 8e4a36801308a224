//! Forecasts when a growing store reaches its quota.
//!
//! Every busy store grows between compactions, so the rate of a few seconds is not enough. It
//! counts only if it comes from new keys, which no compaction frees, or fills the quota before the
//! next compaction is due.

use quoin_gocompat::size;

use crate::english::count;
use crate::{Observed, ObservedMember, ObservedStatus};

/// How far ahead the forecast looks.
const HORIZON_S: f64 = 3600.0;
/// A single put is no rate.
const PUTS_MIN: f64 = 2.0;

const USED: &str = "etcd_mvcc_db_total_size_in_use_in_bytes";
const PUTS: &str = "etcd_mvcc_put_total";
const COMPACTIONS: &str = "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds_count";

/// Describes the member that reaches its quota first, if one does within the hour.
pub(super) fn forecast(observed: &Observed) -> Option<String> {
    let forecasts = observed.responding().filter_map(|(member, status)| {
        let (rate, left_s) = extrapolate(member, status)?;
        let is_likely = left_s < HORIZON_S && outruns_compaction(observed, member, left_s);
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
    let has_rate = elapsed_s > 0.0 && member.growth(PUTS)? >= PUTS_MIN;
    let grown = member.growth(USED).filter(|grown| has_rate && *grown > 0.0)?;

    let free = status.quota_bytes as f64 - member.metrics.value(USED)?;
    let rate = grown / elapsed_s;
    (free > 0.0).then_some((rate, free / rate))
}

/// Returns whether compactions are unlikely to stop the growth within `left_s`.
fn outruns_compaction(observed: &Observed, member: &ObservedMember, left_s: f64) -> bool {
    let value = |name| member.metrics.value(name);
    let was_never_compacted =
        value("etcd_debugging_mvcc_compact_revision").is_some_and(|revision| revision <= 0.0);
    let new_keys = member.growth("etcd_debugging_mvcc_keys_total").unwrap_or(0.0);
    let adds_keys = member.growth(PUTS).is_some_and(|puts| new_keys >= puts / 2.0);
    if was_never_compacted || adds_keys {
        return true;
    }

    let compacted = value("etcd_debugging_mvcc_db_compaction_last");
    let (Some(compacted), Some(started)) = (compacted, value("process_start_time_seconds")) else {
        return false;
    };
    let compacted = compacted.max(started);
    let interval_s = (compacted - started) / value(COMPACTIONS).unwrap_or(0.0).max(1.0);
    let since_s = observed.time - compacted;

    // A compaction that is overdue may take as long again.
    let wait_s = if since_s <= interval_s { interval_s - since_s } else { since_s };
    left_s < wait_s
}
