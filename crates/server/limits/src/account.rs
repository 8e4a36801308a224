//! What one subject has used of its limit, as far as this member knows.
//!
//! The size is the last measurement plus the growth that was reserved and may not be in it. What
//! shrinks, and what other members admit, is only seen by the next measurement.
//!
//! Invariant: growth stays reserved until a measurement that began after its write had ended.

use std::num::NonZeroU64;
use std::ops::{AddAssign, SubAssign};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::rule::{Limit, Rule, Subject};

/// How much of a rate can be saved up and used at once.
const BURST: Duration = Duration::from_secs(1);
/// How long a single request can use up a rate.
const DEBT_MAX: Duration = Duration::from_secs(3600);

/// An amount of stored data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    /// Live keys.
    pub keys: u64,
    /// Their bytes, with those of their values.
    pub bytes: u64,
}

/// The account of one rule.
#[derive(Debug)]
pub struct Account {
    /// Whom it is for.
    pub subject: Subject,
    state: Mutex<State>,
}

/// What an operator may want to know of an account.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// How much is allowed.
    pub limit: Limit,
    /// The last measurement, if the size is limited and was measured.
    pub measured: Option<Size>,
    /// Requests that were refused for `rate` or `bandwidth`.
    pub refused_for_rate: u64,
    /// Writes that were refused for `bytes` or `keys`.
    pub refused_for_size: u64,
}

#[derive(Debug, Default)]
struct State {
    report: Report,
    operations: Bucket,
    traffic: Bucket,
    reserved: Size,
    /// The part of `reserved` whose writes have ended.
    settled: Size,
}

impl Account {
    pub(crate) fn new(rule: Rule) -> Self {
        let account = Self { subject: rule.subject, state: Mutex::default() };
        account.set_limit(rule.limit);
        account
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns its limit and its counts.
    pub fn report(&self) -> Report {
        self.lock().report
    }

    /// Replaces the measurement, if the size is limited. `measure` must look at a state that is
    /// not older than this call.
    pub fn measure(&self, measure: impl FnOnce() -> Size) {
        let mut state = self.lock();
        let (settled, has_size) =
            (std::mem::take(&mut state.settled), state.report.limit.has_size());
        drop(state);
        let measured = has_size.then(measure);
        let mut state = self.lock();
        state.report.measured = measured;
        state.reserved -= settled;
    }

    /// Whether it must be measured even if the store has not changed.
    pub fn is_stale(&self) -> bool {
        let State { report, settled, .. } = &*self.lock();
        report.limit.has_size() != report.measured.is_some() || *settled != Size::default()
    }

    pub(crate) fn set_limit(&self, limit: Limit) {
        let mut state = self.lock();
        if state.report.limit != limit {
            state.report.limit = limit;
            // A debt from a limit that was too low must not outlive it.
            (state.operations, state.traffic) = Default::default();
        }
    }

    /// Whether its rates allow another request. A refusal is counted.
    pub(crate) fn check_rates(&self, now: Instant) -> bool {
        let mut state = self.lock();
        let is_allowed = state.operations.has_tokens(now) && state.traffic.has_tokens(now);
        state.report.refused_for_rate += u64::from(!is_allowed);
        is_allowed
    }

    pub(crate) fn charge(&self, now: Instant, operations: u64, bytes: u64) {
        let mut state = self.lock();
        let limit = state.report.limit;
        state.operations.take(now, operations, limit.rate);
        state.traffic.take(now, bytes, limit.bandwidth);
    }

    /// Reserves growth if it fits. Nothing fits a limit before the first measurement.
    pub(crate) fn reserve(&self, growth: Size) -> bool {
        let mut state = self.lock();
        let fits = state.fits(growth, state.reserved);
        if fits {
            state.reserved += growth;
        }
        fits
    }

    /// Whether growth would fit if all that is reserved turned out to be a part of it.
    pub(crate) fn may_fit_later(&self, growth: Size) -> bool {
        let state = self.lock();
        let keys = growth.keys.saturating_sub(state.reserved.keys);
        let bytes = growth.bytes.saturating_sub(state.reserved.bytes);
        state.fits(Size { keys, bytes }, Size::default())
    }

    /// Gives back growth whose write was not proposed.
    pub(crate) fn cancel(&self, growth: Size) {
        self.lock().reserved -= growth;
    }

    /// Records that the write of some growth has ended.
    pub(crate) fn settle(&self, growth: Size) {
        self.lock().settled += growth;
    }

    pub(crate) fn count_full(&self) {
        self.lock().report.refused_for_size += 1;
    }
}

impl State {
    fn fits(&self, growth: Size, beside: Size) -> bool {
        let Report { limit, measured, .. } = self.report;
        let fits = |limit: Option<NonZeroU64>, part: fn(Size) -> u64| {
            let Some(limit) = limit.filter(|_| part(growth) > 0) else { return true };
            measured.is_some_and(|it| part(it) + part(beside) + part(growth) <= limit.get())
        };
        fits(limit.keys, |size| size.keys) && fits(limit.bytes, |size| size.bytes)
    }
}

/// A token bucket, kept as the time at which it is full again. It may go into debt: the size of a
/// response is only known afterwards, and a request larger than the bucket must get through, too.
#[derive(Debug, Default)]
struct Bucket {
    full_at: Option<Instant>,
}

impl Bucket {
    fn has_tokens(&self, now: Instant) -> bool {
        self.full_at.is_none_or(|full_at| full_at < now + BURST)
    }

    fn take(&mut self, now: Instant, tokens: u64, per_second: Option<NonZeroU64>) {
        let Some(per_second) = per_second else { return };
        let refill = Duration::from_nanos(tokens.saturating_mul(1_000_000_000) / per_second);
        self.full_at = Some(self.full_at.map_or(now, |at| at.max(now)) + refill.min(DEBT_MAX));
    }
}

impl AddAssign for Size {
    fn add_assign(&mut self, other: Self) {
        self.keys += other.keys;
        self.bytes += other.bytes;
    }
}

impl SubAssign for Size {
    fn sub_assign(&mut self, other: Self) {
        self.keys -= other.keys;
        self.bytes -= other.bytes;
    }
}
