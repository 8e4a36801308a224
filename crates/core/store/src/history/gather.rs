//! Builds the ordered chunks of a history from record locations that arrive in any order.
//!
//! A checkpoint stores locations in key order. They are inserted into their chunks in sorted
//! batches, which avoids a second copy of the whole history. A record takes 16 bytes plus spare
//! column capacity until its chunk is finished and shrunk to the layout in [`super::locations`].

use std::collections::BTreeMap;
use std::sync::Arc;

use quoin_vfs::Threshold;

use super::chunk::{Chunk, FULL_CHUNK_SLOTS};
use super::locations::LocationsBuilder;
use super::segment::{Packing, Segment, SegmentLocation};
use crate::revision::Revision;

#[cfg(test)]
mod tests;

/// Number of locations (20 MB) that are sorted together. Inserting them one by one would miss the
/// CPU cache for every column of every location.
const BATCH_LOCATIONS: Threshold =
    Threshold::new("store: locations per sort", if cfg!(test) { 300 } else { 512 << 10 }, 7);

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

/// Chunks under construction, keyed by the lower bound of their revision range. Locations within a
/// chunk are unsorted.
#[derive(Debug, Default)]
pub(crate) struct ChunkSorter {
    chunks: BTreeMap<Revision, LocationsBuilder>,
    pending: Vec<PendingLocation>,
    /// Whether two records with the same revision were found.
    has_duplicates: bool,
}

impl ChunkSorter {
    /// Adds a record location, in any order. Locations enter their chunks in sorted batches, which
    /// avoids CPU cache misses.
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

        if BATCH_LOCATIONS.is_reached(self.pending.len()) {
            self.insert_pending();
        }
    }

    fn insert_pending(&mut self) {
        let mut pending = std::mem::take(&mut self.pending);
        pending.sort_unstable_by_key(|location| location.revision);
        for location in pending.drain(..) {
            let PendingLocation { ref segment, offset, revision, tombstone, length, packing } =
                location;
            self.insert(&SegmentLocation { segment, offset, revision, tombstone, length, packing });
        }
        // Reuse the allocation for the next batch.
        self.pending = pending;
    }

    /// Adds `location` to the chunk whose revision range covers it, splitting that chunk if full.
    fn insert(&mut self, location: &SegmentLocation<'_>) {
        let revision = location.revision;
        let chunk = match self.chunks.range_mut(..=revision).next_back() {
            Some((_, chunk)) if !FULL_CHUNK_SLOTS.is_reached(chunk.len()) => chunk,
            Some((&first, _)) => self.split(first, revision),
            None => self.chunks.entry(Revision::default().min(revision)).or_default(),
        };
        chunk.push(location);
    }

    /// Splits the full chunk keyed by `first`, and returns the chunk in which revision `next`
    /// belongs.
    fn split(&mut self, first: Revision, next: Revision) -> &mut LocationsBuilder {
        let full = self.chunks.remove(&first).unwrap_or_default().sorted();
        // Check for duplicates now: after the split, equal revisions may be in different chunks.
        self.has_duplicates |= full.has_duplicates();

        let last = full.revision(full.len() - 1);
        if last < next {
            // For ascending input, start a new chunk so that chunks stay full instead of half full.
            self.chunks.insert(first, full);
            self.chunks.insert(next, LocationsBuilder::default());
        } else {
            let (lower, upper) = full.halves();
            self.chunks.insert(first, lower);
            self.chunks.insert(upper.revision(0), upper);
        }

        let (_, chunk) =
            self.chunks.range_mut(..=next).next_back().expect("a chunk starts at `first`");
        chunk
    }

    /// Returns the chunks in revision order, or `None` if two records have the same revision.
    pub(crate) fn finish(mut self) -> Option<Vec<Chunk>> {
        self.insert_pending();

        let mut chunks = Vec::with_capacity(self.chunks.len());
        let mut has_duplicates = self.has_duplicates;
        for chunk in self.chunks.into_values() {
            let chunk = chunk.sorted();
            has_duplicates |= chunk.has_duplicates();
            chunks.extend(chunk.finish().map(|locations| Chunk::flushed(locations, None)));
        }
        if has_duplicates { None } else { Some(chunks) }
    }
}
