//! Reads every record of a segment that parses, including those after corruption.
//!
//! Each record's checksum continues its predecessor's. After corruption, reading resumes at the
//! next aligned frame. A record is intact only if it chains from the checksum that its predecessor
//! stored or should have stored. If the predecessor is destroyed, the first record after it is lost
//! too. Unreadable sectors count as zeros.

use std::io;
use std::ops::RangeInclusive;
use std::path::Path;

use quoin_vfs::{File, FileSystem, OpenMode, Threshold};

use crate::error::{IoContext, WalError};
use crate::frame::{FrameSize, WORD};
use crate::record::{RecordLocation, WalRecord};
use crate::{segment, wire};

/// The granularity of disk read errors.
const SECTOR: u64 = 512;
/// Size of the read buffer. It grows for longer records.
const WINDOW: Threshold<u64> = Threshold::new("wal: tolerant read window", 256 << 10, 300);
/// Offset of the checksum in a frame: after the length word, the kind field and the checksum's tag.
const CHECKSUM_AT: usize = WORD + 3;
/// The bytes of a frame that include its checksum, a varint of at most 10 bytes.
const HEAD_BYTES: u64 = CHECKSUM_AT as u64 + 10;
/// Possible offsets of the payload in a record, which follows two varints of 1 to 5 bytes each.
const PAYLOAD_AT: RangeInclusive<usize> = 6..=14;

/// Receives a record. It is intact if its location has a checksum.
type Visit<'a> = dyn FnMut(&WalRecord<'_>, RecordLocation<'_>) + 'a;

/// Passes each record of the log in `dir` that parses to `visit`, in write order.
pub(crate) fn visit_records(
    fs: &dyn FileSystem,
    dir: &Path,
    visit: &mut Visit<'_>,
) -> Result<(), WalError> {
    if !fs.exists(dir).context("look for", dir)? {
        return Ok(());
    }

    for name in segment::list(fs, dir)? {
        match visit_segment(fs, &name.path(dir), visit) {
            Err(error) if error.is_corruption() => {}
            other => other?,
        }
    }
    Ok(())
}

fn visit_segment(fs: &dyn FileSystem, path: &Path, visit: &mut Visit<'_>) -> Result<(), WalError> {
    let file = fs.open(path, OpenMode::Read).context("open", path)?;
    TolerantReader::new(&*file, path)?.visit(0..=u64::MAX, None, visit);
    Ok(())
}

/// Reads one segment from front to back, through a buffer.
pub(crate) struct TolerantReader<'a> {
    file: &'a dyn File,
    path: &'a Path,
    len: u64,
    window: Vec<u8>,
    window_start: u64,
    /// The offset up to which the reader reads more than it needs at the moment.
    read_ahead_to: u64,
    /// The error of the first unreadable sector.
    error: Option<io::Error>,
}

impl<'a> TolerantReader<'a> {
    pub(crate) fn new(file: &'a dyn File, path: &'a Path) -> Result<Self, WalError> {
        let len = file.len().context("read the length of", path)?;
        let window = Vec::new();
        Ok(Self { file, path, len, window, window_start: 0, read_ahead_to: 0, error: None })
    }

    /// Visits the records that start within `offsets`. `checksum` is the running checksum at the
    /// first offset, if it is known.
    pub(crate) fn visit(
        &mut self,
        offsets: RangeInclusive<u64>,
        checksum: Option<u32>,
        visit: &mut Visit<'_>,
    ) {
        let path = self.path;
        self.read_ahead_to = self.len.min(*offsets.end());

        // Candidates for the running checksum. There are several after a corrupt record.
        let mut running = Vec::from_iter(checksum);
        let mut offset = *offsets.start();
        let mut follows_record = true;
        while offset <= *offsets.end() && offset + WORD as u64 <= self.len {
            let frame = self.frame_at(offset);
            let Some((record, size)) = parse(frame, offset) else {
                if follows_record {
                    running = checksums_after(frame, running.first().copied());
                }
                let (words, _) = frame.as_chunks::<WORD>();
                let zero_words = words.iter().take_while(|word| **word == [0; WORD]);
                offset += (zero_words.count().max(1) * WORD) as u64;
                follows_record = false;
                continue;
            };

            let append = |sum: u32| crc32c::crc32c_append(sum, record.payload);
            let checksum = running.iter().copied().find(|sum| append(*sum) == record.checksum);
            visit(&record, RecordLocation { path, offset, checksum });

            // If the record is not intact, either its payload or its stored checksum is wrong.
            let computed = running.first().copied().filter(|_| checksum.is_none()).map(append);
            running.clear();
            running.push(record.checksum);
            running.extend(computed);
            offset += WORD as u64 + size.body();
            follows_record = true;
        }
    }

    /// Fails if a sector was unreadable.
    pub(crate) fn into_result(self) -> Result<(), WalError> {
        self.error.map_or(Ok(()), Err).context("read", self.path)
    }

    /// Returns the buffered bytes from `offset` on. They include the frame there, if its length
    /// word is valid and its record is within the file.
    fn frame_at(&mut self, offset: u64) -> &[u8] {
        self.fill(offset, HEAD_BYTES);
        if let Some(word) = self.buffered(offset).first_chunk()
            && let Some(size) = FrameSize::from_word(u64::from_le_bytes(*word))
            && WORD as u64 + size.record <= self.len - offset
        {
            self.fill(offset, WORD as u64 + size.record);
        }
        self.buffered(offset)
    }

    fn buffered(&self, offset: u64) -> &[u8] {
        &self.window[(offset - self.window_start) as usize..]
    }

    /// Buffers `count` bytes at `offset`, or as many as the file has. May drop the earlier ones.
    fn fill(&mut self, offset: u64, count: u64) {
        debug_assert!(offset >= self.window_start, "the reader never goes back");
        let needed_end = self.len.min(offset + count);
        if needed_end <= self.window_start + self.window.len() as u64 {
            return;
        }

        let passed = (offset - self.window_start).min(self.window.len() as u64);
        self.window.drain(..passed as usize);
        self.window_start = offset;

        let kept = self.window.len();
        let from = offset + kept as u64;
        let end = needed_end.max(from + WINDOW.cap(self.read_ahead_to.saturating_sub(from)));
        self.window.resize((end - offset) as usize, 0);
        if self.file.read_exact_at(&mut self.window[kept..], from).is_err() {
            self.read_sectors(from, end);
        }
    }

    /// Reads `from..end` into the buffer, and substitutes zeros for unreadable sectors.
    fn read_sectors(&mut self, mut from: u64, end: u64) {
        while from < end {
            let to = end.min((from + 1).next_multiple_of(SECTOR));
            let range = (from - self.window_start) as usize..(to - self.window_start) as usize;
            let sector = &mut self.window[range];
            if let Err(error) = self.file.read_exact_at(sector, from) {
                sector.fill(0);
                self.error.get_or_insert(error);
            }
            from = to;
        }
    }
}

/// Parses the frame that `frame` starts with, without verifying its checksum. `offset` is its
/// position in the segment.
fn parse(frame: &[u8], offset: u64) -> Option<(WalRecord<'_>, FrameSize)> {
    let (bytes, size) = record_bytes(frame)?;
    Some((WalRecord::parse(bytes, offset).ok()?, size))
}

/// Returns the unparsed record of the frame that `frame` starts with, and the frame's size.
fn record_bytes(frame: &[u8]) -> Option<(&[u8], FrameSize)> {
    let (word, body) = frame.split_first_chunk()?;
    let size = FrameSize::from_word(u64::from_le_bytes(*word))?;
    let bytes = body.get(..usize::try_from(size.record).ok()?)?;
    Some((bytes, size))
}

/// Returns the candidates for the running checksum after a malformed frame: the stored checksum,
/// and one computed from `before` for each possible payload offset.
fn checksums_after(frame: &[u8], before: Option<u32>) -> Vec<u32> {
    let mut candidates = Vec::from_iter(stored_checksum(frame));
    if let Some(before) = before
        && let Some((record, _)) = record_bytes(frame)
    {
        let payloads = PAYLOAD_AT.filter_map(|at| record.get(at..));
        candidates.extend(payloads.map(|payload| crc32c::crc32c_append(before, payload)));
    }
    candidates
}

/// Reads the checksum field of a malformed frame from its fixed offset.
fn stored_checksum(frame: &[u8]) -> Option<u32> {
    wire::take_varint(&mut frame.get(CHECKSUM_AT..)?).ok()?.try_into().ok()
}
