//! From a data-dir of ours to one that etcd starts on, as the same member of the same cluster.
//!
//! ```text
//! <target>/member/snap/db                    the state after the last committed entry
//! <target>/member/snap/<term>-<index>.snap   the members at that entry, for etcd before 3.6
//! <target>/member/wal/                       a new log: that entry as a snapshot, then what the
//!                                            old log has behind it, the term and the vote
//! ```
//!
//! Invariants:
//! - The member forgets nothing that it has promised: its vote, and entries that it acknowledged
//!   although it did not know them to be committed.
//! - Our own data-dir is only read. The new one gets its name when it is complete and durable.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quoin_raft::{ConfState, Entry, HardState, Index, NodeId, SnapshotMeta, Term};
use quoin_store::{Checkpoint, ClusterVersion, ExportError, Fatal, SnapFile, Store, View};
use quoin_vfs::{FileSystem, Lock};
use quoin_wal::{Metadata, Replay, Wal, WalError};
use thiserror::Error;

use crate::DataDir;
use crate::recover::{RecoverError, data_of, newest_state};

#[cfg(test)]
mod tests;

/// A data-dir for etcd that was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exported {
    /// Which member of which cluster it is.
    pub metadata: Metadata,
    /// Index of the last entry in the database.
    pub index: u64,
    /// Term of that entry.
    pub term: u64,
    /// The newest revision in the database.
    pub revision: i64,
    /// How many entries the log has behind the database.
    pub entries: usize,
    /// The cluster version that etcd will find.
    pub version: Option<ClusterVersion>,
    /// Whether there is something of clients in the v2 store, with which no etcd since 3.6 starts.
    pub is_v2_used: bool,
}

/// Why no data-dir for etcd was written. What was begun of it stays under its unfinished name.
#[derive(Debug, Error)]
pub enum ExportDirError {
    /// Our own data-dir cannot be read.
    #[error(transparent)]
    Source(#[from] RecoverError),
    /// A log cannot be read or written.
    #[error(transparent)]
    Wal(#[from] WalError),
    /// An entry of the log cannot be applied.
    #[error(transparent)]
    Entry(#[from] Fatal),
    /// The database cannot be written.
    #[error(transparent)]
    Database(#[from] ExportError),
    /// The file system refused an operation.
    #[error("cannot {action} {path:?}: {source}")]
    Io {
        /// What was tried.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// What the file system said.
        source: io::Error,
    },
    /// A member runs on the data-dir.
    #[error("{path:?} is in use by another process; stop the member first")]
    InUse {
        /// The log.
        path: PathBuf,
    },
    /// The member has nothing to write.
    #[error("the member in {path:?} has not applied any entry yet")]
    Empty {
        /// The log.
        path: PathBuf,
    },
    /// There is something in the way.
    #[error("there is a {path:?} already")]
    Exists {
        /// The file or directory.
        path: PathBuf,
    },
    /// The log ends with entries that the older etcd does not understand.
    #[error(
        "{entries} entries at the end of the log are newer than an etcd of that version and not \
         known to be committed; start the member again, wait until it serves, and stop it"
    )]
    Unsettled {
        /// How many there are.
        entries: usize,
    },
}

/// Writes a data-dir for etcd at `target` from that of a member that is stopped. If a version is
/// given and the cluster is at a later one, etcd will find the cluster at the given one: all
/// members must be exported alike then.
///
/// # Errors
/// As the type says.
pub fn export(
    fs: &Arc<dyn FileSystem>,
    source: &DataDir,
    target: &Path,
    version: Option<ClusterVersion>,
) -> Result<Exported, ExportDirError> {
    let _lock = lock(fs.as_ref(), &source.wal())?;
    let (member, draft) = (target.join("member"), target.join("member.unfinished"));
    // A copy over another copy could mix the files of two states.
    for path in [&member, &draft] {
        if fs.exists(path).map_err(io_error("look for", path))? {
            return Err(ExportDirError::Exists { path: path.clone() });
        }
    }
    let state = State::read(fs, source, version)?;
    let State { metadata, checkpoint, meta, hard_state, entries, revision, version, is_v2_used } =
        state;
    // Everything is written below another name, and that is changed last: an etcd finds all or
    // nothing.
    let snap = draft.join("snap");
    fs.create_dir_all(&snap).map_err(io_error("create", &snap))?;
    let database = snap.join("db");
    // Excludes a second export to this target, and a member that starts there before the last sync.
    let _target_lock = fs.lock(&database).map_err(io_error("lock", &database))?;
    write_database(fs.as_ref(), &database, &checkpoint)?;
    let snap_file = checkpoint.snap_file();
    let name = SnapFile::name(snap_file.index, snap_file.term);
    write_file(fs.as_ref(), &snap.join(name), [Ok(snap_file.encode())])?;
    fs.sync_dir(&snap).map_err(io_error("sync", &snap))?;
    write_log(fs, &draft.join("wal"), &metadata, &meta, &hard_state, &entries)?;
    // The content must be durable before the name that promises it.
    fs.sync_dir(&draft).map_err(io_error("sync", &draft))?;
    fs.rename(&draft, &member).map_err(io_error("rename", &draft))?;
    fs.sync_dir(target).map_err(io_error("sync", target))?;
    let (index, term) = (meta.index.0, meta.term.0);
    let entries = entries.len();
    Ok(Exported { metadata, index, term, revision, entries, version, is_v2_used })
}

/// What a stopped member has, for a copy that begins a cluster of its own. Entries that are not
/// known to be committed are not in it.
pub struct Settled {
    /// Term and commit index, which is that of the last entry of the state.
    pub hard_state: HardState,
    /// The state.
    pub view: View,
    /// The members and the v2 store.
    pub snap_file: SnapFile,
    /// The files that the view reads from must stay.
    _lock: Option<Arc<dyn Lock>>,
}

/// Reads a member that is stopped and changes nothing. It cannot be started while the value lives.
///
/// # Errors
/// As the type says.
pub fn settled(fs: &Arc<dyn FileSystem>, source: &DataDir) -> Result<Settled, ExportDirError> {
    let lock = lock(fs.as_ref(), &source.wal())?;
    Ok(State::read(fs, source, None)?.settled(Some(lock)))
}

/// Reads a member that may be running. Only the v2 store and the membership of the result may be
/// used: they are in memory, while the member may delete the files of v3 values.
///
/// # Errors
/// As the type says.
pub fn settled_v2(fs: &Arc<dyn FileSystem>, source: &DataDir) -> Result<Settled, ExportDirError> {
    /// A checkpoint of the member deletes files that an attempt was about to read.
    const ATTEMPTS: usize = 5;
    let mut read = settled(fs, source);
    if matches!(read, Err(ExportDirError::InUse { .. })) {
        for _ in 0..ATTEMPTS {
            read = State::read(fs, source, None).map(|state| state.settled(None));
            if read.is_ok() {
                break;
            }
        }
    }
    read
}

/// A running member holds this lock, whether it is quoin or etcd.
fn lock(fs: &dyn FileSystem, wal: &Path) -> Result<Arc<dyn Lock>, ExportDirError> {
    let path = wal.to_owned();
    match Wal::lock(fs, wal) {
        Err(WalError::Locked { .. }) => Err(ExportDirError::InUse { path }),
        other => other?.ok_or(ExportDirError::Empty { path }),
    }
}

/// What a member has, after the last entry that is known to be committed.
struct State {
    metadata: Metadata,
    checkpoint: Checkpoint,
    meta: SnapshotMeta,
    hard_state: HardState,
    /// The entries behind.
    entries: Vec<Entry>,
    revision: i64,
    /// The cluster version, which was lowered if that was asked for.
    version: Option<ClusterVersion>,
    is_v2_used: bool,
}

impl State {
    fn settled(self, lock: Option<Arc<dyn Lock>>) -> Settled {
        let (view, snap_file) = (self.checkpoint.view().clone(), self.checkpoint.snap_file());
        Settled { hard_state: self.hard_state, view, snap_file, _lock: lock }
    }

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
        let mut applied = 0;
        for entry in &entries {
            let is_alone = store.view().conf().voters == [metadata.node.0];
            // What is not known to be committed may be replaced by another leader, so it stays in
            // the log and does not get into the state. A lone voter needs nobody else to commit.
            if entry.index > hard_state.commit && !is_alone {
                break;
            }
            store.apply(entry.index.0, entry.term.0, data_of(entry)?)?;
            applied += 1;
        }
        entries.drain(..applied);
        let (index, term) = store.applied();
        if index == 0 {
            return Err(ExportDirError::Empty { path: source.wal() });
        }
        // What a lone voter has in its log is committed, whether or not it has written so.
        hard_state.commit = Index(index);
        if let Some(target) = target {
            lower_to(&mut store, target, &entries)?;
        }
        let view = store.view();
        let conf = view.conf();
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect();
        let (voters, learners) = (ids(&conf.voters), ids(&conf.learners));
        let meta = SnapshotMeta {
            index: Index(index),
            term: Term(term),
            conf: ConfState { voters, learners },
        };
        let (revision, version) = (view.revision(), view.membership().version());
        Ok(Self {
            metadata,
            checkpoint: store.checkpoint(conf),
            meta,
            hard_state,
            entries,
            revision,
            version,
            is_v2_used: store.v2().is_used(),
        })
    }
}

/// Lowers the cluster version if it is later. The entries behind the state go along, so an etcd of
/// that version must know them.
fn lower_to(
    store: &mut Store,
    target: ClusterVersion,
    entries: &[Entry],
) -> Result<(), ExportDirError> {
    let mut newer = 0;
    for entry in entries {
        // An entry that the older program does not know would end it, at this start and at every
        // other.
        newer += usize::from(!Store::is_known_to(data_of(entry)?, target));
    }
    if newer > 0 {
        return Err(ExportDirError::Unsettled { entries: newer });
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
    metadata: &Metadata,
    meta: &SnapshotMeta,
    hard_state: &HardState,
    entries: &[Entry],
) -> Result<(), WalError> {
    let mut wal = Wal::create(Arc::clone(fs), dir, metadata, &quoin_wal::Options::default())?;
    wal.append_snapshot(meta)?;
    wal.append(Some(hard_state), entries)?;
    wal.sync()
}

fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> ExportDirError {
    move |source| ExportDirError::Io { action, path: path.to_owned(), source }
}
