//! A chunk of the history: neighbouring records, in memory, in files or in both.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::cached::CachedRecords;
use super::locations::Locations;
use super::segment::Location;
use crate::record::Record;
use crate::revision::Revision;

/// Slots of a chunk.
pub(crate) const CHUNK_SLOTS: usize = 1024;
/// A chunk with this many bytes takes no more records, so that the cache can let go of a little at
/// a time.
pub(super) const CHUNK_BYTES: usize = 1 << 20;

/// Neighbouring records of the history.
#[derive(Clone, Debug)]
pub(crate) struct Chunk {
    /// The first revision, kept here so that a search for a chunk does not touch its records.
    pub(crate) first: Revision,
    /// How many slots are filled. While the chunk is the last one, only its view knows that.
    pub(crate) len: usize,
    pub(crate) records: Records,
}

/// The records of a chunk.
#[derive(Clone, Debug)]
pub(crate) enum Records {
    /// In memory only.
    Unflushed(Slots),
    /// In files, and in memory too as long as the cache has room.
    Flushed { locations: Arc<Locations>, cached: Option<Arc<CachedRecords>> },
}

/// Slots that are filled in place, in order, by one writer. Those of a finished chunk are all
/// filled.
pub(crate) type Slots = Arc<[OnceLock<Record>]>;

/// A record, or where to read it.
pub(crate) enum Found<'a> {
    Record(Record),
    Location(Location<'a>),
}

impl Chunk {
    /// A chunk whose records are in files.
    pub(crate) fn flushed(locations: Locations, cached: Option<Arc<CachedRecords>>) -> Self {
        let (first, len) = (locations.revision(0), locations.len());
        Self { first, len, records: Records::Flushed { locations: Arc::new(locations), cached } }
    }

    /// Where the records are in files; none if they are in memory only.
    pub(crate) fn locations(&self) -> Option<&Arc<Locations>> {
        match &self.records {
            Records::Unflushed(_) => None,
            Records::Flushed { locations, .. } => Some(locations),
        }
    }

    pub(crate) fn is_in_memory(&self) -> bool {
        match &self.records {
            Records::Unflushed(_) => true,
            Records::Flushed { cached, .. } => cached.is_some(),
        }
    }

    /// Whether both are the same chunk with its records in the same files.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        // Pointers are enough: a chunk that loses records or moves to other files is built again.
        match (&self.records, &other.records) {
            (Records::Unflushed(left), Records::Unflushed(right)) => Arc::ptr_eq(left, right),
            (
                Records::Flushed { locations: left, .. },
                Records::Flushed { locations: right, .. },
            ) => Arc::ptr_eq(left, right),
            (Records::Unflushed(_), Records::Flushed { .. })
            | (Records::Flushed { .. }, Records::Unflushed(_)) => false,
        }
    }

    pub(super) fn revision(&self, slot: usize) -> Revision {
        match &self.records {
            Records::Unflushed(slots) => filled(slots, slot).revision,
            Records::Flushed { locations, .. } => locations.revision(slot),
        }
    }

    /// Bytes of a record.
    pub(super) fn length(&self, slot: usize) -> usize {
        match &self.records {
            Records::Unflushed(slots) => filled(slots, slot).bytes.len(),
            Records::Flushed { locations, .. } => locations.length(slot),
        }
    }

    /// The bytes of a record, if they are in memory.
    pub(crate) fn bytes(&self, slot: usize) -> Option<Bytes> {
        match &self.records {
            Records::Unflushed(slots) => Some(filled(slots, slot).bytes.clone()),
            Records::Flushed { cached, .. } => cached.as_ref().map(|cached| cached.bytes(slot)),
        }
    }

    /// The same, borrowed.
    pub(super) fn bytes_in_memory(&self, slot: usize) -> Option<&[u8]> {
        match &self.records {
            Records::Unflushed(slots) => Some(&filled(slots, slot).bytes),
            Records::Flushed { cached, .. } => cached.as_ref().map(|cached| cached.slice(slot)),
        }
    }

    pub(super) fn find(&self, slot: usize) -> Found<'_> {
        match &self.records {
            Records::Unflushed(slots) => Found::Record(filled(slots, slot).clone()),
            Records::Flushed { locations, cached } => {
                // Also of a cached record, the revision and the kind are in the locations only.
                let location = locations.location(slot);
                match cached {
                    Some(cached) => Found::Record(location.record(cached.bytes(slot))),
                    None => Found::Location(location),
                }
            }
        }
    }

    /// Bytes that the records of a flushed chunk take in memory. Those of an unflushed chunk do not
    /// count: the cache cannot let go of them.
    pub(super) fn cached_bytes(&self) -> usize {
        match &self.records {
            Records::Unflushed(_) | Records::Flushed { cached: None, .. } => 0,
            Records::Flushed { cached: Some(cached), .. } => cached.size(),
        }
    }

    /// The same after a checkpoint has flushed the chunk, which has `len` records.
    pub(crate) fn cached_bytes_once_flushed(&self, len: usize) -> usize {
        match &self.records {
            Records::Unflushed(_) => {
                CachedRecords::size_of(len, (0..len).map(|slot| self.length(slot)).sum())
            }
            Records::Flushed { .. } => self.cached_bytes(),
        }
    }
}

/// The record in a slot that the caller's view may read.
pub(crate) fn filled(slots: &[OnceLock<Record>], slot: usize) -> &Record {
    slots[slot].get().expect("a view knows a slot only after it was filled")
}
