//! The proof that a checkpoint and a log are the same history.
//!
//! `member/store/lineage-<index>` holds a durable [`Position`] of the log at or after the entry of
//! `checkpoint-<index>`. A log continues the checkpoint only if it passes through that position.
//! The file is text, with hexadecimal numbers:
//!
//! | line | content |
//! |---|---|
//! | 1 | CRC-32C of line 2 |
//! | 2 | version (1), sequence number of the segment, offset, running checksum |
//!
//! The file is durable before its checkpoint is written. Only a received, imported or restored
//! state can become a checkpoint without it, and the log has a snapshot record of those.

use std::io;
use std::path::{Path, PathBuf};

use quoin_raft::Index;
use quoin_store::{Checkpoint, CheckpointError, WriteOptions, Written};
use quoin_vfs::FileSystem;
use quoin_wal::Position;

use super::files::{checked, read_text, with_checksum, write_text};
use crate::DataDir;

const PREFIX: &str = "lineage-";
const VERSION: u64 = 1;

/// The content of a lineage file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lineage {
    /// The log of the checkpoint passes through this position.
    Known(Position),
    Missing,
    Corrupt,
}

/// Writes the checkpoint of a running member, after its lineage. Every applied entry is durable, so
/// the position of the last sync is at or after the entry of the checkpoint.
///
/// # Errors
/// If the file system failed. The previous checkpoint is still in place then.
pub fn write_checkpoint(
    fs: &dyn FileSystem,
    dir: &DataDir,
    checkpoint: &Checkpoint,
    options: &WriteOptions,
    pace: &mut dyn FnMut(usize),
) -> Result<Written, CheckpointError> {
    let (store, index) = (dir.store(), Index(checkpoint.id().index));
    let failed = |source| CheckpointError::Io { path: path(&store, index), source };
    let synced = quoin_wal::synced_position(fs, &dir.wal());
    // A log that was opened on a full disk may have no mark.
    if let Some(position) = synced.map_err(|error| failed(io::Error::other(error)))? {
        write(fs, &store, index, position).map_err(failed)?;
    }
    checkpoint.write_paced(fs, &store, options, pace)
}

pub(super) fn path(store: &Path, index: Index) -> PathBuf {
    store.join(format!("{PREFIX}{:016x}", index.0))
}

pub(crate) fn read(fs: &dyn FileSystem, store: &Path, index: Index) -> io::Result<Lineage> {
    let Some(bytes) = read_text(fs, &path(store, index))? else { return Ok(Lineage::Missing) };
    Ok(decode(&bytes).map_or(Lineage::Corrupt, Lineage::Known))
}

/// Records the lineage of a checkpoint durably.
pub(crate) fn write(
    fs: &dyn FileSystem,
    store: &Path,
    index: Index,
    position: Position,
) -> io::Result<()> {
    write_text(fs, &path(store, index), &encode(position))
}

/// Removes the files of the checkpoints that `is_unused` selects.
pub(crate) fn remove(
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

fn encode(Position { sequence, offset, checksum }: Position) -> String {
    with_checksum(&format!("{VERSION:x} {sequence:x} {offset:x} {checksum:x}\n"))
}

fn decode(bytes: &[u8]) -> Option<Position> {
    let numbers = checked(bytes)?.split_whitespace().map(|n| u64::from_str_radix(n, 16).ok());
    let [VERSION, sequence, offset, checksum] = numbers.collect::<Option<Vec<u64>>>()?[..] else {
        return None;
    };
    Some(Position { sequence, offset, checksum: u32::try_from(checksum).ok()? })
}
