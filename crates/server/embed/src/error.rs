//! The errors of an embedded server.

use std::time::Duration;

/// Why a server did not start, or has stopped.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A setting is unknown, invalid or not available in an embedded server.
    #[error("invalid configuration: {0}")]
    Config(String),
    /// Startup failed, for example because a port or the data directory is in use.
    #[error("cannot start the server: {0}")]
    Start(String),
    /// The server was not ready within this time.
    #[error("the server is not ready after {0:?}; it needs a majority of the cluster's members")]
    NotReady(Duration),
    /// The server stopped itself to protect its data, for example after a failed disk write.
    #[error("the server has failed: {0}")]
    Failed(String),
    /// The member was removed from its cluster.
    #[error("the member was removed from the cluster")]
    Removed,
}
