//! Compares two logs, either of which may be corrupt, without keeping their payloads in memory.

use std::path::Path;

use quoin_raft::{Index, Term};
use quoin_vfs::FileSystem;

use crate::error::WalError;
use crate::record::{self, WalRecord, WalRecordKind};
use crate::salvage::{entry_of, visit_records};

/// Each founder encodes the entries of this term itself, so their bytes can differ between members.
const FOUNDING_TERM: Term = Term(1);

/// The extent of a log and a checksum of each intact entry, including those after any corruption.
#[derive(Clone, Debug, Default)]
pub struct LogDigest {
    /// The highest commit index in an intact record.
    pub commit: Index,
    /// The highest index of an intact entry or snapshot record.
    pub last: Index,
    /// The checksum of each entry's term and payload, sorted by index.
    entries: Vec<(Index, u32)>,
}

impl LogDigest {
    /// Reads the log in `dir`. A missing directory counts as an empty log.
    ///
    /// # Errors
    /// Fails if a file is unreadable for a reason other than corruption, such as permissions.
    pub fn read(fs: &dyn FileSystem, dir: &Path) -> Result<Self, WalError> {
        let mut digest = Self::default();
        visit_records(fs, dir, |record, is_intact| {
            if is_intact {
                digest.add(record);
            }
        })?;
        Ok(digest)
    }

    /// Returns true if this log reaches `index`, and no entry up to there differs from that of
    /// `other`. Only the entries that both logs hold can be compared.
    #[must_use]
    pub fn covers(&self, other: &Self, index: Index) -> bool {
        let differs = |&(at, checksum): &(Index, u32)| {
            let found = self.entries.binary_search_by_key(&at, |entry| entry.0);
            found.is_ok_and(|position| self.entries[position].1 != checksum)
        };
        index <= self.last && !other.entries[..other.count_through(index)].iter().any(differs)
    }

    /// Adds an intact record. An entry overwrites the log from its index on.
    fn add(&mut self, record: &WalRecord<'_>) {
        match record.kind {
            WalRecordKind::Entry => {
                let Some(entry) = entry_of(record) else { return };
                self.last = self.last.max(entry.index);
                self.entries.truncate(self.entries.partition_point(|it| it.0 < entry.index));
                if entry.term > FOUNDING_TERM {
                    let of_term = crc32c::crc32c(&entry.term.0.to_le_bytes());
                    self.entries.push((entry.index, crc32c::crc32c_append(of_term, &entry.data)));
                }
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
                    let first = self.count_through(self.commit);
                    self.entries.drain(first..self.count_through(snapshot.index));
                }
            }
            WalRecordKind::Metadata | WalRecordKind::Checksum => {}
        }
    }

    /// Returns the number of checksums of entries up to and including `index`.
    fn count_through(&self, index: Index) -> usize {
        self.entries.partition_point(|entry| entry.0 <= index)
    }
}
