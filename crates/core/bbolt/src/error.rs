//! Errors from reading and writing bbolt files.

use std::io;
use std::path::PathBuf;

/// An error from reading a bbolt file.
#[derive(Debug, thiserror::Error)]
pub enum BboltError {
    /// A file system operation failed.
    #[error("cannot {action} {path:?}: {source}")]
    Io {
        /// The failed operation, as a verb.
        action: &'static str,
        /// Path of the file.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// Neither meta page is valid.
    #[error("{path:?} is not a bbolt file, or both of its meta pages are corrupt: {reason}")]
    NoMeta {
        /// Path of the file.
        path: PathBuf,
        /// The reason why the first meta page is invalid.
        reason: &'static str,
    },
    /// The file is a placeholder, written by a member that keeps no bbolt copy of its state.
    #[error(
        "{path:?} is a marker, not a database: the member keeps no copy of its data in this file. \
         Use `etcdctl snapshot save` on a running member, or `etcdutl export` on a stopped one"
    )]
    Placeholder {
        /// Path of the file.
        path: PathBuf,
    },
    /// The file is truncated.
    #[error("{path:?} is truncated: it has {bytes} bytes, but should have at least {expected}")]
    Truncated {
        /// Path of the file.
        path: PathBuf,
        /// Actual file size.
        bytes: u64,
        /// Minimum file size according to the meta page.
        expected: u64,
    },
    /// A page is corrupt.
    #[error("{path:?} is corrupt at page {page}: {reason}")]
    Corrupt {
        /// Path of the file.
        path: PathBuf,
        /// Number of the corrupt page.
        page: u64,
        /// The check that the page failed.
        reason: &'static str,
    },
}

/// An error from planning or writing a bbolt file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// The bucket is not in the layout, or was closed when a later bucket started.
    #[error("the bucket is unknown or already closed")]
    NoBucket,
    /// Bucket names or keys are not in strictly ascending order.
    #[error("buckets and keys must be in ascending order")]
    Order,
    /// A key is empty or too long.
    #[error("a key has {0} bytes, but must have 1 to {max}", max = crate::KEY_BYTES_MAX)]
    Key(usize),
    /// A value is too long.
    #[error("a value has {0} bytes, but must have at most {max}", max = crate::VALUE_BYTES_MAX)]
    Value(usize),
    /// The written pairs differ in number or size from the pairs used to compute the layout.
    #[error("the pairs do not match the planned layout")]
    LayoutMismatch,
}
