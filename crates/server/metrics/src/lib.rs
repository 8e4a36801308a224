//! A member's metrics, and the Prometheus text format that exposes them.
//!
//! [`Metrics`] is a struct of atomics owned by the member, so recording a value is one relaxed
//! addition, with no registry, lookup or lock. Values that are available elsewhere (the store view,
//! Raft progress, process statistics) are not duplicated here, but are read at scrape time.
//!
//! Suggested reading order: `value` (counters, gauges, histograms), `rpc` (per-method gRPC
//! metrics), `clients` (client API versions), `appends` (v2 API statistics), `peers` (per-peer
//! metrics), `text` (the exposition format), `process` (operating system statistics), `unused`
//! (etcd metrics that are always zero).
//!
//! Invariants:
//! - Names, types, labels and buckets match etcd's. quoin's own metrics start with `quoin_`.
//!   `docs/reference/metrics.md` lists them, and the etcd metrics that are omitted.
//! - Client input can add only a bounded number of series.
//!
//! The server's `exporter` module maps the fields of [`Metrics`] to metric names.

mod appends;
mod autopilot;
mod clients;
mod peers;
pub mod process;
mod rpc;
mod text;
pub mod unused;
mod value;

use std::array;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use parking_lot::Mutex;

pub use appends::{AppendRate, AppendReport, AppendState, Appends};
pub use autopilot::{AutopilotActivity, AutopilotMetrics};
pub use clients::{ClientVersionCounters, ClientVersionMetrics};
pub use peers::{Direction, PeerMetrics};
pub use rpc::{CallMetrics, ReceivedCounter, Rpcs, UnaryCallMetrics};
pub use text::{CONTENT_TYPE, Family, Labels, MetricKind, MetricsPage};
pub use value::{Counter, Gauge, GaugeGuard, Histogram};

/// The number of request kinds that have an apply histogram.
pub const APPLY_KINDS: usize = 12;

/// All metrics of one member.
#[derive(Debug)]
pub struct Metrics {
    /// gRPC metrics, by method.
    pub rpcs: Rpcs,
    /// Request counts, by client API version.
    pub clients: ClientVersionMetrics,
    /// Per-peer round-trip and snapshot metrics.
    pub peers: PeerMetrics,
    /// Raft proposal, read and apply metrics.
    pub consensus: ConsensusMetrics,
    /// Request latencies and stream failures.
    pub requests: RequestMetrics,
    /// Key-value, lease and segment file metrics.
    pub store: StoreMetrics,
    /// WAL and background disk I/O metrics.
    pub disk: DiskMetrics,
    /// Metrics of the health and metrics HTTP endpoints.
    pub http: HttpMetrics,
    /// Client connection and call metrics.
    pub client_port: ClientPortMetrics,
    /// Append message statistics for the v2 stats API.
    pub appends: Appends,
    /// The recent activity of autopilot.
    pub autopilot: AutopilotMetrics,
}

/// Metrics of the consensus thread and of the requests that wait for it.
#[derive(Debug)]
pub struct ConsensusMetrics {
    /// The number of leader changes seen.
    pub leader_changes: Counter,
    /// The number of heartbeats that this member sent late.
    pub heartbeat_failures: Counter,
    /// The number of proposals that clients are waiting for.
    pub proposals_pending: Gauge,
    /// The number of pending proposals that are queued for admission.
    pub writes_queued: Gauge,
    /// The total size of the proposals queued for admission.
    pub writes_queued_bytes: Gauge,
    /// The number of writes rejected by admission control.
    pub writes_shed: Counter,
    /// The number of proposals that failed without a known outcome.
    pub proposals_failed: Counter,
    /// The number of learners promoted while this member was the leader.
    pub learners_promoted: Counter,
    /// Failed learner promotions, by error message. The set of messages is bounded.
    promotions_failed: Mutex<BTreeMap<String, u64>>,
    /// The number of entry batches that were slow to apply.
    pub slow_applies: Counter,
    /// The number of slow read index requests.
    pub slow_reads: Counter,
    /// The number of read index requests that the leader did not confirm.
    pub failed_reads: Counter,
    /// The number of writes that were proposed again because their leader failed.
    pub retried_writes: Counter,
    /// 1 while a snapshot from the leader is being applied, and 0 otherwise.
    pub snapshot_apply_in_progress: Gauge,
    /// Apply latency, indexed by request kind and then by outcome (0: failure, 1: success).
    pub apply: [[Histogram; 2]; APPLY_KINDS],
}

impl ConsensusMetrics {
    /// Counts a failed learner promotion under its error message.
    pub fn promotion_failed(&self, reason: String) {
        let mut failed = self.promotions_failed.lock();
        *failed.entry(reason).or_default() += 1;
    }

    /// Returns the number of failed learner promotions, by error message.
    pub fn promotions_failed(&self) -> BTreeMap<String, u64> {
        self.promotions_failed.lock().clone()
    }
}

/// Request latencies and stream failures. Each histogram pair is indexed by outcome (0: failure, 1:
/// success).
#[derive(Debug)]
pub struct RequestMetrics {
    /// The latency of proposed requests, by request kind.
    pub proposed: [[Histogram; 2]; APPLY_KINDS],
    /// The latency of range requests.
    pub range: [Histogram; 2],
    /// The latency of read-only transactions.
    pub readonly_txn: [Histogram; 2],
    /// The latency of range requests, excluding the wait for the read index.
    pub range_execution: [Histogram; 2],
    /// The number of watch streams that failed.
    pub watch_stream_failures: Counter,
    /// The number of lease keep-alive streams that failed.
    pub lease_stream_failures: Counter,
}

/// Metrics of key-value operations, leases and segment files.
#[derive(Debug)]
pub struct StoreMetrics {
    /// The number of applied puts.
    pub puts: Counter,
    /// The total key and value bytes of the applied puts.
    pub put_bytes: Counter,
    /// The number of applied deletes.
    pub deletes: Counter,
    /// The number of range operations within applied entries.
    pub ranges: Counter,
    /// The number of applied transactions.
    pub txns: Counter,
    /// The number of revisions removed by compaction.
    pub collected: Counter,
    /// The time at which the last compaction finished, in Unix seconds.
    pub compacted_at_s: AtomicU64,
    /// The duration of compactions, including their background work.
    pub compaction: Histogram,
    /// The duration of hashing the whole store.
    pub hash: Histogram,
    /// The duration of hashing the store up to a revision.
    pub hash_revision: Histogram,
    /// The number of leases granted.
    pub leases_granted: Counter,
    /// The number of lease renewals.
    pub leases_renewed: Counter,
    /// The number of leases revoked.
    pub leases_revoked: Counter,
    /// The number of leases that expired.
    pub leases_expired: Counter,
    /// The TTLs of granted leases, in seconds.
    pub lease_ttl: Histogram,
    /// The number of segment files that the newest checkpoint references.
    pub segment_files: AtomicU64,
    /// The total size of all segment files.
    pub segment_bytes: AtomicU64,
    /// The total size of the live records in segment files.
    pub segment_live_bytes: AtomicU64,
    /// The total size of the records that are not yet flushed to a segment file.
    pub unwritten_bytes: AtomicU64,
    /// The amount of unflushed bytes above which writes are stalled.
    pub unwritten_max_bytes: AtomicU64,
    /// The number of consensus loop iterations in which writes were stalled waiting for a
    /// checkpoint.
    pub delayed_turns: Counter,
}

/// Disk I/O metrics of the WAL and of background jobs.
#[derive(Debug)]
pub struct DiskMetrics {
    /// The duration of WAL syncs.
    pub log_sync: Histogram,
    /// The duration of the WAL writes that precede each sync.
    pub log_write: Histogram,
    /// The total bytes written to the WAL.
    pub log_bytes: AtomicU64,
    /// The memory for the entries that are applied, but not yet durable in the WAL.
    pub unsynced_bytes: AtomicU64,
    /// The duration of each uninterrupted write by a background job.
    pub commit: Histogram,
    /// The total bytes written by background jobs.
    pub background_bytes: Counter,
    /// The number of checkpoints that could not be written.
    pub checkpoint_failures: Counter,
    /// Whether the last checkpoint failed.
    pub is_checkpoint_failing: AtomicBool,
    /// The duration of sending a snapshot of the whole store.
    pub backup: Histogram,
    /// The duration of defragmentations.
    pub defragment: Histogram,
    /// 1 while a defragmentation is running, and 0 otherwise.
    pub defragmenting: Gauge,
    /// The duration of saving a snapshot received from the leader.
    pub received_save: Histogram,
}

/// Metrics of the health and metrics HTTP endpoints.
#[derive(Debug, Default)]
pub struct HttpMetrics {
    /// The number of health requests that reported healthy.
    pub healthy: Counter,
    /// The number of health requests that reported unhealthy.
    pub unhealthy: Counter,
    /// The number of metrics scrapes served.
    pub scrapes: Counter,
    /// The number of metrics scrapes in flight.
    pub scrapes_in_flight: Gauge,
    checks: Mutex<BTreeMap<(&'static str, &'static str), HealthCheckCounts>>,
}

/// The result counts and latest result of one health check.
#[derive(Clone, Copy, Debug, Default)]
pub struct HealthCheckCounts {
    /// The number of times the check passed.
    pub succeeded: u64,
    /// The number of times the check failed.
    pub failed: u64,
    /// Whether the check passed most recently.
    pub is_healthy: bool,
}

impl HttpMetrics {
    /// Records the result of one `check` of the health endpoint `endpoint`, such as `readyz`.
    pub fn checked(&self, endpoint: &'static str, check: &'static str, is_healthy: bool) {
        let mut checks = self.checks.lock();
        let checked = checks.entry((endpoint, check)).or_default();
        *if is_healthy { &mut checked.succeeded } else { &mut checked.failed } += 1;
        checked.is_healthy = is_healthy;
    }

    /// Returns the health check results, keyed by endpoint name and check name.
    pub fn checks(&self) -> BTreeMap<(&'static str, &'static str), HealthCheckCounts> {
        self.checks.lock().clone()
    }
}

/// Client connection and call metrics. Every call updates this struct, so it is aligned to its own
/// cache line.
#[derive(Debug, Default)]
#[repr(align(64))]
pub struct ClientPortMetrics {
    /// The number of open connections.
    pub connections: AtomicU64,
    /// The connection limit, above which new connections are rejected.
    pub connections_max: AtomicU64,
    /// The number of connections rejected because of the limit.
    pub connections_rejected: Counter,
    /// The number of HTTP/2 calls in flight on all connections.
    pub calls: AtomicU64,
    /// The limit on calls in flight, above which new calls are rejected.
    pub calls_max: AtomicU64,
    /// The number of calls rejected because of the limit.
    pub calls_rejected: Counter,
    /// The number of connections closed because the client sent too many pings.
    pub too_many_pings: Counter,
}

impl DiskMetrics {
    fn new() -> Self {
        let disk = || Histogram::seconds(Duration::from_millis(1), 14);
        Self {
            log_sync: disk(),
            log_write: disk(),
            log_bytes: AtomicU64::new(0),
            unsynced_bytes: AtomicU64::new(0),
            commit: disk(),
            background_bytes: Counter::default(),
            checkpoint_failures: Counter::default(),
            is_checkpoint_failing: AtomicBool::new(false),
            backup: Histogram::seconds(Duration::from_millis(10), 17),
            defragment: Histogram::seconds(Duration::from_millis(100), 13),
            defragmenting: Gauge::default(),
            received_save: Histogram::seconds(Duration::from_millis(100), 10),
        }
    }
}

impl Metrics {
    /// Creates zeroed metrics. `measures_handlers` enables the gRPC handling time histograms.
    pub fn new(measures_handlers: bool) -> Self {
        let requests = || Histogram::seconds(Duration::from_millis(1), 14);
        let applies = || Histogram::seconds(Duration::from_micros(100), 20);
        let hashes = || Histogram::seconds(Duration::from_millis(10), 15);

        Self {
            rpcs: Rpcs::new(measures_handlers),
            clients: ClientVersionMetrics::default(),
            peers: PeerMetrics::default(),
            autopilot: AutopilotMetrics::default(),
            consensus: ConsensusMetrics {
                leader_changes: Counter::default(),
                heartbeat_failures: Counter::default(),
                proposals_pending: Gauge::default(),
                writes_queued: Gauge::default(),
                writes_queued_bytes: Gauge::default(),
                writes_shed: Counter::default(),
                proposals_failed: Counter::default(),
                learners_promoted: Counter::default(),
                promotions_failed: Mutex::default(),
                slow_applies: Counter::default(),
                slow_reads: Counter::default(),
                failed_reads: Counter::default(),
                retried_writes: Counter::default(),
                snapshot_apply_in_progress: Gauge::default(),
                apply: array::from_fn(|_| [applies(), applies()]),
            },
            requests: RequestMetrics {
                proposed: array::from_fn(|_| [requests(), requests()]),
                range: [requests(), requests()],
                readonly_txn: [requests(), requests()],
                range_execution: [applies(), applies()],
                watch_stream_failures: Counter::default(),
                lease_stream_failures: Counter::default(),
            },
            store: StoreMetrics {
                puts: Counter::default(),
                put_bytes: Counter::default(),
                deletes: Counter::default(),
                ranges: Counter::default(),
                txns: Counter::default(),
                collected: Counter::default(),
                compacted_at_s: AtomicU64::new(0),
                compaction: Histogram::milliseconds(Duration::from_millis(100), 14),
                hash: hashes(),
                hash_revision: hashes(),
                leases_granted: Counter::default(),
                leases_renewed: Counter::default(),
                leases_revoked: Counter::default(),
                leases_expired: Counter::default(),
                lease_ttl: Histogram::plain(1, 24),
                segment_files: AtomicU64::new(0),
                segment_bytes: AtomicU64::new(0),
                segment_live_bytes: AtomicU64::new(0),
                unwritten_bytes: AtomicU64::new(0),
                unwritten_max_bytes: AtomicU64::new(0),
                delayed_turns: Counter::default(),
            },
            disk: DiskMetrics::new(),
            http: HttpMetrics::default(),
            client_port: ClientPortMetrics::default(),
            appends: Appends::default(),
        }
    }
}
