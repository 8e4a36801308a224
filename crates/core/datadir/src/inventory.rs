//! The facts about a data directory from which startup is planned. `scan` reads them.

use std::collections::BTreeSet;
use std::sync::Arc;

use quoin_bbolt::Origin;
use quoin_raft::{Index, SnapshotMeta, Term};
use quoin_store::{ClusterVersion, ReceivedId};
use quoin_wal::WalMetadata;

use crate::{DataDir, Marker, Rebuild, RecoverError};

/// The reason that a file cannot be used.
pub type FileFault = Arc<RecoverError>;

/// Everything that startup needs to know about a data directory.
#[derive(Clone, Debug)]
pub struct Inventory {
    /// The facts that need no more than listings and small files.
    pub overview: Overview,
    /// `None` if there is no log, or while the directories are being moved.
    pub log: Option<LogFacts>,
    /// The newest checkpoint, or a newer received snapshot that the log records.
    pub checkpoint: Option<CheckpointFacts>,
    /// The received snapshots that the log does not record.
    pub unrecorded: Vec<ReceivedId>,
    /// The content of `member/snap/db`. `None` if it is no database, or a copy of a state that the
    /// other files certainly have.
    pub database: Option<Result<DatabaseFacts, FileFault>>,
}

/// The markers of a data directory, and which of its parts exist.
#[derive(Clone, Debug)]
pub struct Overview {
    /// The directories.
    pub dir: DataDir,
    /// The markers that exist.
    pub markers: BTreeSet<Marker>,
    /// The combined meaning of the markers.
    pub phase: Phase,
    /// The text of [`Marker::Corrupt`].
    pub corruption: Option<String>,
    /// Whether the WAL directory has a segment.
    pub has_log: bool,
    /// Whether the store directory has a file that only a member with a WAL writes.
    pub has_store: bool,
    /// Whether some of those files hold records or keys.
    pub has_segments: bool,
    /// The member that wrote the store, if its member list is intact.
    pub store_owner: Option<WalMetadata>,
    /// The program that wrote `member/snap/db`, if the file exists.
    pub origin: Option<Origin>,
}

/// The stage of a member's life, as its markers record it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The directories are the member's current ones.
    Normal,
    /// A rebuild has started, but the old files are not all in quarantine yet.
    Quarantining(Rebuild),
    /// The directories hold what the leader has sent since a rebuild started.
    Refilling(Rebuild),
    /// A rebuild has left files to rename, or partial ones to delete.
    CleaningUp,
    /// The member was removed from its cluster, and its files are being set aside.
    Removed,
}

/// The facts that the WAL alone provides.
#[derive(Clone, Debug)]
pub struct LogFacts {
    /// The member that wrote it, if a segment header is intact.
    pub owner: Option<WalMetadata>,
    /// How its end relates to the synced mark.
    pub synced: SyncedEnd,
    /// The highest term in it. Read only during a refill.
    pub refilled_term: Term,
    /// The replay from the empty state. Read only if there is no checkpoint.
    pub from_start: Option<Result<Replayable, FileFault>>,
    /// The log from its newest snapshot record on. Read only if no checkpoint is usable as it is.
    pub suffix: Option<Result<LogSuffix, FileFault>>,
}

/// How the end of a log relates to its synced mark.
#[derive(Clone, Debug)]
pub enum SyncedEnd {
    /// Nothing contradicts the mark.
    Reached,
    /// The log has other records at the mark.
    Foreign,
    /// The log stops before the mark, and no intact record follows. The other facts then ignore
    /// the mark.
    Short(FileFault),
}

/// The result of reading the log from some state on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replayable {
    /// The last entry.
    pub last: Index,
    /// Whether the log has no hard state yet.
    pub is_untouched: bool,
    /// The cluster version after the last entry.
    pub version: Option<ClusterVersion>,
}

/// The intact end of a log.
#[derive(Clone, Debug)]
pub struct LogSuffix {
    /// The newest snapshot record.
    pub from: SnapshotMeta,
    /// The last entry.
    pub last: Index,
    /// The current term.
    pub term: Term,
}

/// A checkpoint, and its relation to the log.
#[derive(Clone, Debug)]
pub struct CheckpointFacts {
    /// Its last entry.
    pub index: Index,
    /// Its ID, if it is a received snapshot that is not yet renamed.
    pub received: Option<ReceivedId>,
    /// Whether it loads, and if so whether the log continues it.
    pub state: Result<Continuity, FileFault>,
}

/// The evidence that a log continues a checkpoint.
#[derive(Clone, Debug)]
pub struct Continuity {
    /// The evidence from the lineage file.
    pub lineage: LineageProof,
    /// The evidence from index and term.
    pub replay: Result<Replayable, FileFault>,
}

/// The evidence of a checkpoint's lineage file.
#[derive(Clone, Debug)]
pub enum LineageProof {
    /// The log continues the checkpoint.
    Continued,
    /// There is no file, and other files show that there may never have been one.
    Unneeded,
    /// The file is corrupt, or missing without such evidence.
    Lost,
    /// The log belongs to another history.
    Foreign,
    /// The log is too short to contain the position.
    BeyondLog,
    /// The log cannot be read at the position.
    Unverifiable(FileFault),
}

/// An intact database, and its relation to the log.
#[derive(Clone, Debug)]
pub struct DatabaseFacts {
    /// Its last entry.
    pub index: Index,
    /// The replay from it, or `None` if it is empty.
    pub replay: Result<Option<Replayable>, FileFault>,
}

impl Overview {
    /// Returns whether `marker` exists.
    #[must_use]
    pub fn has(&self, marker: Marker) -> bool {
        self.markers.contains(&marker)
    }

    /// Returns the rebuild in progress, if any.
    #[must_use]
    pub fn rebuild(&self) -> Option<&Rebuild> {
        match &self.phase {
            Phase::Quarantining(rebuild) | Phase::Refilling(rebuild) => Some(rebuild),
            Phase::Normal | Phase::CleaningUp | Phase::Removed => None,
        }
    }

    /// Returns whether a member has run here. One that is being rebuilt may briefly have no WAL,
    /// but it must not bootstrap as a new member.
    #[must_use]
    pub fn has_run(&self) -> bool {
        self.has_log || self.rebuild().is_some()
    }

    /// Returns the applied index of `member/snap/db` if quoin wrote it as a copy of its state, and
    /// zero otherwise. The durable log once reached that index.
    #[must_use]
    pub fn copy_index(&self) -> Index {
        match self.origin {
            Some(Origin::Copy(stamp)) => Index(stamp.index),
            Some(Origin::Placeholder | Origin::Other) | None => Index::ZERO,
        }
    }
}

impl Inventory {
    /// Returns the last entry of `member/snap/db` if it is intact and etcd may have written it.
    #[must_use]
    pub fn etcd_index(&self) -> Option<Index> {
        let Some(Ok(database)) = &self.database else { return None };
        if self.overview.origin == Some(Origin::Other) { Some(database.index) } else { None }
    }
}
