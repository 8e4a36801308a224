//! Imports a data directory written by etcd: its database becomes quoin's first checkpoint.
//!
//! ```text
//! member/snap/db                     the database, at or before the last WAL entry
//! member/snap/<index>.snap.db        a snapshot from the leader whose install was interrupted
//! member/snap/<term>-<index>.snap    the membership at a snapshot
//! member/wal/                        the WAL, replayed from the database's applied index
//! ```
//!
//! `plan` decides when to import. The import does not modify etcd's database.
//!
//! Invariant: nothing is written until the database, the membership and the WAL are verified to be
//! consistent.

use std::io;
use std::path::{Path, PathBuf};

use quoin_raft::{Index, SnapshotMeta, Term};
use quoin_store::{
    CheckpointError, ClusterReplay, DbImport, Fatal, ImportError, LoadedStore, SnapFile,
};
use quoin_vfs::{FileSystem, OpenMode};
use quoin_wal::{LoggedEntries, Wal, WalError};
use thiserror::Error;

use crate::DataDir;
use crate::convert::data_of;

/// Maximum size of a `.snap` file, which holds the membership and the v2 keys.
const SNAP_FILE_BYTES_MAX: u64 = 1 << 30;

/// An etcd database that was imported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Imported {
    /// The database file.
    pub database: PathBuf,
    /// The database's applied index.
    pub index: u64,
    /// The database's latest revision.
    pub revision: i64,
}

/// An error from importing etcd's data directory. etcd's files are unchanged.
#[derive(Debug, Error)]
pub enum TakeoverError {
    /// The database is corrupt, or holds data that this release would lose.
    #[error(transparent)]
    Database(#[from] ImportError),
    /// The WAL is corrupt, or does not reach the database's index.
    #[error(transparent)]
    Wal(#[from] WalError),
    /// The checkpoint cannot be written.
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    /// A file system operation failed.
    #[error("cannot {action} {path:?}: {source}")]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The database has data, but there is no WAL.
    #[error(
        "{path:?} has data, but there is no log in {wal:?}; name the directory of the log with \
         --wal-dir if it is elsewhere, or restore a backup into an empty directory"
    )]
    NoLog {
        /// The database file.
        path: PathBuf,
        /// The expected WAL directory.
        wal: PathBuf,
    },
    /// The WAL does not contain the entry at the database's applied index.
    #[error("{path:?} is at index {index}, which the log in {wal:?} does not contain")]
    OutsideLog {
        /// The database file.
        path: PathBuf,
        /// The database's applied index.
        index: u64,
        /// The WAL directory.
        wal: PathBuf,
    },
    /// The WAL records a snapshot newer than the database, but that snapshot's database is missing.
    #[error(
        "{path:?} is at index {index}, but the log continues from a snapshot at index {needed}"
    )]
    Behind {
        /// The database file.
        path: PathBuf,
        /// The database's applied index.
        index: u64,
        /// The index of the snapshot.
        needed: u64,
    },
    /// The `.snap` file that holds the membership is invalid.
    #[error("{path:?} cannot be taken over: {reason}")]
    SnapFile {
        /// The file.
        path: PathBuf,
        /// Why the file is invalid.
        reason: String,
    },
    /// A membership entry in the WAL cannot be applied.
    #[error("the members cannot be read from the log: {0}")]
    Members(#[from] Fatal),
}

/// Validates etcd's database against the WAL, and returns the state that the WAL continues with the
/// path of its file. Returns `None` if the database is empty, in which case the WAL holds all the
/// data.
pub(crate) fn match_log(
    fs: &dyn FileSystem,
    dir: &DataDir,
    import: DbImport,
) -> Result<Option<(PathBuf, LoadedStore)>, TakeoverError> {
    Takeover { fs, dir }.load(import)
}

/// Returns the state that an import would start from, given a snapshot of the etcd that runs on
/// `dir`. Reads that member's WAL and `.snap` files, and neither locks nor writes a file.
///
/// # Errors
/// Fails if the WAL lacks the snapshot's last entry. A record that etcd is writing can look
/// corrupt, so the caller may retry.
pub fn match_running_log(
    fs: &dyn FileSystem,
    dir: &DataDir,
    snapshot: &Path,
    import: DbImport,
) -> Result<LoadedStore, TakeoverError> {
    let snapshots = quoin_wal::snapshots(fs, &dir.wal())?;
    Takeover { fs, dir }.combine(snapshot, import, snapshots)
}

/// Returns the v2 store at the end of the log, if the snapshot `from` has a `.snap` file.
pub(crate) fn replay_v2(
    fs: &dyn FileSystem,
    dir: &DataDir,
    from: &SnapshotMeta,
) -> Result<Option<ClusterReplay>, TakeoverError> {
    let takeover = Takeover { fs, dir };
    let Some(mut replay) = takeover.snap_file(from)? else { return Ok(None) };
    takeover.apply(&mut replay, &takeover.suffix_after(from.clone())?.entries)?;
    Ok(Some(replay))
}

/// An import of one etcd data directory.
struct Takeover<'a> {
    fs: &'a dyn FileSystem,
    dir: &'a DataDir,
}

impl Takeover<'_> {
    /// Matches etcd's database to its WAL, and returns the state with the path of the database
    /// used. Returns `None` if the database is empty. Writes nothing.
    fn load(&self, mut import: DbImport) -> Result<Option<(PathBuf, LoadedStore)>, TakeoverError> {
        let wal = self.dir.wal();
        let mut path = self.dir.database();
        if !Wal::exists(self.fs, &wal)? {
            // etcd creates its database before its WAL, so a very early crash leaves an empty
            // database and no WAL.
            return if import.is_empty() {
                Ok(None)
            } else {
                Err(TakeoverError::NoLog { path, wal })
            };
        }

        let snapshots = quoin_wal::snapshots(self.fs, &wal)?;
        let newest = snapshots.last().map_or(Index::ZERO, |snapshot| snapshot.index);
        // etcd records a received snapshot in its WAL before renaming the snapshot's database into
        // place. After a crash in between, the newer state is in `<index>.snap.db`.
        if newest.0 > import.index() {
            let received = self.dir.snap().join(format!("{:016x}.snap.db", newest.0));
            if !self.fs.exists(&received).map_err(io_error("look for", &received))? {
                return Err(TakeoverError::Behind {
                    path,
                    index: import.index(),
                    needed: newest.0,
                });
            }
            import = DbImport::read(self.fs, &received)?;
            path = received;
        }
        if import.index() == 0 && import.is_empty() {
            return Ok(None);
        }

        let loaded = self.combine(&path, import, snapshots)?;
        Ok(Some((path, loaded)))
    }

    /// Combines the database at `path` with the membership and the v2 store at its index.
    /// `snapshots` are those that the WAL records.
    fn combine(
        &self,
        path: &Path,
        import: DbImport,
        snapshots: Vec<SnapshotMeta>,
    ) -> Result<LoadedStore, TakeoverError> {
        let wal = self.dir.wal();
        let index = Index(import.index());
        let outside = || TakeoverError::OutsideLog { path: path.to_owned(), index: index.0, wal };
        // Ignore later snapshots, because replay starts at the database's index.
        let snapshots: Vec<_> = snapshots.into_iter().filter(|meta| meta.index <= index).collect();
        let suffix = self.suffix_after(snapshots.last().cloned().unwrap_or_default())?;
        let term = suffix.term_at(index).ok_or_else(outside)?;
        // Bootstrap and restore write term 1, so an elected leader has a higher term.
        let has_had_leader = suffix.entries.last().map_or(term, |entry| entry.term) > Term(1);
        let cluster = self.cluster_at(index, suffix, &snapshots)?;

        // etcd 3.6 keeps the membership in the database and needs nothing else, but a directory
        // exported by quoin can have v2 keys in its `.snap` file.
        let mut loaded = if import.has_authoritative_members(term.0) && !cluster.is_v2_used() {
            import.into_loaded(term.0)
        } else {
            import.into_loaded_with(term.0, cluster)
        };
        if !has_had_leader {
            // etcd's own tool has restored this state.
            loaded.store.start_history();
        }
        Ok(loaded)
    }

    /// Finds the WAL entries after the snapshot `meta`.
    fn suffix_after(&self, meta: SnapshotMeta) -> Result<WalSuffix, TakeoverError> {
        let from = if meta.index > Index::ZERO { Some(&meta) } else { None };
        let replay = quoin_wal::read(self.fs, &self.dir.wal(), from)?;
        Ok(WalSuffix { meta, entries: replay.entries })
    }

    /// Applies the effects of `entries` on the membership and the v2 store.
    fn apply(
        &self,
        replay: &mut ClusterReplay,
        entries: &LoggedEntries,
    ) -> Result<(), TakeoverError> {
        for entry in entries.read(self.fs) {
            let entry = entry?;
            replay.apply(entry.index.0, data_of(&entry)?)?;
        }
        Ok(())
    }

    /// Reconstructs the membership and the v2 store at `index`, from the newest available `.snap`
    /// file and the WAL entries after it.
    ///
    /// `newest` holds the entries after the last of `snapshots`, which saves a scan.
    fn cluster_at(
        &self,
        index: Index,
        newest: WalSuffix,
        snapshots: &[SnapshotMeta],
    ) -> Result<ClusterReplay, TakeoverError> {
        let mut base = SnapshotMeta::default();
        let mut replay = ClusterReplay::default();
        // The newest file needs the least replay, but etcd purges old files and can crash before
        // writing the newest. An older file yields the same result with more replay.
        for meta in snapshots.iter().rev().filter(|meta| meta.index > Index::ZERO) {
            if let Some(from_file) = self.snap_file(meta)? {
                base = meta.clone();
                replay = from_file;
                break;
            }
        }

        let mut suffix = if newest.meta == base { newest } else { self.suffix_after(base)? };
        suffix.entries.split_off(index);
        self.apply(&mut replay, &suffix.entries)?;
        Ok(replay)
    }

    /// Reads the `.snap` file for the snapshot `meta`, if it exists.
    fn snap_file(&self, meta: &SnapshotMeta) -> Result<Option<ClusterReplay>, TakeoverError> {
        let path = self.dir.snap().join(SnapFile::name(meta.index.0, meta.term.0));
        let file = match self.fs.open(&path, OpenMode::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            other => other.map_err(io_error("open", &path))?,
        };

        let length = file.len().map_err(io_error("measure", &path))?;
        let bad = |reason: String| TakeoverError::SnapFile { path: path.clone(), reason };
        // Bound the allocation, because the length comes from a possibly corrupt disk.
        if length > SNAP_FILE_BYTES_MAX {
            return Err(bad("it is too large".to_owned()));
        }

        let length = usize::try_from(length).expect("the length was checked");
        let mut bytes = vec![0; length];
        file.read_exact_at(&mut bytes, 0).map_err(io_error("read", &path))?;

        let snap_file = SnapFile::read(&bytes).map_err(bad)?;
        let replay = ClusterReplay::new(&snap_file).map_err(bad)?;
        Ok(Some(replay))
    }
}

/// A snapshot record and the WAL entries that follow it.
struct WalSuffix {
    meta: SnapshotMeta,
    entries: LoggedEntries,
}

impl WalSuffix {
    /// Returns the term at `index`, if that is the snapshot's index or one of the entries.
    fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.meta.index {
            return Some(self.meta.term);
        }
        self.entries.term_at(index)
    }
}

fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> TakeoverError {
    move |source| TakeoverError::Io { action, path: path.to_owned(), source }
}
