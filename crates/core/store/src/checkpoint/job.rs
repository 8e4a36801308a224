//! Writes a checkpoint in four steps:
//!
//! 1. Write new segments (`flush`).
//! 2. For a large store, write a key file with the keys that changed, or with all keys.
//! 3. Write the checkpoint to a temporary file and rename it.
//! 4. Remove files that no checkpoint references.
//!
//! The previous checkpoint and its files are untouched until the rename. A job that fails earlier
//! tries to remove the files that it created. Each job locks the directory, because snapshots from
//! the leader are written on another thread.

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quoin_vfs::{File, FileSystem, Threshold, publish};

use super::encode_index;
use super::files::{self, CheckpointId};
use super::flush::Flush;
use super::format::key_file_path;
use super::links::SealedLog;
use super::received::ReceivedId;
use super::rows::IndexSource;
use super::state::Checkpoint;
use crate::file_error::CheckpointError;
use crate::history::{FlushedSegments, HistoryView, MovedChunk, segment};

/// The checkpoint file holds the rows itself, unless there are more records than the segment size
/// divided by this value: 65,536 by default.
const INLINE_RECORDS_DIVISOR: u64 = 512;
const INLINE_RECORDS_MIN: u64 = 16;
/// Maximum number of key files. With the next limit, it bounds the cost of loading them.
const KEY_FILES_MAX: Threshold = Threshold::new("store: key files", 128, 3);
/// All keys are written again once the later key files exceed the first divided by this value.
const INCREMENTS_DIVISOR: u64 = 2;

/// Options for writing a checkpoint.
#[derive(Clone, Copy, Debug)]
pub struct WriteOptions {
    /// Target size of a segment file, in bytes.
    pub segment_bytes: u64,
    /// The disk space that garbage collection may use for copies of live records.
    pub collection_bytes: u64,
}

impl WriteOptions {
    /// Returns options that do not limit the space for garbage collection.
    #[must_use]
    pub const fn new(segment_bytes: u64) -> Self {
        Self { segment_bytes, collection_bytes: u64::MAX }
    }
}

impl Default for WriteOptions {
    fn default() -> Self {
        Self::new(32 << 20)
    }
}

/// The result of writing a checkpoint. Pass it to
/// [`Store::install_checkpoint`](crate::Store::install_checkpoint).
pub struct WrittenCheckpoint {
    /// ID of the new checkpoint.
    pub id: CheckpointId,
    /// Size of the checkpoint file, in bytes. Key files do not count.
    pub index_bytes: u64,
    /// Whether garbage collection had work, but no space for any of it.
    pub is_collection_blocked: bool,
    /// Identifies, by pointer, the store instance that produced the checkpoint.
    pub(crate) instance: Arc<()>,
    pub(crate) flushed: FlushedSegments,
}

impl fmt::Debug for WrittenCheckpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WrittenCheckpoint").field("id", &self.id).finish_non_exhaustive()
    }
}

/// The kind of file that a write job produces.
#[derive(Clone, Copy)]
pub(super) enum WriteTarget<'a> {
    /// A regular checkpoint, which supersedes the older ones. It may refer to values in the log.
    Checkpoint(Option<&'a dyn SealedLog>),
    /// A staged snapshot, which startup ignores until the WAL records it.
    Received(ReceivedId),
}

/// Writes a checkpoint; see [`Checkpoint::write_paced`] and [`Checkpoint::write_received`].
pub(super) fn write(
    fs: &dyn FileSystem,
    dir: &Path,
    checkpoint: &Checkpoint,
    target: WriteTarget<'_>,
    options: &WriteOptions,
    pace: &mut dyn FnMut(usize),
) -> Result<WrittenCheckpoint, CheckpointError> {
    // Concurrent jobs would allocate the same segment numbers, so the second must fail.
    let lock = fs.lock(dir);
    let _lock = lock.map_err(|source| CheckpointError::Io { path: dir.to_owned(), source })?;

    // The directory may contain segments from a crashed job or a received snapshot, which may still
    // be needed. Allocate numbers above all existing files.
    let names = files::names(fs, dir)?;
    let last_number = names.iter().filter_map(|name| files::number_of(name)).max();
    let first_number = last_number.map_or(0, |last| last.saturating_add(1));
    let first_number = first_number.max(checkpoint.segments.next_number);

    let existing = names.iter().map(|name| dir.join(name)).collect();
    let segment_bytes = options.segment_bytes.clamp(1, u64::from(u32::MAX));
    let mut flush = Flush::new(fs, dir, checkpoint, &existing, segment_bytes, pace);
    flush.segments.next_number = first_number;

    let path = match target {
        WriteTarget::Checkpoint(_) => checkpoint.id().path(dir),
        WriteTarget::Received(id) => id.path(dir),
    };
    let unfinished = files::unfinished(&path);
    let job = CheckpointJob { fs, dir, checkpoint, target, segment_bytes, existing };
    let built = job.build(&mut flush, &unfinished, options.collection_bytes);
    let is_collection_blocked = flush.is_collection_blocked;
    let segments = flush.segments;

    let BuildOutput { view, moved, mut file, index_bytes } = match built {
        Ok(built) => built,
        Err(error) => {
            // Free the space immediately, since the disk may be full. The next job removes any
            // leftovers.
            for number in first_number..segments.next_number {
                for path in [segment::path, segment::values_path, key_file_path] {
                    fs.remove(&path(dir, number)).ok();
                }
            }
            fs.remove(&unfinished).ok();
            return Err(error);
        }
    };

    // Do not clean up after errors from here on: the rename may be durable even if the directory
    // sync fails, and startup would then load this checkpoint.
    let published = publish(fs, &mut file, &unfinished, &path);
    published.map_err(|source| CheckpointError::Io { path, source })?;
    files::sync(fs, dir)?;
    match target {
        WriteTarget::Checkpoint(_) => files::remove_old(fs, dir, checkpoint.id(), &segments),
        // Keep the old files: the member restarts from them until the WAL records the snapshot.
        WriteTarget::Received(_) => {}
    }

    Ok(WrittenCheckpoint {
        id: checkpoint.id(),
        index_bytes,
        is_collection_blocked,
        instance: Arc::clone(&checkpoint.instance),
        flushed: FlushedSegments::new(view, moved, segments),
    })
}

/// The output of a job before its checkpoint file is renamed.
struct BuildOutput {
    /// The history with the new record locations.
    view: HistoryView,
    moved: Vec<MovedChunk>,
    /// The synced checkpoint file.
    file: Box<dyn File>,
    index_bytes: u64,
}

struct CheckpointJob<'a> {
    fs: &'a dyn FileSystem,
    dir: &'a Path,
    checkpoint: &'a Checkpoint,
    target: WriteTarget<'a>,
    segment_bytes: u64,
    /// The files in `dir` when the job started.
    existing: BTreeSet<PathBuf>,
}

impl CheckpointJob<'_> {
    /// Writes the segments, a key file if one is needed, and the checkpoint file.
    ///
    /// A key file holds rows of the key index: the changed ones, or all of them if the store is too
    /// large to keep them in the checkpoint file. `collection_bytes` is the disk space that garbage
    /// collection may use.
    fn build(
        &self,
        flush: &mut Flush<'_>,
        path: &Path,
        collection_bytes: u64,
    ) -> Result<BuildOutput, CheckpointError> {
        let Self { fs, dir, checkpoint, .. } = *self;
        if self.is_incremental() {
            flush.changes = Some(Vec::new());
        } else {
            flush.segments.key_files.clear();
        }
        flush.segments.compacted = checkpoint.view.compacted;

        // A WAL segment also holds other requests, which an erasure must not keep.
        if let WriteTarget::Checkpoint(Some(log)) = self.target
            && checkpoint.first_clean.is_none()
        {
            flush.link_values(log)?;
        }
        let (view, moved) = flush.move_records(collection_bytes)?;

        let records: usize = view.chunks().map(|(_, len)| len).sum();
        let needs_key_file = match &flush.changes {
            Some(changes) => !changes.is_empty(),
            None => {
                records as u64 > INLINE_RECORDS_MIN.max(self.segment_bytes / INLINE_RECORDS_DIVISOR)
            }
        };
        if needs_key_file {
            let number = flush.next_number()?;
            let changes = flush.changes.take();
            let source = IndexSource { checkpoint, view: &view, segments: &flush.segments };
            let file = encode_index::write_key_file(fs, dir, number, source, changes, flush.pace)?;
            flush.segments.key_files.push(file);
        }

        // These directory entries must be durable before the checkpoint's. Otherwise a power loss
        // could leave a checkpoint without its files.
        files::sync(fs, dir)?;
        let source = IndexSource { checkpoint, view: &view, segments: &flush.segments };
        let (file, index_bytes) = encode_index::write_checkpoint(fs, path, source, flush.pace)?;
        Ok(BuildOutput { view, moved, file, index_bytes })
    }

    /// Returns true if the previous key files stay valid, so that only changes must be written.
    fn is_incremental(&self) -> bool {
        let previous = &self.checkpoint.segments;
        let Some(first) = previous.key_files.first() else { return false };
        let exists = |number| self.existing.contains(&key_file_path(self.dir, number));
        // A key file cannot remove rows, so the first checkpoint after a compaction starts over.
        previous.compacted == self.checkpoint.view.compacted
            && !KEY_FILES_MAX.is_reached(previous.key_files.len())
            && previous.key_bytes() - first.length <= first.length / INCREMENTS_DIVISOR
            && previous.key_files.iter().all(|file| exists(file.number))
    }
}
