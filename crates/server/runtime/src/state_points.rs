//! Recent state hashes of this member, used to detect divergence from other members.
//!
//! See `quoin_store` for what the hashes cover and `quoin_cluster` for the comparison.

use std::collections::VecDeque;

use parking_lot::Mutex;
use quoin_store::StatePoint;

/// Number of state hashes kept: enough to overlap with a member that lags slightly.
const KEPT_MAX: usize = 1024;

/// The recent state hashes.
#[derive(Debug, Default)]
pub struct StatePoints(Mutex<RecordedPoints>);

#[derive(Debug, Default)]
struct RecordedPoints {
    points: VecDeque<StatePoint>,
    startup_last_index: u64,
    snapshots: u64,
}

impl StatePoints {
    /// Returns the kept state hashes and the `current` one, oldest first.
    ///
    /// Omits the hashes of entries that were in the log at startup, which may differ between
    /// members.
    pub fn recent(&self, current: StatePoint) -> Vec<StatePoint> {
        let recorded = self.0.lock();
        let older = recorded.points.iter().copied().filter(|point| point.index < current.index);
        older.chain([current]).filter(|point| point.index > recorded.startup_last_index).collect()
    }

    /// Returns `point`, unless its entry was in the log at startup.
    pub fn comparable(&self, point: StatePoint) -> Option<StatePoint> {
        (point.index > self.0.lock().startup_last_index).then_some(point)
    }

    /// Returns how many snapshots have replaced the state since startup.
    pub fn snapshots(&self) -> u64 {
        self.0.lock().snapshots
    }

    /// Hides the hashes of the entries that were in the log at startup.
    ///
    /// Replayed entries may hash differently: etcd 3.4 does not advance its applied index for
    /// entries that change no key, so an imported state can be newer than its index. Hashes are
    /// correct again after the replayed entries.
    pub(crate) fn start_after(&self, last_index: u64) {
        self.0.lock().startup_last_index = last_index;
    }

    pub(crate) fn push(&self, point: StatePoint) {
        let points = &mut self.0.lock().points;
        if points.len() == KEPT_MAX {
            points.pop_front();
        }
        points.push_back(point);
    }

    /// Removes all hashes. Called when a snapshot replaces the state.
    pub(crate) fn clear(&self) {
        let mut recorded = self.0.lock();
        recorded.points.clear();
        recorded.snapshots += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replayed_entries_have_no_hash() {
        let point = |index| StatePoint { index, state: 1, without_leases: 1, v2: 0 };
        let points = StatePoints::default();
        points.start_after(128);
        [64, 128, 192].into_iter().for_each(|index| points.push(point(index)));

        assert_eq!(points.recent(point(128)), []);
        assert_eq!(points.recent(point(192)), [point(192)]);
        assert_eq!(points.recent(point(200)), [point(192), point(200)]);
    }
}
