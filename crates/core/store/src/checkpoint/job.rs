//! Writes a checkpoint in three steps:
//!
//! 1. Write new segments with the unflushed records, the live records of mostly dead segments, and
//!    the records of a database being imported.
//! 2. Write the index to a temporary file and rename it.
//! 3. Remove files that no checkpoint references.
//!
//! A live record that is unreadable stays in place, and its segment stays listed.
//!
//! The previous checkpoint and its segments are untouched until the rename. A job that fails
//! earlier tries to remove the files that it created. Each job locks the directory, because
//! snapshots from the leader are written on another thread.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use quoin_vfs::FileSystem;

use super::files::{self, CheckpointId};
use super::received::ReceivedId;
use super::rows;
use super::state::Checkpoint;
use crate::file_error::CheckpointError;
use crate::history::segment::{self, SegmentLocation, SegmentWriter};
use crate::history::{
    CachedRecords, Chunk, FlushedSegments, HistoryView, Locations, LocationsBuilder, MovedChunk,
    Records, SegmentList, filled, read_locations,
};
use crate::record::Record;
use crate::view::KeptRevisions;

/// Maximum bytes that one job copies out of old segments. This bounds the temporary extra disk
/// usage.
const COPIED_BYTES_MAX: u64 = 256 << 20;
/// A segment is short if it is smaller than the full segment size divided by this value.
const SHORT_SEGMENT_DIVISOR: u64 = 4;
/// Short segments are merged when there are more than this many.
const SHORT_SEGMENTS_MAX: usize = 8;
/// Read batch size, in bytes, for copying records.
const COPY_BYTES: usize = 1 << 20;

/// Options for writing a checkpoint.
#[derive(Clone, Copy, Debug)]
pub struct WriteOptions {
    /// Target size of a segment file, in bytes.
    pub segment_bytes: u64,
}

impl Default for WriteOptions {
    fn default() -> Self {
        Self { segment_bytes: 32 << 20 }
    }
}

/// The result of writing a checkpoint. Pass it to
/// [`Store::install_checkpoint`](crate::Store::install_checkpoint).
pub struct WrittenCheckpoint {
    /// ID of the new checkpoint.
    pub id: CheckpointId,
    /// Size of the index file, in bytes.
    pub index_bytes: u64,
    /// Identifies, by pointer, the store instance that produced the checkpoint.
    pub(crate) lineage: Arc<()>,
    pub(crate) flushed: FlushedSegments,
}

impl fmt::Debug for WrittenCheckpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Written").field("id", &self.id).finish_non_exhaustive()
    }
}

/// The kind of file that a write job produces.
#[derive(Clone, Copy, Debug)]
pub(super) enum WriteTarget {
    /// A regular checkpoint, which supersedes the older ones.
    Checkpoint,
    /// A staged snapshot, which startup ignores until the WAL records it.
    Received(ReceivedId),
}

/// Writes a checkpoint; see [`Checkpoint::write_paced`] and [`Checkpoint::write_received`].
pub(super) fn write(
    fs: &dyn FileSystem,
    dir: &Path,
    checkpoint: &Checkpoint,
    target: WriteTarget,
    options: &WriteOptions,
    pace: &mut dyn FnMut(usize),
) -> Result<WrittenCheckpoint, CheckpointError> {
    // Concurrent jobs would allocate the same segment numbers, so the second must fail.
    let lock = fs.lock(dir);
    let _lock = lock.map_err(|source| CheckpointError::Io { path: dir.to_owned(), source })?;
    // The directory may contain segments from a crashed job or a received snapshot, which may still
    // be needed. Allocate numbers above all existing files.
    let present = files::segments(fs, dir)?;
    let first_number = present.last().map_or(0, |last| last.saturating_add(1));
    let first_number = first_number.max(checkpoint.segments.next_number);
    let by_number = checkpoint.segments.by_number.clone();
    let mut job = CheckpointJob {
        fs,
        dir,
        checkpoint,
        full_segment_bytes: options.segment_bytes.clamp(1, u64::from(u32::MAX)),
        pace,
        present,
        segments: SegmentList { by_number, next_number: first_number },
        writer: None,
        kept: KeptRevisions::of(&checkpoint.view),
        stranded: BTreeMap::new(),
    };
    let path = match target {
        WriteTarget::Checkpoint => checkpoint.id().path(dir),
        WriteTarget::Received(id) => id.path(dir),
    };
    let unfinished = files::unfinished(&path);
    let built = job.build(&unfinished);
    let segments = job.segments;
    let BuildOutput { view, moved, index_bytes } = match built {
        Ok(built) => built,
        Err(error) => {
            // Free the space immediately, since the disk may be full. The next job removes any
            // leftovers.
            for number in first_number..segments.next_number {
                fs.remove(&segment::path(dir, number)).ok();
            }
            fs.remove(&unfinished).ok();
            return Err(error);
        }
    };
    // Do not clean up after errors from here on: the rename may be durable even if the directory
    // sync fails, and startup would then load this checkpoint.
    files::install(fs, dir, &unfinished, path)?;
    match target {
        WriteTarget::Checkpoint => {
            let referenced: BTreeSet<u64> = segments.by_number.keys().copied().collect();
            files::remove_old(fs, dir, checkpoint.id(), &referenced);
        }
        // Keep the old files: the member restarts from them until the WAL records the snapshot.
        WriteTarget::Received(_) => {}
    }
    Ok(WrittenCheckpoint {
        id: checkpoint.id(),
        index_bytes,
        lineage: Arc::clone(&checkpoint.lineage),
        flushed: FlushedSegments::new(view, moved, segments),
    })
}

/// The output of a job before its index file is renamed.
struct BuildOutput {
    /// The history with the new record locations.
    view: HistoryView,
    moved: Vec<MovedChunk>,
    index_bytes: u64,
}

struct CheckpointJob<'a> {
    fs: &'a dyn FileSystem,
    dir: &'a Path,
    checkpoint: &'a Checkpoint,
    /// Target size of a segment file, in bytes.
    full_segment_bytes: u64,
    pace: &'a mut dyn FnMut(usize),
    /// Numbers of the segment files that existed when the job started.
    present: BTreeSet<u64>,
    /// The segments that the new checkpoint will reference.
    segments: SegmentList,
    writer: Option<SegmentWriter>,
    kept: KeptRevisions<'a>,
    /// Bytes of live but unreadable records, by segment number.
    stranded: BTreeMap<u64, u64>,
}

impl CheckpointJob<'_> {
    /// Writes the segments and the index.
    fn build(&mut self, unfinished: &Path) -> Result<BuildOutput, CheckpointError> {
        let (view, moved) = self.move_records()?;
        self.finish_segment()?;
        // The segments' directory entries must be durable before the index's. Otherwise a power
        // loss could leave a checkpoint without its segments.
        files::sync(self.fs, self.dir)?;
        let index = rows::IndexSource {
            checkpoint: self.checkpoint,
            view: &view,
            segments: &self.segments,
        };
        let index_bytes = rows::write(self.fs, unfinished, index, &mut *self.pace)?;
        Ok(BuildOutput { view, moved, index_bytes })
    }

    /// Copies records into new segments. Returns the updated history view and the chunks that
    /// moved.
    fn move_records(&mut self) -> Result<(HistoryView, Vec<MovedChunk>), CheckpointError> {
        let rewritten = self.segments_to_rewrite();
        let (mut chunks, mut moved) = (Vec::new(), Vec::new());
        let (view, cache_budget) = (&self.checkpoint.view.history, self.checkpoint.cache_budget);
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
        for number in rewritten {
            match self.stranded.get(&number).zip(self.segments.by_number.get(&number)) {
                Some((bytes, listed)) => listed.segment.set_stranded_bytes(*bytes),
                None => drop(self.segments.by_number.remove(&number)),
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
    /// - Mostly dead segments, and short segments if there are too many.
    fn segments_to_rewrite(&self) -> BTreeSet<u64> {
        let listed = &self.segments.by_number;
        let mut rewritten = self.checkpoint.view.history.segment_numbers();
        rewritten.retain(|number| !listed.contains_key(number));
        rewritten.extend(listed.keys().filter(|number| !self.present.contains(number)));
        // Start with the emptiest, which free the most space per byte copied.
        let mut mostly_dead: Vec<_> =
            listed.iter().filter(|(_, listed)| listed.is_mostly_dead()).collect();
        mostly_dead.sort_by_key(|(_, listed)| listed.live_bytes);
        let mut copied = 0;
        for (number, listed) in mostly_dead {
            copied += listed.live_bytes;
            // Always rewrite at least one, or a segment above the limit would never be reclaimed.
            if copied > COPIED_BYTES_MAX && copied > listed.live_bytes {
                break;
            }
            rewritten.insert(*number);
        }
        // With few writes, every checkpoint adds a short segment. Each costs a file descriptor and
        // a read at startup.
        let others = listed.iter().filter(|(number, _)| !rewritten.contains(number));
        let short = others
            .filter(|(_, listed)| listed.length < self.full_segment_bytes / SHORT_SEGMENT_DIVISOR);
        let short: Vec<u64> = short.map(|(number, _)| *number).collect();
        if short.len() > SHORT_SEGMENTS_MAX {
            rewritten.extend(short);
        }
        rewritten
    }

    /// Writes an unflushed chunk to segments. Returns `None` if compaction dropped all its records.
    fn write_new(
        &mut self,
        slots: &[OnceLock<Record>],
        is_cached: bool,
    ) -> Result<Option<Chunk>, CheckpointError> {
        let checkpoint = self.checkpoint;
        let (mut locations, mut kept) = (LocationsBuilder::default(), Vec::new());
        for slot in 0..slots.len() {
            let record = filled(slots, slot);
            // During garbage collection the key index still references compacted records, and every
            // indexed revision must have a record.
            if checkpoint.has_garbage || checkpoint.view.is_kept(record) {
                locations.push(&self.append(record)?);
                kept.push(Some(record.bytes.clone()));
            }
        }
        let cached = is_cached.then(|| CachedRecords::of(kept.into_iter())).flatten();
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
            let (mut end, mut bytes) = (from, 0);
            while end < before.len() && bytes < COPY_BYTES {
                bytes += before.length(end);
                end += 1;
            }
            let old: Vec<_> = (from..end).map(|slot| before.location(slot)).collect();
            let wanted: Vec<_> = old.iter().filter(|location| moves(location)).copied().collect();
            let read = if chunk.is_in_memory() { Vec::new() } else { self.read(&wanted)? };
            let mut read = read.into_iter();
            for (slot, location) in (from..end).zip(&old) {
                let bytes = match moves(location) {
                    true => chunk.bytes(slot).or_else(|| read.next().flatten()),
                    false => None,
                };
                let record = bytes.map(|bytes| location.record(bytes));
                match record.filter(|record| checkpoint.view.is_kept(record)) {
                    Some(record) => after.push(&self.append(&record)?),
                    // Keep the old location. Older views may still read a compacted record from the
                    // old file, which stays open after it is unlinked.
                    None => after.push(location),
                }
            }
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
                let can_stay =
                    self.present.contains(&number) && self.segments.by_number.contains_key(&number);
                if !can_stay || !error.is_corruption() {
                    return Err(error);
                }
                *self.stranded.entry(number).or_default() += location.stored_bytes();
            }
            Ok(None)
        };
        wanted.iter().map(read_one).collect()
    }

    fn append(&mut self, record: &Record) -> Result<SegmentLocation<'_>, CheckpointError> {
        let size = (segment::RECORD_HEADER_BYTES + record.bytes.len()) as u64;
        let is_full =
            |writer: &SegmentWriter| writer.len().saturating_add(size) > self.full_segment_bytes;
        // A record larger than the segment size gets its own segment.
        if self.writer.as_ref().is_some_and(|writer| !writer.is_empty() && is_full(writer)) {
            self.finish_segment()?;
        }
        let writer = match self.writer.take() {
            Some(writer) => writer,
            None => {
                let number = self.segments.next_number;
                let next = number.checked_add(1).ok_or_else(|| self.numbers_exhausted())?;
                self.segments.next_number = next;
                SegmentWriter::create(self.fs, self.dir, number)?
            }
        };
        self.writer.insert(writer).append(record, &mut *self.pace)
    }

    fn numbers_exhausted(&self) -> CheckpointError {
        let source =
            io::Error::other("segment numbers are exhausted: a segment has the maximum number");
        CheckpointError::Io { path: self.dir.to_owned(), source }
    }

    fn finish_segment(&mut self) -> Result<(), CheckpointError> {
        if let Some(writer) = self.writer.take() {
            let listed = writer.finish(&mut *self.pace)?;
            self.segments.by_number.insert(listed.segment.number(), listed);
        }
        Ok(())
    }
}
