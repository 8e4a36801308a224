//! The file locations of a flushed chunk's records, stored as compact columns.
//!
//! | bytes per record | column |
//! |---|---|
//! | 0, 4 or 8 | main revision: implicit if consecutive, or a delta from the first, or in full |
//! | 0 or 4 | sub revision; omitted if all are 0 |
//! | 4 | offset in the segment |
//! | 4 | length and tombstone flag |
//! | 0 or 4 | packing; omitted if no record is packed |
//! | 0 or 2 | segment index; omitted if all records are in the first segment |
//!
//! A record therefore takes 8 bytes if each request changed one key and nothing was compacted, and
//! 12 bytes if compaction left gaps. A request that changed several keys adds 4 bytes per record of
//! its chunk. The fixed overhead is 200 bytes per chunk.

use std::sync::Arc;

use super::segment::{Packing, Segment, SegmentLocation};
use crate::revision::Revision;

#[cfg(test)]
pub(super) mod tests;

/// The bit of a stored length that marks a tombstone. Real lengths are smaller; see
/// [`SegmentLocation::is_valid_length`].
const TOMBSTONE: u32 = 1 << 31;

/// The file locations of a chunk's records. Never empty.
#[derive(Debug)]
pub(crate) struct Locations {
    mains: MainRevisions,
    columns: Columns,
    bytes: usize,
}

/// The column of main revisions, in its most compact encoding.
#[derive(Debug)]
enum MainRevisions {
    /// Consecutive revisions, starting at this value.
    Dense(i64),
    /// Each revision is `first` plus its 32-bit delta in `deltas`.
    Near { first: i64, deltas: Box<[u32]> },
    /// Full revisions, used when a delta does not fit in 32 bits.
    Far(Box<[i64]>),
}

/// All columns except the main revisions.
#[derive(Debug, Default)]
struct Columns {
    /// Sub revisions. Trailing zeros are omitted.
    subs: Vec<u32>,
    offsets: Vec<u32>,
    /// Record lengths, with the [`TOMBSTONE`] bit set for deletions.
    lengths: Vec<u32>,
    /// Trailing plain records are omitted.
    packings: Vec<Packing>,
    /// Each record's index into `segments`. Trailing zeros are omitted.
    segment_indexes: Vec<u16>,
    segments: Vec<Arc<Segment>>,
}

impl Locations {
    /// Returns the number of records.
    pub(crate) fn len(&self) -> usize {
        self.columns.offsets.len()
    }

    /// Returns the total size of the records in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the segments that contain records of this chunk.
    pub(crate) fn segments(&self) -> &[Arc<Segment>] {
        &self.columns.segments
    }

    pub(crate) fn revision(&self, slot: usize) -> Revision {
        Revision { main: self.mains.at(slot), sub: at(&self.columns.subs, slot) }
    }

    /// Returns the size in bytes of the record in `slot`.
    pub(crate) fn length(&self, slot: usize) -> usize {
        (self.columns.lengths[slot] & !TOMBSTONE) as usize
    }

    pub(crate) fn location(&self, slot: usize) -> SegmentLocation<'_> {
        self.columns.location(slot, self.mains.at(slot))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = SegmentLocation<'_>> + '_ {
        (0..self.len()).map(|slot| self.location(slot))
    }
}

impl MainRevisions {
    /// Chooses the most compact encoding for `mains`, which must be in ascending order.
    fn of(mains: &[i64]) -> Self {
        let first = mains.first().copied().unwrap_or_default();
        let delta = |main: &i64| u32::try_from(main.checked_sub(first)?).ok();
        let Some(deltas): Option<Box<[u32]>> = mains.iter().map(delta).collect() else {
            return Self::Far(mains.into());
        };

        // Without compaction or multi-key writes, revisions are consecutive and the column reduces
        // to one number.
        let is_dense = deltas.iter().zip(0_u32..).all(|(delta, slot)| *delta == slot);
        if is_dense { Self::Dense(first) } else { Self::Near { first, deltas } }
    }

    /// Returns the main revision of the record in `slot`.
    fn at(&self, slot: usize) -> i64 {
        // The sums never wrap: they invert the checked subtraction in `of`.
        match self {
            Self::Dense(first) => first.wrapping_add(slot as i64),
            Self::Near { first, deltas } => first.wrapping_add(deltas[slot].into()),
            Self::Far(mains) => mains[slot],
        }
    }
}

impl Columns {
    /// Appends all of `location` except its main revision, which the caller stores.
    fn push(&mut self, location: &SegmentLocation<'_>) {
        let slot = self.offsets.len();
        // Search backward: adjacent records are usually in the most recently added segment.
        let known = self.segments.iter().rposition(|known| Arc::ptr_eq(known, location.segment));
        let segment_index = match known {
            Some(index) => index,
            None => {
                self.segments.push(Arc::clone(location.segment));
                self.segments.len() - 1
            }
        };
        let segment_index =
            u16::try_from(segment_index).expect("a chunk has fewer than 2^16 records");

        put(&mut self.subs, slot, location.revision.sub);
        put(&mut self.segment_indexes, slot, segment_index);
        put(&mut self.packings, slot, location.packing);
        self.offsets.push(location.offset);
        self.lengths.push(location.length | if location.tombstone { TOMBSTONE } else { 0 });
    }

    /// Reassembles the location in `slot`, whose main revision `main` is stored separately.
    fn location(&self, slot: usize, main: i64) -> SegmentLocation<'_> {
        let length = self.lengths[slot];
        SegmentLocation {
            segment: &self.segments[usize::from(at(&self.segment_indexes, slot))],
            offset: self.offsets[slot],
            revision: Revision { main, sub: at(&self.subs, slot) },
            tombstone: length & TOMBSTONE != 0,
            length: length & !TOMBSTONE,
            packing: at(&self.packings, slot),
        }
    }

    fn shrink(&mut self) {
        self.subs.shrink_to_fit();
        self.offsets.shrink_to_fit();
        self.lengths.shrink_to_fit();
        self.packings.shrink_to_fit();
        self.segment_indexes.shrink_to_fit();
        self.segments.shrink_to_fit();
    }
}

/// Appends `value` at `slot` to a column that omits trailing zeros.
fn put<T: Copy + Default + PartialEq>(column: &mut Vec<T>, slot: usize, value: T) {
    if value != T::default() {
        column.resize(slot, T::default());
        column.push(value);
    }
}

/// Returns the value at `slot` of a column that omits trailing zeros.
fn at<T: Copy + Default>(column: &[T], slot: usize) -> T {
    column.get(slot).copied().unwrap_or_default()
}

/// Collects the locations of a chunk. Push them in revision order, or call [`Self::sorted`] before
/// finishing.
#[derive(Debug, Default)]
pub(crate) struct LocationsBuilder {
    mains: Vec<i64>,
    columns: Columns,
}

impl LocationsBuilder {
    pub(crate) fn push(&mut self, location: &SegmentLocation<'_>) {
        self.mains.push(location.revision.main);
        self.columns.push(location);
    }

    pub(crate) fn len(&self) -> usize {
        self.mains.len()
    }

    pub(super) fn revision(&self, slot: usize) -> Revision {
        Revision { main: self.mains[slot], sub: at(&self.columns.subs, slot) }
    }

    /// Returns the locations sorted by revision.
    pub(super) fn sorted(self) -> Self {
        // Avoid the copy if already sorted, as when keys were each written once, in key order.
        if (0..self.len()).is_sorted_by_key(|slot| self.revision(slot)) {
            return self;
        }

        let mut order: Vec<usize> = (0..self.len()).collect();
        order.sort_unstable_by_key(|&slot| self.revision(slot));
        self.part(order.into_iter())
    }

    /// Returns whether two adjacent locations have the same revision.
    pub(super) fn has_duplicates(&self) -> bool {
        (1..self.len()).any(|slot| self.revision(slot - 1) == self.revision(slot))
    }

    /// Splits the locations into two halves.
    pub(super) fn halves(&self) -> (Self, Self) {
        let middle = self.len() / 2;
        (self.part(0..middle), self.part(middle..self.len()))
    }

    /// Returns a builder with the locations at `slots`, in that order.
    fn part(&self, slots: impl Iterator<Item = usize>) -> Self {
        let mut part = Self::default();
        for slot in slots {
            part.push(&self.columns.location(slot, self.mains[slot]));
        }
        part
    }

    /// Builds the compact columns. Returns `None` if no location was pushed.
    pub(crate) fn finish(self) -> Option<Locations> {
        let Self { mains, mut columns } = self;
        debug_assert!(mains.is_sorted(), "locations are in revision order");
        if mains.is_empty() {
            return None;
        }

        let bytes = columns.lengths.iter().map(|length| (length & !TOMBSTONE) as usize).sum();
        // These columns cover every record in the store, including uncached ones, so spare capacity
        // would dominate an idle member's memory usage.
        columns.shrink();
        Some(Locations { mains: MainRevisions::of(&mains), columns, bytes })
    }
}
