//! Scrubbing: verifies a whole segment to detect corruption early.

use super::{
    FOOTER_BYTES, HEADER_BYTES, RECORD_HEADER_BYTES, SegmentLocation, TOMBSTONE, record_header,
};
use crate::file_error::CheckpointError;
use crate::history::segments::ListedSegment;
use crate::revision::Revision;

/// Size in bytes of each read during a scrub.
const SCRUB_READ_BYTES: u64 = 256 * 1024;

impl ListedSegment {
    /// Reads the whole segment and verifies the file checksum. The header and footer were verified
    /// on open. Calls `pace` with the size of each read; `pace` may block to throttle the scrub.
    pub(crate) fn scrub(&self, pace: &mut dyn FnMut(usize)) -> Result<(), CheckpointError> {
        let end = self.length.saturating_sub(FOOTER_BYTES as u64);
        let (mut at, mut found) = (0, 0);
        while at < end {
            let next = end.min(at + SCRUB_READ_BYTES);
            let piece = self.segment.read(at, next)?;
            found = crc32c::crc32c_append(found, &piece);
            pace(piece.len());
            at = next;
        }
        if found != self.checksum {
            // The file checksum does not locate the corruption, so make a second pass over the
            // record checksums to report an offset to the operator. Healthy segments never pay this
            // cost.
            let first = self.first_corrupt_offset(end)?;
            return Err(self.segment.corruption_error(first, "checksum mismatch"));
        }
        Ok(())
    }

    /// Returns the file offset of the first corrupt record.
    fn first_corrupt_offset(&self, end: u64) -> Result<u64, CheckpointError> {
        let segment = &self.segment;
        let mut at = HEADER_BYTES as u64;
        while at + RECORD_HEADER_BYTES as u64 <= end {
            let head = segment.read(at, at + RECORD_HEADER_BYTES as u64)?;
            let word = head.first_chunk().map_or(0, |word| u32::from_le_bytes(*word));
            let length = word & !TOMBSTONE;
            let next = at + RECORD_HEADER_BYTES as u64 + u64::from(length);
            // The length field itself may be corrupt.
            let Some(offset) = u32::try_from(at).ok().filter(|_| next <= end) else { break };
            let stored = segment.read(at, next)?;
            let main = stored[8..].first_chunk().map_or(0, |main| i64::from_le_bytes(*main));
            let sub = stored[16..].first_chunk().map_or(0, |sub| u32::from_le_bytes(*sub));
            let (revision, tombstone) = (Revision { main, sub }, word & TOMBSTONE != 0);
            let location = SegmentLocation { segment, offset, revision, tombstone, length };
            if stored[..RECORD_HEADER_BYTES]
                != record_header(&location, &stored[RECORD_HEADER_BYTES..])
            {
                break;
            }
            at = next;
        }
        Ok(at)
    }
}
