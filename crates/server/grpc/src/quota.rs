//! The storage quota, which rejects writes once the store is full.
//!
//! A write that may grow the store is checked before it is proposed. The first write that does not
//! fit raises the cluster-wide NOSPACE alarm. Until the alarm is disarmed, apply rejects such
//! writes on every member. The quota counts the size of the retained records, so space freed by a
//! compaction is available immediately.
//!
//! The same check rejects a write while the alarm is active or the voters that have disk space are
//! no quorum, because even a write that apply rejects takes space in the WAL.
//!
//! In-flight writes are charged too, so that a burst cannot exceed the quota. They never trigger
//! the alarm, because they may end up storing nothing. A write that is blocked only by in-flight
//! writes waits for their outcome.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use quoin_api::error::Error;
use quoin_api::etcdserverpb::request_op::Request as Operation;
use quoin_api::etcdserverpb::{AlarmType, PutRequest, RequestOp, TxnRequest};
use quoin_log as log;
use quoin_runtime::{NodeHandle, next_period};
use quoin_store::View;
use tokio::sync::{Mutex, Semaphore};

#[cfg(test)]
mod tests;

/// The largest quota that etcd accepts without a warning.
const QUOTA_BYTES_RECOMMENDED_MAX: i64 = 8 << 30;
/// The cost of a put in addition to its key and value bytes, as in etcd.
const KEY_COST: i64 = 256;
/// The cost of a lease, as in etcd.
pub(crate) const LEASE_COST: i64 = 64;
/// Leases are free up to this fraction of the quota. Stored data may have been admitted without
/// counting them, and must not exceed its quota because of that.
const FREE_LEASES_DIVISOR: usize = 8;
/// A value is written to the WAL, and then possibly to a segment.
const DISK_COPIES: u64 = 2;
/// The usage levels, in percent of the quota, at which a warning is logged.
const WARNINGS: [i64; 3] = [75, 85, 95];
/// NOSPACE is disarmed automatically only below this percentage of the quota. Just below the quota,
/// the next writes would raise it again.
const DISARM_PERCENT: i64 = 90;
/// How often the background task checks the store size.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a write waits for in-flight writes or a compaction to free space.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// How often the first waiting write retries. Polling keeps notifications off the fast path.
const WAIT_POLL: Duration = Duration::from_millis(2);
/// The maximum total size of the requests waiting for space. Further requests are rejected
/// immediately.
const WAITING_BYTES_MAX: usize = 128 << 20;
/// The memory overhead of a waiting RPC, in addition to its request.
const RPC_OVERHEAD_BYTES: usize = 2 << 10;

/// A member's storage quota and the charges of its in-flight writes.
#[derive(Debug)]
pub struct Quota {
    /// The quota in bytes, or `None` if it is disabled.
    limit: Option<i64>,
    /// The total cost of the in-flight writes.
    pending: AtomicI64,
    /// The number of thresholds in [`WARNINGS`] that the store size has reached.
    warned: AtomicUsize,
    /// One permit for each byte of a waiting request.
    waiting: Semaphore,
    /// Held by the one waiting write that polls for space. The other waiting writes queue on it.
    first_waiter: Mutex<()>,
}

/// A guard that keeps an admitted write charged to the quota until it is dropped.
#[derive(Debug)]
pub struct QuotaGuard {
    pub(crate) quota: Arc<Quota>,
    pub(crate) cost: i64,
}

impl Drop for QuotaGuard {
    fn drop(&mut self) {
        self.quota.release(self.cost);
    }
}

/// A sample of the store's size.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StoreSize {
    bytes: usize,
    /// The part of `bytes` that is leases.
    lease_bytes: usize,
    /// Whether a compaction is still freeing records.
    is_shrinking: bool,
    /// The disk budget's headroom, or `None` if the quorum lacks space or NOSPACE is active.
    disk_bytes: Option<u64>,
}

impl StoreSize {
    /// Samples the store's size and the disk space left for writes. `disk_bytes` is `None` if
    /// writes must be rejected.
    pub(crate) fn of(member: &NodeHandle) -> Self {
        let view = member.peek();
        let disk_bytes = if view.has_no_space_alarm() || member.quorum_lacks_space() {
            None
        } else if member.is_learner() {
            // Rejecting would save no space: a read replica also stores writes sent to others.
            Some(u64::MAX)
        } else {
            Some(member.space.headroom())
        };

        Self {
            bytes: view.size(),
            lease_bytes: view.lease_bytes(),
            is_shrinking: view.has_garbage(),
            disk_bytes,
        }
    }
}

/// The reason that a write does not fit in the quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QuotaRejection {
    /// The write would fit if no other writes were in flight.
    InFlight,
    /// The store is too large, but a compaction is still freeing records.
    Compacting,
    /// The store is too large. Only this case raises the NOSPACE alarm.
    Full,
    /// The alarm is active, or the quorum lacks disk space.
    Alarm,
}

impl From<QuotaRejection> for Error {
    fn from(rejection: QuotaRejection) -> Self {
        match rejection {
            QuotaRejection::InFlight => Self::TooManyRequests,
            QuotaRejection::Compacting | QuotaRejection::Full | QuotaRejection::Alarm => {
                Self::NoSpace
            }
        }
    }
}

impl Quota {
    /// Creates a quota of `bytes`. A negative value disables the quota.
    pub fn new(bytes: i64) -> Self {
        Self {
            limit: if bytes >= 0 { Some(bytes) } else { None },
            pending: AtomicI64::new(0),
            warned: AtomicUsize::new(0),
            waiting: Semaphore::new(WAITING_BYTES_MAX),
            first_waiter: Mutex::new(()),
        }
    }

    /// Returns the size of `view` that counts toward the quota.
    pub fn counted_bytes(&self, view: &View) -> usize {
        self.without_free_leases(view.size(), view.lease_bytes())
    }

    /// Subtracts the leases from the store's `bytes`. They are exempt up to a fraction of the
    /// quota.
    fn without_free_leases(&self, bytes: usize, lease_bytes: usize) -> usize {
        let limit = self.limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(0);
        bytes - lease_bytes.min(limit / FREE_LEASES_DIVISOR)
    }

    /// Logs the quota at startup, with etcd's messages.
    pub fn log_config(&self) {
        match self.limit {
            None => log::info!("disabled backend quota"),
            Some(limit) => {
                if limit > QUOTA_BYTES_RECOMMENDED_MAX {
                    log::warn!("quota exceeds the maximum value", "quota-size-bytes" => limit,
                        "quota-maximum-size-bytes" => QUOTA_BYTES_RECOMMENDED_MAX);
                }
                log::info!("enabled backend quota", "quota-size-bytes" => limit);
            }
        }
    }

    /// Charges a write if it fits. On success, the caller must later call [`Quota::release`]. A
    /// write with zero cost always fits.
    pub(crate) fn try_charge(
        &self,
        cost: i64,
        size: impl FnOnce() -> StoreSize,
    ) -> Result<(), QuotaRejection> {
        // Add the cost before checking, so that concurrent writers see each other. `Acquire` pairs
        // with `release`: a write that is no longer pending is visible in the size below.
        let in_flight = self.pending.fetch_add(cost, Ordering::Acquire);
        if cost == 0 {
            return Ok(());
        }
        // Read the size after `pending`, so that a write that completes in between is counted twice
        // instead of being missed.
        let checked = self.check(cost, in_flight, size());
        if checked.is_err() {
            self.release(cost);
        }
        checked
    }

    /// Checks that a write of `cost` bytes fits the quota and the disk. `in_flight` is the cost of
    /// the other writes that are admitted but not yet applied.
    ///
    /// Only `Full` makes the caller raise NOSPACE. `Alarm` means that it is already active, or that
    /// the quorum lacks disk space.
    fn check(&self, cost: i64, in_flight: i64, size: StoreSize) -> Result<(), QuotaRejection> {
        let limit = self.limit.unwrap_or(i64::MAX);
        let stored = self.without_free_leases(size.bytes, size.lease_bytes);
        let stored = i64::try_from(stored).unwrap_or(i64::MAX);
        self.warn(stored, limit);

        let size_after = stored.saturating_add(cost);
        let fits = |size: i64| self.limit.is_none_or(|limit| size < limit);
        if !fits(size_after) {
            let rejection =
                if size.is_shrinking { QuotaRejection::Compacting } else { QuotaRejection::Full };
            return Err(rejection);
        }

        // The budget's slack covers one write, so only a burst must fit into the headroom.
        let disk_bytes = size.disk_bytes.ok_or(QuotaRejection::Alarm)?;
        let fits_disk = in_flight.unsigned_abs().saturating_mul(DISK_COPIES) <= disk_bytes;
        if fits(size_after.saturating_add(in_flight)) && fits_disk {
            Ok(())
        } else {
            Err(QuotaRejection::InFlight)
        }
    }

    /// Like [`Quota::try_charge`], but waits for a transient lack of space to pass.
    ///
    /// `request_bytes` is the memory that the request holds meanwhile; it does not wait if too many
    /// bytes already do. Waiters queue on `first_waiter`, so that only one polls.
    pub(crate) async fn charge(
        &self,
        cost: i64,
        request_bytes: usize,
        size: impl Fn() -> StoreSize,
    ) -> Result<(), QuotaRejection> {
        let attempt = || self.try_charge(cost, &size);
        let is_final =
            |result| !matches!(result, Err(QuotaRejection::InFlight | QuotaRejection::Compacting));

        let mut result = attempt();
        if is_final(result) {
            return result;
        }

        let bytes = u32::try_from(request_bytes + RPC_OVERHEAD_BYTES).unwrap_or(u32::MAX);
        let Ok(_permit) = self.waiting.try_acquire_many(bytes) else { return result };
        let retry = async {
            let _first = self.first_waiter.lock().await;
            loop {
                result = attempt();
                if is_final(result) {
                    return;
                }
                tokio::time::sleep(WAIT_POLL).await;
            }
        };
        // On timeout, return the error of the last attempt.
        tokio::time::timeout(WAIT_MAX, retry).await.ok();
        result
    }

    /// Releases the charge of a completed write.
    pub(crate) fn release(&self, cost: i64) {
        self.pending.fetch_sub(cost, Ordering::Release);
    }

    /// Logs a warning if `size` crosses a threshold. Called periodically, because the writes may
    /// all arrive through other members.
    pub fn check_thresholds(&self, size: usize) {
        if let Some(limit) = self.limit {
            self.warn(i64::try_from(size).unwrap_or(i64::MAX), limit);
        }
    }

    /// Returns each warning threshold in percent, and whether a store of `size` bytes has reached
    /// it.
    pub fn warnings(&self, size: usize) -> [(i64, bool); WARNINGS.len()] {
        let size = i64::try_from(size).unwrap_or(i64::MAX);
        let reached = |percent| self.limit.is_some_and(|limit| has_reached(size, limit, percent));
        WARNINGS.map(|percent| (percent, reached(percent)))
    }

    /// Returns whether a store of `size` bytes is far enough below the quota to disarm NOSPACE.
    fn can_disarm(&self, size: usize) -> bool {
        let size = i64::try_from(size).unwrap_or(i64::MAX);
        self.limit.is_none_or(|limit| !has_reached(size, limit, DISARM_PERCENT))
    }

    /// Logs one warning per threshold crossed. A threshold is rearmed when the size falls below it.
    fn warn(&self, size: i64, limit: i64) {
        let reached = WARNINGS.iter().filter(|it| has_reached(size, limit, **it)).count();
        let before = self.warned.swap(reached, Ordering::Relaxed);
        if reached > before {
            log::warn!("database size is close to its quota; compact, or raise the quota",
                "percent-used" => WARNINGS[reached - 1], "db-size-bytes" => size,
                "quota-size-bytes" => limit);
        }
    }
}

fn has_reached(size: i64, limit: i64, percent: i64) -> bool {
    size >= limit / 100 * percent
}

/// Periodically checks the store size, logs warnings and, if `auto_disarm` is set, disarms NOSPACE.
/// Never returns.
pub fn monitor(
    member: Arc<NodeHandle>,
    quota: Arc<Quota>,
    auto_disarm: bool,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        loop {
            let size = quota.counted_bytes(&member.view());
            quota.check_thresholds(size);
            // A withdrawn member would never see its alarm disarmed.
            if auto_disarm && quota.can_disarm(size) && !member.is_withdrawn() {
                disarm(&member).await;
            }
            next_period(POLL_INTERVAL).await;
        }
    })
}

/// Clears the NOSPACE alarms of this member and of former members, which a restored snapshot can
/// have too. Other members clear their own alarms, because their quota may be smaller.
async fn disarm(member: &NodeHandle) {
    let raised = member.view().alarms(AlarmType::Nospace);
    for member_id in raised.into_iter().map(|alarm| alarm.member_id) {
        if member_id != member.id && member.view().membership().member(member_id).is_some() {
            continue;
        }
        match member.disarm_no_space(member_id).await {
            Ok(()) => log::info!("disarmed the NOSPACE alarm; the database is below its quota",
                "alarm-member-id" => format!("{member_id:x}")),
            Err(error) => log::warn!("failed to clear an alarm", "error" => error.to_string()),
        }
    }
}

/// Returns the quota cost of a put.
pub(crate) fn put_cost(put: &PutRequest) -> i64 {
    let bytes = put.key.len().saturating_add(put.value.len());
    KEY_COST.saturating_add(i64::try_from(bytes).unwrap_or(i64::MAX))
}

/// Returns the quota cost of a transaction, which is that of its more expensive branch.
pub(crate) fn txn_cost(txn: &TxnRequest) -> i64 {
    let cost = |operations: &[RequestOp]| -> i64 {
        let costs = operations.iter().map(|operation| match &operation.request {
            Some(Operation::RequestPut(put)) => put_cost(put),
            Some(Operation::RequestTxn(txn)) => txn_cost(txn),
            Some(Operation::RequestRange(_) | Operation::RequestDeleteRange(_)) | None => 0,
        });
        costs.fold(0, i64::saturating_add)
    };
    cost(&txn.success).max(cost(&txn.failure))
}
