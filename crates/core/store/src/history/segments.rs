//! Tracks the segments that the latest checkpoint references and their live bytes.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::segment::{Segment, SegmentLocation};

/// A segment is rewritten when its live fraction falls below `MIN_LIVE_NUMERATOR` /
/// `MIN_LIVE_DENOMINATOR`.
const MIN_LIVE_NUMERATOR: u64 = 4;
const MIN_LIVE_DENOMINATOR: u64 = 5;

/// A segment that a checkpoint references.
#[derive(Clone, Debug)]
pub(crate) struct ListedSegment {
    pub(crate) segment: Arc<Segment>,
    /// File size in bytes.
    pub(crate) length: u64,
    /// CRC-32C of the file, excluding the footer.
    pub(crate) checksum: u32,
    /// On-disk size in bytes of the records that have not been dropped.
    pub(crate) live_bytes: u64,
}

/// The segments that the latest checkpoint references. Dropped records may still point into
/// segments that are not listed.
#[derive(Clone, Debug, Default)]
pub(crate) struct SegmentList {
    pub(crate) by_number: BTreeMap<u64, ListedSegment>,
    /// The number to assign to the next segment. A number is not reused while a reader may still
    /// have its segment open, or the old segment's records would be counted against the new one.
    pub(crate) next_number: u64,
}

impl ListedSegment {
    /// Returns whether the live fraction is low enough that the next checkpoint should copy the
    /// live records and delete the file.
    pub(crate) fn is_mostly_dead(&self) -> bool {
        // If only unreadable records remain, every checkpoint would retry the rewrite and free
        // nothing.
        let is_stranded = self.live_bytes > 0 && self.live_bytes == self.segment.stranded_bytes();
        !is_stranded
            && self.live_bytes.saturating_mul(MIN_LIVE_DENOMINATOR)
                < self.length.saturating_mul(MIN_LIVE_NUMERATOR)
    }
}

impl SegmentList {
    /// Adds a record to its segment's live bytes.
    pub(super) fn add_live(&mut self, location: &SegmentLocation<'_>) {
        if let Some(listed) = self.by_number.get_mut(&location.segment.number()) {
            listed.live_bytes += location.stored_bytes();
        }
    }

    /// Subtracts a record from its segment's live bytes.
    pub(super) fn remove_live(&mut self, location: &SegmentLocation<'_>) {
        if let Some(listed) = self.by_number.get_mut(&location.segment.number()) {
            // Saturate instead of panicking: the count only decides when to rewrite the segment, so
            // an accounting error must not stop the member.
            listed.live_bytes = listed.live_bytes.saturating_sub(location.stored_bytes());
        }
    }
}
