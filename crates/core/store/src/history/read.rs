//! Reads history records from memory or disk, batching the disk reads.

use std::iter::Zip;
use std::sync::Arc;
use std::vec;

use bytes::Bytes;
use quoin_vfs::Threshold;

use super::chunk::{CHUNK_SLOTS, RecordOrLocation};
use super::segment::{Packing, SegmentLocation, append_record, check_record};
use super::view::{HistoryView, RecordPosition};
use crate::file_error::CheckpointError;
use crate::record::Record;
use crate::revision::Revision;

/// Maximum size of one file read, unless a single record is larger.
const RUN_BYTES: Threshold<u64> = Threshold::new("store: bytes per file read", 256 * 1024, 500);
/// Maximum gap, in bytes, between two records that are fetched with one read. Up to this gap, one
/// read is cheaper than two.
const GAP_BYTES: u64 = 2048;
/// Number of records in an iterator's first batch. The batch size then doubles, because a long scan
/// is likely to continue.
const FIRST_BATCH: usize = 8;
/// Stored size in bytes at which a copier's batch is complete. It excludes linked values.
const COPY_BATCH_BYTES: Threshold<u64> = Threshold::new(
    "store: bytes per copy of stored records",
    if cfg!(test) { 1000 } else { 1 << 20 },
    300,
);
/// Size in bytes at which an iterator's batch is complete. The last record may exceed the limit.
const ITER_BATCH_BYTES: Threshold =
    Threshold::new("store: bytes per iterator batch", 256 * 1024, 500);

impl HistoryView {
    /// Reads the record at `revision`, or returns `None` if there is no such record.
    pub(crate) fn record(&self, revision: Revision) -> Result<Option<Record>, CheckpointError> {
        let Some((chunk, slot)) = self.find(revision) else { return Ok(None) };
        let mut wanted = ReadBatch::with_capacity(1);
        wanted.push(self.chunks[chunk].find(slot));
        Ok(wanted.read()?.pop())
    }

    /// Reads the records at the given positions, preserving their order.
    pub(crate) fn read(&self, located: &[RecordPosition]) -> Result<Vec<Record>, CheckpointError> {
        let mut wanted = ReadBatch::with_capacity(located.len());
        for &RecordPosition { chunk, slot, .. } in located {
            wanted.push(self.chunks[chunk].find(slot));
        }
        wanted.read()
    }

    /// Returns a reader that copies the records at `located` into the caller's buffers, in order.
    pub(crate) fn copier<'a>(&'a self, located: &'a [RecordPosition]) -> RecordCopier<'a> {
        RecordCopier { view: self, rest: located, fetched: Vec::new().into_iter().zip(Vec::new()) }
    }

    /// Returns an iterator over the records at or after `revision`, which stops after the first
    /// error. It may also yield compacted records that have not been swept; use the index to
    /// identify those.
    pub(crate) fn iter_from(&self, revision: Revision) -> RecordIter<'_> {
        let (chunk, slot) = self.seek(revision);
        let ready = Vec::new().into_iter();
        RecordIter { view: self, chunk, slot, batch: FIRST_BATCH, ready, singles: 0, failed: None }
    }

    /// Returns an iterator over the records at `revisions`, which skips those that a compaction has
    /// removed. The caller must stop after an error.
    pub(crate) fn iter_listed<'a>(
        &'a self,
        revisions: &'a [Revision],
    ) -> impl Iterator<Item = Result<Record, CheckpointError>> + 'a {
        let mut slots = revisions.iter().filter_map(|revision| self.find(*revision));
        let mut limit = FIRST_BATCH;
        let batches = std::iter::from_fn(move || {
            let mut batch = Vec::new();
            let mut batch_bytes = 0;
            while batch.len() < limit
                && !ITER_BATCH_BYTES.is_reached(batch_bytes)
                && let Some((chunk, slot)) = slots.next()
            {
                let bytes = self.chunks[chunk].length(slot);
                batch.push(RecordPosition { chunk, slot, bytes });
                batch_bytes += bytes;
            }

            limit = (limit * 2).min(CHUNK_SLOTS);
            if batch.is_empty() { None } else { Some(self.read_each(&batch)) }
        });
        batches.flatten()
    }

    /// Like [`Self::read`], but returns the records that precede an unreadable one, and then its
    /// error.
    fn read_each(&self, located: &[RecordPosition]) -> Vec<Result<Record, CheckpointError>> {
        if let Ok(records) = self.read(located) {
            return records.into_iter().map(Ok).collect();
        }

        let mut results = Vec::new();
        for single in located.chunks(1) {
            match self.read(single) {
                Ok(records) => results.extend(records.into_iter().map(Ok)),
                Err(error) => {
                    results.push(Err(error));
                    break;
                }
            }
        }
        results
    }
}

/// Copies records into buffers without an intermediate copy of their unpacked form.
pub(crate) struct RecordCopier<'a> {
    view: &'a HistoryView,
    rest: &'a [RecordPosition],
    /// The next records that are not in memory, with their stored bytes.
    fetched: Zip<vec::IntoIter<SegmentLocation<'a>>, vec::IntoIter<Bytes>>,
}

impl RecordCopier<'_> {
    /// Appends the next record to `out`. After an error, `out` must be discarded.
    pub(crate) fn append_next(&mut self, out: &mut Vec<u8>) -> Result<(), CheckpointError> {
        let next = self.rest[0];
        if let Some(bytes) = self.view.chunks[next.chunk].bytes_in_memory(next.slot) {
            out.extend_from_slice(bytes);
        } else {
            if self.fetched.len() == 0 {
                self.fetch()?;
            }
            let (location, stored) = self.fetched.next().expect("the batch starts at this record");
            append_record(&location, &stored, out)?;
        }

        self.rest = &self.rest[1..];
        Ok(())
    }

    /// Reads the stored bytes of the next batch of records that are not in memory into `fetched`.
    /// `append_next` unpacks and verifies them.
    fn fetch(&mut self) -> Result<(), CheckpointError> {
        let view = self.view;
        let mut locations = Vec::new();
        let mut bytes = 0;
        for at in self.rest.iter().filter(|at| !view.chunks[at.chunk].is_in_memory()) {
            let location = view.location_of(*at).expect("the record is not in memory");
            let (begin, end) = location.span();
            locations.push(location);
            bytes += end - begin;
            if COPY_BATCH_BYTES.is_reached(bytes) {
                break;
            }
        }

        let stored = read_stored(&locations, |_, stored, is_sparse| Ok(detach(stored, is_sparse)))?;
        self.fetched = locations.into_iter().zip(stored);
        Ok(())
    }
}

/// A batch of records, some of which must still be read from disk.
struct ReadBatch<'a> {
    /// The records in request order. Those not yet read have empty bytes.
    records: Vec<Record>,
    missing: Vec<usize>,
    /// The file locations of the records listed in `missing`.
    locations: Vec<SegmentLocation<'a>>,
}

impl<'a> ReadBatch<'a> {
    fn with_capacity(count: usize) -> Self {
        Self { records: Vec::with_capacity(count), missing: Vec::new(), locations: Vec::new() }
    }

    /// Adds a record to the batch. One that is only on disk gets a placeholder, which `read` fills.
    fn push(&mut self, found: RecordOrLocation<'a>) {
        match found {
            RecordOrLocation::Record(record) => self.records.push(record),
            RecordOrLocation::Location(location) => {
                self.missing.push(self.records.len());
                self.records.push(location.record(Bytes::new()));
                self.locations.push(location);
            }
        }
    }

    fn read(mut self) -> Result<Vec<Record>, CheckpointError> {
        if self.missing.is_empty() {
            return Ok(self.records);
        }

        for (at, bytes) in self.missing.into_iter().zip(read_locations(&self.locations)?) {
            self.records[at].bytes = bytes;
        }
        Ok(self.records)
    }
}

/// An iterator over history records in revision order.
pub(crate) struct RecordIter<'a> {
    view: &'a HistoryView,
    /// Chunk index of the next record to fetch into `ready`.
    chunk: usize,
    /// Slot of the next record to fetch into `ready`.
    slot: usize,
    /// Maximum number of records in the next batch.
    batch: usize,
    ready: vec::IntoIter<Record>,
    /// Number of records from a failed batch that remain to be retried individually.
    singles: usize,
    /// Revision of the record whose read failed.
    failed: Option<Revision>,
}

impl RecordIter<'_> {
    /// Adapts the iterator to skip, instead of failing on, unreadable records for which `is_needed`
    /// returns `false`.
    pub(crate) fn skip_unneeded_errors(
        mut self,
        mut is_needed: impl FnMut(Revision) -> bool,
    ) -> impl Iterator<Item = Result<Record, CheckpointError>> {
        std::iter::from_fn(move || {
            loop {
                let next = self.next()?;
                if self.failed.is_none_or(&mut is_needed) {
                    return Some(next);
                }
                self.failed = None;
            }
        })
    }

    /// Reads the next batch of records, all from one chunk, into `ready`.
    fn fill(&mut self) -> Result<(), CheckpointError> {
        let filled = self.view.filled_len(self.chunk);
        let chunk = &self.view.chunks[self.chunk];
        let limit = if self.singles > 0 { 1 } else { self.batch };

        let mut bytes = 0;
        let mut wanted = ReadBatch::with_capacity(limit);
        let first = self.slot;
        while self.slot < filled
            && wanted.records.len() < limit
            && !ITER_BATCH_BYTES.is_reached(bytes)
        {
            bytes += chunk.length(self.slot);
            wanted.push(chunk.find(self.slot));
            self.slot += 1;
        }

        let count = self.slot - first;
        let read = wanted.read();
        if read.is_err() {
            if count > 1 {
                // Retry individually, so that one corrupt record does not fail the whole batch.
                self.slot = first;
                self.singles = count;
                return Ok(());
            }
            self.failed = Some(chunk.revision(first));
        }

        self.singles = self.singles.saturating_sub(1);
        self.batch = (self.batch * 2).min(CHUNK_SLOTS);
        if self.slot >= filled {
            self.chunk += 1;
            self.slot = 0;
        }

        self.ready = read?.into_iter();
        Ok(())
    }
}

impl Iterator for RecordIter<'_> {
    type Item = Result<Record, CheckpointError>;

    fn next(&mut self) -> Option<Self::Item> {
        // Loop because a batch can be empty, as when iteration starts after a chunk's last record.
        loop {
            if let Some(record) = self.ready.next() {
                return Some(Ok(record));
            }

            // Stop after an error. A caller that continued would silently miss a record.
            if self.failed.is_some() || self.chunk >= self.view.chunks.len() {
                return None;
            }
            if let Err(error) = self.fill() {
                return Some(Err(error));
            }
        }
    }
}

/// Reads and verifies the records at `locations`, which may be in any order.
pub(crate) fn read_locations(
    locations: &[SegmentLocation<'_>],
) -> Result<Vec<Bytes>, CheckpointError> {
    read_stored(locations, |location, stored, is_sparse| {
        // Verify the record on every read, because data on disk can become corrupt at any time.
        let record = check_record(location, &stored)?;
        Ok(detach(record, is_sparse && location.packing == Packing::PLAIN))
    })
}

/// Copies a slice out of its read buffer if that is sparse: less than half of it was wanted. A
/// slice keeps the whole buffer alive, but the response budget counts only record bytes.
fn detach(slice: Bytes, is_sparse: bool) -> Bytes {
    if is_sparse { Bytes::copy_from_slice(&slice) } else { slice }
}

/// Maps the stored, unverified bytes at each location through `convert`. Records that are close
/// together in a file are fetched with one read, which is sparse if they fill less than half of it.
fn read_stored(
    locations: &[SegmentLocation<'_>],
    convert: impl Fn(&SegmentLocation<'_>, Bytes, bool) -> Result<Bytes, CheckpointError>,
) -> Result<Vec<Bytes>, CheckpointError> {
    let mut order: Vec<usize> = (0..locations.len()).collect();
    order.sort_unstable_by_key(|&at| (locations[at].segment.number(), locations[at].span()));

    let mut found = vec![Bytes::new(); locations.len()];
    let mut rest = &order[..];
    while let Some((&first, _)) = rest.split_first() {
        let (begin, mut end) = locations[first].span();
        let mut count = 1;
        for &next in &rest[1..] {
            let (next_begin, next_end) = locations[next].span();
            // The locations were loaded from a file, so do not assume that records never overlap.
            let next_end = next_end.max(end);
            let joins = Arc::ptr_eq(locations[next].segment, locations[first].segment)
                && next_begin <= end + GAP_BYTES
                && !RUN_BYTES.is_reached(next_end - begin);
            if !joins {
                break;
            }
            end = next_end;
            count += 1;
        }

        let (run, later) = rest.split_at(count);
        let bytes = locations[first].segment.read(begin, end)?;
        let stored_len = |&at: &usize| {
            let (start, stop) = locations[at].span();
            stop - start
        };
        let wanted: u64 = run.iter().map(stored_len).sum();
        let is_sparse = wanted * 2 < end - begin;

        for &at in run {
            let within = |at: u64| {
                usize::try_from(at - begin).expect("a run is at most RUN_BYTES or one record")
            };
            let (start, stop) = locations[at].span();
            let stored = bytes.slice(within(start)..within(stop));
            found[at] = convert(&locations[at], stored, is_sparse)?;
        }
        rest = later;
    }
    Ok(found)
}
