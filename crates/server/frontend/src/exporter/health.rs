//! The metrics of the health model.

use quoin_cluster::HealthMonitor;
use quoin_metrics::{MetricKind, MetricsPage};
use quoin_runtime::NodeHandle;

pub(super) fn write(page: &mut MetricsPage, health: &HealthMonitor, member: &NodeHandle) {
    let evidence = health.evidence();
    let help = "Whether this member cannot write its log, because its disk is too slow or full.";
    page.gauge("quoin_disk_stalled", f64::from(evidence.is_disk_stalled), help);

    let misses_leader = evidence.unreachable.contains(&member.leader());
    let help = "Whether this member has a leader, but no usable connection to it.";
    page.gauge("quoin_leader_unreachable", f64::from(misses_leader), help);

    // A withdrawn member's own metrics may be out of reach, so its peers report it too.
    let help = "1 for each member that refuses clients, by the reason.";
    let mut family = page.family(MetricKind::Gauge, "quoin_member_withdrawn", help);
    for (id, obstacle) in health.withdrawals() {
        family.sample(&[("member_id", &format!("{id:x}")), ("reason", obstacle.name())], 1.0);
    }

    // Only the leader has the evidence.
    let mut tolerance = 0;
    let mut impaired = 0;
    if member.is_leader() {
        let assessment = health.recent();
        tolerance = assessment.tolerance().unwrap_or(0);
        impaired = assessment.impaired().count();
    }

    let help = "On the leader, the number of further voters that may fail. 0 on other members.";
    page.gauge("quoin_failure_tolerance", tolerance as f64, help);
    let help = "On the leader, the number of voters that cannot take over. 0 on other members.";
    page.gauge("quoin_impaired_voters", impaired as f64, help);
}
