//! The error type for reading and writing checkpoints and segments.

use std::io;
use std::path::{Path, PathBuf};

/// The errno for a device I/O error. `io::ErrorKind` has no variant for it.
const EIO: i32 = 5;

/// An error from reading or writing a checkpoint or a segment.
#[derive(Debug, thiserror::Error)]
pub enum CheckpointError {
    /// A file system operation failed.
    #[error("{}: {source}", path.display())]
    Io {
        /// Path of the file or directory.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The file is corrupt.
    #[error("{} is corrupt at byte {offset}: {what}", path.display())]
    Corrupt {
        /// Path of the corrupt file.
        path: PathBuf,
        /// Byte offset at which the corruption was detected.
        offset: u64,
        /// A description of the corruption.
        what: &'static str,
    },
    /// The file has a format version that this release does not support.
    #[error("{} has format version {version}, which this release does not know", path.display())]
    Version {
        /// Path of the file.
        path: PathBuf,
        /// The file's format version.
        version: u32,
    },
}

impl CheckpointError {
    /// Returns the path of the file or directory that caused the error.
    #[must_use]
    pub fn path(&self) -> &Path {
        let (Self::Io { path, .. } | Self::Corrupt { path, .. } | Self::Version { path, .. }) =
            self;
        path
    }

    /// Returns true if the disk had no space for a write.
    #[must_use]
    pub fn is_full(&self) -> bool {
        matches!(self, Self::Io { source, .. } if quoin_vfs::is_full(source))
    }

    /// Returns true if the error indicates data loss: a corrupt file, a missing file or `EIO`.
    #[must_use]
    pub fn is_corruption(&self) -> bool {
        match self {
            Self::Corrupt { .. } => true,
            Self::Io { source, .. } => {
                source.kind() == io::ErrorKind::NotFound || source.raw_os_error() == Some(EIO)
            }
            Self::Version { .. } => false,
        }
    }
}
