//! The files of a transfer in progress: new segments in the `incoming` subdirectory of the store.
//!
//! The member keeps writing checkpoints during a transfer. They allocate segment numbers and remove
//! unreferenced segments in the store directory, but never look into the subdirectory. The segments
//! move up only when the transfer is complete. A segment's checksums cover its number, so the
//! numbers are chosen at the start, far above any that those checkpoints will reach.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

use quoin_vfs::FileSystem;

use crate::bbolt::ReceiveError;
use crate::checkpoint::file_numbers;
use crate::history::segment::{self, SegmentWriter};
use crate::history::{History, SegmentList};
use crate::key_loader::ChunkBuilder;
use crate::record::Record;

/// Name of the subdirectory.
const INCOMING: &str = "incoming";
/// Segment numbers left free for the checkpoints that are written during a transfer.
const NUMBER_GAP: u64 = 1 << 20;
/// The gap is multiplied by up to this much, depending on the snapshot's index. After a rejected
/// snapshot, the member's own numbers continue from that snapshot's, with no file to show it.
const GAP_FACTORS: u64 = 1 << 12;

/// Writes received records to segments and collects their locations.
pub(super) struct IncomingSegments {
    /// The subdirectory.
    dir: PathBuf,
    segment_bytes: u64,
    first_number: u64,
    segments: SegmentList,
    writer: Option<SegmentWriter>,
    chunks: ChunkBuilder,
    /// Segments of an abandoned transfer. One is removed for each new segment, because removing
    /// gigabytes at once would stall both the connection and the WAL.
    stale: BTreeSet<u64>,
}

impl IncomingSegments {
    /// Creates the subdirectory of the store directory `store_dir`, for the snapshot at `index`.
    pub(super) fn create(
        fs: &dyn FileSystem,
        store_dir: &Path,
        index: u64,
        segment_bytes: u64,
    ) -> Result<Self, ReceiveError> {
        let dir = directory(store_dir);
        fs.create_dir_all(&dir).map_err(io_error(&dir))?;

        let stale = file_numbers(fs, &dir)?;
        let present = file_numbers(fs, store_dir)?;
        let highest = stale.iter().chain(&present).copied().max().unwrap_or(0);
        // Leave a gap for the checkpoints written during the transfer. It varies with the index,
        // because the member's own numbers may continue from those of a rejected snapshot.
        let first_number = highest.saturating_add(NUMBER_GAP * (1 + index % GAP_FACTORS));
        Ok(Self {
            dir,
            segment_bytes,
            first_number,
            segments: SegmentList { next_number: first_number, ..SegmentList::default() },
            writer: None,
            chunks: ChunkBuilder::default(),
            stale,
        })
    }

    pub(super) fn append(
        &mut self,
        fs: &dyn FileSystem,
        record: &Record,
    ) -> Result<(), ReceiveError> {
        let size = (segment::RECORD_HEADER_BYTES + record.bytes.len()) as u64;
        // An open segment is never empty, so a record above the segment size gets its own.
        if self.writer.as_ref().is_some_and(|writer| writer.len() + size > self.segment_bytes) {
            self.finish_segment()?;
        }

        let writer = match self.writer.take() {
            Some(writer) => writer,
            None => self.begin_segment(fs)?,
        };
        // The writer syncs as it goes, which also limits the rate to that of the disk.
        let location = self.writer.insert(writer).append(record, &mut |_| ())?;
        self.chunks.push(&location);
        Ok(())
    }

    /// Syncs the last segment. Returns the history and the numbers of its segments.
    pub(super) fn finish(mut self) -> Result<(History, Range<u64>), ReceiveError> {
        self.finish_segment()?;
        let numbers = self.first_number..self.segments.next_number;
        Ok((History::from_segments(self.chunks.finish(), self.segments), numbers))
    }

    fn begin_segment(&mut self, fs: &dyn FileSystem) -> Result<SegmentWriter, ReceiveError> {
        // Remove an abandoned transfer's segments one at a time, to avoid stalling the disk.
        if let Some(stale) = self.stale.pop_last() {
            fs.remove(&segment::path(&self.dir, stale)).ok();
        }

        let number = self.segments.next_number;
        let next = number.checked_add(1).ok_or(io::Error::other("segment numbers are exhausted"));
        self.segments.next_number = next.map_err(io_error(&self.dir))?;
        let writer = SegmentWriter::create(fs, &self.dir, number)?;
        Ok(writer.reusing(self.segments.dictionary.take()))
    }

    fn finish_segment(&mut self) -> Result<(), ReceiveError> {
        if let Some(writer) = self.writer.take() {
            debug_assert!(!writer.is_empty(), "an open segment is never empty");
            self.segments.dictionary = writer.dictionary();
            let listed = writer.finish(&mut |_| ())?;
            self.segments.by_number.insert(listed.segment.number(), listed);
        }
        Ok(())
    }
}

/// Returns the subdirectory of `store_dir` that holds the files of a transfer in progress.
pub(super) fn directory(store_dir: &Path) -> PathBuf {
    store_dir.join(INCOMING)
}

/// Moves the segments `moving` into the store directory, all or none. No checkpoint may be written
/// meanwhile.
pub(super) fn move_up(
    fs: &dyn FileSystem,
    store_dir: &Path,
    moving: Range<u64>,
) -> Result<(), ReceiveError> {
    // A rename would replace a segment of the member's own state.
    if let Some(taken) = file_numbers(fs, store_dir)?.range(moving.clone()).next().copied() {
        let path = segment::path(store_dir, taken);
        return Err(ReceiveError::Io { path, source: io::ErrorKind::AlreadyExists.into() });
    }

    let dir = directory(store_dir);
    for number in moving.clone() {
        let path = segment::path(store_dir, number);
        if let Err(source) = fs.rename(&segment::path(&dir, number), &path) {
            remove_moved(fs, store_dir, moving.start..number);
            return Err(ReceiveError::Io { path, source });
        }
    }
    Ok(())
}

/// Removes segments that [`move_up`] moved, and that no staged snapshot references. Best effort.
pub(super) fn remove_moved(fs: &dyn FileSystem, store_dir: &Path, moved: Range<u64>) {
    for number in moved {
        remove_gently(fs, store_dir, &segment::path(store_dir, number));
    }
}

/// Removes the subdirectory and its files. Best effort: the next transfer or startup tries again.
pub(super) fn remove(fs: &dyn FileSystem, store_dir: &Path) {
    let dir = directory(store_dir);
    let Ok(names) = fs.list(&dir) else { return };
    for name in names {
        remove_gently(fs, &dir, &dir.join(name));
    }
    fs.remove(&dir).ok();
}

/// Removes a file in `dir` and syncs the directory, so that a WAL sync on the same file system
/// waits for at most one segment to be freed.
fn remove_gently(fs: &dyn FileSystem, dir: &Path, path: &Path) {
    if fs.remove(path).is_ok() {
        fs.sync_dir(dir).ok();
    }
}

pub(super) fn io_error(path: &Path) -> impl FnOnce(io::Error) -> ReceiveError + '_ {
    move |source| ReceiveError::Io { path: path.to_owned(), source }
}
