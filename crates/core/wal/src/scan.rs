//! Scans a log from a given segment to its end, and distinguishes torn writes from corruption.
//!
//! A crash may persist any subset of the sectors written since the last sync. Therefore:
//!
//! - An invalid record before the last segment, or in the last segment's header, is corruption:
//!   both were synced before the last segment got its name.
//! - An invalid record before the synced mark is corruption.
//! - Otherwise, the first unwritten or torn record terminates the log. All later bytes, even intact
//!   records, belong to the same unsynced writes and are dropped. An invalid record that is fully
//!   written cannot be torn, so it is corruption.
//! - After the synced mark, a record is also torn if its last word and the rest of the file are
//!   zeros. Some releases write a large batch in several calls, which can end inside a sector.
//!
//! A log written by [`crate::Wal`] or etcd therefore always opens after a crash. Corruption after
//! the synced mark goes undetected if it looks like a torn write: a zeroed sector, a length that
//! points past the end of the file, or a last record with a zeroed tail. Without a mark, the first
//! two apply to the whole last segment except its header, as in etcd.

use std::path::{Path, PathBuf};

use quoin_vfs::{File, FileSystem, OpenMode};

use crate::error::{IoContext, WalError};
use crate::mark::SyncedMark;
use crate::reader::{self, ReadStep, Stop, WalSegmentReader};
use crate::record::{RecordLocation, WalRecord, WalRecordKind};
use crate::segment::SegmentName;

const SHORTER_THAN_MARK: &str = "a synced record is missing";

impl WalError {
    /// Returns true if the log is readable but shorter than its synced mark, because it was
    /// truncated or replaced by an older copy.
    #[must_use]
    pub fn is_shorter_than_mark(&self) -> bool {
        matches!(self, Self::Corrupt { reason, .. } if *reason == SHORTER_THAN_MARK)
    }
}

/// The last segment of a scanned log, and the position at which appending resumes.
#[derive(Debug)]
pub(crate) struct LogEnd {
    /// Name of the last segment.
    pub(crate) name: SegmentName,
    pub(crate) path: PathBuf,
    pub(crate) file: Box<dyn File>,
    /// File size of the last segment.
    pub(crate) len: u64,
    /// Offset just past the last intact record.
    pub(crate) offset: u64,
    /// Offset just past the last nonzero byte, if there is one after `offset`.
    pub(crate) leftover: Option<u64>,
    /// The running checksum at `offset`.
    pub(crate) checksum: u32,
}

/// The inputs of a log scan: the segments to read, through the last one, and the synced mark.
///
/// Read the mark before the segments, so that it cannot be ahead of them if another process is
/// writing the log.
#[derive(Debug)]
pub(crate) struct LogScan<'a> {
    pub(crate) fs: &'a dyn FileSystem,
    pub(crate) dir: &'a Path,
    pub(crate) segments: &'a [SegmentName],
    pub(crate) mark: Option<SyncedMark>,
    /// The open mode for the last segment.
    pub(crate) mode: OpenMode,
}

type Visit<'a> = dyn FnMut(&WalRecord<'_>, RecordLocation<'_>) -> Result<(), WalError> + 'a;

impl LogScan<'_> {
    /// Passes every intact record to `visit`, and returns the end of the log.
    pub(crate) fn run(&self, visit: &mut Visit<'_>) -> Result<LogEnd, WalError> {
        self.check_sequence()?;
        let (last, earlier) = self.segments.split_last().expect("there is a segment to read");

        // The running checksum is 0 at the start of segment 0, and unknown for later segments.
        let mut checksum = if self.segments[0].sequence == 0 { Some(0) } else { None };
        for name in earlier {
            let path = name.path(self.dir);
            let file = self.fs.open(&path, OpenMode::Read).context("open", &path)?;
            let read = read_segment(&*file, &path, checksum, visit)?;
            if let Some(reason) = read.corruption_in_sealed_segment()? {
                return Err(read.location().corrupt(reason));
            }
            checksum = read.reader.checksum();
        }

        let path = last.path(self.dir);
        let file = self.fs.open(&path, self.mode).context("open", &path)?;
        let read = read_segment(&*file, &path, checksum, visit)?;
        if let Some(reason) = self.corruption_in_last_segment(*last, &read)? {
            return Err(read.location().corrupt(reason));
        }

        let offset = read.reader.offset();
        let len = read.reader.len();
        let leftover = reader::end_of_nonzero_bytes(&*file, &path, offset, len)?;
        let checksum = read.reader.checksum().expect("a segment header contains a checksum");
        Ok(LogEnd { name: *last, len, offset, leftover, checksum, path, file })
    }

    /// Checks that no segment is missing, either between the listed ones or after the last.
    fn check_sequence(&self) -> Result<(), WalError> {
        let missing = |sequence| WalError::MissingSegment { dir: self.dir.to_owned(), sequence };
        for pair in self.segments.windows(2) {
            if pair[0].sequence.checked_add(1) != Some(pair[1].sequence) {
                return Err(missing(pair[0].sequence.saturating_add(1)));
            }
        }

        match (self.mark, self.segments.last()) {
            // The mark only advances to a segment whose name is durable, so that segment existed
            // and was removed.
            (Some(mark), Some(last)) if mark.sequence > last.sequence => {
                Err(missing(mark.sequence))
            }
            _ => Ok(()),
        }
    }

    /// Returns the reason if the last segment is corrupt, or `None` if it ends cleanly or in a torn
    /// write that can be dropped.
    fn corruption_in_last_segment(
        &self,
        last: SegmentName,
        read: &SegmentRead<'_>,
    ) -> Result<Option<&'static str>, WalError> {
        if !read.has_header {
            return Ok(Some("the segment header is incomplete"));
        }

        let stop = (last.sequence, read.reader.offset());
        let synced = self.mark.map(|mark| (mark.sequence, mark.offset));
        Ok(match read.stop {
            Stop::Corrupt(reason) => {
                let is_unsynced = synced.is_some_and(|synced| stop >= synced);
                let is_torn = is_unsynced && read.reader.is_next_unfinished()?;
                if is_torn { None } else { Some(reason) }
            }
            // Only the mark can show that synced records are missing.
            Stop::End | Stop::Torn => {
                let is_short = synced.is_some_and(|synced| stop < synced);
                if is_short { Some(SHORTER_THAN_MARK) } else { None }
            }
        })
    }
}

/// The state after reading a segment up to its last intact record.
struct SegmentRead<'a> {
    reader: WalSegmentReader<'a>,
    file: &'a dyn File,
    path: &'a Path,
    stop: Stop,
    /// Whether the segment had its header: the checksum and metadata records.
    has_header: bool,
}

/// Passes each record to `visit` until the end or an invalid record, which the caller judges.
/// `checksum` is the running checksum from the previous segment, if known.
fn read_segment<'a>(
    file: &'a dyn File,
    path: &'a Path,
    checksum: Option<u32>,
    visit: &mut Visit<'_>,
) -> Result<SegmentRead<'a>, WalError> {
    let mut reader = WalSegmentReader::new(file, path, checksum)?;
    let mut has_header = false;
    loop {
        let location =
            RecordLocation { path, offset: reader.offset(), checksum: reader.checksum() };
        match reader.next()? {
            ReadStep::Record(record) => {
                has_header |= record.kind == WalRecordKind::Metadata;
                visit(&record, location)?;
            }
            ReadStep::Stop(stop) => {
                return Ok(SegmentRead { reader, file, path, stop, has_header });
            }
        }
    }
}

impl SegmentRead<'_> {
    fn location(&self) -> RecordLocation<'_> {
        RecordLocation { path: self.path, offset: self.reader.offset(), checksum: None }
    }

    /// Checks a segment that is not the last, and so must be complete. Returns the reason if it is
    /// corrupt.
    fn corruption_in_sealed_segment(&self) -> Result<Option<&'static str>, WalError> {
        let offset = self.reader.offset();
        let len = self.reader.len();
        Ok(match self.stop {
            Stop::Corrupt(reason) => Some(reason),
            Stop::Torn => Some("a record is incomplete, and another segment follows"),
            Stop::End if !self.has_header => Some("the segment header is incomplete"),
            Stop::End => {
                let leftover = reader::end_of_nonzero_bytes(self.file, self.path, offset, len)?;
                if leftover.is_some() {
                    Some("a record is missing, and others follow")
                } else {
                    None
                }
            }
        })
    }
}
