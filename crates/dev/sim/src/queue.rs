//! The simulator's event queue, ordered by time.
//!
//! Invariant: events with the same time run in the order in which they were scheduled.

use std::collections::BTreeMap;

/// Simulated time, in microseconds since the start of the run.
pub(crate) type Time = u64;

/// One millisecond.
pub(crate) const MS: Time = 1000;
/// One second.
pub(crate) const SECOND: Time = 1000 * MS;

/// A queue of scheduled events.
#[derive(Debug)]
pub(crate) struct Queue<T> {
    due: BTreeMap<(Time, u64), T>,
    scheduled: u64,
}

impl<T> Queue<T> {
    pub(crate) fn new() -> Self {
        Self { due: BTreeMap::new(), scheduled: 0 }
    }

    pub(crate) fn push(&mut self, at: Time, item: T) {
        self.scheduled += 1;
        self.due.insert((at, self.scheduled), item);
    }

    pub(crate) fn pop(&mut self) -> Option<(Time, T)> {
        self.due.pop_first().map(|((at, _), item)| (at, item))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_pop_by_time_then_insertion_order() {
        let mut queue = Queue::new();
        for (at, name) in [(5, "c"), (1, "a"), (5, "d"), (2, "b")] {
            queue.push(at, name);
        }
        let order: Vec<_> = std::iter::from_fn(|| queue.pop()).collect();
        assert_eq!(order, [(1, "a"), (2, "b"), (5, "c"), (5, "d")]);
    }
}
