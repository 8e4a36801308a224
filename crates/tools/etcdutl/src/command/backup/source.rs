//! Reads the source of a data directory copy, which is an etcd or a quoin directory.
//!
//! A quoin directory is recognized by its checkpoints. An etcd directory has a WAL, the snap files
//! that the WAL references, and a database whose index lies between the last snapshot and the end
//! of the WAL.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quoin_cli::output::eprint;
use quoin_datadir::export::{CommittedState, committed_state, committed_v2_state};
use quoin_datadir::{DataDir, is_quoin_member};
use quoin_log::capnslog_line;
use quoin_raft::{EntryKind, HardState, Index, NodeId, SnapshotMeta, Term};
use quoin_store::SnapFile;
use quoin_vfs::{FileSystem, Lock};
use quoin_wal::{LoggedEntries, Replay, Wal};

use super::DataDirCopy;
use super::database::{self, Database};
use super::entries;
use super::snap;
use crate::command::salvage::with_salvage_hint;
use crate::files::{failed, wait_for_lock};

/// The data to write to the copy.
pub(super) struct CopyContents {
    /// The snap file with the v2 store, with its membership already replaced.
    pub(super) snap: Option<SnapFile>,
    pub(super) hard_state: HardState,
    /// The source's committed entries, which are translated again while they are copied.
    pub(super) entries: LoggedEntries,
    pub(super) database: Database,
}

impl CopyContents {
    pub(super) fn read(
        fs: &Arc<dyn FileSystem>,
        source: &DataDir,
        backup: &DataDirCopy,
    ) -> Result<Self, String> {
        if is_quoin_member(fs.as_ref(), source).map_err(|error| error.to_string())? {
            let read = if backup.with_v3 { committed_state } else { committed_v2_state };
            let settled = read(fs, source).map_err(|error| with_salvage_hint(&error))?;
            return Self::from_quoin(settled, backup);
        }
        Self::from_etcd(fs.as_ref(), source, backup)
    }

    /// Returns the index and term of the last entry known to be committed.
    pub(super) fn commit(&self) -> (Index, Term) {
        if let Some(last) = self.entries.last() {
            return (last.index, last.term);
        }
        self.snap
            .as_ref()
            .map_or_else(Default::default, |snap| (Index(snap.index), Term(snap.term)))
    }

    /// Builds the contents from a quoin member's recovered state, which needs no log entries.
    fn from_quoin(settled: CommittedState, backup: &DataDirCopy) -> Result<Self, String> {
        let CommittedState { hard_state, view, snap_file, .. } = &settled;
        let snap = snap::with_new_cluster(snap_file.clone(), &backup.cluster)?;
        let hard_state = HardState { vote: NodeId::NONE, ..*hard_state };
        let database = match backup.with_v3 {
            true => Database::State(Box::new(view.clone())),
            false => Database::Empty,
        };
        Ok(Self { snap: Some(snap), hard_state, entries: LoggedEntries::default(), database })
    }

    fn from_etcd(
        fs: &dyn FileSystem,
        source: &DataDir,
        backup: &DataDirCopy,
    ) -> Result<Self, String> {
        let wal = source.wal();
        check_readable_dir(fs, &source.snap())?;
        check_readable_dir(fs, &wal)?;
        if !Wal::exists(fs, &wal).map_err(|error| error.to_string())? {
            return Err("wal: file not found".to_owned());
        }

        let (snap, newest) = newest_snap(fs, source)?;
        let database = match backup.with_v3 {
            true => Some(find_database(fs, source, newest, backup.timeout)?),
            false => None,
        };

        let from = snap.as_ref().map(snap::meta);
        let replay = quoin_wal::read(fs, &wal, from.as_ref()).map_err(|error| error.to_string())?;
        let start = from.unwrap_or_default();
        let commit = committed(fs, &replay, &start, database.as_ref())?;
        let Replay { hard_state, mut entries, .. } = replay;

        let cluster = &backup.cluster;
        for translated in entries::translate(fs, &entries, snap.is_some(), backup.with_v3, cluster)
        {
            if let Some(message) = translated?.ignored {
                eprint(&capnslog_line(&message));
            }
        }

        entries.split_off(commit);
        Ok(Self {
            snap: snap.map(|snap| snap::with_new_cluster(snap, cluster)).transpose()?,
            hard_state: HardState { vote: NodeId::NONE, commit, ..hard_state },
            entries,
            database: database.map_or(Database::Empty, |found| Database::File {
                path: found.path,
                _lock: found.lock,
            }),
        })
    }
}

/// Fails with a Go-style error message if the directory cannot be read.
fn check_readable_dir(fs: &dyn FileSystem, path: &Path) -> Result<(), String> {
    fs.list(path).map(drop).map_err(|error| failed("open", path, &error))
}

/// Returns the newest readable snap file that the WAL references, and the index of the newest
/// referenced snapshot, readable or not.
pub(super) fn newest_snap(
    fs: &dyn FileSystem,
    source: &DataDir,
) -> Result<(Option<SnapFile>, Index), String> {
    let metas = quoin_wal::snapshots(fs, &source.wal()).map_err(|error| error.to_string())?;
    let newest = metas.last().map_or(Index::ZERO, |meta| meta.index);
    for meta in metas.iter().rev().filter(|meta| meta.index > Index::ZERO) {
        let path = source.snap().join(SnapFile::name(meta.index.0, meta.term.0));
        match snap::read(fs, &path) {
            Ok(Some(snap)) if (snap.index, snap.term) == (meta.index.0, meta.term.0) => {
                return Ok((Some(snap), newest));
            }
            Ok(None) => {}
            Ok(Some(_)) => {
                eprint(&capnslog_line(&format!("{} has the wrong index or term", path.display())))
            }
            Err(error) => {
                let reason = format!("cannot read snap file {}: {error}", path.display());
                eprint(&capnslog_line(&reason));
            }
        }
    }
    Ok((None, newest))
}

/// A locked etcd database file and its consistent index.
struct LockedDatabase {
    path: PathBuf,
    lock: Box<dyn Lock>,
    index: Index,
}

/// Finds and locks the database that matches the WAL. If a crash interrupted the installation of a
/// snapshot from the leader, that is the received `.snap.db` file rather than `db`.
fn find_database(
    fs: &dyn FileSystem,
    source: &DataDir,
    newest: Index,
    timeout: Duration,
) -> Result<LockedDatabase, String> {
    let mut path = source.snap().join("db");
    if !fs.exists(&path).map_err(|error| failed("stat", &path, &error))? {
        return Err(failed("open", &path, &io::ErrorKind::NotFound.into()));
    }
    let lock = wait_for_lock(fs, &path, timeout)?;
    let mut index = Index(database::index(fs, &path)?);
    if index < newest {
        let received = source.snap().join(format!("{:016x}.snap.db", newest.0));
        if !fs.exists(&received).map_err(|error| failed("stat", &received, &error))? {
            return Err(format!(
                "{} is at index {index}, but the WAL continues from a snapshot at index {newest}",
                path.display()
            ));
        }
        index = Index(database::index(fs, &received)?).max(newest);
        path = received;
    }
    Ok(LockedDatabase { path, lock, index })
}

/// Returns the index of the last entry known to be committed.
fn committed(
    fs: &dyn FileSystem,
    replay: &Replay,
    start: &SnapshotMeta,
    database: Option<&LockedDatabase>,
) -> Result<Index, String> {
    let Replay { metadata, hard_state, entries, .. } = replay;
    let last = entries.last().map_or(start.index, |entry| entry.index);
    let changes = entries.of_kind(EntryKind::ConfChange).load(fs);
    let changes = changes.map_err(|error| error.to_string())?;
    let alone = entries::is_sole_voter(metadata.node, &start.conf, &changes);
    if alone.map_err(|error| format!("failed to decode a membership change: {error}"))? {
        return Ok(last);
    }
    // The stored commit index can be stale because it is not always synced, but every entry applied
    // to the database was committed.
    let commit = hard_state.commit.max(database.map_or(Index::ZERO, |found| found.index));
    if commit > last {
        return Err(format!("index {commit} is committed, but the log ends at {last}"));
    }
    Ok(commit)
}
