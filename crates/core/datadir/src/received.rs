//! Recovers snapshots that were received but had not become checkpoints when the member stopped.
//!
//! Installing a snapshot takes three steps: write it next to the checkpoints, record it in the WAL,
//! and make it the newest checkpoint. A crash can occur between any two:
//!
//! | WAL | snapshot file | action at startup |
//! |---|---|---|
//! | no record | provisional | delete it: Raft had not accepted it |
//! | record, not committed by a hard state | provisional | delete it: the old log continues |
//! | committed record | provisional | make it the newest checkpoint |
//! | committed record | the newest checkpoint | start from it |
//!
//! Invariant: the WAL alone determines whether a snapshot is adopted.

use quoin_raft::SnapshotMeta;
use quoin_store::{Checkpoint, ReceivedDatabase, ReceivedId, TransferReceiver};
use quoin_vfs::FileSystem;

use crate::DataDir;
use crate::error::RecoverError;

/// The received snapshots that recovery adopted or deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveredSnapshots {
    /// The snapshot that the WAL records. Recovery completed its installation.
    pub adopted: Option<ReceivedId>,
    /// The snapshots that the WAL does not record. Recovery deleted them.
    pub discarded: Vec<ReceivedId>,
}

/// Adopts the received snapshot that the WAL records and deletes all others. The WAL must exist.
pub(crate) fn resolve(
    fs: &dyn FileSystem,
    dir: &DataDir,
) -> Result<RecoveredSnapshots, RecoverError> {
    let store = dir.store();
    let adopted = find_recorded(fs, dir)?;
    let mut discarded = ReceivedId::list(fs, &store)?;
    discarded.retain(|id| Some(*id) != adopted);
    // Adopt first, so that a crash here leaves extra files rather than missing ones.
    if let Some(id) = adopted {
        id.adopt(fs, &store)?;
    }
    for id in &discarded {
        id.discard(fs, &store);
    }
    ReceivedDatabase::remove_unfinished(fs, &store);
    TransferReceiver::remove_unfinished(fs, &store);
    Ok(RecoveredSnapshots { adopted, discarded })
}

/// Returns the received snapshot that the WAL records but that is not yet a checkpoint, if any.
pub(crate) fn find_recorded(
    fs: &dyn FileSystem,
    dir: &DataDir,
) -> Result<Option<ReceivedId>, RecoverError> {
    let received = ReceivedId::list(fs, &dir.store())?;
    if received.is_empty() {
        return Ok(None);
    }
    // The WAL also records the member's own checkpoints. A received snapshot at or before the
    // newest checkpoint was therefore not accepted, even if a record matches it.
    let newest = Checkpoint::list(fs, &dir.store())?.last().map_or(0, |newest| newest.index);
    let names = |meta: &SnapshotMeta, id: &ReceivedId| {
        (meta.index.0, meta.term.0) == (id.index, id.term) && id.index > newest
    };
    let recorded = quoin_wal::snapshots(fs, &dir.wal())?;
    Ok(received.into_iter().find(|id| recorded.iter().any(|meta| names(meta, id))))
}
