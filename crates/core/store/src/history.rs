//! The history: the records of all changes in the order in which they happened.
//!
//! Records are kept in chunks. A chunk is *unflushed* while its records are in memory only. A
//! checkpoint copies them into segment files; then the chunk is *flushed*, and a few bytes per
//! record say where each one is. A flushed chunk is *cached* while the bytes of its records are in
//! memory too; reading a record of any other flushed chunk reads a file.
//!
//! Only the last chunk grows. Its slots are filled in place, so a reader with an older view shares
//! them without a lock and without a copy: each view knows how many of the slots it may read.
//! Compaction drops records. A chunk that lost many of them is rewritten without them, and small
//! neighbours are merged, so memory follows the records that are left and not the number of
//! revisions.
//!
//! While etcd's database is imported, the records of all chunks are in that file (see `segment`),
//! until the first checkpoint copies them into segments.
//!
//! In reading order: `segment` (a file of records), `segments` (which of them the newest checkpoint
//! names), `locations` (where the records of a chunk are), `cached` (their bytes in memory),
//! `chunk`, `gather` (chunks from locations in any order), `view` (what readers see), `read` (many
//! records at a time), `sweep` (memory of dropped records), `flushed` (installing what a checkpoint
//! has written).
//!
//! Not here: which record belongs to which key, which records a compaction drops, and when
//! checkpoints are written.
//!
//! Invariants:
//! - Revisions ascend, within a chunk and across chunks.
//! - A slot of the last chunk never changes once it is filled.
//! - What a reader sees does not depend on whether a chunk is flushed or cached.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use crate::record::Record;
use crate::revision::Revision;

mod cached;
mod chunk;
mod flushed;
mod gather;
mod locations;
mod read;
pub(crate) mod segment;
mod segments;
mod sweep;
#[cfg(test)]
mod tests;
mod view;

pub(crate) use cached::CachedRecords;
pub(crate) use chunk::{CHUNK_SLOTS, Chunk, Records, filled};
pub(crate) use flushed::{FlushedSegments, MovedChunk};
pub(crate) use gather::Gathered;
pub(crate) use locations::{Locations, LocationsBuilder};
pub(crate) use read::read_locations;
pub(crate) use segments::{ListedSegment, SegmentList};
use sweep::DroppedSlots;
pub(crate) use view::{HistoryView, Located};

/// Bytes of flushed records that stay in memory unless the store is configured otherwise.
const DEFAULT_CACHE_BUDGET: usize = 32 << 20;

/// The history, owned by its only writer.
#[derive(Debug)]
pub(crate) struct History {
    view: HistoryView,
    /// For each chunk, the records that compaction dropped and that still take up a slot.
    dropped: Vec<DroppedSlots>,
    /// Bytes of all records that were not dropped.
    size: usize,
    /// Bytes of the records that are in no file.
    unflushed_bytes: usize,
    /// Bytes that were appended to the last chunk.
    tail_bytes: usize,
    /// The first revision that the last checkpoint did not see. No chunk has records on both sides.
    flush_boundary: Revision,
    segments: SegmentList,
    /// What a checkpoint has written and is not installed yet.
    installing: Option<FlushedSegments>,
    cache_budget: usize,
}

impl Default for History {
    fn default() -> Self {
        Self::new(HistoryView::default(), SegmentList::default())
    }
}

impl History {
    /// A history whose records are all in files.
    pub(crate) fn from_segments(chunks: Vec<Chunk>, mut segments: SegmentList) -> Self {
        let mut size = 0;
        for locations in chunks.iter().filter_map(Chunk::locations) {
            size += locations.bytes();
            locations.iter().for_each(|location| segments.add_live(&location));
        }
        let view = HistoryView::new(chunks);
        Self { size, flush_boundary: view.next_revision(), ..Self::new(view, segments) }
    }

    fn new(view: HistoryView, segments: SegmentList) -> Self {
        Self {
            dropped: view.chunks.iter().map(|_| DroppedSlots::default()).collect(),
            view,
            size: 0,
            unflushed_bytes: 0,
            tail_bytes: 0,
            flush_boundary: Revision::default(),
            segments,
            installing: None,
            cache_budget: DEFAULT_CACHE_BUDGET,
        }
    }

    /// Appends a record, which is newer than all others.
    pub(crate) fn append(&mut self, revision: Revision, tombstone: bool, bytes: Bytes) {
        debug_assert!(self.view.last().is_none_or(|last| last < revision), "revisions ascend");
        if self.tail_is_finished() {
            self.begin_chunk(revision);
        }
        self.size += bytes.len();
        self.unflushed_bytes += bytes.len();
        self.tail_bytes += bytes.len();
        let Some(Chunk { records: Records::Unflushed(slots), .. }) = self.view.chunks.last() else {
            unreachable!("a chunk that takes records is unflushed");
        };
        // Views share these slots. They cannot see this one: it is beyond the length that each of
        // them has, and the length of this view changes only after the slot is filled.
        let filled = slots[self.view.tail_len].set(Record { revision, tombstone, bytes });
        assert!(filled.is_ok(), "two writers appended to one history");
        self.view.tail_len += 1;
    }

    fn tail_is_finished(&self) -> bool {
        let Some(tail) = self.view.chunks.last() else { return true };
        let has_room = match &tail.records {
            Records::Unflushed(slots) => slots.len() > self.view.tail_len,
            Records::Flushed { .. } => false,
        };
        // A checkpoint may be copying the chunks before the boundary right now. If one of them took
        // another record, installing the copy would lose that record.
        !has_room || tail.first < self.flush_boundary || self.tail_bytes >= chunk::CHUNK_BYTES
    }

    fn begin_chunk(&mut self, first: Revision) {
        if let Some(sealed) = self.view.chunks.len().checked_sub(1) {
            // Until now only the view knew the length, so that an append touches no shared chunk.
            let len = self.view.tail_len;
            let chunk = &mut Arc::make_mut(&mut self.view.chunks)[sealed];
            chunk.len = len;
            // A chunk that a checkpoint or large values have ended early gives back its empty
            // slots.
            if let Records::Unflushed(slots) = &mut chunk.records
                && slots.len() >= 2 * len
            {
                *slots = slots[..len].iter().cloned().collect();
            }
            // Records that were dropped while this was the last chunk have waited for this: slots
            // of the last chunk cannot move, as the next record goes behind them.
            self.sweep(sealed);
        }
        self.make_room_for_unflushed();
        let slots = (0..CHUNK_SLOTS).map(|_| OnceLock::new()).collect();
        let chunk = Chunk { first, len: 0, records: Records::Unflushed(slots) };
        Arc::make_mut(&mut self.view.chunks).push(chunk);
        self.dropped.push(DroppedSlots::default());
        (self.view.tail_len, self.tail_bytes) = (0, 0);
    }

    /// Prepares a checkpoint, which flushes the records up to now: later ones go into another
    /// chunk. Returns the segments that the newest checkpoint names.
    pub(crate) fn seal(&mut self) -> SegmentList {
        self.flush_boundary = self.view.next_revision();
        self.make_room_for_unflushed();
        self.segments.clone()
    }

    /// Unflushed records will be cached when they are flushed. They take their part of the budget
    /// now, or memory would hold a full cache and all of them beside it.
    fn make_room_for_unflushed(&mut self) {
        self.evict(self.cache_budget.saturating_sub(self.unflushed_bytes));
    }

    /// Drops the record of `revision`, and returns whether there was one. Older views still have
    /// it.
    pub(crate) fn drop_record(&mut self, revision: Revision) -> bool {
        let Some((at, slot)) = self.view.find(revision) else { return false };
        if !self.dropped[at].mark(slot) {
            return false;
        }
        let chunk = &self.view.chunks[at];
        let length = chunk.length(slot);
        self.size -= length;
        match &chunk.records {
            Records::Unflushed(_) => self.unflushed_bytes -= length,
            Records::Flushed { locations, .. } => {
                self.segments.remove_live(&locations.location(slot));
            }
        }
        // Rewriting a chunk copies all that is left of it. Once a quarter was dropped, that costs
        // at most three copies for each dropped record. The last chunk waits until it is finished.
        let is_tail = at + 1 == self.view.chunks.len();
        if self.dropped[at].count() * 4 >= self.view.filled_len(at) && !is_tail {
            self.sweep(at);
        }
        true
    }

    /// What readers see from now on.
    pub(crate) fn view(&self) -> &HistoryView {
        &self.view
    }

    /// Bytes of all records that were not dropped.
    pub(crate) fn size(&self) -> usize {
        self.size
    }

    /// Bytes of the records that are in no file.
    pub(crate) fn unflushed_bytes(&self) -> usize {
        self.unflushed_bytes
    }

    /// How many bytes of flushed records may be in memory.
    pub(crate) fn cache_budget(&self) -> usize {
        self.cache_budget
    }

    /// The segments that the newest checkpoint names.
    pub(crate) fn segments(&self) -> &SegmentList {
        &self.segments
    }
}
