//! Naming and cleanup of checkpoint files.

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};

use quoin_vfs::FileSystem;

use super::format::key_file_path;
use super::received;
use crate::file_error::CheckpointError;
use crate::history::{SegmentList, segment};
use crate::store::Store;

/// Suffix of a file that is still being written.
const TEMP_SUFFIX: &str = ".tmp";

/// Identifies a checkpoint file by its last applied index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CheckpointId {
    /// Index of the last applied entry.
    pub index: u64,
}

impl CheckpointId {
    /// Returns the checkpoint's path in `dir`.
    pub fn path(self, dir: &Path) -> PathBuf {
        dir.join(self.to_string())
    }

    /// Reads the format version of the checkpoint file.
    pub fn format(self, fs: &dyn FileSystem, dir: &Path) -> Result<u32, CheckpointError> {
        super::decode::format(fs, &self.path(dir))
    }
}

impl fmt::Display for CheckpointId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "checkpoint-{:016x}", self.index)
    }
}

impl Store {
    /// Removes older checkpoints and unused segments. The store must have just been loaded from the
    /// newest checkpoint in `dir`, and nothing else may be writing there.
    pub fn remove_unused_files(&self, fs: &dyn FileSystem, dir: &Path) {
        remove_old(
            fs,
            dir,
            CheckpointId { index: self.applied().index },
            self.kv.history.segments(),
        );
    }
}

/// Lists checkpoints; see [`Checkpoint::list`](super::Checkpoint::list).
pub(super) fn list(fs: &dyn FileSystem, dir: &Path) -> Result<Vec<CheckpointId>, CheckpointError> {
    let mut ids: Vec<_> = names(fs, dir)?.iter().filter_map(|name| parse(name)).collect();
    ids.sort_unstable();
    Ok(ids)
}

/// Returns the numbers of the segments, value files and key files in `dir`.
pub(super) fn segments(fs: &dyn FileSystem, dir: &Path) -> Result<BTreeSet<u64>, CheckpointError> {
    Ok(names(fs, dir)?.iter().filter_map(|name| number_of(name)).collect())
}

/// Returns the number of a segment, value file or key file. A segment and its value file share one.
pub(super) fn number_of(name: &str) -> Option<u64> {
    let prefixes = ["segment-", "values-", "keys-"];
    prefixes.iter().find_map(|prefix| segment::parse_numbered(name, prefix))
}

/// Returns the paths in `dir` that belong to `segments`, except for the checkpoint itself.
pub(super) fn referenced(dir: &Path, segments: &SegmentList) -> BTreeSet<PathBuf> {
    let keys = segments.key_files.iter().map(|file| key_file_path(dir, file.number));
    keys.chain(segments.by_number.values().flat_map(|listed| listed.paths(dir))).collect()
}

/// Returns the temporary path used while writing `path`.
pub(super) fn unfinished(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(TEMP_SUFFIX);
    PathBuf::from(name)
}

/// Syncs `dir`, which makes its directory entries durable.
pub(super) fn sync(fs: &dyn FileSystem, dir: &Path) -> Result<(), CheckpointError> {
    fs.sync_dir(dir).map_err(|source| CheckpointError::Io { path: dir.to_owned(), source })
}

/// Removes checkpoints older than `newest`, the files that `segments` does not reference, and
/// temporary files. Best effort: the next checkpoint retries any failed removal.
///
/// The caller must hold the lock on `dir` or be its only writer, because this would also remove the
/// files of a checkpoint or a received snapshot that is still being written.
pub(super) fn remove_old(
    fs: &dyn FileSystem,
    dir: &Path,
    newest: CheckpointId,
    segments: &SegmentList,
) {
    let referenced = referenced(dir, segments);
    let Ok(names) = names(fs, dir) else { return };

    // A snapshot from another member may have arrived while this checkpoint was written. Its
    // segments are not in `referenced`, so keep all segments until a later checkpoint.
    let is_newer = |name: &String| {
        parse(name).is_some_and(|id| id > newest) || received::parse(name).is_some()
    };
    // A listing can miss both names of a file that is being renamed, but two listings cannot.
    let Ok(again) = self::names(fs, dir) else { return };
    let is_newest = !names.iter().chain(&again).any(is_newer);

    let is_old = |name: &str| {
        let final_name = name.strip_suffix(TEMP_SUFFIX);
        let unfinished =
            final_name.is_some_and(|name| parse(name).is_some() || received::parse(name).is_some());
        let old = parse(name).is_some_and(|id| id < newest);
        let unreferenced = number_of(name).is_some() && !referenced.contains(&dir.join(name));
        unfinished || old || (unreferenced && is_newest)
    };
    for name in names.iter().filter(|name| is_old(name)) {
        fs.remove(&dir.join(name)).ok();
    }
}

pub(super) fn names(fs: &dyn FileSystem, dir: &Path) -> Result<Vec<String>, CheckpointError> {
    fs.list(dir).map_err(|source| CheckpointError::Io { path: dir.to_owned(), source })
}

fn parse(name: &str) -> Option<CheckpointId> {
    let digits = name.strip_prefix("checkpoint-")?;
    let index = u64::from_str_radix(digits, 16).ok()?;
    let id = CheckpointId { index };
    // Accept only the canonical spelling, so that foreign files such as `checkpoint-1` are never
    // removed.
    if id.to_string() == name { Some(id) } else { None }
}
