//! Staged snapshots: states received from another member that are not checkpoints yet.
//!
//! Raft decides whether to accept a snapshot only after it has arrived. Until the WAL durably
//! records that decision, the file has a name that startup does not load. A rejected snapshot
//! therefore never replaces the member's own state, even after a crash.
//!
//! Invariant: a staged snapshot becomes a checkpoint only after the WAL has recorded that the log
//! continues after exactly this entry, with a hard state that commits the entry. `quoin_node`
//! writes and reads that record.

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};

use quoin_vfs::FileSystem;

use super::decode::{self, LoadedStore};
use super::files::{self, CheckpointId};
use crate::file_error::CheckpointError;

/// Identifies a complete, durable snapshot from another member by its last applied entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReceivedId {
    /// Index of the last applied entry.
    pub index: u64,
    /// Term of the last applied entry.
    pub term: u64,
}

impl ReceivedId {
    /// Lists the staged snapshots in `dir`. There are several only if an earlier removal failed.
    ///
    /// # Errors
    /// Fails if the directory is unreadable.
    pub fn list(fs: &dyn FileSystem, dir: &Path) -> Result<Vec<Self>, CheckpointError> {
        Ok(files::names(fs, dir)?.iter().filter_map(|name| parse(name)).collect())
    }

    /// Loads the staged snapshot without adopting it.
    ///
    /// # Errors
    /// Fails if the snapshot is corrupt or unreadable.
    pub fn load(self, fs: &dyn FileSystem, dir: &Path) -> Result<LoadedStore, CheckpointError> {
        decode::load(fs, &self.path(dir))
    }

    /// Renames the staged snapshot to the newest checkpoint. The WAL must already record it
    /// durably. The next checkpoint removes the older checkpoints and their segments.
    ///
    /// # Errors
    /// Fails if the rename or the directory sync fails. Startup then retries the adoption.
    pub fn adopt(self, fs: &dyn FileSystem, dir: &Path) -> Result<(), CheckpointError> {
        let path = CheckpointId { index: self.index }.path(dir);
        fs.rename(&self.path(dir), &path).map_err(|source| CheckpointError::Io { path, source })?;
        files::sync(fs, dir)
    }

    /// Removes a rejected snapshot. The next checkpoint removes its segments. Errors are ignored:
    /// the file only wastes space until the next transfer or restart.
    pub fn discard(self, fs: &dyn FileSystem, dir: &Path) {
        fs.remove(&self.path(dir)).ok();
    }

    pub(super) fn path(self, dir: &Path) -> PathBuf {
        dir.join(self.to_string())
    }
}

impl fmt::Display for ReceivedId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "received-{:016x}-{:016x}", self.index, self.term)
    }
}

/// Returns the file numbers that are in use in `dir`, which received segments must avoid.
pub(crate) fn file_numbers(
    fs: &dyn FileSystem,
    dir: &Path,
) -> Result<BTreeSet<u64>, CheckpointError> {
    files::segments(fs, dir)
}

/// Parses the file name of a staged snapshot.
pub(super) fn parse(name: &str) -> Option<ReceivedId> {
    let (index, term) = name.strip_prefix("received-")?.split_once('-')?;
    let number = |digits| u64::from_str_radix(digits, 16).ok();
    let id = ReceivedId { index: number(index)?, term: number(term)? };
    if id.to_string() == name { Some(id) } else { None }
}
