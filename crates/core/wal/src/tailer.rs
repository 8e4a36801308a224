//! Follows the committed entries of a log while another thread or process writes it.
//!
//! Invariants:
//! - Entries are returned in order, without gaps, and only once they are known to be committed. An
//!   entry that a later leader overwrites is never returned.
//! - The tailer never writes, locks or keeps open any file, so it never blocks the writer.
//!
//! See [`Wal::keep_segments`](crate::Wal) for retaining segments until they are read.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use quoin_raft::{Entry, EntryId, Index};
use quoin_vfs::{FileSystem, OpenMode, Threshold};

use crate::WalMetadata;
use crate::entry::decode_entry;
use crate::error::{IoContext, WalError};
use crate::reader::{ReadStep, Stop, WalSegmentReader};
use crate::record::{self, WalRecord, WalRecordKind};
use crate::segment::{self, SegmentName};
use crate::wire::DecodeError;

/// Approximate number of bytes read from a segment per batch.
const READ_AHEAD_BYTES: Threshold<u64> = Threshold::new("wal: tailer batch", 1 << 20, 2000);
/// Memory limit for entries that are buffered until a record commits them.
const UNCOMMITTED_BYTES_MAX: usize = 512 << 20;

/// A cursor that returns the committed entries of a log as it grows.
#[derive(Debug)]
pub struct Tailer {
    dir: PathBuf,
    segment: SegmentName,
    /// The position of the next record.
    next: TailerPosition,
    /// The position of the previous record, if it is in the current segment.
    previous: Option<TailerPosition>,
    metadata: Option<WalMetadata>,
    /// The index after which the tailer started reading.
    start: Index,
    /// Index of the last entry returned.
    returned: Index,
    commit: Index,
    /// Entries after `returned` that have been read but not yet returned.
    pending: VecDeque<TailedEntry>,
    pending_bytes: usize,
}

/// A committed entry, with the log's running checksum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TailedEntry {
    /// The entry.
    pub entry: Entry,
    /// The log's running checksum through this entry. It distinguishes logs with the same member,
    /// indexes and terms, which occur after a restore.
    pub checksum: u32,
}

/// An error from tailing a log.
#[derive(Debug, thiserror::Error)]
pub enum TailError {
    /// A file is currently unreadable. The caller may retry.
    #[error(transparent)]
    Io(#[from] WalError),
    /// The next entry is permanently unavailable.
    #[error("the log cannot be read after entry {after}: {reason}")]
    Lost {
        /// Index of the last entry returned.
        after: Index,
        /// The reason why the entry is unavailable.
        reason: &'static str,
    },
}

#[derive(Clone, Copy, Debug, Default)]
struct TailerPosition {
    offset: u64,
    /// The running checksum of all records before `offset`.
    checksum: Option<u32>,
}

const REMOVED: &str = "the segment with the next entry was removed";

impl Tailer {
    /// Opens a tailer that returns the entries after index `after`.
    ///
    /// # Errors
    /// Fails if the directory is unreadable, or if the segment with the next entry was removed.
    pub fn open(fs: &dyn FileSystem, dir: &Path, after: Index) -> Result<Self, TailError> {
        let segments = segment::list(fs, dir)?;
        let position = segment::position_of(&segments, after.next());
        let position = position.ok_or(TailError::Lost { after, reason: REMOVED })?;

        let mut tailer = Self {
            dir: dir.to_owned(),
            segment: segments[position],
            next: TailerPosition::default(),
            previous: None,
            metadata: None,
            start: after,
            returned: after,
            commit: after,
            pending: VecDeque::new(),
            pending_bytes: 0,
        };
        tailer.read_ahead(fs)?;
        Ok(tailer)
    }

    /// Returns the log's owner, or `None` if the segment header is corrupt.
    pub fn metadata(&self) -> Option<WalMetadata> {
        self.metadata
    }

    /// Returns the next entry, or `None` if it is not yet written or committed.
    ///
    /// `committed` is an entry that the caller knows to be committed. etcd buffers its latest
    /// commit index until the next write, so the log alone would withhold the last entries.
    ///
    /// # Errors
    /// See [`TailError`].
    pub fn next(
        &mut self,
        fs: &dyn FileSystem,
        committed: EntryId,
    ) -> Result<Option<TailedEntry>, TailError> {
        loop {
            // By Raft's log matching property, equal index and term imply equal earlier entries.
            if self.is_pending(committed) {
                self.commit = self.commit.max(committed.index);
            }

            if self.returned < self.commit
                && let Some(tailed) = self.pending.pop_front()
            {
                debug_assert_eq!(tailed.entry.index, self.returned.next(), "no entry is skipped");
                self.pending_bytes -= tailed.bytes();
                self.returned = tailed.entry.index;
                return Ok(Some(tailed));
            }

            if !self.read_ahead(fs)? {
                return Ok(None);
            }
        }
    }

    /// Checks that the log was not removed or replaced since the last read.
    ///
    /// # Errors
    /// See [`TailError`].
    pub fn check(&self, fs: &dyn FileSystem) -> Result<(), TailError> {
        if !segment::list(fs, &self.dir)?.contains(&self.segment) {
            return Err(self.lost(REMOVED));
        }

        let Some(previous) = self.previous else { return Ok(()) };
        let path = self.segment.path(&self.dir);
        let file = fs.open(&path, OpenMode::Read).context("open", &path)?;
        let reader = WalSegmentReader::new(&*file, &path, previous.checksum)?;
        match reader.starting_at(previous.offset).next()? {
            ReadStep::Record(record) if Some(record.checksum) == self.next.checksum => Ok(()),
            ReadStep::Record(_) | ReadStep::Stop(_) => {
                Err(self.lost("it was replaced by another log"))
            }
        }
    }

    /// Reads the next batch of records. Returns false at the end of the log.
    fn read_ahead(&mut self, fs: &dyn FileSystem) -> Result<bool, TailError> {
        self.check(fs)?;

        // List before reading: a segment is only known to be complete once its successor exists.
        let successor = segment::list(fs, &self.dir)?.into_iter().find(|it| *it > self.segment);
        let path = self.segment.path(&self.dir);
        let file = fs.open(&path, OpenMode::Read).context("open", &path)?;
        let start_offset = self.next.offset;
        let mut reader =
            WalSegmentReader::new(&*file, &path, self.next.checksum)?.starting_at(start_offset);

        while !READ_AHEAD_BYTES.is_reached(self.next.offset - start_offset) {
            let processed = match (reader.next()?, successor) {
                (ReadStep::Record(record), _) => self.process_record(&record),
                // In the last segment, a record that is being written can look torn or corrupt.
                (ReadStep::Stop(_), None) => break,
                (ReadStep::Stop(Stop::End), Some(successor)) => {
                    // Keep the running checksum, so that a missing segment is detected.
                    self.segment = successor;
                    self.previous = None;
                    self.next.offset = 0;
                    return Ok(true);
                }
                (ReadStep::Stop(_), Some(_)) => Err(DecodeError("a record is corrupt")),
            };
            match processed {
                Ok(()) => {}
                // Return the preceding entries first. The next call reports this error.
                Err(_) if self.next.offset > start_offset => break,
                Err(DecodeError(reason)) => return Err(self.lost(reason)),
            }

            self.previous = Some(self.next);
            self.next = TailerPosition { offset: reader.offset(), checksum: reader.checksum() };
        }
        Ok(self.next.offset > start_offset)
    }

    /// Processes one record. Leaves the state unchanged on error.
    fn process_record(&mut self, record: &WalRecord<'_>) -> Result<(), DecodeError> {
        match record.kind {
            WalRecordKind::Checksum => {}
            WalRecordKind::Metadata => {
                self.metadata = Some(record::decode_metadata(record.payload)?)
            }
            WalRecordKind::State => {
                // A commit index beyond the last entry belongs to a snapshot that replaces the
                // entries.
                let commit = record::decode_state(record.payload)?.commit;
                if commit <= self.last() {
                    self.commit = self.commit.max(commit);
                }
            }
            WalRecordKind::Snapshot => {
                let snapshot = record::decode_snapshot(record.payload)?;
                if snapshot.index > self.returned && !self.is_pending(snapshot.id()) {
                    return Err(DecodeError("a snapshot from the leader replaced the entries"));
                }
            }
            WalRecordKind::Entry => {
                let entry = decode_entry(&Bytes::copy_from_slice(record.payload))?;
                self.append(TailedEntry { entry, checksum: record.checksum })?;
            }
        }
        Ok(())
    }

    /// Buffers an entry read from the log until it is known to be committed. An entry at or before
    /// the tailer's start only discards the buffered ones.
    fn append(&mut self, tailed: TailedEntry) -> Result<(), DecodeError> {
        let index = tailed.entry.index;
        // etcd's `--force-new-cluster` drops the entries after the persisted commit index.
        if index <= self.commit && self.commit > self.start {
            return Err(DecodeError("committed entries were overwritten"));
        }
        if index > self.last().next() {
            return Err(DecodeError("entries are missing"));
        }
        if self.pending_bytes > UNCOMMITTED_BYTES_MAX {
            return Err(DecodeError("more than 512 MiB of entries are not committed"));
        }

        // An entry overwrites the log from its index on.
        let kept = self.pending.partition_point(|it| it.entry.index < index);
        let replaced_bytes: usize = self.pending.drain(kept..).map(|it| it.bytes()).sum();
        self.pending_bytes -= replaced_bytes;

        if index > self.returned {
            self.pending_bytes += tailed.bytes();
            self.pending.push_back(tailed);
        }
        Ok(())
    }

    /// Returns true if an entry with this index and term has been read but not yet returned.
    fn is_pending(&self, id: EntryId) -> bool {
        let position = id.index.0.checked_sub(self.returned.next().0);
        let found = position.and_then(|position| self.pending.get(position as usize));
        found.is_some_and(|tailed| tailed.entry.term == id.term)
    }

    /// Returns the index of the last buffered entry, or of the last returned one if there is none.
    fn last(&self) -> Index {
        self.returned + self.pending.len() as u64
    }

    /// Returns the error for a log whose next entry is permanently unavailable.
    fn lost(&self, reason: &'static str) -> TailError {
        TailError::Lost { after: self.returned, reason }
    }
}

impl TailedEntry {
    /// Returns the approximate memory that the entry uses, for buffer limits.
    pub(crate) fn bytes(&self) -> usize {
        size_of::<Self>() + self.entry.data.len()
    }
}
