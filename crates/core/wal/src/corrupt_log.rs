//! Extracts the owner's identity and the cluster membership from a corrupt log.
//!
//! The result is not safe to restart Raft from. A member only uses it to find the peers from which
//! it can rebuild its state.

use std::path::Path;

use quoin_raft::{Entry, EntryKind, Index, Term};
use quoin_vfs::{FileSystem, OpenMode};

use crate::entry::EntryRef;
use crate::reader::{ReadStep, WalSegmentReader};
use crate::record::{self, WalRecord, WalRecordKind};
use crate::segment::{self, SegmentName};
use crate::{WalError, WalMetadata};

/// A summary of the readable records of a corrupt log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CorruptLogSummary {
    /// The member and cluster that own the log, if any metadata record is intact.
    pub metadata: Option<WalMetadata>,
    /// Whether the segments belong to different members.
    pub is_mixed: bool,
    /// The highest term in any readable record.
    pub term: Term,
    /// The highest index of any readable entry or snapshot.
    pub last: Index,
    /// The readable membership change entries, committed or not, in write order.
    pub conf_changes: Vec<Entry>,
}

/// Summarizes a corrupt log by reading each segment up to its first invalid record. Ignores I/O
/// errors.
#[must_use]
pub fn summarize_corrupt_log(fs: &dyn FileSystem, dir: &Path) -> CorruptLogSummary {
    let mut found = CorruptLogSummary::default();
    for name in segment::list(fs, dir).unwrap_or_default() {
        // Ignore errors: the records read before them are already in `found`.
        read(fs, dir, name, &mut found, |_| false).ok();
    }
    found
}

/// Returns the log's owner, from the last segment with an intact header. Earlier segments may be
/// obsolete, so that no start reads them.
#[must_use]
pub fn metadata(fs: &dyn FileSystem, dir: &Path) -> Option<WalMetadata> {
    for name in segment::list(fs, dir).ok()?.into_iter().rev() {
        let mut found = CorruptLogSummary::default();
        read(fs, dir, name, &mut found, |found| found.metadata.is_some()).ok();
        if found.metadata.is_some() {
            return found.metadata;
        }
    }
    None
}

/// Adds the records of one segment to `found`, until one is invalid or `is_enough` returns true.
fn read(
    fs: &dyn FileSystem,
    dir: &Path,
    name: SegmentName,
    found: &mut CorruptLogSummary,
    is_enough: fn(&CorruptLogSummary) -> bool,
) -> Result<(), WalError> {
    let path = name.path(dir);
    let io = |source| WalError::Io { action: "open", path: path.clone(), source };
    let file = fs.open(&path, OpenMode::Read).map_err(io)?;

    // Do not chain the checksum from earlier segments, which may be corrupt.
    let mut reader = WalSegmentReader::new(&*file, &path, None)?;
    while !is_enough(found)
        && let ReadStep::Record(record) = reader.next()?
    {
        found.add(&record);
    }
    Ok(())
}

impl CorruptLogSummary {
    /// Merges a record into the summary, ignoring a payload that does not decode. `is_mixed` is set
    /// if two segments name different owners.
    fn add(&mut self, record: &WalRecord<'_>) {
        match record.kind {
            WalRecordKind::Metadata => {
                let metadata = record::decode_metadata(record.payload).ok();
                self.metadata = self.metadata.or(metadata);
                self.is_mixed |= metadata.is_some() && metadata != self.metadata;
            }
            WalRecordKind::State => {
                let state = record::decode_state(record.payload).unwrap_or_default();
                self.term = self.term.max(state.term);
            }
            WalRecordKind::Entry => {
                let Ok(entry) = EntryRef::decode(record.payload) else { return };
                self.term = self.term.max(entry.term);
                self.last = self.last.max(entry.index);
                if entry.kind == EntryKind::ConfChange {
                    self.conf_changes.push(entry.to_entry());
                }
            }
            WalRecordKind::Snapshot => {
                let snapshot = record::decode_snapshot(record.payload).unwrap_or_default();
                self.last = self.last.max(snapshot.index);
            }
            WalRecordKind::Checksum => {}
        }
    }
}
