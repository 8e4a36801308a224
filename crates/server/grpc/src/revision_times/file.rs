//! The file `member/store/times`, which keeps the marks across restarts.
//!
//! | bytes | header | each record |
//! |---|---|---|
//! | 0-7 | `quointm` and the format version, 1 | revision |
//! | 8-15 | cluster ID | lower bound in Unix milliseconds |
//! | 16-23 | member ID | upper bound, or 0 in a confirmation |
//! | 24-27 | CRC-32C of bytes 0-23 | CRC-32C of bytes 0-23 |
//!
//! Numbers are little-endian. Appends are not synced, and reading stops at the first invalid
//! record: any prefix of the file is a correct timeline with wider bounds.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quoin_vfs::{File, FileSystem, OpenMode, write_durably};

use super::timeline::{RevisionMark, RevisionTimeline};

const NAME: &str = "times";
const TEMPORARY_NAME: &str = "times.new";
const MAGIC: u64 = u64::from_le_bytes(*b"quointm\x01");
const RECORD_BYTES: usize = 28;
/// Far more than thinning leaves.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// Records to write to the file.
#[derive(Debug)]
pub struct TimesUpdate {
    pub(crate) records: Vec<RevisionMark>,
    /// Whether the records replace the file's content.
    pub(crate) replaces: bool,
}

/// The file of one member's timeline.
#[derive(Debug)]
pub struct TimesFile {
    fs: Arc<dyn FileSystem>,
    dir: PathBuf,
    header: [u8; RECORD_BYTES],
    /// The open file and its length, once this process has written it.
    open: Option<(Box<dyn File>, u64)>,
}

impl TimesFile {
    /// Creates a handle for the file in `dir`, without accessing it.
    pub fn new(fs: Arc<dyn FileSystem>, dir: &Path, cluster_id: u64, member_id: u64) -> Self {
        Self { fs, dir: dir.to_owned(), header: encode([MAGIC, cluster_id, member_id]), open: None }
    }

    /// Reads the timeline. It is empty if the file is missing or belongs to another member.
    ///
    /// # Errors
    /// Fails if the file exists but cannot be read.
    pub fn load(&self) -> io::Result<RevisionTimeline> {
        let file = match self.fs.open(&self.dir.join(NAME), OpenMode::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Default::default()),
            opened => opened?,
        };

        let mut bytes = vec![0; file.len()?.min(FILE_BYTES_MAX) as usize];
        file.read_exact_at(&mut bytes, 0)?;
        let records = bytes.strip_prefix(&self.header).unwrap_or_default();
        Ok(RevisionTimeline::replay(records.as_chunks().0.iter().map_while(decode)))
    }

    /// Replaces the file, or appends to it without a sync: lost records only widen the time bounds.
    /// The first update must replace the file.
    ///
    /// # Errors
    /// After an error, call [`RevisionTimeline::forget_saved`].
    pub fn save(&mut self, update: &TimesUpdate) -> io::Result<()> {
        let records = update.records.iter().flat_map(|mark| {
            encode([mark.revision.cast_unsigned(), mark.earliest_ms, mark.latest_ms])
        });
        if update.replaces {
            return self.replace(&self.header.into_iter().chain(records).collect::<Vec<u8>>());
        }

        let (file, length) = self.open.as_mut().ok_or(io::ErrorKind::NotFound)?;
        let bytes: Vec<u8> = records.collect();
        file.write_at(&bytes, *length)?;
        *length += bytes.len() as u64;
        Ok(())
    }

    /// Replaces the file durably, so that discarded marks do not return after a crash.
    fn replace(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.open = None;
        let (draft, path) = (self.dir.join(TEMPORARY_NAME), self.dir.join(NAME));
        let file = write_durably(self.fs.as_ref(), &draft, &path, |file| file.write_at(bytes, 0))?;
        self.open = Some((file, bytes.len() as u64));
        Ok(())
    }
}

fn encode(numbers: [u64; 3]) -> [u8; RECORD_BYTES] {
    let mut record = [0; RECORD_BYTES];
    let (body, checksum) = record.split_at_mut(RECORD_BYTES - 4);
    body.copy_from_slice(numbers.map(u64::to_le_bytes).as_flattened());
    checksum.copy_from_slice(&crc32c::crc32c(body).to_le_bytes());
    record
}

/// Decodes a record. Returns `None` if its checksum is wrong, which encoding it again reveals.
fn decode(record: &[u8; RECORD_BYTES]) -> Option<RevisionMark> {
    let words = record.as_chunks().0;
    let numbers = [0, 1, 2].map(|at| u64::from_le_bytes(words[at]));
    let [revision, earliest_ms, latest_ms] = numbers;
    let mark = RevisionMark { revision: revision.cast_signed(), earliest_ms, latest_ms };
    if encode(numbers) == *record { Some(mark) } else { None }
}
