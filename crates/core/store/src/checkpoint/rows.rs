//! Encodes key rows: each key with its revisions and their record locations.

use bytes::Bytes;
use quoin_api::varint::put_varint;
use quoin_vfs::Threshold;

use super::format::ROW;
use super::state::Checkpoint;
use crate::file_error::CheckpointError;
use crate::history::segment::SegmentLocation;
use crate::history::{HistoryView, SegmentList};
use crate::index::KeyState;
use crate::record::{self, Record};
use crate::revision::Revision;
use crate::tree::Slot;

/// Number of revisions whose locations are looked up together. They take about 35 MB.
const BATCH_REVISIONS: Threshold =
    Threshold::new("store: revisions per lookup", if cfg!(test) { 50 } else { 256 << 10 }, 5);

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
    /// The part of the key that the current pass of [`sort`] compares.
    digit: [u8; 8],
}

impl WrittenChange {
    /// Extracts what an incremental key file needs from a record that the checkpoint wrote. `digit`
    /// is scratch space for `sort`.
    pub(super) fn of(record: &Record) -> Self {
        let pair = record::decode(&record.bytes).expect("stored records are canonical");
        // Copy the key, or it would keep the whole record in memory.
        let key = Box::from(Bytes::as_ref(&pair.key));
        let numbers =
            KeyNumbers { created: pair.create_revision, version: pair.version, lease: pair.lease };
        Self { key, revision: record.revision, numbers, digit: [0; 8] }
    }
}

/// Sorts changes by key, then by revision.
///
/// Comparing whole keys would miss the CPU cache almost every time. Instead, each pass copies the
/// next bytes of every key into its change and sorts by those. Ties get another pass.
fn sort(changes: &mut [WrittenChange]) {
    /// Key bytes per pass. The last byte of a digit is the number of remaining bytes, at most 8.
    const STEP: usize = 7;
    let mut runs = vec![(changes, 0)];
    while let Some((run, depth)) = runs.pop() {
        for WrittenChange { key, digit, .. } in &mut *run {
            let rest = &key[depth..];
            *digit = std::array::from_fn(|at| rest.get(at).copied().unwrap_or(0));
            digit[STEP] = rest.len().min(STEP + 1) as u8;
        }

        run.sort_unstable_by_key(|change| (u64::from_be_bytes(change.digit), change.revision));
        let ties = run.chunk_by_mut(|left, right| left.digit == right.digit);
        let open = ties.filter(|tie| tie.len() > 1 && usize::from(tie[0].digit[STEP]) > STEP);
        runs.extend(open.map(|tie| (tie, depth + STEP)));
    }
}

/// Receives each encoded row.
type RowSink<'a> = dyn FnMut(&[u8]) -> Result<(), CheckpointError> + 'a;

impl<'a> IndexSource<'a> {
    /// Encodes the row of every key.
    pub(super) fn encode_all(self, sink: &mut RowSink<'_>) -> Result<(), CheckpointError> {
        let mut encoder = RowEncoder::new(self);
        let mut key = Vec::new();
        let mut slots = self.checkpoint.view.index.iter().peekable();
        let mut rows = Vec::new();
        let mut revisions = Vec::new();
        while slots.peek().is_some() {
            revisions.clear();
            while !BATCH_REVISIONS.is_reached(revisions.len())
                && let Some(slot) = slots.next()
            {
                let start = revisions.len();
                let numbers = self.push_revisions(&slot, &mut revisions);
                if revisions.len() > start {
                    rows.push((slot, numbers, start..revisions.len()));
                }
            }

            let locations = self.locate(&revisions);
            for (slot, numbers, changes) in rows.drain(..) {
                slot.copy_key(&mut key);
                sink(encoder.encode(&key, numbers, &locations[changes])?)?;
            }
        }
        Ok(())
    }

    /// Encodes the rows of an incremental key file. They list only `changes`, whose records this
    /// checkpoint wrote or moved.
    pub(super) fn encode_changes(
        self,
        mut changes: Vec<WrittenChange>,
        sink: &mut RowSink<'_>,
    ) -> Result<(), CheckpointError> {
        sort(&mut changes);
        let mut encoder = RowEncoder::new(self);
        let mut located = changes.chunks(BATCH_REVISIONS.value()).flat_map(|batch| {
            let revisions: Vec<_> = batch.iter().map(|change| change.revision).collect();
            self.locate(&revisions)
        });

        let mut locations = Vec::new();
        for of_key in changes.chunk_by(|left, right| left.key == right.key) {
            let last = &of_key[of_key.len() - 1];
            locations.clear();
            locations.extend(located.by_ref().take(of_key.len()));
            sink(encoder.encode(&last.key, last.numbers, &locations)?)?;
        }
        Ok(())
    }

    /// Appends the key's revisions that survive compaction, and returns its current create
    /// revision, version and lease.
    fn push_revisions(
        self,
        slot: &Slot<'_, KeyState>,
        revisions: &mut Vec<Revision>,
    ) -> KeyNumbers {
        let start = revisions.len();
        let compacted = self.checkpoint.view.compacted;
        let latest = slot.visit_earlier(|change| revisions.push(change.revision));
        revisions.push(latest.modified);

        // Garbage collection may not have reached this key. Omit its compacted revisions anyway,
        // because collection does not resume after a restart.
        if revisions[start].main <= compacted {
            let survivor = slot.survivor(compacted);
            let is_dead = |at: &mut Revision| at.main <= compacted && Some(*at) != survivor;
            revisions.extract_if(start.., is_dead).for_each(drop);
        }
        KeyNumbers { created: latest.created, version: latest.version, lease: latest.lease }
    }

    /// Returns the record location of each revision. The lookups run in revision order, because in
    /// key order each one would miss the CPU cache about twenty times in a large store.
    fn locate(self, revisions: &[Revision]) -> Vec<SegmentLocation<'a>> {
        let mut order: Vec<(Revision, usize)> = revisions.iter().copied().zip(0..).collect();
        order.sort_unstable_by_key(|(revision, _)| *revision);

        let mut locations = vec![None; revisions.len()];
        let mut previous = None;
        for (revision, at) in order {
            let record = self.view.locate_near(previous, revision);
            previous = Some(record);
            locations[at] = self.view.location_of(record);
        }

        locations
            .into_iter()
            .map(|location| location.expect("every live revision is in a segment"))
            .collect()
    }
}

/// Encodes rows in key order, and reuses its buffers.
struct RowEncoder {
    /// Sorted segment numbers. Rows store a position in this list, which takes one or two bytes,
    /// because segment numbers grow without bound.
    numbers: Vec<u64>,
    /// The previous row's key.
    last_key: Vec<u8>,
    row: Vec<u8>,
}

impl RowEncoder {
    fn new(source: IndexSource<'_>) -> Self {
        let numbers = source.segments.by_number.keys().copied().collect();
        Self { numbers, last_key: Vec::new(), row: Vec::new() }
    }

    /// Encodes one row. `latest` belongs to the last of `locations`.
    fn encode(
        &mut self,
        key: &[u8],
        latest: KeyNumbers,
        locations: &[SegmentLocation<'_>],
    ) -> Result<&[u8], CheckpointError> {
        assert!(!locations.is_empty(), "a row has at least one change");
        debug_assert!(self.last_key.as_slice() <= key, "rows are in key order");
        debug_assert!(
            locations.is_sorted_by_key(|location| location.revision),
            "the changes of a row are in revision order"
        );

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
        put_varint(out, locations.len() as u64);

        let mut before = 0;
        for location in locations {
            let SegmentLocation { segment, offset, revision, tombstone, length, packing } =
                *location;
            let Ok(position) = self.numbers.binary_search(&segment.number()) else {
                // The record was not copied out of its dropped segment because its stored key is
                // not live, yet the index lists this revision under a live key. The record must be
                // corrupt.
                return Err(segment
                    .corruption_error(offset.into(), "a record that belongs to a different key"));
            };

            put_varint(out, revision.main.abs_diff(before));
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
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_sorted_by_key_and_revision() {
        let mut random = fastrand::Rng::with_seed(1);
        for count in 0..300 {
            // Mostly zeros, so that keys tie with each other and with a digit's padding.
            let mut change = |_| {
                let length = random.usize(..24);
                let key = (0..length).map(|_| [1, 255].get(random.usize(..16)).map_or(0, |it| *it));
                let key = key.collect();
                let revision = Revision { main: random.i64(1..20), sub: random.u32(..3) };
                WrittenChange { key, revision, numbers: KeyNumbers::default(), digit: [0; 8] }
            };
            let mut changes: Vec<_> = (0..count).map(&mut change).collect();
            let order = |changes: &[WrittenChange]| -> Vec<_> {
                changes.iter().map(|change| (change.key.clone(), change.revision)).collect()
            };
            let mut expected = order(&changes);
            expected.sort();
            sort(&mut changes);
            assert_eq!(order(&changes), expected);
        }
    }
}
