//! A segment: a file of records that is written once and then only read.
//!
//! A segment counts only if a checkpoint names it, and a checkpoint is written after all its
//! segments were synced; so what a crash leaves of an unfinished segment is never read. Every
//! record has a checksum that covers its position, and it is checked each time the record is read.
//! The file as a whole has another one, for a scrub that looks for damage before a client needs the
//! record.
//!
//! All integers are little endian.
//!
//! | bytes | segment |
//! |---|---|
//! | 8 | `QUOINSEG` |
//! | 4 | version of the format, 1 |
//! | 8 | number of the segment |
//! | 4 | CRC-32C of the 20 bytes before |
//! | n x (20 + ..) | records |
//! | 8 | number of records |
//! | 8 | length of the file |
//! | 4 | CRC-32C of everything before these 24 bytes |
//! | 4 | CRC-32C of the 20 bytes before |
//!
//! | bytes | record |
//! |---|---|
//! | 4 | length n; the highest bit says that it is a deletion |
//! | 4 | CRC-32C over the number of the segment (8), the offset of the record (8) and all of the record but this field |
//! | 8 | main revision |
//! | 4 | sub revision |
//! | n | bytes; see [`crate::record`] |
//!
//! While etcd's database is imported, parts of that file stand in for segments, until a checkpoint
//! has copied the records. There the bytes of a record are alone: instead of a checksum, they must
//! still be a canonical record of the revision that the import has found there. No checkpoint names
//! such a part.
//!
//! Not here: which records are needed, and when they are written.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use quoin_vfs::{File, FileSystem, OpenMode};

use crate::file_error::CheckpointError;
use crate::record::{self, Record};
use crate::revision::Revision;

mod scan;
mod scrub;
mod writer;

pub(crate) use writer::SegmentWriter;

const MAGIC: &[u8; 8] = b"QUOINSEG";
const VERSION: u32 = 1;
const HEAD_BYTES: usize = 24;
const FOOT_BYTES: usize = 24;
/// Bytes before those of a record.
pub(crate) const RECORD_HEAD_BYTES: usize = 20;
/// Marks the length of a deletion.
const TOMBSTONE: u32 = 1 << 31;
/// The number of all parts of a database. No segment has it, because there would be no next number.
const DATABASE: u64 = u64::MAX;

/// An open segment. It can be read as long as a reader holds it, also after its file was removed.
pub(crate) struct Segment {
    number: u64,
    path: PathBuf,
    file: Arc<dyn File>,
    form: Form,
    /// What was wrong when it was last read, if anything ever was.
    damage: OnceLock<String>,
    /// Bytes of live records that the last rewrite could not read, and so left here.
    stranded_bytes: AtomicU64,
}

/// What a checkpoint says about a segment that it names.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SegmentEntry {
    pub(crate) number: u64,
    /// Bytes of the file.
    pub(crate) length: u64,
    /// CRC-32C of the file without its foot.
    pub(crate) checksum: u32,
}

/// Where a record is, and which one it must be.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Location<'a> {
    pub(crate) segment: &'a Arc<Segment>,
    pub(crate) offset: u32,
    pub(crate) revision: Revision,
    pub(crate) tombstone: bool,
    pub(crate) length: u32,
}

/// What the file is.
#[derive(Clone, Copy)]
enum Form {
    /// A segment as this module describes it.
    Own,
    /// A database in bbolt's format, in which offsets count from here.
    Database { start: u64 },
}

impl fmt::Debug for Segment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Segment").field("number", &self.number).finish_non_exhaustive()
    }
}

/// Where a segment is in a directory.
pub(crate) fn path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("segment-{number:016x}"))
}

/// The number of the segment that a file of this name is.
pub(crate) fn parse(name: &str) -> Option<u64> {
    let digits = name.strip_prefix("segment-").filter(|digits| digits.len() == 16)?;
    let number = u64::from_str_radix(digits, 16).ok()?;
    // A file with another spelling is not ours, and what is not ours is never removed.
    (format!("{number:016x}") == digits).then_some(number)
}

impl Segment {
    fn own(number: u64, path: PathBuf, file: Box<dyn File>) -> Self {
        Self::new(number, path, Arc::from(file), Form::Own)
    }

    fn new(number: u64, path: PathBuf, file: Arc<dyn File>, form: Form) -> Self {
        Self { number, path, file, form, damage: OnceLock::new(), stranded_bytes: 0.into() }
    }

    /// The part of a database file from an offset on.
    pub(crate) fn of_database(path: &Path, file: Arc<dyn File>, start: u64) -> Self {
        Self::new(DATABASE, path.to_owned(), file, Form::Database { start })
    }

    /// Opens a segment, which must be the one that its checkpoint describes. Its records are not
    /// read.
    pub(crate) fn open(
        fs: &dyn FileSystem,
        dir: &Path,
        entry: SegmentEntry,
    ) -> Result<Self, CheckpointError> {
        let SegmentEntry { number, length, checksum } = entry;
        let path = path(dir, number);
        let io = |source| CheckpointError::Io { path: path.clone(), source };
        let file = fs.open(&path, OpenMode::Read).map_err(io)?;
        let found = file.len().map_err(io)?;
        let segment = Self::own(number, path.clone(), file);
        if found != length || length < (HEAD_BYTES + FOOT_BYTES) as u64 {
            return Err(segment.damaged(found, "the file has another length than it should"));
        }
        // Head and foot tell a file that was copied or swapped from the right one, in two small
        // reads. Reading all of it would make a start take as long as the data is large.
        if segment.read(0, HEAD_BYTES as u64)? != head(number)[..] {
            return Err(segment.damaged(0, "the head of another segment, or of none"));
        }
        let foot_at = length - FOOT_BYTES as u64;
        let foot = segment.read(foot_at, length)?;
        // The checkpoint does not have the number of records. It is covered by the checksum.
        let count = foot.first_chunk().map_or(0, |count| u64::from_le_bytes(*count));
        if foot != foot_of(count, length, checksum)[..] {
            return Err(segment.damaged(foot_at, "the foot of another segment, or of none"));
        }
        Ok(segment)
    }

    pub(crate) fn number(&self) -> u64 {
        self.number
    }

    /// Where in the file a record of some length begins and ends, with what is before its bytes.
    pub(crate) fn span(&self, offset: u32, length: u32) -> (u64, u64) {
        let (begin, head) = match self.form {
            Form::Own => (u64::from(offset), RECORD_HEAD_BYTES as u64),
            Form::Database { start } => (start.saturating_add(offset.into()), 0),
        };
        (begin, begin.saturating_add(head).saturating_add(length.into()))
    }

    /// Reads from one offset of the file to another.
    pub(crate) fn read(&self, begin: u64, end: u64) -> Result<Bytes, CheckpointError> {
        let length = usize::try_from(end.saturating_sub(begin)).unwrap_or(usize::MAX);
        let mut bytes = vec![0; length];
        match self.file.read_exact_at(&mut bytes, begin) {
            Ok(()) => Ok(bytes.into()),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Err(self.damaged(begin, "the file ends too early"))
            }
            Err(source) => Err(self.noted(CheckpointError::Io { path: self.path.clone(), source })),
        }
    }

    pub(crate) fn damaged(&self, offset: u64, what: &'static str) -> CheckpointError {
        self.noted(CheckpointError::Damaged { path: self.path.clone(), offset, what })
    }

    /// Returns the first error of a read, which a client was told nothing of but that there is one.
    pub(crate) fn damage(&self) -> Option<&str> {
        self.damage.get().map(String::as_str)
    }

    pub(crate) fn stranded_bytes(&self) -> u64 {
        self.stranded_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn set_stranded_bytes(&self, bytes: u64) {
        self.stranded_bytes.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn noted(&self, error: CheckpointError) -> CheckpointError {
        self.damage.get_or_init(|| error.to_string());
        error
    }
}

impl Location<'_> {
    /// Whether a record can have this length. The highest bit marks deletions, here and in files.
    pub(crate) fn is_length(length: u32) -> bool {
        length & TOMBSTONE == 0
    }

    /// The record with these bytes.
    pub(crate) fn record(&self, bytes: Bytes) -> Record {
        Record { revision: self.revision, tombstone: self.tombstone, bytes }
    }

    /// Whether the stored checksum is the one that a record with these bytes has here.
    pub(crate) fn has_checksum_of(&self, bytes: &[u8]) -> bool {
        let (begin, _) = self.span();
        let is_stored = |head: Bytes| head[4..8] == record_head(self, bytes)[4..8];
        matches!(self.segment.form, Form::Own)
            && bytes.len() == self.length as usize
            && self.segment.read(begin, begin + RECORD_HEAD_BYTES as u64).is_ok_and(is_stored)
    }

    /// Where in its file the record begins and ends.
    pub(crate) fn span(&self) -> (u64, u64) {
        self.segment.span(self.offset, self.length)
    }

    /// Bytes that the record takes in its segment.
    pub(crate) fn stored_bytes(&self) -> u64 {
        u64::from(self.length) + RECORD_HEAD_BYTES as u64
    }
}

/// Whether a record of some length can be at an offset of a segment.
pub(crate) fn has_room(segment_length: u64, offset: u32, length: u32) -> bool {
    let end = u64::from(offset) + RECORD_HEAD_BYTES as u64 + u64::from(length);
    offset as usize >= HEAD_BYTES && end <= segment_length.saturating_sub(FOOT_BYTES as u64)
}

/// Checks what was read from a location, and returns the bytes of the record as a slice of it.
pub(crate) fn check_record(
    location: &Location<'_>,
    stored: &Bytes,
) -> Result<Bytes, CheckpointError> {
    let Location { segment, revision, tombstone, .. } = *location;
    let (bytes, fits) = match segment.form {
        Form::Own => {
            let head: [u8; RECORD_HEAD_BYTES] =
                *stored.first_chunk().expect("as much was read as the record takes");
            let bytes = stored.slice(RECORD_HEAD_BYTES..);
            // The checksum says that the bytes are those that were written. That they are a record
            // is checked too, so that no caller has to handle one that does not decode.
            let fits = head == record_head(location, &bytes) && record::decode(&bytes).is_some();
            (bytes, fits)
        }
        Form::Database { .. } => {
            let fits = |pair| record::is_of(stored, &pair, revision.main, tombstone);
            (stored.clone(), record::decode(stored).is_some_and(fits))
        }
    };
    let (begin, _) = location.span();
    if fits { Ok(bytes) } else { Err(segment.damaged(begin, "not the record that should be here")) }
}

fn head(number: u64) -> [u8; HEAD_BYTES] {
    let mut head = [0; HEAD_BYTES];
    head[..8].copy_from_slice(MAGIC);
    head[8..12].copy_from_slice(&VERSION.to_le_bytes());
    head[12..20].copy_from_slice(&number.to_le_bytes());
    let checksum = crc32c::crc32c(&head[..20]);
    head[20..].copy_from_slice(&checksum.to_le_bytes());
    head
}

fn foot_of(count: u64, length: u64, checksum: u32) -> [u8; FOOT_BYTES] {
    let mut foot = [0; FOOT_BYTES];
    foot[..8].copy_from_slice(&count.to_le_bytes());
    foot[8..16].copy_from_slice(&length.to_le_bytes());
    foot[16..20].copy_from_slice(&checksum.to_le_bytes());
    let own = crc32c::crc32c(&foot[..20]);
    foot[20..].copy_from_slice(&own.to_le_bytes());
    foot
}

/// What is before the bytes of a record in its segment.
fn record_head(location: &Location<'_>, bytes: &[u8]) -> [u8; RECORD_HEAD_BYTES] {
    let Location { segment, offset, revision, tombstone, .. } = *location;
    let length = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
    let length = if tombstone { length | TOMBSTONE } else { length };
    // Segment and offset are not stored, but covered: a sound record that a disk returns for
    // another position, or that is left of an older file, does not pass.
    let mut covered = [0; 32];
    covered[..8].copy_from_slice(&segment.number.to_le_bytes());
    covered[8..16].copy_from_slice(&u64::from(offset).to_le_bytes());
    covered[16..20].copy_from_slice(&length.to_le_bytes());
    covered[20..28].copy_from_slice(&revision.main.to_le_bytes());
    covered[28..].copy_from_slice(&revision.sub.to_le_bytes());
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&covered), bytes);
    let mut head = [0; RECORD_HEAD_BYTES];
    head[..4].copy_from_slice(&covered[16..20]);
    head[4..8].copy_from_slice(&checksum.to_le_bytes());
    head[8..].copy_from_slice(&covered[20..]);
    head
}
