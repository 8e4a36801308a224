//! Reports what autopilot has decided, and why it is waiting.

use std::collections::BTreeSet;

use crate::metrics::label;
use crate::{Finding, FindingKind, Observed};

const WAITING: &str = "quoin_autopilot_waiting";
const DECIDED: &str = "quoin_autopilot_decision_timestamp_seconds";

/// Decisions are listed for this long.
const RECENT_S: f64 = 24.0 * 3600.0;

/// Reports the reasons why autopilot cannot make a necessary change.
pub(super) fn waiting(observed: &Observed) -> Vec<Finding> {
    let series = observed.responding().flat_map(|(member, _)| member.metrics.labeled(WAITING));
    let reasons: BTreeSet<&str> =
        series.filter_map(|(labels, _)| label(labels, "reason")).collect();
    if reasons.is_empty() {
        return Vec::new();
    }
    let why = reasons.into_iter().map(str::to_owned).collect();
    let finding = Finding::new(FindingKind::AutopilotWaiting, "autopilot is waiting", why);
    vec![finding.fix("journalctl -u etcd -g autopilot", "on the members: shows its earlier steps")]
}

/// Lists the recent decisions of all members that have been the leader, oldest first.
pub(super) fn decisions(observed: &Observed) -> Vec<Finding> {
    let series = observed.responding().flat_map(|(member, _)| member.metrics.labeled(DECIDED));
    let aged = series.filter_map(|(it, time)| Some((observed.time - time, label(it, "decision")?)));
    let mut recent: Vec<(f64, &str)> = aged.filter(|(age_s, _)| *age_s < RECENT_S).collect();
    if recent.is_empty() {
        return Vec::new();
    }
    recent.sort_by(|left, right| right.0.total_cmp(&left.0));
    let line = |(age_s, text): (f64, &str)| format!("{} min ago: {text}", age_s as u64 / 60);
    let why = recent.into_iter().map(line).collect();
    vec![Finding::new(FindingKind::AutopilotActed, "autopilot has changed the cluster", why)]
}
