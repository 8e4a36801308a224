//! File operations that the parts of recovery share: small text files, and directories that are
//! kept for the operator.

use std::io;
use std::path::{Path, PathBuf};

use quoin_vfs::{FileSystem, OpenMode};

use crate::DataDir;

/// The file that says that the member has begun a log. It has no content.
pub(super) const LOG_BEGUN: &str = "log-begun";

/// The largest text file that is read.
const TEXT_BYTES_MAX: u64 = 1 << 20;
/// Separates the name of a kept directory from its number.
const KEPT: &str = ".kept-";
/// How many directories of one name can be kept.
const KEPT_MAX: u32 = 1000;

/// Returns the directories that recovery replaced and did not delete, because they may hold the
/// only copy of another history. Only the operator deletes them.
#[must_use]
pub fn kept_directories(fs: &dyn FileSystem, dir: &DataDir) -> Vec<PathBuf> {
    let mut kept = Vec::new();
    for path in [dir.wal(), dir.store(), dir.snap()] {
        let prefix = format!("{}{KEPT}", path.file_name().unwrap_or_default().to_string_lossy());
        let names = fs.list(parent(&path)).unwrap_or_default();
        let names = names.iter().filter(|name| name.starts_with(&prefix));
        kept.extend(names.map(|name| path.with_file_name(name)));
    }
    kept
}

/// Renames `from` to `<name>.kept-<n>` with the first free number.
pub(super) fn keep(fs: &dyn FileSystem, from: &Path, name: &Path) -> io::Result<()> {
    for number in 1..=KEPT_MAX {
        let to = with_ending(name, &format!("{KEPT}{number}"));
        if !fs.exists(&to)? {
            fs.rename(from, &to)?;
            return sync_name(fs, &to);
        }
    }
    Err(io::Error::other(format!("{KEPT_MAX} earlier copies exist; delete some of them")))
}

/// Puts a line with the CRC-32C of the text before it.
pub(super) fn with_checksum(text: &str) -> String {
    format!("{:08x}\n{text}", crc32c::crc32c(text.as_bytes()))
}

/// Returns the text that was given to [`with_checksum`], if it is intact.
pub(super) fn checked(bytes: &[u8]) -> Option<&str> {
    let (checksum, text) = std::str::from_utf8(bytes).ok()?.split_once('\n')?;
    (u32::from_str_radix(checksum, 16).ok()? == crc32c::crc32c(text.as_bytes())).then_some(text)
}

/// Reads a small file, if it exists.
pub(super) fn read_text(fs: &dyn FileSystem, path: &Path) -> io::Result<Option<Vec<u8>>> {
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
pub(super) fn write_text(fs: &dyn FileSystem, path: &Path, text: &str) -> io::Result<()> {
    let unfinished = with_ending(path, ".tmp");
    let file = fs.create(&unfinished)?;
    file.write_at(text.as_bytes(), 0)?;
    file.sync_all()?;
    fs.rename(&unfinished, path)?;
    sync_name(fs, path)
}

/// Creates an empty file durably, unless it exists.
pub(super) fn touch(fs: &dyn FileSystem, path: &Path) -> io::Result<()> {
    if !fs.exists(path)? {
        fs.create(path)?.sync_all()?;
    }
    sync_name(fs, path)
}

/// Removes a file durably, if it exists.
pub(super) fn remove_file(fs: &dyn FileSystem, path: &Path) -> io::Result<()> {
    if fs.exists(path)? {
        fs.remove(path)?;
        sync_name(fs, path)?;
    }
    Ok(())
}

/// Creates a directory that a crash does not take away again: whatever becomes durable in it is
/// lost with its name, or with the name of one above it.
pub(super) fn create_durably(fs: &dyn FileSystem, path: &Path) -> io::Result<()> {
    // A directory is durable once the one that has its name is synced, so each level that may be
    // new is remembered.
    let mut unsynced = Vec::new();
    for (depth, dir) in path.ancestors().enumerate() {
        // A start that was cut off may have left the last two, which are ours, and not synced them.
        if depth >= 2 && fs.exists(dir)? {
            break;
        }
        unsynced.extend(dir.parent().map(|_| dir));
    }
    fs.create_dir_all(path)?;
    // From the top down: a name below a directory that is lost is lost with it.
    unsynced.into_iter().rev().try_for_each(|dir| sync_name(fs, dir))
}

pub(super) fn with_ending(path: &Path, ending: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(ending);
    PathBuf::from(name)
}

pub(super) fn sync_name(fs: &dyn FileSystem, path: &Path) -> io::Result<()> {
    fs.sync_dir(parent(path))
}

/// The parent of a relative path's first part is the working directory.
fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}
