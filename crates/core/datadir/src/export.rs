//! Exports a quoin data directory as an etcd data directory for the same member and cluster.
//!
//! ```text
//! <target>/member/snap/db                    the state at the last committed entry
//! <target>/member/snap/<term>-<index>.snap   the membership of that state, for etcd before 3.6
//! <target>/member/wal/                       a new WAL: a snapshot record for that state, all
//!                                            later entries, and the term and vote
//! ```
//!
//! The export applies all committed entries itself, because etcd accepts some requests that quoin
//! has rejected. One such entry would shift all later revisions, and undo the acknowledged writes
//! that compare them. If an entry crashes quoin, the export can leave it and the later ones to
//! etcd.
//!
//! Invariants:
//! - The member keeps its vote and every entry that it acknowledged, including entries not known to
//!   be committed.
//! - The source directory is only read. The target is renamed into place once it is complete and
//!   durable.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quoin_raft::{ConfState, HardState, Index, NodeId, SnapshotMeta, Term};
use quoin_store::{
    AppliedEntry, Checkpoint, ClusterVersion, ExportError, Fatal, SnapFile, Store, View,
};
use quoin_vfs::{FileSystem, Lock, create_locked};
use quoin_wal::{LoggedEntries, Replay, Wal, WalError, WalMetadata};
use thiserror::Error;

use crate::{DataDir, RecoverError, data_of, newest_state};

/// Summary of a completed export.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exported {
    /// The member and cluster IDs.
    pub metadata: WalMetadata,
    /// Index of the last entry in the database.
    pub index: u64,
    /// Term of the last entry in the database.
    pub term: u64,
    /// The newest revision in the database.
    pub revision: i64,
    /// Number of WAL entries after the database's last entry.
    pub entries: usize,
    /// The cluster version in the exported data.
    pub version: Option<ClusterVersion>,
    /// Whether the v2 store holds client data, which etcd 3.6 and later do not serve.
    pub is_v2_used: bool,
    /// The URL of the witness, which etcd cannot use and the export omits.
    pub dropped_witness: Option<String>,
}

/// An error from exporting a data directory. Any partial output remains in `member.unfinished`.
#[derive(Debug, Error)]
pub enum ExportDirError {
    /// The source data directory cannot be read.
    #[error(transparent)]
    Source(#[from] RecoverError),
    /// The source WAL cannot be read, or the target WAL cannot be written.
    #[error(transparent)]
    Wal(#[from] WalError),
    /// A log entry cannot be applied.
    #[error(transparent)]
    Entry(#[from] Fatal),
    /// The database cannot be written.
    #[error(transparent)]
    Database(#[from] ExportError),
    /// A file system operation failed.
    #[error("cannot {action} {path:?}: {source}")]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// A member is running on the source data directory.
    #[error("{path:?} is in use by another process; stop the member first")]
    InUse {
        /// The WAL directory.
        path: PathBuf,
    },
    /// The WAL directory is missing or has no segment.
    #[error("there is no log in {path:?}; check --data-dir, or pass the member's --wal-dir")]
    NoLog {
        /// The expected WAL directory.
        path: PathBuf,
    },
    /// The member has not applied any entries, so there is nothing to export.
    #[error("the member in {path:?} has not applied any entry yet")]
    Empty {
        /// The WAL directory.
        path: PathBuf,
    },
    /// The target already contains a member directory, complete or partial.
    #[error("{path:?} already exists")]
    Exists {
        /// The file or directory.
        path: PathBuf,
    },
    /// The member's files no longer have a state before the entry at which to stop.
    #[error("the member's checkpoint includes entry {stop}; --stop-before must be above {applied}")]
    AlreadyApplied {
        /// The entry at which to stop.
        stop: Index,
        /// The last entry in the checkpoint.
        applied: Index,
    },
    /// The target etcd version does not understand an entry that the export has not applied.
    #[error(
        "entry {index} at the end of the log is not supported by that etcd version; restart the \
         member, wait until it serves requests, and stop it, or choose another --target-version"
    )]
    UnsupportedEntry {
        /// The index of the entry.
        index: Index,
    },
}

/// Exports the data directory of a stopped member to `target`, in etcd's format.
///
/// If `version` is lower than the cluster version, the exported cluster version is lowered to it.
/// All members must then be exported with the same `version`. The entries from `stop_before` on
/// stay in the log, even if they are committed.
///
/// # Errors
/// See `ExportDirError`.
pub fn export(
    fs: &Arc<dyn FileSystem>,
    source: &DataDir,
    target: &Path,
    version: Option<ClusterVersion>,
    stop_before: Option<Index>,
) -> Result<Exported, ExportDirError> {
    let _lock = lock(fs.as_ref(), &source.wal())?;
    let member = target.join("member");
    let draft = target.join("member.unfinished");
    // Writing over an earlier export could mix the files of two states.
    for path in [&member, &draft] {
        if fs.exists(path).map_err(io_error("look for", path))? {
            return Err(ExportDirError::Exists { path: path.clone() });
        }
    }

    let mut state = MemberState::load(fs, source)?;
    if let Some(stop) = stop_before.filter(|stop| *stop <= state.applied()) {
        return Err(ExportDirError::AlreadyApplied { stop, applied: state.applied() });
    }
    state.apply_committed(fs.as_ref(), stop_before)?;
    if let Some(version) = version {
        state.check_supported_by(fs.as_ref(), version)?;
        state.store.lower_version(version);
    }
    let dropped_witness = state.store.membership().witness().map(|witness| witness.url.clone());
    let checkpoint = state.checkpoint(source)?;

    // Write under a temporary name and rename last, so etcd finds a complete directory or none.
    let snap = draft.join("snap");
    fs.create_dir_all(&snap).map_err(io_error("create", &snap))?;
    let database = snap.join("db");
    let locked = create_locked(fs.as_ref(), &database);
    let (_, excludes_other_exports) = locked.map_err(io_error("lock", &database))?;

    write_database(fs.as_ref(), &database, &checkpoint)?;
    let snap_file = checkpoint.snap_file();
    let name = SnapFile::name(snap_file.index, snap_file.term);
    write_file(fs.as_ref(), &snap.join(name), [Ok(snap_file.encode())])?;
    fs.sync_dir(&snap).map_err(io_error("sync", &snap))?;
    write_log(fs, &draft.join("wal"), &state)?;

    // The contents must be durable before the rename, and on SMB no file in them may be open.
    fs.sync_dir(&draft).map_err(io_error("sync", &draft))?;
    drop(excludes_other_exports);
    fs.rename(&draft, &member).map_err(io_error("rename", &draft))?;
    fs.sync_dir(target).map_err(io_error("sync", target))?;

    let AppliedEntry { index, term } = state.store.applied();
    Ok(Exported {
        metadata: state.metadata,
        index,
        term,
        revision: state.store.revision(),
        entries: state.entries.len(),
        version: state.store.membership().version(),
        is_v2_used: state.store.v2().is_used(),
        dropped_witness,
    })
}

/// The committed state of a member, used to seed a new cluster. Entries not known to be committed
/// are excluded.
pub struct CommittedState {
    /// The hard state. Its commit index is the last entry applied to `view`.
    pub hard_state: HardState,
    /// The store contents.
    pub view: View,
    /// The membership and the v2 store.
    pub snap_file: SnapFile,
    /// Keeps the member from starting and deleting files that `view` reads.
    _lock: Option<Arc<dyn Lock>>,
}

/// Reads the committed state of a stopped member without modifying its files. The member cannot
/// start until the returned value is dropped.
///
/// # Errors
/// See `ExportDirError`.
pub fn committed_state(
    fs: &Arc<dyn FileSystem>,
    source: &DataDir,
) -> Result<CommittedState, ExportDirError> {
    let lock = lock(fs.as_ref(), &source.wal())?;
    read_committed(fs, source, Some(lock))
}

/// Reads the committed state of a member that may be running.
///
/// Use only the v2 store and the membership of the result. They are in memory, whereas the member
/// may delete the files that hold v3 values.
///
/// # Errors
/// See `ExportDirError`.
pub fn committed_v2_state(
    fs: &Arc<dyn FileSystem>,
    source: &DataDir,
) -> Result<CommittedState, ExportDirError> {
    /// Reads are retried because a concurrent checkpoint can delete the files being read.
    const ATTEMPTS: usize = 5;
    let mut read = committed_state(fs, source);
    if matches!(read, Err(ExportDirError::InUse { .. })) {
        for _ in 0..ATTEMPTS {
            read = read_committed(fs, source, None);
            if read.is_ok() {
                break;
            }
        }
    }
    read
}

/// Applies all committed entries. `lock` is the WAL's lock, or `None` if the member is running.
fn read_committed(
    fs: &Arc<dyn FileSystem>,
    source: &DataDir,
    lock: Option<Arc<dyn Lock>>,
) -> Result<CommittedState, ExportDirError> {
    let mut state = MemberState::load(fs, source)?;
    state.apply_committed(fs.as_ref(), None)?;

    let checkpoint = state.checkpoint(source)?;
    Ok(CommittedState {
        hard_state: HardState { commit: state.applied(), ..state.hard_state },
        view: checkpoint.view().clone(),
        snap_file: checkpoint.snap_file(),
        _lock: lock,
    })
}

/// Acquires the WAL lock, which both quoin and etcd hold while running.
fn lock(fs: &dyn FileSystem, wal: &Path) -> Result<Arc<dyn Lock>, ExportDirError> {
    let path = wal.to_owned();
    match Wal::lock(fs, wal) {
        Err(WalError::Locked { .. }) => Err(ExportDirError::InUse { path }),
        other => other?.ok_or(ExportDirError::NoLog { path }),
    }
}

/// A member's state at a committed entry, and the rest of its log.
pub(crate) struct MemberState {
    metadata: WalMetadata,
    hard_state: HardState,
    pub(crate) store: Store,
    /// The entries that follow the state of `store`.
    pub(crate) entries: LoggedEntries,
}

impl MemberState {
    /// Loads the member's newest checkpoint or database, and applies no entry.
    pub(crate) fn load(fs: &Arc<dyn FileSystem>, source: &DataDir) -> Result<Self, ExportDirError> {
        let loaded = newest_state(fs, source)?;
        let from = loaded.as_ref().map(|(_, meta)| meta);
        let replay = quoin_wal::read(fs.as_ref(), &source.wal(), from)?;
        let Replay { metadata, hard_state, mut entries, .. } = replay;

        let store = loaded.map_or_else(Store::new, |(store, _)| store);
        let entries = entries.split_off(Index(store.applied().index));
        Ok(Self { metadata, hard_state, store, entries })
    }

    fn applied(&self) -> Index {
        Index(self.store.applied().index)
    }

    /// Applies the entries that are known to be committed, in memory.
    pub(crate) fn apply_committed(
        &mut self,
        fs: &dyn FileSystem,
        stop_before: Option<Index>,
    ) -> Result<(), ExportDirError> {
        for entry in self.entries.read(fs) {
            let entry = entry?;
            // Another leader may overwrite uncommitted entries. A sole voter is its own quorum, so
            // all its entries count, even if its stored commit index lags.
            let is_sole_voter = self.store.view().conf().voters == [self.metadata.node.0];
            let is_committed = entry.index <= self.hard_state.commit || is_sole_voter;
            if !is_committed || stop_before.is_some_and(|stop| entry.index >= stop) {
                break;
            }
            self.store.apply(entry.index.0, entry.term.0, data_of(&entry)?)?;
        }

        self.entries = self.entries.split_off(self.applied());
        Ok(())
    }

    /// Fails if a remaining entry would crash `etcd` at every start. An entry that quoin cannot
    /// decode has come from an etcd.
    fn check_supported_by(
        &self,
        fs: &dyn FileSystem,
        etcd: ClusterVersion,
    ) -> Result<(), ExportDirError> {
        for entry in self.entries.read(fs) {
            let entry = entry?;
            let data = data_of(&entry)?;
            if Store::can_apply(data) && !Store::is_supported_by(data, etcd) {
                return Err(ExportDirError::UnsupportedEntry { index: entry.index });
            }
        }
        Ok(())
    }

    /// Captures the state without the witness, which etcd cannot use.
    fn checkpoint(&mut self, source: &DataDir) -> Result<Checkpoint, ExportDirError> {
        if self.applied() == Index::ZERO {
            return Err(ExportDirError::Empty { path: source.wal() });
        }

        self.store.take_witness();
        Ok(self.store.checkpoint(self.store.view().conf()))
    }

    /// Returns the WAL's snapshot record for the state.
    pub(crate) fn snapshot_meta(&self) -> SnapshotMeta {
        let AppliedEntry { index, term } = self.store.applied();
        let conf = self.store.view().conf();
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect();
        let conf = ConfState { voters: ids(&conf.voters), learners: ids(&conf.learners) };
        SnapshotMeta { index: Index(index), term: Term(term), conf }
    }
}

fn write_database(
    fs: &dyn FileSystem,
    path: &Path,
    checkpoint: &Checkpoint,
) -> Result<(), ExportDirError> {
    let chunks = checkpoint.export()?.map(|chunk| chunk.map_err(ExportDirError::from));
    write_file(fs, path, chunks)
}

fn write_file<B: AsRef<[u8]>>(
    fs: &dyn FileSystem,
    path: &Path,
    chunks: impl IntoIterator<Item = Result<B, ExportDirError>>,
) -> Result<(), ExportDirError> {
    let file = fs.create(path).map_err(io_error("create", path))?;
    let mut offset = 0;
    for chunk in chunks {
        let chunk = chunk?;
        file.write_at(chunk.as_ref(), offset).map_err(io_error("write", path))?;
        offset += chunk.as_ref().len() as u64;
    }
    file.sync_all().map_err(io_error("sync", path))
}

fn write_log(fs: &Arc<dyn FileSystem>, dir: &Path, state: &MemberState) -> Result<(), WalError> {
    let options = quoin_wal::WalOptions::default();
    let mut wal = Wal::create(Arc::clone(fs), dir, &state.metadata, &options)?;
    let meta = state.snapshot_meta();
    wal.append_snapshot(&meta)?;

    let mut last = meta.index;
    for entry in state.entries.read(fs.as_ref()) {
        let entry = entry?;
        assert_eq!(entry.index, last.next(), "each entry is in the exported state or log");
        last = entry.index;
        wal.append(None, &[entry])?;
    }

    // etcd ignores a snapshot record that is ahead of the commit index.
    let commit = state.hard_state.commit.clamp(meta.index, last);
    wal.append(Some(&HardState { commit, ..state.hard_state }), &[])?;
    wal.sync()
}

fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> ExportDirError {
    move |source| ExportDirError::Io { action, path: path.to_owned(), source }
}
