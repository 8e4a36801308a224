//! The immutable, reader-side view of the history, and record lookup by revision.

use std::collections::BTreeSet;

use super::chunk::{CHUNK_SLOTS, Chunk};
use super::paged_list::PagedList;
use super::segment::SegmentLocation;
use crate::index::KeyChange;
use crate::revision::Revision;

/// An immutable point-in-time view of the history, shared by any number of readers.
#[derive(Clone, Debug, Default)]
pub(crate) struct HistoryView {
    pub(super) chunks: PagedList<Chunk>,
    /// Number of slots in the tail chunk that this view may read.
    pub(super) tail_len: usize,
}

/// The position and size of a record within a `HistoryView`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RecordPosition {
    pub(super) chunk: usize,
    pub(super) slot: usize,
    /// Size of the record in bytes.
    pub(crate) bytes: usize,
}

impl HistoryView {
    /// Creates a view from completed chunks.
    pub(crate) fn new(chunks: Vec<Chunk>) -> Self {
        debug_assert!(
            chunks.is_sorted_by_key(|chunk| chunk.first),
            "revisions ascend across chunks"
        );
        let tail_len = chunks.last().map_or(0, |chunk| chunk.len);
        Self { chunks: chunks.into_iter().collect(), tail_len }
    }

    /// Returns the memory used by cached records of flushed chunks, in bytes.
    pub(crate) fn cached_bytes(&self) -> usize {
        self.chunks.iter().map(Chunk::cached_bytes).sum()
    }

    /// Returns each chunk with its number of filled slots.
    pub(crate) fn chunks(&self) -> impl Iterator<Item = (&Chunk, usize)> + '_ {
        let len = |at: usize, chunk: &Chunk| {
            if at + 1 == self.chunks.len() { self.tail_len } else { chunk.len }
        };
        self.chunks.iter().enumerate().map(move |(at, chunk)| (chunk, len(at, chunk)))
    }

    /// Returns the change and the size in bytes of each record from revision `first` on, without
    /// any I/O.
    pub(crate) fn lengths(&self, first: Revision) -> impl Iterator<Item = (KeyChange, usize)> + '_ {
        let (first_chunk, first_slot) = self.seek(first);
        (first_chunk..self.chunks.len()).flat_map(move |at| {
            let chunk = &self.chunks[at];
            let start = if at == first_chunk { first_slot } else { 0 };
            (start..self.filled_len(at)).map(|slot| {
                let revision = chunk.revision(slot);
                let tombstone = chunk.is_tombstone(slot);
                (KeyChange { revision, tombstone }, chunk.length(slot))
            })
        })
    }

    /// Returns the numbers of all segments that this view references, including through dropped
    /// records.
    pub(crate) fn segment_numbers(&self) -> BTreeSet<u64> {
        let locations = self.chunks.iter().filter_map(Chunk::locations);
        locations
            .flat_map(|locations| locations.segments())
            .map(|segment| segment.number())
            .collect()
    }

    /// Returns the revision of the newest record, or `None` if the history is empty.
    pub(crate) fn last(&self) -> Option<Revision> {
        let last = self.chunks.len().checked_sub(1)?;
        Some(self.chunks[last].revision(self.tail_len.checked_sub(1)?))
    }

    /// Returns the smallest revision that is greater than every revision in this view.
    pub(super) fn next_revision(&self) -> Revision {
        let after = |last: Revision| Revision { sub: last.sub.saturating_add(1), ..last };
        self.last().map_or_else(Revision::default, after)
    }

    /// Returns the position of the record at `revision`, without any I/O. Panics if the record does
    /// not exist.
    pub(crate) fn locate(&self, revision: Revision) -> RecordPosition {
        let (chunk, slot) = self.find(revision).expect("the requested revision has a record");
        RecordPosition { chunk, slot, bytes: self.chunks[chunk].length(slot) }
    }

    /// Returns the positions of the records at `revisions`, without any I/O. Panics if a record
    /// does not exist.
    pub(crate) fn locate_all(
        &self,
        revisions: impl Iterator<Item = Revision>,
    ) -> Vec<RecordPosition> {
        let mut previous = None;
        let located = revisions.map(|revision| {
            let located = self.locate_near(previous, revision);
            previous = Some(located);
            located
        });
        located.collect()
    }

    /// Like [`Self::locate`], but faster if the record is in the same chunk as `previous`.
    pub(crate) fn locate_near(
        &self,
        previous: Option<RecordPosition>,
        revision: Revision,
    ) -> RecordPosition {
        let Some(RecordPosition { chunk: at, slot, .. }) = previous else {
            return self.locate(revision);
        };

        // Adjacent keys were often written consecutively, so their records share a chunk. Checking
        // that chunk is cheaper than searching all chunks.
        let chunk = &self.chunks[at];
        let next = self.chunks.get(at + 1);
        if revision < chunk.first || next.is_some_and(|next| next.first <= revision) {
            return self.locate(revision);
        }

        let is_next = slot + 1 < self.filled_len(at) && chunk.revision(slot + 1) == revision;
        let slot = if is_next { Ok(slot + 1) } else { self.search(at, revision) };
        let slot = slot.expect("the requested revision has a record");
        RecordPosition { chunk: at, slot, bytes: chunk.length(slot) }
    }

    /// Returns the file location of the record at `revision`, or `None` if the record is missing or
    /// unflushed.
    pub(crate) fn location(&self, revision: Revision) -> Option<SegmentLocation<'_>> {
        let (chunk, slot) = self.find(revision)?;
        self.chunks[chunk].locations().map(|locations| locations.location(slot))
    }

    /// Returns the file location of `record`, or `None` if it is unflushed.
    pub(crate) fn location_of(&self, record: RecordPosition) -> Option<SegmentLocation<'_>> {
        self.chunks[record.chunk].locations().map(|locations| locations.location(record.slot))
    }

    /// Returns whether a record exists at `revision` and its bytes are in memory.
    pub(super) fn is_in_memory(&self, revision: Revision) -> bool {
        self.find(revision).is_some_and(|(chunk, _)| self.chunks[chunk].is_in_memory())
    }

    /// Returns the start index of the longest suffix of chunks that fits in `budget`. `bytes`
    /// computes the cost of a chunk from the chunk and its length.
    pub(crate) fn newest_within(
        &self,
        budget: usize,
        mut bytes: impl FnMut(&Chunk, usize) -> usize,
    ) -> usize {
        let mut kept = 0_usize;
        let mut start = self.chunks.len();
        for chunk in self.chunks.iter().rev() {
            let is_tail = start == self.chunks.len();
            let len = if is_tail { self.tail_len } else { chunk.len };
            kept = kept.saturating_add(bytes(chunk, len));
            if kept > budget {
                break;
            }
            start -= 1;
        }
        start
    }

    /// Estimates the cost of reading the records in `from..end`, as a number of small records. A
    /// chunk that large records have filled counts as much as a full chunk of small ones.
    pub(crate) fn read_cost(&self, from: Revision, end: Revision) -> usize {
        let offset = |revision| {
            let (chunk, slot) = self.seek(revision);
            chunk * CHUNK_SLOTS + slot
        };
        offset(end).saturating_sub(offset(from))
    }

    /// Returns the chunk index and the slot of the first record at or after `revision`. The slot is
    /// past the end of the chunk if that record is the first of the following chunk.
    pub(super) fn seek(&self, revision: Revision) -> (usize, usize) {
        let chunk = self.chunks.partition_point(|chunk| chunk.first <= revision).saturating_sub(1);
        let slot = match self.chunks.get(chunk) {
            Some(_) => self.search(chunk, revision).unwrap_or_else(|slot| slot),
            None => 0,
        };
        (chunk, slot)
    }

    /// Returns the chunk index and the slot of the record at exactly `revision`, if there is one.
    pub(super) fn find(&self, revision: Revision) -> Option<(usize, usize)> {
        let chunk = self.chunks.partition_point(|chunk| chunk.first <= revision).checked_sub(1)?;
        self.search(chunk, revision).ok().map(|slot| (chunk, slot))
    }

    /// Searches chunk `at` for `revision`. Returns `Ok` with its slot, or `Err` with the slot where
    /// it would be inserted.
    pub(super) fn search(&self, at: usize, revision: Revision) -> Result<usize, usize> {
        let chunk = &self.chunks[at];
        let filled = self.filled_len(at);

        // Fast path for every key read: in most chunks each request changed one key and nothing was
        // compacted, so the slot follows directly from the revision.
        let guess = revision.main.saturating_sub(chunk.first.main);
        if let Ok(guess) = usize::try_from(guess)
            && guess < filled
            && chunk.revision(guess) == revision
        {
            return Ok(guess);
        }

        let mut low = 0;
        let mut high = filled;
        while low < high {
            let middle = low + (high - low) / 2;
            if chunk.revision(middle) < revision {
                low = middle + 1;
            } else {
                high = middle;
            }
        }

        let found = low < filled && chunk.revision(low) == revision;
        if found { Ok(low) } else { Err(low) }
    }

    /// Returns the number of slots of chunk `at` that this view may read.
    pub(super) fn filled_len(&self, at: usize) -> usize {
        // The writer keeps appending to the tail chunk concurrently, and sets the chunk's own `len`
        // only once the chunk is complete.
        let is_tail = at + 1 == self.chunks.len();
        if is_tail { self.tail_len } else { self.chunks[at].len }
    }
}
