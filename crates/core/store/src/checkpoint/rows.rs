//! Encodes key rows: each key with its revisions and their record locations.

use bytes::Bytes;
use quoin_api::varint::put_varint;

use super::format::ROW;
use super::state::Checkpoint;
use crate::file_error::CheckpointError;
use crate::history::segment::SegmentLocation;
use crate::history::{HistoryView, RecordPosition, SegmentList};
use crate::record::{self, Record};
use crate::revision::Revision;

/// The inputs for encoding rows.
#[derive(Clone, Copy)]
pub(super) struct IndexSource<'a> {
    pub(super) checkpoint: &'a Checkpoint,
    /// The history with the final record locations.
    pub(super) view: &'a HistoryView,
    /// The segments that the index lists.
    pub(super) segments: &'a SegmentList,
}

/// The numbers of a change that the key index holds. All are 0 for a deletion.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct KeyNumbers {
    pub(super) created: i64,
    pub(super) version: i64,
    pub(super) lease: i64,
}

/// A change whose record the current checkpoint wrote or moved.
pub(super) struct WrittenChange {
    key: Box<[u8]>,
    revision: Revision,
    numbers: KeyNumbers,
}

impl WrittenChange {
    pub(super) fn of(record: &Record) -> Self {
        let pair = record::decode(&record.bytes).expect("stored records are canonical");
        let (created, version, lease) = (pair.create_revision, pair.version, pair.lease);
        // Copy the key, or it would keep the whole record in memory.
        let key = Box::from(Bytes::as_ref(&pair.key));
        Self { key, revision: record.revision, numbers: KeyNumbers { created, version, lease } }
    }
}

/// Receives each encoded row.
type RowSink<'a> = dyn FnMut(&[u8]) -> Result<(), CheckpointError> + 'a;

impl IndexSource<'_> {
    /// Encodes the row of every key.
    pub(super) fn encode_all(self, sink: &mut RowSink<'_>) -> Result<(), CheckpointError> {
        let (mut encoder, mut key, mut revisions) = (RowEncoder::new(self), Vec::new(), Vec::new());
        let compacted = self.checkpoint.view.compacted;
        for slot in self.checkpoint.view.index.iter() {
            revisions.clear();
            let latest = slot.visit_earlier(|change| revisions.push(change.revision));
            revisions.push(latest.modified);
            // Garbage collection may not have reached this key. Omit its compacted revisions
            // anyway, because collection does not resume after a restart.
            if revisions[0].main <= compacted {
                let survivor = slot.survivor(compacted);
                revisions.retain(|at| at.main > compacted || Some(*at) == survivor);
            }
            if !revisions.is_empty() {
                slot.copy_key(&mut key);
                let (created, version, lease) = (latest.created, latest.version, latest.lease);
                let numbers = KeyNumbers { created, version, lease };
                sink(encoder.encode(&key, numbers, revisions.iter().copied())?)?;
            }
        }
        Ok(())
    }

    /// Encodes rows that list only `changes`.
    pub(super) fn encode_changes(
        self,
        mut changes: Vec<WrittenChange>,
        sink: &mut RowSink<'_>,
    ) -> Result<(), CheckpointError> {
        changes.sort_unstable_by(|left, right| {
            (&left.key, left.revision).cmp(&(&right.key, right.revision))
        });
        let mut encoder = RowEncoder::new(self);
        for of_key in changes.chunk_by(|left, right| left.key == right.key) {
            let last = &of_key[of_key.len() - 1];
            sink(encoder.encode(&last.key, last.numbers, of_key.iter().map(|it| it.revision))?)?;
        }
        Ok(())
    }
}

/// Encodes rows in key order, and reuses its buffers.
struct RowEncoder<'a> {
    view: &'a HistoryView,
    /// Sorted segment numbers. Rows store a position in this list, which takes one or two bytes,
    /// because segment numbers grow without bound.
    numbers: Vec<u64>,
    /// The previous row's key and last record.
    last_key: Vec<u8>,
    last_record: Option<RecordPosition>,
    locations: Vec<SegmentLocation<'a>>,
    row: Vec<u8>,
}

impl<'a> RowEncoder<'a> {
    fn new(source: IndexSource<'a>) -> Self {
        let numbers = source.segments.by_number.keys().copied().collect();
        let (last_key, last_record, locations, row) = Default::default();
        Self { view: source.view, numbers, last_key, last_record, locations, row }
    }

    /// Encodes one row. `latest` belongs to the last of `revisions`.
    fn encode(
        &mut self,
        key: &[u8],
        latest: KeyNumbers,
        revisions: impl Iterator<Item = Revision>,
    ) -> Result<&[u8], CheckpointError> {
        self.locate(revisions);
        let out = &mut self.row;
        let shared =
            self.last_key.iter().zip(key).take_while(|(left, right)| left == right).count();
        out.clear();
        out.push(ROW);
        put_varint(out, shared as u64);
        put_varint(out, (key.len() - shared) as u64);
        out.extend_from_slice(&key[shared..]);
        put_varint(out, latest.created as u64);
        put_varint(out, latest.version as u64);
        put_varint(out, latest.lease as u64);
        put_varint(out, self.locations.len() as u64);
        let mut before = 0;
        for location in &self.locations {
            let SegmentLocation { segment, offset, revision, tombstone, length, packing } =
                *location;
            let Ok(position) = self.numbers.binary_search(&segment.number()) else {
                // The record was not copied out of its dropped segment because its stored key is
                // not live, yet the index lists this revision under a live key. The record must be
                // corrupt.
                return Err(segment
                    .corruption_error(offset.into(), "a record that belongs to a different key"));
            };
            put_varint(out, (revision.main - before) as u64);
            put_varint(out, revision.sub.into());
            put_varint(out, (u64::from(length) << 1) | u64::from(tombstone));
            put_varint(out, packing.0.into());
            put_varint(out, position as u64);
            put_varint(out, offset.into());
            before = revision.main;
        }
        self.last_key.truncate(shared);
        self.last_key.extend_from_slice(&key[shared..]);
        Ok(&self.row)
    }

    /// Looks up the record locations of `revisions`. A separate tight loop lets the CPU overlap the
    /// cache misses.
    fn locate(&mut self, revisions: impl Iterator<Item = Revision>) {
        self.locations.clear();
        for revision in revisions {
            let record = self.view.locate_near(self.last_record, revision);
            self.last_record = Some(record);
            let location = self.view.location_of(record);
            self.locations.push(location.expect("every live revision is in a segment"));
        }
    }
}
