//! Reads the records of one segment and classifies the point at which reading stops.
//!
//! Reading stops at the end of the records, at a possibly torn record, or at corruption. The reader
//! assumes that 512-byte sectors are written atomically and over zeros. Therefore:
//!
//! - A length word is either intact or zero, because frames are aligned.
//! - A torn record has at least one all-zero sector.
//!
//! The caller decides whether a torn write is possible at that position, which must be in the last
//! segment and after the last sync. Only there may a write also have stopped inside a sector: see
//! [`WalSegmentReader::is_next_unfinished`].

use std::path::Path;

use quoin_vfs::{File, Threshold};

use crate::error::{IoContext, WalError};
use crate::frame::{FrameSize, MAX_RECORD, WORD};
use crate::record::{WalRecord, WalRecordKind};
use crate::segment::ZEROS;

const SECTOR: u64 = 512;

/// Size of the read buffer. It grows for longer records.
const WINDOW: Threshold = Threshold::new("wal: read window", ZEROS.len(), 1000);

/// The result of reading the next frame of a segment.
#[derive(Debug)]
pub(crate) enum ReadStep<'a> {
    /// An intact record.
    Record(WalRecord<'a>),
    /// No further record can be read.
    Stop(Stop),
}

/// The reason why no further record can be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    /// The end of the file or a zero length word. Nonzero bytes may still follow.
    End,
    /// An invalid record that could be a torn write.
    Torn,
    /// An invalid record that cannot be a torn write, with the reason.
    Corrupt(&'static str),
}

#[derive(Debug)]
pub(crate) struct WalSegmentReader<'a> {
    file: &'a dyn File,
    path: &'a Path,
    len: u64,
    /// Offset of the next frame.
    offset: u64,
    /// The running checksum, or `None` before the first record of the first segment read.
    checksum: Option<u32>,
    window: Vec<u8>,
    window_start: u64,
}

impl<'a> WalSegmentReader<'a> {
    /// Creates a reader at offset 0. `checksum` is the running checksum before the first record to
    /// be read. With `None`, the reader trusts the segment's leading checksum record.
    pub(crate) fn new(
        file: &'a dyn File,
        path: &'a Path,
        checksum: Option<u32>,
    ) -> Result<Self, WalError> {
        let len = file.len().context("read the length of", path)?;
        Ok(Self { file, path, len, offset: 0, checksum, window: Vec::new(), window_start: 0 })
    }

    /// Positions the reader at `offset`, which must be a frame boundary.
    pub(crate) fn starting_at(self, offset: u64) -> Self {
        debug_assert!(offset.is_multiple_of(WORD as u64), "frames are aligned");
        Self { offset, ..self }
    }

    /// Returns the offset of the next frame, which is the end of the last intact one.
    pub(crate) fn offset(&self) -> u64 {
        self.offset
    }

    /// Returns the running checksum through the last record read, or `None` if it is not known yet.
    pub(crate) fn checksum(&self) -> Option<u32> {
        self.checksum
    }

    /// Returns the file size in bytes.
    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    pub(crate) fn next(&mut self) -> Result<ReadStep<'_>, WalError> {
        let rest = self.len.saturating_sub(self.offset);
        // etcd truncates a full segment after its last record, so there may be no zero word.
        if rest < WORD as u64 {
            return Ok(ReadStep::Stop(Stop::End));
        }

        let mut word = [0; WORD];
        word.copy_from_slice(self.bytes(self.offset, WORD)?);
        let word = u64::from_le_bytes(word);
        if word == 0 {
            return Ok(ReadStep::Stop(Stop::End));
        }

        let Some(size) = FrameSize::from_word(word) else {
            return Ok(ReadStep::Stop(Stop::Corrupt("a record has an invalid length word")));
        };
        // File size and file contents become durable independently, so a crash can leave a record
        // that extends past the end of the file. etcd also treats this as a torn write.
        if size.body() > rest - WORD as u64 {
            return Ok(ReadStep::Stop(Stop::Torn));
        }
        if size.record > MAX_RECORD {
            return Ok(ReadStep::Stop(Stop::Corrupt("a record is longer than 512 MiB")));
        }

        self.next_body(size)
    }

    /// Returns true if the file has only zeros from the last word of the next frame on, as a write
    /// that stopped inside that frame leaves it.
    pub(crate) fn is_next_unfinished(&self) -> Result<bool, WalError> {
        let mut word = [0; WORD];
        self.file.read_exact_at(&mut word, self.offset).context("read", self.path)?;
        let Some(size) = FrameSize::from_word(u64::from_le_bytes(word)) else { return Ok(false) };

        let last_word = self.offset + size.body();
        Ok(end_of_nonzero_bytes(self.file, self.path, last_word, self.len)?.is_none())
    }

    /// Validates and returns the record after the length word. An invalid one counts as torn only
    /// if it is all zeros in some sector, as an interrupted write leaves it.
    fn next_body(&mut self, size: FrameSize) -> Result<ReadStep<'_>, WalError> {
        let checksum = self.checksum;
        let offset = self.offset;
        let start = offset + WORD as u64;
        let body = self.bytes(start, size.body() as usize)?;
        if let Err(reason) = check(body, size, offset, checksum) {
            let torn = has_empty_sector(body, start);
            return Ok(ReadStep::Stop(if torn { Stop::Torn } else { Stop::Corrupt(reason) }));
        }

        // Advance only after all checks pass: the writer resumes at the offset where reading stops.
        self.offset = start + size.body();
        let range = self.range(start, size.record as usize);
        // Parse again, because the first result borrowed the reader, which had to be mutated.
        let record =
            WalRecord::parse(&self.window[range], offset).expect("the record was checked just now");
        self.checksum = Some(record.checksum);
        Ok(ReadStep::Record(record))
    }

    /// Returns `len` bytes at offset `start`. The caller must ensure that they are within the file.
    fn bytes(&mut self, start: u64, len: usize) -> Result<&[u8], WalError> {
        debug_assert!(start + len as u64 <= self.len, "a read stays within the file");

        let window_end = self.window_start + self.window.len() as u64;
        if start < self.window_start || start + len as u64 > window_end {
            // Read a full window, to avoid one system call per small record.
            let rest = usize::try_from(self.len - start).unwrap_or(usize::MAX);
            self.window.resize(len.max(WINDOW.cap(rest)), 0);
            self.window_start = start;
            if let Err(error) = self.file.read_exact_at(&mut self.window, start) {
                // The window still has bytes from its previous position.
                self.window.clear();
                return Err(error).context("read", self.path);
            }
        }

        let range = self.range(start, len);
        Ok(&self.window[range])
    }

    /// Converts `len` bytes at file offset `start` to a range in the read buffer.
    fn range(&self, start: u64, len: usize) -> std::ops::Range<usize> {
        let start = (start - self.window_start) as usize;
        start..start + len
    }
}

/// Validates a frame body: its padding, its record encoding and the running checksum.
fn check(
    body: &[u8],
    size: FrameSize,
    offset: u64,
    checksum: Option<u32>,
) -> Result<(), &'static str> {
    let (record, padding) = body.split_at(size.record as usize);
    // No checksum covers the padding.
    if padding.iter().any(|byte| *byte != 0) {
        return Err("a record has nonzero padding");
    }

    let record = WalRecord::parse(record, offset).map_err(|error| error.0)?;
    let expected = match (record.kind, checksum) {
        // When reading starts in the middle of the log, the segment's first record seeds the
        // running checksum.
        (WalRecordKind::Checksum, None) => return Ok(()),
        (_, None) => return Err("the segment does not begin with a checksum"),
        (WalRecordKind::Checksum, Some(running)) => running,
        (_, Some(running)) => crc32c::crc32c_append(running, record.payload),
    };
    if record.checksum == expected { Ok(()) } else { Err("a checksum does not match") }
}

/// Returns true if the part of `body` in some sector is all zeros. `start` is the body's file
/// offset.
fn has_empty_sector(mut body: &[u8], start: u64) -> bool {
    let mut offset = start;
    while !body.is_empty() {
        let in_sector = (SECTOR - offset % SECTOR) as usize;
        let (part, rest) = body.split_at(in_sector.min(body.len()));
        if part.iter().all(|byte| *byte == 0) {
            return true;
        }
        offset += part.len() as u64;
        body = rest;
    }
    false
}

/// Returns the offset just past the last nonzero byte in `from..len`, or `None` if all are zero.
pub(crate) fn end_of_nonzero_bytes(
    file: &dyn File,
    path: &Path,
    from: u64,
    len: u64,
) -> Result<Option<u64>, WalError> {
    let mut found = None;
    let mut offset = from;
    let rest = usize::try_from(len.saturating_sub(from)).unwrap_or(usize::MAX);
    let mut window = vec![0; WINDOW.cap(rest)];

    // Scan to the end: sectors of an interrupted write reach the disk in any order, so data may
    // follow a run of zeros.
    while offset < len {
        let count = (len - offset).min(window.len() as u64) as usize;
        let part = &mut window[..count];
        file.read_exact_at(part, offset).context("read", path)?;
        if part != &ZEROS[..count] {
            let position = part.iter().rposition(|byte| *byte != 0).unwrap_or(0);
            found = Some(offset + position as u64 + 1);
        }
        offset += count as u64;
    }
    Ok(found)
}
