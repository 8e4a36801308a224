//! The quota: how much may be stored before writes are refused.
//!
//! A write that may grow the store is checked before it is proposed. The first that does not fit
//! raises the alarm NOSPACE for the whole cluster; it stays until it is disarmed, and apply then
//! refuses such writes on every member. What counts is the size of the records that are kept, so
//! what a compaction frees counts at once.
//!
//! Writes in flight are charged too, so that a burst cannot exceed the quota. They never raise the
//! alarm, because they may store nothing: a write that only they keep out waits for their outcome.
//!
//! Not here: what the alarm refuses (the store decides that, on every member alike).

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering};
use std::time::Duration;

use quoin_api::error::Error;
use quoin_api::etcdserverpb::alarm_request::AlarmAction;
use quoin_api::etcdserverpb::request_op::Request as Operation;
use quoin_api::etcdserverpb::{
    AlarmRequest, AlarmType, InternalRaftRequest, PutRequest, RequestOp, TxnRequest,
};
use quoin_log as log;
use quoin_runtime::Member;
use tokio::sync::{Mutex, Semaphore};
use tokio::time::MissedTickBehavior;

#[cfg(test)]
mod tests;

/// The quota above which etcd warns.
const QUOTA_BYTES_USUAL_MAX: i64 = 8 << 30;
/// What a key costs beside its own bytes and its value's, as in etcd.
const KEY_COST: i64 = 256;
/// What a lease costs, as in etcd.
pub(crate) const LEASE_COST: i64 = 64;
/// How full the store is, in percent of the quota, when the log begins to warn.
const WARNINGS: [i64; 3] = [75, 85, 95];
/// How full the store may be, in percent of the quota, for NOSPACE to be disarmed automatically.
/// Right below the quota, the next writes would raise it again.
const DISARM_PERCENT: i64 = 90;
/// The time between two looks at the size.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a write waits for space that may become free.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// How often the first waiting write checks. Polling keeps notifications off the fast path.
const WAIT_POLL: Duration = Duration::from_millis(2);
/// Bytes of the requests that wait. Further ones are rejected at once.
const WAITING_BYTES_MAX: usize = 128 << 20;
/// The memory of a waiting call in addition to its request.
const CALL_BYTES: usize = 2 << 10;

/// The quota of one member.
#[derive(Debug)]
pub struct Quota {
    /// None if there is no quota.
    limit: Option<i64>,
    /// What writes on their way may add.
    pending: AtomicI64,
    /// How many of [`WARNINGS`] the size has reached.
    warned: AtomicUsize,
    /// One permit for each byte of a waiting request.
    waiting: Semaphore,
    /// Held by the first waiting write; the others queue for it.
    first_waiter: Mutex<()>,
}

/// An admitted write. It is charged to the quota until this is dropped.
#[derive(Debug)]
pub struct Charge {
    pub(crate) quota: Arc<Quota>,
    pub(crate) cost: i64,
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.quota.release(self.cost);
    }
}

/// The size of the store at one moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StoreSize {
    bytes: usize,
    /// Whether a compaction is still freeing records.
    is_shrinking: bool,
}

impl StoreSize {
    pub(crate) fn of(member: &Member) -> Self {
        let view = member.peek();
        Self { bytes: view.size(), is_shrinking: view.has_garbage() }
    }
}

/// Why a write does not fit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shortage {
    /// It would fit without the writes in flight.
    InFlight,
    /// The store is too large, but a compaction is still freeing records.
    Compacting,
    /// The store is too large. Only this justifies the alarm.
    Full,
}

impl From<Shortage> for Error {
    fn from(shortage: Shortage) -> Self {
        match shortage {
            Shortage::InFlight => Self::TooManyRequests,
            Shortage::Compacting | Shortage::Full => Self::NoSpace,
        }
    }
}

impl Quota {
    /// A quota of this many bytes; less than 0 means none.
    pub fn new(bytes: i64) -> Self {
        Self {
            limit: (bytes >= 0).then_some(bytes),
            pending: AtomicI64::new(0),
            warned: AtomicUsize::new(0),
            waiting: Semaphore::new(WAITING_BYTES_MAX),
            first_waiter: Mutex::new(()),
        }
    }

    /// Tells the operator, as etcd does.
    pub fn announce(&self) {
        match self.limit {
            None => log::info!("disabled backend quota"),
            Some(limit) => {
                if limit > QUOTA_BYTES_USUAL_MAX {
                    log::warn!("quota exceeds the maximum value", "quota-size-bytes" => limit,
                        "quota-maximum-size-bytes" => QUOTA_BYTES_USUAL_MAX);
                }
                log::info!("enabled backend quota", "quota-size-bytes" => limit);
            }
        }
    }

    /// Charges a write if it fits; the caller then calls [`Quota::release`]. A write that
    /// costs nothing always fits.
    pub(crate) fn try_charge(
        &self,
        cost: i64,
        size: impl FnOnce() -> StoreSize,
    ) -> Result<(), Shortage> {
        let in_flight = self.pending.fetch_add(cost, Ordering::Acquire);
        let Some(limit) = self.limit.filter(|_| cost > 0) else { return Ok(()) };
        // Read second: a write that completes in between is then counted twice, not missed.
        let StoreSize { bytes, is_shrinking } = size();
        let stored = i64::try_from(bytes).unwrap_or(i64::MAX);
        self.warn(stored, limit);
        let alone = stored.saturating_add(cost);
        if alone.saturating_add(in_flight) < limit {
            return Ok(());
        }
        self.release(cost);
        Err(match (alone < limit, is_shrinking) {
            (true, _) => Shortage::InFlight,
            (false, true) => Shortage::Compacting,
            (false, false) => Shortage::Full,
        })
    }

    /// Like [`Quota::try_charge`], but waits for a transient shortage to pass.
    pub(crate) async fn charge(
        &self,
        cost: i64,
        request_bytes: usize,
        size: impl Fn() -> StoreSize,
    ) -> Result<(), Shortage> {
        let attempt = || self.try_charge(cost, &size);
        let is_final = |result| !matches!(result, Err(Shortage::InFlight | Shortage::Compacting));
        let mut result = attempt();
        if is_final(result) {
            return result;
        }
        let bytes = u32::try_from(request_bytes + CALL_BYTES).unwrap_or(u32::MAX);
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
        // After a timeout, the last shortage is the result.
        tokio::time::timeout(WAIT_MAX, retry).await.ok();
        result
    }

    /// Ends a write that was charged.
    pub(crate) fn release(&self, cost: i64) {
        self.pending.fetch_sub(cost, Ordering::Release);
    }

    /// Looks at the size of the store between writes: another member may serve them.
    pub fn look(&self, size: usize) {
        if let Some(limit) = self.limit {
            self.warn(i64::try_from(size).unwrap_or(i64::MAX), limit);
        }
    }

    /// Returns the thresholds in percent, and which of them a store of this size has reached.
    pub fn warnings(&self, size: usize) -> [(i64, bool); WARNINGS.len()] {
        let size = i64::try_from(size).unwrap_or(i64::MAX);
        let reached = |percent| self.limit.is_some_and(|limit| has_reached(size, limit, percent));
        WARNINGS.map(|percent| (percent, reached(percent)))
    }

    /// Whether a store of this size is well below the quota.
    fn has_room(&self, size: usize) -> bool {
        let size = i64::try_from(size).unwrap_or(i64::MAX);
        self.limit.is_none_or(|limit| !has_reached(size, limit, DISARM_PERCENT))
    }

    /// Warns once for each threshold that is passed, and again after the size has fallen below.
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

/// Looks at the size of the store now and then, and disarms NOSPACE if that is wanted. Never
/// ends.
pub async fn watch(member: Arc<Member>, quota: Arc<Quota>, auto_disarm: bool) {
    let mut looks = tokio::time::interval(LOOK_INTERVAL);
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        looks.tick().await;
        let size = member.view().size();
        quota.look(size);
        if auto_disarm && quota.has_room(size) {
            disarm(&member).await;
        }
    }
}

/// Clears the alarm NOSPACE of this member, and those that removed members have left. Other members
/// decide for themselves: their quota may be smaller.
async fn disarm(member: &Member) {
    let raised = member.view().alarms(AlarmType::Nospace);
    for member_id in raised.into_iter().map(|alarm| alarm.member_id) {
        if member_id != member.id && !member.view().membership().is_removed(member_id) {
            continue;
        }
        let (action, alarm) = (AlarmAction::Deactivate.into(), AlarmType::Nospace.into());
        let alarm = Some(AlarmRequest { action, member_id, alarm });
        let applied = member.propose(InternalRaftRequest { alarm, ..Default::default() }).await;
        match applied.and_then(|applied| applied.result) {
            Ok(_) => log::info!("disarmed the alarm NOSPACE; there is space again",
                "alarm-member-id" => format!("{member_id:x}")),
            Err(error) => log::warn!("failed to clear an alarm", "error" => error.to_string()),
        }
    }
}

/// What a put may add.
pub(crate) fn put_cost(put: &PutRequest) -> i64 {
    let bytes = put.key.len().saturating_add(put.value.len());
    KEY_COST.saturating_add(i64::try_from(bytes).unwrap_or(i64::MAX))
}

/// What a transaction may add: its more expensive branch.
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
