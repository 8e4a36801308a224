//! The `etcd_server_*` metrics (identity, consensus, requests and health), `etcd_cluster_version`,
//! and the metrics of the `/metrics` handler itself.

use std::collections::BTreeSet;

use quoin_api::etcdserverpb::AlarmType;
use quoin_config::version;
use quoin_metrics::{MetricKind, MetricsPage};
use quoin_store::RequestKind;

use super::{Exporter, ScrapeSample, id_text};

/// The values of the `success` label, indexed by a boolean.
const SUCCESS: [&str; 2] = ["false", "true"];
/// The alarms that a member can raise.
const ALARMS: [AlarmType; 2] = [AlarmType::Nospace, AlarmType::Corrupt];

impl Exporter {
    pub(super) fn write_server(&self, page: &mut MetricsPage, sample: &ScrapeSample) {
        self.write_identity(page, sample);
        self.write_consensus(page);
        self.write_requests(page);
        self.write_apply(page);
        self.member.metrics.clients.write(page);

        let help = "The backend quota in bytes; negative if it is disabled.";
        page.gauge("etcd_server_quota_backend_bytes", self.config.quota_bytes() as f64, help);
        let auth_revision = sample.view.auth().revision() as f64;
        let help = "The current auth revision.";
        page.gauge("etcd_debugging_auth_revision", auth_revision, help);

        self.write_alarms(page, sample);
    }

    fn write_identity(&self, page: &mut MetricsPage, sample: &ScrapeSample) {
        let mut labeled = |name, help, label: &str, value: &str| {
            page.family(MetricKind::Gauge, name, help).sample(&[(label, value)], 1.0);
        };

        let version = version::ETCD_VERSION;
        let help = "The etcd version that this member implements.";
        labeled("etcd_server_version", help, "server_version", version);
        let help = "A placeholder for the Go version; quoin is not built with Go.";
        labeled("etcd_server_go_version", help, "server_go_version", version::GO_VERSION);
        let help = "The ID of this member.";
        labeled("etcd_server_id", help, "server_id", &id_text(self.member.id));

        let cluster = sample.view.membership().version();
        if let Some(cluster) = cluster {
            let text = format!("{}.{}", cluster.major, cluster.minor);
            let help = "The cluster version, which all members support.";
            labeled("etcd_cluster_version", help, "cluster_version", &text);
        }
    }

    fn write_consensus(&self, page: &mut MetricsPage) {
        let member = &self.member;
        let metrics = &self.member.metrics.consensus;
        let has_leader = f64::from(member.leader() != 0);
        page.gauge("etcd_server_has_leader", has_leader, "Whether this member has a leader.");
        let is_leader = f64::from(member.is_leader());
        page.gauge("etcd_server_is_leader", is_leader, "Whether this member is the leader.");
        let is_learner = f64::from(member.is_learner());
        page.gauge("etcd_server_is_learner", is_learner, "Whether this member is a learner.");

        let (committed, applied) = member.indexes();
        let help = "The index of the last entry known to be committed.";
        page.gauge("etcd_server_proposals_committed_total", committed as f64, help);
        let help = "The index of the last applied entry.";
        page.gauge("etcd_server_proposals_applied_total", applied as f64, help);

        let help = "The number of proposals waiting to be applied.";
        let pending = metrics.proposals_pending.load() as f64;
        page.gauge("etcd_server_proposals_pending", pending, help);
        let help = "The number of snapshots from the leader that are being installed.";
        let installing = metrics.snapshot_apply_in_progress.load() as f64;
        page.gauge("etcd_server_snapshot_apply_in_progress_total", installing, help);

        for (name, counter, help) in [
            (
                "etcd_server_leader_changes_seen_total",
                &metrics.leader_changes,
                "The total number of leader changes seen by this member.",
            ),
            (
                "etcd_server_heartbeat_send_failures_total",
                &metrics.heartbeat_failures,
                "The total number of heartbeats sent late because this leader was overloaded.",
            ),
            (
                "etcd_server_proposals_failed_total",
                &metrics.proposals_failed,
                "The total number of proposals whose outcome was not reported to the client.",
            ),
            (
                "etcd_server_learner_promote_successes",
                &metrics.learners_promoted,
                "The total number of learners promoted while this member was the leader.",
            ),
            (
                "etcd_server_slow_apply_total",
                &metrics.slow_applies,
                "The total number of apply batches and reads that exceeded the warning duration.",
            ),
            (
                "etcd_server_slow_read_indexes_total",
                &metrics.slow_reads,
                "The total number of read index requests that were confirmed late or timed out.",
            ),
            (
                "etcd_server_read_indexes_failed_total",
                &metrics.failed_reads,
                "The total number of read index requests lost to a leader change.",
            ),
        ] {
            page.counter(name, counter.load(), help);
        }

        let failed = metrics.promotions_failed();
        if !failed.is_empty() {
            let help =
                "The total number of failed learner promotions while this member was the leader.";
            let name = "etcd_server_learner_promote_failures";
            let mut family = page.family(MetricKind::Counter, name, help);
            for (reason, count) in failed {
                family.sample(&[("Reason", &reason)], count as f64);
            }
        }
    }

    fn write_requests(&self, page: &mut MetricsPage) {
        let metrics = &self.member.metrics.requests;
        let help = "The latency of requests, by type and outcome.";
        let name = "etcd_server_request_duration_seconds";
        let mut family = page.family(MetricKind::Histogram, name, help);
        let proposed = RequestKind::ALL.into_iter().zip(&metrics.proposed);
        let proposed = proposed.map(|(kind, both)| (name_of(kind), both));
        let read = [("Range", &metrics.range), ("ReadonlyTxn", &metrics.readonly_txn)];
        // `both` has the histograms of failures and successes. `read` supplies the `Range` series.
        for (kind, both) in proposed.filter(|(kind, _)| *kind != "Range").chain(read) {
            for (success, histogram) in SUCCESS.into_iter().zip(both) {
                family.histogram_if_any(&[("success", success), ("type", kind)], histogram);
            }
        }

        let help = "The latency of executing a range in the store.";
        let name = "etcd_server_range_duration_seconds";
        let mut family = page.family(MetricKind::Histogram, name, help);
        for (success, histogram) in SUCCESS.into_iter().zip(&metrics.range_execution) {
            family.histogram_if_any(&[("success", success)], histogram);
        }

        let help = "The total number of client stream failures.";
        let name = "etcd_network_server_stream_failures_total";
        let mut family = page.family(MetricKind::Counter, name, help);
        for (api, counter) in [
            ("lease-keepalive", &metrics.lease_stream_failures),
            ("watch", &metrics.watch_stream_failures),
        ] {
            family.sample(&[("API", api), ("Type", "receive")], counter.load() as f64);
        }
    }

    fn write_apply(&self, page: &mut MetricsPage) {
        let help = "The latency of applying an entry, as its share of its batch.";
        let name = "etcd_server_apply_duration_seconds";
        let mut family = page.family(MetricKind::Histogram, name, help);
        for (kind, both) in RequestKind::ALL.into_iter().zip(&self.member.metrics.consensus.apply) {
            for (success, histogram) in SUCCESS.into_iter().zip(both) {
                let labels = [("op", name_of(kind)), ("success", success), ("version", "v3")];
                family.histogram_if_any(&labels, histogram);
            }
        }
    }

    fn write_alarms(&self, page: &mut MetricsPage, sample: &ScrapeSample) {
        let raised = self.member.alarms();
        // An alarm can also name a removed member, or the whole cluster by the ID 0.
        let mut member_ids: BTreeSet<u64> = raised.iter().map(|alarm| alarm.member_id).collect();
        member_ids.extend(sample.view.membership().members().map(|member| member.id));

        let help = "Whether an alarm is active, by member and type.";
        let mut family = page.family(MetricKind::Gauge, "etcd_debugging_server_alarms", help);
        for member_id in member_ids {
            for kind in ALARMS {
                let is_raised = raised
                    .iter()
                    .any(|alarm| alarm.member_id == member_id && alarm.alarm() == kind);
                let id = id_text(member_id);
                let labels = [("alarm_type", kind.as_str_name()), ("server_id", id.as_str())];
                family.sample(&labels, f64::from(is_raised));
            }
        }
    }

    pub(super) fn write_http(&self, page: &mut MetricsPage) {
        let http = &self.member.metrics.http;
        let help = "The total number of successful /health checks.";
        page.counter("etcd_server_health_success", http.healthy.load(), help);
        let help = "The total number of failed /health checks.";
        page.counter("etcd_server_health_failures", http.unhealthy.load(), help);

        let checks = http.checks();
        // Omit checks that have never run, because a gauge of 0 would look like a failure.
        if !checks.is_empty() {
            let help = "Whether each health check passed on its last run.";
            let mut family = page.family(MetricKind::Gauge, "etcd_server_healthcheck", help);
            for ((probe, name), checked) in &checks {
                family.sample(&[("name", *name), ("type", *probe)], f64::from(checked.is_healthy));
            }

            let help = "The total number of health checks, by result.";
            let mut family =
                page.family(MetricKind::Counter, "etcd_server_healthchecks_total", help);
            for ((probe, name), checked) in &checks {
                for (status, count) in [("error", checked.failed), ("success", checked.succeeded)] {
                    let labels = [("name", *name), ("status", status), ("type", *probe)];
                    if count > 0 {
                        family.sample(&labels, count as f64);
                    }
                }
            }
        }

        let help = "The number of scrapes in flight.";
        let now = http.scrapes_in_flight.load() as f64;
        page.gauge("promhttp_metric_handler_requests_in_flight", now, help);
        let name = "promhttp_metric_handler_requests_total";
        let mut family =
            page.family(MetricKind::Counter, name, "Total scrapes by HTTP status code.");
        family.sample(&[("code", "200")], http.scrapes.load() as f64);
    }
}

/// Returns etcd's label value for a request type.
fn name_of(kind: RequestKind) -> &'static str {
    match kind {
        RequestKind::ClusterVersionSet => "ClusterVersionSet",
        RequestKind::ClusterMemberAttrSet => "ClusterMemberAttrSet",
        RequestKind::DowngradeInfoSet => "DowngradeInfoSet",
        RequestKind::Range => "Range",
        RequestKind::Put => "Put",
        RequestKind::DeleteRange => "DeleteRange",
        RequestKind::Txn => "Txn",
        RequestKind::Compaction => "Compaction",
        RequestKind::LeaseGrant => "LeaseGrant",
        RequestKind::LeaseRevoke => "LeaseRevoke",
        RequestKind::LeaseCheckpoint => "LeaseCheckpoint",
        RequestKind::Alarm => "Alarm",
    }
}
