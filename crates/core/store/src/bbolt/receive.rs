//! Receives a snapshot from the leader, which may be an etcd, and stages it next to the
//! checkpoints. Raft then decides whether to adopt it (see [`ReceivedId`]).

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use quoin_api::history::HistoryId;
use quoin_bbolt::Db;
use quoin_vfs::{File, FileSystem};

use super::import::{DbImport, ImportError};
use crate::checkpoint::{LoadedStore, ReceivedId};
use crate::cluster::ClusterMetadata;
use crate::file_error::CheckpointError;
use crate::membership::StoredConfState;
use crate::store::Store;
use crate::v2::{V2Store, V2View};

/// Name of the temporary file for an incoming snapshot.
const RECEIVED: &str = "database-received.tmp";

/// Snapshot metadata from the Raft message that precedes the database bytes.
#[derive(Clone, Debug, Default)]
pub struct AnnouncedSnapshot {
    /// Index of the last entry in the snapshot.
    pub index: u64,
    /// Term of the last entry in the snapshot.
    pub term: u64,
    /// Voters and learners as of that entry.
    pub conf: StoredConfState,
    /// The v2 store as JSON, including the membership. etcd before 3.8 sends it with the snapshot.
    pub v2_store: Bytes,
    /// The receiver's v2 store, which it keeps if etcd has dropped the snapshot's.
    pub local_v2: Option<V2View>,
}

impl AnnouncedSnapshot {
    /// Gives the receiver's v2 keys to a state that has passed through etcd and has none. They may
    /// be the last copy. If they are stale, the comparison of the members' states finds that.
    pub(crate) fn keep_local_v2(&self, store: &mut Store) {
        if let Some(local) = &self.local_v2
            && local.has_content()
            && store.history_id() == HistoryId::UNKNOWN
            && !store.v2().is_used()
        {
            store.cluster.replace_v2(V2Store::from_view(local.clone()));
        }
    }
}

/// An error from receiving a snapshot from another member.
#[derive(Debug, thiserror::Error)]
pub enum ReceiveError {
    /// The database is corrupt or unsupported.
    #[error(transparent)]
    Database(#[from] ImportError),
    /// Writing the checkpoint failed.
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    /// A file system operation failed.
    #[error("{}: {source}", path.display())]
    Io {
        /// Path of the affected file.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The database's index or term differs from the snapshot metadata, which Raft relies on.
    #[error("the snapshot for entry {index} of term {term} contains entry {found} of term {of:?}")]
    MetadataMismatch {
        /// The index in the snapshot metadata.
        index: u64,
        /// The term in the snapshot metadata.
        term: u64,
        /// The index in the database.
        found: u64,
        /// The term in the database, if it has one.
        of: Option<u64>,
    },
    /// A state transfer from another quoin member is corrupt or incomplete.
    #[error("the snapshot stream is invalid: {0}")]
    Stream(&'static str),
    /// The membership in the accompanying v2 store is malformed.
    #[error("failed to import the members of the snapshot: {0}")]
    Members(String),
}

impl ReceiveError {
    /// Returns true if the disk had no space for the snapshot.
    #[must_use]
    pub fn is_full(&self) -> bool {
        matches!(self, Self::Io { source, .. } if quoin_vfs::is_full(source))
            || matches!(self, Self::Checkpoint(error) if error.is_full())
    }
}

/// An in-progress snapshot transfer from another member, spooled to a temporary file.
pub struct ReceivedDatabase {
    fs: Arc<dyn FileSystem>,
    dir: PathBuf,
    path: PathBuf,
    file: Box<dyn File>,
    length: u64,
}

impl ReceivedDatabase {
    /// Starts receiving into the checkpoint directory, and discards any previously staged snapshot.
    /// The caller must run one transfer at a time, and only after Raft has accepted or rejected the
    /// previous snapshot.
    pub fn begin(fs: Arc<dyn FileSystem>, dir: &Path) -> Result<Self, ReceiveError> {
        remove_staged_and_spooled(fs.as_ref(), dir)?;

        let path = dir.join(RECEIVED);
        let created = fs.create(&path);
        let file = created.map_err(|source| ReceiveError::Io { path: path.clone(), source })?;
        Ok(Self { fs, dir: dir.to_owned(), path, file, length: 0 })
    }

    /// Removes the temporary file of a transfer that was interrupted by a process exit. Call this
    /// only at startup, because an active transfer uses the same file.
    pub fn remove_unfinished(fs: &dyn FileSystem, dir: &Path) {
        fs.remove(&dir.join(RECEIVED)).ok();
    }

    /// Appends a chunk of any length to the temporary file.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), ReceiveError> {
        let written = self.file.write_at(bytes, self.length);
        written.map_err(|source| ReceiveError::Io { path: self.path.clone(), source })?;
        self.length += bytes.len() as u64;
        Ok(())
    }

    /// Validates the received database against `announced` and stages it next to the checkpoints.
    /// On success it is durable under the [`ReceivedId`] of the announced entry, and the caller
    /// must adopt or discard it.
    pub fn finish(self, announced: &AnnouncedSnapshot) -> Result<LoadedStore, ReceiveError> {
        let Self { fs, dir, path, file, .. } = self;
        // Read through the handle, because another process may have deleted the temporary file.
        let outcome = import_and_stage(fs.as_ref(), &dir, file, &path, announced);

        // Remove the temporary file whether or not the import succeeded.
        let removed = fs.remove(&path);
        let loaded = outcome?;
        match removed {
            Err(source) if source.kind() != io::ErrorKind::NotFound => {
                Err(ReceiveError::Io { path, source })
            }
            Ok(()) | Err(_) => Ok(loaded),
        }
    }
}

/// Removes the staged snapshots and the temporary file that earlier transfers left in `dir`.
pub(crate) fn remove_staged_and_spooled(
    fs: &dyn FileSystem,
    dir: &Path,
) -> Result<(), ReceiveError> {
    for left in ReceivedId::list(fs, dir)? {
        left.discard(fs, dir);
    }
    // Any other error recurs, and is reported, when the transfer writes its own files.
    fs.remove(&dir.join(RECEIVED)).ok();
    Ok(())
}

/// Converts the received etcd database `file` into a staged snapshot in `dir`, and loads that.
/// The snapshot becomes a checkpoint only if Raft accepts it.
fn import_and_stage(
    fs: &dyn FileSystem,
    dir: &Path,
    file: Box<dyn File>,
    path: &Path,
    announced: &AnnouncedSnapshot,
) -> Result<LoadedStore, ReceiveError> {
    // The temporary file is never synced: after a crash, the leader resends the snapshot.
    let AnnouncedSnapshot { index, term, conf, v2_store, .. } = announced;
    let import = DbImport::from_db(Db::from_file(file, path).map_err(ImportError::from)?)?;
    let found = import.index();
    let found_term = import.term();
    // The log resumes after the announced entry. A state at any other index would skip entries or
    // apply them twice.
    if found != *index || found_term.is_some_and(|found_term| found_term != *term) {
        return Err(ReceiveError::MetadataMismatch {
            index: *index,
            term: *term,
            found,
            of: found_term,
        });
    }

    let mut loaded = if v2_store.is_empty() {
        import.into_loaded(*term)
    } else {
        let cluster = ClusterMetadata::from_v2_json(v2_store).map_err(ReceiveError::Members)?;
        import.into_loaded_with_cluster(*term, cluster)
    };
    announced.keep_local_v2(&mut loaded.store);

    // This copies the records from the database into new segments.
    let written = loaded.store.checkpoint(conf.clone()).write_received(fs, dir)?;
    // This store still references the temporary file, which is about to be removed.
    drop(loaded);
    Ok(written.load(fs, dir)?)
}
