//! Salvage reads of segments that are corrupt or have no intact checkpoint.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use quoin_api::mvccpb::KeyValue;
use quoin_vfs::{FileSystem, MemFs, OpenMode};

use super::{
    FOOTER_BYTES, HEADER_BYTES, RECORD_HEADER_BYTES, Segment, SegmentLocation, TOMBSTONE, path,
    record_header,
};
use crate::file_error::CheckpointError;
use crate::record;
use crate::revision::Revision;

/// Disk sector size: the granularity of read errors.
const SECTOR: usize = 512;

impl Segment {
    /// Opens a segment without verifying its header or footer. A file that is missing, or too
    /// corrupt to open, reads as empty. Records are still verified when read.
    pub(crate) fn open_unchecked(
        fs: &dyn FileSystem,
        dir: &Path,
        number: u64,
    ) -> Result<Self, CheckpointError> {
        let path = path(dir, number);
        let io = |source| CheckpointError::Io { path: path.clone(), source };
        let file = match fs.open(&path, OpenMode::Read).map_err(io) {
            Err(error) if error.is_corruption() => {
                MemFs::new().create(Path::new("empty")).map_err(io)
            }
            opened => opened,
        };
        Ok(Self::own(number, path.clone(), file?))
    }

    /// Calls `visit` for every intact record. Returns `true` if no corrupt bytes had to be skipped.
    pub(crate) fn scan(
        self: &Arc<Self>,
        mut visit: impl FnMut(SegmentLocation<'_>, KeyValue),
    ) -> bool {
        let bytes = self.read_sectors();
        let (mut at, mut skipped) = (HEADER_BYTES, 0);
        while at < bytes.len() {
            match self.record_at(&bytes, at) {
                Some((location, pair)) => {
                    at += RECORD_HEADER_BYTES + location.length as usize;
                    visit(location, pair);
                }
                // The length field may be corrupt, so try every following byte offset.
                None => (at, skipped) = (at + 1, skipped + 1),
            }
        }
        skipped == FOOTER_BYTES
    }

    /// Reads the whole file, substituting zeros for unreadable sectors.
    fn read_sectors(&self) -> Bytes {
        // Record offsets are 32 bits, so ignore anything past 4 GiB.
        let mut bytes = vec![0; self.file.len().unwrap_or(0).min(u32::MAX.into()) as usize];
        if self.file.read_exact_at(&mut bytes, 0).is_err() {
            for (offset, sector) in (0..).step_by(SECTOR).zip(bytes.chunks_mut(SECTOR)) {
                self.file.read_exact_at(sector, offset).unwrap_or_else(|_| sector.fill(0));
            }
        }
        bytes.into()
    }

    fn record_at(
        self: &Arc<Self>,
        bytes: &Bytes,
        at: usize,
    ) -> Option<(SegmentLocation<'_>, KeyValue)> {
        let head: &[u8; RECORD_HEADER_BYTES] = bytes[at..].first_chunk()?;
        let word = u32::from_le_bytes(*head.first_chunk()?);
        let main = i64::from_le_bytes(*head[8..].first_chunk()?);
        let revision = Revision { main, sub: u32::from_le_bytes(*head.last_chunk()?) };
        let (length, tombstone) = (word & !TOMBSTONE, word & TOMBSTONE != 0);
        let begin = at + RECORD_HEADER_BYTES;
        let body = bytes.slice_ref(bytes[begin..].get(..length as usize)?);
        // Decode first: that rejects almost every wrong offset and is cheaper than the checksum.
        let pair =
            record::decode(&body).filter(|it| record::is_valid_for(&body, it, main, tombstone))?;
        let location =
            SegmentLocation { segment: self, offset: at as u32, revision, tombstone, length };
        (*head == record_header(&location, &body)).then_some((location, pair))
    }
}
