//! The segments that the newest checkpoint names, and how much of each is still needed.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::segment::{Location, Segment};

/// A segment is rewritten when a smaller part of it than this is still needed.
const LIVE_PART: u64 = 4;
const LIVE_WHOLE: u64 = 5;

/// A segment that a checkpoint names.
#[derive(Clone, Debug)]
pub(crate) struct ListedSegment {
    pub(crate) segment: Arc<Segment>,
    /// Bytes of the file.
    pub(crate) length: u64,
    /// CRC-32C of the file without its foot.
    pub(crate) checksum: u32,
    /// Bytes that the records which were not dropped take in the file.
    pub(crate) live_bytes: u64,
}

/// The segments that the newest checkpoint names. Records that were dropped may be in others.
#[derive(Clone, Debug, Default)]
pub(crate) struct SegmentList {
    pub(crate) by_number: BTreeMap<u64, ListedSegment>,
    /// The number of the next segment. While a reader may have a segment open, no other one gets
    /// its number: records of the old one would be counted as records of the new one.
    pub(crate) next_number: u64,
}

impl ListedSegment {
    /// Whether so little of the segment is needed that a checkpoint copies that and removes the
    /// file.
    pub(crate) fn is_mostly_dead(&self) -> bool {
        // Rewriting a segment that has only unreadable records left would free nothing, forever.
        let is_stranded = self.live_bytes > 0 && self.live_bytes == self.segment.stranded_bytes();
        !is_stranded
            && self.live_bytes.saturating_mul(LIVE_WHOLE) < self.length.saturating_mul(LIVE_PART)
    }
}

impl SegmentList {
    /// Counts a record as needed.
    pub(super) fn add_live(&mut self, location: &Location<'_>) {
        if let Some(listed) = self.by_number.get_mut(&location.segment.number()) {
            listed.live_bytes += location.stored_bytes();
        }
    }

    /// Counts a record as no longer needed.
    pub(super) fn remove_live(&mut self, location: &Location<'_>) {
        if let Some(listed) = self.by_number.get_mut(&location.segment.number()) {
            // The count decides when a segment is rewritten and nothing else. If it were ever
            // wrong, that would be no reason to stop a member.
            listed.live_bytes = listed.live_bytes.saturating_sub(location.stored_bytes());
        }
    }
}
