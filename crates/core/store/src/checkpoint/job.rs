//! Writing a checkpoint, in this order:
//!
//! 1. New segments get the records that are in no file yet, those of segments that are mostly dead,
//!    and those of a database that is being imported.
//! 2. The index is written and gets its name.
//! 3. Files that no checkpoint names any more are removed.
//!
//! A live record that cannot be read stays where it is, and its segment stays listed.
//!
//! Until the index has its name, the older checkpoint and its segments are untouched. A job that
//! fails before that leaves files that no checkpoint names, and tries to remove them. One job at a
//! time has the lock of the directory, because the state that a leader sends is written by another
//! thread.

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
use crate::history::segment::{self, Location, SegmentWriter};
use crate::history::{
    CachedRecords, Chunk, FlushedSegments, HistoryView, Locations, LocationsBuilder, MovedChunk,
    Records, SegmentList, filled, read_locations,
};
use crate::record::Record;
use crate::view::KeptRevisions;

/// Bytes that one job copies out of old segments, which bounds what the disk holds twice.
const COPIED_BYTES_MAX: u64 = 256 << 20;
/// A segment shorter than this part of a full one is short.
const SHORT_PART: u64 = 4;
/// More short segments than this are merged.
const SHORT_SEGMENTS_MAX: usize = 8;
/// Bytes of records that are read at once to be copied.
const COPY_BYTES: usize = 1 << 20;

/// How a checkpoint is written.
#[derive(Clone, Copy, Debug)]
pub struct WriteOptions {
    /// Bytes of a full segment.
    pub segment_bytes: u64,
}

impl Default for WriteOptions {
    fn default() -> Self {
        Self { segment_bytes: 32 << 20 }
    }
}

/// What was written, for [`Store::placed`](crate::Store::placed).
pub struct Written {
    /// Which checkpoint it is.
    pub id: CheckpointId,
    /// Bytes of the index.
    pub index_bytes: u64,
    /// The store whose checkpoint it is.
    pub(crate) lineage: Arc<()>,
    pub(crate) flushed: FlushedSegments,
}

impl fmt::Debug for Written {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Written").field("id", &self.id).finish_non_exhaustive()
    }
}

/// What a state becomes when it is written.
#[derive(Clone, Copy, Debug)]
pub(super) enum Target {
    /// The newest checkpoint.
    Checkpoint,
    /// A file that a start ignores until the log names it.
    Received(ReceivedId),
}

/// Writes a checkpoint; see [`Checkpoint::write_paced`] and [`Checkpoint::write_received`].
pub(super) fn write(
    fs: &dyn FileSystem,
    dir: &Path,
    checkpoint: &Checkpoint,
    target: Target,
    options: &WriteOptions,
    pace: &mut dyn FnMut(usize),
) -> Result<Written, CheckpointError> {
    // Two jobs at once would give the same numbers to their segments: one of them must fail.
    let lock = fs.lock(dir);
    let _lock = lock.map_err(|source| CheckpointError::Io { path: dir.to_owned(), source })?;
    // Other stores have written here too: what a crash has left, and states from the leader. Their
    // segments may still be needed, so new numbers come after all that are there.
    let present = files::segments(fs, dir)?;
    let begun = present.last().map_or(0, |last| last.saturating_add(1));
    let begun = begun.max(checkpoint.segments.next_number);
    let by_number = checkpoint.segments.by_number.clone();
    let mut job = Job {
        fs,
        dir,
        checkpoint,
        full: options.segment_bytes.clamp(1, u64::from(u32::MAX)),
        pace,
        present,
        segments: SegmentList { by_number, next_number: begun },
        writer: None,
        kept: KeptRevisions::of(&checkpoint.view),
        stranded: BTreeMap::new(),
    };
    let path = match target {
        Target::Checkpoint => checkpoint.id().path(dir),
        Target::Received(id) => id.path(dir),
    };
    let unfinished = files::unfinished(&path);
    let built = job.build(&unfinished);
    let segments = job.segments;
    let Built { view, moved, index_bytes } = match built {
        Ok(built) => built,
        Err(error) => {
            // On a full disk this space is needed now. What cannot be removed goes with the next
            // job.
            for number in begun..segments.next_number {
                fs.remove(&segment::path(dir, number)).ok();
            }
            fs.remove(&unfinished).ok();
            return Err(error);
        }
    };
    // From here on nothing is removed after an error: the name may be durable even if the sync of
    // the directory fails, and then a start loads this checkpoint.
    files::install(fs, dir, &unfinished, path)?;
    match target {
        Target::Checkpoint => {
            let named: BTreeSet<u64> = segments.by_number.keys().copied().collect();
            files::remove_old(fs, dir, checkpoint.id(), &named);
        }
        // The member may start only from what it has, until the log names the received state.
        Target::Received(_) => {}
    }
    Ok(Written {
        id: checkpoint.id(),
        index_bytes,
        lineage: Arc::clone(&checkpoint.lineage),
        flushed: FlushedSegments::new(view, moved, segments),
    })
}

/// What is in the files when the index has no name yet.
struct Built {
    /// Where the records are now.
    view: HistoryView,
    moved: Vec<MovedChunk>,
    index_bytes: u64,
}

struct Job<'a> {
    fs: &'a dyn FileSystem,
    dir: &'a Path,
    checkpoint: &'a Checkpoint,
    /// Bytes of a full segment.
    full: u64,
    pace: &'a mut dyn FnMut(usize),
    /// The segments that are in the directory.
    present: BTreeSet<u64>,
    /// The segments that the checkpoint will name.
    segments: SegmentList,
    writer: Option<SegmentWriter>,
    kept: KeptRevisions<'a>,
    /// Bytes of live records that cannot be read, by segment.
    stranded: BTreeMap<u64, u64>,
}

impl Job<'_> {
    /// Writes the segments and the index.
    fn build(&mut self, unfinished: &Path) -> Result<Built, CheckpointError> {
        let (view, moved) = self.move_records()?;
        self.finish_segment()?;
        // The name of the index must not become durable before the names of its segments, or a
        // power cut could leave a checkpoint without them.
        files::sync(self.fs, self.dir)?;
        let index =
            rows::Source { checkpoint: self.checkpoint, view: &view, segments: &self.segments };
        let index_bytes = rows::write(self.fs, unfinished, index, &mut *self.pace)?;
        Ok(Built { view, moved, index_bytes })
    }

    /// Copies records into new segments. Returns where all records are then, and which chunks
    /// changed.
    fn move_records(&mut self) -> Result<(HistoryView, Vec<MovedChunk>), CheckpointError> {
        let rewritten = self.segments_to_rewrite();
        let (mut chunks, mut moved) = (Vec::new(), Vec::new());
        let (view, cache_budget) = (&self.checkpoint.view.history, self.checkpoint.cache_budget);
        // Bytes of new records are copied for the cache here, because the thread that installs the
        // result also applies log entries.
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
            // A chunk that lost records has other slots than the one in the history, whose marks of
            // dropped records go by slot. The history builds that one again.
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

    /// The segments whose records are copied into new ones:
    ///
    /// - Those that are not listed: a database that is being imported, and those that the last
    ///   checkpoint gave up while the history still has records in them.
    /// - Those whose file was removed, because a state of the leader was written that the store did
    ///   not take.
    /// - Those with the least that is needed, and short ones if there are many.
    fn segments_to_rewrite(&self) -> BTreeSet<u64> {
        let listed = &self.segments.by_number;
        let mut rewritten = self.checkpoint.view.history.segment_numbers();
        rewritten.retain(|number| !listed.contains_key(number));
        rewritten.extend(listed.keys().filter(|number| !self.present.contains(number)));
        // The emptiest first: they give back the most for each byte that is copied.
        let mut mostly_dead: Vec<_> =
            listed.iter().filter(|(_, listed)| listed.is_mostly_dead()).collect();
        mostly_dead.sort_by_key(|(_, listed)| listed.live_bytes);
        let mut copied = 0;
        for (number, listed) in mostly_dead {
            copied += listed.live_bytes;
            // One is always rewritten, however large it is, or it would never be.
            if copied > COPIED_BYTES_MAX && copied > listed.live_bytes {
                break;
            }
            rewritten.insert(*number);
        }
        // A store with few writes makes a short segment with each checkpoint. Each is an open file,
        // and a read at each start.
        let others = listed.iter().filter(|(number, _)| !rewritten.contains(number));
        let short = others.filter(|(_, listed)| listed.length < self.full / SHORT_PART);
        let short: Vec<u64> = short.map(|(number, _)| *number).collect();
        if short.len() > SHORT_SEGMENTS_MAX {
            rewritten.extend(short);
        }
        rewritten
    }

    /// Writes the records of a chunk that is in no file. None if none of them is kept.
    fn write_new(
        &mut self,
        slots: &[OnceLock<Record>],
        is_cached: bool,
    ) -> Result<Option<Chunk>, CheckpointError> {
        let checkpoint = self.checkpoint;
        let (mut locations, mut kept) = (LocationsBuilder::default(), Vec::new());
        for slot in 0..slots.len() {
            let record = filled(slots, slot);
            // While a compaction's garbage is being collected, the index of the store still names
            // records that are not kept, and each revision in the index must have its record.
            if checkpoint.has_garbage || checkpoint.view.is_kept(record) {
                locations.push(&self.append(record)?);
                kept.push(Some(record.bytes.clone()));
            }
        }
        let cached = is_cached.then(|| CachedRecords::of(kept.into_iter())).flatten();
        Ok(locations.finish().map(|locations| Chunk::flushed(locations, cached)))
    }

    /// Copies the records of a chunk that are kept out of the segments that are rewritten.
    fn rewrite(
        &mut self,
        chunk: &Chunk,
        before: &Locations,
        rewritten: &BTreeSet<u64>,
    ) -> Result<Locations, CheckpointError> {
        let checkpoint = self.checkpoint;
        let moves = |location: &Location<'_>| rewritten.contains(&location.segment.number());
        let mut after = LocationsBuilder::default();
        let mut from = 0;
        while from < before.len() {
            // A chunk in files can have any number of bytes, so it is read in parts.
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
                    // What is not kept is not copied, but readers of older states may still look
                    // for it. They find it in the old file, which stays open after it is removed.
                    None => after.push(location),
                }
            }
            from = end;
        }
        Ok(after.finish().expect("as many records as before"))
    }

    /// Reads records to copy them. One that is corrupt yields nothing.
    fn read(&mut self, wanted: &[Location<'_>]) -> Result<Vec<Option<Bytes>>, CheckpointError> {
        match read_locations(wanted) {
            Ok(records) => return Ok(records.into_iter().map(Some).collect()),
            // A database that is being imported is copied whole or not at all.
            Err(error) if self.checkpoint.segments.by_number.is_empty() => return Err(error),
            Err(_) => {}
        }
        let read_one = |location: &Location<'_>| {
            let error = match read_locations(&[*location]) {
                Ok(mut records) => return Ok(records.pop()),
                Err(error) => error,
            };
            if self.kept.contains(location.revision) {
                // The new index must name a file that a start can open.
                let number = location.segment.number();
                let can_stay =
                    self.present.contains(&number) && self.segments.by_number.contains_key(&number);
                if !can_stay || !error.is_damage() {
                    return Err(error);
                }
                *self.stranded.entry(number).or_default() += location.stored_bytes();
            }
            Ok(None)
        };
        wanted.iter().map(read_one).collect()
    }

    fn append(&mut self, record: &Record) -> Result<Location<'_>, CheckpointError> {
        let size = (segment::RECORD_HEAD_BYTES + record.bytes.len()) as u64;
        let is_full = |writer: &SegmentWriter| writer.len().saturating_add(size) > self.full;
        // A record that is larger than a full segment gets one of its own.
        if self.writer.as_ref().is_some_and(|writer| !writer.is_empty() && is_full(writer)) {
            self.finish_segment()?;
        }
        let writer = match self.writer.take() {
            Some(writer) => writer,
            None => {
                let number = self.segments.next_number;
                let next = number.checked_add(1).ok_or_else(|| self.no_number())?;
                self.segments.next_number = next;
                SegmentWriter::begin(self.fs, self.dir, number)?
            }
        };
        self.writer.insert(writer).append(record, &mut *self.pace)
    }

    fn no_number(&self) -> CheckpointError {
        let source = io::Error::other("a segment with the last number is in the way");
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
