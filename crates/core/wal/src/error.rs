//! Errors from WAL operations.

use std::io;
use std::path::{Path, PathBuf};

use quoin_raft::{Index, Term};

/// The errno for a device I/O error. `io::ErrorKind` has no variant for it.
const EIO: i32 = 5;

/// An error from creating, opening or writing the WAL.
#[derive(Debug, thiserror::Error)]
pub enum WalError {
    /// A file system operation failed.
    #[error("cannot {action} {path:?}: {source}")]
    Io {
        /// The failed operation, as a verb phrase.
        action: &'static str,
        /// Path of the file or directory.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The disk has no space for a write. The records stay buffered, and the call can be repeated.
    #[error("cannot write {path:?}: {source}")]
    Full {
        /// Path of the segment.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// Another process replaced the last segment, or deleted it with its directory.
    #[error(
        "{path:?} was deleted or replaced while the member ran, so a restart would lose further \
         writes; stop a member before changing its files"
    )]
    Displaced {
        /// Path of the segment.
        path: PathBuf,
    },
    /// An earlier write or sync failed, so the on-disk state is unknown until the log is reopened.
    #[error("the log rejects writes after an earlier failure; restart the member")]
    Failed,
    /// The log is locked by another process, or by an unfinished background job of this process.
    #[error("the log in {dir:?} is in use by another process")]
    Locked {
        /// The WAL directory.
        dir: PathBuf,
    },
    /// The directory already contains a log.
    #[error("a log already exists in {dir:?}")]
    Exists {
        /// The WAL directory.
        dir: PathBuf,
    },
    /// No segment covers the requested start index.
    #[error("no segment in {dir:?} begins at or before index {index}")]
    NoSegment {
        /// The WAL directory.
        dir: PathBuf,
        /// The requested start index.
        index: Index,
    },
    /// A segment is missing from the middle or the end of the log.
    #[error(
        "segment {sequence:016x} is missing in {dir:?}; restore the file, or replace this member"
    )]
    MissingSegment {
        /// The WAL directory.
        dir: PathBuf,
        /// The sequence number of the missing segment.
        sequence: u64,
    },
    /// A segment is corrupt in a way that a torn write cannot explain.
    #[error(
        "{path:?} is corrupt at offset {offset}: {reason}; nothing was changed; restore \
         an intact copy of the log, or remove this member from the cluster and add it \
         again with an empty directory, or restore a snapshot if it is the only member; \
         `etcdutl salvage` recovers the intact keys"
    )]
    Corrupt {
        /// Path of the segment.
        path: PathBuf,
        /// Offset of the first invalid record.
        offset: u64,
        /// A description of the corruption.
        reason: &'static str,
    },
    /// There is a gap in the entry indexes.
    #[error("{path:?} at offset {offset}: found entry {found}, but expected {expected}")]
    EntryGap {
        /// Path of the segment.
        path: PathBuf,
        /// Offset of the entry's record.
        offset: u64,
        /// The highest valid index for the next entry.
        expected: Index,
        /// The actual index of the entry.
        found: Index,
    },
    /// An entry has a lower term than its predecessor, which is impossible in a valid Raft log.
    #[error("entry {index} has a lower term than the previous entry: the log is corrupt")]
    TermOrder {
        /// The index of the entry with the lower term.
        index: Index,
    },
    /// The log has a different term than the starting snapshot at the snapshot's index.
    #[error(
        "the snapshot at index {index} is of term {term}, but the log has a committed entry of \
         term {found} there; the snapshot does not belong to this log"
    )]
    SnapshotMismatch {
        /// The index of the snapshot.
        index: Index,
        /// The term of the snapshot.
        term: Term,
        /// The term that the log has at that index.
        found: Term,
    },
    /// The log has neither an entry nor a snapshot record at the starting snapshot's index.
    #[error(
        "the log has neither an entry nor a snapshot at index {index}: the state there does not \
         belong to this log"
    )]
    SnapshotMissing {
        /// The index of the snapshot.
        index: Index,
    },
    /// A later snapshot replaced the log, so the entries after the starting snapshot are gone.
    #[error(
        "the log cannot be read from index {from}: it was replaced by the snapshot at {needed}"
    )]
    StaleSnapshot {
        /// The requested start index.
        from: Index,
        /// The index of the snapshot that replaced the log.
        needed: Index,
    },
    /// The commit index is beyond the last entry of the log.
    #[error("index {commit} is committed, but the log ends at {last}: entries were lost")]
    CommitBeyondLog {
        /// The commit index of the hard state.
        commit: Index,
        /// The last index of the log.
        last: Index,
    },
    /// An entry exceeds the maximum record size. Nothing was written.
    #[error("entry {index} has {bytes} bytes, more than a record can hold")]
    TooLarge {
        /// The index of the entry.
        index: Index,
        /// The size of the entry's payload.
        bytes: usize,
    },
}

impl WalError {
    /// Returns true if the segments are intact, but do not connect to the requested start.
    #[must_use]
    pub fn is_gap(&self) -> bool {
        matches!(
            self,
            Self::MissingSegment { .. }
                | Self::NoSegment { .. }
                | Self::SnapshotMissing { .. }
                | Self::StaleSnapshot { .. }
        )
    }

    /// Returns true if the error indicates corrupt or inconsistent files, so that retrying will not
    /// help.
    #[must_use]
    pub fn is_corruption(&self) -> bool {
        match self {
            Self::MissingSegment { .. }
            | Self::NoSegment { .. }
            | Self::Corrupt { .. }
            | Self::EntryGap { .. }
            | Self::TermOrder { .. }
            | Self::SnapshotMismatch { .. }
            | Self::SnapshotMissing { .. }
            | Self::StaleSnapshot { .. }
            | Self::CommitBeyondLog { .. } => true,
            Self::Io { source, .. } => source.raw_os_error() == Some(EIO),
            Self::Full { .. }
            | Self::Displaced { .. }
            | Self::Failed
            | Self::Locked { .. }
            | Self::Exists { .. }
            | Self::TooLarge { .. } => false,
        }
    }
}

/// Adds the operation and the path to an I/O error.
pub(crate) trait IoContext<T> {
    fn context(self, action: &'static str, path: &Path) -> Result<T, WalError>;

    /// Like `context`, for an operation that is safe to repeat if the disk was full.
    fn repeatable(self, action: &'static str, path: &Path) -> Result<T, WalError>;
}

impl<T> IoContext<T> for io::Result<T> {
    fn context(self, action: &'static str, path: &Path) -> Result<T, WalError> {
        self.map_err(|source| WalError::Io { action, path: path.to_owned(), source })
    }

    /// Like `context`, but reports a full disk as `WalError::Full`, which leaves the log usable so
    /// that the caller can repeat the operation.
    fn repeatable(self, action: &'static str, path: &Path) -> Result<T, WalError> {
        match self {
            Err(source) if quoin_vfs::is_full(&source) => {
                Err(WalError::Full { path: path.to_owned(), source })
            }
            other => other.context(action, path),
        }
    }
}
