//! Why a file with a state in it cannot be used: the one error of all that reads and writes such
//! files.

use std::io;
use std::path::PathBuf;

/// The error number of a failed device. `io::ErrorKind` has no variant for it.
const EIO: i32 = 5;

/// A checkpoint cannot be written or read.
#[derive(Debug, thiserror::Error)]
pub enum CheckpointError {
    /// The file system failed.
    #[error("{}: {source}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// What the file system says.
        source: io::Error,
    },
    /// The file is not what was written.
    #[error("{} is damaged at byte {offset}: {what}", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// Where in it.
        offset: u64,
        /// What is wrong.
        what: &'static str,
    },
    /// The file was written by another release, in a form that this one does not know.
    #[error("{} has format version {version}, which this release does not know", path.display())]
    Version {
        /// The file.
        path: PathBuf,
        /// The version it has.
        version: u32,
    },
}

impl CheckpointError {
    /// Returns true if a file is not what was written, is gone, or fails with `EIO`.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Damaged { .. } => true,
            Self::Io { source, .. } => {
                source.kind() == io::ErrorKind::NotFound || source.raw_os_error() == Some(EIO)
            }
            Self::Version { .. } => false,
        }
    }
}
