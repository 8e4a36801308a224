//! What can still be read of a damaged log: whose it is, and who its cluster is.
//!
//! Nothing here is good enough to go on with. It tells a member whom to ask for what it has lost.

use std::path::Path;

use bytes::Bytes;
use quoin_raft::{Entry, EntryKind, Index, Term};
use quoin_vfs::{FileSystem, OpenMode};

use crate::entry::decode_entry;
use crate::reader::{Reader, Step};
use crate::record::{self, Kind, Record};
use crate::segment::{self, SegmentName};
use crate::{Metadata, WalError};

/// The intact records of a damaged log, as far as they are of use.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Remains {
    /// Whose log it is.
    pub metadata: Option<Metadata>,
    /// Whether its segments are of different members.
    pub is_mixed: bool,
    /// The latest term that it names.
    pub term: Term,
    /// The highest commit index that it names.
    pub commit: Index,
    /// The highest index of an entry or a snapshot.
    pub last: Index,
    /// The changes of members, committed or not, in the order in which they were written.
    pub conf_changes: Vec<Entry>,
}

/// Reads each segment up to its first damage. What cannot be read is passed over.
#[must_use]
pub fn remains(fs: &dyn FileSystem, dir: &Path) -> Remains {
    let mut found = Remains::default();
    for name in segment::list(fs, dir).unwrap_or_default() {
        // What was read before an error counts, so there is nothing to do about one.
        read(fs, dir, name, &mut found, |_| false).ok();
    }
    found
}

/// Returns whose log it is, from the first intact head of a segment.
#[must_use]
pub fn metadata(fs: &dyn FileSystem, dir: &Path) -> Option<Metadata> {
    segment::list(fs, dir).ok()?.into_iter().find_map(|name| {
        let mut found = Remains::default();
        read(fs, dir, name, &mut found, |found| found.metadata.is_some()).ok();
        found.metadata
    })
}

fn read(
    fs: &dyn FileSystem,
    dir: &Path,
    name: SegmentName,
    found: &mut Remains,
    is_enough: fn(&Remains) -> bool,
) -> Result<(), WalError> {
    let path = name.path(dir);
    let io = |source| WalError::Io { action: "open", path: path.clone(), source };
    let file = fs.open(&path, OpenMode::Read).map_err(io)?;
    // Without the checksum of the segments before, which may be the damaged ones.
    let mut reader = Reader::new(&*file, &path, None)?;
    while !is_enough(found)
        && let Step::Record(record) = reader.next()?
    {
        found.add(&record);
    }
    Ok(())
}

impl Remains {
    fn add(&mut self, record: &Record<'_>) {
        match record.kind {
            Kind::Metadata => {
                let metadata = record::decode_metadata(record.payload).ok();
                self.metadata = self.metadata.or(metadata);
                self.is_mixed |= metadata.is_some() && metadata != self.metadata;
            }
            Kind::State => {
                let state = record::decode_state(record.payload).unwrap_or_default();
                self.term = self.term.max(state.term);
                self.commit = self.commit.max(state.commit);
            }
            Kind::Entry => {
                let Ok(entry) = decode_entry(&Bytes::copy_from_slice(record.payload)) else {
                    return;
                };
                self.term = self.term.max(entry.term);
                self.last = self.last.max(entry.index);
                if entry.kind == EntryKind::ConfChange {
                    self.conf_changes.push(entry);
                }
            }
            Kind::Snapshot => {
                let snapshot = record::decode_snapshot(record.payload).unwrap_or_default();
                self.last = self.last.max(snapshot.index);
            }
            Kind::Checksum => {}
        }
    }
}
