//! The error of writing a view in etcd's format.

use quoin_api::error::Error;
use quoin_bbolt::WriteError;

/// An error from exporting a view as a database file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExportError {
    /// A stored record is unreadable or corrupt.
    #[error(
        "{0}: a stored record cannot be read; `etcdutl salvage` names its key and recovers the rest"
    )]
    Read(#[from] Error),
    /// A row violates the limits of the bbolt format.
    #[error("the state does not fit into a database file: {0}")]
    Write(#[from] WriteError),
}
