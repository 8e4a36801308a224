//! The MVCC history: one record per key change, in revision order.
//!
//! Records are grouped into chunks. A chunk is *unflushed* while its records exist only in memory.
//! A checkpoint copies the records into segment files. The chunk is then *flushed* and keeps a few
//! bytes per record for the file location. A flushed chunk is *cached* if its record bytes are also
//! in memory; reading from any other flushed chunk requires file I/O.
//!
//! Only the last chunk (the tail) grows. The writer fills its slots in place, and each view stores
//! how many slots it may read, so readers share the tail without locking or copying. Compaction
//! drops records. A chunk with many dropped records is rewritten without them, and small adjacent
//! chunks are merged, so memory use is proportional to the number of remaining records rather than
//! the number of revisions.
//!
//! During the import of an etcd database, all chunks point into that database file (see `segment`)
//! until the first checkpoint copies the records into segments.
//!
//! Submodules, in reading order:
//! - `segment`: the segment file format.
//! - `segments`: the segments that the latest checkpoint references.
//! - `locations`: the file locations of a chunk's records.
//! - `cached`: the cached bytes of a chunk's records.
//! - `chunk`: the chunk type.
//! - `gather`: builds chunks from unordered locations.
//! - `paged_list`: the copy-on-write list of chunks.
//! - `view`: the immutable view for readers.
//! - `read`: batched record reads.
//! - `sweep`: frees the memory of dropped records.
//! - `flushed`: installs the result of a checkpoint.
//!
//! See `index` for the mapping from keys to records, and `kv` for compaction.
//!
//! Invariants:
//! - Revisions ascend within a chunk and across chunks.
//! - A filled slot of the tail chunk never changes.
//! - Read results do not depend on whether a chunk is flushed or cached.

use std::sync::OnceLock;

use bytes::Bytes;

use crate::record::Record;
use crate::revision::Revision;

mod cached;
mod chunk;
mod flushed;
mod gather;
mod locations;
mod paged_list;
mod read;
pub(crate) mod segment;
mod segments;
mod sweep;
#[cfg(test)]
mod tests;
mod view;

pub(crate) use cached::CachedRecords;
#[cfg(test)]
pub(crate) use chunk::CHUNK_SLOTS;
pub(crate) use chunk::{Chunk, FULL_CHUNK_SLOTS, Records, filled};
pub(crate) use flushed::{FlushedSegments, MovedChunk};
pub(crate) use gather::ChunkSorter;
pub(crate) use locations::{Locations, LocationsBuilder};
pub(crate) use read::read_locations;
pub(crate) use segments::{KeyFile, ListedSegment, SegmentList};
use sweep::DroppedSlots;
pub(crate) use view::{HistoryView, RecordPosition};

/// Default size limit, in bytes, of the in-memory cache of flushed records.
const DEFAULT_CACHE_BUDGET: usize = 32 << 20;
/// The estimate of linkable bytes probes one record per this many appended bytes.
const LINKABLE_SAMPLE_BYTES: usize = 16 << 10;

/// The mutable history, owned by the single writer.
#[derive(Debug)]
pub(crate) struct History {
    view: HistoryView,
    /// For each chunk, the slots whose records were dropped by compaction but not yet swept.
    dropped: Vec<DroppedSlots>,
    /// Total size in bytes of the records that have not been dropped.
    size: usize,
    /// Total size in bytes of the records not yet written to a segment.
    unflushed_bytes: usize,
    /// Estimated bytes of linkable records appended since the flush boundary was set.
    linkable_bytes: usize,
    /// Bytes appended to the tail chunk.
    tail_bytes: usize,
    /// The first revision that the last checkpoint does not include. No chunk spans this boundary.
    flush_boundary: Revision,
    segments: SegmentList,
    /// The result of a checkpoint, while its incremental installation is in progress.
    installing: Option<FlushedSegments>,
    cache_budget: usize,
}

impl Default for History {
    fn default() -> Self {
        Self::new(HistoryView::default(), SegmentList::default())
    }
}

impl History {
    /// Creates a history from chunks whose records are all on disk.
    pub(crate) fn from_segments(chunks: Vec<Chunk>, mut segments: SegmentList) -> Self {
        let mut size = 0;
        for locations in chunks.iter().filter_map(Chunk::locations) {
            size += locations.bytes();
            for location in locations.iter() {
                segments.add_live(&location);
            }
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
            linkable_bytes: 0,
            tail_bytes: 0,
            flush_boundary: Revision::default(),
            segments,
            installing: None,
            cache_budget: DEFAULT_CACHE_BUDGET,
        }
    }

    /// Appends a record. `revision` must be greater than all existing revisions.
    pub(crate) fn append(&mut self, revision: Revision, tombstone: bool, bytes: Bytes) {
        debug_assert!(self.view.last().is_none_or(|last| last < revision), "revisions ascend");

        if self.tail_is_finished() {
            self.begin_chunk(revision);
        }

        self.size += bytes.len();
        // Estimate the bytes that a checkpoint can link from the WAL instead of copying them.
        // Probing every record would cost 3 % of a small put.
        let samples =
            (self.unflushed_bytes % LINKABLE_SAMPLE_BYTES + bytes.len()) / LINKABLE_SAMPLE_BYTES;
        if samples > 0 && segment::is_linkable(&bytes) {
            self.linkable_bytes += samples * LINKABLE_SAMPLE_BYTES;
        }
        self.unflushed_bytes += bytes.len();
        self.tail_bytes += bytes.len();

        let Some(Chunk { records: Records::Unflushed(slots), .. }) = self.view.chunks.last() else {
            unreachable!("the tail chunk is unflushed while it accepts records");
        };
        // Readers share these slots but cannot observe this write: the slot is beyond the
        // `tail_len` of every existing view, and our own `tail_len` grows only after the slot is
        // filled.
        let filled = slots[self.view.tail_len].set(Record { revision, tombstone, bytes });
        assert!(filled.is_ok(), "two writers appended to one history");
        self.view.tail_len += 1;
    }

    /// Returns whether the next record needs a new chunk.
    fn tail_is_finished(&self) -> bool {
        let Some(tail) = self.view.chunks.last() else { return true };
        let has_free_slot = match &tail.records {
            Records::Unflushed(slots) => slots.len() > self.view.tail_len,
            Records::Flushed { .. } => false,
        };

        // A checkpoint may be copying the chunks before the flush boundary concurrently. A record
        // appended to such a chunk would be lost when the copy is installed.
        !has_free_slot
            || tail.first < self.flush_boundary
            || chunk::CHUNK_BYTES.is_reached(self.tail_bytes)
    }

    /// Completes the tail chunk, and starts an empty one for the record at revision `first`.
    fn begin_chunk(&mut self, first: Revision) {
        if let Some(sealed) = self.view.chunks.len().checked_sub(1) {
            // The tail's length is kept only in the view, so that appends never modify a shared
            // chunk. Store it in the chunk now that the chunk is complete.
            let len = self.view.tail_len;
            let chunk = self.view.chunks.make_mut(sealed);
            chunk.len = len;

            // Free the unused slots of a chunk that was closed early by a checkpoint or by large
            // values.
            if let Records::Unflushed(slots) = &mut chunk.records
                && slots.len() >= 2 * len
            {
                *slots = slots[..len].iter().cloned().collect();
            }

            // Sweep the records that were dropped while this chunk was the tail. Slots cannot move
            // while records are still being appended after them.
            self.sweep(sealed);
        }

        self.reserve_cache_for_unflushed();
        let slots = (0..FULL_CHUNK_SLOTS.value()).map(|_| OnceLock::new()).collect();
        let chunk = Chunk { first, len: 0, records: Records::Unflushed(slots) };
        self.view.chunks.push(chunk);
        self.dropped.push(DroppedSlots::default());
        self.view.tail_len = 0;
        self.tail_bytes = 0;
        assert_eq!(self.dropped.len(), self.view.chunks.len(), "each chunk has its dropped slots");
    }

    /// Sets the flush boundary for a checkpoint: existing records will be flushed, and later
    /// records go into a new chunk. Returns the segments that the latest checkpoint references.
    pub(crate) fn seal(&mut self) -> SegmentList {
        self.flush_boundary = self.view.next_revision();
        self.linkable_bytes = 0;
        self.reserve_cache_for_unflushed();
        self.segments.clone()
    }

    /// Evicts cached records to reserve cache budget for the unflushed records, which enter the
    /// cache once flushed. Otherwise memory would hold a full cache plus all unflushed records.
    fn reserve_cache_for_unflushed(&mut self) {
        self.evict(self.cache_budget.saturating_sub(self.unflushed_bytes));
    }

    /// Drops the record at `revision` and returns whether it existed. Older views can still read
    /// the record.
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

        // Rewriting a chunk copies all of its remaining records. Waiting until a quarter are
        // dropped limits the cost to three copies per dropped record. The tail is swept only once
        // it is complete.
        let is_tail = at + 1 == self.view.chunks.len();
        if self.dropped[at].count() * 4 >= self.view.filled_len(at) && !is_tail {
            self.sweep(at);
        }
        true
    }

    /// Returns the current view of the history.
    pub(crate) fn view(&self) -> &HistoryView {
        &self.view
    }

    /// Returns the total size in bytes of the records that have not been dropped.
    pub(crate) fn size(&self) -> usize {
        self.size
    }

    /// Returns the total size in bytes of the records not yet written to a segment.
    pub(crate) fn unflushed_bytes(&self) -> usize {
        self.unflushed_bytes
    }

    /// Estimates the bytes of large, incompressible records appended since the last `seal`. A
    /// checkpoint can hard-link their WAL segments instead of copying the values.
    pub(crate) fn linkable_bytes(&self) -> usize {
        self.linkable_bytes
    }

    /// Returns the size limit, in bytes, of the cache of flushed records.
    pub(crate) fn cache_budget(&self) -> usize {
        self.cache_budget
    }

    /// Returns the segments that the latest checkpoint references.
    pub(crate) fn segments(&self) -> &SegmentList {
        &self.segments
    }
}
