//! The error type for reading and writing checkpoints and segments.

use std::io;
use std::path::{Path, PathBuf};

use crate::history::segment;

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

    /// Returns true if a segment or value file exists but is corrupt. Unlike the index, these files
    /// cannot be rewritten from memory.
    #[must_use]
    pub fn is_value_corruption(&self) -> bool {
        let name = self.path().file_name().unwrap_or_default().to_string_lossy();
        self.is_corruption() && !self.is_not_found() && segment::parse_either(&name).is_some()
    }

    fn is_not_found(&self) -> bool {
        matches!(self, Self::Io { source, .. } if source.kind() == io::ErrorKind::NotFound)
    }

    /// Returns true if the error indicates data loss: a corrupt file, a missing file or `EIO`.
    #[must_use]
    pub fn is_corruption(&self) -> bool {
        match self {
            Self::Corrupt { .. } => true,
            Self::Io { source, .. } => self.is_not_found() || source.raw_os_error() == Some(EIO),
            Self::Version { .. } => false,
        }
    }
}
