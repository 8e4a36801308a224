//! Erases the compacted values from the files of a stopped member.
//!
//! The committed entries become a checkpoint, whose segments are all new. The WAL then starts again
//! at that checkpoint, and `member/snap/db` is replaced.
//!
//! Invariant: after a crash at any step, the member starts with the same state and log.

use std::sync::Arc;

use quoin_store::{CheckpointError, Erasure, ErasureStep, WriteOptions};
use quoin_vfs::FileSystem;
use quoin_wal::{Wal, WalError, WalOptions};
use thiserror::Error;

use crate::etcd_db::{self, EtcdDb, EtcdDbError, Origin};
use crate::export::{ExportDirError, MemberState};
use crate::{DataDir, Rebuild, lineage, write_checkpoint};

/// The reason why a member's files may still hold compacted values.
#[derive(Debug, Error)]
pub enum DefragmentError {
    /// The member's state cannot be read.
    #[error(transparent)]
    Read(#[from] ExportDirError),
    /// The WAL cannot be written.
    #[error(transparent)]
    Wal(#[from] WalError),
    /// A checkpoint cannot be written.
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    /// `member/snap` cannot be written.
    #[error(transparent)]
    Database(#[from] EtcdDbError),
    /// The member has work left that only its start can do.
    #[error("the member has yet to finish a rebuild or a change of its witness; start it first")]
    Unfinished,
    /// A segment could not be replaced.
    #[error("a segment is corrupt; start the member, which repairs it")]
    Corrupt,
}

/// Defragments the member in `dir`. `now_ms` is the Unix time.
///
/// # Errors
/// Fails if the member runs, or if a file cannot be read or replaced.
pub fn defragment(
    fs: &Arc<dyn FileSystem>,
    dir: &DataDir,
    now_ms: u64,
) -> Result<(), DefragmentError> {
    let mut db = EtcdDb::lock(fs, dir)?;
    if !matches!(Rebuild::read(fs.as_ref(), dir), Ok(None)) {
        return Err(DefragmentError::Unfinished);
    }

    let mut state = MemberState::load(fs, dir)?;
    let base = Some(state.snapshot_meta()).filter(|meta| meta.index.0 > 0);
    let (mut wal, _) =
        Wal::open(Arc::clone(fs), &dir.wal(), base.as_ref(), &WalOptions::default())?;

    // A member retires the record of its last witness when it applies that change.
    let witness = state.store.membership().witness_record();
    state.apply_committed(fs.as_ref(), None)?;
    if witness.is_some() && state.store.membership().witness_record() != witness {
        return Err(DefragmentError::Unfinished);
    }
    let meta = state.snapshot_meta();
    if meta.index.0 == 0 {
        return Ok(());
    }

    replace_segments(fs.as_ref(), dir, &mut state, &wal)?;
    let view = state.store.view();
    etcd_db::write_snap_file(fs.as_ref(), dir, &view.snap_file())?;
    if db.origin() != Some(Origin::Placeholder) {
        db.rewrite(&view, now_ms, &|| true)?;
    }

    wal.restart_at(&meta, &state.entries.load(fs.as_ref())?)?;
    let store = dir.store();
    lineage::write(fs.as_ref(), &store, meta.index, wal.position())
        .and_then(|()| lineage::remove(fs.as_ref(), &store, |index| index < meta.index))
        .map_err(|source| CheckpointError::Io { path: store, source })?;
    wal.erase_to(meta.index)?;
    Ok(())
}

/// Writes checkpoints until every segment is new.
fn replace_segments(
    fs: &dyn FileSystem,
    dir: &DataDir,
    state: &mut MemberState,
    wal: &Wal,
) -> Result<(), DefragmentError> {
    let store = &mut state.store;
    while store.collect(usize::MAX) {}

    let mut erasure = Erasure::begin(store);
    while erasure.step(store) == ErasureStep::Checkpoint {
        let mut checkpoint = store.checkpoint(store.view().conf());
        erasure.apply_to(&mut checkpoint);

        let options = WriteOptions::default();
        let written = write_checkpoint(fs, dir, &checkpoint, wal.position(), &options, &mut |_| ());
        store.install_checkpoint(written?);
        store.continue_install(usize::MAX);
    }
    if erasure.step(store) == ErasureStep::Done { Ok(()) } else { Err(DefragmentError::Corrupt) }
}
