//! Frees the blocks of large removed files one file at a time, on a background thread.
//!
//! The last close of a removed file frees all its blocks at once. On a file system that discards
//! them, that takes about a millisecond per megabyte. [`Reclaimer`] keeps such a file open, so that
//! the last close is its own.
//!
//! Invariant: a removed file is never changed, because another process may be copying it.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::thread::{self, Thread, ThreadId};

use parking_lot::Mutex;
use rustix::fs::{AtFlags, FileType, OFlags, Stat};

use super::location::{Location, kind};

/// Files up to this size are freed at once.
const SMALL_BYTES_MAX: u64 = 1 << 20;
/// Maximum number of removed files that are kept open. Further ones are freed at once.
const FILES_MAX: usize = 256;
/// Files are freed at once while the file system has less free space than this.
const AVAILABLE_BYTES_MIN: u64 = 2 << 30;

/// The device and inode number of a file.
type FileId = (u64, u64);

static FILES: Mutex<Files> =
    Mutex::new(Files { handles: BTreeMap::new(), removed: Vec::new(), reclaimers: Vec::new() });

struct Files {
    /// The number of handles of each open file.
    handles: BTreeMap<FileId, usize>,
    /// The files to free, oldest first.
    removed: Vec<RemovedFile>,
    /// The threads that own a [`Reclaimer`].
    reclaimers: Vec<Thread>,
}

struct RemovedFile {
    id: FileId,
    _file: fs::File,
}

/// Keeps a reclaimer from closing a file until it is dropped.
#[derive(Debug)]
pub(super) struct InUse(FileId);

impl InUse {
    pub(super) fn register(file: &fs::File) -> io::Result<Self> {
        let metadata = file.metadata()?;
        let this = Self((metadata.dev(), metadata.ino()));
        *FILES.lock().handles.entry(this.0).or_default() += 1;
        Ok(this)
    }
}

impl Drop for InUse {
    fn drop(&mut self) {
        if let Entry::Occupied(mut count) = FILES.lock().handles.entry(self.0) {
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

/// Removes the file `at`, which `entry` describes, and leaves its blocks to a reclaimer.
pub(super) fn remove(at: &Location<'_>, entry: &Stat) -> io::Result<()> {
    let bytes = u64::try_from(entry.st_size).unwrap_or(0);
    let is_large = kind(entry) == FileType::RegularFile && bytes > SMALL_BYTES_MAX;
    if !is_large || FILES.lock().reclaimers.is_empty() {
        return at.unlink(AtFlags::empty());
    }
    let file = at.open(OFlags::RDONLY).ok().filter(has_space);
    at.unlink(AtFlags::empty())?;

    let Some(file) = file else { return Ok(()) };
    let Ok(metadata) = file.metadata() else { return Ok(()) };
    let mut files = FILES.lock();
    if files.removed.len() < FILES_MAX && !files.reclaimers.is_empty() {
        files.removed.push(RemovedFile { id: (metadata.dev(), metadata.ino()), _file: file });
        files.reclaimers.iter().for_each(Thread::unpark);
    }
    Ok(())
}

/// While this exists, removing a large file does not free its blocks. It unparks the thread that
/// started the reclaimer, which must call [`Reclaimer::step`] until it is idle.
#[derive(Debug)]
pub struct Reclaimer(ThreadId);

impl Reclaimer {
    /// Starts deferring the release of removed files in this process.
    #[must_use]
    pub fn start() -> Self {
        FILES.lock().reclaimers.push(thread::current());
        Self(thread::current().id())
    }

    /// Returns true if no removed file is waiting.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        FILES.lock().removed.is_empty()
    }

    /// Frees one file. Returns false if no file can be freed now.
    pub fn step(&mut self) -> bool {
        let unused = {
            let Files { handles, removed, .. } = &mut *FILES.lock();
            let at = removed.iter().position(|file| !handles.contains_key(&file.id));
            at.map(|at| removed.remove(at))
        };
        // The file is closed here, outside the lock.
        unused.is_some()
    }
}

impl Drop for Reclaimer {
    fn drop(&mut self) {
        let mut files = FILES.lock();
        files.reclaimers.retain(|thread| thread.id() != self.0);
        let closed =
            if files.reclaimers.is_empty() { std::mem::take(&mut files.removed) } else { vec![] };
        drop(files);
        drop(closed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{FileSystem, OpenMode, OsFs};

    #[test]
    fn removed_file_stays_whole_for_other_readers() {
        let dir = std::env::temp_dir().join(format!("quoin-reclaim-{}", std::process::id()));
        OsFs.create_dir_all(&dir).unwrap();
        let path = dir.join("segment");
        let length = 4 * SMALL_BYTES_MAX;
        OsFs.create(&path).unwrap().set_len(length).unwrap();
        let copier = fs::File::open(&path).unwrap();
        let mut reclaimer = Reclaimer::start();

        let handle = OsFs.open(&path, OpenMode::Read).unwrap();
        OsFs.remove(&path).unwrap();
        assert!(!reclaimer.step(), "the last close must be the reclaimer's");
        drop(handle);
        assert_eq!(reclaimer.step(), has_space(&copier));

        assert!(FILES.lock().removed.is_empty());
        assert_eq!(copier.metadata().unwrap().len(), length);
        OsFs.remove(&dir).unwrap();
    }
}
