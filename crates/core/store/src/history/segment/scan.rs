//! Reads records without their locations: for dictionaries, scrubs and salvage.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use quoin_api::mvccpb::KeyValue;
use quoin_vfs::{File, FileSystem, MemFs, OpenMode};

use super::packed::{self, DICTIONARY, PackedPayload, Packing};
use super::{
    FOOTER_BYTES, HEADER_BYTES, PACKED, RECORD_HEADER_BYTES, Segment, SegmentLocation, TOMBSTONE,
    path, record_header, values_path,
};
use crate::file_error::CheckpointError;
use crate::record;
use crate::revision::Revision;

/// Disk sector size: the granularity of read errors.
const SECTOR: usize = 512;

impl Segment {
    /// Opens a segment without verifying its header or footer. A file that is missing, or too
    /// corrupt to open, reads as empty. Records are still verified when read.
    pub(crate) fn open_unchecked(
        fs: &dyn FileSystem,
        dir: &Path,
        number: u64,
    ) -> Result<Self, CheckpointError> {
        let path = path(dir, number);
        let io = |source| CheckpointError::Io { path: path.clone(), source };
        let file = match fs.open(&path, OpenMode::Read).map_err(io) {
            Err(error) if error.is_corruption() => {
                MemFs::new().create(Path::new("empty")).map_err(io)
            }
            opened => opened,
        };
        let mut segment = Self::own(number, path.clone(), file?);

        let path = values_path(dir, number);
        let opened = fs.open(&path, OpenMode::Read);
        segment.values = match opened.map_err(|source| CheckpointError::Io { path, source }) {
            Err(error) if error.is_corruption() => None,
            opened => Some(opened?),
        };
        Ok(segment)
    }

    /// Calls `visit` for every intact record. Returns `true` if no corrupt bytes had to be skipped.
    pub(crate) fn scan(
        self: &Arc<Self>,
        mut visit: impl FnMut(SegmentLocation<'_>, KeyValue),
    ) -> bool {
        let bytes = read_sectors(self.file.as_ref());
        let mut at = HEADER_BYTES;
        let mut skipped = 0;
        while at < bytes.len() {
            let Some(found) = self.record_at(&bytes, at) else {
                // The length field may be corrupt, so try every following byte offset.
                at += 1;
                skipped += 1;
                continue;
            };
            at = found.location.span().1 as usize;
            if let Some(pair) = found.pair {
                visit(found.location, pair);
            }
        }

        // The footer is not a record, so it is skipped even in an intact file.
        skipped == FOOTER_BYTES
    }

    /// Searches the whole file for an intact copy of the compression dictionary, and returns its
    /// content. The search runs backward, because the second copy is the last record.
    pub(super) fn find_dictionary(self: &Arc<Self>) -> Option<Bytes> {
        if self.lacks_dictionary.load(Relaxed) {
            return None;
        }

        let bytes = read_sectors(self.file.as_ref());
        let is_candidate = |at: &usize| bytes.get(at + RECORD_HEADER_BYTES) == Some(&DICTIONARY);
        let mut candidates = (HEADER_BYTES..bytes.len()).rev().filter(is_candidate);
        let found = candidates.find_map(|at| self.record_at(&bytes, at)?.into_dictionary());

        self.lacks_dictionary.store(found.is_none(), Relaxed);
        found
    }

    /// Reads and verifies the dictionary at `offset`.
    pub(super) fn read_dictionary(self: &Arc<Self>, offset: u64) -> Result<Bytes, CheckpointError> {
        // Check the kind first: unpacking another kind could need the dictionary again.
        let stored = self.read_stored(offset)?;
        let stored = stored.filter(|stored| stored.get(RECORD_HEADER_BYTES) == Some(&DICTIONARY));
        let found = stored.and_then(|stored| self.verify(&stored, offset)?.into_dictionary());
        found.ok_or_else(|| self.corruption_error(offset, "an invalid compression dictionary"))
    }

    /// Reads the header and stored payload of the record at `offset`. Returns `None` if they would
    /// extend beyond the end of the file.
    pub(super) fn read_stored(&self, offset: u64) -> Result<Option<Bytes>, CheckpointError> {
        let io = |source| CheckpointError::Io { path: self.path.clone(), source };
        let rest = self.file.len().map_err(io)?.saturating_sub(offset);
        if rest < RECORD_HEADER_BYTES as u64 {
            return Ok(None);
        }

        let header = self.read(offset, offset + RECORD_HEADER_BYTES as u64)?;
        match stored_length(&header).map(|length| length as u64) {
            Some(length) if length <= rest => Ok(Some(self.read(offset, offset + length)?)),
            Some(_) | None => Ok(None),
        }
    }

    /// Writes the segment's missing files again, from the ones that it has open.
    ///
    /// A checkpoint needs this to keep referencing a deleted segment with a corrupt live record.
    pub(crate) fn restore_files(
        &self,
        fs: &dyn FileSystem,
        dir: &Path,
    ) -> Result<(), CheckpointError> {
        let records = (self.file.as_ref(), path(dir, self.number));
        let values = self.values.as_deref().map(|file| (file, values_path(dir, self.number)));
        for (open, path) in [records].into_iter().chain(values) {
            let io = |source| CheckpointError::Io { path: path.clone(), source };
            if fs.exists(&path).map_err(io)? {
                continue;
            }

            let file = fs.create(&path).map_err(io)?;
            let written = file.write_at(&read_sectors(open), 0).and_then(|()| file.sync_all());
            if let Err(error) = written {
                drop(fs.remove(&path));
                return Err(io(error));
            }
        }
        Ok(())
    }

    /// Returns the intact record, if any, that starts at offset `at` of the segment content `file`.
    fn record_at(self: &Arc<Self>, file: &Bytes, at: usize) -> Option<FoundRecord<'_>> {
        let stored = file[at..].get(..stored_length(&file[at..])?)?;
        self.verify(&file.slice_ref(stored), at as u64)
    }

    /// Returns the record that `stored` holds at `offset`, if it is intact.
    pub(super) fn verify(self: &Arc<Self>, stored: &Bytes, offset: u64) -> Option<FoundRecord<'_>> {
        let location = self.claimed_location(stored, offset)?;
        let mut bytes = stored.slice(RECORD_HEADER_BYTES..);
        let mut is_dictionary = false;
        if location.packing != Packing::PLAIN {
            // The checksum does not cover the kind, but it covers the revision.
            is_dictionary = bytes[0] == DICTIONARY && location.revision == Revision::default();
            bytes = packed::unpack(&location, &bytes).ok()?;
        }

        // Decode first: that rejects almost every wrong offset and is cheaper than the checksum.
        let main = location.revision.main;
        let tombstone = location.tombstone;
        let is_valid = |pair: &KeyValue| record::is_valid_for(&bytes, pair, main, tombstone);
        let pair =
            if is_dictionary { None } else { Some(record::decode(&bytes).filter(is_valid)?) };

        let is_intact = stored[..RECORD_HEADER_BYTES] == record_header(&location, &bytes);
        if is_intact { Some(FoundRecord { location, bytes, pair }) } else { None }
    }

    /// Returns the location that the unverified record `stored` describes.
    pub(super) fn claimed_location(
        self: &Arc<Self>,
        stored: &[u8],
        offset: u64,
    ) -> Option<SegmentLocation<'_>> {
        let (head, payload) = stored.split_first_chunk::<RECORD_HEADER_BYTES>()?;
        let word = u32::from_le_bytes(*head.first_chunk()?);
        let main = i64::from_le_bytes(*head[8..].first_chunk()?);
        let revision = Revision { main, sub: u32::from_le_bytes(*head.last_chunk()?) };

        let is_packed = word & PACKED != 0;
        let length = if is_packed { PackedPayload::parse(payload)?.length } else { payload.len() };
        let packing = if is_packed { Packing::of(payload) } else { Packing::PLAIN };
        let tombstone = word & TOMBSTONE != 0;

        let offset = u32::try_from(offset).ok()?;
        let length = u32::try_from(length).ok()?;
        Some(SegmentLocation { segment: self, offset, revision, tombstone, length, packing })
    }
}

/// Reads a whole file, substituting zeros for unreadable sectors.
fn read_sectors(file: &dyn File) -> Bytes {
    // Record offsets are 32 bits, so ignore anything past 4 GiB.
    let mut bytes = vec![0; file.len().unwrap_or(0).min(u32::MAX.into()) as usize];
    if file.read_exact_at(&mut bytes, 0).is_err() {
        for (offset, sector) in (0..).step_by(SECTOR).zip(bytes.chunks_mut(SECTOR)) {
            if file.read_exact_at(sector, offset).is_err() {
                sector.fill(0);
            }
        }
    }
    bytes.into()
}

/// A verified record, with its unpacked payload.
pub(super) struct FoundRecord<'a> {
    location: SegmentLocation<'a>,
    bytes: Bytes,
    /// `None` for a dictionary.
    pair: Option<KeyValue>,
}

impl FoundRecord<'_> {
    /// Returns the content if this record is a compression dictionary, which has no key-value pair.
    fn into_dictionary(self) -> Option<Bytes> {
        if self.pair.is_none() { Some(self.bytes) } else { None }
    }
}

/// Returns the size, including its header, of the record that starts `bytes`.
fn stored_length(bytes: &[u8]) -> Option<usize> {
    let word = u32::from_le_bytes(*bytes.first_chunk()?);
    Some(RECORD_HEADER_BYTES + (word & !(TOMBSTONE | PACKED)) as usize)
}
