//! What a member has counted and measured, and the text that shows it.
//!
//! [`Metrics`] is one value that the member owns: plain atomics, named by field, so that counting
//! is one relaxed addition, without a registry, a look-up or a lock. What can be read elsewhere
//! (the view, the progress, the process) is not counted again, but read when somebody asks.
//!
//! In reading order: `value` (counters, gauges, histograms), `rpc` (every gRPC method), `clients`
//! (versions of clients), `appends` (what the v2 API shows of them), `peers` (what is kept for each
//! peer), `text` (the form of the page), `process` (what the system says of this process),
//! `unused` (families of etcd that stay at zero).
//!
//! Invariants:
//! - Names, types, labels and buckets are etcd's; families of our own begin with `quoin_`.
//!   `docs/reference/metrics.md` lists those, and what of etcd's is left out.
//! - Nothing that a client sends can add more than a bounded number of lines to the page.
//!
//! Not here: who counts what when, the meaning of the counts of pure crates, and which family shows
//! which value.

mod appends;
mod clients;
mod peers;
pub mod process;
mod rpc;
mod text;
pub mod unused;
mod value;

use std::array;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

pub use appends::{AppendRate, AppendReport, AppendState, Appends};
pub use clients::{Clients, Version};
pub use peers::{Direction, PeerMetrics};
pub use rpc::{Call, Received, Rpcs, WholeCall};
pub use text::{CONTENT_TYPE, Family, Kind, Labels, Page};
pub use value::{Counter, Gauge, Histogram, Present};

/// The number of request kinds that have an apply histogram.
pub const APPLY_KINDS: usize = 12;

/// The counts and measurements of one member.
#[derive(Debug)]
pub struct Metrics {
    /// Calls of gRPC, by method.
    pub rpcs: Rpcs,
    /// Requests, by what clients speak.
    pub clients: Clients,
    /// What is measured for each peer.
    pub peers: PeerMetrics,
    /// What the consensus thread does.
    pub consensus: ConsensusMetrics,
    /// How long requests take.
    pub requests: RequestMetrics,
    /// What is done to the store.
    pub store: StoreMetrics,
    /// What is written.
    pub disk: DiskMetrics,
    /// What the plain endpoints answer.
    pub http: HttpMetrics,
    /// The connections of clients.
    pub client_port: ClientPortMetrics,
    /// Appends, as the v2 API shows them.
    pub appends: Appends,
}

/// What the consensus thread and those who wait for it count.
#[derive(Debug)]
pub struct ConsensusMetrics {
    /// How often another member became the leader.
    pub leader_changes: Counter,
    /// Heartbeats that this member sent too late.
    pub heartbeat_failures: Counter,
    /// Proposals that clients wait for.
    pub proposals_pending: Gauge,
    /// Those among them that wait for admission.
    pub writes_queued: Gauge,
    /// Their bytes.
    pub writes_queued_bytes: Gauge,
    /// Writes that admission has refused.
    pub writes_shed: Counter,
    /// Proposals of which nobody knows what became of them.
    pub proposals_failed: Counter,
    /// Learners that became voters while this member led.
    pub learners_promoted: Counter,
    /// Attempts at that which failed, by their errors. There are only so many of those.
    promotions_failed: Mutex<BTreeMap<String, u64>>,
    /// Batches of entries that took too long to apply.
    pub slow_applies: Counter,
    /// Confirmations for reads that took too long.
    pub slow_reads: Counter,
    /// Reads that the leader did not confirm.
    pub failed_reads: Counter,
    /// Whether the state of a leader is being installed.
    pub snapshots_applied_now: Gauge,
    /// How long entries took to apply, by kind: first those that were refused.
    pub apply: [[Histogram; 2]; APPLY_KINDS],
}

impl ConsensusMetrics {
    /// Counts a learner that was not made a voter, by the text of the error.
    pub fn promotion_failed(&self, reason: String) {
        let mut failed = self.promotions_failed.lock().unwrap_or_else(PoisonError::into_inner);
        *failed.entry(reason).or_default() += 1;
    }

    /// How many there were, by the text of the error.
    pub fn promotions_failed(&self) -> BTreeMap<String, u64> {
        self.promotions_failed.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// How long requests took, each first those that failed.
#[derive(Debug)]
pub struct RequestMetrics {
    /// Proposals, by kind.
    pub proposed: [[Histogram; 2]; APPLY_KINDS],
    /// Ranges.
    pub range: [Histogram; 2],
    /// Transactions that only read.
    pub readonly_txn: [Histogram; 2],
    /// The ranges alone, without waiting for a confirmation of the leader.
    pub range_alone: [Histogram; 2],
    /// Streams of watches that broke.
    pub watch_stream_failures: Counter,
    /// Streams of renewals that broke.
    pub lease_stream_failures: Counter,
}

/// What was done to the key space and to leases, and how the files are used.
#[derive(Debug)]
pub struct StoreMetrics {
    /// Puts that were applied.
    pub puts: Counter,
    /// Bytes of their keys and values.
    pub put_bytes: Counter,
    /// Deletes that were applied.
    pub deletes: Counter,
    /// Ranges within what was applied.
    pub ranges: Counter,
    /// Transactions that were applied.
    pub txns: Counter,
    /// Revisions that compactions removed.
    pub collected: Counter,
    /// When the last compaction was done, in seconds since the epoch.
    pub compacted_at_s: AtomicU64,
    /// How long a compaction takes, until nothing of it is left to do.
    pub compaction: Histogram,
    /// How long it takes to hash the store.
    pub hash: Histogram,
    /// How long it takes to hash it up to a revision.
    pub hash_revision: Histogram,
    /// Leases that were granted.
    pub leases_granted: Counter,
    /// Renewals of leases.
    pub leases_renewed: Counter,
    /// Leases that were revoked.
    pub leases_revoked: Counter,
    /// Leases whose time was up.
    pub leases_expired: Counter,
    /// Seconds to live of granted leases.
    pub lease_ttl: Histogram,
    /// Segment files that the newest checkpoint names.
    pub segment_files: AtomicU64,
    /// Bytes of all segment files.
    pub segment_bytes: AtomicU64,
    /// Bytes of needed records in them.
    pub segment_live_bytes: AtomicU64,
    /// Bytes of records that are in no segment file yet.
    pub unwritten_bytes: AtomicU64,
    /// Bytes of such records beyond which writes wait.
    pub unwritten_max_bytes: AtomicU64,
    /// Turns in which writes waited for a checkpoint.
    pub held_turns: Counter,
}

/// What the log and the background jobs do to the disk.
#[derive(Debug)]
pub struct DiskMetrics {
    /// How long the log takes to sync.
    pub log_sync: Histogram,
    /// How long it takes to write what is synced then.
    pub log_write: Histogram,
    /// Bytes that were written to the log.
    pub log_bytes: AtomicU64,
    /// How long background jobs write without a pause.
    pub commit: Histogram,
    /// Bytes that they have written.
    pub background_bytes: Counter,
    /// How long it takes to send the whole store.
    pub backup: Histogram,
    /// How long it takes to defragment.
    pub defragment: Histogram,
    /// Whether that is being done.
    pub defragmenting: Gauge,
    /// How long it takes to save the state of a leader.
    pub received_save: Histogram,
}

/// What the plain endpoints count.
#[derive(Debug, Default)]
pub struct HttpMetrics {
    /// Answers that this member is well.
    pub healthy: Counter,
    /// Answers that it is not.
    pub unhealthy: Counter,
    /// Pages of metrics that were made.
    pub pages: Counter,
    /// Pages that are being made.
    pub pages_now: Gauge,
    checks: Mutex<BTreeMap<(&'static str, &'static str), Checked>>,
}

/// How often a check of the health went well or not, and how it went last.
#[derive(Clone, Copy, Debug, Default)]
pub struct Checked {
    /// How often it went well.
    pub succeeded: u64,
    /// How often it did not.
    pub failed: u64,
    /// How it went last.
    pub is_well: bool,
}

impl HttpMetrics {
    /// Counts a check that a question is made of.
    pub fn checked(&self, question: &'static str, check: &'static str, is_well: bool) {
        let mut checks = self.checks.lock().unwrap_or_else(PoisonError::into_inner);
        let checked = checks.entry((question, check)).or_default();
        *if is_well { &mut checked.succeeded } else { &mut checked.failed } += 1;
        checked.is_well = is_well;
    }

    /// Returns the checks that were made, by the names of their question and their own.
    pub fn checks(&self) -> BTreeMap<(&'static str, &'static str), Checked> {
        self.checks.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// What the client port counts. Each call writes here, so nothing else shares the cache line.
#[derive(Debug, Default)]
#[repr(align(64))]
pub struct ClientPortMetrics {
    /// Connections that are open.
    pub connections: AtomicU64,
    /// Connections beyond which others are refused.
    pub connections_max: AtomicU64,
    /// Connections that were refused.
    pub connections_refused: Counter,
    /// Calls of HTTP/2 under way on all connections.
    pub calls: AtomicU64,
    /// Calls beyond which others are refused.
    pub calls_max: AtomicU64,
    /// Calls that were refused.
    pub calls_refused: Counter,
    /// Connections that were ended because their clients pinged too often.
    pub too_many_pings: Counter,
}

impl Metrics {
    /// Nothing counted. How long handlers of gRPC take is measured only if that is asked for.
    pub fn new(measures_handlers: bool) -> Self {
        let requests = || Histogram::seconds(Duration::from_millis(1), 14);
        let applies = || Histogram::seconds(Duration::from_micros(100), 20);
        let hashes = || Histogram::seconds(Duration::from_millis(10), 15);
        let disk = || Histogram::seconds(Duration::from_millis(1), 14);
        Self {
            rpcs: Rpcs::new(measures_handlers),
            clients: Clients::default(),
            peers: PeerMetrics::default(),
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
                snapshots_applied_now: Gauge::default(),
                apply: array::from_fn(|_| [applies(), applies()]),
            },
            requests: RequestMetrics {
                proposed: array::from_fn(|_| [requests(), requests()]),
                range: [requests(), requests()],
                readonly_txn: [requests(), requests()],
                range_alone: [applies(), applies()],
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
                held_turns: Counter::default(),
            },
            disk: DiskMetrics {
                log_sync: disk(),
                log_write: disk(),
                log_bytes: AtomicU64::new(0),
                commit: disk(),
                background_bytes: Counter::default(),
                backup: Histogram::seconds(Duration::from_millis(10), 17),
                defragment: Histogram::seconds(Duration::from_millis(100), 13),
                defragmenting: Gauge::default(),
                received_save: Histogram::seconds(Duration::from_millis(100), 10),
            },
            http: HttpMetrics::default(),
            client_port: ClientPortMetrics::default(),
            appends: Appends::default(),
        }
    }
}
