//! Imports the `key` bucket into an index and a history whose records stay in the database file.
//!
//! The file must not change until a checkpoint has copied the records into segments.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use quoin_bbolt::{Db, Pair};
use quoin_vfs::File;

use crate::history::segment::{Packing, Segment, SegmentLocation};
use crate::history::{History, SegmentList};
use crate::index::{KeyChange, LoadedIndex};
use crate::key_loader::{ChunkBuilder, KeyLoader};
use crate::lease::Leases;
use crate::record::Record;
use crate::revision::{MAX_REVISION, Revision};

/// Number of offset bits within one 4 GiB part of the database file.
const PART_BITS: u32 = u32::BITS;

/// Builds the index and history from the rows of the `key` bucket, in revision order.
pub(super) struct KeyImporter {
    keys: KeyLoader,
    records: DatabaseRecords,
}

impl KeyImporter {
    pub(super) fn of(db: &Db) -> Self {
        let records = DatabaseRecords::new(db.path().to_owned(), db.file());
        Self { keys: KeyLoader::default(), records }
    }

    /// Returns the highest revision added so far.
    pub(super) fn last(&self) -> Revision {
        self.keys.last()
    }

    /// Validates and adds the next row. The error describes why the row is invalid.
    pub(super) fn push(&mut self, row: &Pair) -> Result<(), &'static str> {
        let KeyChange { revision, tombstone } = read_row_key(&row.key).ok_or("not a revision")?;
        self.keys.push(&Record { revision, tombstone, bytes: row.value.clone() })?;
        self.records.push(revision, tombstone, row.value_at, row.value.len())
    }

    /// Compacts the keys at main revision `compacted`, attaches them to their leases and returns
    /// the result. This also finishes an interrupted compaction.
    pub(super) fn finish(self, compacted: i64, leases: &mut Leases) -> (LoadedIndex, History) {
        self.keys.finish(self.records.finish(), compacted, leases)
    }
}

/// Collects the locations of the records in a database file.
struct DatabaseRecords {
    path: PathBuf,
    file: Arc<dyn File>,
    /// One pseudo-segment for each 4 GiB part of the file that contains records, by part number.
    parts: BTreeMap<u64, Arc<Segment>>,
    chunks: ChunkBuilder,
}

impl DatabaseRecords {
    fn new(path: PathBuf, file: Arc<dyn File>) -> Self {
        Self { path, file, parts: BTreeMap::new(), chunks: ChunkBuilder::default() }
    }

    /// Adds the location of the next record, which starts at file offset `at`.
    fn push(
        &mut self,
        revision: Revision,
        tombstone: bool,
        at: u64,
        length: usize,
    ) -> Result<(), &'static str> {
        let length =
            u32::try_from(length).ok().filter(|length| SegmentLocation::is_valid_length(*length));
        let length = length.ok_or("a record that is too long")?;

        // Locations have 32-bit offsets. A database can be larger, so treat each 4 GiB part as a
        // separate segment.
        let number = at >> PART_BITS;
        let segment = self.parts.entry(number).or_insert_with(|| {
            let start = number << PART_BITS;
            Arc::new(Segment::of_database(&self.path, Arc::clone(&self.file), start))
        });

        // The truncated high bits are the part number.
        let offset = at as u32;
        let packing = Packing::PLAIN;
        let location = SegmentLocation { segment, offset, revision, tombstone, length, packing };
        self.chunks.push(&location);
        Ok(())
    }

    fn finish(self) -> History {
        // The segment list is empty because no checkpoint references the database. The first
        // checkpoint therefore copies all records.
        History::from_segments(self.chunks.finish(), SegmentList::default())
    }
}

/// Parses a key of the `key` bucket. See [`Revision::row_key`].
pub(super) fn read_row_key(key: &[u8]) -> Option<KeyChange> {
    let tombstone = match key.len() {
        17 => false,
        18 if key[17] == b't' => true,
        _ => return None,
    };

    let main = i64::from_be_bytes(*key.first_chunk()?);
    let sub = u64::from_be_bytes(*key.get(9..)?.first_chunk()?);
    if key[8] != b'_' || !(0..=MAX_REVISION).contains(&main) {
        return None;
    }
    let revision = Revision { main, sub: u32::try_from(sub).ok()? };
    Some(KeyChange { revision, tombstone })
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use quoin_vfs::{FileSystem, MemFs};

    use super::*;

    /// Records of adjacent revisions may be far apart, and a record may span two 4 GiB parts.
    #[test]
    fn locations_beyond_4_gib_are_preserved() {
        let (fs, path) = (MemFs::new(), PathBuf::from("db"));
        let file = Arc::from(fs.create(Path::new("db")).unwrap());
        let mut records = DatabaseRecords::new(path, file);
        let part = 1_u64 << 32;
        let rows = [(7, 10), (part - 3, 10), (0, 1), (part, 5), (9 * part + 9, 6), (part + 8, 0)];
        let revision = |nth: usize| Revision::first_of(2 + i64::try_from(nth).unwrap());
        for (nth, (at, length)) in rows.into_iter().enumerate() {
            records.push(revision(nth), false, at, length).unwrap();
        }
        assert_eq!(records.push(revision(6), false, 0, 1 << 31), Err("a record that is too long"));
        assert_eq!(records.parts.len(), 3);
        let history = records.finish();
        for (nth, (at, length)) in rows.into_iter().enumerate() {
            let location = history.view().location(revision(nth)).unwrap();
            assert_eq!(location.span(), (at, at + length as u64));
        }
    }
}
