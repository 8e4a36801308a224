//! Tracks the segments that the latest checkpoint references and their live bytes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::segment::{self, Segment, SegmentLocation, TrainedDictionary};

/// A segment is rewritten when its dead bytes exceed its size divided by this value.
const DEAD_DIVISOR: u64 = 5;

/// A segment that a checkpoint references.
#[derive(Clone, Debug)]
pub(crate) struct ListedSegment {
    pub(crate) segment: Arc<Segment>,
    /// File size in bytes.
    pub(crate) length: u64,
    /// CRC-32C of the file, excluding the footer.
    pub(crate) checksum: u32,
    /// Size of the value file in bytes, or 0 if there is none.
    pub(crate) value_bytes: u64,
    /// Bytes that the compression dictionaries take. A rewrite would not free them.
    pub(crate) overhead: u32,
    /// On-disk size in bytes of the records that have not been dropped.
    pub(crate) live_bytes: u64,
    /// Their size before compression, which determines how long a rewrite takes.
    pub(crate) unpacked_bytes: u64,
}

/// The segments that the latest checkpoint references. Dropped records may still point into
/// segments that are not listed.
#[derive(Clone, Debug, Default)]
pub(crate) struct SegmentList {
    pub(crate) by_number: BTreeMap<u64, ListedSegment>,
    /// The number to assign to the next segment. A number is not reused while a reader may still
    /// have its segment open, or the old segment's records would be counted against the new one.
    pub(crate) next_number: u64,
    /// The key files of that checkpoint, oldest first. Together they list every flushed record.
    pub(crate) key_files: Vec<KeyFile>,
    /// The compacted revision of that checkpoint.
    pub(crate) compacted: i64,
    /// The newest segment's compression dictionary, if this process wrote that segment.
    pub(crate) dictionary: Option<TrainedDictionary>,
}

/// A file of key rows that a checkpoint references.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyFile {
    pub(crate) number: u64,
    /// File size in bytes.
    pub(crate) length: u64,
    /// CRC-32C of the content up to the last row, which identifies the file.
    pub(crate) digest: u32,
}

impl ListedSegment {
    /// Returns the paths in `dir` of the segment and its value file.
    pub(crate) fn paths(&self, dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
        let number = self.segment.number();
        let values =
            if self.value_bytes > 0 { Some(segment::values_path(dir, number)) } else { None };
        values.into_iter().chain([segment::path(dir, number)])
    }

    /// Returns the size in bytes of the segment and its value file.
    pub(crate) fn disk_bytes(&self) -> u64 {
        self.length.saturating_add(self.value_bytes)
    }

    /// Returns the bytes of the segment and its value file that no live record needs. `overhead`,
    /// the size of the compression dictionaries, is needed while any record is live.
    pub(crate) fn dead_bytes(&self) -> u64 {
        let overhead = if self.live_bytes > 0 { self.overhead.into() } else { 0 };
        self.disk_bytes().saturating_sub(self.live_bytes.saturating_add(overhead))
    }

    /// Returns whether the live fraction is low enough that the next checkpoint should copy the
    /// live records and delete the file.
    pub(crate) fn is_mostly_dead(&self) -> bool {
        !self.is_stranded() && self.dead_bytes() > self.disk_bytes() / DEAD_DIVISOR
    }

    /// Returns whether only unreadable records remain, so that a rewrite would free nothing.
    pub(crate) fn is_stranded(&self) -> bool {
        self.live_bytes > 0 && self.live_bytes == self.segment.stranded_bytes()
    }
}

impl SegmentList {
    /// Returns the total size in bytes of the key files.
    pub(crate) fn key_bytes(&self) -> u64 {
        self.key_files.iter().fold(0, |sum, file| file.length.saturating_add(sum))
    }

    /// Adds a record to its segment's live bytes.
    pub(super) fn add_live(&mut self, location: &SegmentLocation<'_>) {
        if let Some(listed) = self.by_number.get_mut(&location.segment.number()) {
            listed.live_bytes += location.stored_bytes();
            listed.unpacked_bytes += u64::from(location.length);
        }
    }

    /// Subtracts a record from its segment's live bytes.
    pub(super) fn remove_live(&mut self, location: &SegmentLocation<'_>) {
        if let Some(listed) = self.by_number.get_mut(&location.segment.number()) {
            // Saturate instead of panicking: the count only decides when to rewrite the segment, so
            // an accounting error must not stop the member.
            listed.live_bytes = listed.live_bytes.saturating_sub(location.stored_bytes());
            listed.unpacked_bytes = listed.unpacked_bytes.saturating_sub(location.length.into());
        }
    }
}
