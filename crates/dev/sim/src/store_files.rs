//! Inspects the files in a member's store directory.

use std::path::{Path, PathBuf};

use quoin_datadir::{DataDir, scrub_checkpoint};
use quoin_store::Checkpoint;
use quoin_vfs::{FileSystem, MemFs, OpenMode};

use crate::coverage::{Coverage, Mark};

/// The data directory of every member.
pub(crate) const DATA_ROOT: &str = "/data";
pub(crate) const VALUE_FILE: &str = "values-";
pub(crate) const KEY_FILE: &str = "keys-";
/// The first bytes of a Zstandard frame.
const FRAME_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];

pub(crate) fn data_dir() -> DataDir {
    DataDir::new(Path::new(DATA_ROOT))
}

/// Returns whether `path` is in the store directory and has a name that starts with `prefix`.
pub(crate) fn has_prefix(path: &Path, prefix: &str) -> bool {
    path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(prefix))
        && path.parent() == Some(&data_dir().store())
}

/// Returns the store's files whose names start with `prefix`, oldest first.
pub(crate) fn list(disk: &MemFs, prefix: &str) -> Vec<PathBuf> {
    let dir = data_dir().store();
    let names = disk.list(&dir).unwrap_or_default().into_iter();
    names.filter(|name| name.starts_with(prefix)).map(|name| dir.join(name)).collect()
}

/// Returns the size of the store's segments and value files.
pub(crate) fn record_bytes(disk: &MemFs) -> u64 {
    let paths = [list(disk, "segment-"), list(disk, VALUE_FILE)].concat();
    let bytes = |path: &PathBuf| disk.open(path, OpenMode::Read).and_then(|file| file.len());
    paths.iter().filter_map(|path| bytes(path).ok()).sum()
}

/// Scrubs the newest checkpoint as the server does. Returns the error, if any.
pub(crate) fn scrub(disk: &dyn FileSystem) -> Option<String> {
    let dir = data_dir().store();
    let newest = Checkpoint::list(disk, &dir).ok()?.pop()?;
    scrub_checkpoint(disk, &dir, newest, &mut |_| ()).err().map(|error| error.to_string())
}

/// Records which formats the checkpoint that was just written uses.
pub(crate) fn count_formats(disk: &MemFs, coverage: &mut Coverage) {
    let key_files = list(disk, KEY_FILE).len();
    // Searching a segment is slow, so a run counts only its first compressed record.
    let is_compressed = coverage.count(Mark::CompressedRecord) == 0
        && list(disk, "segment-").last().is_some_and(|path| has_frame(disk, path));
    for (mark, is_reached) in [
        (Mark::CompressedRecord, is_compressed),
        (Mark::ValueFile, !list(disk, VALUE_FILE).is_empty()),
        (Mark::KeyFile, key_files > 0),
        (Mark::IncrementalKeyFile, key_files > 1),
    ] {
        if is_reached {
            coverage.hit(mark);
        }
    }
}

fn has_frame(disk: &MemFs, path: &Path) -> bool {
    let mut start = [0; 1024];
    let length = disk.open(path, OpenMode::Read).and_then(|file| file.read_at(&mut start, 0));
    start[..length.unwrap_or(0)].windows(FRAME_MAGIC.len()).any(|bytes| bytes == FRAME_MAGIC)
}
