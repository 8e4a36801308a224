//! Keeps the limit table up to date by loading rules from the store and measuring sizes.
//!
//! The limiter polls views instead of following changes, so a snapshot from the leader needs no
//! special handling.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::{ArcSwap, Guard};
use bytes::Bytes;
use parking_lot::{FairMutex, Mutex};
use quoin_api::etcdserverpb::RangeRequest;
use quoin_api::keys::prefix_end;
use quoin_limits::{
    LimitTable, RULE_BYTES_MAX, RULES_END, RULES_MAX, RULES_PREFIX, Rule, StoredSize, Subject,
};
use quoin_log as log;
use quoin_metrics::{MetricKind, MetricsPage};
use quoin_runtime::NodeHandle;
use quoin_store::View;
use tokio::sync::{Semaphore, watch};

/// How often the rules and sizes are refreshed.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// After a size measurement, the limiter pauses for this multiple of the time that it took,
/// unless a write waits for the next one.
const PAUSE_FACTOR: u32 = 19;
/// The maximum total size of the writes waiting for a measurement. Further writes are rejected
/// immediately.
const WAITING_BYTES_MAX: usize = 32 << 20;
/// The memory overhead of a waiting RPC, in addition to its request.
const RPC_OVERHEAD_BYTES: usize = 2 << 10;
/// How long a revoke stays marked as in flight if its RPC is canceled.
const REVOKE_TIME_MAX: Duration = Duration::from_secs(10);
/// The maximum number of deleted limits listed in one log line.
const LOGGED_KEYS_MAX: usize = 16;

/// A member's per-user and per-prefix limits, with their current usage.
#[derive(Debug)]
pub struct Limiter {
    member: Arc<NodeHandle>,
    table: ArcSwap<LimitTable>,
    /// The rule keys that `table` was built from, each with its mod revision. The lock is fair,
    /// because a thread reloads once for each write in a batch of rules.
    loaded: FairMutex<Vec<(Bytes, i64)>>,
    /// The start time of the last completed size measurement.
    measured: watch::Sender<Instant>,
    waiting: Semaphore,
    /// The leases whose single limit-exempt revoke is in flight, with its start time.
    revoking: Mutex<HashMap<i64, Instant>>,
}

impl Limiter {
    /// Creates a limiter with no rules loaded.
    pub fn new(member: Arc<NodeHandle>) -> Self {
        Self {
            member,
            table: ArcSwap::default(),
            loaded: FairMutex::default(),
            measured: watch::Sender::new(Instant::now()),
            waiting: Semaphore::new(WAITING_BYTES_MAX),
            revoking: Mutex::default(),
        }
    }

    /// Returns the current limits of users and prefixes, with their usage.
    pub(super) fn table(&self) -> Guard<Arc<LimitTable>> {
        self.table.load()
    }

    /// Marks a lease as being revoked. Returns false if another revoke is in flight.
    pub(super) fn begin_revoke(&self, id: i64) -> bool {
        let mut revoking = self.revoking.lock();
        let is_first = !revoking.contains_key(&id);
        revoking.entry(id).or_insert_with(Instant::now);
        is_first
    }

    /// Clears the mark set by `begin_revoke`, once the revoke's outcome is known.
    pub(crate) fn end_revoke(&self, id: i64) {
        self.revoking.lock().remove(&id);
    }

    /// Periodically reloads the rules and measures sizes. Never returns.
    pub async fn run(self: Arc<Self>) {
        let mut measured_entry = None;
        let mut pause_end = Instant::now();
        let mut poller = self.member.view_changes.poller(POLL_INTERVAL);
        loop {
            // Without limits, in-flight revokes or waiting writes, sleep until the state changes.
            let is_active = !self.table().accounts().is_empty()
                || !self.revoking.lock().is_empty()
                || self.measured.receiver_count() > 0;
            poller.next(is_active).await;

            let started = Instant::now();
            self.revoking.lock().retain(|_, since| since.elapsed() < REVOKE_TIME_MAX);
            self.load_rules();

            let table = self.table.load_full();
            let entry = Some(self.member.peek().applied());
            let accounts = table.accounts();
            // A new size limit rejects all growth until it is measured, so it skips the pause.
            let mut reports = accounts.iter().map(|account| account.report());
            let has_new = reports.any(|it| it.limit.has_size() && it.measured.is_none());
            let is_awaited = self.measured.receiver_count() > 0;
            if started < pause_end && !has_new && !is_awaited {
                continue;
            }

            if accounts.iter().any(|account| entry != measured_entry || account.is_stale()) {
                let member = Arc::clone(&self.member);
                let took = tokio::task::spawn_blocking(move || measure(&member, &table)).await;
                // Pause in proportion, so that measuring takes a small share of one core.
                pause_end = Instant::now() + took.unwrap_or_default() * PAUSE_FACTOR;
                measured_entry = entry;
            }

            // Publish the start time, because changes made during the measurement may be missing
            // from it.
            self.measured.send_replace(started);
        }
    }

    /// Rebuilds the limit table if the rules, the keys that define the limits, have changed.
    pub fn load_rules(&self) {
        // Take the view under the lock, so that older rules never replace newer ones.
        let mut loaded = self.loaded.lock();
        let view = self.member.view();
        let key = RULES_PREFIX.into();
        let range_end = RULES_END.into();
        let limit = RULES_MAX.into();
        let request = RangeRequest { key, range_end, limit, keys_only: true, ..Default::default() };
        let Ok(listed) = view.range(&request) else { return };
        let keys: Vec<_> = listed.kvs.into_iter().map(|it| (it.key, it.mod_revision)).collect();
        if keys == *loaded {
            return;
        }

        warn_of_removed(&loaded, &keys, view.revision());
        let table = self.table().with_rules(keys.iter().filter_map(|(key, _)| read(&view, key)));
        let count = table.accounts().len();
        log::info!("loaded limits", "limits" => count);
        let ignored = usize::try_from(listed.count).unwrap_or(0).saturating_sub(count);
        if ignored > 0 {
            log::warn!("ignored invalid or excess limits", "limits" => ignored);
        }

        self.table.store(Arc::new(table));
        *loaded = keys;
    }

    /// Waits for a size measurement that starts after this call. Returns false if the deadline
    /// passes or too many request bytes are already waiting.
    pub(super) async fn await_measurement(&self, request_bytes: usize, deadline: Instant) -> bool {
        let bytes = u32::try_from(request_bytes + RPC_OVERHEAD_BYTES).unwrap_or(u32::MAX);
        let Ok(_waiting) = self.waiting.try_acquire_many(bytes) else { return false };

        let requested_at = Instant::now();
        let mut measured = self.measured.subscribe();
        let next = measured.wait_for(|started| *started >= requested_at);
        matches!(tokio::time::timeout_at(deadline.into(), next).await, Ok(Ok(_)))
    }

    /// Writes the metrics of all limits to `page`.
    pub fn write(&self, page: &mut MetricsPage) {
        let table = self.table();
        let reports: Vec<_> =
            table.accounts().iter().map(|it| (it.subject.to_string(), it.report())).collect();
        if reports.is_empty() {
            return;
        }

        let mut family = page.family(
            MetricKind::Gauge,
            "quoin_limit",
            "The configured limit of a user or prefix.",
        );
        for (subject, report) in &reports {
            for (resource, amount) in report.limit.amounts() {
                family.sample(&[("resource", resource), ("subject", subject)], amount as f64);
            }
        }

        let mut family = page.family(
            MetricKind::Gauge,
            "quoin_limit_used",
            "The bytes or keys stored by a user or prefix.",
        );
        for (subject, report) in &reports {
            let Some(StoredSize { keys, bytes }) = report.measured else { continue };
            family.sample(&[("resource", "bytes"), ("subject", subject)], bytes as f64);
            family.sample(&[("resource", "keys"), ("subject", subject)], keys as f64);
        }

        let help = "The total number of requests rejected by a limit.";
        let mut family = page.family(MetricKind::Counter, "quoin_limit_refused_total", help);
        for (subject, report) in &reports {
            let counts = [("rate", report.rejected_for_rate), ("size", report.rejected_for_size)];
            for (reason, count) in counts {
                family.sample(&[("reason", reason), ("subject", subject)], count as f64);
            }
        }
    }
}

/// Logs the limits that were deleted, because deleting all keys removes them as a side effect. Both
/// lists must be sorted by key.
fn warn_of_removed(before: &[(Bytes, i64)], now: &[(Bytes, i64)], revision: i64) {
    let is_deleted = |key: &&Bytes| now.binary_search_by_key(key, |(key, _)| key).is_err();
    let removed: Vec<_> = before.iter().map(|(key, _)| key).filter(is_deleted).collect();
    if !removed.is_empty() {
        let named = removed.iter().take(LOGGED_KEYS_MAX);
        let keys: Vec<_> = named.map(|key| String::from_utf8_lossy(key).into_owned()).collect();
        log::warn!("limits were deleted and are no longer enforced",
            "limits" => removed.len(), "keys" => keys, "revision" => revision);
    }
}

/// Reads the rate and size limits of one user or prefix. Returns `None` if the value is corrupt,
/// which the store reports, or invalid, because an etcd member does not validate rules.
fn read(view: &View, key: &[u8]) -> Option<Rule> {
    if view.value_bytes(key)? > RULE_BYTES_MAX {
        return None;
    }
    let pair = view.value_at(key, view.revision()).ok()??;
    Rule::parse(key, &pair.value).ok()
}

/// Measures the stored size of every limited user and prefix. Returns the elapsed time.
fn measure(member: &NodeHandle, table: &LimitTable) -> Duration {
    let started = Instant::now();
    for account in table.accounts() {
        account.measure(|| stored(&member.view(), &account.subject));
    }
    started.elapsed()
}

/// Returns the live keys and bytes that count against a limit. Keys have no owner, so a user is
/// charged for all ranges that it may write.
fn stored(view: &View, subject: &Subject) -> StoredSize {
    let mut size = StoredSize::default();
    let mut add = |key: &[u8], range_end: &[u8]| {
        let usage = view.usage(key, range_end);
        size += StoredSize { keys: usage.keys, bytes: usage.live_bytes() };
    };

    match subject {
        Subject::Prefix(prefix) => add(prefix, &prefix_end(prefix)),
        Subject::User(name) => {
            for (key, end) in view.auth().writable_ranges(name) {
                add(key, end);
            }
        }
    }
    size
}
