//! Positions that identify the history of a log.
//!
//! Index and term do not identify a history: a log that was rolled back and written again reuses
//! both. The running checksum does, because quoin and etcd only ever append to a log, and it covers
//! every record since the log was created.

use std::path::Path;

use bytes::Bytes;
use quoin_raft::{Index, SnapshotMeta};
use quoin_vfs::{FileSystem, OpenMode};

use crate::entry::decode_entry;
use crate::mark::Mark;
use crate::record::Kind;
use crate::scan::Scan;
use crate::{Wal, WalError, segment};

/// The end of a record, and the running checksum there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// The sequence number of the segment.
    pub sequence: u64,
    /// The offset in the segment.
    pub offset: u64,
    /// The checksum of all records before the offset, in all segments.
    pub checksum: u32,
}

impl Wal {
    /// Returns the end of the last appended record. It is durable after the next sync.
    #[must_use]
    pub fn position(&self) -> Position {
        Position {
            sequence: self.segments.last().expect("a log has a tail").sequence,
            offset: self.tail.end + self.encoder.buffer.len() as u64,
            checksum: self.encoder.checksum(),
        }
    }

    /// Appends the snapshot record of a state that the entries of this log did not produce.
    /// `digest` identifies the state, so that logs of different states have different checksums.
    ///
    /// # Errors
    /// If the log failed before.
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

/// Returns the position of the last sync, if the synced mark records it. The log may be open.
///
/// # Errors
/// If the mark cannot be read.
pub fn synced_position(fs: &dyn FileSystem, dir: &Path) -> Result<Option<Position>, WalError> {
    // A read that overlaps a write of the mark can be torn.
    const ATTEMPTS: usize = 3;
    for _ in 0..ATTEMPTS {
        if let Some(Mark { sequence, offset, checksum: Some(checksum) }) = Mark::read(fs, dir)? {
            return Ok(Some(Position { sequence, offset, checksum }));
        }
    }
    Ok(None)
}

/// Returns true if the log passes through `position` and does not replace an entry up to `index`
/// after it. Changes nothing and takes no lock.
///
/// # Errors
/// If the segment of the position is missing, or the log from there on is corrupt or unreadable.
pub fn continues(
    fs: &dyn FileSystem,
    dir: &Path,
    position: Position,
    index: Index,
) -> Result<bool, WalError> {
    let mark = Mark::read(fs, dir)?;
    let segments = segment::list(fs, dir)?;
    let Position { sequence, offset, checksum } = position;
    let first = segments.iter().position(|name| name.sequence == sequence);
    let first = first.ok_or_else(|| WalError::MissingSegment { dir: dir.to_owned(), sequence })?;
    let path = segments[first].path(dir);
    let scan = Scan { fs, dir, segments: &segments[first..], mark, mode: OpenMode::Read };
    let (mut found, mut is_replaced) = (None, false);
    scan.run(&mut |record, place| {
        if place.offset < offset && place.path.as_os_str() == path.as_os_str() {
            found = Some(record.checksum);
        } else if record.kind == Kind::Entry {
            // etcd's --force-new-cluster overwrites entries without a new term.
            let entry = decode_entry(&Bytes::copy_from_slice(record.payload));
            is_replaced |= entry.map_err(|error| place.corrupt(error.0))?.index <= index;
        }
        Ok(())
    })?;
    Ok(found == Some(checksum) && !is_replaced)
}
