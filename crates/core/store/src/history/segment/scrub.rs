//! Scrubbing: verifies a whole segment to detect corruption early.

use quoin_vfs::Threshold;

use super::{FOOTER_BYTES, HEADER_BYTES, check_record};
use crate::file_error::CheckpointError;
use crate::history::segments::ListedSegment;

/// Size in bytes of each read during a scrub.
const SCRUB_READ_BYTES: Threshold<u64> = Threshold::new("store: scrub read", 256 * 1024, 300);

impl ListedSegment {
    /// Reads the whole segment and verifies the file checksum. The header and footer were verified
    /// on open. Calls `pace` with the size of each read; `pace` may block to throttle the scrub.
    pub(crate) fn scrub(&self, pace: &mut dyn FnMut(usize)) -> Result<(), CheckpointError> {
        let end = self.length.saturating_sub(FOOTER_BYTES as u64);
        let mut at = 0;
        let mut checksum = 0;
        while at < end {
            let next = at + SCRUB_READ_BYTES.cap(end - at);
            let piece = self.segment.read(at, next)?;
            checksum = crc32c::crc32c_append(checksum, &piece);
            pace(piece.len());
            at = next;
        }

        // The file checksum does not locate corruption and does not cover linked values, so those
        // cases need a second pass over the records.
        if checksum != self.checksum {
            let first = self.first_corrupt_offset(end)?;
            return Err(self.segment.corruption_error(first, "checksum mismatch"));
        }
        if self.value_bytes > 0 { self.check_values(end, pace) } else { Ok(()) }
    }

    /// Verifies each record before `end` of an intact segment together with its linked value.
    fn check_values(&self, end: u64, pace: &mut dyn FnMut(usize)) -> Result<(), CheckpointError> {
        let mut at = HEADER_BYTES as u64;
        while at < end {
            let stored = self.segment.read_stored(at)?.unwrap_or_default();
            let location = self.segment.claimed_location(&stored, at);
            let invalid = || self.segment.corruption_error(at, "an invalid record");
            let record = check_record(&location.ok_or_else(invalid)?, &stored)?;
            pace(record.len());
            at += stored.len() as u64;
        }
        Ok(())
    }

    /// Returns the file offset of the first corrupt record, or `end` if there is none.
    fn first_corrupt_offset(&self, end: u64) -> Result<u64, CheckpointError> {
        let mut at = HEADER_BYTES as u64;
        while at < end {
            let Some(stored) = self.segment.read_stored(at)? else { break };
            if self.segment.verify(&stored, at).is_none() {
                break;
            }
            at += stored.len() as u64;
        }
        Ok(at)
    }
}
