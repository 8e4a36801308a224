//! Reading records, wherever they are. Those in files are read many at a time.

use std::sync::Arc;
use std::vec;

use bytes::Bytes;

use super::chunk::{CHUNK_SLOTS, Found};
use super::segment::{Location, check_record};
use super::view::{HistoryView, Located};
use crate::file_error::CheckpointError;
use crate::record::Record;
use crate::revision::Revision;

/// The most that is read from a file at once, unless one record is longer.
const RUN_BYTES: u64 = 256 * 1024;
/// Up to this many bytes between two wanted records, one read of both is cheaper than two reads.
const GAP_BYTES: u64 = 2048;
/// Records in the first batch of a walk. Each batch is twice as large as the one before, because a
/// reader that has come far will go on.
const FIRST_BATCH: usize = 8;
/// Bytes of records that are read from files at once to be shown, unless one is longer.
const SHOWN_BYTES: usize = 4 << 20;
/// Bytes of records in a batch of a walk, unless its last one is longer.
const WALK_BYTES: usize = 256 * 1024;

impl HistoryView {
    /// The record of `revision`.
    pub(crate) fn record(&self, revision: Revision) -> Result<Option<Record>, CheckpointError> {
        if self.find(revision).is_none() {
            return Ok(None);
        }
        self.read(&[self.locate(revision)]).map(|mut records| records.pop())
    }

    /// The records at some positions, in the order in which they are asked for.
    pub(crate) fn read(&self, located: &[Located]) -> Result<Vec<Record>, CheckpointError> {
        let mut wanted = Wanted::with_capacity(located.len());
        for &Located { chunk, slot, .. } in located {
            wanted.push(self.chunks[chunk].find(slot));
        }
        wanted.read()
    }

    /// Shows the bytes of the records at some positions, in the order in which they are asked for.
    /// Those in memory are not copied, and those in files are read a batch at a time.
    pub(crate) fn show(
        &self,
        located: &[Located],
        mut show: impl FnMut(&[u8]),
    ) -> Result<(), CheckpointError> {
        let mut rest = located;
        while let Some(first) = rest.first() {
            if let Some(bytes) = self.chunks[first.chunk].bytes_in_memory(first.slot) {
                show(bytes);
                rest = &rest[1..];
                continue;
            }
            let mut bytes = 0;
            let fits = |at: &&Located| {
                let is_first = bytes == 0;
                bytes += at.bytes;
                (is_first || bytes <= SHOWN_BYTES) && !self.chunks[at.chunk].is_in_memory()
            };
            let (batch, later) = rest.split_at(rest.iter().take_while(fits).count());
            self.read(batch)?.iter().for_each(|record| show(&record.bytes));
            rest = later;
        }
        Ok(())
    }

    /// The records from `revision` on. Records that a compaction made unreachable may be among them
    /// or not; the index knows which ones are needed. The walk ends at an error.
    pub(crate) fn iter_from(&self, revision: Revision) -> Walk<'_> {
        // The revision may have no record. Then the walk begins at the next one, which can be in
        // the chunk that has older ones, or the first of the chunk after it.
        let chunk = self.chunks.partition_point(|chunk| chunk.first <= revision).saturating_sub(1);
        let slot = match self.chunks.get(chunk) {
            Some(_) => self.search(chunk, revision).unwrap_or_else(|slot| slot),
            None => 0,
        };
        let ready = Vec::new().into_iter();
        Walk { view: self, chunk, slot, batch: FIRST_BATCH, ready, singles: 0, failed: None }
    }
}

/// Records, of which some are still to be read.
struct Wanted<'a> {
    /// Those that are to be read have no bytes.
    records: Vec<Record>,
    missing: Vec<usize>,
    /// Where the missing ones are.
    locations: Vec<Location<'a>>,
}

impl<'a> Wanted<'a> {
    fn with_capacity(count: usize) -> Self {
        Self { records: Vec::with_capacity(count), missing: Vec::new(), locations: Vec::new() }
    }

    fn push(&mut self, found: Found<'a>) {
        match found {
            Found::Record(record) => self.records.push(record),
            Found::Location(location) => {
                self.missing.push(self.records.len());
                self.records.push(location.record(Bytes::new()));
                self.locations.push(location);
            }
        }
    }

    fn read(mut self) -> Result<Vec<Record>, CheckpointError> {
        for (at, bytes) in self.missing.into_iter().zip(read_locations(&self.locations)?) {
            self.records[at].bytes = bytes;
        }
        Ok(self.records)
    }
}

/// A walk over records in order.
pub(crate) struct Walk<'a> {
    view: &'a HistoryView,
    /// The chunk of the next record that is not in `ready`.
    chunk: usize,
    /// The slot of that record.
    slot: usize,
    /// How many records the next batch has at most.
    batch: usize,
    ready: vec::IntoIter<Record>,
    /// How many records of a failed batch are still to be read one at a time.
    singles: usize,
    /// The revision of the record that could not be read.
    failed: Option<Revision>,
}

impl Walk<'_> {
    /// Skips unreadable records that are not needed, instead of ending at them.
    pub(crate) fn needing(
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

    /// Takes the next records of one chunk.
    fn fill(&mut self) -> Result<(), CheckpointError> {
        let filled = self.view.filled_len(self.chunk);
        let chunk = &self.view.chunks[self.chunk];
        let limit = if self.singles > 0 { 1 } else { self.batch };
        let (mut bytes, mut wanted) = (0, Wanted::with_capacity(limit));
        let first = self.slot;
        while self.slot < filled && wanted.records.len() < limit && bytes < WALK_BYTES {
            bytes += chunk.length(self.slot);
            wanted.push(chunk.find(self.slot));
            self.slot += 1;
        }
        let (count, read) = (self.slot - first, wanted.read());
        if read.is_err() {
            if count > 1 {
                // One bad record must not hide the others of its batch.
                (self.slot, self.singles) = (first, count);
                return Ok(());
            }
            self.failed = Some(chunk.revision(first));
        }
        self.singles = self.singles.saturating_sub(1);
        self.batch = (self.batch * 2).min(CHUNK_SLOTS);
        if self.slot >= filled {
            (self.chunk, self.slot) = (self.chunk + 1, 0);
        }
        self.ready = read?.into_iter();
        Ok(())
    }
}

impl Iterator for Walk<'_> {
    type Item = Result<Record, CheckpointError>;

    fn next(&mut self) -> Option<Self::Item> {
        // A batch is empty if the walk begins after the last record of a chunk.
        loop {
            if let Some(record) = self.ready.next() {
                return Some(Ok(record));
            }
            // A caller that continued after an error would miss a record.
            if self.failed.is_some() || self.chunk >= self.view.chunks.len() {
                return None;
            }
            if let Err(error) = self.fill() {
                return Some(Err(error));
            }
        }
    }
}

/// Reads and checks the records at some locations, in any order. Neighbours in a file are read
/// together.
pub(crate) fn read_locations(locations: &[Location<'_>]) -> Result<Vec<Bytes>, CheckpointError> {
    let mut order: Vec<usize> = (0..locations.len()).collect();
    order.sort_unstable_by_key(|&at| (locations[at].segment.number(), locations[at].span()));
    let mut found = vec![Bytes::new(); locations.len()];
    let mut rest = &order[..];
    while let Some((&first, _)) = rest.split_first() {
        let (begin, mut end) = locations[first].span();
        let mut count = 1;
        for &next in &rest[1..] {
            let (next_begin, next_end) = locations[next].span();
            // The locations come from a file. Nothing here relies on records that do not overlap.
            let next_end = next_end.max(end);
            let joins = Arc::ptr_eq(locations[next].segment, locations[first].segment)
                && next_begin <= end + GAP_BYTES
                && next_end - begin <= RUN_BYTES;
            if !joins {
                break;
            }
            (end, count) = (next_end, count + 1);
        }
        let (run, later) = rest.split_at(count);
        let bytes = locations[first].segment.read(begin, end)?;
        // A slice keeps the whole run in memory until a client has taken its answer, and the bounds
        // on answers count records only. So records with much between them are copied out.
        let stored_len = |&at: &usize| {
            let (start, stop) = locations[at].span();
            stop - start
        };
        let wanted: u64 = run.iter().map(stored_len).sum();
        let is_sparse = wanted * 2 < end - begin;
        for &at in run {
            let within =
                |at: u64| usize::try_from(at - begin).expect("a run is short or one record");
            let (start, stop) = locations[at].span();
            // Every record is checked each time it is read: what a disk returns can change.
            let stored = bytes.slice(within(start)..within(stop));
            let record = check_record(&locations[at], &stored)?;
            found[at] = if is_sparse { Bytes::copy_from_slice(&record) } else { record };
        }
        rest = later;
    }
    Ok(found)
}
