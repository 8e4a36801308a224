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
//! | none, and the log records no snapshot | any other | the empty state |
//! | none, and no member has run on this store | quoin's copy | the database |
//!
//! The last row is a backup of the directories that etcd has. If a store has lost its checkpoint,
//! quoin's copy is not used, because it has no checksums and the peers can repair the member.
//! Without such peers, [`crate::short_log`] may still accept it.
//!
//! A database has no lineage. As in etcd, it is matched to the log by its index.

use std::sync::Arc;

use quoin_bbolt::Origin;
use quoin_raft::Index;
use quoin_store::CheckpointId;

use crate::inventory::{
    CheckpointFacts, FileFault, Inventory, LineageProof, LogFacts, Replayable, SyncedEnd,
};
use crate::{Marker, MismatchError, RecoverError, TakeoverError, lineage};

/// The state on which the log is replayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Base {
    /// The state before the first entry.
    Empty,
    /// The newest checkpoint.
    Checkpoint,
    /// `member/snap/db`.
    Database,
}

#[derive(Clone, Copy)]
pub(super) struct Choice {
    pub(super) base: Base,
    pub(super) replay: Replayable,
}

/// Chooses the state on which the log is replayed: the checkpoint, `member/snap/db` or the empty
/// state. Fails if the log has lost synced records or does not belong to that state.
pub(super) fn choose(inventory: &Inventory, log: &LogFacts) -> Result<Choice, FileFault> {
    let dir = &inventory.overview.dir;
    // `synced` compares the log with the mark of its last sync. `etcd_index` is set if etcd may
    // have written the database.
    match (&log.synced, inventory.etcd_index()) {
        (SyncedEnd::Short(_), Some(_)) => return Err(rolled_back(inventory)),
        (SyncedEnd::Short(cause), None) => return Err(Arc::clone(cause)),
        (SyncedEnd::Foreign, None) => {
            return Err(mismatch(MismatchError::ForeignTail { wal: dir.wal() }));
        }
        // etcd does not maintain the mark.
        (SyncedEnd::Foreign, Some(_)) | (SyncedEnd::Reached, _) => {}
    }

    let choice = match &inventory.checkpoint {
        Some(checkpoint) => with_checkpoint(inventory, checkpoint)?,
        None => without_checkpoint(inventory, log)?,
    };

    // The database proves how far the log once reached.
    let index = inventory.etcd_index().unwrap_or(inventory.overview.copy_index());
    let last = choice.replay.last;
    if index > last {
        return Err(mismatch(MismatchError::ShortLog {
            database: dir.database(),
            index,
            wal: dir.wal(),
            last,
        }));
    }
    Ok(choice)
}

/// Chooses between the checkpoint and a database that etcd wrote at or after it. The checkpoint
/// wins if the log provably continues it, or if it is usable and equally new.
fn with_checkpoint(
    inventory: &Inventory,
    checkpoint: &CheckpointFacts,
) -> Result<Choice, FileFault> {
    let continuity = checkpoint.state.as_ref().map_err(Arc::clone)?;
    let own = check_lineage(inventory, checkpoint.index, &continuity.lineage)
        .and_then(|()| continuity.replay.clone())
        .map(|replay| Choice { base: Base::Checkpoint, replay });

    // Only an etcd that ran after the checkpoint can have a better state.
    let Some(index) = inventory.etcd_index().filter(|index| *index >= checkpoint.index) else {
        return own;
    };

    let is_proven = matches!(continuity.lineage, LineageProof::Continued);
    match own {
        Ok(choice) if is_proven || index == checkpoint.index => Ok(choice),
        Ok(choice) => Ok(database(inventory)?.unwrap_or(choice)),
        // Prefer the corruption to an error of the import, because the peers can repair corruption.
        Err(cause) if cause.is_corruption() => database_or(inventory, cause),
        Err(cause) => Err(cause),
    }
}

/// Fails unless `proof` lets the log be replayed on the checkpoint at `index`. The proof compares
/// the log with the WAL position stored in the checkpoint's lineage file.
fn check_lineage(
    inventory: &Inventory,
    index: Index,
    proof: &LineageProof,
) -> Result<(), FileFault> {
    let store = inventory.overview.dir.store();
    let wal = inventory.overview.dir.wal();
    match proof {
        LineageProof::Continued | LineageProof::Unneeded => Ok(()),
        LineageProof::Unverifiable(cause) => Err(Arc::clone(cause)),
        LineageProof::Lost => {
            Err(mismatch(MismatchError::NoLineage { file: lineage::path(&store, index), wal }))
        }
        LineageProof::Foreign | LineageProof::BeyondLog if inventory.etcd_index().is_some() => {
            Err(rolled_back(inventory))
        }
        LineageProof::Foreign | LineageProof::BeyondLog => {
            let checkpoint = CheckpointId { index: index.0 }.path(&store);
            Err(mismatch(MismatchError::ForeignCheckpoint { checkpoint, wal }))
        }
    }
}

/// Chooses between the empty state and `member/snap/db` as the base for replay.
///
/// A database of etcd's (`Origin::Other`) is preferred. quoin's own copy has no checksums, so it is
/// only a fallback where no member has run on this store, as in a restored file backup.
fn without_checkpoint(inventory: &Inventory, log: &LogFacts) -> Result<Choice, FileFault> {
    let replay =
        log.from_start.clone().expect("without a checkpoint, the log is read from its start");
    let empty = replay.map(|replay| Choice { base: Base::Empty, replay });

    let has_run = inventory.overview.has(Marker::LogBegun);
    if inventory.overview.origin != Some(Origin::Other) {
        return match empty {
            Err(cause) if !has_run => database_or(inventory, cause),
            other => other,
        };
    }

    match database(inventory) {
        Ok(Some(choice)) => Ok(choice),
        Ok(None) => empty,
        // The corrupt file was quoin's own copy, and the log contains all of its data.
        Err(cause) if has_run && is_corrupt_database(&cause) => empty.or(Err(cause)),
        Err(cause) => Err(cause),
    }
}

/// Returns the database as a choice if it is usable, and fails with `cause` otherwise.
fn database_or(inventory: &Inventory, cause: FileFault) -> Result<Choice, FileFault> {
    match database(inventory) {
        Ok(Some(choice)) => Ok(choice),
        Ok(None) | Err(_) => Err(cause),
    }
}

/// Returns the database as a choice, or `None` if there is none or it is empty.
fn database(inventory: &Inventory) -> Result<Option<Choice>, FileFault> {
    let Some(database) = inventory.database.clone() else { return Ok(None) };
    Ok(database?.replay?.map(|replay| Choice { base: Base::Database, replay }))
}

fn is_corrupt_database(cause: &RecoverError) -> bool {
    matches!(cause, RecoverError::Takeover(TakeoverError::Database(_)))
}

/// Returns the error for a directory with etcd's database whose log lacks entries that quoin wrote.
/// The files do not show whether the operator meant to discard them.
fn rolled_back(inventory: &Inventory) -> FileFault {
    let dir = &inventory.overview.dir;
    mismatch(MismatchError::RolledBack {
        wal: dir.wal(),
        database: dir.database(),
        store: dir.store(),
    })
}

fn mismatch(error: MismatchError) -> FileFault {
    Arc::new(error.into())
}
