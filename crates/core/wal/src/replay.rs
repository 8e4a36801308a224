//! Folds the records of a log into the Raft state from which a node restarts.
//!
//! An entry overwrites the log from its index on. This also holds at or before the starting
//! snapshot's index: all later entries are discarded and must not reappear.
//!
//! A snapshot record marks an index after which replay may start. If the log has a different entry
//! at that index, or is shorter, the record is the install of a leader's snapshot and resets the
//! log. Such a record takes effect only once it is committed, because a crash may have interrupted
//! the install.

use std::path::PathBuf;

use quoin_raft::{HardState, Index, SnapshotMeta, Term};

use crate::WalMetadata;
use crate::entry::EntryRef;
use crate::error::WalError;
use crate::logged::LoggedEntries;
use crate::record::{self, RecordLocation, WalRecord, WalRecordKind};

/// The Raft state recovered by reading a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replay {
    /// The member and cluster that own the log.
    pub metadata: WalMetadata,
    /// The last hard state. Its commit index is at least the index of the starting snapshot.
    pub hard_state: HardState,
    /// The contiguous entries after the starting snapshot.
    pub entries: LoggedEntries,
    /// The committed snapshots recorded in the segments that were read, oldest first.
    pub snapshots: Vec<SnapshotMeta>,
    /// The torn tail that a crash left, if any.
    pub repaired: Option<Repair>,
}

/// Describes a torn tail that was removed from the end of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Repair {
    /// Path of the affected segment.
    pub file: PathBuf,
    /// Offset of the new end of the log.
    pub offset: u64,
    /// Number of bytes from `offset` through the last nonzero byte.
    pub dropped_bytes: u64,
}

/// Accumulates the hard state, the snapshots and the locations of entries while a log is scanned.
pub(crate) struct Replayer {
    from: SnapshotMeta,
    /// The raw metadata payload, which new segments repeat byte for byte.
    pub(crate) metadata: Option<Vec<u8>>,
    hard_state: HardState,
    entries: LoggedEntries,
    snapshots: Vec<SnapshotMeta>,
    /// The log's term at the starting snapshot's index, if known.
    term_at_start: Option<Term>,
    /// Whether the log has a snapshot record that matches the starting snapshot.
    confirmed: bool,
}

impl Replayer {
    /// Starts a replay after snapshot `from`.
    pub(crate) fn new(from: SnapshotMeta) -> Self {
        // Every log starts from the empty state at index 0.
        let confirmed = from.index == Index::ZERO;
        Self {
            from,
            metadata: None,
            hard_state: HardState::default(),
            entries: LoggedEntries::default(),
            snapshots: Vec::new(),
            term_at_start: None,
            confirmed,
        }
    }

    pub(crate) fn record(
        &mut self,
        record: &WalRecord<'_>,
        location: RecordLocation<'_>,
    ) -> Result<(), WalError> {
        match record.kind {
            WalRecordKind::Checksum => {}
            WalRecordKind::Metadata => {
                // A segment copied from another member would pass every other check.
                let metadata = self.metadata.get_or_insert_with(|| record.payload.to_owned());
                if metadata != record.payload {
                    return Err(location.corrupt("the segments belong to different members"));
                }
            }
            WalRecordKind::State => {
                let state = record::decode_state(record.payload);
                self.hard_state = state.map_err(|error| location.corrupt(error.0))?;
            }
            WalRecordKind::Snapshot => {
                let snapshot = record::decode_snapshot(record.payload);
                self.snapshot(snapshot.map_err(|error| location.corrupt(error.0))?)?;
            }
            WalRecordKind::Entry => {
                let entry = EntryRef::decode(record.payload);
                self.entry(entry.map_err(|error| location.corrupt(error.0))?, location)?;
            }
        }
        Ok(())
    }

    /// Adds an entry, which overwrites those collected from its index on.
    fn entry(&mut self, entry: EntryRef<'_>, location: RecordLocation<'_>) -> Result<(), WalError> {
        if entry.index == Index::ZERO || entry.term == Term::ZERO {
            return Err(location.corrupt("an entry has no index or no term"));
        }

        // This entry overwrites the log at or before the start, so discard all collected entries.
        if entry.index <= self.from.index {
            self.entries.clear();
            self.term_at_start =
                if entry.index == self.from.index { Some(entry.term) } else { None };
            return Ok(());
        }

        let last = self.last();
        if entry.index.prev() > last {
            if self.snapshots.iter().any(|snapshot| snapshot.index > last) {
                // The entry follows a later snapshot. `finish` checks whether that one is
                // committed.
                self.entries.skip();
                return Ok(());
            }
            return Err(WalError::EntryGap {
                path: location.path.to_owned(),
                offset: location.offset,
                expected: last.next(),
                found: entry.index,
            });
        }

        self.entries.push(&entry, location);
        Ok(())
    }

    /// Collects a snapshot record. One at the starting index confirms that the starting snapshot
    /// belongs to this log.
    fn snapshot(&mut self, snapshot: SnapshotMeta) -> Result<(), WalError> {
        if snapshot.index == self.from.index {
            self.check_term(snapshot.term)?;
            self.confirmed = true;
            // The log had a conflicting entry here, so the leader's snapshot replaced it and all
            // later entries.
            if self.term_at_start.is_some_and(|term| term != snapshot.term) {
                self.entries.clear();
            }
            self.term_at_start = Some(snapshot.term);
        }
        self.snapshots.push(snapshot);
        Ok(())
    }

    /// Checks that `found`, the log's term at the starting snapshot's index, is that snapshot's.
    fn check_term(&self, found: Term) -> Result<(), WalError> {
        if found == self.from.term {
            return Ok(());
        }
        let SnapshotMeta { index, term, .. } = self.from;
        Err(WalError::SnapshotMismatch { index, term, found })
    }

    fn last(&self) -> Index {
        self.entries.last().map_or(self.from.index, |last| last.index)
    }

    /// Validates the accumulated state and returns it. The caller fills in `repaired`.
    pub(crate) fn finish(mut self, metadata: WalMetadata) -> Result<Replay, WalError> {
        self.check_start()?;

        // A commit-only update is not synced, so after a power loss the commit index can be behind
        // the snapshot.
        self.hard_state.commit = self.hard_state.commit.max(self.from.index);
        let commit = self.hard_state.commit;

        // Drop uncommitted snapshots before the next check: an interrupted install replaced
        // nothing.
        self.snapshots.retain(|snapshot| snapshot.index <= commit);
        self.check_not_replaced()?;
        // Check terms only now, because overwritten entries may have had any term.
        if let Some(index) = self.entries.first_term_decrease() {
            return Err(WalError::TermOrder { index });
        }
        if commit > self.last() {
            return Err(WalError::CommitBeyondLog { commit, last: self.last() });
        }

        Ok(Replay {
            metadata,
            hard_state: self.hard_state,
            entries: self.entries,
            snapshots: self.snapshots,
            repaired: None,
        })
    }

    /// Checks that the log contains the starting snapshot's record or its last entry. A state that
    /// the log does not reference was never accepted by Raft.
    fn check_start(&self) -> Result<(), WalError> {
        if self.confirmed {
            return Ok(());
        }
        match self.term_at_start {
            Some(found) => self.check_term(found),
            None => Err(WalError::SnapshotMissing { index: self.from.index }),
        }
    }

    /// Checks that no committed snapshot after the starting snapshot has replaced the log.
    fn check_not_replaced(&self) -> Result<(), WalError> {
        let from = self.from.index;
        for snapshot in &self.snapshots {
            if snapshot.index <= from {
                continue;
            }
            if self.entries.term_at(snapshot.index) != Some(snapshot.term) {
                return Err(WalError::StaleSnapshot { from, needed: snapshot.index });
            }
        }
        Ok(())
    }
}
