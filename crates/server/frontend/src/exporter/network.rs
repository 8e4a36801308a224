//! The peer metrics of `etcd_network_*`. Client traffic is recorded with the gRPC metrics.

use quoin_metrics::{MetricKind, MetricsPage};
use quoin_peer::PeerReport;

use super::{Exporter, ScrapeSample, id_text};

impl Exporter {
    pub(super) fn write_network(&self, page: &mut MetricsPage, sample: &ScrapeSample) {
        let local = id_text(self.member.id);
        let help = "The known cluster members, including this one.";
        let mut family = page.family(MetricKind::Gauge, "etcd_network_known_peers", help);
        for member in sample.view.membership().members() {
            let remote = id_text(member.id);
            family.sample(&[("Local", &local), ("Remote", &remote)], 1.0);
        }

        let reports = self.transport.reports();
        if reports.is_empty() {
            return;
        }

        let help = "Whether the peer is reachable.";
        let mut family = page.family(MetricKind::Gauge, "etcd_network_active_peers", help);
        for report in &reports {
            let labels = [("Local", local.as_str()), ("Remote", &id_text(report.id))];
            family.sample(&labels, f64::from(report.active_since.is_some()));
        }

        let help = "The total number of disconnections from the peer.";
        let name = "etcd_network_disconnected_peers_total";
        let mut family = page.family(MetricKind::Counter, name, help);
        for report in &reports {
            let labels = [("Local", local.as_str()), ("Remote", &id_text(report.id))];
            family.sample(&labels, report.disconnected as f64);
        }

        write_traffic(page, &reports);
        let wanted: Vec<_> = reports.iter().map(|report| (report.id, id_text(report.id))).collect();
        self.member.metrics.peers.write(page, &wanted);
    }
}

/// A per-peer counter: its name, label, help text and getter.
type PeerCounter = (&'static str, &'static str, &'static str, fn(&PeerReport) -> u64);

fn write_traffic(page: &mut MetricsPage, reports: &[PeerReport]) {
    let families: [PeerCounter; 4] = [
        ("etcd_network_peer_sent_bytes_total", "To", "Bytes sent to the peer.", |it| it.sent_bytes),
        ("etcd_network_peer_received_bytes_total", "From", "Bytes received from the peer.", |it| {
            it.received_bytes
        }),
        (
            "etcd_network_peer_sent_failures_total",
            "To",
            "The total number of messages that could not be sent to the peer.",
            |it| it.sent_failures,
        ),
        (
            "etcd_network_peer_received_failures_total",
            "From",
            "The total number of failures to receive a message from the peer.",
            |it| it.received_failures,
        ),
    ];

    for (name, label, help, count) in families {
        let mut family = page.family(MetricKind::Counter, name, help);
        for report in reports {
            family.sample(&[(label, &id_text(report.id))], count(report) as f64);
        }
    }
}
