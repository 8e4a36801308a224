//! The hashes of the recent states of this member, by which it is compared with the others.
//!
//! Not here: what they cover (`quoin_store`), and who compares them (`quoin_cluster`).

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use quoin_store::StatePoint;

/// Points that are kept. They reach back far enough that a member that is a little behind has some
/// of them.
const KEPT_MAX: usize = 1024;

/// The recent points, the oldest first, without a gap.
#[derive(Debug, Default)]
pub struct StatePoints(Mutex<VecDeque<StatePoint>>);

impl StatePoints {
    /// Returns those that are kept.
    pub fn recent(&self) -> Vec<StatePoint> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).iter().copied().collect()
    }

    /// Adds one, unless it is of an entry that the log held at the start, up to `last_before`. The
    /// state from which these are replayed may be newer than it says: an etcd 3.4 does not count
    /// entries that change no key. Behind the last of them it is right again.
    pub(crate) fn push(&self, point: StatePoint, last_before: u64) {
        if point.index <= last_before {
            return;
        }
        let mut points = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if points.len() == KEPT_MAX {
            points.pop_front();
        }
        points.push_back(point);
    }

    /// Forgets all of them: the state is another one now.
    pub(crate) fn clear(&self) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A healthy member that had taken over the data of an etcd 3.4 compared the hashes of entries
    /// that it replayed, differed from the others, and gave up its data.
    #[test]
    fn what_is_replayed_is_not_compared() {
        let points = StatePoints::default();
        let point = |index| StatePoint { index, state: 1 };
        (64..=256).step_by(64).for_each(|index| points.push(point(index), 128));
        assert_eq!(points.recent(), [point(192), point(256)]);
    }
}
