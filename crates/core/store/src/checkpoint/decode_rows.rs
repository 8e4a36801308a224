//! Decodes an index-form checkpoint into the in-memory key index and a segment-backed history.

use std::sync::Arc;

use super::blocks::BlockReader;
use super::format::{END, ROW};
use crate::file_error::CheckpointError;
use crate::history::segment::{Segment, SegmentEntry, SegmentLocation, record_fits};
use crate::history::{ChunkSorter, History, ListedSegment, SegmentList};
use crate::index::{IndexBuilder, KeyChange, KeyState, LoadedIndex};
use crate::lease::Leases;
use crate::revision::Revision;
use crate::tree::TreeValue;

/// Reads the segment list and the key rows of an index-form checkpoint.
pub(super) fn read(
    content: &mut BlockReader,
    newest: i64,
    leases: &mut Leases,
    open: impl Fn(SegmentEntry) -> Result<Segment, CheckpointError>,
) -> Result<(LoadedIndex, History), CheckpointError> {
    let segments = content.list(|content| listed(content, &open))?;
    if segments.windows(2).any(|pair| pair[0].segment.number() >= pair[1].segment.number()) {
        return Err(content.corrupt("segments out of order"));
    }
    let next_number = content.u64()?;
    if segments.last().is_some_and(|last| last.segment.number() >= next_number) {
        return Err(content.corrupt("a segment number that is not below the next number"));
    }
    let mut reader = KeyRowDecoder {
        content,
        newest,
        segments: &segments,
        key: Vec::new(),
        has_previous_row: false,
    };
    let mut builder = IndexBuilder::new();
    // Rows are in key order, but the history needs the locations in revision order.
    let mut locations = ChunkSorter::default();
    while let Some(state) = reader.row(&mut locations)? {
        if state.is_live() && state.latest.lease != 0 {
            leases.attach(state.latest.lease, &reader.key);
        }
        builder.push(reader.key.clone(), state);
    }
    let Some(chunks) = locations.finish() else {
        return Err(content.corrupt("two changes with the same revision"));
    };
    let by_number = segments.into_iter().map(|listed| (listed.segment.number(), listed)).collect();
    let segments = SegmentList { by_number, next_number };
    Ok((builder.finish(), History::from_segments(chunks, segments)))
}

fn listed(
    content: &mut BlockReader,
    open: impl Fn(SegmentEntry) -> Result<Segment, CheckpointError>,
) -> Result<ListedSegment, CheckpointError> {
    let (number, length, checksum) = (content.u64()?, content.u64()?, content.u32()?);
    let segment = open(SegmentEntry { number, length, checksum })?;
    // The history computes `live_bytes` once it has all locations.
    Ok(ListedSegment { segment: Arc::new(segment), length, checksum, live_bytes: 0 })
}

struct KeyRowDecoder<'a> {
    content: &'a mut BlockReader,
    newest: i64,
    segments: &'a [ListedSegment],
    /// The key of the current row.
    key: Vec<u8>,
    /// Whether any row has been read. An empty `key` cannot signal this, because the empty key is
    /// valid.
    has_previous_row: bool,
}

impl KeyRowDecoder<'_> {
    /// Reads one key's row and adds its record locations to `locations`. Returns `None` after the
    /// last row.
    fn row(&mut self, locations: &mut ChunkSorter) -> Result<Option<KeyState>, CheckpointError> {
        match self.content.u8()? {
            END => return Ok(None),
            ROW => {}
            _ => return Err(self.content.corrupt("an unknown tag in the key list")),
        }
        self.next_key()?;
        let (created, version) = (self.number()?, self.number()?);
        let lease = self.content.varint()? as i64;
        let mut state = KeyState::default();
        let mut last = Revision::default();
        for _ in 0..self.content.varint()? {
            let change = self.change(last, locations)?;
            last = change.revision;
            state.restore(change, created, version, lease);
        }
        // `etcdutl snapshot restore --bump-revision` writes a live empty key with no create
        // revision.
        let is_revision_bump = self.key.is_empty() && (created, version, lease) == (0, 0, 0);
        let is_valid = match state.is_live() {
            true => {
                is_revision_bump
                    || ((1..=state.latest.modified.main).contains(&created) && version > 0)
            }
            false => state.latest.modified.main > 0 && (created, version, lease) == (0, 0, 0),
        };
        if !is_valid {
            return Err(self
                .content
                .corrupt("a key with an invalid create revision, version or lease"));
        }
        Ok(Some(state))
    }

    fn next_key(&mut self) -> Result<(), CheckpointError> {
        let shared = usize::try_from(self.content.varint()?).unwrap_or(usize::MAX);
        let length = self.content.varint()?;
        let suffix = self.content.bytes_of(length)?;
        // Keys are prefix-compressed, so one corrupt row invalidates all later rows. This is why
        // the file is rejected as a whole.
        let Some(before) = self.key.get(..shared) else {
            return Err(self.content.corrupt("a shared prefix longer than the previous key"));
        };
        let key = [before, &suffix].concat();
        // The index builder assumes sorted input. Lookups in an unsorted tree would miss keys.
        if self.has_previous_row && key <= self.key {
            return Err(self.content.corrupt("a key out of order"));
        }
        (self.key, self.has_previous_row) = (key, true);
        Ok(())
    }

    fn change(
        &mut self,
        last: Revision,
        locations: &mut ChunkSorter,
    ) -> Result<KeyChange, CheckpointError> {
        let main = last.main.checked_add(self.number()?);
        let sub = self.content.varint()?;
        let word = self.content.varint()?;
        let (segment, offset) = (self.content.varint()?, self.content.varint()?);
        let (length, tombstone) = (word >> 1, word & 1 == 1);
        let narrow = |number: u64| u32::try_from(number).ok();
        let (Some(main), Some(sub), Some(length), Some(segment), Some(offset)) =
            (main, narrow(sub), narrow(length), narrow(segment), narrow(offset))
        else {
            return Err(self.content.corrupt("a number that is too large"));
        };
        let revision = Revision { main, sub };
        if revision <= last || main > self.newest || main < 1 {
            return Err(self.content.corrupt("a change out of order"));
        }
        // The record itself is verified when it is read. Check its bounds now, so that no read
        // allocates more than the segment's size.
        let listed = self.segments.get(segment as usize);
        let listed = listed.filter(|listed| record_fits(listed.length, offset, length));
        let Some(ListedSegment { segment, .. }) =
            listed.filter(|_| SegmentLocation::is_valid_length(length))
        else {
            return Err(self.content.corrupt("an invalid record location"));
        };
        locations.push(&SegmentLocation { segment, offset, revision, tombstone, length });
        Ok(KeyChange { revision, tombstone })
    }

    /// Reads a varint that must fit in a non-negative `i64`.
    fn number(&mut self) -> Result<i64, CheckpointError> {
        let number = i64::try_from(self.content.varint()?);
        number.map_err(|_| self.content.corrupt("a number that is too large"))
    }
}
