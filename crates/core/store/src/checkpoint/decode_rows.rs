//! Decodes the key rows of a checkpoint or a key file.

use super::blocks::BlockReader;
use super::format::{END, ROW};
use super::rows::KeyNumbers;
use crate::file_error::CheckpointError;
use crate::history::ListedSegment;
use crate::history::segment::{Packing, SegmentLocation};
use crate::index::{KeyChange, KeyState};
use crate::revision::Revision;
use crate::tree::TreeValue;

/// The combined rows of one key.
#[derive(Default)]
pub(super) struct KeyRow<'a> {
    /// The changes in revision order, without a location if their segment is no longer listed.
    changes: Vec<(Revision, Option<SegmentLocation<'a>>)>,
    /// The numbers of the last change.
    numbers: KeyNumbers,
}

impl<'a> KeyRow<'a> {
    /// Adds a change, or replaces its location. Returns true if it is newer than all changes so
    /// far. `location` is `None` if its segment was rewritten; a later file then has the new one.
    fn add(&mut self, revision: Revision, location: Option<SegmentLocation<'a>>) -> bool {
        if self.changes.last().is_none_or(|last| last.0 < revision) {
            self.changes.push((revision, location));
            return true;
        }

        match self.changes.binary_search_by_key(&revision, |change| change.0) {
            Ok(at) => self.changes[at].1 = location,
            Err(at) => self.changes.insert(at, (revision, location)),
        }
        false
    }

    /// Validates and returns the index entry of `key`, and empties this row for the next key.
    /// Replaces `locations` with those of the key's records.
    pub(super) fn finish(
        &mut self,
        key: &[u8],
        locations: &mut Vec<SegmentLocation<'a>>,
    ) -> Result<KeyState, &'static str> {
        locations.clear();
        let numbers = std::mem::take(&mut self.numbers);
        let KeyNumbers { created, version, lease } = numbers;

        let mut state = KeyState::default();
        for (revision, location) in self.changes.drain(..) {
            let location = location.ok_or("a record in a segment that is not listed")?;
            locations.push(location);
            let change = KeyChange { revision, tombstone: location.tombstone };
            state.restore(change, created, version, lease);
        }

        // `etcdutl snapshot restore --bump-revision` writes a live empty key with no create
        // revision.
        let is_zero = numbers == KeyNumbers::default();
        let modified = state.latest.modified.main;
        let is_valid = if state.is_live() {
            (key.is_empty() && is_zero) || ((1..=modified).contains(&created) && version > 0)
        } else {
            modified > 0 && is_zero
        };
        if !is_valid {
            return Err("a key with an invalid create revision, version or lease");
        }
        Ok(state)
    }
}

/// Reads rows. Calls of `next_key` and `add_row` alternate.
pub(super) struct RowDecoder<'a> {
    content: &'a mut BlockReader,
    newest: i64,
    /// Whether the format has packed records.
    has_packing: bool,
    segments: &'a [Option<&'a ListedSegment>],
    /// Whether any row has been read. An empty key cannot signal this, because it is valid.
    has_previous_row: bool,
}

impl<'a> RowDecoder<'a> {
    /// Creates a decoder of rows up to main revision `newest`. `has_packing` is whether the format
    /// has compressed or linked records. Rows refer to `segments` by position, and `None` marks
    /// a segment that has since been rewritten.
    pub(super) fn new(
        content: &'a mut BlockReader,
        newest: i64,
        has_packing: bool,
        segments: &'a [Option<&'a ListedSegment>],
    ) -> Self {
        Self { content, newest, has_packing, segments, has_previous_row: false }
    }

    pub(super) fn corrupt(&self, what: &'static str) -> CheckpointError {
        self.content.corrupt(what)
    }

    /// Replaces `key`, the previous row's key, with that of the next row. Returns false after the
    /// last row.
    pub(super) fn next_key(&mut self, key: &mut Vec<u8>) -> Result<bool, CheckpointError> {
        match self.content.u8()? {
            END => return Ok(false),
            ROW => {}
            _ => return Err(self.corrupt("an unknown tag in the key list")),
        }

        let shared = usize::try_from(self.content.varint()?).unwrap_or(usize::MAX);
        let length = self.content.varint()?;
        let suffix = self.content.bytes_of(length)?;
        // Keys are prefix-compressed, so one corrupt row invalidates all later rows. This is why
        // the file is rejected as a whole.
        let Some(replaced) = key.get(shared..) else {
            return Err(self.corrupt("a shared prefix longer than the previous key"));
        };
        // The index builder assumes sorted input. Lookups in an unsorted tree would miss keys.
        if self.has_previous_row && *suffix <= *replaced {
            return Err(self.corrupt("a key out of order"));
        }

        key.truncate(shared);
        key.extend_from_slice(&suffix);
        self.has_previous_row = true;
        Ok(true)
    }

    /// Reads the rest of the current row into `row`, which holds the key's rows of older files.
    pub(super) fn add_row(&mut self, row: &mut KeyRow<'a>) -> Result<(), CheckpointError> {
        let created = self.number()?;
        let version = self.number()?;
        let lease = self.content.varint()? as i64;

        let mut last = Revision::default();
        for _ in 0..self.content.varint()? {
            let (revision, location) = self.change(last)?;
            last = revision;
            if row.add(revision, location) {
                row.numbers = KeyNumbers { created, version, lease };
            }
        }
        Ok(())
    }

    /// Reads the key's change that follows the one at `last`. The location is `None` if its segment
    /// has since been rewritten; a later key file then has the new one.
    fn change(
        &mut self,
        last: Revision,
    ) -> Result<(Revision, Option<SegmentLocation<'a>>), CheckpointError> {
        let main = last.main.checked_add(self.number()?);
        let sub = self.content.varint()?;
        let word = self.content.varint()?;
        let length = word >> 1;
        let tombstone = word & 1 == 1;
        let packing = if self.has_packing { self.content.varint()? } else { 0 };
        let segment = self.content.varint()?;
        let offset = self.content.varint()?;

        let narrow = [sub, length, packing, segment, offset].map(|wide| u32::try_from(wide).ok());
        let (Some(main), [Some(sub), Some(length), Some(packing), Some(segment), Some(offset)]) =
            (main, narrow)
        else {
            return Err(self.corrupt("a number that is too large"));
        };

        let revision = Revision { main, sub };
        if revision <= last || main > self.newest || main < 1 {
            return Err(self.corrupt("a change out of order"));
        }

        let invalid = || self.corrupt("an invalid record location");
        let Some(listed) = self.segments.get(segment as usize).ok_or_else(invalid)? else {
            return Ok((revision, None));
        };
        let segment = &listed.segment;
        let packing = Packing(packing);
        let location = SegmentLocation { segment, offset, revision, tombstone, length, packing };
        // The record itself is verified when it is read. Check its bounds now, so that no read
        // allocates more than the segment's size.
        if !location.fits_in(listed.length) || !SegmentLocation::is_valid_length(length) {
            return Err(invalid());
        }
        Ok((revision, Some(location)))
    }

    /// Reads a varint that must fit in a non-negative `i64`.
    fn number(&mut self) -> Result<i64, CheckpointError> {
        let number = i64::try_from(self.content.varint()?);
        number.map_err(|_| self.corrupt("a number that is too large"))
    }
}
