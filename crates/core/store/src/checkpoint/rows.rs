//! Writes an index-form checkpoint: every key with its revisions and their record locations.

use std::io;
use std::path::Path;

use bytes::{BufMut, BytesMut};
use quoin_api::varint::put_varint;
use quoin_vfs::{File, FileSystem};

use super::blocks::{block, trailer_block};
use super::encode::{put_head, put_leases};
use super::format::{BLOCK_BYTES, END, INDEX_VERSION, ROW, put_list};
use super::state::Checkpoint;
use super::v2::V2Encoder;
use crate::file_error::CheckpointError;
use crate::history::segment::SegmentLocation;
use crate::history::{HistoryView, RecordPosition, SegmentList};
use crate::index::KeyState;
use crate::revision::Revision;
use crate::tree::Slot;

/// The inputs for writing an index file.
#[derive(Clone, Copy)]
pub(super) struct IndexSource<'a> {
    pub(super) checkpoint: &'a Checkpoint,
    /// The history with the final record locations.
    pub(super) view: &'a HistoryView,
    /// The segments that the index lists.
    pub(super) segments: &'a SegmentList,
}

/// Writes and syncs the index file. Returns its size in bytes.
pub(super) fn write(
    fs: &dyn FileSystem,
    path: &Path,
    source: IndexSource<'_>,
    pace: &mut dyn FnMut(usize),
) -> Result<u64, CheckpointError> {
    let IndexSource { checkpoint, segments, .. } = source;
    let io = |source| CheckpointError::Io { path: path.to_owned(), source };
    let file = fs.create(path).map_err(io)?;
    let mut blocks = BlockWriter { file, content: BytesMut::new(), offset: 0, pace };
    put_head(&mut blocks.content, checkpoint, INDEX_VERSION);
    // Flush full blocks as they fill, so that only a few are buffered even for a large store.
    let mut lease = Some(i64::MIN);
    while let Some(from) = lease {
        lease = put_leases(&mut blocks.content, &checkpoint.view.leases, from);
        blocks.flush().map_err(io)?;
    }
    let mut v2 = V2Encoder::Head;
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
    let mut rows = KeyRowEncoder::new(source);
    for slot in checkpoint.view.index.iter() {
        blocks.content.put_slice(rows.encode(&slot)?);
        blocks.flush().map_err(io)?;
    }
    blocks.content.put_u8(END);
    blocks.finish().map_err(io)
}

/// Buffers content and writes it to a file as checksummed blocks.
struct BlockWriter<'a> {
    file: Box<dyn File>,
    content: BytesMut,
    offset: u64,
    pace: &'a mut dyn FnMut(usize),
}

impl BlockWriter<'_> {
    /// Writes all full blocks and keeps the remainder buffered.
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
        self.write(&trailer_block(self.offset))?;
        // The caller renames the file next, so the content must be durable first.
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

/// Encodes key rows. Every checkpoint encodes every revision of every key, so the buffers are
/// reused across rows.
struct KeyRowEncoder<'a> {
    source: IndexSource<'a>,
    /// Sorted segment numbers. Rows store a position in this list, which takes one or two bytes,
    /// because segment numbers grow without bound.
    numbers: Vec<u64>,
    /// The previous row's key and last record.
    last_key: Vec<u8>,
    last_record: Option<RecordPosition>,
    key: Vec<u8>,
    revisions: Vec<Revision>,
    locations: Vec<SegmentLocation<'a>>,
    row: Vec<u8>,
}

impl<'a> KeyRowEncoder<'a> {
    fn new(source: IndexSource<'a>) -> Self {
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

    /// Encodes the row of one key. Returns an empty slice if all its revisions are compacted.
    fn encode(&mut self, slot: &Slot<'_, KeyState>) -> Result<&[u8], CheckpointError> {
        self.revisions.clear();
        let latest = slot.visit_earlier(|change| self.revisions.push(change.revision));
        self.revisions.push(latest.modified);
        // Garbage collection may not have reached this key. Omit its compacted revisions anyway,
        // because collection does not resume after a restart.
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
        for &SegmentLocation { segment, offset, revision, tombstone, length } in &self.locations {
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
            put_varint(out, position as u64);
            put_varint(out, offset.into());
            before = revision.main;
        }
        std::mem::swap(&mut self.last_key, &mut self.key);
        Ok(&self.row)
    }

    /// Looks up the record locations of `revisions`. A separate tight loop lets the CPU overlap the
    /// cache misses.
    fn locate(&mut self) {
        let view = self.source.view;
        self.locations.clear();
        for revision in &self.revisions {
            let record = *self.last_record.insert(view.locate_near(self.last_record, *revision));
            let location = view.location_of(record);
            self.locations.push(location.expect("every live revision is in a segment"));
        }
    }
}
