//! What keeps a member from starting.

use std::io;

use quoin_node::RecoverError;
use quoin_node::etcd_db::EtcdDbError;
use thiserror::Error;

/// Why a member cannot start. The text is for the operator.
#[derive(Debug, Error)]
pub enum BootError {
    /// The initial cluster does not fit this member.
    #[error("{0}")]
    Bootstrap(String),
    /// A discovery service did not let this member in.
    #[error("failed to join discovery cluster ({0})")]
    Discovery(String),
    /// A listener cannot be bound.
    #[error("listen {network} {address}: bind: {reason}")]
    Listen {
        /// The kind of network.
        network: &'static str,
        /// Where.
        address: String,
        /// Why.
        reason: String,
    },
    /// The data-dir is damaged or in use.
    #[error(transparent)]
    Recover(#[from] RecoverError),
    /// Another process uses the data directory, or its database cannot be created.
    #[error(transparent)]
    Database(#[from] EtcdDbError),
    /// A certificate, a key or another TLS setting is unusable.
    #[error("{0}")]
    Tls(String),
    /// The settings of backups are wrong.
    #[error(transparent)]
    Backup(#[from] quoin_backup::Error),
    /// It has been logged already, in words that say all.
    #[error("see the log")]
    Logged,
    /// The operating system refuses a directory, a thread, a socket or a signal handler.
    #[error("{0}")]
    System(#[from] io::Error),
}
