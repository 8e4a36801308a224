//! Sweeping: frees the memory of dropped records by rewriting their chunks.

use std::ops::RangeInclusive;
use std::sync::OnceLock;

use super::History;
use super::cached::CachedRecords;
use super::chunk::{CHUNK_BYTES, Chunk, FULL_CHUNK_SLOTS, RecordSlots, Records, filled};
use super::locations::LocationsBuilder;
use crate::record;

/// A bitmap of the slots in a chunk whose records were dropped.
#[derive(Debug, Default)]
pub(super) struct DroppedSlots {
    bits: Vec<u64>,
    count: usize,
}

impl DroppedSlots {
    /// Marks `slot` as dropped. Returns `false` if it was already marked.
    pub(super) fn mark(&mut self, slot: usize) -> bool {
        if self.bits.len() <= slot / 64 {
            self.bits.resize(slot / 64 + 1, 0);
        }

        let bit = 1 << (slot % 64);
        let is_new = self.bits[slot / 64] & bit == 0;
        self.bits[slot / 64] |= bit;
        if is_new {
            self.count += 1;
        }
        is_new
    }

    pub(super) fn count(&self) -> usize {
        self.count
    }

    pub(super) fn has(&self, slot: usize) -> bool {
        self.bits.get(slot / 64).is_some_and(|bits| bits & (1 << (slot % 64)) != 0)
    }
}

impl History {
    /// Rewrites the completed chunk `at` without its dropped records, if it has any. Merges the
    /// result with the previous chunk if both fit into one.
    pub(super) fn sweep(&mut self, at: usize) {
        if self.dropped[at].count == 0 {
            return;
        }

        // Try to merge only with the previous chunk. Compaction drops records from oldest to
        // newest, so the next chunk will soon be swept and try to merge with this one.
        let first = if at > 0 && self.can_merge(at - 1, at) { at - 1 } else { at };
        let replacement = self.without_dropped(first..=at);
        let is_tail = at + 1 == self.view.chunks.len();

        self.dropped.splice(first..=at, replacement.iter().map(|_| DroppedSlots::default()));
        // Existing views keep the old chunks, including the dropped records.
        let chunks = &mut self.view.chunks;
        if first < at {
            chunks.remove(at);
        }
        match replacement {
            Some(chunk) => *chunks.make_mut(first) = chunk,
            None => chunks.remove(first),
        }
        assert_eq!(self.dropped.len(), chunks.len(), "each chunk has its dropped slots");

        if is_tail {
            self.view.tail_len = chunks.last().map_or(0, |last| last.len);
        }
    }

    /// Frees all dropped records now, instead of waiting until their chunks have enough of them.
    pub(crate) fn sweep_all(&mut self) {
        // Iterate backward, because a sweep can remove the chunk or its predecessor.
        for at in (0..self.view.chunks.len()).rev() {
            self.sweep(at);
        }
    }

    /// Returns whether the live records of two adjacent chunks should be merged into one chunk.
    fn can_merge(&self, before: usize, at: usize) -> bool {
        let count = |at: usize| self.view.filled_len(at) - self.dropped[at].count;
        // Two full chunks shrink to half a chunk only after three quarters of their records are
        // dropped, which keeps the copying cost per dropped record low.
        if count(before) + count(at) > FULL_CHUNK_SLOTS.value() / 2
            || !self.is_compatible(before, at)
        {
            return false;
        }

        let slots =
            [before, at].into_iter().flat_map(|at| self.live_slots(at).map(move |slot| (at, slot)));
        let bytes: usize = slots.map(|(at, slot)| self.view.chunks[at].length(slot)).sum();
        // The cache evicts whole chunks, so only chunks in memory have a size limit.
        !self.view.chunks[at].is_in_memory() || bytes <= CHUNK_BYTES.value()
    }

    /// Returns the slots of chunk `at` whose records have not been dropped.
    pub(super) fn live_slots(&self, at: usize) -> impl Iterator<Item = usize> + Clone + '_ {
        (0..self.view.filled_len(at)).filter(move |slot| !self.dropped[at].has(*slot))
    }

    /// Returns whether two chunks are compatible for merging: they have the same storage state and
    /// are on the same side of both the flush boundary and the installation cursor.
    fn is_compatible(&self, before: usize, at: usize) -> bool {
        let left = &self.view.chunks[before];
        let right = &self.view.chunks[at];

        // Installation never revisits a chunk. Merging across its cursor would leave some records
        // in obsolete segments, which no checkpoint can reference.
        let has_passed = |chunk: &Chunk| {
            self.installing.as_ref().is_some_and(|flushed| flushed.has_passed(chunk.first))
        };
        if has_passed(left) != has_passed(right) {
            return false;
        }

        left.is_in_memory() == right.is_in_memory()
            && left.locations().is_some() == right.locations().is_some()
            && (left.first < self.flush_boundary) == (right.first < self.flush_boundary)
    }

    /// Builds one chunk from the live records of the compatible chunks in `range`. Returns `None`
    /// if no records are live.
    fn without_dropped(&self, range: RangeInclusive<usize>) -> Option<Chunk> {
        let chunks = &self.view.chunks;
        let records = &chunks[*range.start()].records;
        let live = range.flat_map(|at| self.live_slots(at).map(move |slot| (&chunks[at], slot)));
        let (chunk, slot) = live.clone().next()?;
        let first = chunk.revision(slot);

        Some(match records {
            Records::Unflushed(_) => {
                let records = live.filter_map(|(chunk, slot)| match &chunk.records {
                    Records::Unflushed(slots) => Some(filled(slots, slot)),
                    Records::Flushed { .. } => None,
                });
                // Copy the bytes, or a few live records would keep their large shared blocks
                // allocated.
                let slots: RecordSlots =
                    record::copy_to_new_block(records).map(OnceLock::from).collect();
                Chunk { first, len: slots.len(), records: Records::Unflushed(slots) }
            }
            Records::Flushed { .. } => {
                // Copy the cached bytes too, so that the old cache buffers can be freed.
                let cached = CachedRecords::of(live.clone().map(|(chunk, slot)| chunk.bytes(slot)));
                let mut builder = LocationsBuilder::default();
                for (chunk, slot) in live {
                    builder.push(&chunk.locations()?.location(slot));
                }
                Chunk::flushed(builder.finish()?, cached)
            }
        })
    }
}
