//! The index of a checkpoint as a file: every key with its changes, and where their records are.

use std::io;
use std::path::Path;

use bytes::{BufMut, BytesMut};
use quoin_api::varint::put_varint;
use quoin_vfs::{File, FileSystem};

use super::blocks::{block, last_block};
use super::encode::{put_head, put_leases};
use super::format::{BLOCK_BYTES, END, INDEX, ROW, put_list};
use super::state::Checkpoint;
use super::v2::V2Rows;
use crate::file_error::CheckpointError;
use crate::history::segment::Location;
use crate::history::{HistoryView, Located, SegmentList};
use crate::index::KeyState;
use crate::revision::Revision;
use crate::tree::Slot;

/// What an index is written from.
#[derive(Clone, Copy)]
pub(super) struct Source<'a> {
    pub(super) checkpoint: &'a Checkpoint,
    /// Where the records are.
    pub(super) view: &'a HistoryView,
    /// The segments that the index lists.
    pub(super) segments: &'a SegmentList,
}

/// Writes the file and syncs it. Returns how long it is.
pub(super) fn write(
    fs: &dyn FileSystem,
    path: &Path,
    source: Source<'_>,
    pace: &mut dyn FnMut(usize),
) -> Result<u64, CheckpointError> {
    let Source { checkpoint, segments, .. } = source;
    let io = |source| CheckpointError::Io { path: path.to_owned(), source };
    let file = fs.create(path).map_err(io)?;
    let mut blocks = Blocks { file, content: BytesMut::new(), offset: 0, pace };
    put_head(&mut blocks.content, checkpoint, INDEX);
    // Full blocks are written between the parts of each sequence, so that memory holds a few blocks
    // and not the index of a large store.
    let mut lease = Some(i64::MIN);
    while let Some(from) = lease {
        lease = put_leases(&mut blocks.content, &checkpoint.view.leases, from);
        blocks.flush().map_err(io)?;
    }
    let mut v2 = V2Rows::Head;
    while v2.put(&mut blocks.content, &checkpoint.view.v2) {
        blocks.flush().map_err(io)?;
    }
    let listed: Vec<_> = segments.by_number.iter().collect();
    put_list(&mut blocks.content, &listed, |out, (number, listed)| {
        out.put_u64_le(**number);
        out.put_u64_le(listed.length);
        out.put_u32_le(listed.checksum);
    });
    blocks.content.put_u64_le(segments.next_number);
    let mut rows = Rows::new(source);
    for slot in checkpoint.view.index.iter() {
        blocks.content.put_slice(rows.encode(&slot)?);
        blocks.flush().map_err(io)?;
    }
    blocks.content.put_u8(END);
    blocks.finish().map_err(io)
}

/// Content on its way into a file.
struct Blocks<'a> {
    file: Box<dyn File>,
    content: BytesMut,
    offset: u64,
    pace: &'a mut dyn FnMut(usize),
}

impl Blocks<'_> {
    /// Writes the blocks that are full.
    fn flush(&mut self) -> io::Result<()> {
        while self.content.len() >= BLOCK_BYTES {
            let payload = self.content.split_to(BLOCK_BYTES);
            self.write(&block(self.offset, &payload))?;
        }
        Ok(())
    }

    fn finish(mut self) -> io::Result<u64> {
        self.flush()?;
        let payload = self.content.split();
        if !payload.is_empty() {
            self.write(&block(self.offset, &payload))?;
        }
        self.write(&last_block(self.offset))?;
        // The caller renames the file next. The name must not be durable before the content.
        self.file.sync_all()?;
        Ok(self.offset)
    }

    fn write(&mut self, block: &[u8]) -> io::Result<()> {
        self.file.write_at(block, self.offset)?;
        self.offset += block.len() as u64;
        (self.pace)(block.len());
        Ok(())
    }
}

/// Encodes rows. Each checkpoint comes through here with every change of every key, so nothing is
/// allocated for a row.
struct Rows<'a> {
    source: Source<'a>,
    /// The numbers of the segments, ascending. A change names its segment by the position here,
    /// which takes a byte or two, while numbers grow as long as the cluster lives.
    numbers: Vec<u64>,
    /// The key of the row before, and its last record.
    last_key: Vec<u8>,
    last_record: Option<Located>,
    key: Vec<u8>,
    revisions: Vec<Revision>,
    locations: Vec<Location<'a>>,
    row: Vec<u8>,
}

impl<'a> Rows<'a> {
    fn new(source: Source<'a>) -> Self {
        Self {
            source,
            numbers: source.segments.by_number.keys().copied().collect(),
            last_key: Vec::new(),
            last_record: None,
            key: Vec::new(),
            revisions: Vec::new(),
            locations: Vec::new(),
            row: Vec::new(),
        }
    }

    /// The row of a key; empty if compaction has left nothing of it.
    fn encode(&mut self, slot: &Slot<'_, KeyState>) -> Result<&[u8], CheckpointError> {
        self.revisions.clear();
        let latest = slot.visit_earlier(|change| self.revisions.push(change.revision));
        self.revisions.push(latest.modified);
        // The collection of garbage may not have come to this key yet. The file is written as if it
        // had, because a start does not continue a collection.
        let compacted = self.source.checkpoint.view.compacted;
        if self.revisions[0].main <= compacted {
            let survivor = slot.survivor(compacted);
            self.revisions.retain(|at| at.main > compacted || Some(*at) == survivor);
        }
        if self.revisions.is_empty() {
            return Ok(&[]);
        }
        self.locate();
        slot.copy_key(&mut self.key);
        let (key, out) = (&self.key, &mut self.row);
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
        for &Location { segment, offset, revision, tombstone, length } in &self.locations {
            let Ok(position) = self.numbers.binary_search(&segment.number()) else {
                // The record was not copied out of a segment that is given up, because the key in
                // it is not kept. But the index has this revision under a key that is.
                return Err(segment.damaged(offset.into(), "a record of another key"));
            };
            put_varint(out, (revision.main - before) as u64);
            put_varint(out, revision.sub.into());
            put_varint(out, (u64::from(length) << 1) | u64::from(tombstone));
            put_varint(out, position as u64);
            put_varint(out, offset.into());
            before = revision.main;
        }
        std::mem::swap(&mut self.last_key, &mut self.key);
        Ok(&self.row)
    }

    /// Finds the records of the revisions. In a loop of their own, their cache misses overlap.
    fn locate(&mut self) {
        let view = self.source.view;
        self.locations.clear();
        for revision in &self.revisions {
            let record = *self.last_record.insert(view.locate_near(self.last_record, *revision));
            let location = view.location_of(record);
            self.locations.push(location.expect("every change that is kept is in a file"));
        }
    }
}
