//! A history chunk: a run of consecutive records stored in memory, on disk or both.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use quoin_vfs::Threshold;

use super::cached::CachedRecords;
use super::locations::Locations;
use super::segment::SegmentLocation;
use crate::record::Record;
use crate::revision::Revision;

/// Maximum number of records in a chunk.
pub(crate) const CHUNK_SLOTS: usize = 1024;
/// Number of records at which a chunk is full.
pub(crate) const FULL_CHUNK_SLOTS: Threshold =
    Threshold::new("store: records per chunk", CHUNK_SLOTS, 8);
/// Size at which a chunk stops accepting records. Keeps cache eviction, which works on whole
/// chunks, fine-grained.
pub(super) const CHUNK_BYTES: Threshold = Threshold::new("store: bytes per chunk", 1 << 20, 2000);

/// A run of consecutive history records.
#[derive(Clone, Debug)]
pub(crate) struct Chunk {
    /// Revision of the first record, duplicated here so that searching for a chunk does not access
    /// its records.
    pub(crate) first: Revision,
    /// Number of filled slots. Not valid for the tail chunk, whose length is stored in the view.
    pub(crate) len: usize,
    pub(crate) records: Records,
}

/// The storage of a chunk's records.
#[derive(Clone, Debug)]
pub(crate) enum Records {
    /// The records exist only in memory.
    Unflushed(RecordSlots),
    /// The records are on disk, and also in `cached` until the chunk is evicted from the cache.
    Flushed { locations: Arc<Locations>, cached: Option<Arc<CachedRecords>> },
}

/// Write-once record slots that a single writer fills in order. Only the filled prefix may be read.
pub(crate) type RecordSlots = Arc<[OnceLock<Record>]>;

/// The result of looking up a slot: the record if it is in memory, or else its file location.
pub(crate) enum RecordOrLocation<'a> {
    Record(Record),
    Location(SegmentLocation<'a>),
}

impl Chunk {
    /// Creates a chunk whose records are on disk.
    pub(crate) fn flushed(locations: Locations, cached: Option<Arc<CachedRecords>>) -> Self {
        let first = locations.revision(0);
        let len = locations.len();
        debug_assert!(
            cached.as_ref().is_none_or(|cached| cached.len() == len),
            "a cached chunk has the bytes of every record"
        );
        Self { first, len, records: Records::Flushed { locations: Arc::new(locations), cached } }
    }

    /// Returns the file locations of the records, or `None` if the chunk is unflushed.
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

    /// Returns whether both chunks share the same slots or locations, that is, neither has been
    /// rewritten or moved to other files.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        // Pointer equality is sufficient: a chunk is rebuilt whenever it loses records or moves to
        // other files.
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

    pub(super) fn is_tombstone(&self, slot: usize) -> bool {
        match &self.records {
            Records::Unflushed(slots) => filled(slots, slot).tombstone,
            Records::Flushed { locations, .. } => locations.location(slot).tombstone,
        }
    }

    /// Returns the size in bytes of the record in `slot`.
    pub(crate) fn length(&self, slot: usize) -> usize {
        match &self.records {
            Records::Unflushed(slots) => filled(slots, slot).bytes.len(),
            Records::Flushed { locations, .. } => locations.length(slot),
        }
    }

    /// Returns the bytes of the record in `slot`, or `None` if they are only on disk.
    pub(crate) fn bytes(&self, slot: usize) -> Option<Bytes> {
        match &self.records {
            Records::Unflushed(slots) => Some(filled(slots, slot).bytes.clone()),
            Records::Flushed { cached, .. } => cached.as_ref().map(|cached| cached.bytes(slot)),
        }
    }

    /// Borrows the bytes of the record in `slot`, or returns `None` if they are only on disk.
    pub(super) fn bytes_in_memory(&self, slot: usize) -> Option<&[u8]> {
        match &self.records {
            Records::Unflushed(slots) => Some(&filled(slots, slot).bytes),
            Records::Flushed { cached, .. } => cached.as_ref().map(|cached| cached.slice(slot)),
        }
    }

    /// Returns the record in `slot` if it is in memory, or else the location to read it from.
    pub(super) fn find(&self, slot: usize) -> RecordOrLocation<'_> {
        match &self.records {
            Records::Unflushed(slots) => RecordOrLocation::Record(filled(slots, slot).clone()),
            Records::Flushed { locations, cached } => {
                // The cache holds only the bytes. The revision and tombstone flag always come from
                // the location.
                let location = locations.location(slot);
                match cached {
                    Some(cached) => RecordOrLocation::Record(location.record(cached.bytes(slot))),
                    None => RecordOrLocation::Location(location),
                }
            }
        }
    }

    /// Returns the cache memory that this chunk uses, in bytes. An unflushed chunk counts as 0
    /// because it cannot be evicted.
    pub(super) fn cached_bytes(&self) -> usize {
        match &self.records {
            Records::Unflushed(_) | Records::Flushed { cached: None, .. } => 0,
            Records::Flushed { cached: Some(cached), .. } => cached.size(),
        }
    }

    /// Returns the cache memory that this chunk of `len` records will use after a checkpoint
    /// flushes it.
    pub(crate) fn cached_bytes_once_flushed(&self, len: usize) -> usize {
        match &self.records {
            Records::Unflushed(_) => {
                CachedRecords::size_of(&mut (0..len).map(|slot| self.length(slot)))
            }
            Records::Flushed { .. } => self.cached_bytes(),
        }
    }
}

/// Returns the record in `slot`, which must be within the length of the caller's view.
pub(crate) fn filled(slots: &[OnceLock<Record>], slot: usize) -> &Record {
    slots[slot].get().expect("a view only exposes filled slots")
}
