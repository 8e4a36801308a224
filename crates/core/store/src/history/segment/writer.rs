//! Buffered writing of segment files.

use std::io;
use std::path::Path;
use std::sync::Arc;

use quoin_vfs::FileSystem;

use super::{
    FOOTER_BYTES, HEADER_BYTES, RECORD_HEADER_BYTES, Segment, SegmentLocation, encode_footer,
    header, path, record_header,
};
use crate::file_error::CheckpointError;
use crate::history::segments::ListedSegment;
use crate::record::Record;

/// Buffer size, in bytes, that triggers a write to the file.
const BLOCK_BYTES: usize = 128 * 1024;
/// Bytes written between syncs. Keeps each sync short, so that it does not delay WAL syncs on the
/// same disk: 2 ms at 500 MB/s.
const SYNC_BYTES: u64 = 1 << 20;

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
}

impl SegmentWriter {
    /// Creates segment `number` in `dir`. Overwrites any existing file with that name, which is
    /// safe because no checkpoint references it.
    pub(crate) fn create(
        fs: &dyn FileSystem,
        dir: &Path,
        number: u64,
    ) -> Result<Self, CheckpointError> {
        let path = path(dir, number);
        let created = fs.create(&path);
        let file = created.map_err(|source| CheckpointError::Io { path: path.clone(), source })?;
        let segment = Arc::new(Segment::own(number, path, file));
        let buffer = header(number).to_vec();
        Ok(Self { segment, buffer, written: 0, unsynced: 0, checksum: 0, count: 0 })
    }

    /// Returns the size in bytes that the file would have if it were finished now.
    pub(crate) fn len(&self) -> u64 {
        self.written + (self.buffer.len() + FOOTER_BYTES) as u64
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Appends a record and returns its location.
    pub(crate) fn append(
        &mut self,
        record: &Record,
        pace: &mut dyn FnMut(usize),
    ) -> Result<SegmentLocation<'_>, CheckpointError> {
        let &Record { revision, tombstone, ref bytes } = record;
        let offset = u32::try_from(self.written + self.buffer.len() as u64).ok();
        let length = u32::try_from(bytes.len())
            .ok()
            .filter(|length| SegmentLocation::is_valid_length(*length));
        let (Some(offset), Some(length)) = (offset, length) else {
            return Err(self.failed(io::ErrorKind::FileTooLarge.into()));
        };
        let location =
            SegmentLocation { segment: &self.segment, offset, revision, tombstone, length };
        let head = record_header(&location, bytes);
        self.buffer.reserve(RECORD_HEADER_BYTES + bytes.len());
        self.buffer.extend_from_slice(&head);
        self.buffer.extend_from_slice(bytes);
        self.count += 1;
        if self.buffer.len() >= BLOCK_BYTES {
            self.flush(pace)?;
        }
        Ok(SegmentLocation { segment: &self.segment, offset, revision, tombstone, length })
    }

    /// Writes the footer and syncs the file. Does not sync the directory, so the file name is not
    /// yet durable.
    pub(crate) fn finish(
        mut self,
        pace: &mut dyn FnMut(usize),
    ) -> Result<ListedSegment, CheckpointError> {
        debug_assert!(self.len() >= (HEADER_BYTES + FOOTER_BYTES) as u64);
        let length = self.len();
        let checksum = crc32c::crc32c_append(self.checksum, &self.buffer);
        self.buffer.extend_from_slice(&encode_footer(self.count, length, checksum));
        self.flush(pace)?;
        // The segment must survive a power failure before any checkpoint references it.
        self.segment.file.sync_all().map_err(|source| self.failed(source))?;
        // `live_bytes` starts at 0. The history adds each record when it installs the chunk.
        Ok(ListedSegment { segment: self.segment, length, checksum, live_bytes: 0 })
    }

    fn flush(&mut self, pace: &mut dyn FnMut(usize)) -> Result<(), CheckpointError> {
        let length = self.buffer.len();
        let written = self.segment.file.write_at(&self.buffer, self.written);
        written.map_err(|source| self.failed(source))?;
        self.checksum = crc32c::crc32c_append(self.checksum, &self.buffer);
        self.written += length as u64;
        self.unsynced += length as u64;
        self.buffer.clear();
        if self.unsynced >= SYNC_BYTES {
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
