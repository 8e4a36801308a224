//! Lists directories and searches key names, from the index alone.
//!
//! The index counts the live keys of every subtree, so a directory's key count costs two descents.
//! It has no such totals for values, so the size of a large directory is estimated from a sample.

use super::View;
use crate::revision::previous_main;

/// The key count and value size of a key range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RangeSummary {
    /// Number of live keys.
    pub keys: u64,
    /// Total size of their current values in bytes.
    pub value_bytes: u64,
    /// Whether `value_bytes` is extrapolated from a sample.
    pub is_estimate: bool,
}

/// The kind of key that a scan of names reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyStatus {
    /// Keys that exist at the current revision.
    Live,
    /// Deleted keys whose last value can still be read.
    Deleted,
}

impl View {
    /// Returns the number of live keys in `from..end`.
    pub fn live_keys(&self, from: &[u8], end: Option<&[u8]>) -> u64 {
        self.index.count_range(from, end).live as u64
    }

    /// Returns the first live key in `from..end`.
    pub fn first_live_key(&self, from: &[u8], end: Option<&[u8]>) -> Option<Vec<u8>> {
        self.index.range(from, end).live_only().next().map(|slot| slot.key())
    }

    /// Counts the live keys in `from..end`, and extrapolates the total size of their values from at
    /// most `samples_max` evenly spaced ones.
    pub fn summary(&self, from: &[u8], end: Option<&[u8]>, samples_max: usize) -> RangeSummary {
        let keys = self.index.count_range(from, end).live;
        let samples = keys.min(samples_max.max(1));

        let first = self.index.rank(from).live;
        let sampled_bytes: u64 = (0..samples)
            .filter_map(|at| self.index.live_from(first + at * keys / samples, end).next())
            .map(|slot| self.current_value_bytes(&slot).unwrap_or(0) as u64)
            .sum();

        let value_bytes = u128::from(sampled_bytes) * keys as u128 / samples.max(1) as u128;
        let value_bytes = u64::try_from(value_bytes).unwrap_or(u64::MAX);
        RangeSummary { keys: keys as u64, value_bytes, is_estimate: samples < keys }
    }

    /// Calls `visit` for the keys in `from..end` in order, until it returns false. The second
    /// argument is the revision of the key's last change, or `None` for an index entry that does
    /// not have `status`, so that the caller can bound the work.
    pub fn scan_names(
        &self,
        from: &[u8],
        end: Option<&[u8]>,
        status: KeyStatus,
        mut visit: impl FnMut(&[u8], Option<i64>) -> bool,
    ) {
        let mut key = Vec::new();
        for slot in self.index.range(from, end) {
            slot.copy_key(&mut key);
            let latest = slot.latest();
            let at = latest.modified.main;
            // A deleted key counts only while its last value is still readable.
            let has_status = match status {
                KeyStatus::Live => !latest.tombstone,
                KeyStatus::Deleted => {
                    latest.tombstone
                        && at > self.compacted
                        && slot.visible_at(previous_main(at)).is_some()
                }
            };

            let changed_at = if has_status { Some(at) } else { None };
            if !visit(&key, changed_at) {
                break;
            }
        }
    }
}
