//! Reads every intact record of a corrupt log, including those after the corruption.
//!
//! Each record's checksum continues its predecessor's. After corruption, reading resumes at the
//! next aligned frame. A record is accepted only if it chains from the checksum that its
//! predecessor stored or should have stored. If the predecessor is destroyed, the first record
//! after it is lost too.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::Path;

use bytes::Bytes;
use quoin_raft::{Entry, Index, SnapshotMeta};
use quoin_vfs::{FileSystem, OpenMode};

use crate::entry::decode_entry;
use crate::error::{IoContext, WalError};
use crate::frame::{FrameSize, WORD};
use crate::record::{self, WalRecord, WalRecordKind};
use crate::{segment, wire};

/// The granularity of disk read errors.
const SECTOR: usize = 512;
/// Offset of the checksum in a frame: after the length word, the kind field and the checksum's tag.
const CHECKSUM_AT: usize = WORD + 3;
/// Possible offsets of the payload in a record, which follows two varints of 1 to 5 bytes each.
const PAYLOAD_AT: RangeInclusive<usize> = 6..=14;

/// The records recovered from a corrupt log. The entries may have gaps.
#[derive(Clone, Debug, Default)]
pub struct SalvagedLog {
    /// The intact entries, committed or not, that no later entry overwrote.
    pub entries: BTreeMap<Index, Entry>,
    /// The payloads of entries that decode but fail their checksum. Any byte may be wrong.
    pub unverified: BTreeMap<Index, Bytes>,
    /// The intact snapshot records, in write order.
    pub snapshots: Vec<SnapshotMeta>,
    /// The highest commit index in an intact record.
    pub commit: Index,
}

/// Recovers the intact records of a log without modifying it. A missing directory yields no
/// records.
///
/// # Errors
/// Fails if a file is unreadable for a reason other than corruption, such as permissions.
pub fn salvage(fs: &dyn FileSystem, dir: &Path) -> Result<SalvagedLog, WalError> {
    let mut log = SalvagedLog::default();
    visit_records(fs, dir, |record, is_intact| {
        if is_intact {
            log.add(record);
        } else if let Some(entry) = entry_of(record) {
            log.unverified.insert(entry.index, entry.data);
        }
    })?;
    Ok(log)
}

/// Calls `visit` with each record that parses, in write order, and with whether it is intact.
pub(crate) fn visit_records(
    fs: &dyn FileSystem,
    dir: &Path,
    mut visit: impl FnMut(&WalRecord<'_>, bool),
) -> Result<(), WalError> {
    if !fs.exists(dir).context("look for", dir)? {
        return Ok(());
    }

    for name in segment::list(fs, dir)? {
        match read_sectors(fs, &name.path(dir)) {
            Ok(bytes) => scan(&bytes, &mut visit),
            Err(error) if error.is_corruption() => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Reads a whole file, substituting zeros for unreadable sectors.
fn read_sectors(fs: &dyn FileSystem, path: &Path) -> Result<Vec<u8>, WalError> {
    let file = fs.open(path, OpenMode::Read).context("open", path)?;
    let mut bytes = vec![0; file.len().context("read the length of", path)? as usize];
    if file.read_exact_at(&mut bytes, 0).is_err() {
        for (offset, sector) in (0..).step_by(SECTOR).zip(bytes.chunks_mut(SECTOR)) {
            if file.read_exact_at(sector, offset).is_err() {
                sector.fill(0);
            }
        }
    }
    Ok(bytes)
}

/// Visits the records of one segment, searching for the next aligned frame after corruption.
/// A record is intact only if its checksum chains from its predecessor's.
fn scan(bytes: &[u8], visit: &mut impl FnMut(&WalRecord<'_>, bool)) {
    // Candidates for the running checksum. There are several after a corrupt record.
    let mut running: Vec<u32> = Vec::new();
    let mut at = 0;
    let mut follows_record = true;
    while at + WORD <= bytes.len() {
        let Some((record, length)) = frame(bytes, at) else {
            if follows_record {
                running = checksums_after(&bytes[at..], running.first().copied());
            }
            at += WORD;
            follows_record = false;
            continue;
        };

        let append = |sum: &u32| crc32c::crc32c_append(*sum, record.payload);
        let is_intact = running.iter().any(|sum| append(sum) == record.checksum);
        visit(&record, is_intact);
        if is_intact {
            running = vec![record.checksum];
        } else {
            // Either the payload or the stored checksum is wrong.
            let computed = running.first().map(append);
            running = vec![record.checksum];
            running.extend(computed);
        }
        at += length;
        follows_record = true;
    }
}

impl SalvagedLog {
    /// Adds a record whose checksum is verified. An entry overwrites the log from its index on.
    fn add(&mut self, record: &WalRecord<'_>) {
        match record.kind {
            WalRecordKind::Entry => {
                if let Some(entry) = entry_of(record) {
                    self.entries.split_off(&entry.index);
                    self.entries.insert(entry.index, entry);
                }
            }
            WalRecordKind::State => {
                let state = record::decode_state(record.payload).unwrap_or_default();
                self.commit = self.commit.max(state.commit);
            }
            WalRecordKind::Snapshot => {
                let Ok(snapshot) = record::decode_snapshot(record.payload) else { return };
                // A leader's snapshot replaces a log that has a conflicting entry at its index.
                if self.entries.get(&snapshot.index).is_some_and(|it| it.term != snapshot.term) {
                    self.entries.clear();
                }
                self.snapshots.push(snapshot);
            }
            WalRecordKind::Metadata | WalRecordKind::Checksum => {}
        }
    }
}

pub(crate) fn entry_of(record: &WalRecord<'_>) -> Option<Entry> {
    if record.kind != WalRecordKind::Entry {
        return None;
    }
    decode_entry(&Bytes::copy_from_slice(record.payload)).ok()
}

/// Parses the frame at `at` in a segment, without verifying its checksum. Returns the record and
/// the frame length.
fn frame(segment: &[u8], at: usize) -> Option<(WalRecord<'_>, usize)> {
    let (bytes, size) = record_bytes(&segment[at..])?;
    let record = WalRecord::parse(bytes, at as u64).ok()?;
    Some((record, WORD + size.body() as usize))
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
