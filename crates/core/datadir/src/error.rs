//! Errors from recovering a data directory.

use std::path::{Path, PathBuf};

use quoin_raft::{Index, RestoreError};
use quoin_store::{CheckpointError, ClusterVersion};
use quoin_wal::{WalError, WalMetadata};
use thiserror::Error;

use crate::import::TakeoverError;
use crate::rebuild::RebuildError;

/// An error that prevents recovering a member from its data directory.
#[derive(Debug, Error)]
pub enum RecoverError {
    /// The WAL is corrupt or locked by another process.
    #[error(transparent)]
    Wal(#[from] WalError),
    /// A checkpoint cannot be loaded.
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    /// etcd's data cannot be imported.
    #[error(transparent)]
    Takeover(#[from] TakeoverError),
    /// The checkpoint, WAL and database do not belong together.
    #[error(transparent)]
    Mismatch(#[from] MismatchError),
    /// The WAL is missing, but other files show that it existed. Starting as a new member would
    /// lose this member's votes and acknowledged entries.
    #[error(
        "{store} belongs to a member whose log is not in {wal}: start it with the directory that \
         its log was written to (--wal-dir); if the log is lost, replace this member, or recover \
         the keys with `etcdutl salvage` if it is the only member"
    )]
    NoLog {
        /// The directory whose files show that a WAL existed.
        store: PathBuf,
        /// The expected WAL directory.
        wal: PathBuf,
    },
    /// A newer etcd has raised the cluster version.
    #[error(
        "the member of {wal} has the data of etcd {version}, which this release does not support: \
         start that etcd, run `etcdctl downgrade enable {major}.{minor}`, and wait until /version \
         shows {major}.{minor} for the cluster and the storage",
        major = ClusterVersion::NEWEST.major, minor = ClusterVersion::NEWEST.minor
    )]
    NewerVersion {
        /// The WAL directory.
        wal: PathBuf,
        /// The cluster version or the storage version.
        version: ClusterVersion,
    },
    /// The member detected corruption during a previous run.
    #[error("{path}: {reason}")]
    MarkedCorrupt {
        /// The corruption marker, or the corrupt directory.
        path: PathBuf,
        /// A description of the corruption.
        reason: String,
    },
    /// The files are the partial ones of a rebuild, so they can be neither forced nor exported.
    #[error(
        "this member is being rebuilt from its peers and its data is incomplete: to read its old \
         files or to force a new cluster, move {wal}, {store} and {snap} away, rename \
         {wal}.damaged, {store}.damaged and {snap}.damaged to these names, and remove {note}"
    )]
    RebuildInProgress {
        /// The WAL directory.
        wal: PathBuf,
        /// The checkpoint directory.
        store: PathBuf,
        /// The directory of the etcd database.
        snap: PathBuf,
        /// The rebuild marker file.
        note: PathBuf,
    },
    /// The cluster has removed this member, and autopilot is disabled.
    #[error(
        "this member was removed; restart it with --autopilot-size, or empty its data directory \
         and add it again ({marker} records the removal)"
    )]
    Removed {
        /// The marker file.
        marker: PathBuf,
    },
    /// The files of a corrupted member cannot be quarantined for a rebuild.
    #[error("cannot rebuild this member: {0}")]
    Rebuild(#[from] RebuildError),
    /// The WAL and the checkpoint contradict each other.
    #[error("the log does not continue the state: {0}")]
    Restore(#[from] RestoreError),
    /// A file system operation failed.
    #[error("failed to access {path}: {source}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        source: std::io::Error,
    },
}

impl RecoverError {
    /// Returns true if the error indicates corruption that the other members may be able to repair.
    /// See [`rebuild`](crate::rebuild).
    #[must_use]
    pub fn is_corruption(&self) -> bool {
        match self {
            Self::Wal(error) => error.is_corruption(),
            Self::Checkpoint(error) => error.is_corruption(),
            Self::Restore(error) => !matches!(error, RestoreError::Config(_)),
            // A rebuild would run under the other member's ID.
            Self::Mismatch(error) => !matches!(error, MismatchError::ForeignLog { .. }),
            Self::MarkedCorrupt { .. } => true,
            // The operator can fix a failed import, and a missing WAL may be on an unmounted disk.
            Self::Takeover(_)
            | Self::NoLog { .. }
            | Self::NewerVersion { .. }
            | Self::RebuildInProgress { .. }
            | Self::Removed { .. }
            | Self::Rebuild(_)
            | Self::Io { .. } => false,
        }
    }
}

/// A member's checkpoint, WAL and database do not belong together.
#[derive(Debug, Error)]
pub enum MismatchError {
    /// The WAL records a checkpoint, but no checkpoint exists.
    #[error(
        "the checkpoint is missing in {store:?}: the log in {wal:?} continues a state at index \
         {index}; put the file back, or replace this member, or restore a backup if it is the only \
         member"
    )]
    MissingCheckpoint {
        /// The checkpoint directory.
        store: PathBuf,
        /// The WAL directory.
        wal: PathBuf,
        /// The index of the newest snapshot record.
        index: Index,
    },
    /// The WAL and the checkpoint come from different histories.
    #[error(
        "{checkpoint:?} and the log in {wal:?} are different histories: one of them was replaced \
         or rolled back; put back all of the data directory from one copy, into an empty \
         directory, or replace this member"
    )]
    ForeignCheckpoint {
        /// The checkpoint file.
        checkpoint: PathBuf,
        /// The WAL directory.
        wal: PathBuf,
    },
    /// The WAL's last records differ from those that this member synced.
    #[error(
        "the last records of the log in {wal:?} differ from those this member wrote: a \
         segment comes from another copy of the directory; put back all of the data \
         directory from one copy, into an empty directory, or replace this member"
    )]
    ForeignTail {
        /// The WAL directory.
        wal: PathBuf,
    },
    /// The lineage file, which proves that the WAL continues the checkpoint, is corrupt or missing.
    #[error(
        "{file:?} is corrupt or missing, so the log in {wal:?} may be of another history than the \
         checkpoint; put the file back, or replace this member; if neither was replaced, remove \
         the corrupt file, or recover the keys with `etcdutl salvage`"
    )]
    NoLineage {
        /// The lineage file.
        file: PathBuf,
        /// The WAL directory.
        wal: PathBuf,
    },
    /// The database is ahead of the last entry in the WAL.
    #[error(
        "{database:?} is at index {index}, but the log in {wal:?} ends at {last}: the log lost \
         entries, or the database comes from elsewhere; put the right files back, or replace this \
         member, or restore the database with `etcdutl snapshot restore`"
    )]
    ShortLog {
        /// The database file.
        database: PathBuf,
        /// The database's applied index.
        index: Index,
        /// The WAL directory.
        wal: PathBuf,
        /// The last index in the WAL.
        last: Index,
    },
    /// The WAL and database were rolled back to etcd's files after this member had written further
    /// entries.
    #[error(
        "the log in {wal:?} lacks entries that this member wrote, and {database:?} is etcd's: the \
         directory was rolled back, or the log was truncated; to continue with etcd's data and \
         discard those entries, move {store:?} away and remove the file `synced` in {wal:?}"
    )]
    RolledBack {
        /// The WAL directory.
        wal: PathBuf,
        /// The database file.
        database: PathBuf,
        /// The checkpoint directory.
        store: PathBuf,
    },
    /// The WAL and the store belong to different members.
    #[error(
        "the log in {wal:?} is of member {:x} in cluster {:x}, but {store:?} is of member {:x} in \
         cluster {:x}; check --data-dir and --wal-dir, and move the wrong directory away",
        .of_log.node.0, .of_log.cluster, .of_store.node.0, .of_store.cluster
    )]
    ForeignLog {
        /// The WAL directory.
        wal: PathBuf,
        /// The member that wrote the WAL.
        of_log: WalMetadata,
        /// The checkpoint directory.
        store: PathBuf,
        /// The member that wrote the store.
        of_store: WalMetadata,
    },
}

pub(crate) fn io_error(path: &Path) -> impl FnOnce(std::io::Error) -> RecoverError {
    move |source| RecoverError::Io { path: path.to_owned(), source }
}
