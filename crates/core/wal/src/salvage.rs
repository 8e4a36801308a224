//! Reads every intact record of a corrupt log, also after the corruption.
//!
//! The checksum of a record continues that of the record before it. Reading resumes at the next
//! aligned frame, and a record counts only if it matches the checksum that its predecessor stored
//! or should have stored. If the predecessor is destroyed, the first record after it is lost too.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::Path;

use bytes::Bytes;
use quoin_raft::{Entry, Index, SnapshotMeta};
use quoin_vfs::{FileSystem, OpenMode};

use crate::entry::decode_entry;
use crate::error::{Context, WalError};
use crate::frame::{FrameSize, WORD};
use crate::record::{self, Kind, Record};
use crate::{segment, wire};

/// The unit in which a disk fails to read.
const SECTOR: usize = 512;
/// Bytes of a frame before the checksum: the length word, the kind and the tag of the checksum.
const CHECKSUM_AT: usize = WORD + 3;
/// Where the payload of a record begins, after two varints of 1 to 5 bytes.
const PAYLOAD_AT: RangeInclusive<usize> = 6..=14;

/// The records of a log that may have gaps.
#[derive(Clone, Debug, Default)]
pub struct SalvagedLog {
    /// The intact entries that no later entry replaced, committed or not.
    pub entries: BTreeMap<Index, Entry>,
    /// The data of entries that decode but fail their checksum. Any of it may be wrong.
    pub unverified: BTreeMap<Index, Bytes>,
    /// The intact snapshot records, in the order in which they were written.
    pub snapshots: Vec<SnapshotMeta>,
    /// The highest commit index in an intact record.
    pub commit: Index,
}

/// Reads what is intact in a log. A missing directory has no records. Changes nothing.
///
/// # Errors
/// If a file cannot be read for another reason than corruption, such as its permissions.
pub fn salvage(fs: &dyn FileSystem, dir: &Path) -> Result<SalvagedLog, WalError> {
    let mut log = SalvagedLog::default();
    if !fs.exists(dir).context("look for", dir)? {
        return Ok(log);
    }
    for name in segment::list(fs, dir)? {
        match read_sectors(fs, &name.path(dir)) {
            Ok(bytes) => log.scan(&bytes),
            Err(error) if error.is_damage() => {}
            Err(error) => return Err(error),
        }
    }
    Ok(log)
}

/// Reads a file, with zeros for the sectors that cannot be read.
fn read_sectors(fs: &dyn FileSystem, path: &Path) -> Result<Vec<u8>, WalError> {
    let file = fs.open(path, OpenMode::Read).context("open", path)?;
    let mut bytes = vec![0; file.len().context("read the length of", path)? as usize];
    if file.read_exact_at(&mut bytes, 0).is_err() {
        for (offset, sector) in (0..).step_by(SECTOR).zip(bytes.chunks_mut(SECTOR)) {
            file.read_exact_at(sector, offset).unwrap_or_else(|_| sector.fill(0));
        }
    }
    Ok(bytes)
}

impl SalvagedLog {
    fn scan(&mut self, bytes: &[u8]) {
        // The running checksum. After a corrupt record there are several candidates for it.
        let mut running: Vec<u32> = Vec::new();
        let (mut at, mut follows_record) = (0, true);
        while at + WORD <= bytes.len() {
            let Some((record, length)) = frame(&bytes[at..]) else {
                if std::mem::take(&mut follows_record) {
                    running = checksums_after(&bytes[at..], running.first().copied());
                }
                at += WORD;
                continue;
            };
            let append = |sum: &u32| crc32c::crc32c_append(*sum, record.payload);
            if running.iter().any(|sum| append(sum) == record.checksum) {
                self.add(&record);
                running = vec![record.checksum];
            } else {
                if let Some(entry) = entry_of(&record) {
                    self.unverified.insert(entry.index, entry.data);
                }
                running =
                    [record.checksum].into_iter().chain(running.first().map(append)).collect();
            }
            (at, follows_record) = (at + length, true);
        }
    }

    fn add(&mut self, record: &Record<'_>) {
        match record.kind {
            Kind::Entry => {
                // No checksum covers the kind, so this may be a hard state. That has no entry
                // above the commit index with data, and must not replace one.
                let is_new = |entry: &Entry| entry.index > self.commit || !entry.data.is_empty();
                if let Some(entry) = entry_of(record).filter(is_new) {
                    self.entries.split_off(&entry.index);
                    self.entries.insert(entry.index, entry);
                }
            }
            Kind::State => {
                let state = record::decode_state(record.payload).unwrap_or_default();
                self.commit = self.commit.max(state.commit);
            }
            Kind::Snapshot => {
                let Ok(snapshot) = record::decode_snapshot(record.payload) else { return };
                // A leader's snapshot replaces a log that has another entry at its index.
                if self.entries.get(&snapshot.index).is_some_and(|it| it.term != snapshot.term) {
                    self.entries.clear();
                }
                self.snapshots.push(snapshot);
            }
            Kind::Metadata | Kind::Checksum => {}
        }
    }
}

fn entry_of(record: &Record<'_>) -> Option<Entry> {
    let payload = (record.kind == Kind::Entry).then(|| Bytes::copy_from_slice(record.payload))?;
    decode_entry(&payload).ok()
}

/// The well-formed record at the start of `bytes`, and the length of its frame.
fn frame(bytes: &[u8]) -> Option<(Record<'_>, usize)> {
    let (word, body) = bytes.split_first_chunk()?;
    let size = FrameSize::from_word(u64::from_le_bytes(*word))?;
    let record = Record::parse(body.get(..usize::try_from(size.record).ok()?)?).ok()?;
    Some((record, WORD + size.body() as usize))
}

/// The candidates for the running checksum after a frame that is not well-formed: the stored one,
/// and the one computed from `before` for each offset at which the payload can begin.
fn checksums_after(frame: &[u8], before: Option<u32>) -> Vec<u32> {
    let record = || {
        let (word, body) = frame.split_first_chunk()?;
        body.get(..usize::try_from(FrameSize::from_word(u64::from_le_bytes(*word))?.record).ok()?)
    };
    let computed =
        PAYLOAD_AT.filter_map(|at| Some(crc32c::crc32c_append(before?, record()?.get(at..)?)));
    stored_checksum(frame).into_iter().chain(computed).collect()
}

/// The checksum field of a frame that is not well-formed.
fn stored_checksum(frame: &[u8]) -> Option<u32> {
    wire::take_number(&mut frame.get(CHECKSUM_AT..)?).ok()?.try_into().ok()
}
