//! File locks that exclude both quoin and etcd.
//!
//! A regular file gets every kind of lock that etcd uses. NFS grants them only on a file that is
//! open for writing. The kernel releases them when the last descriptor closes, so a killed process
//! leaves no stale lock.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use rustix::fs::OFlags;

use super::location::{Location, OsAnchors, is_same, name_status};
use crate::{Lock, NameStatus};

/// An exclusive file lock, released when it is dropped.
#[derive(Debug)]
pub(super) struct OsLock {
    file: fs::File,
    anchors: OsAnchors,
}

impl OsLock {
    pub(super) fn acquire(anchors: &OsAnchors, path: &Path) -> io::Result<Self> {
        let at = Location::of(anchors, path)?;
        let lock = match at.open(OFlags::RDWR) {
            Ok(file) => Self::of(file, anchors)?,
            // Directories cannot be opened for writing, and tools also run on read-only mounts.
            Err(error) if is_not_writable(&error) => {
                let file = at.open(OFlags::RDONLY)?;
                match file.try_lock() {
                    Err(fs::TryLockError::WouldBlock) => return Err(ErrorKind::WouldBlock.into()),
                    // NFS rejects this lock. That is safe: the locks on a directory's files protect
                    // it, and a caller without write access cannot modify the file.
                    Ok(()) | Err(fs::TryLockError::Error(_)) => {
                        Self { file, anchors: anchors.clone() }
                    }
                }
            }
            Err(error) => return Err(error),
        };

        // The previous holder may have replaced the file between our open and our lock, in which
        // case it holds the lock on the new file.
        if lock.name_status(path) != NameStatus::Kept {
            return Err(ErrorKind::WouldBlock.into());
        }
        Ok(lock)
    }

    /// Locks a file that is open for writing.
    pub(super) fn of(file: fs::File, anchors: &OsAnchors) -> io::Result<Self> {
        quoin_platform::try_lock(&file)?;
        Ok(Self { file, anchors: anchors.clone() })
    }
}

impl Drop for OsLock {
    fn drop(&mut self) {
        quoin_platform::unlock(&self.file);
    }
}

impl Lock for OsLock {
    fn name_status(&self, path: &Path) -> NameStatus {
        name_status(&self.file, &self.anchors, path)
    }

    fn is_only_link(&self, path: &Path) -> bool {
        let Ok(locked) = rustix::fs::fstat(&self.file) else { return false };
        let named = Location::of(&self.anchors, path).and_then(|at| at.stat_entry());
        locked.st_nlink == 1 && named.is_ok_and(|named| is_same(&locked, &named))
    }

    fn invalidate_if_unlinked(&self, head: &[u8]) -> io::Result<()> {
        // A remaining link may be a hard-linked backup, which must stay intact.
        if self.file.metadata()?.nlink() == 0 { self.file.write_all_at(head, 0) } else { Ok(()) }
    }
}

fn is_not_writable(error: &io::Error) -> bool {
    use ErrorKind::{IsADirectory, PermissionDenied, ReadOnlyFilesystem};
    matches!(error.kind(), IsADirectory | PermissionDenied | ReadOnlyFilesystem)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::Scratch;

    fn acquire(path: &Path) -> io::Result<OsLock> {
        OsLock::acquire(&OsAnchors::DISABLED, path)
    }

    #[test]
    fn locks_on_files_and_directories_exclude_this_process() {
        let scratch = Scratch::new("kinds");
        fs::write(scratch.0.join("file"), "").unwrap();
        for path in [&scratch.0.join("file"), &scratch.0] {
            let lock = acquire(path).unwrap();
            assert_eq!(acquire(path).unwrap_err().kind(), ErrorKind::WouldBlock);
            drop(lock);
            acquire(path).unwrap();
        }
    }

    /// A child process has such a copy between `fork` and `exec`.
    #[test]
    fn copy_of_the_descriptor_does_not_keep_the_lock() {
        let scratch = Scratch::new("inherited");
        fs::write(scratch.0.join("file"), "").unwrap();
        for path in [&scratch.0.join("file"), &scratch.0] {
            let _copy = acquire(path).unwrap().file.try_clone().unwrap();
            acquire(path).unwrap();
        }
    }

    #[test]
    fn only_an_unlinked_file_is_invalidated() {
        let scratch = Scratch::new("unlinked");
        let (path, link) = (scratch.0.join("file"), scratch.0.join("link"));
        fs::write(&path, "data").unwrap();
        fs::hard_link(&path, &link).unwrap();
        let (lock, waiter) = (acquire(&path).unwrap(), fs::File::open(&path).unwrap());
        for (name, expected) in [(&path, b"data"), (&link, b"gone")] {
            fs::remove_file(name).unwrap();
            lock.invalidate_if_unlinked(b"gone").unwrap();
            let mut found = [0; 4];
            waiter.read_exact_at(&mut found, 0).unwrap();
            assert_eq!(&found, expected);
        }
    }
}
