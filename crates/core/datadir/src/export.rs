//! Exports a quoin data directory as an etcd data directory for the same member and cluster.
//!
//! ```text
//! <target>/member/snap/db                    the state at the last committed entry
//! <target>/member/snap/<term>-<index>.snap   the membership at that entry, for etcd before 3.6
//! <target>/member/wal/                       a new WAL: a snapshot record for that entry, all
//!                                            later entries, and the term and vote
//! ```
//!
//! Invariants:
//! - The member keeps its vote and every entry that it acknowledged, including entries not known to
//!   be committed.
//! - The source directory is only read. The target is renamed into place once it is complete and
//!   durable.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quoin_raft::{ConfState, Entry, HardState, Index, NodeId, SnapshotMeta, Term};
use quoin_store::{
    AppliedEntry, Checkpoint, ClusterVersion, ExportError, Fatal, SnapFile, Store, View,
};
use quoin_vfs::{FileSystem, Lock, create_locked};
use quoin_wal::{Replay, Wal, WalError, WalMetadata};
use thiserror::Error;

use crate::DataDir;
use crate::{RecoverError, data_of, newest_state};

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
    /// The WAL has uncommitted entries that the target etcd version does not understand.
    #[error(
        "{entries} entries at the end of the log are not supported by that etcd version \
         and are not known to be committed; restart the member, wait until it serves \
         requests, and stop it"
    )]
    UnsupportedEntries {
        /// The number of unsupported entries.
        entries: usize,
    },
}

/// Exports the data directory of a stopped member to `target`, in etcd's format.
///
/// If `version` is lower than the cluster version, the exported cluster version is lowered to it.
/// All members must then be exported with the same `version`.
///
/// # Errors
/// See `ExportDirError`.
pub fn export(
    fs: &Arc<dyn FileSystem>,
    source: &DataDir,
    target: &Path,
    version: Option<ClusterVersion>,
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

    let state = ExportSource::read(fs, source, version)?;
    let ExportSource {
        metadata,
        checkpoint,
        meta,
        hard_state,
        entries,
        revision,
        version,
        is_v2_used,
        dropped_witness,
    } = state;

    // Write under a temporary name and rename last, so etcd finds a complete directory or none.
    let snap = draft.join("snap");
    fs.create_dir_all(&snap).map_err(io_error("create", &snap))?;
    let database = snap.join("db");
    // Blocks a concurrent export to this target, and a member starting there before the final sync.
    let locked = create_locked(fs.as_ref(), &database);
    let (_, _target_lock) = locked.map_err(io_error("lock", &database))?;

    write_database(fs.as_ref(), &database, &checkpoint)?;
    let snap_file = checkpoint.snap_file();
    let name = SnapFile::name(snap_file.index, snap_file.term);
    write_file(fs.as_ref(), &snap.join(name), [Ok(snap_file.encode())])?;
    fs.sync_dir(&snap).map_err(io_error("sync", &snap))?;
    write_log(fs, &draft.join("wal"), &metadata, &meta, &hard_state, &entries)?;

    // The contents must be durable before the rename.
    fs.sync_dir(&draft).map_err(io_error("sync", &draft))?;
    fs.rename(&draft, &member).map_err(io_error("rename", &draft))?;
    fs.sync_dir(target).map_err(io_error("sync", target))?;

    let Index(index) = meta.index;
    let Term(term) = meta.term;
    let entries = entries.len();
    Ok(Exported { metadata, index, term, revision, entries, version, is_v2_used, dropped_witness })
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
    Ok(ExportSource::read(fs, source, None)?.committed_state(Some(lock)))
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
            read = ExportSource::read(fs, source, None).map(|state| state.committed_state(None));
            if read.is_ok() {
                break;
            }
        }
    }
    read
}

/// Acquires the WAL lock, which both quoin and etcd hold while running.
fn lock(fs: &dyn FileSystem, wal: &Path) -> Result<Arc<dyn Lock>, ExportDirError> {
    let path = wal.to_owned();
    match Wal::lock(fs, wal) {
        Err(WalError::Locked { .. }) => Err(ExportDirError::InUse { path }),
        other => other?.ok_or(ExportDirError::NoLog { path }),
    }
}

/// A member's state at its last entry known to be committed, plus the rest of its log.
struct ExportSource {
    metadata: WalMetadata,
    checkpoint: Checkpoint,
    meta: SnapshotMeta,
    hard_state: HardState,
    /// The entries after that state, which are not known to be committed.
    entries: Vec<Entry>,
    revision: i64,
    /// The cluster version, after any requested downgrade.
    version: Option<ClusterVersion>,
    is_v2_used: bool,
    dropped_witness: Option<String>,
}

impl ExportSource {
    /// Drops the uncommitted entries. `lock` is the WAL's lock, or `None` if the member is running.
    fn committed_state(self, lock: Option<Arc<dyn Lock>>) -> CommittedState {
        let view = self.checkpoint.view().clone();
        let snap_file = self.checkpoint.snap_file();
        CommittedState { hard_state: self.hard_state, view, snap_file, _lock: lock }
    }

    /// Loads the member's newest state and applies its committed entries in memory. Drops the
    /// witness, which etcd cannot use, and lowers the cluster version to `target` if given.
    fn read(
        fs: &Arc<dyn FileSystem>,
        source: &DataDir,
        target: Option<ClusterVersion>,
    ) -> Result<Self, ExportDirError> {
        let loaded = newest_state(fs, source)?;
        let from = loaded.as_ref().map(|(_, meta)| meta);
        let replay = quoin_wal::read(fs.as_ref(), &source.wal(), from)?;
        let Replay { metadata, mut hard_state, mut entries, .. } = replay;

        let mut store = loaded.map_or_else(Store::new, |(store, _)| store);
        for entry in entries.read(fs.as_ref()) {
            let entry = entry?;
            let is_sole_voter = store.view().conf().voters == [metadata.node.0];
            // Another leader may overwrite uncommitted entries, so keep them in the log and do not
            // apply them. A sole voter is its own quorum, so all its entries count.
            if entry.index > hard_state.commit && !is_sole_voter {
                break;
            }
            store.apply(entry.index.0, entry.term.0, data_of(&entry)?)?;
        }
        let entries = entries.split_off(Index(store.applied().index)).load(fs.as_ref())?;

        let dropped_witness = store.take_witness().map(|witness| witness.url);
        let AppliedEntry { index, term } = store.applied();
        if index == 0 {
            return Err(ExportDirError::Empty { path: source.wal() });
        }
        debug_assert!(
            entries.first().is_none_or(|first| first.index == Index(index).next()),
            "every entry is either in the exported state or in the exported log"
        );

        // A sole voter's entries are committed even if its stored commit index lags.
        hard_state.commit = Index(index);
        if let Some(target) = target {
            lower_to(&mut store, target, &entries)?;
        }

        let view = store.view();
        let conf = view.conf();
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect();
        let voters = ids(&conf.voters);
        let learners = ids(&conf.learners);
        let meta = SnapshotMeta {
            index: Index(index),
            term: Term(term),
            conf: ConfState { voters, learners },
        };
        let revision = view.revision();
        let version = view.membership().version();
        Ok(Self {
            metadata,
            checkpoint: store.checkpoint(conf),
            meta,
            hard_state,
            entries,
            revision,
            version,
            is_v2_used: store.v2().is_used(),
            dropped_witness,
        })
    }
}

/// Lowers the cluster version to `target` if it is higher. Fails if etcd at that version would not
/// understand one of the uncommitted `entries`, which are exported too.
fn lower_to(
    store: &mut Store,
    target: ClusterVersion,
    entries: &[Entry],
) -> Result<(), ExportDirError> {
    let mut unsupported = 0;
    for entry in entries {
        // An unknown entry would crash the older etcd on every startup.
        if !Store::is_supported_by(data_of(entry)?, target) {
            unsupported += 1;
        }
    }
    if unsupported > 0 {
        return Err(ExportDirError::UnsupportedEntries { entries: unsupported });
    }

    if store.membership().version().is_some_and(|current| current > target) {
        store.lower_version(target);
    }
    Ok(())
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

fn write_log(
    fs: &Arc<dyn FileSystem>,
    dir: &Path,
    metadata: &WalMetadata,
    meta: &SnapshotMeta,
    hard_state: &HardState,
    entries: &[Entry],
) -> Result<(), WalError> {
    let mut wal = Wal::create(Arc::clone(fs), dir, metadata, &quoin_wal::WalOptions::default())?;
    wal.append_snapshot(meta)?;
    wal.append(Some(hard_state), entries)?;
    wal.sync()
}

fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> ExportDirError {
    move |source| ExportDirError::Io { action, path: path.to_owned(), source }
}
