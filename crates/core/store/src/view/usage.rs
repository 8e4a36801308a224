//! How much a range of keys holds, computed from the index and the lengths of records.
//!
//! No record is read and no sum is maintained, so writes pay nothing for this. The price is one
//! step for each change in the range: call it off the consensus and network threads.

use super::View;
use crate::history::HistoryView;
use crate::index::KeyState;
use crate::kv::Span;
use crate::record;
use crate::revision::Revision;
use crate::tree::Slot;

/// Records whose lengths are looked up together: 8 MB of [`Lookup`]s.
const BATCH_MAX: usize = if cfg!(test) { 5 } else { 512 << 10 };

/// What a range of keys holds. It is the same on all members after the same entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Live keys.
    pub keys: u64,
    /// Bytes of the live keys.
    pub key_bytes: u64,
    /// Bytes of their current values.
    pub value_bytes: u64,
    /// Bytes of the records of earlier values and of deletions that compaction has not passed.
    pub history_bytes: u64,
}

impl Usage {
    /// Bytes of the live keys and their values.
    pub fn live_bytes(&self) -> u64 {
        self.key_bytes + self.value_bytes
    }
}

impl View {
    /// The usage of the keys that `key` and `range_end` name, as they do in a range request.
    pub fn usage(&self, key: &[u8], range_end: &[u8]) -> Usage {
        let mut counter =
            Counter { history: &self.history, batch: Vec::new(), usage: Usage::default() };
        let add = |slot| counter.add(&slot, self.compacted);
        match Span::new(key, range_end) {
            Span::Key(key) => self.index.find(key).into_iter().for_each(add),
            Span::Range(from, end) => self.index.range(from, end).for_each(add),
        }
        counter.flush();
        counter.usage
    }

    /// The length of the current value of a key. Unlike [`View::usage`] it is one lookup, however
    /// long the history of the key is.
    pub fn value_bytes(&self, key: &[u8]) -> Option<usize> {
        let latest = Some(self.index.find(key)?.latest()).filter(|latest| !latest.tombstone)?;
        let numbers = [latest.created, latest.modified.main, latest.version, latest.lease];
        let record_bytes = self.history.locate(latest.modified).bytes;
        let other_bytes = record::length(key.len(), numbers, 0);
        Some(record::value_length(record_bytes.saturating_sub(other_bytes)))
    }

    /// The first key in `from..end` that can have a usage, be it live or deleted.
    pub fn first_stored_key(&self, from: &[u8], end: Option<&[u8]>) -> Option<Vec<u8>> {
        self.index.range(from, end).next().map(|slot| slot.key())
    }
}

/// A record whose length is needed. A [`Revision`] as a field would make it half as large again.
struct Lookup {
    main: i64,
    sub: u32,
    /// For a current value, the bytes of all other fields of the record; 0 for history.
    other_bytes: u32,
}

struct Counter<'a> {
    history: &'a HistoryView,
    batch: Vec<Lookup>,
    usage: Usage,
}

impl Counter<'_> {
    fn add(&mut self, slot: &Slot<'_, KeyState>, compacted: i64) {
        // Garbage is collected at each member's own pace, and must not count in the meantime.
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

    fn push(&mut self, revision: Revision, other_bytes: usize) {
        let other_bytes = u32::try_from(other_bytes).unwrap_or(u32::MAX);
        self.batch.push(Lookup { main: revision.main, sub: revision.sub, other_bytes });
        if self.batch.len() == BATCH_MAX {
            self.flush();
        }
    }

    fn flush(&mut self) {
        // In key order each lookup would be a search of the whole history, with its cache misses.
        self.batch.sort_unstable_by_key(|lookup| lookup.main);
        let mut previous = None;
        for Lookup { main, sub, other_bytes } in self.batch.drain(..) {
            let located = self.history.locate_near(previous, Revision { main, sub });
            previous = Some(located);
            if other_bytes == 0 {
                self.usage.history_bytes += located.bytes as u64;
            } else {
                // The record that marks a bumped revision is empty, whatever the index says.
                let field_bytes = located.bytes.saturating_sub(other_bytes as usize);
                self.usage.value_bytes += record::value_length(field_bytes) as u64;
            }
        }
    }
}
