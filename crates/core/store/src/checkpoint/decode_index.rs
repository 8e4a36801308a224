//! Loads an index-form checkpoint into the in-memory key index and a segment-backed history, by
//! merging the rows of its key files.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::path::Path;
use std::sync::Arc;

use quoin_vfs::FileSystem;

use super::blocks::BlockReader;
use super::decode_rows::{KeyRow, RowDecoder};
use super::format::{KEY_FILE_MAGIC, KEY_FILE_VERSION, KEY_FILES_SINCE, key_file_path};
use crate::file_error::CheckpointError;
use crate::history::segment::{Segment, SegmentEntry, SegmentLocation};
use crate::history::{ChunkSorter, History, KeyFile, ListedSegment, SegmentList};
use crate::index::{IndexBuilder, KeyState, LoadedIndex};
use crate::lease::Leases;
use crate::tree::TreeValue;

/// The location and header fields of the checkpoint that is being loaded.
#[derive(Clone, Copy)]
pub(super) struct IndexFile<'a> {
    pub(super) fs: &'a dyn FileSystem,
    pub(super) dir: &'a Path,
    pub(super) version: u32,
    /// The current revision.
    pub(super) newest: i64,
    pub(super) compacted: i64,
}

/// Receives each key with its state and the locations of its records.
pub(super) type KeySink<'a> = dyn FnMut(&[u8], KeyState, &[SegmentLocation<'_>]) + 'a;

/// Loads the key index and the record locations that follow a checkpoint's header, and attaches the
/// keys to `leases`. The records stay in their segments.
pub(super) fn load(
    content: &mut BlockReader,
    source: IndexFile<'_>,
    leases: &mut Leases,
    open: impl Fn(SegmentEntry) -> Result<Segment, CheckpointError>,
) -> Result<(LoadedIndex, History), CheckpointError> {
    // Rows are in key order, but the history needs the locations in revision order.
    let mut sorter = ChunkSorter::default();
    let mut builder = IndexBuilder::new();
    let segments = read(content, source, open, &mut |key, state, locations| {
        if state.is_live() && state.latest.lease != 0 {
            leases.attach(state.latest.lease, key);
        }
        for location in locations {
            sorter.push(location);
        }
        builder.push(key.to_vec(), state);
    })?;

    let Some(chunks) = sorter.finish() else {
        return Err(content.corrupt("two changes with the same revision"));
    };
    Ok((builder.finish(), History::from_segments(chunks, segments)))
}

/// Reads and validates the file lists and key rows that follow a checkpoint's header. Passes each
/// key to `sink` in order, and returns the listed segments and key files.
pub(super) fn read(
    content: &mut BlockReader,
    source: IndexFile<'_>,
    open: impl Fn(SegmentEntry) -> Result<Segment, CheckpointError>,
    sink: &mut KeySink<'_>,
) -> Result<SegmentList, CheckpointError> {
    let is_current = source.version >= KEY_FILES_SINCE;
    let segments = content.list(|content| listed(content, is_current, &open))?;
    if segments.windows(2).any(|pair| pair[0].segment.number() >= pair[1].segment.number()) {
        return Err(content.corrupt("segments out of order"));
    }

    let next_number = content.u64()?;
    if segments.last().is_some_and(|last| last.segment.number() >= next_number) {
        return Err(content.corrupt("a segment number that is not below the next number"));
    }

    let key_files = if is_current { content.list(key_file)? } else { Vec::new() };
    let opened = key_files.iter().map(|file| open_key_file(source, file, &segments));
    let mut opened = opened.collect::<Result<Vec<_>, _>>()?;

    // The rows are in the key files, or in the checkpoint itself if it has none.
    let mut decoders: Vec<_> = opened
        .iter_mut()
        .map(|(content, segments)| RowDecoder::new(content, source.newest, true, segments))
        .collect();
    let own: Vec<_> = segments.iter().map(Some).collect();
    decoders.push(RowDecoder::new(content, source.newest, is_current, &own));
    merge(decoders, sink)?;

    for ((mut content, _), file) in opened.into_iter().zip(&key_files) {
        if content.u32()? != file.digest {
            return Err(content.corrupt("the file belongs to another checkpoint"));
        }
        content.finish()?;
    }

    let by_number = segments.into_iter().map(|listed| (listed.segment.number(), listed)).collect();
    let compacted = source.compacted;
    Ok(SegmentList { by_number, next_number, key_files, compacted, dictionary: None })
}

/// Reads one entry of a checkpoint's segment list and opens that segment. `is_current` is false for
/// the older formats, which lack the sizes of the value file and the compression dictionaries.
fn listed(
    content: &mut BlockReader,
    is_current: bool,
    open: impl Fn(SegmentEntry) -> Result<Segment, CheckpointError>,
) -> Result<ListedSegment, CheckpointError> {
    let number = content.u64()?;
    let length = content.u64()?;
    let checksum = content.u32()?;
    let value_bytes = if is_current { content.u64()? } else { 0 };
    let overhead = if is_current { content.u32()? } else { 0 };

    let segment = Arc::new(open(SegmentEntry { number, length, checksum, value_bytes })?);
    // The history computes `live_bytes` once it has all locations.
    Ok(ListedSegment {
        segment,
        length,
        checksum,
        value_bytes,
        overhead,
        live_bytes: 0,
        unpacked_bytes: 0,
    })
}

/// Reads a checkpoint's reference to a key file, which holds rows of the key index.
fn key_file(content: &mut BlockReader) -> Result<KeyFile, CheckpointError> {
    Ok(KeyFile { number: content.u64()?, length: content.u64()?, digest: content.u32()? })
}

/// Opens a key file at its first row. Also returns the segments that its rows refer to, with `None`
/// for those that have been rewritten since.
fn open_key_file<'a>(
    source: IndexFile<'_>,
    file: &KeyFile,
    segments: &'a [ListedSegment],
) -> Result<(BlockReader, Vec<Option<&'a ListedSegment>>), CheckpointError> {
    let mut content = BlockReader::open(source.fs, &key_file_path(source.dir, file.number))?;
    if content.array()? != *KEY_FILE_MAGIC || content.u32()? != KEY_FILE_VERSION {
        return Err(content.corrupt("not a key file"));
    }
    if content.u64()? != file.number {
        return Err(content.corrupt("the file belongs to another checkpoint"));
    }

    let find = |number: u64| {
        let at = segments.binary_search_by_key(&number, |listed| listed.segment.number());
        at.ok().map(|at| &segments[at])
    };
    let segments = content.list(|content| content.u64().map(find))?;
    Ok((content, segments))
}

/// Merges the rows of `decoders`, which are ordered from oldest to newest.
fn merge(mut decoders: Vec<RowDecoder<'_>>, sink: &mut KeySink<'_>) -> Result<(), CheckpointError> {
    // The next key of each decoder, with the decoder's position.
    let mut next = BinaryHeap::new();
    for (at, decoder) in decoders.iter_mut().enumerate() {
        let mut key = Vec::new();
        if decoder.next_key(&mut key)? {
            next.push(Reverse((key, at)));
        }
    }

    let mut row = KeyRow::default();
    let mut key = Vec::new();
    let mut locations = Vec::new();
    while let Some(&Reverse((ref lowest, first))) = next.peek() {
        // Combine the rows of every file that has this key, oldest file first.
        key.clone_from(lowest);
        while let Some(mut head) = next.peek_mut().filter(|head| head.0.0 == key) {
            let Reverse((next_key, at)) = &mut *head;
            decoders[*at].add_row(&mut row)?;
            if !decoders[*at].next_key(next_key)? {
                PeekMut::pop(head);
            }
        }

        let state =
            row.finish(&key, &mut locations).map_err(|what| decoders[first].corrupt(what))?;
        sink(&key, state, &locations);
    }
    Ok(())
}
