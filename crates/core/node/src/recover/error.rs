//! Why a data directory cannot be recovered.

use std::path::{Path, PathBuf};

use quoin_raft::{Index, RestoreError};
use quoin_store::CheckpointError;
use quoin_wal::{Metadata, WalError};
use thiserror::Error;

use super::import::TakeoverError;
use super::rebuild::RebuildError;

/// Why a data-dir cannot be recovered.
#[derive(Debug, Error)]
pub enum RecoverError {
    /// The log is damaged or taken.
    #[error(transparent)]
    Wal(#[from] WalError),
    /// A checkpoint is damaged.
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    /// What an etcd left cannot be taken over.
    #[error(transparent)]
    Takeover(#[from] TakeoverError),
    /// Checkpoint, log and database do not belong together.
    #[error(transparent)]
    Mismatch(#[from] MismatchError),
    /// There is a state, or there was a log, but the log is not where it should be. A member that
    /// began anew would have forgotten its votes and what it acknowledged.
    #[error(
        "{store} belongs to a member whose log is not in {wal}: start it with the directory that \
         its log was written to (--wal-dir), or remove the member and its data directory"
    )]
    NoLog {
        /// The checkpoints.
        store: PathBuf,
        /// Where the log should be.
        wal: PathBuf,
    },
    /// The member found damage while it ran.
    #[error("{path}: {reason}")]
    Condemned {
        /// The file that says so.
        path: PathBuf,
        /// Which file is damaged, and where.
        reason: String,
    },
    /// The others are to be left out, but this member has not got its data back from them.
    #[error(
        "this member is being rebuilt from the others, and has less than it had: to go on alone, \
         move {wal}, {store} and {snap} away, rename {wal}.damaged, {store}.damaged and \
         {snap}.damaged to these names, and remove {note}"
    )]
    Unfinished {
        /// Where the log is.
        wal: PathBuf,
        /// Where the checkpoints are.
        store: PathBuf,
        /// Where the database is.
        snap: PathBuf,
        /// The note that says so.
        note: PathBuf,
    },
    /// The files of a damaged member cannot be put aside.
    #[error("cannot rebuild this member: {0}")]
    Rebuild(#[from] RebuildError),
    /// Log and checkpoint contradict each other.
    #[error("the log does not continue the state: {0}")]
    Restore(#[from] RestoreError),
    /// The file system failed.
    #[error("failed to access {path}: {source}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// Why.
        source: std::io::Error,
    },
}

impl RecoverError {
    /// Returns true if files are not what was written. Other members may have what is lost; see
    /// [`rebuild`](super::rebuild).
    #[must_use]
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Wal(error) => error.is_damage(),
            Self::Checkpoint(error) => error.is_damage(),
            Self::Restore(error) => !matches!(error, RestoreError::Config(_)),
            // A rebuild would run under the other member's ID.
            Self::Mismatch(error) => !matches!(error, MismatchError::ForeignLog { .. }),
            Self::Condemned { .. } => true,
            // An operator who moves a member can put right what is wrong with it. A log that is
            // not there may be on a disk that is not mounted.
            Self::Takeover(_)
            | Self::NoLog { .. }
            | Self::Unfinished { .. }
            | Self::Rebuild(_)
            | Self::Io { .. } => false,
        }
    }

    /// Returns true if the files are intact, but of different histories.
    #[must_use]
    pub fn is_divergence(&self) -> bool {
        matches!(
            self,
            Self::Mismatch(
                MismatchError::ForeignCheckpoint { .. }
                    | MismatchError::ForeignTail { .. }
                    | MismatchError::ShortLog { .. }
                    | MismatchError::RolledBack { .. }
            ) | Self::Wal(WalError::SnapshotMismatch { .. } | WalError::SnapshotMissing { .. })
        )
    }
}

/// The files of a member do not belong together.
#[derive(Debug, Error)]
pub enum MismatchError {
    /// The log proves that there was a checkpoint, and there is none.
    #[error(
        "the checkpoint is missing in {store:?}: the log in {wal:?} continues a state at index \
         {index}; put the file back, or replace this member, or restore a backup if it is the only \
         member"
    )]
    MissingCheckpoint {
        /// The directory of the checkpoints.
        store: PathBuf,
        /// The directory of the log.
        wal: PathBuf,
        /// The index of the newest snapshot record.
        index: Index,
    },
    /// The log is not the one that the checkpoint was written from.
    #[error(
        "{checkpoint:?} and the log in {wal:?} are different histories: one of them was replaced \
         or rolled back; put back all of the data directory from one copy, into an empty \
         directory, or replace this member"
    )]
    ForeignCheckpoint {
        /// The file.
        checkpoint: PathBuf,
        /// The directory of the log.
        wal: PathBuf,
    },
    /// The end of the log is not what this member synced.
    #[error(
        "the log in {wal:?} ends with other records than this member wrote: a segment comes from \
         another copy of the directory; put back all of the data directory from one copy, into an \
         empty directory, or replace this member"
    )]
    ForeignTail {
        /// The directory of the log.
        wal: PathBuf,
    },
    /// The proof that the log continues the checkpoint is lost.
    #[error(
        "{file:?} is corrupt or missing, so the log in {wal:?} may be of another history than the \
         checkpoint; put the file back, or replace this member; if neither was replaced, remove \
         the corrupt file, or recover the keys with `etcdutl salvage`"
    )]
    NoLineage {
        /// The lineage file.
        file: PathBuf,
        /// The directory of the log.
        wal: PathBuf,
    },
    /// The database has entries that the log lacks.
    #[error(
        "{database:?} is at index {index}, but the log in {wal:?} ends at {last}: the log lost \
         entries, or the database comes from elsewhere; put the right files back, or replace this \
         member, or restore the database with `etcdutl snapshot restore`"
    )]
    ShortLog {
        /// The file.
        database: PathBuf,
        /// The index of its last entry.
        index: Index,
        /// The directory of the log.
        wal: PathBuf,
        /// The last index of the log.
        last: Index,
    },
    /// etcd's files are in place of a history that this member had continued.
    #[error(
        "the log in {wal:?} lacks entries that this member wrote, and {database:?} is etcd's: the \
         directory was rolled back, or the log was truncated; to continue with etcd's data and \
         discard those entries, move {store:?} away and remove the file `synced` in {wal:?}"
    )]
    RolledBack {
        /// The directory of the log.
        wal: PathBuf,
        /// The database.
        database: PathBuf,
        /// The directory of the checkpoints.
        store: PathBuf,
    },
    /// The log and the store are of different members.
    #[error(
        "the log in {wal:?} is of member {:x} in cluster {:x}, but {store:?} is of member {:x} in \
         cluster {:x}; check --data-dir and --wal-dir, and move the wrong directory away",
        .of_log.node.0, .of_log.cluster, .of_store.node.0, .of_store.cluster
    )]
    ForeignLog {
        /// The directory of the log.
        wal: PathBuf,
        /// The member that wrote the log.
        of_log: Metadata,
        /// The directory of the checkpoints.
        store: PathBuf,
        /// The member that wrote the store.
        of_store: Metadata,
    },
}

pub(super) fn io_error(path: &Path) -> impl FnOnce(std::io::Error) -> RecoverError {
    move |source| RecoverError::Io { path: path.to_owned(), source }
}
