//! Frees the blocks of large removed files a few at a time.
//!
//! The last close of a removed file frees all its blocks at once. On a file system that discards
//! them, that blocks the device, and with it the WAL, for about a millisecond per megabyte.
//! [`Reclaimer`] keeps such a file open and truncates it in steps instead.
//!
//! Invariant: a file is truncated only if it has no name left and no [`OsFs`](super::OsFs) handle.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Bytes freed in one step. Files up to this size are freed at once.
const STEP_BYTES: u64 = 1 << 20;
/// The step grows by `STEP_BYTES` for each multiple of this that is waiting to be freed.
const BACKLOG_BYTES: u64 = 1 << 30;
/// Maximum number of removed files that are kept open. Further ones are freed at once.
const FILES_MAX: usize = 256;
/// Files are freed at once while the file system has less free space than this.
const AVAILABLE_BYTES_MIN: u64 = 2 << 30;

/// The device and inode number of a file.
type FileId = (u64, u64);

static FILES: Mutex<Files> =
    Mutex::new(Files { handles: BTreeMap::new(), removed: Vec::new(), reclaimers: 0 });

struct Files {
    /// The number of handles of each open file.
    handles: BTreeMap<FileId, usize>,
    /// The files to free, oldest first.
    removed: Vec<RemovedFile>,
    reclaimers: usize,
}

struct RemovedFile {
    id: FileId,
    file: fs::File,
    length: u64,
}

fn files() -> MutexGuard<'static, Files> {
    FILES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Keeps a file from being truncated until it is dropped.
#[derive(Debug)]
pub(super) struct InUse(FileId);

impl InUse {
    /// Registers `file`, which was just opened at `path`.
    pub(super) fn register(file: &fs::File, path: &Path) -> io::Result<Self> {
        let metadata = file.metadata()?;
        let this = Self((metadata.dev(), metadata.ino()));
        *files().handles.entry(this.0).or_default() += 1;
        // A file that was removed before the registration may already be truncated.
        if file.metadata()?.nlink() == 0 && !path.try_exists()? {
            return Err(io::ErrorKind::NotFound.into());
        }
        Ok(this)
    }
}

impl Drop for InUse {
    fn drop(&mut self) {
        if let Entry::Occupied(mut count) = files().handles.entry(self.0) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }
}

/// Returns true if the file system of `file` can afford to free it slowly.
fn has_space(file: &fs::File) -> bool {
    let space = rustix::fs::fstatvfs(file);
    space.is_ok_and(|space| space.f_bavail.saturating_mul(space.f_frsize) >= AVAILABLE_BYTES_MIN)
}

/// Removes the file at `path`, which has `metadata`, and leaves its blocks to a reclaimer.
pub(super) fn remove(path: &Path, metadata: &fs::Metadata) -> io::Result<()> {
    let is_wanted = metadata.is_file() && metadata.len() > STEP_BYTES && files().reclaimers > 0;
    let file = is_wanted.then(|| fs::OpenOptions::new().write(true).open(path).ok()).flatten();
    fs::remove_file(path)?;
    let Some(file) = file.filter(has_space) else { return Ok(()) };
    let Some(metadata) = file.metadata().ok().filter(|it| it.nlink() == 0) else { return Ok(()) };
    // Otherwise a crash could bring the name back, with a truncated file behind it.
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    if fs::File::open(parent.unwrap_or(Path::new("."))).and_then(|it| it.sync_all()).is_err() {
        return Ok(());
    }
    let mut files = files();
    if files.removed.len() < FILES_MAX && files.reclaimers > 0 {
        let (id, length) = ((metadata.dev(), metadata.ino()), metadata.len());
        files.removed.push(RemovedFile { id, file, length });
    }
    Ok(())
}

/// While this exists, removing a large file does not free its blocks. The owner must call
/// [`Reclaimer::step`] regularly.
#[derive(Debug)]
pub struct Reclaimer(());

impl Reclaimer {
    /// Starts deferring the release of removed files in this process.
    #[must_use]
    pub fn start() -> Self {
        files().reclaimers += 1;
        Self(())
    }

    /// Frees part of one file. Returns false if no file can be freed now.
    pub fn step(&mut self) -> bool {
        let (mut removed, backlog) = {
            let Files { handles, removed, .. } = &mut *files();
            let is_unused = |file: &RemovedFile| !handles.contains_key(&file.id);
            let backlog: u64 = removed.iter().filter(|it| is_unused(it)).map(|it| it.length).sum();
            let Some(at) = removed.iter().position(is_unused) else { return false };
            (removed.remove(at), backlog)
        };
        removed.length = removed.length.saturating_sub(STEP_BYTES * (1 + backlog / BACKLOG_BYTES));
        // After an error, closing the file frees the rest.
        if removed.length > 0
            && has_space(&removed.file)
            && removed.file.set_len(removed.length).is_ok()
        {
            files().removed.insert(0, removed);
        }
        true
    }
}

impl Drop for Reclaimer {
    fn drop(&mut self) {
        let mut files = files();
        files.reclaimers -= 1;
        let closed =
            if files.reclaimers == 0 { std::mem::take(&mut files.removed) } else { vec![] };
        drop(files);
        drop(closed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{FileSystem, OpenMode, OsFs};

    #[test]
    fn only_files_without_names_and_handles_are_truncated() {
        let dir = std::env::temp_dir().join(format!("quoin-reclaim-{}", std::process::id()));
        OsFs.create_dir_all(&dir).unwrap();
        let [first, second] = ["first", "second"].map(|name| dir.join(name));
        let length = 4 * STEP_BYTES;
        OsFs.create(&first).unwrap().set_len(length).unwrap();
        OsFs.link(&first, &second).unwrap();
        let observer = fs::File::open(&first).unwrap();
        let mut reclaimer = Reclaimer::start();
        let mut length_after = |steps| {
            (0..steps).for_each(|_| _ = reclaimer.step());
            observer.metadata().unwrap().len()
        };
        OsFs.remove(&first).unwrap();
        assert_eq!(length_after(10), length, "the file has another name");
        let handle = OsFs.open(&second, OpenMode::Read).unwrap();
        OsFs.remove(&second).unwrap();
        assert_eq!(length_after(10), length, "the file is open");
        drop(handle);
        let freed = if has_space(&observer) { STEP_BYTES } else { 0 };
        assert_eq!(length_after(1), length - freed);
        length_after(3);
        assert!(files().removed.is_empty());
        OsFs.remove(&dir).unwrap();
    }
}
