//! Computes the storage usage of a key range from the index and record lengths.
//!
//! No records are read and no running totals are maintained, so writes have no overhead. The cost
//! is proportional to the number of changes in the range, so do not call this on the consensus
//! thread or a network thread.

use super::View;
use crate::history::HistoryView;
use crate::index::KeyState;
use crate::kv::KeySpan;
use crate::record;
use crate::revision::Revision;
use crate::tree::Slot;

/// Number of record lengths to look up in one batch (8 MB of [`Lookup`]s).
const BATCH_MAX: usize = if cfg!(test) { 5 } else { 512 << 10 };

/// The storage usage of a key range. Equal on all members at the same applied index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RangeUsage {
    /// Number of live keys.
    pub keys: u64,
    /// Total size of the live keys in bytes.
    pub key_bytes: u64,
    /// Total size of the live keys' current values in bytes.
    pub value_bytes: u64,
    /// Total size in bytes of the uncompacted records of earlier values and deletions.
    pub history_bytes: u64,
}

impl RangeUsage {
    /// Returns the total size in bytes of the live keys and their values.
    pub fn live_bytes(&self) -> u64 {
        self.key_bytes + self.value_bytes
    }
}

impl View {
    /// Returns the usage of the keys selected by `key` and `range_end`, interpreted as in a range
    /// request.
    pub fn usage(&self, key: &[u8], range_end: &[u8]) -> RangeUsage {
        let mut counter = UsageAccumulator {
            history: &self.history,
            batch: Vec::new(),
            usage: RangeUsage::default(),
        };

        let add = |slot| counter.add(&slot, self.compacted);
        match KeySpan::new(key, range_end) {
            KeySpan::Key(key) => self.index.find(key).into_iter().for_each(add),
            KeySpan::Range(from, end) => self.index.range(from, end).for_each(add),
        }

        counter.flush();
        counter.usage
    }

    /// Returns the length of a key's current value, or `None` if the key does not exist. Unlike
    /// [`View::usage`], this takes one lookup regardless of the key's history.
    pub fn value_bytes(&self, key: &[u8]) -> Option<usize> {
        self.current_value_bytes(&self.index.find(key)?)
    }

    /// Returns the length of the key's current value, or `None` if it is deleted. Derives it from
    /// the record's length, without reading the record.
    pub(super) fn current_value_bytes(&self, slot: &Slot<'_, KeyState>) -> Option<usize> {
        let latest = slot.latest();
        if latest.tombstone {
            return None;
        }

        let numbers = [latest.created, latest.modified.main, latest.version, latest.lease];
        let record_bytes = self.history.locate(latest.modified).bytes;
        let other_bytes = record::length(slot.key_len(), numbers, 0);
        Some(record::value_length(record_bytes.saturating_sub(other_bytes)))
    }

    /// Returns the first key in `from..end` that is in the index, whether live or deleted.
    pub fn first_stored_key(&self, from: &[u8], end: Option<&[u8]>) -> Option<Vec<u8>> {
        self.index.range(from, end).next().map(|slot| slot.key())
    }
}

/// A pending lookup of a record's length. Stores `main` and `sub` separately, because a
/// [`Revision`] field would add 50% in padding.
struct Lookup {
    main: i64,
    sub: u32,
    /// For a current value, the encoded size of the record's other fields. 0 for a history record.
    other_bytes: u32,
}

struct UsageAccumulator<'a> {
    history: &'a HistoryView,
    batch: Vec<Lookup>,
    usage: RangeUsage,
}

impl UsageAccumulator<'_> {
    /// Adds one key to the usage: its current value as live data, and its earlier values and
    /// tombstones that survive a compaction at `compacted` as history.
    fn add(&mut self, slot: &Slot<'_, KeyState>, compacted: i64) {
        // Exclude compacted changes, because each member garbage collects them at its own pace.
        let is_kept = |at: Revision| at.main > compacted || slot.survivor(compacted) == Some(at);
        let latest = slot.visit_earlier(|change| {
            if is_kept(change.revision) {
                self.push(change.revision, 0);
            }
        });

        if !latest.tombstone {
            let key_bytes = slot.key_len();
            self.usage.keys += 1;
            self.usage.key_bytes += key_bytes as u64;
            let numbers = [latest.created, latest.modified.main, latest.version, latest.lease];
            self.push(latest.modified, record::length(key_bytes, numbers, 0));
        } else if is_kept(latest.modified) {
            self.push(latest.modified, 0);
        }
    }

    /// Queues a lookup of a record's length. For a current value, `other_bytes` is the record's
    /// size without the value; 0 means that the whole record counts as history.
    fn push(&mut self, revision: Revision, other_bytes: usize) {
        let other_bytes = u32::try_from(other_bytes).unwrap_or(u32::MAX);
        self.batch.push(Lookup { main: revision.main, sub: revision.sub, other_bytes });
        if self.batch.len() == BATCH_MAX {
            self.flush();
        }
    }

    /// Looks up the lengths of the queued records and adds them to the usage. `other_bytes` is 0
    /// for an earlier value or a tombstone, and otherwise the record's size without its value.
    fn flush(&mut self) {
        // Sort by revision for locality. In key order, each lookup would search the whole history
        // and miss the CPU cache.
        self.batch.sort_unstable_by_key(|lookup| lookup.main);

        let mut previous = None;
        for Lookup { main, sub, other_bytes } in self.batch.drain(..) {
            let located = self.history.locate_near(previous, Revision { main, sub });
            previous = Some(located);
            if other_bytes == 0 {
                self.usage.history_bytes += located.bytes as u64;
            } else {
                // Saturate, because the record of a revision bump is empty regardless of its
                // index entry.
                let field_bytes = located.bytes.saturating_sub(other_bytes as usize);
                self.usage.value_bytes += record::value_length(field_bytes) as u64;
            }
        }
    }
}
