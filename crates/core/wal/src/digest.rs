//! Compares two logs, either of which may be corrupt, without keeping their entries in memory.

use std::path::Path;

use quoin_raft::{Index, Term};
use quoin_vfs::FileSystem;

use crate::entry::entry_in;
use crate::error::WalError;
use crate::logged::LoggedEntries;
use crate::record::{self, RecordLocation, WalRecord, WalRecordKind};
use crate::tolerant::visit_records;

/// Each founder encodes the entries of this term itself, so their bytes can differ between members.
const FOUNDING_TERM: Term = Term(1);

/// The extent of a log and its intact entries, including those after any corruption.
#[derive(Clone, Debug, Default)]
pub struct LogDigest {
    /// The highest commit index in an intact record.
    pub commit: Index,
    /// The highest index of an intact entry or snapshot record.
    pub last: Index,
    entries: LoggedEntries,
}

impl LogDigest {
    /// Reads the log in `dir`. A missing directory counts as an empty log.
    ///
    /// # Errors
    /// Fails if a file is unreadable for a reason other than corruption, such as permissions.
    pub fn read(fs: &dyn FileSystem, dir: &Path) -> Result<Self, WalError> {
        let mut digest = Self::default();
        visit_records(fs, dir, &mut |record, location| {
            if location.checksum.is_some() {
                digest.add(record, location);
            }
        })?;
        Ok(digest)
    }

    /// Returns true if this log reaches `index`, and no entry up to there differs from that of
    /// `other`. Only the entries that both logs hold can be compared.
    ///
    /// # Errors
    /// Fails if those entries cannot be read again.
    pub fn covers(
        &self,
        fs: &dyn FileSystem,
        other: &Self,
        index: Index,
    ) -> Result<bool, WalError> {
        if index > self.last {
            return Ok(false);
        }

        let own = self.overlap(other, index);
        let others = other.overlap(self, index);
        let mut own = own.read(fs).peekable();
        for entry in others.read(fs) {
            let entry = entry?;
            while let Some(found) =
                own.next_if(|found| !matches!(found, Ok(found) if found.index > entry.index))
            {
                let found = found?;
                let is_comparable =
                    found.index == entry.index && found.term.min(entry.term) > FOUNDING_TERM;
                if is_comparable && (found.term != entry.term || found.data != entry.data) {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Returns the entries up to `index` that do not precede the first one of `other`.
    fn overlap(&self, other: &Self, index: Index) -> LoggedEntries {
        let Some(first) = other.entries.first() else { return LoggedEntries::default() };
        let mut entries = self.entries.clone();
        entries.split_off(index);
        entries.split_off(first.index.prev())
    }

    /// Adds an intact record. An entry overwrites the log from its index on.
    fn add(&mut self, record: &WalRecord<'_>, location: RecordLocation<'_>) {
        match record.kind {
            WalRecordKind::Entry => {
                let Some(entry) = entry_in(record) else { return };
                self.last = self.last.max(entry.index);
                self.entries.push(&entry, location);
            }
            WalRecordKind::State => {
                let state = record::decode_state(record.payload).unwrap_or_default();
                self.commit = self.commit.max(state.commit);
            }
            WalRecordKind::Snapshot => {
                let Ok(snapshot) = record::decode_snapshot(record.payload) else { return };
                self.last = self.last.max(snapshot.index);
                // A leader's snapshot may replace entries that never committed.
                if snapshot.index > self.commit {
                    self.entries.remove(self.commit, snapshot.index);
                }
            }
            WalRecordKind::Metadata | WalRecordKind::Checksum => {}
        }
    }
}
