//! The entries of a log, left in its files and read in batches.
//!
//! A log can be larger than the member's memory. A scan therefore records only where the entries
//! are, in about 100 bytes per batch. Their checksums are verified again when they are read.
//!
//! Invariants:
//! - The batches are sorted by index and do not overlap. Only those of a corrupt log have gaps.
//! - The intact entry records in a batch's part of its segment are consecutive, and have the same
//!   term and kind.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;

use quoin_raft::{Entry, EntryId, EntryKind, Index, Term};
use quoin_vfs::{FileSystem, OpenMode, Threshold};

use crate::entry::{EntryRef, entry_in};
use crate::error::{IoContext, WalError};
use crate::record::RecordLocation;
use crate::tolerant::TolerantReader;

/// A batch is complete once its entries need this much memory.
pub(crate) const BATCH_BYTES: Threshold = Threshold::new("wal: replay batch", 128 << 10, 1000);

/// The entries that a scan found in a log. They can be read for as long as their segments exist.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LoggedEntries {
    batches: VecDeque<EntryBatch>,
}

/// Consecutive entries of one segment that are read together.
#[derive(Clone, Debug, PartialEq, Eq)]
struct EntryBatch {
    first: Index,
    last: Index,
    term: Term,
    kind: EntryKind,
    /// An upper bound on the memory that the entries need.
    bytes: usize,
    /// Whether no entry may be added.
    is_complete: bool,
    path: Arc<Path>,
    first_offset: u64,
    last_offset: u64,
    /// The running checksum at `first_offset`.
    checksum: u32,
}

impl LoggedEntries {
    /// Returns the number of entries.
    #[must_use]
    pub fn len(&self) -> usize {
        self.batches.iter().map(EntryBatch::len).sum()
    }

    /// Returns true if there are no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Returns the ID of the first entry.
    #[must_use]
    pub fn first(&self) -> Option<EntryId> {
        self.batches.front().map(|batch| EntryId { index: batch.first, term: batch.term })
    }

    /// Returns the ID of the last entry.
    #[must_use]
    pub fn last(&self) -> Option<EntryId> {
        self.batches.back().map(|batch| EntryId { index: batch.last, term: batch.term })
    }

    /// Returns the term of the entry at `index`, if there is one.
    #[must_use]
    pub fn term_at(&self, index: Index) -> Option<Term> {
        let position = self.batches.partition_point(|batch| batch.last < index);
        let batch = self.batches.get(position)?;
        if batch.first <= index { Some(batch.term) } else { None }
    }

    /// Returns the entries of one kind.
    #[must_use]
    pub fn of_kind(&self, kind: EntryKind) -> Self {
        Self { batches: self.batches.iter().filter(|batch| batch.kind == kind).cloned().collect() }
    }

    /// Returns the index after which the entries fit in `max_bytes` of memory, or zero if all do.
    #[must_use]
    pub fn fitting_after(&self, max_bytes: usize) -> Index {
        let mut bytes = 0;
        for batch in self.batches.iter().rev() {
            bytes += batch.bytes;
            if bytes > max_bytes {
                return batch.last;
            }
        }
        Index::ZERO
    }

    /// Removes and returns the entries after `index`.
    pub fn split_off(&mut self, index: Index) -> Self {
        let position = self.batches.partition_point(|batch| batch.first <= index);
        let mut later = self.batches.split_off(position);

        if let Some(batch) = self.batches.back_mut()
            && batch.last > index
        {
            later.push_front(EntryBatch { first: index.next(), ..batch.clone() });
            batch.last = index;
            batch.is_complete = true;
        }
        Self { batches: later }
    }

    /// Reads the entries in order, and holds one batch at a time. A batch that cannot be read
    /// yields one error in place of its entries.
    pub fn read(&self, fs: &dyn FileSystem) -> impl Iterator<Item = Result<Entry, WalError>> {
        self.batches.iter().flat_map(move |batch| {
            let (entries, error) = match batch.read(fs) {
                Ok(entries) => (entries, None),
                Err(error) => (Vec::new(), Some(error)),
            };
            entries.into_iter().map(Ok).chain(error.map(Err))
        })
    }

    /// Reads all entries into memory. The caller must bound their size.
    ///
    /// # Errors
    /// Fails if a segment is unreadable, or has changed since the scan.
    pub fn load(&self, fs: &dyn FileSystem) -> Result<Vec<Entry>, WalError> {
        self.read(fs).collect()
    }

    /// Reads and removes the first batch of entries, if there is one.
    ///
    /// # Errors
    /// See [`Self::load`].
    pub fn take_batch(&mut self, fs: &dyn FileSystem) -> Result<Vec<Entry>, WalError> {
        let Some(batch) = self.batches.front() else { return Ok(Vec::new()) };
        let entries = batch.read(fs)?;
        self.batches.pop_front();
        Ok(entries)
    }

    /// Adds the entry of an intact record. It overwrites the entries from its index on.
    pub(crate) fn push(&mut self, entry: &EntryRef<'_>, location: RecordLocation<'_>) {
        let bytes = size_of::<Entry>() + entry.data.len();
        if let Some(batch) = self.batches.back_mut()
            && batch.is_continued_by(entry, location.path)
        {
            batch.last = entry.index;
            batch.last_offset = location.offset;
            batch.bytes += bytes;
            return;
        }

        match entry.index {
            Index::ZERO => self.clear(),
            index => drop(self.split_off(index.prev())),
        }
        debug_assert!(
            self.batches.back().is_none_or(|batch| batch.last < entry.index),
            "the batches are sorted by index and do not overlap"
        );

        let path = match self.batches.back() {
            Some(batch) if *batch.path == *location.path => Arc::clone(&batch.path),
            Some(_) | None => Arc::from(location.path),
        };
        self.batches.push_back(EntryBatch {
            first: entry.index,
            last: entry.index,
            term: entry.term,
            kind: entry.kind,
            bytes,
            is_complete: false,
            path,
            first_offset: location.offset,
            last_offset: location.offset,
            checksum: location.checksum.expect("an intact entry continues a running checksum"),
        });
    }

    /// Notes an entry record that is not part of the log, so that no batch spans it.
    pub(crate) fn skip(&mut self) {
        if let Some(batch) = self.batches.back_mut() {
            batch.is_complete = true;
        }
    }

    pub(crate) fn clear(&mut self) {
        self.batches.clear();
    }

    /// Returns the index of the first entry whose term is lower than its predecessor's.
    pub(crate) fn first_term_decrease(&self) -> Option<Index> {
        let mut pairs = self.batches.iter().zip(self.batches.iter().skip(1));
        pairs.find(|(earlier, later)| earlier.term > later.term).map(|(_, later)| later.first)
    }

    /// Returns the memory that the locations use.
    #[cfg(test)]
    pub(crate) fn memory_bytes(&self) -> usize {
        self.batches.capacity() * size_of::<EntryBatch>()
    }
}

impl EntryBatch {
    fn len(&self) -> usize {
        (self.last - self.first) as usize + 1
    }

    /// Returns true if `entry`, the next one in the segment at `path`, belongs in this batch.
    fn is_continued_by(&self, entry: &EntryRef<'_>, path: &Path) -> bool {
        !self.is_complete
            && !BATCH_BYTES.is_reached(self.bytes)
            && self.last.0.checked_add(1) == Some(entry.index.0)
            && self.term == entry.term
            && self.kind == entry.kind
            && self.path.as_os_str() == path.as_os_str()
    }

    /// Reads all entries of the batch, or fails.
    fn read(&self, fs: &dyn FileSystem) -> Result<Vec<Entry>, WalError> {
        let path = &*self.path;
        let file = fs.open(path, OpenMode::Read).context("open", path)?;
        let mut reader = TolerantReader::new(&*file, path)?;

        let mut entries = Vec::with_capacity(self.len());
        let offsets = self.first_offset..=self.last_offset;
        reader.visit(offsets, Some(self.checksum), &mut |record, location| {
            if location.checksum.is_some()
                && let Some(entry) = entry_in(record)
                && entry.index <= self.last
                && entry.index.0.checked_sub(self.first.0) == Some(entries.len() as u64)
                && entry.term == self.term
            {
                entries.push(entry.to_entry());
            }
        });
        if entries.len() == self.len() {
            return Ok(entries);
        }

        reader.into_result()?;
        let reason = "a record has changed since the log was checked";
        Err(WalError::Corrupt { path: path.to_owned(), offset: self.first_offset, reason })
    }
}
