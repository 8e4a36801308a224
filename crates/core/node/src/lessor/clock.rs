//! Converts between lease seconds and ticks, rounding so that no lease expires early.
//!
//! A tick can be late, so two ticks can be less than one tick interval apart. However, ticks are
//! due at least one interval apart, and never before the previous one was handled. So `n + 2` ticks
//! always span at least `n` intervals, wherever in an interval the count starts.

/// Sentinel tick meaning "not scheduled".
pub(super) const NEVER: u64 = u64::MAX;
/// Ticks added to every deadline, so that tick jitter cannot expire a lease early.
const GRACE: u64 = 2;
/// Maximum number of checkpoints over the TTL of a lease that is never renewed.
const CHECKPOINTS_PER_TTL: i64 = 60;

/// Converts lease TTLs to ticks and schedules lease checkpoints.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaseClock {
    tick_ms: u64,
    min_ttl_s: i64,
    /// Minimum interval between two checkpoints of one lease.
    checkpoint_ticks: u64,
}

impl LeaseClock {
    pub(crate) fn new(tick_ms: u64, min_ttl_s: i64, checkpoint_ticks: u64) -> Self {
        Self { tick_ms: tick_ms.max(1), min_ttl_s, checkpoint_ticks: checkpoint_ticks.max(1) }
    }

    /// Returns the effective TTL: `ttl_s`, raised to the minimum TTL.
    pub(super) fn granted(self, ttl_s: i64) -> i64 {
        ttl_s.max(self.min_ttl_s)
    }

    /// Converts seconds to ticks, rounding up.
    pub(super) fn ticks(self, seconds: i64) -> u64 {
        let seconds = u64::try_from(seconds).unwrap_or(0);
        seconds.saturating_mul(1000).div_ceil(self.tick_ms)
    }

    /// Returns the first tick at which `seconds` have certainly elapsed since `now`.
    pub(super) fn deadline(self, now: u64, seconds: i64) -> u64 {
        // `NEVER` is reserved as a sentinel.
        now.saturating_add(self.ticks(seconds)).saturating_add(GRACE).min(NEVER - 1)
    }

    /// Returns the time until the tick `deadline`, without the margin that it has for tick jitter.
    fn remaining_ms(self, deadline: u64, now: u64) -> u64 {
        let ticks = deadline.saturating_sub(GRACE).saturating_sub(now);
        ticks.saturating_mul(self.tick_ms)
    }

    /// Returns the remaining TTL in seconds, rounded down. Part of the current tick counts as
    /// elapsed.
    pub(super) fn remaining_s(self, deadline: u64, now: u64) -> i64 {
        // Clients rely on the reported TTL, so never overstate it.
        seconds(self.remaining_ms(deadline, now).saturating_sub(1) / 1000)
    }

    /// Returns the remaining TTL in seconds, rounded up.
    pub(super) fn remaining_ceil_s(self, deadline: u64, now: u64) -> i64 {
        // The next leader grants no more than this value, so never understate it.
        seconds(self.remaining_ms(deadline, now).div_ceil(1000))
    }

    /// Returns the tick of a lease's next checkpoint, or `NEVER` if the lease expires too soon
    /// after that tick for a checkpoint to be worthwhile.
    pub(super) fn next_checkpoint(self, now: u64, ttl_s: i64, deadline: u64) -> u64 {
        self.checkpoint_after(now, self.interval(ttl_s), ttl_s, deadline)
    }

    /// Returns the tick of a lease's first checkpoint after a renewal, at least half a TTL later.
    ///
    /// A client that keeps the lease alive renews well before then. That matters because every
    /// renewal that follows a checkpoint costs a log entry.
    pub(super) fn checkpoint_after_renewal(self, now: u64, ttl_s: i64, deadline: u64) -> u64 {
        let pause = (self.ticks(ttl_s) / 2).max(self.interval(ttl_s));
        self.checkpoint_after(now, pause, ttl_s, deadline)
    }

    /// Returns the ticks between two checkpoints of a lease's remaining TTL.
    fn interval(self, ttl_s: i64) -> u64 {
        self.ticks(ttl_s / CHECKPOINTS_PER_TTL).max(self.checkpoint_ticks)
    }

    /// Returns the tick, `pause` ticks from `now`, at which to log a lease's remaining TTL, or
    /// `NEVER`.
    fn checkpoint_after(self, now: u64, pause: u64, ttl_s: i64, deadline: u64) -> u64 {
        let at = now.saturating_add(pause);
        // Skip the checkpoint near expiry, where a failover could extend the lease only slightly.
        if at.saturating_add(self.interval(ttl_s)) <= deadline { at } else { NEVER }
    }
}

fn seconds(seconds: u64) -> i64 {
    i64::try_from(seconds).unwrap_or(i64::MAX)
}
