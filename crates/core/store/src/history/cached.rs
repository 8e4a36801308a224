//! The bytes of a flushed chunk's records in memory: one buffer, and where each record ends in it.
//!
//! A reader gets a slice of the buffer, which is not copied. As long as a reader holds such a
//! slice, the whole buffer stays in memory: at most [`CHUNK_BYTES`](super::chunk::CHUNK_BYTES) and
//! one record.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

/// The bytes of some records, back to back.
#[derive(Debug)]
pub(crate) struct CachedRecords {
    bytes: Bytes,
    ends: Box<[u32]>,
}

impl CachedRecords {
    /// Copies records into one buffer; none if the bytes of one are missing, or if they are 4 GiB
    /// or more together.
    pub(crate) fn of(records: impl Iterator<Item = Option<Bytes>>) -> Option<Arc<Self>> {
        let records: Vec<Bytes> = records.collect::<Option<_>>()?;
        // Both buffers get the size they need. They live as long as the chunk is cached, and what
        // they had to spare would not be counted in the budget.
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

    /// The bytes of a record.
    pub(crate) fn bytes(&self, slot: usize) -> Bytes {
        self.bytes.slice(self.span(slot))
    }

    /// The same, borrowed.
    pub(super) fn slice(&self, slot: usize) -> &[u8] {
        &self.bytes[self.span(slot)]
    }

    fn span(&self, slot: usize) -> Range<usize> {
        let begin = slot.checked_sub(1).map_or(0, |before| self.ends[before]);
        begin as usize..self.ends[slot] as usize
    }

    /// Bytes that this takes in memory.
    pub(crate) fn size(&self) -> usize {
        Self::size_of(self.ends.len(), self.bytes.len())
    }

    /// Bytes that a number of records take in memory, given the bytes of all of them.
    pub(crate) fn size_of(records: usize, bytes: usize) -> usize {
        size_of::<Self>() + records * size_of::<u32>() + bytes
    }
}
