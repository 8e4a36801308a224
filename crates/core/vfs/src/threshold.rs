//! Sizes at which the storage code takes another path, such as a full buffer or batch.
//!
//! The simulator's data is too small to reach them, so it runs [`with_small_thresholds`].
//!
//! Invariants:
//! - A threshold affects how work is divided, never its result or what a reader accepts.
//! - Without debug assertions, a threshold is a constant.

use std::cell::RefCell;
use std::collections::BTreeMap;

/// A size or a count, with a smaller value for the simulator.
#[derive(Clone, Copy, Debug)]
pub struct Threshold<T = usize> {
    name: &'static str,
    full: T,
    small: T,
}

/// How often each threshold was reached, by name. It omits those that were never compared.
pub type ThresholdCounts = BTreeMap<&'static str, u64>;

thread_local! {
    /// `Some` while this thread uses the small values.
    static COUNTS: RefCell<Option<ThresholdCounts>> = const { RefCell::new(None) };
}

impl<T: Copy + Ord> Threshold<T> {
    /// Defines a threshold. `name` identifies it in the simulator's coverage.
    #[must_use]
    pub const fn new(name: &'static str, full: T, small: T) -> Self {
        Self { name, full, small }
    }

    /// Returns the value in effect.
    #[must_use]
    pub fn value(self) -> T {
        if is_small() { self.small } else { self.full }
    }

    /// Returns true if `amount` is at least the value in effect.
    #[must_use]
    pub fn is_reached(self, amount: T) -> bool {
        if !is_small() {
            return amount >= self.full;
        }

        let is_reached = amount >= self.small;
        COUNTS.with_borrow_mut(|counts| {
            *counts.get_or_insert_default().entry(self.name).or_default() += u64::from(is_reached);
        });
        is_reached
    }

    /// Returns `amount`, or the value in effect if that is less.
    #[must_use]
    pub fn cap(self, amount: T) -> T {
        if self.is_reached(amount) { self.value() } else { amount }
    }
}

/// Runs `work` with the small value of each [`Threshold`] on this thread. `work` must not panic.
pub fn with_small_thresholds<T>(work: impl FnOnce() -> T) -> (T, ThresholdCounts) {
    let outer = COUNTS.replace(Some(ThresholdCounts::new()));
    let result = work();
    (result, COUNTS.replace(outer).unwrap_or_default())
}

#[inline]
fn is_small() -> bool {
    cfg!(debug_assertions) && COUNTS.with_borrow(Option::is_some)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_values_apply_and_are_counted_only_during_the_work() {
        let reached = Threshold::new("reached", 1000, 10);
        let missed = Threshold::new("missed", 1000, 100);
        let (capped, counts) = with_small_thresholds(|| [reached.cap(50), missed.cap(50)]);

        assert_eq!(capped, [10, 50]);
        assert_eq!(counts, [("missed", 0), ("reached", 1)].into());
        assert_eq!(reached.cap(5000), 1000);
    }
}
