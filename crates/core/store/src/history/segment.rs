//! Segments: immutable files of history records.
//!
//! A segment is valid only if a checkpoint references it, and a checkpoint is written only after
//! all of its segments are synced. A partial segment left by a crash is therefore never read. Each
//! record has a checksum that also covers its position and is verified on every read. A second
//! checksum covers the whole file, so that a scrub can detect corruption before a client needs the
//! record.
//!
//! All integers are little endian.
//!
//! | bytes | segment |
//! |---|---|
//! | 8 | `QUOINSEG` |
//! | 4 | format version, 2; version 1 has no packed records |
//! | 8 | segment number |
//! | 4 | CRC-32C of the preceding 20 bytes |
//! | n x (20 + ..) | records |
//! | 8 | record count |
//! | 8 | file length |
//! | 4 | CRC-32C of everything before this 24-byte footer |
//! | 4 | CRC-32C of the preceding 20 bytes |
//!
//! | bytes | record |
//! |---|---|
//! | 4 | length n; bit 31 marks a tombstone, and bit 30 a packed record |
//! | 4 | CRC-32C of the segment number (8), record offset (8) and the record without this field |
//! | 8 | main revision |
//! | 4 | sub revision |
//! | n | payload; see [`crate::record`], or `packed` for a packed record |
//!
//! A packed record is compressed, or has its value in the segment's value file. Its checksum is
//! that of the unpacked record, so a read also verifies the unpacking.
//!
//! During the import of an etcd database, regions of that file act as segments until a checkpoint
//! copies the records. Those records have no header or checksum. Instead, a read verifies that the
//! payload is still a canonical record of the revision found during the import. Checkpoints never
//! reference these regions.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use quoin_vfs::{File, FileSystem, OpenMode};

use crate::file_error::CheckpointError;
use crate::record::{self, Record};
use crate::revision::Revision;

mod compress;
mod packed;
mod scan;
mod scrub;
mod writer;

pub(crate) use compress::TrainedDictionary;
pub(crate) use packed::{Packing, is_linkable};
pub(crate) use writer::{SYNC_BYTES, SegmentWriter};

const MAGIC: &[u8; 8] = b"QUOINSEG";
const VERSION: u32 = 2;
const HEADER_BYTES: usize = 24;
const FOOTER_BYTES: usize = 24;
/// Size in bytes of the header that precedes each record's payload.
pub(crate) const RECORD_HEADER_BYTES: usize = 20;
/// The bit of a record's length field that marks a tombstone.
const TOMBSTONE: u32 = 1 << 31;
/// The bit of a record's length field that marks a packed record.
const PACKED: u32 = 1 << 30;
/// The segment number shared by all regions of an imported database. A real segment never has this
/// number, because it has no successor.
const DATABASE: u64 = u64::MAX;

/// An open segment file. Remains readable while a reference exists, even after the file is deleted.
pub(crate) struct Segment {
    number: u64,
    path: PathBuf,
    file: Arc<dyn File>,
    format: SegmentFormat,
    /// The file that holds the values of linked records.
    values: Option<Box<dyn File>>,
    /// The compression dictionary, loaded by the first read that needs it.
    dictionary: OnceLock<compress::Dictionary>,
    /// Whether a search of the whole file found no intact dictionary.
    lacks_dictionary: AtomicBool,
    /// The message of the first read error, if one occurred.
    first_error: OnceLock<String>,
    /// Bytes of live records that the last rewrite could not read and therefore left in this
    /// segment.
    stranded_bytes: AtomicU64,
}

/// The metadata that a checkpoint stores for each segment that it references.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SegmentEntry {
    pub(crate) number: u64,
    /// File size in bytes.
    pub(crate) length: u64,
    /// CRC-32C of the file, excluding the footer.
    pub(crate) checksum: u32,
    /// Size of the value file in bytes, or 0 if there is none.
    pub(crate) value_bytes: u64,
}

/// The position of a record in a segment, with the revision, kind and length expected there.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SegmentLocation<'a> {
    pub(crate) segment: &'a Arc<Segment>,
    pub(crate) offset: u32,
    pub(crate) revision: Revision,
    pub(crate) tombstone: bool,
    /// Size of the unpacked payload in bytes.
    pub(crate) length: u32,
    pub(crate) packing: Packing,
}

/// The format of the file that backs a segment.
#[derive(Clone, Copy)]
enum SegmentFormat {
    /// A segment file in the format that this module describes.
    Native,
    /// A region of a bbolt database. Record offsets are relative to `start`.
    Database { start: u64 },
}

impl fmt::Debug for Segment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Segment").field("number", &self.number).finish_non_exhaustive()
    }
}

/// Returns the path of segment `number` in `dir`.
pub(crate) fn path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("segment-{number:016x}"))
}

/// Returns the path in `dir` of the value file of segment `number`: a hard link to the WAL segment
/// that holds its records' values.
pub(crate) fn values_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("values-{number:016x}"))
}

/// Parses the segment number from a file name. Returns `None` if the name is not a segment's.
pub(crate) fn parse(name: &str) -> Option<u64> {
    parse_numbered(name, "segment-")
}

/// Parses the number that follows `prefix` in a file name.
pub(crate) fn parse_numbered(name: &str, prefix: &str) -> Option<u64> {
    let digits = name.strip_prefix(prefix).filter(|digits| digits.len() == 16)?;
    let number = u64::from_str_radix(digits, 16).ok()?;
    // Accept only the exact canonical spelling, so that cleanup never deletes a file that quoin did
    // not create.
    if format!("{number:016x}") == digits { Some(number) } else { None }
}

impl Segment {
    /// Wraps a file in quoin's own segment format, as opposed to a region of an etcd database.
    fn own(number: u64, path: PathBuf, file: Box<dyn File>) -> Self {
        Self::new(number, path, Arc::from(file), SegmentFormat::Native)
    }

    fn new(number: u64, path: PathBuf, file: Arc<dyn File>, format: SegmentFormat) -> Self {
        Self {
            number,
            path,
            file,
            format,
            values: None,
            dictionary: OnceLock::new(),
            lacks_dictionary: false.into(),
            first_error: OnceLock::new(),
            stranded_bytes: 0.into(),
        }
    }

    /// Creates a segment backed by the region of a bbolt database file that starts at offset
    /// `start`.
    pub(crate) fn of_database(path: &Path, file: Arc<dyn File>, start: u64) -> Self {
        Self::new(DATABASE, path.to_owned(), file, SegmentFormat::Database { start })
    }

    /// Opens a segment and verifies its length, header and footer against the checkpoint's `entry`.
    /// Does not read any records.
    pub(crate) fn open(
        fs: &dyn FileSystem,
        dir: &Path,
        entry: SegmentEntry,
    ) -> Result<Self, CheckpointError> {
        let SegmentEntry { number, length, checksum, value_bytes } = entry;
        let path = path(dir, number);
        let io = |source| CheckpointError::Io { path: path.clone(), source };
        let file = fs.open(&path, OpenMode::Read).map_err(io)?;
        let found = file.len().map_err(io)?;
        let mut segment = Self::own(number, path.clone(), file);

        if found != length || length < (HEADER_BYTES + FOOTER_BYTES) as u64 {
            return Err(
                segment.corruption_error(found, "the file length does not match the checkpoint")
            );
        }

        // Checking the header and footer detects a misplaced or swapped file with two small reads.
        // Verifying the whole file would make startup time proportional to the data size.
        let found = segment.read(0, HEADER_BYTES as u64)?;
        if !(1..=VERSION).any(|version| found == header(number, version)[..]) {
            return Err(
                segment.corruption_error(0, "the header is invalid or belongs to another segment")
            );
        }

        let footer_offset = length - FOOTER_BYTES as u64;
        let footer = segment.read(footer_offset, length)?;
        // The checkpoint does not store the record count, so take it from the footer, whose
        // checksum covers it.
        let count = footer.first_chunk().map_or(0, |count| u64::from_le_bytes(*count));
        if footer != encode_footer(count, length, checksum)[..] {
            return Err(segment.corruption_error(
                footer_offset,
                "the footer is invalid or belongs to another segment",
            ));
        }

        if value_bytes > 0 {
            segment.values = Some(open_values(fs, &values_path(dir, number), value_bytes)?);
        }
        Ok(segment)
    }

    pub(crate) fn number(&self) -> u64 {
        self.number
    }

    /// Returns the start and end file offsets of a record, including its header.
    fn span(&self, offset: u32, length: u32) -> (u64, u64) {
        let (begin, header) = match self.format {
            SegmentFormat::Native => (u64::from(offset), RECORD_HEADER_BYTES as u64),
            SegmentFormat::Database { start } => (start.saturating_add(offset.into()), 0),
        };
        (begin, begin.saturating_add(header).saturating_add(length.into()))
    }

    /// Reads the byte range `begin..end` of the file.
    pub(crate) fn read(&self, begin: u64, end: u64) -> Result<Bytes, CheckpointError> {
        let length = usize::try_from(end.saturating_sub(begin)).unwrap_or(usize::MAX);
        let mut bytes = vec![0; length];
        match self.file.read_exact_at(&mut bytes, begin) {
            Ok(()) => Ok(bytes.into()),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Err(self.corruption_error(begin, "unexpected end of file"))
            }
            Err(source) => {
                Err(self.record_error(CheckpointError::Io { path: self.path.clone(), source }))
            }
        }
    }

    /// Returns a corruption error at `offset`, and remembers it if it is the segment's first error.
    pub(crate) fn corruption_error(&self, offset: u64, what: &'static str) -> CheckpointError {
        self.record_error(CheckpointError::Corrupt { path: self.path.clone(), offset, what })
    }

    /// Returns the message of the first read error, if any. Clients receive only a generic error,
    /// without these details.
    pub(crate) fn first_error(&self) -> Option<&str> {
        self.first_error.get().map(String::as_str)
    }

    /// Returns the bytes of live records that the last rewrite could not read and left here.
    pub(crate) fn stranded_bytes(&self) -> u64 {
        self.stranded_bytes.load(Ordering::Relaxed)
    }

    /// Records the bytes of live records that a rewrite could not read. Garbage collection does not
    /// count the segment as mostly dead while only those remain.
    pub(crate) fn set_stranded_bytes(&self, bytes: u64) {
        self.stranded_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Remembers `error` for corruption reports if it is the segment's first, and returns it.
    pub(crate) fn record_error(&self, error: CheckpointError) -> CheckpointError {
        self.first_error.get_or_init(|| error.to_string());
        error
    }
}

impl SegmentLocation<'_> {
    /// Returns whether `length` is a valid record length. The highest bit is reserved for the
    /// tombstone flag, both in memory and on disk.
    pub(crate) fn is_valid_length(length: u32) -> bool {
        length & TOMBSTONE == 0
    }

    /// Builds the record for this location from its payload `bytes`.
    pub(crate) fn record(&self, bytes: Bytes) -> Record {
        Record { revision: self.revision, tombstone: self.tombstone, bytes }
    }

    /// Returns whether the checksum stored at this location matches a record with payload `bytes`.
    ///
    /// This lets a transaction's comparison recognize a value whose stored bytes are corrupt.
    pub(crate) fn has_checksum_of(&self, bytes: &[u8]) -> bool {
        let (begin, _) = self.span();
        let is_stored = |header: Bytes| header[4..8] == record_header(self, bytes)[4..8];
        matches!(self.segment.format, SegmentFormat::Native)
            && bytes.len() == self.length as usize
            && self.segment.read(begin, begin + RECORD_HEADER_BYTES as u64).is_ok_and(is_stored)
    }

    /// Returns the start and end file offsets of the record, including its header.
    pub(crate) fn span(&self) -> (u64, u64) {
        self.segment.span(self.offset, self.packing.payload_bytes(self.length))
    }

    /// Returns the size of the record on disk, including its header. A value in a hard-linked WAL
    /// segment counts as the length of the whole record.
    pub(crate) fn stored_bytes(&self) -> u64 {
        let linked = if self.packing.is_linked() { self.length } else { 0 };
        let payload = self.packing.payload_bytes(self.length);
        RECORD_HEADER_BYTES as u64 + u64::from(payload) + u64::from(linked)
    }

    /// Returns whether the record lies between the header and the footer of a segment of
    /// `segment_length` bytes.
    pub(crate) fn fits_in(&self, segment_length: u64) -> bool {
        let (begin, end) = self.span();
        begin >= HEADER_BYTES as u64 && end <= segment_length.saturating_sub(FOOTER_BYTES as u64)
    }
}

/// Opens a [value file](values_path), which must have at least `length` bytes.
fn open_values(
    fs: &dyn FileSystem,
    path: &Path,
    length: u64,
) -> Result<Box<dyn File>, CheckpointError> {
    let io = |source| CheckpointError::Io { path: path.to_owned(), source };
    let file = fs.open(path, OpenMode::Read).map_err(io)?;

    // The file can grow: it becomes the WAL's tail again if an operator removes the later segments.
    let found = file.len().map_err(io)?;
    if found < length {
        let what = "the file is shorter than the checkpoint records";
        return Err(CheckpointError::Corrupt { path: path.to_owned(), offset: found, what });
    }
    Ok(file)
}

/// Verifies the bytes read from `location`, and returns the record's payload. Unless the record is
/// packed, that is a slice of `stored`.
pub(crate) fn check_record(
    location: &SegmentLocation<'_>,
    stored: &Bytes,
) -> Result<Bytes, CheckpointError> {
    let SegmentLocation { segment, revision, tombstone, .. } = *location;
    let (bytes, fits) = match segment.format {
        SegmentFormat::Native => {
            let mut bytes = stored.slice(RECORD_HEADER_BYTES..);
            if location.packing != Packing::PLAIN {
                bytes = packed::unpack(location, &bytes)?;
            }
            let fits = is_intact(location, stored, &bytes);
            (bytes, fits)
        }
        SegmentFormat::Database { .. } => {
            let fits = |pair| record::is_valid_for(stored, &pair, revision.main, tombstone);
            (stored.clone(), record::decode(stored).is_some_and(fits))
        }
    };
    if fits { Ok(bytes) } else { Err(packed::mismatch(location, stored)) }
}

/// As [`check_record`], but appends the payload to `out`. A packed record is unpacked in place.
/// After an error, `out` may end with unverified bytes.
pub(crate) fn append_record(
    location: &SegmentLocation<'_>,
    stored: &Bytes,
    out: &mut Vec<u8>,
) -> Result<(), CheckpointError> {
    if location.packing == Packing::PLAIN {
        out.extend_from_slice(&check_record(location, stored)?);
        return Ok(());
    }

    let record = packed::append_unpacked(location, &stored[RECORD_HEADER_BYTES..], out)?;
    if is_intact(location, stored, record) {
        Ok(())
    } else {
        Err(packed::mismatch(location, stored))
    }
}

/// Returns whether the header in `stored` belongs to the unpacked payload `record`.
fn is_intact(location: &SegmentLocation<'_>, stored: &[u8], record: &[u8]) -> bool {
    // The checksum proves only that the bytes are unchanged. Also check that they decode, so that
    // callers never have to handle a decoding failure.
    stored[..RECORD_HEADER_BYTES] == record_header(location, record) && record::is_canonical(record)
}

fn header(number: u64, version: u32) -> [u8; HEADER_BYTES] {
    let mut header = [0; HEADER_BYTES];
    header[..8].copy_from_slice(MAGIC);
    header[8..12].copy_from_slice(&version.to_le_bytes());
    header[12..20].copy_from_slice(&number.to_le_bytes());

    let checksum = crc32c::crc32c(&header[..20]);
    header[20..].copy_from_slice(&checksum.to_le_bytes());
    header
}

/// Encodes the footer of a segment with `count` records and a file size of `length`. `checksum`
/// covers everything before the footer.
fn encode_footer(count: u64, length: u64, checksum: u32) -> [u8; FOOTER_BYTES] {
    let mut footer = [0; FOOTER_BYTES];
    footer[..8].copy_from_slice(&count.to_le_bytes());
    footer[8..16].copy_from_slice(&length.to_le_bytes());
    footer[16..20].copy_from_slice(&checksum.to_le_bytes());

    let own = crc32c::crc32c(&footer[..20]);
    footer[20..].copy_from_slice(&own.to_le_bytes());
    footer
}

/// Builds the on-disk header for a record with the unpacked payload `bytes` at `location`.
fn record_header(location: &SegmentLocation<'_>, bytes: &[u8]) -> [u8; RECORD_HEADER_BYTES] {
    let SegmentLocation { segment, offset, revision, tombstone, .. } = *location;
    let length = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
    let length = if tombstone { length | TOMBSTONE } else { length };

    // The checksum covers the segment number and offset without storing them. This rejects an
    // otherwise valid record that comes from a misdirected read or from an older file.
    let mut covered = [0; 32];
    covered[..8].copy_from_slice(&segment.number.to_le_bytes());
    covered[8..16].copy_from_slice(&u64::from(offset).to_le_bytes());
    covered[16..20].copy_from_slice(&length.to_le_bytes());
    covered[20..28].copy_from_slice(&revision.main.to_le_bytes());
    covered[28..].copy_from_slice(&revision.sub.to_le_bytes());
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&covered), bytes);

    let mut header = [0; RECORD_HEADER_BYTES];
    // A packed record stores its packed size, although the checksum covers the unpacked form.
    let word = match location.packing {
        Packing::PLAIN => length,
        packing => packing.payload_bytes(0) | PACKED,
    };
    header[..4].copy_from_slice(&word.to_le_bytes());
    header[4..8].copy_from_slice(&checksum.to_le_bytes());
    header[8..].copy_from_slice(&covered[20..]);
    header
}
