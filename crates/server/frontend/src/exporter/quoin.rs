//! The `quoin_*` metrics: resource limits and their usage, and background work.

use std::sync::atomic::Ordering;

use quoin_config::version;
use quoin_grpc::watch::WatchShard;
use quoin_metrics::{MetricKind, MetricsPage};

use super::{Exporter, ScrapeSample};

impl Exporter {
    pub(super) fn write_quoin(&self, page: &mut MetricsPage, sample: &ScrapeSample) {
        let help = "The version of quoin, and the commit it was built from.";
        page.family(MetricKind::Gauge, "quoin_build_info", help)
            .sample(&[("revision", version::GIT_SHA), ("version", version::QUOIN_VERSION)], 1.0);

        self.write_quota(page, sample);
        self.write_cluster(page);

        let audit = quoin_audit::counts();
        page.counter(
            "quoin_audit_records_total",
            audit.records,
            "The total number of audit records.",
        );
        let help = "The total number of audit records that were lost.";
        page.counter("quoin_audit_records_lost_total", audit.lost, help);

        self.write_disk_space(page);
        self.write_checkpoints(page);

        let help = "Seconds for which member/snap/db has been stale; 0 if it is current.";
        page.gauge("quoin_snap_db_age_seconds", self.db.age(&sample.view).as_secs_f64(), help);
        let help = "Whether member/snap/db is over a minute older than --snap-db-max-age.";
        page.gauge("quoin_snap_db_is_late", f64::from(self.db.is_late(&sample.view)), help);
        let help = "Whether member/snap/db is a marker instead of a database.";
        page.gauge("quoin_snap_db_is_marker", f64::from(self.db.is_placeholder()), help);

        self.write_bounds(page);
        self.write_client_port(page);
        self.write_watch_bounds(page, sample);
        self.write_values(page, sample);
    }

    fn write_quota(&self, page: &mut MetricsPage, sample: &ScrapeSample) {
        let help = "Whether the database size has reached this percentage of the quota.";
        let mut family = page.family(MetricKind::Gauge, "quoin_quota_warning", help);
        for (percent, reached) in self.quota.warnings(self.quota.counted_bytes(&sample.view)) {
            family.sample(&[("percent", &percent.to_string())], f64::from(reached));
        }
    }

    fn write_cluster(&self, page: &mut MetricsPage) {
        let metrics = &self.member.metrics;
        let help = "The total number of writes proposed again because their leader failed.";
        page.counter("quoin_writes_retried_total", metrics.consensus.retried_writes.load(), help);
        let help = "Whether this member is a read replica.";
        page.gauge("quoin_is_read_replica", f64::from(self.member.is_replica()), help);
        let help = "The number of voters that autopilot maintains; 0 if it is disabled.";
        page.gauge("quoin_autopilot_size", self.config.autopilot_size as f64, help);

        let activity = metrics.autopilot.activity();
        if let Some(reason) = &activity.waiting {
            let help = "The reason why autopilot cannot make a necessary change.";
            page.family(MetricKind::Gauge, "quoin_autopilot_waiting", help)
                .sample(&[("reason", reason)], 1.0);
        }
        if !activity.decisions.is_empty() {
            let help = "The Unix time of each recent decision that this member made as the leader.";
            let name = "quoin_autopilot_decision_timestamp_seconds";
            let mut family = page.family(MetricKind::Gauge, name, help);
            for (decision, time_s) in &activity.decisions {
                family.sample(&[("decision", decision)], *time_s);
            }
        }
    }

    fn write_disk_space(&self, page: &mut MetricsPage) {
        let help = "The free bytes on the file system of this directory.";
        let mut family = page.family(MetricKind::Gauge, "quoin_disk_available_bytes", help);
        let space = &self.member.space;
        let available = space.available();
        for (dir, bytes) in [("data", available.store), ("wal", available.log)] {
            if let Some(bytes) = bytes {
                family.sample(&[("dir", dir)], bytes as f64);
            }
        }

        // The headroom is close to `u64::MAX` if no file system reports its size.
        if let Ok(headroom) = i64::try_from(space.headroom()) {
            let help = "The bytes that this member can write before it is short of disk space.";
            page.gauge("quoin_disk_headroom_bytes", headroom as f64, help);
        }
        let help = "The size of the replaced files that are kept until the operator deletes them.";
        page.gauge("quoin_disk_kept_bytes", space.kept_bytes() as f64, help);
        let help = "The pressure on the disk budget: 0 is ample, 1 is low, and 2 is short.";
        page.gauge("quoin_disk_pressure", f64::from(space.pressure() as u8), help);
    }

    fn write_checkpoints(&self, page: &mut MetricsPage) {
        let disk = &self.member.metrics.disk;
        let is_failing = disk.is_checkpoint_failing.load(Ordering::Relaxed);
        let help = "Whether the last checkpoint failed.";
        page.gauge("quoin_checkpoints_failing", f64::from(is_failing), help);
        let help = "The total number of checkpoints that could not be written.";
        page.counter("quoin_checkpoint_failures_total", disk.checkpoint_failures.load(), help);
    }

    /// Writes the usage and limits of the consensus thread's queues and of the response budget.
    fn write_bounds(&self, page: &mut MetricsPage) {
        let consensus = &self.member.metrics.consensus;
        let help = "The number of writes queued because of overload.";
        page.gauge("quoin_writes_queued", consensus.writes_queued.load() as f64, help);
        let help = "The size of the writes queued because of overload.";
        page.gauge("quoin_writes_queued_bytes", consensus.writes_queued_bytes.load() as f64, help);
        let help = "The total number of writes rejected because the queue was full or timed out.";
        page.counter("quoin_writes_shed_total", consensus.writes_shed.load(), help);

        let waiting = self.member.queue_stats();
        for (name, value, help) in [
            (
                "quoin_requests_waiting",
                waiting.requests,
                "The number of client requests waiting for the consensus thread.",
            ),
            (
                "quoin_requests_waiting_max",
                waiting.requests_max,
                "The number of waiting requests above which new ones are rejected.",
            ),
            (
                "quoin_requests_waiting_bytes",
                waiting.bytes,
                "The size of the client requests waiting for the consensus thread.",
            ),
            (
                "quoin_requests_waiting_max_bytes",
                waiting.bytes_max,
                "The size of waiting requests above which new ones are rejected.",
            ),
            (
                "quoin_peer_messages_waiting_bytes",
                waiting.peers_bytes,
                "The size of the peer messages waiting for the consensus thread.",
            ),
            (
                "quoin_peer_messages_waiting_max_bytes",
                waiting.peers_bytes_max,
                "The size of waiting peer messages above which new ones are dropped.",
            ),
            (
                "quoin_large_answers_bytes",
                self.response_budget.used_bytes(),
                "The bytes reserved by large responses that have not been sent yet.",
            ),
            (
                "quoin_large_answers_max_bytes",
                self.response_budget.max_bytes(),
                "The memory budget for large responses, above which new reads wait.",
            ),
        ] {
            page.gauge(name, value as f64, help);
        }
    }

    fn write_client_port(&self, page: &mut MetricsPage) {
        let metrics = &self.member.metrics;
        let client_port = &metrics.client_port;
        let partial_requests = self.client_port_sources.partial_requests.get();

        for (name, value, help) in [
            (
                "quoin_client_connections",
                client_port.connections.load(Ordering::Relaxed),
                "The number of open client connections.",
            ),
            (
                "quoin_client_connections_max",
                client_port.connections_max.load(Ordering::Relaxed),
                "The maximum number of client connections.",
            ),
            (
                "quoin_client_calls",
                client_port.calls.load(Ordering::Relaxed),
                "The number of client RPCs in flight, including streams.",
            ),
            (
                "quoin_client_calls_max",
                client_port.calls_max.load(Ordering::Relaxed),
                "The maximum number of client RPCs in flight.",
            ),
            (
                "quoin_unfinished_requests_bytes",
                partial_requests.map_or(0, |it| it.bytes() as u64),
                "The bytes held by partially received requests.",
            ),
            (
                "quoin_unfinished_requests_max_bytes",
                partial_requests.map_or(0, |it| it.max_bytes() as u64),
                "The memory budget for partially received requests.",
            ),
        ] {
            page.gauge(name, value as f64, help);
        }

        for (name, value, help) in [
            (
                "quoin_client_connections_refused_total",
                client_port.connections_rejected.load(),
                "The total number of client connections rejected at the connection limit.",
            ),
            (
                "quoin_client_calls_refused_total",
                client_port.calls_rejected.load(),
                "The total number of client RPCs rejected at the in-flight limit.",
            ),
            (
                "quoin_client_too_many_pings_total",
                client_port.too_many_pings.load(),
                "The total number of connections closed because the client pinged too often.",
            ),
            (
                "quoin_unfinished_requests_refused_total",
                partial_requests.map_or(0, |it| it.rejected()),
                "The total number of requests rejected by the partial-request budget.",
            ),
        ] {
            page.counter(name, value, help);
        }
    }

    fn write_watch_bounds(&self, page: &mut MetricsPage, sample: &ScrapeSample) {
        let shards = self.client_port_sources.shards().len();
        let max = WatchShard::limits(&self.member, &self.config);

        for (name, value, help) in [
            (
                "quoin_watch_queued_bytes",
                sample.watch.queued_bytes,
                "The size of the watch events queued for clients.",
            ),
            (
                "quoin_watch_queued_max_bytes",
                max.hub_bytes.saturating_mul(shards),
                "The size of queued watch events above which watchers become unsynced.",
            ),
            (
                "quoin_watchers_max",
                max.watchers.saturating_mul(shards),
                "The maximum number of watchers across all network threads.",
            ),
        ] {
            page.gauge(name, value as f64, help);
        }
    }

    /// Writes the sizes of the key-value records in memory and in the store's segment files.
    fn write_values(&self, page: &mut MetricsPage, sample: &ScrapeSample) {
        let metrics = &self.member.metrics.store;
        let disk = &self.member.metrics.disk;
        let bytes = metrics.segment_bytes.load(Ordering::Relaxed);
        let live = metrics.segment_live_bytes.load(Ordering::Relaxed);

        for (name, value, help) in [
            (
                "quoin_cached_values_bytes",
                sample.view.cached_bytes() as u64,
                "The size of the on-disk records that are cached in memory.",
            ),
            (
                "quoin_cached_values_max_bytes",
                self.member.memory().cache_bytes() as u64,
                "The memory budget for cached records.",
            ),
            (
                "quoin_unwritten_values_bytes",
                metrics.unwritten_bytes.load(Ordering::Relaxed),
                "The size of the records in memory that are not in a segment file yet.",
            ),
            (
                "quoin_unwritten_values_max_bytes",
                metrics.unwritten_max_bytes.load(Ordering::Relaxed),
                "The size of unwritten records above which writes wait for a checkpoint.",
            ),
            (
                "quoin_unsynced_entries_bytes",
                disk.unsynced_bytes.load(Ordering::Relaxed),
                "The memory for applied entries that this member's disk has not synced yet.",
            ),
            (
                "quoin_segment_files",
                metrics.segment_files.load(Ordering::Relaxed),
                "The number of segment files referenced by the latest checkpoint.",
            ),
            ("quoin_segment_live_bytes", live, "The size of the live records in segments."),
            (
                "quoin_segment_dead_bytes",
                bytes.saturating_sub(live),
                "The bytes in segment files that a rewrite can reclaim.",
            ),
        ] {
            page.gauge(name, value as f64, help);
        }

        let help = "The total number of consensus turns in which writes waited for a checkpoint.";
        page.counter("quoin_held_turns_total", metrics.delayed_turns.load(), help);
        let help = "The total number of bytes written by checkpoints and segment rewrites.";
        page.counter("quoin_background_written_bytes_total", disk.background_bytes.load(), help);
    }
}
