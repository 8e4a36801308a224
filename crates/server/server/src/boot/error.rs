//! Startup errors.

use std::io;

use quoin_datadir::RecoverError;
use quoin_datadir::etcd_db::EtcdDbError;
use thiserror::Error;

/// An error that prevents a member from starting. Its message is meant for the operator.
#[derive(Debug, Error)]
pub enum BootError {
    /// Bootstrapping failed, for example because the initial cluster does not match this member.
    #[error("{0}")]
    Bootstrap(String),
    /// The data directory has the file `member/conceded`.
    #[error(
        "this member was forced while its cluster worked; to rejoin that cluster, remove \
         --force-new-cluster and move the data directory aside; to serve this member's data \
         instead, which stops that cluster, delete member/conceded"
    )]
    Conceded,
    /// The discovery service rejected this member.
    #[error("failed to join discovery cluster ({0})")]
    Discovery(String),
    /// A listener cannot be bound.
    #[error("listen {network} {address}: bind: {reason}")]
    Listen {
        /// The network type: `tcp` or `unix`.
        network: &'static str,
        /// The address that could not be bound.
        address: String,
        /// The operating system's error message.
        reason: String,
    },
    /// The data directory is corrupt or in use.
    #[error(transparent)]
    Recover(#[from] RecoverError),
    /// Another process uses the data directory, or its database cannot be created.
    #[error(transparent)]
    Database(#[from] EtcdDbError),
    /// A certificate, a key or another TLS setting is unusable.
    #[error("{0}")]
    Tls(String),
    /// The backup configuration is invalid.
    #[error(transparent)]
    Backup(#[from] quoin_backup::Error),
    /// The failure has already been logged in full.
    #[error("the reason is in the server's log")]
    Logged,
    /// The operating system failed to create a directory, thread, socket or signal handler.
    #[error("{0}")]
    System(#[from] io::Error),
}
