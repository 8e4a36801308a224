//! Log positions that identify a log's history.
//!
//! Index and term do not identify a history: a log that was rolled back and rewritten reuses both.
//! The running checksum does, because quoin and etcd only append to a log, and the checksum covers
//! every record since the log was created.

use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use quoin_raft::{Index, SnapshotMeta};
use quoin_vfs::{FileSystem, OpenMode};

use crate::entry::EntryRef;
use crate::mark::SyncedMark;
use crate::record::WalRecordKind;
use crate::scan::LogScan;
use crate::{LogReader, Wal, WalError, segment};

/// A record boundary in the log, with the running checksum at that point.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WalPosition {
    /// The sequence number of the segment.
    pub sequence: u64,
    /// The byte offset in the segment.
    pub offset: u64,
    /// The running checksum of all preceding records, across all segments.
    pub checksum: u32,
}

/// The position of an open log's last sync, for other threads.
///
/// Unlike the synced mark, it does not depend on a write that a full disk can reject.
#[derive(Clone, Debug, Default)]
pub struct DurablePosition(Arc<Mutex<WalPosition>>);

impl DurablePosition {
    /// Returns the current position.
    #[must_use]
    pub fn get(&self) -> WalPosition {
        *self.0.lock()
    }

    pub(crate) fn set(&self, position: WalPosition) {
        let mut durable = self.0.lock();
        debug_assert!(
            (position.sequence, position.offset) >= (durable.sequence, durable.offset),
            "the durable position never moves back"
        );
        *durable = position;
    }
}

impl Wal {
    /// Returns a handle that follows the position of the last sync.
    #[must_use]
    pub fn durable_position(&self) -> DurablePosition {
        self.durable.clone()
    }

    /// Returns the position after the last appended record. It becomes durable with the next sync.
    #[must_use]
    pub fn position(&self) -> WalPosition {
        WalPosition {
            sequence: self.segments.last().expect("a log has a tail").sequence,
            offset: self.tail.end + self.encoder.buffer.len() as u64,
            checksum: self.encoder.checksum(),
        }
    }

    /// Appends a snapshot record for a restored state, which this log's entries did not produce.
    /// `digest` identifies that state, so that logs restored from different states have different
    /// checksums.
    ///
    /// # Errors
    /// Fails if an earlier write or sync failed.
    pub fn append_restored(
        &mut self,
        snapshot: &SnapshotMeta,
        digest: u32,
    ) -> Result<(), WalError> {
        if self.failed {
            return Err(WalError::Failed);
        }

        self.encoder.put_restored(snapshot, digest);
        self.last = self.last.max(snapshot.index);
        Ok(())
    }
}

/// Returns the position of the last sync, if the synced mark records it. Safe to call while the log
/// is open for writing.
///
/// # Errors
/// Fails if the mark file is unreadable.
pub fn synced_position(fs: &dyn FileSystem, dir: &Path) -> Result<Option<WalPosition>, WalError> {
    // Retry, because a read that races with a write of the mark can be torn.
    const ATTEMPTS: usize = 3;
    for _ in 0..ATTEMPTS {
        if let Some(SyncedMark { sequence, offset, checksum: Some(checksum) }) =
            SyncedMark::read(fs, dir)?
        {
            return Ok(Some(WalPosition { sequence, offset, checksum }));
        }
    }
    Ok(None)
}

/// Returns true if the log passes through `position` and no later record overwrites an entry at or
/// before `index`. Does not lock or modify the log.
///
/// # Errors
/// Fails if the position's segment is missing, or the log from that segment on is corrupt or
/// unreadable.
pub fn continues(
    fs: &dyn FileSystem,
    dir: &Path,
    position: WalPosition,
    index: Index,
) -> Result<bool, WalError> {
    match LogReader::new(fs, dir).passage(position, index)? {
        Passage::Through => Ok(true),
        Passage::Elsewhere | Passage::EndsInSegment => Ok(false),
        Passage::EndsBeforeSegment => Err(missing(dir, position)),
    }
}

fn missing(dir: &Path, position: WalPosition) -> WalError {
    WalError::MissingSegment { dir: dir.to_owned(), sequence: position.sequence }
}

/// How a log relates to a position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Passage {
    /// The log passes through the position.
    Through,
    /// The log has other records there, or overwrites an earlier entry afterward.
    Elsewhere,
    /// The log stops before the position, in the same segment.
    EndsInSegment,
    /// The log stops in an earlier segment.
    EndsBeforeSegment,
}

impl LogReader<'_> {
    /// Compares the log's running checksum at `position` with the expected one, to check that the
    /// log continues a state whose last entry is `index`.
    ///
    /// The result is `Elsewhere` if they differ, or if a later record overwrites an entry up to
    /// `index`.
    ///
    /// # Errors
    /// Fails if the position's segment is gone, or the log from there on is corrupt or unreadable.
    pub fn passage(self, position: WalPosition, index: Index) -> Result<Passage, WalError> {
        let Self { fs, dir, .. } = self;
        let mark = self.mark()?;
        let segments = segment::list(fs, dir)?;
        let WalPosition { sequence, offset, checksum } = position;
        if segments.last().is_some_and(|last| last.sequence < sequence) {
            return Ok(Passage::EndsBeforeSegment);
        }

        let first = segments.iter().position(|name| name.sequence == sequence);
        let first = first.ok_or_else(|| missing(dir, position))?;
        let path = segments[first].path(dir);
        let scan = LogScan { fs, dir, segments: &segments[first..], mark, mode: OpenMode::Read };

        let mut checksum_at_position = None;
        let mut is_replaced = false;
        let end = scan.run(&mut |record, location| {
            if location.offset < offset && location.path.as_os_str() == path.as_os_str() {
                checksum_at_position = Some(record.checksum);
            } else if record.kind == WalRecordKind::Entry {
                // etcd's `--force-new-cluster` overwrites entries without a new term.
                let entry = EntryRef::decode(record.payload);
                let entry = entry.map_err(|error| location.corrupt(error.0))?;
                is_replaced |= entry.index <= index;
            }
            Ok(())
        })?;

        if end.name.sequence == sequence && end.offset < offset {
            Ok(Passage::EndsInSegment)
        } else if checksum_at_position == Some(checksum) && !is_replaced {
            Ok(Passage::Through)
        } else {
            Ok(Passage::Elsewhere)
        }
    }
}
