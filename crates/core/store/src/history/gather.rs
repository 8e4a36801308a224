//! Gathering the locations of a whole history that come in any order, into chunks that are in
//! order.
//!
//! A checkpoint has them in the order of the keys. They go into the right chunk as they come, so
//! that no second copy has to be sorted: a record takes 16 bytes, and the columns have some to
//! spare, until its chunk is finished and shrinks to what [`super::locations`] describes.

use std::collections::BTreeMap;

use super::chunk::{CHUNK_SLOTS, Chunk};
use super::locations::LocationsBuilder;
use super::segment::Location;
use crate::revision::Revision;

#[cfg(test)]
mod tests;

/// Chunks under construction, each by the first revision that belongs to it. Within a chunk there
/// is no order.
#[derive(Debug, Default)]
pub(crate) struct Gathered {
    chunks: BTreeMap<Revision, LocationsBuilder>,
    /// Whether two records of one revision were seen.
    has_duplicates: bool,
}

impl Gathered {
    pub(crate) fn push(&mut self, location: &Location<'_>) {
        let revision = location.revision;
        let chunk = match self.chunks.range_mut(..=revision).next_back() {
            Some((_, chunk)) if chunk.len() < CHUNK_SLOTS => chunk,
            Some((&first, _)) => self.split(first, revision),
            None => self.chunks.entry(Revision::default().min(revision)).or_default(),
        };
        chunk.push(location);
    }

    /// Makes room in a full chunk, and returns the one that takes the next revision.
    fn split(&mut self, first: Revision, next: Revision) -> &mut LocationsBuilder {
        let full = self.chunks.remove(&first).unwrap_or_default().sorted();
        // Equal revisions are neighbours only now. After the split they may be in two chunks.
        self.has_duplicates |= full.has_duplicates();
        let last = full.revision(full.len() - 1);
        let (lower, begin, upper) = if last < next {
            // Revisions that come in order leave full chunks behind, not half of each.
            (full, next, LocationsBuilder::default())
        } else {
            let (lower, upper) = full.halves();
            (lower, upper.revision(0), upper)
        };
        self.chunks.insert(first, lower);
        self.chunks.insert(begin, upper);
        let (_, chunk) = self.chunks.range_mut(..=next).next_back().expect("one begins at `first`");
        chunk
    }

    /// The history in order; none if two records are of one revision.
    pub(crate) fn finish(self) -> Option<Vec<Chunk>> {
        let mut chunks = Vec::with_capacity(self.chunks.len());
        let mut has_duplicates = self.has_duplicates;
        for chunk in self.chunks.into_values() {
            let chunk = chunk.sorted();
            has_duplicates |= chunk.has_duplicates();
            chunks.extend(chunk.finish().map(|locations| Chunk::flushed(locations, None)));
        }
        (!has_duplicates).then_some(chunks)
    }
}
