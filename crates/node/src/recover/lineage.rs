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
//! The log thread writes the file when a checkpoint starts, and before a received state is adopted.
//! It does not sync the file, because client writes would wait for that. A checkpoint without an
//! intact file (an earlier release wrote it, or the power failed) is matched by index and term, and
//! gets its file at the next start.

use std::io;
use std::path::{Path, PathBuf};

use quoin_raft::Index;
use quoin_vfs::FileSystem;
use quoin_wal::Position;

use super::files::{checked, read_text, with_checksum, write_text};

const PREFIX: &str = "lineage-";
const VERSION: u64 = 1;

pub(super) fn path(store: &Path, index: Index) -> PathBuf {
    store.join(format!("{PREFIX}{:016x}", index.0))
}

/// Returns the position that the log of a checkpoint passes through, if it is known.
pub(crate) fn read(
    fs: &dyn FileSystem,
    store: &Path,
    index: Index,
) -> io::Result<Option<Position>> {
    Ok(read_text(fs, &path(store, index))?.and_then(|bytes| decode(&bytes)))
}

/// Records the lineage of a checkpoint durably.
pub(super) fn write(
    fs: &dyn FileSystem,
    store: &Path,
    index: Index,
    position: Position,
) -> io::Result<()> {
    write_text(fs, &path(store, index), &encode(position))
}

/// Records the lineage of a checkpoint without a sync. A checkpoint that is written again at the
/// same index keeps its file.
pub(crate) fn write_unsynced(
    fs: &dyn FileSystem,
    store: &Path,
    index: Index,
    position: Position,
) -> io::Result<()> {
    let path = path(store, index);
    if fs.exists(&path)? {
        return Ok(());
    }
    fs.create(&path)?.write_at(encode(position).as_bytes(), 0)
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
