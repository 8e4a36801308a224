//! Lineage files, which prove that a checkpoint and a WAL belong to the same history.
//!
//! `member/store/lineage-<index>` holds a durable WAL [`WalPosition`] at or after the last entry of
//! `checkpoint-<index>`. A WAL continues the checkpoint only if it passes through that position.
//! The file is text, with hexadecimal numbers:
//!
//! | line | content |
//! |---|---|
//! | 1 | CRC-32C of line 2 |
//! | 2 | version (1), sequence number of the segment, offset, running checksum |
//!
//! The lineage file is made durable before its checkpoint is written. Only a received, imported or
//! restored state can become a checkpoint without one, and the WAL has a snapshot record for those.

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use quoin_raft::Index;
use quoin_store::{
    Checkpoint, CheckpointError, CheckpointId, SealedLog, WriteOptions, WrittenCheckpoint,
};
use quoin_vfs::FileSystem;
use quoin_wal::WalPosition;

use crate::files::{checked, read_text, with_checksum, write_text};
use crate::{DataDir, Marker};

const PREFIX: &str = "lineage-";
const VERSION: u64 = 1;

/// The content of a lineage file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lineage {
    /// The checkpoint's WAL passes through this position.
    Known(WalPosition),
    Missing,
    Corrupt,
}

/// Writes a running member's checkpoint, preceded by its lineage file.
///
/// `log_position` is that of the WAL's last sync. A checkpoint waits until its entries are
/// durable, so that is at or after its last entry.
///
/// The lineage file stores that position, so that recovery can detect a replaced WAL. On a full
/// disk, the checkpoint is retried without garbage collection.
///
/// # Errors
/// Fails on an I/O error. The previous checkpoint then remains in place.
pub fn write_checkpoint(
    fs: &dyn FileSystem,
    dir: &DataDir,
    checkpoint: &Checkpoint,
    log_position: WalPosition,
    options: &WriteOptions,
    pace: &mut dyn FnMut(usize),
) -> Result<WrittenCheckpoint, CheckpointError> {
    let store = dir.store();
    let index = Index(checkpoint.id().index);
    let failed = |source| CheckpointError::Io { path: path(&store, index), source };
    restore_store_directory(fs, dir).map_err(failed)?;
    write(fs, &store, index, log_position).map_err(failed)?;

    let log = SealedWal { fs, dir: dir.wal(), index };
    let mut written = checkpoint.write_linked(fs, &store, &log, options, pace);
    if written.as_ref().is_err_and(CheckpointError::is_full) && options.collection_bytes > 0 {
        // The grant rests on an estimate, and a neighbor may have taken space since.
        let options = WriteOptions { collection_bytes: 0, ..*options };
        written = checkpoint.write_linked(fs, &store, &log, &options, pace);
    }

    if written.is_err() && matches!(fs.exists(&checkpoint.id().path(&store)), Ok(false)) {
        // Otherwise each failed attempt would leave a file.
        remove(fs, &store, |of| of == index).ok();
    }
    written
}

/// Creates the store directory again if it alone was deleted. The checkpoint then fills it from the
/// files that the member has open, which may be the last copy of the data.
fn restore_store_directory(fs: &dyn FileSystem, dir: &DataDir) -> io::Result<()> {
    let store = dir.store();
    if fs.exists(&store)? || !fs.exists(&dir.wal())? {
        return Ok(());
    }

    fs.recreate_dir(&store)?;
    fs.sync_dir(dir.member())?;
    Marker::LogBegun.set(fs, dir)
}

/// Verifies a checkpoint, its segments and its lineage file, like [`Checkpoint::scrub`].
///
/// Returns the number of segments. The lineage file ties the checkpoint to its WAL.
///
/// # Errors
/// Fails at the first file that is corrupt or unreadable. The lineage file may be absent.
pub fn scrub_checkpoint(
    fs: &dyn FileSystem,
    store: &Path,
    id: CheckpointId,
    pace: &mut dyn FnMut(usize),
) -> Result<usize, CheckpointError> {
    let path = path(store, Index(id.index));
    match read(fs, store, Index(id.index)) {
        Ok(Lineage::Known(_) | Lineage::Missing) => Checkpoint::scrub(fs, store, id, pace),
        Ok(Lineage::Corrupt) => {
            Err(CheckpointError::Corrupt { path, offset: 0, what: "checksum mismatch" })
        }
        Err(source) => Err(CheckpointError::Io { path, source }),
    }
}

/// The sealed WAL segments up to entry `index`. Errors are ignored, because the checkpoint copies
/// any value that it does not find.
struct SealedWal<'a> {
    fs: &'a dyn FileSystem,
    dir: PathBuf,
    index: Index,
}

impl SealedLog for SealedWal<'_> {
    fn segments(&self) -> Vec<PathBuf> {
        quoin_wal::sealed_segments(self.fs, &self.dir, self.index).unwrap_or_default()
    }

    fn visit_payloads(&self, path: &Path, visit: &mut dyn FnMut(u64, &Bytes)) {
        quoin_wal::visit_payloads(self.fs, path, visit).ok();
    }
}

/// Returns the path of the lineage file for the checkpoint at `index`.
///
/// The file holds a WAL position, by which recovery matches the checkpoint to its log.
#[must_use]
pub fn path(store: &Path, index: Index) -> PathBuf {
    store.join(format!("{PREFIX}{:016x}", index.0))
}

/// Reads the WAL position that a log must pass through to continue the checkpoint at `index`.
pub(crate) fn read(fs: &dyn FileSystem, store: &Path, index: Index) -> io::Result<Lineage> {
    let Some(bytes) = read_text(fs, &path(store, index))? else { return Ok(Lineage::Missing) };
    Ok(decode(&bytes).map_or(Lineage::Corrupt, Lineage::Known))
}

/// Durably records that only a WAL that passes through `position` continues the checkpoint at
/// `index`.
///
/// # Errors
/// Fails on an I/O error.
pub fn write(
    fs: &dyn FileSystem,
    store: &Path,
    index: Index,
    position: WalPosition,
) -> io::Result<()> {
    write_text(fs, &path(store, index), &encode(position))
}

/// Removes the lineage files whose checkpoint index satisfies `is_unused`.
///
/// A lineage file ties one checkpoint to a position in its WAL.
///
/// # Errors
/// Fails on an I/O error.
pub fn remove(
    fs: &dyn FileSystem,
    store: &Path,
    is_unused: impl Fn(Index) -> bool,
) -> io::Result<()> {
    for name in fs.list(store)? {
        let digits = name.strip_prefix(PREFIX).map(|rest| rest.trim_end_matches(".tmp"));
        let index = digits.and_then(|digits| u64::from_str_radix(digits, 16).ok());
        if index.is_some_and(|index| is_unused(Index(index))) {
            fs.remove(&store.join(name))?;
        }
    }
    Ok(())
}

fn encode(WalPosition { sequence, offset, checksum }: WalPosition) -> String {
    with_checksum(&format!("{VERSION:x} {sequence:x} {offset:x} {checksum:x}\n"))
}

fn decode(bytes: &[u8]) -> Option<WalPosition> {
    let numbers = checked(bytes)?.split_whitespace().map(|n| u64::from_str_radix(n, 16).ok());
    let [VERSION, sequence, offset, checksum] = numbers.collect::<Option<Vec<u64>>>()?[..] else {
        return None;
    };
    Some(WalPosition { sequence, offset, checksum: u32::try_from(checksum).ok()? })
}
