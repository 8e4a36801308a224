//! The metrics of this member's history, and of the nodes that conflict with it.

use quoin_api::quoinpb::{HistoriesResponse, NodeHistory};
use quoin_metrics::{MetricKind, MetricsPage};
use quoin_runtime::{Obstacle, Service};

/// Writes the metrics that reveal a split cluster. A history identifies the founding, restore or
/// forced start that a node's data stems from.
pub(super) fn write(page: &mut MetricsPage, histories: &HistoriesResponse, service: Service) {
    let help = "The number of nodes with another history, or with a member's ID twice.";
    page.gauge("quoin_history_conflicts", histories.conflicts.len() as f64, help);
    let help = "Whether this member leaves the cluster to another side, by the reason.";
    let mut family = page.family(MetricKind::Gauge, "quoin_history_conceded", help);
    family.sample(&[("reason", Obstacle::Outsider.name())], f64::from(service.has_conceded()));

    let help = "Whether this member rejects v2 requests because etcd has dropped its v2 keys.";
    page.gauge("quoin_v2_store_is_stale", f64::from(histories.has_stale_v2), help);

    let mut per_node = |name, help, value: fn(&NodeHistory) -> f64| {
        let mut family = page.family(MetricKind::Gauge, name, help);
        let mut written = Vec::new();
        for node in histories.local.iter().chain(&histories.conflicts) {
            let NodeHistory { history, name, peer_url, .. } = node;
            let labels = [("history", history.as_str()), ("name", name), ("peer_url", peer_url)];
            // A copy may have the labels of its original.
            if !written.contains(&labels) {
                family.sample(&labels, value(node));
                written.push(labels);
            }
        }
    };

    let help = "The revision of this member, and of each node in conflict.";
    per_node("quoin_history_revision", help, |node| node.revision as f64);
    let help = "The number of keys of this member, and of each node in conflict.";
    per_node("quoin_history_keys", help, |node| node.keys as f64);
}
