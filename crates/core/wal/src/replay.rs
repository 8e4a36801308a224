//! Folds the records of a log into the Raft state from which a node restarts.
//!
//! An entry overwrites the log from its index on. This also holds at or before the starting
//! snapshot's index: all later entries are discarded and must not reappear.
//!
//! A snapshot record marks an index after which replay may start. If the log has a different entry
//! at that index, or is shorter, the record is the install of a leader's snapshot and resets the
//! log. Such a record takes effect only once it is committed, because a crash may have interrupted
//! the install.

use std::path::Path;

use bytes::Bytes;
use quoin_raft::{Entry, HardState, Index, SnapshotMeta, Term};

use crate::entry::decode_entry;
use crate::error::WalError;
use crate::record::{self, WalRecord, WalRecordKind};
use crate::{Replay, WalMetadata};

/// Accumulates the hard state, entries and snapshots while a log is scanned.
pub(crate) struct Replayer<'a> {
    from: SnapshotMeta,
    /// Selects the entries whose payloads are kept.
    wanted: &'a dyn Fn(&Entry) -> bool,
    /// The raw metadata payload, which new segments repeat byte for byte.
    pub(crate) metadata: Option<Vec<u8>>,
    hard_state: HardState,
    entries: Vec<Entry>,
    snapshots: Vec<SnapshotMeta>,
    /// The log's term at the starting snapshot's index, if known.
    term_at_start: Option<Term>,
    /// Whether the log has a snapshot record that matches the starting snapshot.
    confirmed: bool,
}

/// The file and offset of a record, for error messages.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RecordLocation<'a> {
    pub(crate) path: &'a Path,
    pub(crate) offset: u64,
}

impl RecordLocation<'_> {
    pub(crate) fn corrupt(self, reason: &'static str) -> WalError {
        WalError::Corrupt { path: self.path.to_owned(), offset: self.offset, reason }
    }
}

impl<'a> Replayer<'a> {
    /// Starts a replay after snapshot `from`. Entries that fail `wanted` lose their payload.
    pub(crate) fn new(from: SnapshotMeta, wanted: &'a dyn Fn(&Entry) -> bool) -> Self {
        // Every log starts from the empty state at index 0.
        let confirmed = from.index == Index::ZERO;
        Self {
            from,
            wanted,
            metadata: None,
            hard_state: HardState::default(),
            entries: Vec::new(),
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
                let entry = decode_entry(&Bytes::copy_from_slice(record.payload));
                self.entry(entry.map_err(|error| location.corrupt(error.0))?, location)?;
            }
        }
        Ok(())
    }

    /// Adds an entry, which overwrites those collected from its index on.
    fn entry(&mut self, mut entry: Entry, location: RecordLocation<'_>) -> Result<(), WalError> {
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

        let position = entry.index - self.from.index - 1;
        if position > self.entries.len() as u64 {
            let last = self.last();
            if self.snapshots.iter().any(|snapshot| snapshot.index > last) {
                // The entry follows a later snapshot. `finish` checks whether that one is
                // committed.
                return Ok(());
            }
            return Err(WalError::EntryGap {
                path: location.path.to_owned(),
                offset: location.offset,
                expected: last.next(),
                found: entry.index,
            });
        }

        self.entries.truncate(position as usize);
        debug_assert_eq!(entry.index, self.last().next(), "replayed entries are contiguous");
        if !(self.wanted)(&entry) {
            entry.data = Bytes::new();
        }
        self.entries.push(entry);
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
        self.from.index + self.entries.len() as u64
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
        self.check_terms()?;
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
            let entry = self.entries.get((snapshot.index - from - 1) as usize);
            if entry.is_none_or(|entry| entry.term != snapshot.term) {
                return Err(WalError::StaleSnapshot { from, needed: snapshot.index });
            }
        }
        Ok(())
    }

    fn check_terms(&self) -> Result<(), WalError> {
        for pair in self.entries.windows(2) {
            if pair[0].term > pair[1].term {
                return Err(WalError::TermOrder { index: pair[1].index });
            }
        }
        Ok(())
    }
}
