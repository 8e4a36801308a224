//! Opens a log with crash recovery, or reads it without modifying it.

use std::io;
use std::path::Path;
use std::sync::Arc;

use quoin_raft::{Index, SnapshotMeta};
use quoin_vfs::{FileSystem, Lock, NameStatus, OpenMode, Threshold};

use crate::error::{IoContext, WalError};
use crate::mark::{MarkFile, SyncedMark};
use crate::record::{self, WalRecordEncoder, WalRecordKind};
use crate::replay::Replayer;
use crate::scan::{LogEnd, LogScan};
use crate::segment::{self, SegmentName, Tail, write_zeros};
use crate::wal::{SpareState, Wal};
use crate::{Repair, Replay, WalOptions};

/// Buffer size for rewriting the records after the synced mark.
const REWRITE_BYTES: Threshold<u64> = Threshold::new("wal: rewrite at start", 256 << 10, 100);

impl Wal {
    /// Returns true if `dir` contains at least one segment.
    ///
    /// # Errors
    /// Fails if the directory is unreadable.
    pub fn exists(fs: &dyn FileSystem, dir: &Path) -> Result<bool, WalError> {
        if !fs.exists(dir).context("look for", dir)? {
            return Ok(false);
        }
        Ok(!segment::list(fs, dir)?.is_empty())
    }

    /// Takes the log's locks without opening it, so that the caller can move its files. Returns
    /// `None` if there is no log.
    ///
    /// # Errors
    /// Returns [`WalError::Locked`] if the log is in use, or an I/O error.
    pub fn lock(fs: &dyn FileSystem, dir: &Path) -> Result<Option<Arc<dyn Lock>>, WalError> {
        if !Self::exists(fs, dir)? {
            return Ok(None);
        }
        Ok(Some(Arc::new(LogLock { dir: lock_dir(fs, dir)?, _tail: lock_tail(fs, dir)? })))
    }

    /// Durably removes the synced mark, so that a log that stops before it opens. The log must not
    /// be open.
    ///
    /// The mark records how far the log was synced, so a shorter log otherwise counts as corrupt.
    ///
    /// # Errors
    /// Fails if there is no mark, or on an I/O error.
    pub fn forget_synced_mark(fs: &dyn FileSystem, dir: &Path) -> Result<(), WalError> {
        let path = dir.join(crate::mark::FILE_NAME);
        fs.remove(&path).context("remove", &path)?;
        fs.sync_dir(dir).context("sync", dir)
    }

    /// Opens a log for writing and finds the entries after snapshot `from`, or all entries.
    ///
    /// A torn tail is removed and reported. All returned state is durable, including records that a
    /// crashed process wrote but did not sync.
    ///
    /// # Errors
    /// Fails if the log is locked, corrupt, incomplete or inconsistent with `from`. Corruption is
    /// reported before any file is modified.
    pub fn open(
        fs: Arc<dyn FileSystem>,
        dir: &Path,
        from: Option<&SnapshotMeta>,
        options: &WalOptions,
    ) -> Result<(Self, Replay), WalError> {
        ensure_exists(&*fs, dir, from)?;

        // Lock before reading. Otherwise records that another process appends in between would be
        // erased as a torn tail.
        let lock = lock_dir(&*fs, dir)?;
        let tail_lock = lock_tail(&*fs, dir)?;
        let reader = LogReader::new(&*fs, dir);
        let opened = ValidatedLog::read(reader, from, OpenMode::ReadWrite)?;

        // This is the first modification, so a rejected log is left untouched.
        opened.make_durable(&*fs, dir)?;
        let ValidatedLog { segments, raw_metadata, end, replay, mark: _ } = opened;
        let mark = match MarkFile::open(&*fs, dir) {
            // The mark is optional, and a full disk must not prevent startup.
            Err(WalError::Io { source, .. }) if quoin_vfs::is_full(&source) => None,
            other => Some(other?),
        };

        let start = from.map_or(Index::ZERO, |from| from.index);
        let wal = Self {
            fs,
            dir: dir.to_owned(),
            lock,
            tail_lock,
            previous_lock: None,
            growth: options.into(),
            metadata: raw_metadata,
            segments,
            tail: Tail { path: end.path, file: end.file, end: end.offset, zeroed: end.len },
            encoder: WalRecordEncoder::new(end.checksum),
            mark,
            durable: crate::DurablePosition::default(),
            hard_state: replay.hard_state,
            last: replay.entries.last().map_or(start, |last| last.index),
            unsynced: 0,
            segments_min: 1,
            space: crate::LogSpace::Ample,
            is_previous_small: false,
            segments_pinned: 0,
            is_seal_requested: false,
            failed: false,
            written: 0,
            spare: SpareState::default(),
        };

        // The whole log was just synced, so advance the mark to its end.
        wal.write_mark()?;
        Ok((wal, replay))
    }
}

/// Reads a log like [`Wal::open`], but without locking or modifying it. `repaired` describes the
/// torn tail that opening would remove.
///
/// # Errors
/// Same as [`Wal::open`].
pub fn read(
    fs: &dyn FileSystem,
    dir: &Path,
    from: Option<&SnapshotMeta>,
) -> Result<Replay, WalError> {
    LogReader::new(fs, dir).read(from)
}

/// Returns the committed snapshots recorded in a log, oldest first, so that the caller can choose a
/// starting point. Does not lock or modify the log.
///
/// # Errors
/// Fails if the log is unreadable or corrupt.
pub fn snapshots(fs: &dyn FileSystem, dir: &Path) -> Result<Vec<SnapshotMeta>, WalError> {
    LogReader::new(fs, dir).snapshots(Index::ZERO)
}

/// Reads a log without locking or modifying it.
#[derive(Clone, Copy, Debug)]
pub struct LogReader<'a> {
    pub(crate) fs: &'a dyn FileSystem,
    pub(crate) dir: &'a Path,
    uses_mark: bool,
}

impl<'a> LogReader<'a> {
    /// Returns a reader of the log in `dir`.
    #[must_use]
    pub fn new(fs: &'a dyn FileSystem, dir: &'a Path) -> Self {
        Self { fs, dir, uses_mark: true }
    }

    /// Returns a reader that accepts a log that stops before its synced mark.
    ///
    /// The mark records how far the log was synced, so a shorter log otherwise counts as corrupt.
    #[must_use]
    pub fn without_mark(self) -> Self {
        Self { uses_mark: false, ..self }
    }

    /// Reads the record of how far the log was synced. Returns `None` if it is missing or corrupt,
    /// or if this reader ignores it.
    pub(crate) fn mark(self) -> Result<Option<SyncedMark>, WalError> {
        if self.uses_mark { SyncedMark::read(self.fs, self.dir) } else { Ok(None) }
    }

    /// Reads the log without changing it. See [`read`].
    ///
    /// # Errors
    /// Same as [`Wal::open`].
    pub fn read(self, from: Option<&SnapshotMeta>) -> Result<Replay, WalError> {
        ensure_exists(self.fs, self.dir, from)?;
        Ok(ValidatedLog::read(self, from, OpenMode::Read)?.replay)
    }

    /// Returns the committed snapshot records, oldest first, from the segment that covers `index`
    /// onward.
    ///
    /// # Errors
    /// Fails if the other segments are unreadable or corrupt.
    pub fn snapshots(self, index: Index) -> Result<Vec<SnapshotMeta>, WalError> {
        let Self { fs, dir, .. } = self;
        ensure_exists(fs, dir, None)?;
        let mark = self.mark()?;
        let segments = segment::list(fs, dir)?;
        let first = segment::position_of(&segments, index).unwrap_or(0);
        let scan = LogScan { fs, dir, segments: &segments[first..], mark, mode: OpenMode::Read };

        let mut found = Vec::new();
        let mut commit = Index::ZERO;
        scan.run(&mut |record, location| {
            match record.kind {
                WalRecordKind::Snapshot => {
                    let snapshot = record::decode_snapshot(record.payload);
                    found.push(snapshot.map_err(|error| location.corrupt(error.0))?);
                }
                WalRecordKind::State => {
                    let state = record::decode_state(record.payload);
                    commit = state.map_err(|error| location.corrupt(error.0))?.commit;
                }
                WalRecordKind::Metadata | WalRecordKind::Entry | WalRecordKind::Checksum => {}
            }
            Ok(())
        })?;

        // As in etcd, a snapshot record is valid only if the hard state commits its index, because
        // a crash may occur between the two writes.
        found.retain(|snapshot| snapshot.index <= commit);
        Ok(found)
    }
}

/// A log that has been read and validated, but not yet repaired.
struct ValidatedLog {
    segments: Vec<SegmentName>,
    raw_metadata: Vec<u8>,
    end: LogEnd,
    mark: Option<SyncedMark>,
    replay: Replay,
}

impl ValidatedLog {
    /// Replays the log after snapshot `from` without modifying it. `mode` applies to the last
    /// segment, which stays open.
    fn read(
        reader: LogReader<'_>,
        from: Option<&SnapshotMeta>,
        mode: OpenMode,
    ) -> Result<Self, WalError> {
        let from = from.cloned().unwrap_or_default();
        let LogReader { fs, dir, .. } = reader;
        let mark = reader.mark()?;
        let segments = segment::list(fs, dir)?;

        // Skip earlier segments, so that corruption in them does not prevent startup.
        let no_segment = || WalError::NoSegment { dir: dir.to_owned(), index: from.index };
        let position = segment::position_of(&segments, from.index).ok_or_else(no_segment)?;
        let scan = LogScan { fs, dir, segments: &segments[position..], mark, mode };
        let mut replayer = Replayer::new(from.clone());
        let end = scan.run(&mut |record, location| replayer.record(record, location))?;

        // Keep the raw bytes: etcd rejects a log whose segments have different metadata bytes.
        let raw_metadata = replayer.metadata.take().expect("a segment header contains metadata");
        let metadata = record::decode_metadata(&raw_metadata).map_err(|error| {
            WalError::Corrupt { path: end.path.clone(), offset: 0, reason: error.0 }
        })?;

        let mut replay = replayer.finish(metadata)?;
        replay.repaired = end.leftover.map(|leftover| Repair {
            file: end.path.clone(),
            offset: end.offset,
            dropped_bytes: leftover - end.offset,
        });
        Ok(Self { segments, raw_metadata, end, mark, replay })
    }

    /// Zeroes any torn tail, so that it cannot be mistaken for records after later appends, and
    /// makes the rest of the log durable.
    ///
    /// A crashed process may have left records only in the page cache. After a failed sync, the
    /// kernel may even consider those pages clean. Everything after the synced mark is therefore
    /// rewritten.
    fn make_durable(&self, fs: &dyn FileSystem, dir: &Path) -> Result<(), WalError> {
        let LogEnd { file, path, offset, leftover, .. } = &self.end;
        if let Some(leftover) = leftover {
            write_zeros(&**file, *offset, *leftover).context("clear the end of", path)?;
        }

        // A mark in an earlier segment needs no rewrite. Either the process crashed before moving
        // the mark, and this segment has only its synced header, or the machine crashed, and all
        // data was read from disk.
        if let Some(mark) = self.mark
            && mark.sequence == self.end.name.sequence
        {
            let mut window = vec![0; REWRITE_BYTES.value() as usize];
            let mut at = mark.offset;
            while at < *offset {
                let count = REWRITE_BYTES.cap(offset - at);
                let part = &mut window[..count as usize];
                file.read_exact_at(part, at).context("read", path)?;
                // Rewriting the same bytes dirties the pages, so that the sync cannot skip them.
                file.write_at(part, at).context("write", path)?;
                at += count;
            }
        }

        file.sync_data().context("sync", path)?;
        // The last segment's directory entry may not be durable either.
        fs.sync_dir(dir).context("sync", dir)
    }
}

/// Fails if `dir` has no segment. `from` only supplies the index for the error.
fn ensure_exists(
    fs: &dyn FileSystem,
    dir: &Path,
    from: Option<&SnapshotMeta>,
) -> Result<(), WalError> {
    if Wal::exists(fs, dir)? {
        return Ok(());
    }
    let index = from.map_or(Index::ZERO, |from| from.index);
    Err(WalError::NoSegment { dir: dir.to_owned(), index })
}

/// Holds the directory and tail segment locks of a log that is not open.
#[derive(Debug)]
struct LogLock {
    dir: Arc<dyn Lock>,
    _tail: Box<dyn Lock>,
}

impl Lock for LogLock {
    fn name_status(&self, path: &Path) -> NameStatus {
        self.dir.name_status(path)
    }
}

/// Locks the directory against other quoin processes on this machine, even if it has no segment.
pub(crate) fn lock_dir(fs: &dyn FileSystem, dir: &Path) -> Result<Arc<dyn Lock>, WalError> {
    lock_in(fs, dir, dir).map(Arc::from)
}

/// Locks the last segment against etcd, which always locks it, and against quoin on other NFS
/// clients.
fn lock_tail(fs: &dyn FileSystem, dir: &Path) -> Result<Box<dyn Lock>, WalError> {
    let no_segment = || WalError::NoSegment { dir: dir.to_owned(), index: Index::ZERO };
    let tail = segment::list(fs, dir)?.pop().ok_or_else(no_segment)?;
    lock_in(fs, dir, &tail.path(dir))
}

/// Locks `path` without waiting. If it is already locked, reports the log in `dir` as in use.
fn lock_in(fs: &dyn FileSystem, dir: &Path, path: &Path) -> Result<Box<dyn Lock>, WalError> {
    match fs.lock(path) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            Err(WalError::Locked { dir: dir.to_owned() })
        }
        other => other.context("lock", path),
    }
}
