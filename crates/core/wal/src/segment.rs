//! Segment naming and selection, and the tail segment that receives writes.
//!
//! A segment is named `<sequence>-<first index>.wal`, both as 16 hexadecimal digits. Sequence
//! numbers are contiguous. The first index is the log's next index at the time when the segment was
//! created. To read the entries after an index, start at the last segment whose first index is not
//! greater than that index.

use std::fmt;
use std::path::{Path, PathBuf};

use quoin_raft::Index;
use quoin_vfs::{File, FileSystem, Threshold};

use crate::error::{IoContext, WalError};

/// A parsed segment file name: its sequence number and first index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SegmentName {
    pub(crate) sequence: u64,
    pub(crate) first: Index,
}

impl SegmentName {
    pub(crate) fn parse(name: &str) -> Option<Self> {
        let (sequence, first) = name.strip_suffix(".wal")?.split_once('-')?;
        Some(Self { sequence: parse_hex(sequence)?, first: Index(parse_hex(first)?) })
    }

    pub(crate) fn path(self, dir: &Path) -> PathBuf {
        dir.join(self.to_string())
    }
}

impl fmt::Display for SegmentName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{:016x}.wal", self.sequence, self.first.0)
    }
}

fn parse_hex(digits: &str) -> Option<u64> {
    // Accept only etcd's exact format. `from_str_radix` would also accept uppercase and a sign.
    let valid = |byte: u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte);
    if digits.len() != 16 || !digits.bytes().all(valid) {
        return None;
    }
    u64::from_str_radix(digits, 16).ok()
}

/// Lists the segments in `dir`, oldest first. Other files are ignored.
pub(crate) fn list(fs: &dyn FileSystem, dir: &Path) -> Result<Vec<SegmentName>, WalError> {
    let names = fs.list(dir).context("list", dir)?;
    let mut segments: Vec<_> = names.iter().filter_map(|name| SegmentName::parse(name)).collect();
    segments.sort_unstable();
    Ok(segments)
}

/// Returns the position in `segments` at which to start reading the entries after `index`.
pub(crate) fn position_of(segments: &[SegmentName], index: Index) -> Option<usize> {
    // Search from the end, because first indexes can decrease if a leader overwrote entries just
    // before a rotation.
    segments.iter().rposition(|segment| segment.first <= index)
}

/// The segment that receives new records. All bytes after `end` are zero.
///
/// Small batches overwrite zeros that are already synced, so syncing them changes neither the file
/// size nor the block map, and the file system has no metadata to journal. For large batches, the
/// zeros would cost more than the metadata, so they go into a hole, as in etcd. In both cases the
/// unwritten parts of a torn write are zeros.
#[derive(Debug)]
pub(crate) struct Tail {
    pub(crate) path: PathBuf,
    pub(crate) file: Box<dyn File>,
    /// Offset of the next record.
    pub(crate) end: u64,
    /// The file size.
    pub(crate) zeroed: u64,
}

/// Preallocation settings for the tail segment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Growth {
    /// The size at which a segment is full.
    pub(crate) segment_bytes: u64,
    /// Number of bytes to zero-fill at a time.
    pub(crate) fill_bytes: u64,
    /// A moving average of the bytes per sync.
    pub(crate) batch_bytes: u64,
}

impl Growth {
    /// Adds a sync of `bytes` bytes to the moving average that decides whether to zero-fill.
    pub(crate) fn synced(&mut self, bytes: u64) {
        self.batch_bytes = self.batch_bytes - self.batch_bytes / 16 + bytes / 16;
    }

    /// Returns true if batches are so large that zero-filling is not worthwhile.
    pub(crate) fn is_bulk(self) -> bool {
        self.batch_bytes >= self.fill_bytes.div_ceil(16)
    }
}

impl Tail {
    /// Appends whole records, extending the file first if needed. They are not durable until the
    /// next sync. After [`WalError::Full`], the next call must start with the same bytes.
    pub(crate) fn write(&mut self, bytes: &[u8], growth: Growth) -> Result<(), WalError> {
        let end = self.end.saturating_add(bytes.len() as u64);
        if end > self.zeroed {
            match self.grow(end, growth) {
                // The last free bytes must not go to zeros that are not needed yet.
                Err(WalError::Full { .. }) => self.grow(end, Growth { fill_bytes: 1, ..growth })?,
                other => other?,
            }
        }
        debug_assert!(end <= self.zeroed, "records are written only over zeros");

        // Use one call, which a kill cuts at a page boundary. With several, a kill between two
        // could leave a partly written sector, which etcd reports as corruption.
        self.file.write_at(bytes, self.end).repeatable("write", &self.path)?;
        self.end = end;
        Ok(())
    }

    /// Extends the file to at least `needed` bytes: with synced zeros for small batches, and with a
    /// hole for large ones, where writing the zeros costs more than it saves.
    fn grow(&mut self, needed: u64, growth: Growth) -> Result<(), WalError> {
        // Do not preallocate beyond the segment size: later records go to the next segment.
        let ahead = self.zeroed.saturating_add(growth.fill_bytes).min(growth.segment_bytes);
        let target = ahead.max(needed).next_multiple_of(PAGE);

        if growth.is_bulk() {
            self.file.set_len(target).repeatable("extend", &self.path)?;
        } else {
            write_zeros(&*self.file, self.zeroed, target).repeatable("extend", &self.path)?;
            // Sync the new size and blocks now, so that later syncs only write data.
            self.file.sync_data().context("sync", &self.path)?;
        }
        self.zeroed = target;
        Ok(())
    }
}

const PAGE: u64 = 4096;

/// A shared buffer for writing zeros and comparing against them.
pub(crate) static ZEROS: [u8; 256 * 1024] = [0; 256 * 1024];
/// The most zeros that one call writes.
const ZEROING_BYTES: Threshold<u64> = Threshold::new("wal: zeroing", ZEROS.len() as u64, 3000);

/// Fills the byte range `from..to` with zeros.
pub(crate) fn write_zeros(file: &dyn File, from: u64, to: u64) -> std::io::Result<()> {
    let mut offset = from;
    while offset < to {
        let len = ZEROING_BYTES.cap(to - offset);
        file.write_at(&ZEROS[..len as usize], offset)?;
        offset += len;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(sequence: u64, first: u64) -> SegmentName {
        SegmentName { sequence, first: Index(first) }
    }

    #[test]
    fn names_round_trip_and_other_files_are_ignored() {
        for name in [name(0, 0), name(0x1f, 0xabc), name(u64::MAX, u64::MAX)] {
            assert_eq!(SegmentName::parse(&name.to_string()), Some(name));
        }
        let others = [
            "0.tmp",
            "0000000000000000-0000000000000000.wal.broken",
            "000000000000000-00000000000000000.wal",
            "000000000000000A-0000000000000000.wal",
            "+000000000000001-0000000000000000.wal",
            "",
        ];
        for other in others {
            assert_eq!(SegmentName::parse(other), None, "{other}");
        }
    }

    #[test]
    fn reading_starts_at_the_last_segment_that_covers_the_index() {
        let segments = [name(0, 0), name(1, 10), name(2, 8), name(3, 20)];
        let positions = [(0, 0), (7, 0), (8, 2), (10, 2), (19, 2), (20, 3), (99, 3)];
        for (index, position) in positions {
            assert_eq!(position_of(&segments, Index(index)), Some(position), "{index}");
        }
        assert_eq!(position_of(&segments[1..2], Index(9)), None);
    }
}
