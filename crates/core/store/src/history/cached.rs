//! The in-memory copy of a flushed chunk's records: one buffer plus each record's end offset.
//!
//! Readers get zero-copy slices of the buffer. A slice keeps the whole buffer alive, which is at
//! most [`CHUNK_BYTES`](super::chunk::CHUNK_BYTES) plus one record.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

/// The encoded records of one chunk, concatenated in a single buffer.
#[derive(Debug)]
pub(crate) struct CachedRecords {
    bytes: Bytes,
    ends: Box<[u32]>,
}

impl CachedRecords {
    /// Copies `records` into one buffer. Returns `None` if any record is `None` or if the total
    /// size is 4 GiB or more.
    pub(crate) fn of(records: impl Iterator<Item = Option<Bytes>>) -> Option<Arc<Self>> {
        let records: Vec<Bytes> = records.collect::<Option<_>>()?;
        // Allocate exact sizes. Both buffers live as long as the chunk is cached, and the cache
        // budget does not account for spare capacity.
        let length = records.iter().try_fold(0_usize, |sum, bytes| sum.checked_add(bytes.len()))?;
        u32::try_from(length).ok()?;
        let mut joined = Vec::with_capacity(length);
        let mut ends = Vec::with_capacity(records.len());
        for bytes in records {
            joined.extend_from_slice(&bytes);
            ends.push(joined.len() as u32);
        }
        Some(Arc::new(Self { bytes: joined.into(), ends: ends.into() }))
    }

    /// Returns the bytes of the record in `slot`, without copying.
    pub(crate) fn bytes(&self, slot: usize) -> Bytes {
        self.bytes.slice(self.span(slot))
    }

    /// Borrows the bytes of the record in `slot`.
    pub(super) fn slice(&self, slot: usize) -> &[u8] {
        &self.bytes[self.span(slot)]
    }

    fn span(&self, slot: usize) -> Range<usize> {
        let begin = slot.checked_sub(1).map_or(0, |before| self.ends[before]);
        begin as usize..self.ends[slot] as usize
    }

    /// Returns the memory usage in bytes.
    pub(crate) fn size(&self) -> usize {
        Self::size_of(self.ends.len(), self.bytes.len())
    }

    /// Returns the memory needed to cache `records` records with a total size of `bytes`.
    pub(crate) fn size_of(records: usize, bytes: usize) -> usize {
        size_of::<Self>() + records * size_of::<u32>() + bytes
    }
}
