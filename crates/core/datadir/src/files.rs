//! File helpers for recovery: small durable text files, and directories kept for the operator.

use std::io;
use std::path::{Path, PathBuf};

use quoin_vfs::{FileSystem, OpenMode, Threshold, write_durably};

use crate::DataDir;

/// Maximum number of bytes read from a text file.
const TEXT_BYTES_MAX: u64 = 1 << 20;
/// Buffer size for copying a file.
const COPY_BYTES: Threshold = Threshold::new("datadir: copy buffer", 1 << 20, 1000);
/// Separates the name of a kept directory from its number.
const KEPT: &str = ".kept-";
/// Maximum number of kept directories with the same base name.
const KEPT_MAX: u32 = 1000;

/// Returns the `*.kept-<n>` directories that are not empty. Recovery keeps a replaced directory
/// when it may hold the only copy of another history, and only the operator deletes it.
#[must_use]
pub fn kept_directories(fs: &dyn FileSystem, dir: &DataDir) -> Vec<PathBuf> {
    let paths = [dir.wal(), dir.store(), dir.snap()];
    let kept = paths.iter().flat_map(|path| kept_versions(fs, path));
    kept.filter(|path| !is_empty_directory(fs, path)).collect()
}

pub(crate) fn is_empty_directory(fs: &dyn FileSystem, path: &Path) -> bool {
    fs.list(path).is_ok_and(|names| names.is_empty())
}

/// Returns the directories `<path>.kept-<n>`.
pub(crate) fn kept_versions(fs: &dyn FileSystem, path: &Path) -> Vec<PathBuf> {
    let prefix = format!("{}{KEPT}", path.file_name().unwrap_or_default().to_string_lossy());
    let names = fs.list(parent(path)).unwrap_or_default();
    let names = names.iter().filter(|name| name.starts_with(&prefix));
    names.map(|name| path.with_file_name(name)).collect()
}

/// Renames `from` to `<name>.kept-<n>` with the first free number.
///
/// This preserves a replaced directory for the operator, who alone deletes it.
pub(crate) fn keep(fs: &dyn FileSystem, from: &Path, name: &Path) -> io::Result<()> {
    let to = free_kept_name(fs, name)?;
    fs.rename(from, &to)?;
    sync_parent(fs, &to)
}

/// Durably copies the WAL segments in `dir` to `<dir>.kept-<n>`.
pub(crate) fn keep_copy(fs: &dyn FileSystem, dir: &Path) -> io::Result<()> {
    let kept = free_kept_name(fs, dir)?;
    create_durably(fs, &kept)?;

    let mut buffer = vec![0; COPY_BYTES.value()];
    for name in fs.list(dir)?.iter().filter(|name| name.ends_with(".wal")) {
        let from = fs.open(&dir.join(name), OpenMode::Read)?;
        let to = fs.create(&kept.join(name))?;
        let mut offset = 0;
        while let count @ 1.. = from.read_at(&mut buffer, offset)? {
            to.write_at(&buffer[..count], offset)?;
            offset += count as u64;
        }
        to.sync_all()?;
    }
    fs.sync_dir(&kept)
}

/// Returns the first unused `<name>.kept-<n>`, the name of a directory preserved for the operator.
fn free_kept_name(fs: &dyn FileSystem, name: &Path) -> io::Result<PathBuf> {
    for number in 1..=KEPT_MAX {
        let path = with_suffix(name, &format!("{KEPT}{number}"));
        if !fs.exists(&path)? {
            return Ok(path);
        }
    }
    Err(io::Error::other(format!("{KEPT_MAX} earlier copies exist; delete some of them")))
}

/// Returns `text` preceded by a line with its CRC-32C.
pub(crate) fn with_checksum(text: &str) -> String {
    format!("{:08x}\n{text}", crc32c::crc32c(text.as_bytes()))
}

/// Verifies and strips the checksum line added by [`with_checksum`]. Returns `None` if the data is
/// corrupt.
pub(crate) fn checked(bytes: &[u8]) -> Option<&str> {
    let (checksum, text) = std::str::from_utf8(bytes).ok()?.split_once('\n')?;
    let checksum = u32::from_str_radix(checksum, 16).ok()?;
    if checksum == crc32c::crc32c(text.as_bytes()) { Some(text) } else { None }
}

/// Reads a small file, if it exists.
pub(crate) fn read_text(fs: &dyn FileSystem, path: &Path) -> io::Result<Option<Vec<u8>>> {
    let file = match fs.open(path, OpenMode::Read) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        other => other?,
    };

    let len = file.len()?.min(TEXT_BYTES_MAX);
    let mut bytes = vec![0; usize::try_from(len).unwrap_or(0)];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(Some(bytes))
}

/// Writes a small file atomically and durably.
pub(crate) fn write_text(fs: &dyn FileSystem, path: &Path, text: &str) -> io::Result<()> {
    let draft = with_suffix(path, ".tmp");
    write_durably(fs, &draft, path, |file| file.write_at(text.as_bytes(), 0)).map(drop)
}

/// Creates an empty file durably, unless it exists.
pub(crate) fn touch(fs: &dyn FileSystem, path: &Path) -> io::Result<()> {
    if !fs.exists(path)? {
        fs.create(path)?.sync_all()?;
    }
    sync_parent(fs, path)
}

/// Removes a file durably, if it exists.
pub(crate) fn remove_file(fs: &dyn FileSystem, path: &Path) -> io::Result<()> {
    if fs.exists(path)? {
        fs.remove(path)?;
        sync_parent(fs, path)?;
    }
    Ok(())
}

/// Durably creates a directory and its missing parents. Synced files inside it would still be lost
/// in a crash if any directory entry on the path were not durable.
pub(crate) fn create_durably(fs: &dyn FileSystem, path: &Path) -> io::Result<()> {
    // A directory is durable once its parent is synced, so collect every level that may be new.
    let mut unsynced = Vec::new();
    for (depth, dir) in path.ancestors().enumerate() {
        // Always include the last two levels, which an interrupted startup may have left unsynced.
        if depth >= 2 && fs.exists(dir)? {
            break;
        }
        if dir.parent().is_some() {
            unsynced.push(dir);
        }
    }

    fs.create_dir_all(path)?;
    // Sync top down, because an entry is durable only if its parent directory is.
    unsynced.into_iter().rev().try_for_each(|dir| quoin_vfs::sync_name(fs, dir))
}

/// Returns the total size of the files in `dir`. Ignores files that cannot be measured.
pub(crate) fn directory_bytes(fs: &dyn FileSystem, dir: &Path) -> u64 {
    let measure = |name: &String| fs.open(&dir.join(name), OpenMode::Read)?.len();
    fs.list(dir).unwrap_or_default().iter().filter_map(|name| measure(name).ok()).sum()
}

pub(crate) fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    PathBuf::from(name)
}

pub(crate) fn sync_parent(fs: &dyn FileSystem, path: &Path) -> io::Result<()> {
    fs.sync_dir(parent(path))
}

/// Returns the parent directory, or `.` for a relative path with one component.
fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}
