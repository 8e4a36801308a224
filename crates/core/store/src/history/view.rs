//! What readers see of a history: its chunks, and how to find a record in them.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::chunk::Chunk;
use super::segment::Location;
use crate::revision::Revision;

/// The history as it was at some time, shared by any number of readers.
#[derive(Clone, Debug, Default)]
pub(crate) struct HistoryView {
    pub(super) chunks: Arc<Vec<Chunk>>,
    /// How many slots of the last chunk are filled.
    pub(super) tail_len: usize,
}

/// Where a view has a record, and how long that is.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Located {
    pub(super) chunk: usize,
    pub(super) slot: usize,
    /// Bytes of the record.
    pub(crate) bytes: usize,
}

impl HistoryView {
    /// A history of chunks that take no more records.
    pub(crate) fn new(chunks: Vec<Chunk>) -> Self {
        let tail_len = chunks.last().map_or(0, |chunk| chunk.len);
        Self { chunks: Arc::new(chunks), tail_len }
    }

    /// Bytes that the records of flushed chunks take in memory.
    pub(crate) fn cached_bytes(&self) -> usize {
        self.chunks.iter().map(Chunk::cached_bytes).sum()
    }

    /// The chunks, each with how many of its slots are filled.
    pub(crate) fn chunks(&self) -> impl Iterator<Item = (&Chunk, usize)> + '_ {
        self.chunks.iter().enumerate().map(|(at, chunk)| (chunk, self.filled_len(at)))
    }

    /// The numbers of the segments that hold records of this view, also dropped ones.
    pub(crate) fn segment_numbers(&self) -> BTreeSet<u64> {
        let locations = self.chunks.iter().filter_map(Chunk::locations);
        locations.flat_map(|locations| locations.segments()).map(|it| it.number()).collect()
    }

    /// The newest revision.
    pub(crate) fn last(&self) -> Option<Revision> {
        let last = self.chunks.len().checked_sub(1)?;
        Some(self.chunks[last].revision(self.tail_len.checked_sub(1)?))
    }

    /// The first revision that is newer than all here.
    pub(super) fn next_revision(&self) -> Revision {
        let after = |last: Revision| Revision { sub: last.sub.saturating_add(1), ..last };
        self.last().map_or_else(Revision::default, after)
    }

    /// Where the record of a revision is, which must exist. Nothing is read.
    pub(crate) fn locate(&self, revision: Revision) -> Located {
        let (chunk, slot) = self.find(revision).expect("every revision asked for has a record");
        Located { chunk, slot, bytes: self.chunks[chunk].length(slot) }
    }

    /// Where the records of some revisions are, which must exist. Nothing is read.
    pub(crate) fn locate_all(&self, revisions: impl Iterator<Item = Revision>) -> Vec<Located> {
        let mut previous = None;
        let located = revisions.map(|revision| {
            let located = self.locate_near(previous, revision);
            previous = Some(located);
            located
        });
        located.collect()
    }

    /// As [`Self::locate`], but faster for a record that is close to the one located before.
    #[inline]
    pub(crate) fn locate_near(&self, previous: Option<Located>, revision: Revision) -> Located {
        let Some(Located { chunk: at, slot, .. }) = previous else { return self.locate(revision) };
        // Keys that are neighbours were often written one after the other, and then their
        // records are in the same chunk. That is cheaper to ask than to search all chunks.
        let (chunk, next) = (&self.chunks[at], self.chunks.get(at + 1));
        if revision < chunk.first || next.is_some_and(|next| next.first <= revision) {
            return self.locate(revision);
        }
        let is_next = slot + 1 < self.filled_len(at) && chunk.revision(slot + 1) == revision;
        let slot = if is_next { Ok(slot + 1) } else { self.search(at, revision) };
        let slot = slot.expect("every revision asked for has a record");
        Located { chunk: at, slot, bytes: chunk.length(slot) }
    }

    /// Where in files the record of `revision` is.
    pub(crate) fn location(&self, revision: Revision) -> Option<Location<'_>> {
        let (chunk, slot) = self.find(revision)?;
        self.chunks[chunk].locations().map(|locations| locations.location(slot))
    }

    /// The same for a record that was located.
    #[inline]
    pub(crate) fn location_of(&self, record: Located) -> Option<Location<'_>> {
        self.chunks[record.chunk].locations().map(|locations| locations.location(record.slot))
    }

    /// Whether there is a record of `revision` and its bytes are in memory.
    pub(super) fn is_in_memory(&self, revision: Revision) -> bool {
        self.find(revision).is_some_and(|(chunk, _)| self.chunks[chunk].is_in_memory())
    }

    /// The position of the oldest chunk that fits into a budget together with all newer ones.
    /// `bytes` is called with a chunk and its length, and returns what it takes of the budget.
    pub(crate) fn newest_within(
        &self,
        budget: usize,
        mut bytes: impl FnMut(&Chunk, usize) -> usize,
    ) -> usize {
        let mut kept = 0_usize;
        let fits = |at: &usize| {
            kept = kept.saturating_add(bytes(&self.chunks[*at], self.filled_len(*at)));
            kept <= budget
        };
        self.chunks.len() - (0..self.chunks.len()).rev().take_while(fits).count()
    }

    pub(super) fn find(&self, revision: Revision) -> Option<(usize, usize)> {
        let chunk = self.chunks.partition_point(|chunk| chunk.first <= revision).checked_sub(1)?;
        self.search(chunk, revision).ok().map(|slot| (chunk, slot))
    }

    /// Finds the slot of a revision in a chunk, or the slot that it would have.
    pub(super) fn search(&self, at: usize, revision: Revision) -> Result<usize, usize> {
        let (chunk, filled) = (&self.chunks[at], self.filled_len(at));
        // Where each request changed one key and nothing was compacted, the revision says which
        // slot it is. Most chunks are like that, and each read of a key comes through here.
        let guess = revision.main.saturating_sub(chunk.first.main);
        if let Ok(guess) = usize::try_from(guess)
            && guess < filled
            && chunk.revision(guess) == revision
        {
            return Ok(guess);
        }
        let (mut low, mut high) = (0, filled);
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

    /// How many slots of a chunk this view may read.
    pub(super) fn filled_len(&self, at: usize) -> usize {
        // The writer goes on filling the last chunk while this view is read. The length in the
        // chunk itself is set only when the chunk is finished.
        let is_tail = at + 1 == self.chunks.len();
        if is_tail { self.tail_len } else { self.chunks[at].len }
    }
}
