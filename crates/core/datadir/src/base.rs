//! Chooses the base state for log replay, and rejects files from different histories.
//!
//! | checkpoint | `member/snap/db` | base state |
//! |---|---|---|
//! | the log continues it (`lineage`) | any | the checkpoint |
//! | the log does not continue it | etcd's, at least as new | the database; the old store is kept |
//! | lineage unknown | etcd's, newer | the database; the old store is kept |
//! | lineage unknown | any other | the checkpoint, if index and term match |
//! | lineage required but lost | any other | none: [`MismatchError::NoLineage`] |
//! | the log does not continue it | any other | none: [`MismatchError::ForeignCheckpoint`] |
//! | none | etcd's | the database |
//! | none | any other | the empty state, unless the log records a snapshot |
//!
//! quoin's own copy in `member/snap/db` is never imported. It only proves how far the log once
//! reached.
//!
//! A database written by etcd has no lineage. As in etcd, it is matched to the log by its index.

use std::sync::Arc;

use quoin_bbolt::Origin;
use quoin_raft::{Index, SnapshotMeta};
use quoin_store::{Checkpoint, CheckpointId, DbImport, Store};
use quoin_vfs::FileSystem;
use quoin_wal::{Replay, Wal};

use crate::DataDir;
use crate::convert::with_meta;
use crate::error::{MismatchError, RecoverError, io_error};
use crate::files::WAL_CREATED_MARKER;
use crate::import::{self, Imported, TakeoverError};
use crate::lineage::{self, Lineage};
use crate::{rebuild, received};

/// The first checkpoint format version that is written with a lineage file.
const LINEAGE_SINCE: u32 = 7;

/// The base state on which the log is replayed.
pub(crate) struct ReplayBase {
    /// The loaded checkpoint, or `None` for the empty state.
    pub(crate) state: Option<(Store, SnapshotMeta)>,
    /// The etcd database that this startup imported as the checkpoint, if any.
    pub(crate) imported: Option<Imported>,
    /// The applied index of `member/snap/db`. The log must reach at least this index.
    database_index: Index,
}

impl ReplayBase {
    /// Chooses the base state for an existing WAL, importing etcd's database if necessary.
    pub(crate) fn choose(fs: &Arc<dyn FileSystem>, dir: &DataDir) -> Result<Self, RecoverError> {
        let disk = fs.as_ref();
        let newest = || Checkpoint::load_newest(disk, &dir.store()).map(|it| it.map(with_meta));
        check_tail(disk, dir)?;
        let mut database_index = copy_index(disk, dir);
        let imported = match newest()? {
            None => match import::import(fs, dir) {
                // The corrupt file is quoin's own copy, and the log contains all of its data.
                Err(TakeoverError::Database(_)) if needs_only_log(disk, dir) => None,
                other => other?,
            },
            Some((store, meta)) => {
                let etcd_index = etcd_index(disk, dir);
                database_index = database_index.max(etcd_index.unwrap_or_default());
                let may_import = etcd_index.is_some_and(|index| index >= meta.index);
                let proof = match verify_lineage(disk, dir, &meta) {
                    // etcd may have installed a snapshot since the checkpoint, leaving a gap in the
                    // log.
                    Ok(true) if may_import => {
                        let read =
                            quoin_wal::read_filtered(disk, &dir.wal(), Some(&meta), &|_| false);
                        read.map(|_| true).map_err(RecoverError::from)
                    }
                    other => other,
                };
                match proof {
                    Ok(is_proven) if is_proven || etcd_index <= Some(meta.index) => {
                        let state = Some((store, meta));
                        return Ok(Self { state, imported: None, database_index });
                    }
                    Err(error) if !may_import || !error.is_corruption() => return Err(error),
                    Ok(_) | Err(_) => drop(store),
                }
                match (import::reimport(fs, dir), proof) {
                    (Ok(Some(imported)), _) => Some(imported),
                    // Prefer the corruption error, because a rebuild from peers can repair
                    // corruption.
                    (_, Err(error)) => return Err(error),
                    (imported, Ok(_)) => imported?,
                }
            }
        };
        let state = newest()?;
        if state.is_none() {
            check_no_checkpoint_lost(disk, dir)?;
        }
        Ok(Self { state, imported, database_index })
    }

    /// Runs the checks that need the opened WAL, records the checkpoint's lineage, and removes
    /// files that the base state does not use.
    pub(crate) fn confirm(
        &self,
        fs: &dyn FileSystem,
        dir: &DataDir,
        wal: &mut Wal,
        replay: &mut Replay,
    ) -> Result<(), RecoverError> {
        let (index, last) = (self.database_index, wal.last_index());
        if index > last && self.imported.is_none() {
            let (database, wal) = (dir.snap().join("db"), dir.wal());
            return Err(MismatchError::ShortLog { database, index, wal, last }.into());
        }
        let path = dir.store();
        let index = self.state.as_ref().map(|(_, meta)| meta.index);
        // Remove lineage files left by interrupted checkpoints. A later checkpoint at the same
        // index could belong to a different history.
        lineage::remove(fs, &path, |of| Some(of) != index).map_err(io_error(&path))?;
        let Some((store, meta)) = &self.state else { return Ok(()) };
        store.remove_unused_files(fs, &path);
        let is_recorded = replay.snapshots.iter().any(|snapshot| snapshot.index == meta.index);
        if self.imported.is_some() && !is_recorded {
            // Record that this checkpoint existed, because the earlier entries may not be enough to
            // reproduce the imported state.
            wal.append_snapshot(meta)?;
            wal.append(Some(&replay.hard_state), &[])?;
            wal.sync()?;
            replay.snapshots.push(meta.clone());
        }
        let file = lineage::path(&path, meta.index);
        if let Lineage::Known(_) = lineage::read(fs, &path, meta.index).map_err(io_error(&file))? {
            return Ok(());
        }
        match lineage::write(fs, &path, meta.index, wal.position()) {
            // A full disk must not keep a member from starting.
            Err(error) if quoin_vfs::is_full(&error) => Ok(()),
            other => other.map_err(io_error(&file)),
        }
    }
}

/// Loads the checkpoint that a startup would use as its base state. Does not import etcd's database
/// or modify any file.
///
/// # Errors
/// Fails if a file is corrupt, or the checkpoint and the WAL do not belong together.
pub fn newest_state(
    fs: &Arc<dyn FileSystem>,
    dir: &DataDir,
) -> Result<Option<(Store, SnapshotMeta)>, RecoverError> {
    let (fs, store) = (fs.as_ref(), dir.store());
    check_same_member(fs, dir)?;
    check_tail(fs, dir)?;
    let loaded = if !fs.exists(&store).map_err(io_error(&store))? {
        None
    } else if let Some(id) = received::find_recorded(fs, dir)? {
        // The WAL records this received snapshot, which has no lineage until it is adopted.
        return Ok(Some(with_meta(id.load(fs, &store)?)));
    } else {
        Checkpoint::load_newest(fs, &store)?
    };
    let state = loaded.map(with_meta);
    if let Some((_, meta)) = &state {
        verify_lineage(fs, dir, meta)?;
    } else {
        check_no_checkpoint_lost(fs, dir)?;
    }
    Ok(state)
}

/// Converts an error about missing log entries into `MismatchError::RolledBack` if an etcd database
/// is present.
///
/// The files do not show whether the operator meant to discard the entries, so startup still fails.
/// The new error explains how to continue with etcd's data.
pub(crate) fn detect_rollback(
    fs: &dyn FileSystem,
    dir: &DataDir,
    error: RecoverError,
) -> RecoverError {
    let is_short = matches!(
        &error,
        RecoverError::Wal(log) | RecoverError::Takeover(TakeoverError::Wal(log))
            if log.is_shorter_than_mark()
    );
    let is_foreign =
        matches!(error, RecoverError::Mismatch(MismatchError::ForeignCheckpoint { .. }));
    if (is_short || is_foreign) && etcd_index(fs, dir).is_some() {
        let (wal, database, store) = (dir.wal(), dir.snap().join("db"), dir.store());
        return MismatchError::RolledBack { wal, database, store }.into();
    }
    error
}

/// Fails if the WAL and the store were written by different members.
pub(crate) fn check_same_member(fs: &dyn FileSystem, dir: &DataDir) -> Result<(), MismatchError> {
    let (wal, store) = (dir.wal(), dir.store());
    match (quoin_wal::metadata(fs, &wal), rebuild::read_members(fs, dir)) {
        (Some(of_log), Some((of_store, _))) if of_log != of_store => {
            Err(MismatchError::ForeignLog { wal, of_log, store, of_store })
        }
        _ => Ok(()),
    }
}

/// Returns true if `member/snap/db` was written by a member that had a WAL.
pub(crate) fn database_proves_log(fs: &dyn FileSystem, dir: &DataDir) -> bool {
    let is_marker = matches!(Origin::read(fs, &dir.snap().join("db")), Ok(Origin::Marker));
    is_marker || copy_index(fs, dir) > Index::ZERO
}

/// Returns the applied index of `member/snap/db` if it is quoin's own copy, and zero otherwise.
fn copy_index(fs: &dyn FileSystem, dir: &DataDir) -> Index {
    match Origin::read(fs, &dir.snap().join("db")) {
        Ok(Origin::Copy(stamp)) => Index(stamp.index),
        Ok(Origin::Marker | Origin::Other) | Err(_) => Index::ZERO,
    }
}

/// Returns the applied index of `member/snap/db` if it is intact and may have been written by etcd.
fn etcd_index(fs: &dyn FileSystem, dir: &DataDir) -> Option<Index> {
    let path = dir.snap().join("db");
    let is_foreign = matches!(Origin::read(fs, &path), Ok(Origin::Other));
    let import = is_foreign.then(|| DbImport::read(fs, &path).ok()).flatten();
    import.map(|import| Index(import.index()))
}

/// Verifies that the WAL continues the checkpoint `meta`. Returns false if the checkpoint
/// legitimately has no lineage file, and an error on a mismatch.
fn verify_lineage(
    fs: &dyn FileSystem,
    dir: &DataDir,
    meta: &SnapshotMeta,
) -> Result<bool, RecoverError> {
    let (store, wal) = (dir.store(), dir.wal());
    let checkpoint = CheckpointId { index: meta.index.0 };
    let file = lineage::path(&store, meta.index);
    match lineage::read(fs, &store, meta.index).map_err(io_error(&file))? {
        Lineage::Known(position) if quoin_wal::continues(fs, &wal, position, meta.index)? => {
            Ok(true)
        }
        Lineage::Known(_) => {
            Err(MismatchError::ForeignCheckpoint { checkpoint: checkpoint.path(&store), wal }
                .into())
        }
        Lineage::Missing if may_lack_lineage(fs, dir, meta)? => Ok(false),
        Lineage::Missing | Lineage::Corrupt => Err(MismatchError::NoLineage { file, wal }.into()),
    }
}

/// Returns true if other files show that the checkpoint may never have had a lineage file.
fn may_lack_lineage(
    fs: &dyn FileSystem,
    dir: &DataDir,
    meta: &SnapshotMeta,
) -> Result<bool, RecoverError> {
    let (store, marker) = (dir.store(), dir.store().join(WAL_CREATED_MARKER));
    // An import was interrupted, or an earlier release wrote the checkpoint.
    if !fs.exists(&marker).map_err(io_error(&marker))?
        || (CheckpointId { index: meta.index.0 }).format(fs, &store)? < LINEAGE_SINCE
    {
        return Ok(true);
    }
    let recorded = quoin_wal::snapshots(fs, &dir.wal())?;
    Ok(recorded.iter().any(|record| (record.index, record.term) == (meta.index, meta.term)))
}

/// Fails if the last synced WAL records differ from those this member wrote. etcd does not maintain
/// the `synced` file, so the check does not apply once etcd has written the database.
fn check_tail(fs: &dyn FileSystem, dir: &DataDir) -> Result<(), RecoverError> {
    let wal = dir.wal();
    let Some(synced) = quoin_wal::synced_position(fs, &wal)? else { return Ok(()) };
    // Ignore errors here, because opening the WAL reports them.
    let is_foreign = matches!(quoin_wal::continues(fs, &wal, synced, Index::ZERO), Ok(false));
    if is_foreign && etcd_index(fs, dir).is_none() {
        return Err(MismatchError::ForeignTail { wal }.into());
    }
    Ok(())
}

/// Fails if the WAL records a snapshot, in which case replay must not start from the empty state.
/// For example, a restored member's WAL is complete from index 1 but contains none of the restored
/// keys.
fn check_no_checkpoint_lost(fs: &dyn FileSystem, dir: &DataDir) -> Result<(), RecoverError> {
    let (store, wal) = (dir.store(), dir.wal());
    match quoin_wal::snapshots(fs, &wal)?.iter().map(|snapshot| snapshot.index).max() {
        Some(index) if index > Index::ZERO => {
            Err(MismatchError::MissingCheckpoint { store, wal, index }.into())
        }
        Some(_) | None => Ok(()),
    }
}

/// Returns true if this member has started before and its WAL alone can reproduce its state.
fn needs_only_log(fs: &dyn FileSystem, dir: &DataDir) -> bool {
    let has_started = fs.exists(&dir.store().join(WAL_CREATED_MARKER)).unwrap_or(false);
    has_started && check_no_checkpoint_lost(fs, dir).is_ok()
}
