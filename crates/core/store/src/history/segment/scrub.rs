//! Looking for damage in a whole segment.

use super::{FOOT_BYTES, HEAD_BYTES, Location, RECORD_HEAD_BYTES, TOMBSTONE, record_head};
use crate::file_error::CheckpointError;
use crate::history::segments::ListedSegment;
use crate::revision::Revision;

/// Bytes that are read at once.
const PIECE_BYTES: u64 = 256 * 1024;

impl ListedSegment {
    /// Reads the segment from end to end. Its head and its foot were checked when it was opened.
    /// `pace` is called with the bytes that were just read, and may wait.
    pub(crate) fn scrub(&self, pace: &mut dyn FnMut(usize)) -> Result<(), CheckpointError> {
        let end = self.length.saturating_sub(FOOT_BYTES as u64);
        let (mut at, mut found) = (0, 0);
        while at < end {
            let next = end.min(at + PIECE_BYTES);
            let piece = self.segment.read(at, next)?;
            found = crc32c::crc32c_append(found, &piece);
            pace(piece.len());
            at = next;
        }
        if found != self.checksum {
            // The sum says only that something is wrong. An operator wants to know where, and the
            // records tell: this second pass costs nothing as long as disks are sound.
            let first = self.first_damaged(end)?;
            return Err(self.segment.damaged(first, "a wrong checksum"));
        }
        Ok(())
    }

    /// Finds the first damaged record.
    fn first_damaged(&self, end: u64) -> Result<u64, CheckpointError> {
        let segment = &self.segment;
        let mut at = HEAD_BYTES as u64;
        while at + RECORD_HEAD_BYTES as u64 <= end {
            let head = segment.read(at, at + RECORD_HEAD_BYTES as u64)?;
            let word = head.first_chunk().map_or(0, |word| u32::from_le_bytes(*word));
            let length = word & !TOMBSTONE;
            let next = at + RECORD_HEAD_BYTES as u64 + u64::from(length);
            // The length itself may be what is damaged.
            let Some(offset) = u32::try_from(at).ok().filter(|_| next <= end) else { break };
            let stored = segment.read(at, next)?;
            let main = stored[8..].first_chunk().map_or(0, |main| i64::from_le_bytes(*main));
            let sub = stored[16..].first_chunk().map_or(0, |sub| u32::from_le_bytes(*sub));
            let (revision, tombstone) = (Revision { main, sub }, word & TOMBSTONE != 0);
            let location = Location { segment, offset, revision, tombstone, length };
            if stored[..RECORD_HEAD_BYTES] != record_head(&location, &stored[RECORD_HEAD_BYTES..]) {
                break;
            }
            at = next;
        }
        Ok(at)
    }
}
