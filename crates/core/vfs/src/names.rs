//! Keeps an open file and its name together, although other processes can delete or replace names.
//!
//! Invariant: when one of these functions succeeds, the path named the file behind the handle at
//! the end of the call. Except after [`write_durably`], the caller must still sync the directory.

use std::io::{self, ErrorKind};
use std::path::Path;

use crate::{File, FileSystem, Lock, OpenMode, Threshold};

/// Maximum number of copies that are made of a file whose temporary name keeps being deleted.
const COPIES_MAX: usize = 16;
/// Buffer size for copying a file.
const COPY_BYTES: Threshold = Threshold::new("vfs: copy buffer", 1 << 20, 1000);

/// How an open file or directory relates to a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NameStatus {
    /// The path names it. A lookup that fails with an I/O error proves nothing, and counts as this.
    Kept,
    /// It has only other names: it or a directory above it was moved, or a hard link remains.
    Elsewhere,
    /// It has no name, and its content is lost with the last handle.
    Deleted,
}

/// Opens and locks the file at `path`, which is created if it is missing and never truncated.
///
/// # Errors
/// Returns `WouldBlock` if the file is locked, or any other I/O error.
pub fn create_locked(
    fs: &dyn FileSystem,
    path: &Path,
) -> io::Result<(Box<dyn File>, Box<dyn Lock>)> {
    let file = fs.open(path, OpenMode::OrCreate)?;
    let lock = file.lock()?;

    // The previous holder may have renamed or replaced the file between the open and the lock.
    if file.name_status(path) != NameStatus::Kept {
        return Err(ErrorKind::WouldBlock.into());
    }
    Ok((file, lock))
}

/// Creates or replaces the file at `path` atomically and durably, and returns it. `fill` writes the
/// content under the name `draft`, which is in the same directory and has no other writer.
///
/// # Errors
/// Returns any I/O error, after which `path` has either its old or its new content.
pub fn write_durably(
    fs: &dyn FileSystem,
    draft: &Path,
    path: &Path,
    fill: impl FnOnce(&dyn File) -> io::Result<()>,
) -> io::Result<Box<dyn File>> {
    debug_assert_eq!(draft.parent(), path.parent(), "one sync must cover both names");

    let mut file = fs.create(draft)?;
    let written = fill(file.as_ref())
        .and_then(|()| file.sync_all())
        .and_then(|()| publish(fs, &mut file, draft, path));
    if let Err(error) = written {
        // The disk may be full.
        fs.remove(draft).ok();
        return Err(error);
    }

    fs.sync_dir(parent(path))?;
    Ok(file)
}

/// Makes the name of `path` durable, in a directory that may belong to someone else.
///
/// A process that may enter that directory but not list it cannot sync it. It then syncs `path`
/// itself, which also commits the name on ext4, XFS and btrfs.
///
/// # Errors
/// Returns any other I/O error.
pub fn sync_name(fs: &dyn FileSystem, path: &Path) -> io::Result<()> {
    for synced in [parent(path), path] {
        match fs.sync_dir(synced) {
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {}
            result => return result,
        }
    }
    Ok(())
}

/// Returns the directory of `path`, which is `.` for a bare name.
pub(crate) fn parent(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Renames the synced `file` from `draft` to `path`. If it was deleted, publishes a copy instead,
/// which replaces `file` and is not locked.
///
/// # Errors
/// Returns any I/O error, after which `path` may or may not have changed.
pub fn publish(
    fs: &dyn FileSystem,
    file: &mut Box<dyn File>,
    draft: &Path,
    path: &Path,
) -> io::Result<()> {
    match rename_open(fs, file.as_ref(), draft, path) {
        Err(error) if was_deleted(file.as_ref(), draft, &error) => {}
        other => return other,
    }

    *file = publish_copy(fs, file.as_ref(), draft, path)?;
    Ok(())
}

/// Copies `source` to `draft`, syncs the copy, renames it to `path` and returns it.
///
/// # Errors
/// Returns any I/O error, after which `path` may or may not have changed.
pub fn publish_copy(
    fs: &dyn FileSystem,
    source: &dyn File,
    draft: &Path,
    path: &Path,
) -> io::Result<Box<dyn File>> {
    for _ in 0..COPIES_MAX {
        let file = fs.create(draft)?;
        if let Err(error) = copy(source, file.as_ref()) {
            // The disk may be full.
            fs.remove(draft).ok();
            return Err(error);
        }

        match rename_open(fs, file.as_ref(), draft, path) {
            Err(error) if was_deleted(file.as_ref(), draft, &error) => {}
            renamed => return renamed.map(|()| file),
        }
    }
    Err(io::Error::other(format!("another process keeps deleting {draft:?}")))
}

/// Renames `file` from `draft` to `path`, and never publishes another file that has taken its name.
///
/// # Errors
/// Returns `NotFound` if `draft` does not name `file`, in which case nothing has changed. After any
/// other error, `path` may have changed.
pub fn rename_open(
    fs: &dyn FileSystem,
    file: &dyn File,
    draft: &Path,
    path: &Path,
) -> io::Result<()> {
    let lost = |kind, path| io::Error::new(kind, format!("{path:?} was deleted or replaced"));
    if file.name_status(draft) != NameStatus::Kept {
        return Err(lost(ErrorKind::NotFound, draft));
    }

    let renamed = fs.rename(draft, path);
    let is_published = file.name_status(path) == NameStatus::Kept;
    match renamed {
        Ok(()) if !is_published => Err(lost(ErrorKind::Other, path)),
        // NFS reports this if it sends a successful rename twice.
        Err(error) if error.kind() == ErrorKind::NotFound && is_published => Ok(()),
        other => other,
    }
}

/// Returns true if `error` from [`rename_open`] means that `file` was deleted before the rename.
fn was_deleted(file: &dyn File, draft: &Path, error: &io::Error) -> bool {
    error.kind() == ErrorKind::NotFound && file.name_status(draft) == NameStatus::Deleted
}

/// Copies all of `from` to the empty file `to`, and syncs it.
fn copy(from: &dyn File, to: &dyn File) -> io::Result<()> {
    let len = from.len()?;
    let mut buffer = vec![0; COPY_BYTES.value()];
    for offset in (0..len).step_by(buffer.len()) {
        let rest = usize::try_from(len - offset).unwrap_or(usize::MAX);
        let piece = &mut buffer[..COPY_BYTES.cap(rest)];
        from.read_exact_at(piece, offset)?;
        to.write_at(piece, offset)?;
    }
    to.sync_all()
}
