//! Writes a checkpoint's new segments: the unflushed records, the live records of mostly dead
//! segments, and the records of a database being imported.
//!
//! A live record that is unreadable stays in place, and its segment stays listed.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use quoin_vfs::{FileSystem, Threshold};

use super::collect;
use super::links::{Candidates, LinkedFile, SealedLog, ValueLink};
use super::rows::WrittenChange;
use super::state::Checkpoint;
use crate::file_error::CheckpointError;
use crate::history::segment::{self, SegmentLocation, SegmentWriter};
use crate::history::{
    CachedRecords, Chunk, HistoryView, Locations, LocationsBuilder, MovedChunk, Records,
    SegmentList, filled, read_locations,
};
use crate::record::Record;
use crate::revision::Revision;
use crate::view::KeptRevisions;

/// Read batch size, in bytes, for copying records.
const COPY_BYTES: Threshold = Threshold::new("store: bytes per copy of a chunk", 1 << 20, 300);
/// The search for values stops after this many WAL segments that cannot be linked.
const UNLINKED_MAX: usize = 2;

/// The state of a checkpoint while it writes segments.
pub(super) struct Flush<'a> {
    fs: &'a dyn FileSystem,
    dir: &'a Path,
    checkpoint: &'a Checkpoint,
    /// Target size of a segment file, in bytes.
    full_segment_bytes: u64,
    pub(super) pace: &'a mut dyn FnMut(usize),
    /// Numbers of the listed segments whose files existed when the job started.
    present: BTreeSet<u64>,
    /// The files that the new checkpoint will reference.
    pub(super) segments: SegmentList,
    /// The changes written so far, if the checkpoint is incremental.
    pub(super) changes: Option<Vec<WrittenChange>>,
    /// Whether a mostly dead segment stays only for lack of space.
    pub(super) is_collection_blocked: bool,
    writer: Option<SegmentWriter>,
    /// One segment for each value file.
    linked: Vec<SegmentWriter>,
    /// The records whose values are in a value file, with a position in `linked`.
    links: BTreeMap<Revision, (usize, ValueLink)>,
    kept: KeptRevisions<'a>,
    /// Bytes of live but unreadable records, by segment number.
    stranded: BTreeMap<u64, u64>,
}

impl<'a> Flush<'a> {
    /// Prepares to write segments to `dir`, which contains the files `existing`.
    pub(super) fn new(
        fs: &'a dyn FileSystem,
        dir: &'a Path,
        checkpoint: &'a Checkpoint,
        existing: &BTreeSet<PathBuf>,
        full_segment_bytes: u64,
        pace: &'a mut dyn FnMut(usize),
    ) -> Self {
        let listed = checkpoint.segments.by_number.iter();
        let present =
            listed.filter(|(_, listed)| listed.paths(dir).all(|path| existing.contains(&path)));
        Self {
            fs,
            dir,
            checkpoint,
            full_segment_bytes,
            pace,
            present: present.map(|(number, _)| *number).collect(),
            segments: checkpoint.segments.clone(),
            changes: None,
            is_collection_blocked: false,
            writer: None,
            linked: Vec::new(),
            links: BTreeMap::new(),
            kept: KeptRevisions::of(&checkpoint.view),
            stranded: BTreeMap::new(),
        }
    }

    /// Hard-links the WAL segments that consist mostly of unflushed values, newest first, so that
    /// those values are not written again. Each gets a segment for the rest of its records.
    pub(super) fn link_values(&mut self, log: &dyn SealedLog) -> Result<(), CheckpointError> {
        let sealed = log.segments();
        if sealed.is_empty() {
            return Ok(());
        }

        let mut candidates = Candidates::of(&self.checkpoint.view.history);
        let mut unlinked = 0;
        for from in sealed.iter().rev() {
            let to = segment::values_path(self.dir, self.segments.next_number);
            let Some(LinkedFile { file, length, links }) = candidates.link(self.fs, log, from, &to)
            else {
                unlinked += 1;
                if unlinked == UNLINKED_MAX {
                    break;
                }
                continue;
            };

            let at = self.linked.len();
            let number = self.next_number()?;
            let writer = SegmentWriter::with_values(self.fs, self.dir, number, Some(file), length);
            self.linked.push(writer?);
            self.links.extend(links.into_iter().map(|link| (link.revision, (at, link))));
        }
        Ok(())
    }

    /// Writes the unflushed records, and the live records of the segments being replaced, to new
    /// segments. Returns the updated history view and the chunks that moved.
    ///
    /// `room_bytes` is the disk space that garbage collection may use for copies.
    pub(super) fn move_records(
        &mut self,
        room_bytes: u64,
    ) -> Result<(HistoryView, Vec<MovedChunk>), CheckpointError> {
        let (rewritten, is_blocked) = self.segments_to_rewrite(room_bytes);
        self.is_collection_blocked = is_blocked;

        let mut chunks = Vec::new();
        let mut moved = Vec::new();
        let view = &self.checkpoint.view.history;
        let cache_budget = self.checkpoint.cache_budget;
        // Copy new records into the cache here, because the thread that installs the result also
        // applies log entries.
        let cached_from = view.newest_within(cache_budget, Chunk::cached_bytes_once_flushed);
        for (at, (chunk, len)) in view.chunks().enumerate() {
            let is_rewritten = |locations: &Locations| {
                let mut segments = locations.segments().iter();
                segments.any(|segment| rewritten.contains(&segment.number()))
            };
            let after = match &chunk.records {
                Records::Flushed { locations, .. } if !is_rewritten(locations) => {
                    let locations = Arc::clone(locations);
                    let records = Records::Flushed { locations, cached: None };
                    chunks.push(Chunk { len, records, ..*chunk });
                    continue;
                }
                Records::Flushed { locations, .. } => {
                    Chunk::flushed(self.rewrite(chunk, locations, &rewritten)?, None)
                }
                Records::Unflushed(slots) => {
                    match self.write_new(&slots[..len], at >= cached_from)? {
                        Some(after) => after,
                        None => continue,
                    }
                }
            };

            // If the chunk lost records, its slots no longer match the history's per-slot drop
            // marks, so the history rebuilds that chunk itself.
            if after.len == len {
                moved.push(MovedChunk { before: chunk.clone(), after: after.clone() });
            }
            chunks.push(after);
        }

        self.finish_segment()?;
        for writer in std::mem::take(&mut self.linked) {
            self.finish(writer)?;
        }

        // A rewritten segment stays listed only if it has live records that could not be read.
        for number in rewritten {
            if let Some(bytes) = self.stranded.get(&number)
                && let Some(listed) = self.segments.by_number.get(&number)
            {
                listed.segment.set_stranded_bytes(*bytes);
            } else {
                self.segments.by_number.remove(&number);
            }
        }
        Ok((HistoryView::new(chunks), moved))
    }

    /// Selects the segments whose live records must be copied into new segments:
    ///
    /// - Unlisted segments: a database being imported, or segments that the previous checkpoint
    ///   dropped while the history still referenced them.
    /// - Segments whose file was removed when a snapshot from the leader was written but not
    ///   adopted.
    /// - The garbage collection that fits in `room_bytes`.
    ///
    /// Also returns [`Collection::is_blocked`](collect::Collection::is_blocked).
    fn segments_to_rewrite(&self, room_bytes: u64) -> (BTreeSet<u64>, bool) {
        let listed = &self.segments.by_number;
        let mut rewritten = self.checkpoint.view.history.segment_numbers();
        rewritten.retain(|number| !listed.contains_key(number));
        rewritten.extend(listed.keys().filter(|number| !self.present.contains(number)));

        let others = listed.values().filter(|other| !rewritten.contains(&other.segment.number()));
        let first_clean = self.checkpoint.first_clean;
        let collection = collect::select(others, first_clean, self.full_segment_bytes, room_bytes);
        rewritten.extend(collection.segments);
        (rewritten, collection.is_blocked)
    }

    /// Writes an unflushed chunk to segments. Returns `None` if compaction dropped all its records.
    ///
    /// If `is_cached`, the returned chunk also keeps the records in memory.
    fn write_new(
        &mut self,
        slots: &[OnceLock<Record>],
        is_cached: bool,
    ) -> Result<Option<Chunk>, CheckpointError> {
        let checkpoint = self.checkpoint;
        let mut locations = LocationsBuilder::default();
        let mut kept = Vec::new();
        for slot in 0..slots.len() {
            let record = filled(slots, slot);
            // During garbage collection the key index still references compacted records, and every
            // indexed revision must have a record.
            let is_kept = checkpoint.view.is_kept(record);
            if checkpoint.has_garbage || is_kept {
                locations.push(&self.append(record, is_kept)?);
                kept.push(Some(record.bytes.clone()));
            }
        }

        let cached = if is_cached { CachedRecords::of(kept.into_iter()) } else { None };
        Ok(locations.finish().map(|locations| Chunk::flushed(locations, cached)))
    }

    /// Copies a chunk's live records out of the `rewritten` segments and returns the new locations.
    fn rewrite(
        &mut self,
        chunk: &Chunk,
        before: &Locations,
        rewritten: &BTreeSet<u64>,
    ) -> Result<Locations, CheckpointError> {
        let checkpoint = self.checkpoint;
        let moves = |location: &SegmentLocation<'_>| rewritten.contains(&location.segment.number());

        let mut after = LocationsBuilder::default();
        let mut from = 0;
        while from < before.len() {
            // A flushed chunk can be arbitrarily large, so read it in batches.
            let mut end = from;
            let mut bytes = 0;
            while end < before.len() && !COPY_BYTES.is_reached(bytes) {
                bytes += before.length(end);
                end += 1;
            }

            let old: Vec<_> = (from..end).map(|slot| before.location(slot)).collect();
            let wanted: Vec<_> = old.iter().filter(|location| moves(location)).copied().collect();
            let read = if chunk.is_in_memory() { Vec::new() } else { self.read(&wanted)? };
            let mut read = read.into_iter();

            for (slot, location) in (from..end).zip(&old) {
                if !moves(location) {
                    after.push(location);
                    continue;
                }
                let bytes = chunk.bytes(slot).or_else(|| read.next().flatten());
                let record = bytes.map(|bytes| location.record(bytes));
                match record.filter(|record| checkpoint.view.is_kept(record)) {
                    Some(record) => after.push(&self.append(&record, true)?),
                    // Keep the old location. Older views may still read a compacted record from the
                    // old file, which stays open after it is unlinked.
                    None => after.push(location),
                }
            }
            assert!(read.as_slice().is_empty(), "each record that was read belongs to one slot");
            from = end;
        }
        Ok(after.finish().expect("the chunk keeps all its slots"))
    }

    /// Reads the records to copy. Yields `None` for a corrupt record that can be left in place.
    fn read(
        &mut self,
        wanted: &[SegmentLocation<'_>],
    ) -> Result<Vec<Option<Bytes>>, CheckpointError> {
        match read_locations(wanted) {
            Ok(records) => return Ok(records.into_iter().map(Some).collect()),
            // An imported database must be copied completely or not at all.
            Err(error) if self.checkpoint.segments.by_number.is_empty() => return Err(error),
            Err(_) => {}
        }

        let read_one = |location: &SegmentLocation<'_>| {
            let error = match read_locations(&[*location]) {
                Ok(mut records) => return Ok(records.pop()),
                Err(error) => error,
            };

            if self.kept.contains(location.revision) {
                // The record can only stay in a segment that startup will be able to open.
                let number = location.segment.number();
                if !self.segments.by_number.contains_key(&number) || !error.is_corruption() {
                    return Err(error);
                }
                // If the segment's files were deleted, recreate them from the open handles.
                if self.present.insert(number) {
                    location.segment.restore_files(self.fs, self.dir)?;
                }
                *self.stranded.entry(number).or_default() += location.stored_bytes();
            }
            Ok(None)
        };
        wanted.iter().map(read_one).collect()
    }

    /// Writes `record` to a segment and returns its location. A value that is in a hard-linked WAL
    /// segment is not copied. An incremental checkpoint also collects the change for its key file.
    fn append(
        &mut self,
        record: &Record,
        is_kept: bool,
    ) -> Result<SegmentLocation<'_>, CheckpointError> {
        // A row for a compacted record could revive a key whose tombstone is gone.
        if is_kept && let Some(changes) = &mut self.changes {
            changes.push(WrittenChange::of(record));
        }

        if let Some((at, link)) = self.links.remove(&record.revision) {
            return self.linked[at].append_linked(record, link.value, link.offset, &mut *self.pace);
        }

        let size = (segment::RECORD_HEADER_BYTES + record.bytes.len()) as u64;
        let is_full =
            |writer: &SegmentWriter| writer.len().saturating_add(size) > self.full_segment_bytes;
        // A record larger than the segment size gets its own segment.
        if self.writer.as_ref().is_some_and(|writer| !writer.is_empty() && is_full(writer)) {
            self.finish_segment()?;
        }

        let writer = match self.writer.take() {
            Some(writer) => writer,
            None => SegmentWriter::create(self.fs, self.dir, self.next_number()?)?
                .reusing(self.segments.dictionary.take()),
        };
        self.writer.insert(writer).append(record, &mut *self.pace)
    }

    /// Allocates the number of a new file.
    pub(super) fn next_number(&mut self) -> Result<u64, CheckpointError> {
        let number = self.segments.next_number;
        self.segments.next_number = number.checked_add(1).ok_or_else(|| {
            let reason = "segment numbers are exhausted: a segment has the maximum number";
            CheckpointError::Io { path: self.dir.to_owned(), source: io::Error::other(reason) }
        })?;
        Ok(number)
    }

    /// Finishes the open segment, if any, and keeps its compression dictionary for the next one.
    fn finish_segment(&mut self) -> Result<(), CheckpointError> {
        let Some(writer) = self.writer.take() else { return Ok(()) };
        self.segments.dictionary = writer.dictionary();
        self.finish(writer)
    }

    /// Completes and syncs the segment of `writer`, and lists it in the new checkpoint.
    fn finish(&mut self, writer: SegmentWriter) -> Result<(), CheckpointError> {
        let listed = writer.finish(&mut *self.pace)?;
        let replaced = self.segments.by_number.insert(listed.segment.number(), listed);
        debug_assert!(replaced.is_none(), "a segment number is not reused");
        Ok(())
    }
}
