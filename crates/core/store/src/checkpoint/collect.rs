//! Selects the segments that garbage collection replaces by a copy of their live records.
//!
//! Collection is optional work. It shares the index that a checkpoint writes, but takes only the
//! space that is granted to it, so it never keeps a checkpoint from fitting.
//!
//! Invariant: collection makes progress with space for the live records of one segment, and a
//! segment without live records needs no space at all.

use crate::history::ListedSegment;

/// One job copies about this many full segments' worth of uncompressed records. This bounds the
/// time during which new records pile up.
const COPIED_SEGMENTS_MAX: u64 = 4;
/// A segment is small if its size is below the full segment size divided by this value, and its
/// uncompressed records would not fill a segment either.
const SMALL_SEGMENT_DIVISOR: u64 = 4;
/// Small segments are merged when there are more than this many.
const SMALL_SEGMENTS_MAX: usize = 8;

/// The work of one collection.
pub(super) struct Collection {
    /// The numbers of the segments to replace.
    pub(super) segments: Vec<u64>,
    /// Whether there are mostly dead segments, but none of them fits.
    pub(super) is_blocked: bool,
}

/// The remaining limits of a collection.
struct CopyLimits {
    /// Uncompressed bytes, which determine the duration.
    work_bytes: u64,
    disk_bytes: u64,
}

/// Selects the segments whose live records a checkpoint copies, so that it can delete their files:
/// mostly dead ones, and small ones if there are many. The copies must fit in `room_bytes` of disk.
///
/// An erasure takes the segments before `first_clean` instead of the mostly dead ones.
pub(super) fn select<'a>(
    listed: impl Iterator<Item = &'a ListedSegment>,
    first_clean: Option<u64>,
    full_segment_bytes: u64,
    room_bytes: u64,
) -> Collection {
    let work_bytes = COPIED_SEGMENTS_MAX * full_segment_bytes;
    let mut limits = CopyLimits { work_bytes, disk_bytes: room_bytes };

    let mut small: Vec<_> = listed.collect();
    let is_garbage = |listed: &&ListedSegment| match first_clean {
        Some(first_clean) => listed.segment.number() < first_clean && !listed.is_stranded(),
        None => listed.is_mostly_dead(),
    };
    let garbage: Vec<_> = small.iter().copied().filter(is_garbage).collect();

    // Ignore the work limit for one, or a segment above it would never be reclaimed.
    let has_garbage = !garbage.is_empty();
    let mut segments = limits.take(garbage, 1);
    let is_blocked = has_garbage && segments.is_empty();

    // With few writes, every checkpoint adds a small segment. Each costs a file descriptor and a
    // read at startup.
    small.retain(|listed| {
        !segments.contains(&listed.segment.number())
            && listed.disk_bytes() < full_segment_bytes / SMALL_SEGMENT_DIVISOR
            && listed.unpacked_bytes < full_segment_bytes
    });
    if small.len() > SMALL_SEGMENTS_MAX {
        // This checkpoint adds one, so merging three reduces their number.
        segments.extend(limits.take(small, 3));
    }

    Collection { segments, is_blocked }
}

impl CopyLimits {
    /// Returns the numbers of the segments that fit, and charges their live records. The emptiest
    /// come first, because they cost the least. The first `count_min` ignore the work limit.
    fn take(&mut self, mut segments: Vec<&ListedSegment>, count_min: usize) -> Vec<u64> {
        let work = |listed: &ListedSegment| listed.live_bytes.max(listed.unpacked_bytes);
        segments.sort_by_key(|listed| work(listed));

        let mut taken = Vec::new();
        for listed in segments {
            if work(listed) > self.work_bytes && taken.len() >= count_min {
                break;
            }
            let Some(disk_bytes) = self.disk_bytes.checked_sub(listed.live_bytes) else { continue };
            self.disk_bytes = disk_bytes;
            self.work_bytes = self.work_bytes.saturating_sub(work(listed));
            taken.push(listed.segment.number());
        }
        taken
    }
}
