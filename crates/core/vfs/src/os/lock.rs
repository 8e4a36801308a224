//! File locks that exclude both quoin and etcd.
//!
//! etcd locks its database with `flock`, and its WAL segments with open file description (OFD)
//! locks, falling back to `flock` where those are unsupported. On a local file system the two kinds
//! do not conflict, so a regular file gets both. NFS grants them only on a file that is open for
//! writing. The kernel releases both when the last descriptor closes, so a killed process leaves no
//! stale lock.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

use super::FILE_MODE;
use crate::Lock;

/// An exclusive file lock, released when the file is closed.
#[derive(Debug)]
pub(super) struct OsLock(fs::File);

impl OsLock {
    pub(super) fn acquire(path: &Path) -> io::Result<Self> {
        let mut options = fs::OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(FILE_MODE);
        let file = match options.open(path) {
            Ok(file) => {
                file.try_lock()?;
                lock_description(&file)?;
                file
            }
            // Directories cannot be opened for writing, and tools also run on read-only mounts.
            Err(error) if is_not_writable(&error) && path.exists() => {
                let file = fs::File::open(path)?;
                match file.try_lock() {
                    Err(fs::TryLockError::WouldBlock) => return Err(ErrorKind::WouldBlock.into()),
                    // NFS rejects this lock. That is safe: the locks on a directory's files protect
                    // it, and a caller without write access cannot modify the file.
                    Ok(()) | Err(fs::TryLockError::Error(_)) => file,
                }
            }
            Err(error) => return Err(error),
        };
        // The previous holder may have replaced the file between our open and our lock, in which
        // case it holds the lock on the new file.
        let (locked, named) = (file.metadata()?, fs::metadata(path)?);
        if (locked.dev(), locked.ino()) != (named.dev(), named.ino()) {
            return Err(ErrorKind::WouldBlock.into());
        }
        Ok(Self(file))
    }
}

impl Lock for OsLock {
    fn invalidate_if_unlinked(&self, head: &[u8]) -> io::Result<()> {
        // A remaining link may be a hard-linked backup, which must stay intact.
        if self.0.metadata()?.nlink() == 0 { self.0.write_all_at(head, 0) } else { Ok(()) }
    }
}

fn is_not_writable(error: &io::Error) -> bool {
    use ErrorKind::{IsADirectory, PermissionDenied, ReadOnlyFilesystem};
    matches!(error.kind(), IsADirectory | PermissionDenied | ReadOnlyFilesystem)
}

/// Takes an OFD write lock on the whole file.
#[cfg(target_os = "linux")]
fn lock_description(file: &fs::File) -> io::Result<()> {
    use nix::errno::Errno;
    use nix::fcntl::{FcntlArg, fcntl};
    use nix::libc;

    let whole_file = libc::flock {
        l_type: libc::F_WRLCK as libc::c_short,
        l_whence: libc::SEEK_SET as libc::c_short,
        l_start: 0,
        l_len: 0,
        l_pid: 0,
    };
    match fcntl(file, FcntlArg::F_OFD_SETLK(&whole_file)) {
        // EINVAL means that the kernel has no OFD locks, in which case etcd uses `flock`.
        Ok(_) | Err(Errno::EINVAL) => Ok(()),
        Err(Errno::EAGAIN | Errno::EACCES) => Err(ErrorKind::WouldBlock.into()),
        Err(errno) => Err(errno.into()),
    }
}

/// Does nothing, because etcd uses only `flock` on other systems.
#[cfg(not(target_os = "linux"))]
fn lock_description(_: &fs::File) -> io::Result<()> {
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::Scratch;

    #[test]
    #[cfg(target_os = "linux")]
    fn lock_conflicts_with_flock_and_ofd_locks() {
        let scratch = Scratch::new("kinds");
        let path = scratch.0.join("file");
        drop(OsLock::acquire(&path).unwrap());
        let flock = |file: &fs::File| file.try_lock().map_err(io::Error::from);
        for take in [flock, lock_description] {
            let other = fs::OpenOptions::new().write(true).open(&path).unwrap();
            let lock = OsLock::acquire(&path).unwrap();
            assert_eq!(take(&other).unwrap_err().kind(), ErrorKind::WouldBlock);
            drop(lock);
            take(&other).unwrap();
            assert_eq!(OsLock::acquire(&path).unwrap_err().kind(), ErrorKind::WouldBlock);
        }
    }

    #[test]
    fn only_an_unlinked_file_is_invalidated() {
        let scratch = Scratch::new("unlinked");
        let (path, link) = (scratch.0.join("file"), scratch.0.join("link"));
        fs::write(&path, "data").unwrap();
        fs::hard_link(&path, &link).unwrap();
        let (lock, waiter) = (OsLock::acquire(&path).unwrap(), fs::File::open(&path).unwrap());
        for (name, expected) in [(&path, b"data"), (&link, b"gone")] {
            fs::remove_file(name).unwrap();
            lock.invalidate_if_unlinked(b"gone").unwrap();
            let mut found = [0; 4];
            waiter.read_exact_at(&mut found, 0).unwrap();
            assert_eq!(&found, expected);
        }
    }
}
