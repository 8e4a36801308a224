//! Accepts a torn copy: files that were copied one by one from a running member.
//!
//! Each file of such a copy is intact, but they are from different moments, and some were gone by
//! the time they were read. A power cut leaves the same on a disk that ignores flushes. The member
//! may have acknowledged more than the copy holds, so only `--force-new-cluster` and the rule of
//! [`crate::short_log`] accept it.
//!
//! Invariants:
//! - The v3 keys and the v2 keys are each as the member once had them: no entry is applied after a
//!   missing one. With a stale database, the v2 keys can be the newer ones of a `.snap` file.
//! - A corrupt file, or a log of another history, is not a torn copy.

use std::io;

use quoin_bbolt::Origin;
use quoin_raft::Index;
use quoin_store::CheckpointError;
use quoin_wal::WalError;

use super::Base;
use crate::RecoverError;
use crate::inventory::{
    CheckpointFacts, Continuity, FileFault, Inventory, LineageProof, LogFacts, LogSuffix, Overview,
    Phase, Replayable, SyncedEnd,
};

/// The extent of an accepted copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TornCopy {
    /// The member continues with the state after this entry.
    pub kept: Index,
    /// The highest entry that any file mentions. Those after `kept` are lost.
    pub known: Index,
    /// Whether the member had written even more, which the copy of its log lacks.
    pub is_log_short: bool,
}

pub(super) struct Acceptance {
    pub(super) base: Base,
    pub(super) link: Link,
    pub(super) report: TornCopy,
}

/// How the log relates to a base.
pub(super) enum Link {
    Replay(Replayable),
    /// The log does not connect to the base, so its entries cannot be applied.
    Gap(LogSuffix),
}

/// A state to continue from.
struct Candidate {
    base: Base,
    index: Index,
    replay: Option<Replayable>,
}

/// A file is corrupt or foreign.
struct NotTorn;

/// Returns the state that reaches furthest, or `None` if the files are not a torn copy.
///
/// A torn copy was made file by file from a running member, so its files are intact but from
/// different moments. The candidates are the checkpoint or empty state, and `member/snap/db`.
pub(super) fn accept(inventory: &Inventory, log: &LogFacts) -> Option<Acceptance> {
    // A database of etcd's means that the directory was rolled back instead.
    if inventory.overview.origin == Some(Origin::Other) || matches!(log.synced, SyncedEnd::Foreign)
    {
        return None;
    }

    let suffix = log.suffix.clone().transpose().ok()?;
    let own = match (&inventory.checkpoint, &log.from_start) {
        (Some(checkpoint), _) => checkpoint_candidate(checkpoint).ok()?,
        (None, Some(Ok(replay))) => {
            Some(Candidate { base: Base::Empty, index: Index::ZERO, replay: Some(*replay) })
        }
        (None, Some(Err(_)) | None) => None,
    };
    let copy = copy_candidate(inventory).ok()?;

    // On a tie the last one wins, and it has checksums.
    let best = [copy, own].into_iter().flatten().max_by_key(Candidate::reach)?;
    let kept = best.reach();
    if kept < inventory.overview.copy_index() {
        return None;
    }

    let of_checkpoint = inventory.checkpoint.as_ref().map(|checkpoint| checkpoint.index);
    let mentioned = of_checkpoint.max(suffix.as_ref().map(|suffix| suffix.last));
    let known = kept.max(mentioned.unwrap_or_default());
    let link = match best.replay {
        Some(replay) => Link::Replay(replay),
        None => Link::Gap(suffix?),
    };
    let is_log_short = matches!(log.synced, SyncedEnd::Short(_));
    Some(Acceptance { base: best.base, link, report: TornCopy { kept, known, is_log_short } })
}

impl Acceptance {
    /// Returns whether only the end of the log is lost, so that the start drops no entry that a
    /// file mentions. A rebuild starts over instead.
    pub(super) fn is_short_log(&self, overview: &Overview) -> bool {
        // A checkpoint beyond the log is no proof. An archive that is unpacked over the directory
        // leaves one too, whose writes the operator wants to discard.
        let is_proven = match &self.link {
            Link::Replay(_) => true,
            Link::Gap(log) => self.report.is_log_short || overview.copy_index() > log.last,
        };
        is_proven && self.report.kept == self.report.known && overview.phase == Phase::Normal
    }
}

impl Candidate {
    /// Returns the last entry that this state has after replay, or its own index if the log does
    /// not connect to it.
    fn reach(&self) -> Index {
        self.replay.map_or(self.index, |replay| replay.last)
    }
}

/// Returns the checkpoint as a starting state for a copy of a running member, or `None` if the copy
/// lacks one of its files. Fails if it is corrupt or may belong to another log.
fn checkpoint_candidate(checkpoint: &CheckpointFacts) -> Result<Option<Candidate>, NotTorn> {
    let Continuity { lineage, replay } = match &checkpoint.state {
        Ok(continuity) => continuity,
        Err(cause) if is_missing_file(cause) => return Ok(None),
        Err(_) => return Err(NotTorn),
    };

    let replay = unless_gap(replay.clone())?;
    let replay = match lineage {
        LineageProof::Continued | LineageProof::Unneeded => replay,
        // Nothing proves that the entries in the log belong to this checkpoint.
        LineageProof::BeyondLog => None,
        LineageProof::Lost if replay.is_none() => None,
        LineageProof::Unverifiable(cause) => unless_gap(Err(cause.clone()))?,
        LineageProof::Lost | LineageProof::Foreign => return Err(NotTorn),
    };
    Ok(Some(Candidate { base: Base::Checkpoint, index: checkpoint.index, replay }))
}

/// Returns quoin's copy in `member/snap/db` as a starting state, if it was loaded. Fails if the log
/// is corrupt, as opposed to not connecting to that state.
fn copy_candidate(inventory: &Inventory) -> Result<Option<Candidate>, NotTorn> {
    let Some(Ok(database)) = &inventory.database else { return Ok(None) };
    let replay = match &database.replay {
        // etcd's `etcdctl backup` writes the entries before the record of the snapshot that they
        // follow. A gap after that record makes the suffix unreadable too.
        Err(cause) if matches!(**cause, RecoverError::Wal(WalError::EntryGap { .. })) => None,
        replay => unless_gap(replay.clone())?.flatten(),
    };
    Ok(Some(Candidate { base: Base::Database, index: database.index, replay }))
}

/// Converts a log that does not connect into `None`.
///
/// Copying a running member can cause such a gap, but no other error.
fn unless_gap<T>(read: Result<T, FileFault>) -> Result<Option<T>, NotTorn> {
    match read {
        Ok(read) => Ok(Some(read)),
        Err(cause) if matches!(&*cause, RecoverError::Wal(error) if error.is_gap()) => Ok(None),
        Err(_) => Err(NotTorn),
    }
}

fn is_missing_file(cause: &RecoverError) -> bool {
    matches!(cause, RecoverError::Checkpoint(CheckpointError::Io { source, .. })
        if source.kind() == io::ErrorKind::NotFound)
}
