//! The synced mark: a small file next to the segments that records how far the log is durable.
//!
//! A crash can leave any subset of the writes since the last sync, so a torn record at the end of
//! the log looks the same as a corrupted one. The mark distinguishes them: records before it were
//! synced and must be intact.
//!
//! The mark is written after each sync but never synced itself, so it costs only a copy into the
//! page cache. It is therefore a lower bound: exact after a process crash, and as old as the last
//! kernel writeback (a few seconds) after a power loss. If the mark is missing or corrupt, the log
//! opens by etcd's rules.
//!
//! | offset | bytes | content |
//! |---|---|---|
//! | 0 | 8 | `quoinsyn` |
//! | 8 | 8 | sequence number of the segment, little-endian |
//! | 16 | 8 | offset up to which the segment is durable, little-endian |
//! | 24 | 4 | CRC-32C of the preceding 24 bytes, little-endian |
//! | 28 | 4 | running checksum of the log at that offset, little-endian |
//! | 32 | 4 | CRC-32C of bytes 0 to 23 and 28 to 31, little-endian |
//!
//! A stored mark may have only the first 28 bytes, or a stale rest, which its checksum reveals.

use std::io;
use std::path::{Path, PathBuf};

use quoin_vfs::{File, FileSystem, OpenMode};

use crate::error::{IoContext, WalError};

/// File name of the synced mark. etcd ignores the file.
pub(crate) const FILE_NAME: &str = "synced";

const MAGIC: [u8; 8] = *b"quoinsyn";
const LEN: usize = 36;
/// Length of a mark without the running checksum and its CRC.
const SHORT_LEN: usize = 28;

/// The position up to which the log is known to be durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SyncedMark {
    pub(crate) sequence: u64,
    pub(crate) offset: u64,
    /// The running checksum at `offset`, or `None` if an earlier release wrote the mark.
    pub(crate) checksum: Option<u32>,
}

impl SyncedMark {
    fn encode(self) -> [u8; LEN] {
        let mut bytes = [0; LEN];
        bytes[..8].copy_from_slice(&MAGIC);
        bytes[8..16].copy_from_slice(&self.sequence.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.offset.to_le_bytes());
        let checksum = crc32c::crc32c(&bytes[..24]);
        bytes[24..28].copy_from_slice(&checksum.to_le_bytes());

        if let Some(running) = self.checksum.map(u32::to_le_bytes) {
            bytes[28..32].copy_from_slice(&running);
            bytes[32..].copy_from_slice(&crc32c::crc32c_append(checksum, &running).to_le_bytes());
        }
        bytes
    }

    fn decode(bytes: &[u8; LEN]) -> Option<Self> {
        let number = |at: usize| {
            let mut number = [0; 8];
            number.copy_from_slice(&bytes[at..at + 8]);
            u64::from_le_bytes(number)
        };
        let checksum = bytes[28..].first_chunk().copied().map(u32::from_le_bytes);
        let mark = Self { sequence: number(8), offset: number(16), checksum };

        // Re-encoding verifies the magic bytes and both CRCs in one step.
        let encoded = mark.encode();
        if encoded == *bytes {
            Some(mark)
        } else if encoded[..SHORT_LEN] == bytes[..SHORT_LEN] {
            Some(Self { checksum: None, ..mark })
        } else {
            None
        }
    }

    /// Reads the synced mark in `dir`. Returns `None` if it is missing or corrupt.
    pub(crate) fn read(fs: &dyn FileSystem, dir: &Path) -> Result<Option<Self>, WalError> {
        let path = dir.join(FILE_NAME);
        let file = match fs.open(&path, OpenMode::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            other => other.context("open", &path)?,
        };

        let mut bytes = [0; LEN];
        // The file is empty after a crash between its creation and the first write.
        let len = file.len().context("measure", &path)?;
        let len = usize::try_from(len).map_or(LEN, |len| len.min(LEN));
        file.read_exact_at(&mut bytes[..len], 0).context("read", &path)?;
        Ok(Self::decode(&bytes))
    }
}

/// An open handle for updating the synced mark.
#[derive(Debug)]
pub(crate) struct MarkFile {
    path: PathBuf,
    file: Box<dyn File>,
}

impl MarkFile {
    pub(crate) fn create(fs: &dyn FileSystem, dir: &Path) -> Result<Self, WalError> {
        let path = dir.join(FILE_NAME);
        let file = fs.create(&path).context("create", &path)?;
        Ok(Self { path, file })
    }

    /// Opens the file that records how far the log is synced, or creates it if it is missing.
    pub(crate) fn open(fs: &dyn FileSystem, dir: &Path) -> Result<Self, WalError> {
        let path = dir.join(FILE_NAME);
        match fs.open(&path, OpenMode::ReadWrite) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Self::create(fs, dir),
            other => Ok(Self { file: other.context("open", &path)?, path }),
        }
    }

    /// Syncs the mark. A full disk is ignored, because recovery works with a stale or missing mark.
    pub(crate) fn sync(&self) -> Result<(), WalError> {
        match self.file.sync_data() {
            Err(error) if quoin_vfs::is_full(&error) => Ok(()),
            other => other.context("sync", &self.path),
        }
    }

    /// Records how far the log is durable, without syncing the mark itself.
    pub(crate) fn write(&self, mark: SyncedMark) -> Result<(), WalError> {
        // A single write within one sector is atomic: a crash leaves the old or the new mark.
        match self.file.write_at(&mark.encode(), 0) {
            // The old mark is still a lower bound.
            Err(error) if quoin_vfs::is_full(&error) => Ok(()),
            other => other.context("write", &self.path),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn corrupt_mark_is_ignored() {
        let mark = SyncedMark { sequence: 3, offset: 0x1234_5678, checksum: Some(7) };
        let bytes = mark.encode();
        assert_eq!(SyncedMark::decode(&bytes), Some(mark));
        for bit in 0..LEN * 8 {
            let mut corrupt = bytes;
            corrupt[bit / 8] ^= 1 << (bit % 8);
            let short = (bit / 8 >= SHORT_LEN).then_some(SyncedMark { checksum: None, ..mark });
            assert_eq!(SyncedMark::decode(&corrupt), short, "bit {bit}");
        }
    }

    #[test]
    fn mark_updated_by_an_older_release_has_no_checksum() {
        let moved = SyncedMark { sequence: 3, offset: 200, checksum: None };
        let mut bytes = SyncedMark { sequence: 3, offset: 100, checksum: Some(7) }.encode();
        bytes[..SHORT_LEN].copy_from_slice(&moved.encode()[..SHORT_LEN]);
        assert_eq!(SyncedMark::decode(&bytes), Some(moved));
    }
}
