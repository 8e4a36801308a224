//! Giving back the memory of dropped records: chunks are rewritten without them.

use std::ops::RangeInclusive;
use std::sync::{Arc, OnceLock};

use super::History;
use super::cached::CachedRecords;
use super::chunk::{CHUNK_BYTES, CHUNK_SLOTS, Chunk, Records, Slots, filled};
use super::locations::LocationsBuilder;
use crate::record;

/// Which slots of a chunk have dropped records.
#[derive(Debug, Default)]
pub(super) struct DroppedSlots {
    bits: Vec<u64>,
    count: usize,
}

impl DroppedSlots {
    /// Marks a slot; false if it was marked before.
    pub(super) fn mark(&mut self, slot: usize) -> bool {
        if self.bits.len() <= slot / 64 {
            self.bits.resize(slot / 64 + 1, 0);
        }
        let bit = 1 << (slot % 64);
        let is_new = self.bits[slot / 64] & bit == 0;
        self.bits[slot / 64] |= bit;
        self.count += usize::from(is_new);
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
    /// Rewrites a finished chunk if it has dropped records, and merges it with the chunk before it
    /// if both fit into one.
    pub(super) fn sweep(&mut self, at: usize) {
        if self.dropped[at].count == 0 {
            return;
        }
        // Only a chunk that loses records looks for a neighbour, and only before it: compactions
        // drop records from old to new, so the chunk after it is about to lose some too and will
        // look back.
        let before = at.checked_sub(1).filter(|before| self.can_merge(*before, at));
        let first = before.unwrap_or(at);
        let replacement = self.without_dropped(first..=at);
        let is_tail = at + 1 == self.view.chunks.len();
        self.dropped.splice(first..=at, replacement.iter().map(|_| DroppedSlots::default()));
        // Readers that hold the old list keep the old chunks, with the dropped records.
        let chunks = Arc::make_mut(&mut self.view.chunks);
        chunks.splice(first..=at, replacement);
        if is_tail {
            self.view.tail_len = chunks.last().map_or(0, |last| last.len);
        }
    }

    /// Sweeps all chunks.
    pub(crate) fn sweep_all(&mut self) {
        // From the end, because sweeping a chunk can remove it or the one before it.
        (0..self.view.chunks.len()).rev().for_each(|at| self.sweep(at));
    }

    /// Whether what is left of two neighbours becomes one chunk.
    fn can_merge(&self, before: usize, at: usize) -> bool {
        let count = |at: usize| self.view.filled_len(at) - self.dropped[at].count;
        // Two full chunks come down to half of one only after three quarters of their records were
        // dropped, so merging copies few records for each one that went.
        if count(before) + count(at) > CHUNK_SLOTS / 2 || !self.is_alike(before, at) {
            return false;
        }
        let slots =
            [before, at].into_iter().flat_map(|at| self.live_slots(at).map(move |slot| (at, slot)));
        let bytes: usize = slots.map(|(at, slot)| self.view.chunks[at].length(slot)).sum();
        !self.view.chunks[at].is_in_memory() || bytes <= CHUNK_BYTES
    }

    /// The slots of a chunk whose records were not dropped.
    pub(super) fn live_slots(&self, at: usize) -> impl Iterator<Item = usize> + Clone + '_ {
        (0..self.view.filled_len(at)).filter(move |slot| !self.dropped[at].has(*slot))
    }

    /// Whether the records of two chunks are in the same kind of place, and on the same side of the
    /// last checkpoint and of its installation.
    fn is_alike(&self, before: usize, at: usize) -> bool {
        let (left, right) = (&self.view.chunks[before], &self.view.chunks[at]);
        // An installation does not come back to where it has been. One half of a chunk that it has
        // passed would stay in segments that are given up, and no checkpoint could name it.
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

    /// One chunk with what is left of some that are alike; none if nothing is left.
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
                // A few that are left would keep the blocks of all others in memory.
                let slots: Slots = record::copied(records).map(OnceLock::from).collect();
                Chunk { first, len: slots.len(), records: Records::Unflushed(slots) }
            }
            Records::Flushed { .. } => {
                // The same holds for what is cached.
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
