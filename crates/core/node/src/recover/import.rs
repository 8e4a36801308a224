//! Taking over a data-dir that etcd left: its database becomes our first checkpoint.
//!
//! ```text
//! member/snap/db                     the database, at or behind the end of the log
//! member/snap/<index>.snap.db        one that the leader sent, if a crash cut off its installation
//! member/snap/<term>-<index>.snap    the members at a snapshot
//! member/wal/                        the log, which is read on from the database's entry
//! ```
//!
//! `base` decides when this happens. The import does not change etcd's database.
//!
//! Invariant: the checkpoint is written only when database, members and log were found to fit
//! together. Until then nothing is changed.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quoin_bbolt::Origin;
use quoin_raft::{Entry, Index, SnapshotMeta, Term};
use quoin_store::{
    Checkpoint, CheckpointError, ClusterReplay, DbImport, Fatal, ImportError, Loaded, SnapFile,
};
use quoin_vfs::{FileSystem, OpenMode};
use quoin_wal::{Wal, WalError};
use thiserror::Error;

use super::convert::data_of;
use super::files::{create_durably, keep};
use crate::DataDir;

/// The largest snapshot file that is read. It holds the members and the keys of the v2 API.
const SNAP_FILE_BYTES_MAX: u64 = 1 << 30;

/// A database that was taken over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Imported {
    /// The file.
    pub database: PathBuf,
    /// Index of the last entry that it contains.
    pub index: u64,
    /// The newest revision that it contains.
    pub revision: i64,
}

/// Why the data-dir of an etcd cannot be taken over. Nothing in it has been changed.
#[derive(Debug, Error)]
pub enum TakeoverError {
    /// The database is damaged, or holds what this release would lose.
    #[error(transparent)]
    Database(#[from] ImportError),
    /// The log is damaged, or does not reach the database.
    #[error(transparent)]
    Wal(#[from] WalError),
    /// The checkpoint cannot be written.
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    /// A file cannot be read.
    #[error("cannot {action} {path:?}: {source}")]
    Io {
        /// What was tried.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// Why.
        source: io::Error,
    },
    /// There is a database with data and no log.
    #[error(
        "{path:?} has data, but there is no log in {wal:?}; name the directory of the log with \
         --wal-dir if it is elsewhere, or restore a backup into an empty directory"
    )]
    NoLog {
        /// The database.
        path: PathBuf,
        /// Where the log should be.
        wal: PathBuf,
    },
    /// The log ends before the entry of the database, or begins after it.
    #[error("{path:?} is at index {index}, which the log in {wal:?} does not contain")]
    OutsideLog {
        /// The database.
        path: PathBuf,
        /// The index of its last entry.
        index: u64,
        /// The log.
        wal: PathBuf,
    },
    /// A snapshot was received, but its database is not there.
    #[error("{path:?} is at index {index}, but the log goes on from a snapshot at index {needed}")]
    Behind {
        /// The database.
        path: PathBuf,
        /// The index of its last entry.
        index: u64,
        /// The index of the snapshot.
        needed: u64,
    },
    /// The members are in a snapshot file that cannot be read.
    #[error("{path:?} cannot be taken over: {reason}")]
    SnapFile {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// An entry of the log says something about the members that is not understood.
    #[error("the members cannot be read from the log: {0}")]
    Members(#[from] Fatal),
}

/// Takes over the database of an etcd if there is one and no checkpoint yet. The directory for
/// checkpoints exists.
///
/// # Errors
/// As the type says; nothing is changed then.
pub(super) fn import(
    fs: &Arc<dyn FileSystem>,
    dir: &DataDir,
) -> Result<Option<Imported>, TakeoverError> {
    let (fs, database) = (fs.as_ref(), dir.snap().join("db"));
    if !Checkpoint::list(fs, &dir.store())?.is_empty()
        || !fs.exists(&database).map_err(io_error("look for", &database))?
        || matches!(Origin::read(fs, &database), Ok(Origin::Marker | Origin::Copy(_)))
    {
        return Ok(None);
    }
    let takeover = Takeover { fs, dir, database };
    takeover.load()?.map(|(path, loaded)| takeover.write(path, loaded)).transpose()
}

/// Takes over the database of an etcd that ran after the newest checkpoint was written. The old
/// store is kept under another name.
///
/// # Errors
/// As the type says.
pub(super) fn import_again(
    fs: &Arc<dyn FileSystem>,
    dir: &DataDir,
) -> Result<Option<Imported>, TakeoverError> {
    let (fs, store) = (fs.as_ref(), dir.store());
    let takeover = Takeover { fs, dir, database: dir.snap().join("db") };
    let Some((path, loaded)) = takeover.load()? else { return Ok(None) };
    // After a crash from here on, the next start is an ordinary takeover.
    keep(fs, &store, &store).map_err(io_error("rename", &store))?;
    create_durably(fs, &store).map_err(io_error("create", &store))?;
    takeover.write(path, loaded).map(Some)
}

/// A data-dir that etcd left.
struct Takeover<'a> {
    fs: &'a dyn FileSystem,
    dir: &'a DataDir,
    database: PathBuf,
}

impl Takeover<'_> {
    /// Writes the checkpoint. Once that is durable, etcd's files are not read again, so everything
    /// that could be wrong with them must have been found before.
    fn write(&self, database: PathBuf, mut loaded: Loaded) -> Result<Imported, TakeoverError> {
        let (index, revision) = (loaded.index, loaded.store.view().revision());
        loaded.store.checkpoint(loaded.conf).write(self.fs, &self.dir.store())?;
        Ok(Imported { database, index, revision })
    }

    /// Reads everything and lets it stand only if it fits together. None if etcd did no more than
    /// begin here: then the log has all there is.
    fn load(&self) -> Result<Option<(PathBuf, Loaded)>, TakeoverError> {
        let wal = self.dir.wal();
        let mut path = self.database.clone();
        let mut import = DbImport::read(self.fs, &path)?;
        if !Wal::exists(self.fs, &wal)? {
            // An etcd creates its database before its log, so an empty one is what a very early
            // crash leaves.
            return if import.is_empty() {
                Ok(None)
            } else {
                Err(TakeoverError::NoLog { path, wal })
            };
        }
        let snapshots = quoin_wal::snapshots(self.fs, &wal)?;
        let newest = snapshots.last().map_or(Index::ZERO, |snapshot| snapshot.index);
        // etcd records a snapshot in its log before it moves the database that came with it into
        // place. After a crash between the two, the newer state lies beside the database.
        if newest.0 > import.index() {
            let received = self.dir.snap().join(format!("{:016x}.snap.db", newest.0));
            if !self.fs.exists(&received).map_err(io_error("look for", &received))? {
                let (index, needed) = (import.index(), newest.0);
                return Err(TakeoverError::Behind { path, index, needed });
            }
            import = DbImport::read(self.fs, &received)?;
            path = received;
        }
        if import.index() == 0 && import.is_empty() {
            return Ok(None);
        }
        let index = Index(import.index());
        let outside = || TakeoverError::OutsideLog { path: path.clone(), index: index.0, wal };
        // Snapshots after the database are of no use: the log is read on from its entry.
        let snapshots: Vec<_> = snapshots.into_iter().filter(|meta| meta.index <= index).collect();
        let start = self.start(snapshots.last().cloned().unwrap_or_default())?;
        let term = start.term_at(index).ok_or_else(outside)?;
        let found = self.cluster_at(index, start, &snapshots)?;
        // An etcd 3.6 keeps nothing beside a database that knows its members, but an exported
        // directory has keys of the v2 API there.
        let loaded = if import.knows_members(term.0) && !found.is_v2_used() {
            import.into_loaded(term.0)
        } else {
            import.into_loaded_with(term.0, found)
        };
        Ok(Some((path, loaded)))
    }

    /// Reads the log behind a snapshot. Of its entries only those that concern members or the v2
    /// store have data.
    fn start(&self, meta: SnapshotMeta) -> Result<Start, TakeoverError> {
        let from = (meta.index > Index::ZERO).then_some(&meta);
        let wanted = |entry: &Entry| data_of(entry).is_ok_and(ClusterReplay::concerns);
        let replay = quoin_wal::read_data_of(self.fs, &self.dir.wal(), from, &wanted)?;
        Ok(Start { meta, entries: replay.entries })
    }

    /// Finds members and v2 store at an entry: those of the last snapshot file before it that is
    /// there, and what the log changed since.
    fn cluster_at(
        &self,
        index: Index,
        newest: Start,
        snapshots: &[SnapshotMeta],
    ) -> Result<ClusterReplay, TakeoverError> {
        let mut base = (SnapshotMeta::default(), ClusterReplay::default());
        // The newest file is the shortest way, but etcd removes older files, and a crash can come
        // before it has written the newest one. Any of them leads to the same members, through more
        // of the log.
        for meta in snapshots.iter().rev().filter(|meta| meta.index > Index::ZERO) {
            if let Some(replay) = self.snap_file(meta)? {
                base = (meta.clone(), replay);
                break;
            }
        }
        let (meta, mut replay) = base;
        let start = if newest.meta == meta { newest } else { self.start(meta)? };
        for entry in start.entries.iter().take_while(|entry| entry.index <= index) {
            replay.apply(entry.index.0, data_of(entry)?)?;
        }
        Ok(replay)
    }

    /// Reads the snapshot file of a snapshot, if there is one.
    fn snap_file(&self, meta: &SnapshotMeta) -> Result<Option<ClusterReplay>, TakeoverError> {
        let path = self.dir.snap().join(SnapFile::name(meta.index.0, meta.term.0));
        let file = match self.fs.open(&path, OpenMode::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            other => other.map_err(io_error("open", &path))?,
        };
        let length = file.len().map_err(io_error("measure", &path))?;
        let bad = |reason: String| TakeoverError::SnapFile { path: path.clone(), reason };
        // The length comes from a disk that may be damaged, and is allocated at once.
        if length > SNAP_FILE_BYTES_MAX {
            return Err(bad("it is too large".to_owned()));
        }
        let length = usize::try_from(length).expect("the length was checked");
        let mut bytes = vec![0; length];
        file.read_exact_at(&mut bytes, 0).map_err(io_error("read", &path))?;
        SnapFile::read(&bytes).and_then(|file| ClusterReplay::new(&file)).map(Some).map_err(bad)
    }
}

/// Where the log is read on from.
struct Start {
    meta: SnapshotMeta,
    entries: Vec<Entry>,
}

impl Start {
    /// The term of an entry that is not before the start, if the log has it.
    fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.meta.index {
            return Some(self.meta.term);
        }
        self.entries.iter().find(|entry| entry.index == index).map(|entry| entry.term)
    }
}

fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> TakeoverError {
    move |source| TakeoverError::Io { action, path: path.to_owned(), source }
}
