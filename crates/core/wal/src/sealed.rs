//! Reads sealed segments, that is, all but the last. Their records never change, so the store can
//! refer to values in them instead of writing a second copy.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use quoin_raft::Index;
use quoin_vfs::{FileSystem, OpenMode};

use crate::entry::decode_entry;
use crate::error::{IoContext, WalError};
use crate::frame::WORD;
use crate::reader::{ReadStep, WalSegmentReader};
use crate::record::WalRecordKind;
use crate::segment;

/// Returns the sealed segments of the log in `dir` that start at or before `index`, oldest first.
///
/// All segments but the last are sealed. They never change, so a checkpoint can refer to values in
/// them.
///
/// # Errors
/// Fails if the directory is unreadable.
pub fn sealed_segments(
    fs: &dyn FileSystem,
    dir: &Path,
    index: Index,
) -> Result<Vec<PathBuf>, WalError> {
    let mut names = segment::list(fs, dir)?;
    names.pop();
    Ok(names.iter().filter(|name| name.first <= index).map(|name| name.path(dir)).collect())
}

/// Calls `visit` with the file offset and the payload of each entry in the segment at `path`, up to
/// the first invalid record.
///
/// # Errors
/// Fails if the file is unreadable.
pub fn visit_payloads(
    fs: &dyn FileSystem,
    path: &Path,
    visit: &mut dyn FnMut(u64, &Bytes),
) -> Result<(), WalError> {
    let file = fs.open(path, OpenMode::Read).context("open", path)?;
    let mut reader = WalSegmentReader::new(&*file, path, None)?;
    loop {
        let body = reader.offset() + WORD as u64;
        let ReadStep::Record(record) = reader.next()? else { return Ok(()) };
        if record.kind != WalRecordKind::Entry {
            continue;
        }

        let message = Bytes::copy_from_slice(record.payload);
        if let Ok(entry) = decode_entry(&message)
            && !entry.data.is_empty()
        {
            let in_message = entry.data.as_ptr().addr() - message.as_ptr().addr();
            visit(body + (record.payload_at + in_message) as u64, &entry.data);
        }
    }
}
