//! Buffered writing of segment files.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use quoin_vfs::{File, FileSystem, Threshold};

use super::compress::{Compressor, TrainedDictionary};
use super::packed::{self, COMPRESSED, DICTIONARY, PackedPayload, Packing};
use super::{
    FOOTER_BYTES, HEADER_BYTES, PACKED, Segment, SegmentLocation, VERSION, encode_footer, header,
    path, record_header,
};
use crate::file_error::CheckpointError;
use crate::history::segments::ListedSegment;
use crate::record::Record;
use crate::revision::Revision;

/// Buffer size, in bytes, that triggers a write to the file.
const BLOCK_BYTES: Threshold = Threshold::new("store: segment write buffer", 128 * 1024, 300);
/// Bytes written between syncs, which is what a WAL sync can queue behind: 17 ms at 500 MB/s. It
/// is twice the writes that a member admits at once, so that a checkpoint needs fewer syncs than
/// the WAL, and keeps up with it however long a sync takes.
pub(crate) const SYNC_BYTES: Threshold<u64> =
    Threshold::new("store: bytes between syncs", 8 << 20, 1000);

/// Writes a new segment file.
pub(crate) struct SegmentWriter {
    segment: Arc<Segment>,
    /// Data not yet written to the file.
    buffer: Vec<u8>,
    /// Bytes written to the file so far, which is also the file offset of `buffer`.
    written: u64,
    /// Bytes written since the last sync.
    unsynced: u64,
    /// Running CRC-32C of the bytes written to the file.
    checksum: u32,
    /// Number of records appended.
    count: u64,
    /// Size of the value file in bytes, or 0 if there is none.
    value_bytes: u64,
    compressor: Compressor,
    /// The offset of the dictionary's first copy, and the dictionary, once it is written.
    dictionary: Option<(u32, TrainedDictionary)>,
    /// Bytes that the dictionaries take.
    overhead: u32,
    /// The stored payload of the record that is being packed.
    payload: Vec<u8>,
}

impl SegmentWriter {
    /// Creates segment `number` in `dir`. Overwrites any existing file with that name, which is
    /// safe because no checkpoint references it.
    pub(crate) fn create(
        fs: &dyn FileSystem,
        dir: &Path,
        number: u64,
    ) -> Result<Self, CheckpointError> {
        Self::with_values(fs, dir, number, None, 0)
    }

    /// Creates segment `number` in `dir`. `values` is the durable, hard-linked WAL segment that
    /// holds its records' values, if any, and `value_bytes` is the size of that file.
    pub(crate) fn with_values(
        fs: &dyn FileSystem,
        dir: &Path,
        number: u64,
        values: Option<Box<dyn File>>,
        value_bytes: u64,
    ) -> Result<Self, CheckpointError> {
        let path = path(dir, number);
        let created = fs.create(&path);
        let file = created.map_err(|source| CheckpointError::Io { path: path.clone(), source })?;

        Ok(Self {
            segment: Arc::new(Segment { values, ..Segment::own(number, path, file) }),
            buffer: header(number, VERSION).to_vec(),
            written: 0,
            unsynced: 0,
            checksum: 0,
            count: 0,
            value_bytes,
            compressor: Compressor::default(),
            dictionary: None,
            overhead: 0,
            payload: Vec::new(),
        })
    }

    /// Lets this segment use an earlier segment's dictionary instead of training its own.
    pub(crate) fn reusing(mut self, dictionary: Option<TrainedDictionary>) -> Self {
        self.compressor.reuse(dictionary);
        self
    }

    /// Returns the dictionary for the next segment to reuse.
    pub(crate) fn dictionary(&self) -> Option<TrainedDictionary> {
        self.compressor.dictionary().cloned()
    }

    /// Returns the size in bytes that the file would have if it were finished now.
    pub(crate) fn len(&self) -> u64 {
        self.written + (self.buffer.len() + FOOTER_BYTES) as u64
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Appends a record, compressed if that is worthwhile, and returns its location.
    pub(crate) fn append(
        &mut self,
        record: &Record,
        pace: &mut dyn FnMut(usize),
    ) -> Result<SegmentLocation<'_>, CheckpointError> {
        self.start_dictionary(pace)?;

        let frame = if record.tombstone { None } else { self.compressor.compress(&record.bytes) };
        let Some(rest) = frame else { return self.put(record, Packing::PLAIN, pace) };

        let offset = self.dictionary.as_ref().map_or(0, |(offset, _)| (*offset).into());
        PackedPayload { kind: COMPRESSED, length: record.bytes.len(), offset, rest }
            .encode(&mut self.payload);
        self.put(record, Packing::of(&self.payload), pace)
    }

    /// Appends a record without its byte range `value`. Those bytes are already at `offset` in the
    /// [value file](super::values_path).
    pub(crate) fn append_linked(
        &mut self,
        record: &Record,
        value: Range<usize>,
        offset: u64,
        pace: &mut dyn FnMut(usize),
    ) -> Result<SegmentLocation<'_>, CheckpointError> {
        assert!(self.segment.values.is_some(), "a linked record's segment has a value file");
        packed::encode_linked(&mut self.payload, &record.bytes, value, offset);
        self.put(record, Packing::of(&self.payload), pace)
    }

    /// Writes the first copy of the dictionary, as soon as it can be trained.
    fn start_dictionary(&mut self, pace: &mut dyn FnMut(usize)) -> Result<(), CheckpointError> {
        if let Some(dictionary) = self.compressor.start_dictionary() {
            assert!(self.dictionary.is_none(), "a segment has at most one dictionary");
            let offset = self.put_dictionary(&dictionary, pace)?;
            self.dictionary = Some((offset, dictionary));
        }
        Ok(())
    }

    /// Appends a copy of the compression dictionary as a record of revision 0. Returns its offset.
    fn put_dictionary(
        &mut self,
        dictionary: &TrainedDictionary,
        pace: &mut dyn FnMut(usize),
    ) -> Result<u32, CheckpointError> {
        let bytes = dictionary.content.clone();
        PackedPayload { kind: DICTIONARY, length: bytes.len(), offset: 0, rest: &dictionary.frame }
            .encode(&mut self.payload);
        self.overhead += self.payload.len() as u32;

        let record = Record { revision: Revision::default(), tombstone: false, bytes };
        self.put(&record, Packing::of(&self.payload), pace).map(|location| location.offset)
    }

    /// Appends a record. If it is packed, `self.payload` holds its stored payload.
    fn put(
        &mut self,
        record: &Record,
        packing: Packing,
        pace: &mut dyn FnMut(usize),
    ) -> Result<SegmentLocation<'_>, CheckpointError> {
        let &Record { revision, tombstone, ref bytes } = record;
        let offset = u32::try_from(self.written + self.buffer.len() as u64).ok();
        let length = u32::try_from(bytes.len()).ok().filter(|length| *length < PACKED);
        let (Some(offset), Some(length)) = (offset, length) else {
            return Err(self.failed(io::ErrorKind::FileTooLarge.into()));
        };

        let segment = &self.segment;
        let location = SegmentLocation { segment, offset, revision, tombstone, length, packing };
        self.buffer.extend_from_slice(&record_header(&location, bytes));
        let payload: &[u8] = if packing == Packing::PLAIN { bytes } else { &self.payload };
        self.buffer.extend_from_slice(payload);
        self.count += 1;

        if BLOCK_BYTES.is_reached(self.buffer.len()) {
            self.flush(pace)?;
        }
        let segment = &self.segment;
        Ok(SegmentLocation { segment, offset, revision, tombstone, length, packing })
    }

    /// Writes the footer and syncs the file. Does not sync the directory, so the file name is not
    /// yet durable.
    pub(crate) fn finish(
        mut self,
        pace: &mut dyn FnMut(usize),
    ) -> Result<ListedSegment, CheckpointError> {
        // Store the dictionary a second time, so that one corrupt copy loses no records.
        if let Some((_, dictionary)) = self.dictionary.take() {
            self.put_dictionary(&dictionary, pace)?;
        }

        let length = self.len();
        debug_assert!(length >= (HEADER_BYTES + FOOTER_BYTES) as u64, "a segment has a header");
        let checksum = crc32c::crc32c_append(self.checksum, &self.buffer);
        self.buffer.extend_from_slice(&encode_footer(self.count, length, checksum));
        self.flush(pace)?;
        assert_eq!(self.written, length, "the footer records the length of the file");

        // The segment must survive a power failure before any checkpoint references it.
        self.segment.file.sync_all().map_err(|source| self.failed(source))?;

        // `live_bytes` starts at 0. The history adds each record when it installs the chunk.
        Ok(ListedSegment {
            segment: self.segment,
            length,
            checksum,
            value_bytes: self.value_bytes,
            overhead: self.overhead,
            live_bytes: 0,
            unpacked_bytes: 0,
        })
    }

    /// Writes the buffer, and passes its size to `pace`, which may block to throttle the I/O. Syncs
    /// every [`SYNC_BYTES`], so that no single sync delays the WAL for long.
    fn flush(&mut self, pace: &mut dyn FnMut(usize)) -> Result<(), CheckpointError> {
        let length = self.buffer.len();
        let written = self.segment.file.write_at(&self.buffer, self.written);
        written.map_err(|source| self.failed(source))?;

        self.checksum = crc32c::crc32c_append(self.checksum, &self.buffer);
        self.segment.file.start_writeback(self.written, length as u64);
        self.written += length as u64;
        self.unsynced += length as u64;
        self.buffer.clear();

        if SYNC_BYTES.is_reached(self.unsynced) {
            self.segment.file.sync_data().map_err(|source| self.failed(source))?;
            self.unsynced = 0;
        }
        pace(length);
        Ok(())
    }

    fn failed(&self, source: io::Error) -> CheckpointError {
        CheckpointError::Io { path: self.segment.path.clone(), source }
    }
}
