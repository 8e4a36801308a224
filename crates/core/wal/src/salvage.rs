//! Collects the intact records of a corrupt log, including those after the corruption.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use quoin_raft::{Index, SnapshotMeta};
use quoin_vfs::FileSystem;

use crate::entry::entry_in;
use crate::error::WalError;
use crate::logged::LoggedEntries;
use crate::record::{self, RecordLocation, WalRecord, WalRecordKind};
use crate::tolerant::visit_records;

/// The records recovered from a corrupt log. The entries may have gaps.
#[derive(Clone, Debug, Default)]
pub struct SalvagedLog {
    /// The intact entries, committed or not, that no later entry overwrote.
    pub entries: LoggedEntries,
    /// The payloads of entries that decode but fail their checksum. Any byte may be wrong.
    pub unverified: BTreeMap<Index, Bytes>,
    /// The intact snapshot records, in write order.
    pub snapshots: Vec<SnapshotMeta>,
    /// The highest commit index in an intact record.
    pub commit: Index,
}

/// Recovers the intact records of a log without modifying it. A missing directory yields no
/// records.
///
/// # Errors
/// Fails if a file is unreadable for a reason other than corruption, such as permissions.
pub fn salvage(fs: &dyn FileSystem, dir: &Path) -> Result<SalvagedLog, WalError> {
    let mut log = SalvagedLog::default();
    visit_records(fs, dir, &mut |record, location| {
        if location.checksum.is_some() {
            log.add(record, location);
        } else if let Some(entry) = entry_in(record) {
            log.unverified.insert(entry.index, Bytes::copy_from_slice(entry.data));
        }
    })?;
    Ok(log)
}

impl SalvagedLog {
    /// Adds a record whose checksum is verified. An entry overwrites the log from its index on.
    fn add(&mut self, record: &WalRecord<'_>, location: RecordLocation<'_>) {
        match record.kind {
            WalRecordKind::Entry => {
                if let Some(entry) = entry_in(record) {
                    self.entries.push(&entry, location);
                }
            }
            WalRecordKind::State => {
                let state = record::decode_state(record.payload).unwrap_or_default();
                self.commit = self.commit.max(state.commit);
            }
            WalRecordKind::Snapshot => {
                let Ok(snapshot) = record::decode_snapshot(record.payload) else { return };
                // A leader's snapshot replaces a log that has a conflicting entry at its index.
                if self.entries.term_at(snapshot.index).is_some_and(|term| term != snapshot.term) {
                    self.entries.clear();
                }
                self.snapshots.push(snapshot);
            }
            WalRecordKind::Metadata | WalRecordKind::Checksum => {}
        }
    }
}
