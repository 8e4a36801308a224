//! The keys of a database file: an index of them, and a history whose records stay in the file.
//!
//! Every record is read and checked, one page at a time, and only its location is kept. A
//! checkpoint then copies the records into segments. So the memory that an import needs follows the
//! number of keys and revisions, not the bytes of the values. The file must not change until the
//! checkpoint is written.
//!
//! Not here: the other buckets.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use quoin_bbolt::{Db, Pair};
use quoin_vfs::File;

use crate::history::segment::{Location, Segment};
use crate::history::{CHUNK_SLOTS, Chunk, History, LocationsBuilder, SegmentList};
use crate::index::{Change, Index, Indexed, KeyState};
use crate::lease::Leases;
use crate::record;
use crate::revision::Revision;
use crate::state_hash::KeySums;

/// Bits of an offset within a part of a file.
const PART_BITS: u32 = u32::BITS;
/// Keys that are trimmed in one step.
const TRIM_STEP: usize = 4096;

/// The keys of a file, as its rows are given in order.
pub(super) struct Keys {
    index: Index,
    records: DatabaseRecords,
    last: Revision,
}

impl Keys {
    pub(super) fn of(db: &Db) -> Self {
        let records = DatabaseRecords::new(db.path().to_owned(), db.file());
        Self { index: Index::default(), records, last: Revision::default() }
    }

    /// The newest revision so far.
    pub(super) fn last(&self) -> Revision {
        self.last
    }

    /// Takes the next row, or says what is wrong with it.
    pub(super) fn push(&mut self, row: &Pair) -> Result<(), &'static str> {
        let Change { revision, tombstone } = read_row_key(&row.key).ok_or("not a revision")?;
        let bytes = &row.value;
        // Hashes of the store cover these bytes, so they are never written in another form. etcd
        // writes the canonical one only, and every later read relies on that.
        let pair = record::decode(bytes).ok_or("a record that is not canonical")?;
        if !record::is_of(bytes, &pair, revision.main, tombstone) {
            return Err("a record that cannot be of its revision");
        }
        if revision <= self.last || revision.main == 0 {
            return Err("a record out of order");
        }
        self.last = revision;
        self.records.push(revision, tombstone, row.value_at, bytes.len())?;
        self.index.upsert(&pair.key, |state| {
            let change = Change { revision, tombstone };
            state.restore(change, pair.create_revision, pair.version, pair.lease);
        });
        Ok(())
    }

    /// The keys after the last row, compacted at a main revision, and attached to their leases.
    /// What a compaction that was cut off has left is dropped.
    pub(super) fn finish(self, compacted: i64, leases: &mut Leases) -> (Indexed, History) {
        let Self { mut index, records, .. } = self;
        let mut history = records.finish();
        let mut from = Some(Vec::new());
        // The tree cannot change while it is walked over, so keys are found and trimmed in steps.
        // The next step begins at the last key that was trimmed, which has nothing left to trim.
        while let Some(start) = from {
            let slots = index.range(&start, None).filter(|slot| !slot.is_compact(compacted));
            let keys: Vec<Vec<u8>> = slots.take(TRIM_STEP).map(|slot| slot.key()).collect();
            for key in &keys {
                let mut dropped = Vec::new();
                let trim =
                    |state: &mut KeyState| state.compact(compacted, |change| dropped.push(change));
                let left = index.upsert(key, trim);
                if !left {
                    index.remove(key);
                }
                for revision in dropped {
                    history.drop_record(revision);
                }
            }
            from = keys.into_iter().last();
        }
        // Chunks that lost a few records keep them until they lose more. Here that would keep the
        // whole database file open after its records were copied.
        history.sweep_all();
        // Only the latest change of a key says which lease the key has, and it is known only now.
        let mut sums = KeySums::default();
        for slot in index.iter().live_only() {
            let latest = slot.latest();
            sums.restore(latest.compared());
            if latest.lease != 0 {
                leases.attach(latest.lease, &slot.key());
            }
        }
        (Indexed { index, sums }, history)
    }
}

/// Where the records of a file are.
struct DatabaseRecords {
    path: PathBuf,
    file: Arc<dyn File>,
    /// The parts of the file that have records, by their numbers.
    parts: BTreeMap<u64, Arc<Segment>>,
    chunks: Vec<Chunk>,
    /// The chunk that takes the next record.
    chunk: LocationsBuilder,
}

impl DatabaseRecords {
    fn new(path: PathBuf, file: Arc<dyn File>) -> Self {
        let (parts, chunks, chunk) = Default::default();
        Self { path, file, parts, chunks, chunk }
    }

    /// Adds the next record, which begins at an offset of the file.
    fn push(
        &mut self,
        revision: Revision,
        tombstone: bool,
        at: u64,
        length: usize,
    ) -> Result<(), &'static str> {
        let length = u32::try_from(length).ok().filter(|length| Location::is_length(*length));
        let length = length.ok_or("a record that is too long")?;
        if self.chunk.len() == CHUNK_SLOTS {
            self.end_chunk();
        }
        // A location has 32 bits for the offset, which is enough for segments. A database can be
        // larger, so each 4 GiB of it stand for a segment of their own.
        let number = at >> PART_BITS;
        let segment = self.parts.entry(number).or_insert_with(|| {
            let start = number << PART_BITS;
            Arc::new(Segment::of_database(&self.path, Arc::clone(&self.file), start))
        });
        // What is cut off is the number of the part.
        let offset = at as u32;
        self.chunk.push(&Location { segment, offset, revision, tombstone, length });
        Ok(())
    }

    fn end_chunk(&mut self) {
        let locations = std::mem::take(&mut self.chunk).finish();
        self.chunks.extend(locations.map(|locations| Chunk::flushed(locations, None)));
    }

    fn finish(mut self) -> History {
        self.end_chunk();
        // No checkpoint names the database, so nothing is listed, and the first one copies all.
        History::from_segments(self.chunks, SegmentList::default())
    }
}

/// Reads the key of a record; see [`Revision::row_key`].
pub(super) fn read_row_key(key: &[u8]) -> Option<Change> {
    let tombstone = match key.len() {
        17 => false,
        18 if key[17] == b't' => true,
        _ => return None,
    };
    let main = i64::from_be_bytes(*key.first_chunk()?);
    let sub = u64::from_be_bytes(*key.get(9..)?.first_chunk()?);
    // There must be a next one.
    if key[8] != b'_' || !(0..i64::MAX).contains(&main) {
        return None;
    }
    let revision = Revision { main, sub: u32::try_from(sub).ok()? };
    Some(Change { revision, tombstone })
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use quoin_vfs::{FileSystem, MemFs};

    use super::*;

    /// Records of neighbouring revisions may be far apart, and one may reach across two parts.
    #[test]
    fn places_beyond_four_gibibytes() {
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
