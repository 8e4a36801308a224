//! The in-memory copy of a flushed chunk's records.
//!
//! Small records are concatenated, and readers get zero-copy slices of that buffer. A slice keeps
//! the whole buffer alive, which is at most [`CHUNK_BYTES`](super::chunk::CHUNK_BYTES) plus one
//! record. A large record already has its own allocation, and is not copied.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::record::SHARED_MAX;

/// A large record and its slot.
type LargeRecord = (usize, Bytes);

/// The encoded records of one chunk.
#[derive(Debug)]
pub(crate) struct CachedRecords {
    small: Bytes,
    /// The end of each slot in `small`. The slot of a large record is empty.
    ends: Box<[u32]>,
    /// Sorted by slot.
    large: Box<[LargeRecord]>,
}

impl CachedRecords {
    /// Caches the records of one chunk: small ones are copied into one buffer, and large ones are
    /// shared. Returns `None` if any of them is `None`, which means that it is not in memory.
    pub(crate) fn of(records: impl Iterator<Item = Option<Bytes>>) -> Option<Arc<Self>> {
        let records: Vec<Bytes> = records.collect::<Option<_>>()?;

        // Allocate exact sizes, because the cache budget does not account for spare capacity.
        let small_bytes = records.iter().map(Bytes::len).filter(|len| *len <= SHARED_MAX).sum();
        let mut small = Vec::with_capacity(small_bytes);
        let mut ends = Vec::with_capacity(records.len());
        let mut large = Vec::new();
        for (slot, bytes) in records.into_iter().enumerate() {
            if bytes.len() <= SHARED_MAX {
                small.extend_from_slice(&bytes);
            } else {
                large.push((slot, bytes));
            }
            ends.push(u32::try_from(small.len()).ok()?);
        }

        Some(Arc::new(Self { small: small.into(), ends: ends.into(), large: large.into() }))
    }

    /// Returns the number of records.
    pub(super) fn len(&self) -> usize {
        self.ends.len()
    }

    /// Returns the bytes of the record in `slot`, without copying.
    pub(crate) fn bytes(&self, slot: usize) -> Bytes {
        self.large(slot).map_or_else(|| self.small.slice(self.span(slot)), Bytes::clone)
    }

    /// Borrows the bytes of the record in `slot`.
    pub(super) fn slice(&self, slot: usize) -> &[u8] {
        self.large(slot).map_or_else(|| &self.small[self.span(slot)], Bytes::as_ref)
    }

    /// Returns the record in `slot` if it has its own allocation, or `None` if it is in `small`.
    fn large(&self, slot: usize) -> Option<&Bytes> {
        let found = self.large.binary_search_by_key(&slot, |(slot, _)| *slot).ok()?;
        Some(&self.large[found].1)
    }

    /// Returns the byte range of `slot` in `small`, which is empty for a large record.
    fn span(&self, slot: usize) -> Range<usize> {
        let begin = slot.checked_sub(1).map_or(0, |before| self.ends[before]);
        begin as usize..self.ends[slot] as usize
    }

    /// Returns the memory usage in bytes.
    pub(crate) fn size(&self) -> usize {
        let large_bytes: usize = self.large.iter().map(|(_, bytes)| bytes.len()).sum();
        let overhead = size_of::<Self>() + size_of_val(&*self.ends) + size_of_val(&*self.large);
        overhead + self.small.len() + large_bytes
    }

    /// Returns the memory needed to cache records of the given lengths.
    pub(crate) fn size_of(lengths: &mut dyn Iterator<Item = usize>) -> usize {
        let handle = |length| if length > SHARED_MAX { size_of::<LargeRecord>() } else { 0 };
        let records = lengths.map(|length| size_of::<u32>() + handle(length) + length);
        size_of::<Self>() + records.sum::<usize>()
    }
}
