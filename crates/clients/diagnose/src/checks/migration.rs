//! Reports etcd members whose load would be near one of quoin's default limits.

use super::load::LIMIT_SHARE;
use crate::{Finding, FindingKind, Observed, ScrapedMetrics};

/// A limit that etcd does not have.
struct QuoinLimit {
    flag: &'static str,
    default: f64,
    what: &'static str,
    /// Returns an upper bound on the usage, from etcd's metrics.
    usage: fn(&ScrapedMetrics) -> Option<f64>,
}

const LIMITS: [QuoinLimit; 3] = [
    QuoinLimit {
        flag: "max-client-connections",
        default: 65_536.0,
        what: "connections and files",
        usage: |metrics| metrics.value("process_open_fds"),
    },
    QuoinLimit {
        flag: "max-client-rpcs",
        // The other quarter is reserved for connections with few RPCs.
        default: 98_304.0,
        what: "RPCs in flight",
        usage: |metrics| {
            let total = |name| metrics.labeled(name).map(|(_, count)| count).sum::<f64>();
            Some(total("grpc_server_started_total") - total("grpc_server_handled_total"))
        },
    },
    QuoinLimit {
        flag: "max-watchers-per-stream",
        default: 131_072.0,
        what: "watchers",
        usage: |metrics| metrics.value("etcd_debugging_mvcc_watcher_total"),
    },
];

/// Adds up the members, because all clients can end up on one of them during a rolling restart.
pub(super) fn limits(observed: &Observed) -> Vec<Finding> {
    let etcds = observed.members.iter().filter(|member| !member.is_quoin());
    let mut findings = Vec::new();
    for QuoinLimit { flag, default, what, usage } in LIMITS {
        let used: f64 = etcds.clone().filter_map(|member| usage(&member.metrics)).sum();
        if used >= default * LIMIT_SHARE {
            let why = vec![format!("the etcd members have {used} {what}; the limit is {default}")];
            let what = "a quoin member could reach a default limit";
            let note = format!("before you migrate, set --{flag}={} for quoin", 2.0 * used);
            findings.push(Finding::new(FindingKind::MigrationLimit, what, why).fix("", note));
        }
    }
    findings
}
