//! Tracks one subject's usage against its limit, as seen by this member.
//!
//! The size is the last measurement plus reserved growth that the measurement may not include.
//! Deletions, and writes that other members admit, appear only in the next measurement. So `n`
//! members can exceed a size limit by `n - 1` times the free capacity that they last measured. A
//! write can also exceed it if its key shrinks while it is in flight, or if it commits after its
//! timeout.
//!
//! Invariant: growth stays reserved until a measurement that started after its write completed.

use std::num::NonZeroU64;
use std::ops::{AddAssign, SubAssign};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::rule::{Limit, Rule, Subject};

/// The burst size: a bucket holds this much time's worth of tokens.
const BURST: Duration = Duration::from_secs(1);
/// The longest time for which a single request can exhaust a bucket.
const DEBT_MAX: Duration = Duration::from_hours(1);

/// An amount of stored data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoredSize {
    /// Number of live keys.
    pub keys: u64,
    /// Total size of those keys and their values.
    pub bytes: u64,
}

/// The usage tracked for one rule.
#[derive(Debug)]
pub struct Account {
    /// The user or prefix that the rule applies to.
    pub subject: Subject,
    state: Mutex<AccountState>,
}

/// A snapshot of an account's limit and counters, for operators.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AccountReport {
    /// The configured limit.
    pub limit: Limit,
    /// The last measured size; `None` if the size is unlimited or not yet measured.
    pub measured: Option<StoredSize>,
    /// Number of requests rejected by `rate` or `bandwidth`.
    pub rejected_for_rate: u64,
    /// Number of writes rejected by `bytes` or `keys`.
    pub rejected_for_size: u64,
}

#[derive(Debug, Default)]
struct AccountState {
    report: AccountReport,
    operations: TokenBucket,
    traffic: TokenBucket,
    reserved: StoredSize,
    /// The part of `reserved` whose writes have completed.
    settled: StoredSize,
}

impl Account {
    pub(crate) fn new(rule: Rule) -> Self {
        let account = Self { subject: rule.subject, state: Mutex::default() };
        account.set_limit(rule.limit);
        account
    }

    /// Returns the account's limit and counters.
    pub fn report(&self) -> AccountReport {
        self.state.lock().report
    }

    /// Updates the measured size, if the size is limited, and releases settled reservations.
    /// `measure` must read a state that is no older than this call.
    pub fn measure(&self, measure: impl FnOnce() -> StoredSize) {
        let mut state = self.state.lock();
        // Take `settled` before measuring: only writes that have already completed are certain to
        // be in the measurement. `measure` runs without the lock.
        let (settled, has_size) =
            (std::mem::take(&mut state.settled), state.report.limit.has_size());
        drop(state);
        let measured = has_size.then(measure);
        let mut state = self.state.lock();
        state.report.measured = measured;
        state.reserved -= settled;
    }

    /// Returns whether the account needs a new measurement even if the store has not changed.
    pub fn is_stale(&self) -> bool {
        let AccountState { report, settled, .. } = &*self.state.lock();
        report.limit.has_size() != report.measured.is_some() || *settled != StoredSize::default()
    }

    pub(crate) fn set_limit(&self, limit: Limit) {
        let mut state = self.state.lock();
        if state.report.limit != limit {
            state.report.limit = limit;
            // Reset the buckets, so that debt from an old, lower limit does not carry over.
            (state.operations, state.traffic) = Default::default();
        }
    }

    /// Returns whether the rate limits allow another request, and counts a rejection if not.
    pub(crate) fn check_rates(&self, now: Instant) -> bool {
        let mut state = self.state.lock();
        let is_allowed = state.operations.has_tokens(now) && state.traffic.has_tokens(now);
        state.report.rejected_for_rate += u64::from(!is_allowed);
        is_allowed
    }

    pub(crate) fn charge(&self, now: Instant, operations: u64, bytes: u64) {
        let mut state = self.state.lock();
        let limit = state.report.limit;
        state.operations.take(now, operations, limit.rate);
        state.traffic.take(now, bytes, limit.bandwidth);
    }

    /// Reserves `growth` if it fits the size limit. No limited growth fits before the first
    /// measurement.
    pub(crate) fn reserve(&self, growth: StoredSize) -> bool {
        let mut state = self.state.lock();
        let fits = state.fits(growth, state.reserved);
        if fits {
            state.reserved += growth;
        }
        fits
    }

    /// Returns whether `growth` could fit once pending writes are measured, assuming at best that
    /// all reserved growth overlaps with it.
    pub(crate) fn may_fit_later(&self, growth: StoredSize) -> bool {
        let state = self.state.lock();
        let keys = growth.keys.saturating_sub(state.reserved.keys);
        let bytes = growth.bytes.saturating_sub(state.reserved.bytes);
        state.fits(StoredSize { keys, bytes }, StoredSize::default())
    }

    /// Releases the reservation of a write that was not proposed.
    pub(crate) fn cancel(&self, growth: StoredSize) {
        self.state.lock().reserved -= growth;
    }

    /// Records that the write that reserved `growth` has completed.
    pub(crate) fn settle(&self, growth: StoredSize) {
        self.state.lock().settled += growth;
    }

    pub(crate) fn count_size_rejection(&self) {
        self.state.lock().report.rejected_for_size += 1;
    }
}

impl AccountState {
    fn fits(&self, growth: StoredSize, pending: StoredSize) -> bool {
        let AccountReport { limit, measured, .. } = self.report;
        let fits = |limit: Option<NonZeroU64>, part: fn(StoredSize) -> u64| {
            let Some(limit) = limit.filter(|_| part(growth) > 0) else { return true };
            measured.is_some_and(|it| part(it) + part(pending) + part(growth) <= limit.get())
        };
        fits(limit.keys, |size| size.keys) && fits(limit.bytes, |size| size.bytes)
    }
}

/// A token bucket, stored as the time at which it is full again. It can go into debt, because a
/// response's size is known only afterward and a request larger than the bucket must still pass.
#[derive(Debug, Default)]
struct TokenBucket {
    full_at: Option<Instant>,
}

impl TokenBucket {
    fn has_tokens(&self, now: Instant) -> bool {
        self.full_at.is_none_or(|full_at| full_at < now + BURST)
    }

    fn take(&mut self, now: Instant, tokens: u64, per_second: Option<NonZeroU64>) {
        let Some(per_second) = per_second else { return };
        let refill = Duration::from_nanos(tokens.saturating_mul(1_000_000_000) / per_second);
        self.full_at = Some(self.full_at.map_or(now, |at| at.max(now)) + refill.min(DEBT_MAX));
    }
}

impl AddAssign for StoredSize {
    fn add_assign(&mut self, other: Self) {
        self.keys += other.keys;
        self.bytes += other.bytes;
    }
}

impl SubAssign for StoredSize {
    fn sub_assign(&mut self, other: Self) {
        self.keys -= other.keys;
        self.bytes -= other.bytes;
    }
}
