//! Makes the files that a start finds durable, before the member builds on them.
//!
//! A member syncs only its own writes. After `cp -a`, `tar -x` or `mv`, the older data is still in
//! the page cache, and a power cut would lose it together with every write acknowledged since.
//!
//! Each file is synced by itself, which costs little if it is clean. A sync of the whole volume
//! would also wait for the writes of other programs.

use std::io;
use std::path::Path;

use quoin_vfs::{FileSystem, OpenMode};

use crate::error::io_error;
use crate::{DataDir, RecoverError};

/// Syncs the log, the store, etcd's files, the markers, and the directories that lead to them.
pub(crate) fn sync_existing(fs: &dyn FileSystem, dir: &DataDir) -> Result<(), RecoverError> {
    let wal = dir.wal();
    let store = dir.store();
    let member = dir.member();

    // The log is first, because no other file may be ahead of it.
    for path in [&wal, &store, &dir.snap(), member] {
        sync_directory(fs, path)?;
    }

    sync_ancestors(fs, member);
    if wal.parent() != Some(member) {
        sync_ancestors(fs, &wal);
    }
    Ok(())
}

/// Syncs the directory `path` and its files. Skips whatever cannot be opened: the scan reports that
/// if the member needs it.
fn sync_directory(fs: &dyn FileSystem, path: &Path) -> Result<(), RecoverError> {
    let Ok(names) = fs.list(path) else { return Ok(()) };

    // No start uses a temporary file.
    for name in names.iter().filter(|name| !name.contains(".tmp")) {
        let path = path.join(name);
        if let Ok(file) = fs.open(&path, OpenMode::Read) {
            unless_impossible(file.sync_all()).map_err(io_error(&path))?;
        }
    }
    unless_impossible(fs.sync_dir(path)).map_err(io_error(path))
}

/// Syncs the directories above `path` on its volume. They may belong to another user, so errors are
/// ignored.
fn sync_ancestors(fs: &dyn FileSystem, path: &Path) {
    let volume = fs.volume(path);
    for ancestor in path.ancestors().skip(1) {
        let ancestor = if ancestor.as_os_str().is_empty() { Path::new(".") } else { ancestor };
        if fs.volume(ancestor) == volume {
            fs.sync_dir(ancestor).ok();
        }
    }
}

/// Ignores a full disk, which must not prevent a start, and a file of a kind that has no sync.
fn unless_impossible(synced: io::Result<()>) -> io::Result<()> {
    use io::ErrorKind::{InvalidInput, Unsupported};
    match synced {
        Err(error) if quoin_vfs::is_full(&error) => Ok(()),
        Err(error) if matches!(error.kind(), InvalidInput | Unsupported) => Ok(()),
        other => other,
    }
}
