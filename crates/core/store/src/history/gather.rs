//! Builds the ordered chunks of a history from record locations that arrive in any order.
//!
//! A checkpoint stores locations in key order. They are inserted into their chunks in sorted
//! batches, which avoids a second copy of the whole history. A record takes 16 bytes plus spare
//! column capacity until its chunk is finished and shrunk to the layout in [`super::locations`].

use std::sync::Arc;

use super::chunk::{CHUNK_SLOTS, Chunk};
use super::locations::LocationsBuilder;
use super::segment::{Packing, Segment, SegmentLocation};
use crate::revision::Revision;

#[cfg(test)]
mod tests;

/// Number of locations (20 MB) that are sorted together. Inserting them one by one would miss the
/// CPU cache for every column of every location.
const BATCH_LOCATIONS: usize = if cfg!(test) { 300 } else { 512 << 10 };

/// A location that waits for its batch.
#[derive(Debug)]
struct PendingLocation {
    segment: Arc<Segment>,
    offset: u32,
    revision: Revision,
    tombstone: bool,
    length: u32,
    packing: Packing,
}

/// A chunk under construction, with the lower bound of its revisions. Its locations are unsorted.
type OpenChunk = (Revision, LocationsBuilder);

/// Sorts locations into chunks.
#[derive(Debug, Default)]
pub(crate) struct ChunkSorter {
    /// In revision order.
    chunks: Vec<OpenChunk>,
    pending: Vec<PendingLocation>,
    /// Whether two records with the same revision were found.
    has_duplicates: bool,
}

impl ChunkSorter {
    pub(crate) fn push(&mut self, location: &SegmentLocation<'_>) {
        let SegmentLocation { segment, offset, revision, tombstone, length, packing } = *location;
        let segment = Arc::clone(segment);
        self.pending.push(PendingLocation {
            segment,
            offset,
            revision,
            tombstone,
            length,
            packing,
        });
        if self.pending.len() == BATCH_LOCATIONS {
            self.insert_pending();
        }
    }

    /// Merges the batch into the chunks in one pass.
    fn insert_pending(&mut self) {
        let mut pending = std::mem::take(&mut self.pending);
        pending.sort_unstable_by_key(|location| location.revision);
        // The chunks that the pass has not reached, in reverse order.
        let mut ahead = std::mem::take(&mut self.chunks);
        ahead.reverse();
        for location in pending.drain(..) {
            let PendingLocation { ref segment, offset, revision, tombstone, length, packing } =
                location;
            let chunk = self.seek(&mut ahead, revision);
            chunk.push(&SegmentLocation { segment, offset, revision, tombstone, length, packing });
        }
        self.chunks.extend(ahead.into_iter().rev());
        self.pending = pending;
    }

    /// Advances to the chunk in which `revision` belongs, and splits it if it is full.
    fn seek(&mut self, ahead: &mut Vec<OpenChunk>, revision: Revision) -> &mut LocationsBuilder {
        while let Some(next) = ahead.pop_if(|(first, _)| *first <= revision) {
            self.chunks.push(next);
        }
        if let Some((first, full)) = self.chunks.pop_if(|(_, chunk)| chunk.len() == CHUNK_SLOTS) {
            let full = full.sorted();
            // Check now: after the split, equal revisions may be in different chunks.
            self.has_duplicates |= full.has_duplicates();
            let (lower, begin, upper) = if full.revision(CHUNK_SLOTS - 1) < revision {
                // For ascending input, start a new chunk, so that chunks stay full.
                (full, revision, LocationsBuilder::default())
            } else {
                let (lower, upper) = full.halves();
                (lower, upper.revision(0), upper)
            };
            self.chunks.push((first, lower));
            if begin <= revision { &mut self.chunks } else { ahead }.push((begin, upper));
        }
        if self.chunks.is_empty() {
            self.chunks.push((Revision::default().min(revision), LocationsBuilder::default()));
        }
        &mut self.chunks.last_mut().expect("there is a chunk").1
    }

    /// Returns the chunks in revision order, or `None` if two records have the same revision.
    pub(crate) fn finish(mut self) -> Option<Vec<Chunk>> {
        self.insert_pending();
        let mut chunks = Vec::with_capacity(self.chunks.len());
        let mut has_duplicates = self.has_duplicates;
        for (_, chunk) in self.chunks {
            let chunk = chunk.sorted();
            has_duplicates |= chunk.has_duplicates();
            chunks.extend(chunk.finish().map(|locations| Chunk::flushed(locations, None)));
        }
        (!has_duplicates).then_some(chunks)
    }
}
