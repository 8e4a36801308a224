//! Recent state hashes of this member, used to detect divergence from other members.
//!
//! See `quoin_store` for what the hashes cover and `quoin_cluster` for the comparison.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use quoin_store::StatePoint;

/// Number of state hashes kept: enough to overlap with a member that lags slightly.
const KEPT_MAX: usize = 1024;

/// The recent state hashes, oldest first and without gaps.
#[derive(Debug, Default)]
pub struct StatePoints(Mutex<VecDeque<StatePoint>>);

impl StatePoints {
    /// Returns the kept state hashes, oldest first.
    pub fn recent(&self) -> Vec<StatePoint> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).iter().copied().collect()
    }

    /// Adds a state hash, unless its entry was already in the log at startup (up to
    /// `startup_last_index`).
    ///
    /// Replayed entries may hash differently: etcd 3.4 does not advance its applied index for
    /// entries that change no key, so an imported state can be newer than its index. Hashes are
    /// correct again after the replayed entries.
    pub(crate) fn push(&self, point: StatePoint, startup_last_index: u64) {
        if point.index <= startup_last_index {
            return;
        }
        let mut points = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if points.len() == KEPT_MAX {
            points.pop_front();
        }
        points.push_back(point);
    }

    /// Removes all hashes. Called when a snapshot replaces the state.
    pub(crate) fn clear(&self) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise a healthy member that imported etcd 3.4 data would appear to diverge and discard
    /// its data.
    #[test]
    fn replayed_entries_are_not_compared() {
        let points = StatePoints::default();
        let point = |index| StatePoint { index, state: 1, v2: 0 };
        (64..=256).step_by(64).for_each(|index| points.push(point(index), 128));
        assert_eq!(points.recent(), [point(192), point(256)]);
    }
}
