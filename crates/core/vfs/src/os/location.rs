//! Resolves a path to a directory handle and a name below it, the arguments of `openat` and the
//! related system calls.

use std::fs;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;

use quoin_platform::file_identity;
use rustix::fs::{AtFlags, CWD, FileType, Mode, OFlags, Stat};
use rustix::io::{Errno, retry_on_intr};

use super::owner::{ForeignName, Heir};
use crate::NameStatus;
use crate::anchors::Anchors;

/// Only the owner may access a member's directories and files.
const DIR_MODE: Mode = Mode::RWXU;
const FILE_MODE: Mode = Mode::RUSR.union(Mode::WUSR);

pub(super) type OsAnchors = Anchors<Arc<OwnedFd>>;

/// A path below an anchored directory, or else as the process would resolve it.
pub(super) struct Location<'a> {
    anchor: Option<Arc<OwnedFd>>,
    pub(super) path: &'a Path,
    /// The owner of the member's data directory, if root works on another user's.
    pub(super) member: Option<Heir>,
}

impl<'a> Location<'a> {
    /// Resolves `path`. Fails if it is an anchored directory that was deleted, which the kernel
    /// would still open as an empty one.
    pub(super) fn of(anchors: &OsAnchors, path: &'a Path) -> Result<Self, Errno> {
        let Some((anchor, rest)) = anchors.resolve(path) else {
            return Ok(Self { anchor: None, path, member: None });
        };
        if !rest.as_os_str().is_empty() {
            return Ok(Self { anchor: Some(anchor), path: rest, member: None });
        }

        // Some network file systems report no links for any directory, so check the name too.
        let is_unlinked = rustix::fs::fstat(&anchor).is_ok_and(|open| open.st_nlink == 0);
        if is_unlinked && name_status(&anchor, &Anchors::DISABLED, path) == NameStatus::Deleted {
            return Err(Errno::NOENT);
        }
        Ok(Self { anchor: Some(anchor), path: Path::new("."), member: None })
    }

    /// Returns the location of another `path` from the same directory.
    pub(super) fn with_path<'b>(&self, path: &'b Path) -> Location<'b> {
        Location { anchor: self.anchor.clone(), path, member: self.member }
    }

    pub(super) fn base(&self) -> BorrowedFd<'_> {
        self.anchor.as_ref().map_or(CWD, AsFd::as_fd)
    }

    pub(super) fn open(&self, flags: OFlags) -> io::Result<fs::File> {
        if flags.contains(OFlags::CREATE)
            && let Some(name) = ForeignName::of(self)
            && let Some(file) = name.create_file(flags, FILE_MODE)?
        {
            return Ok(file);
        }

        let flags = flags | OFlags::CLOEXEC;
        Ok(retry_on_intr(|| rustix::fs::openat(self.base(), self.path, flags, FILE_MODE))?.into())
    }

    pub(super) fn directory_handle(&self) -> io::Result<OwnedFd> {
        quoin_platform::directory_handle(self.base(), self.path)
    }

    pub(super) fn stat(&self) -> Result<Stat, Errno> {
        rustix::fs::statat(self.base(), self.path, AtFlags::empty())
    }

    /// Like [`Self::stat`], but describes a symbolic link instead of its target.
    pub(super) fn stat_entry(&self) -> Result<Stat, Errno> {
        rustix::fs::statat(self.base(), self.path, AtFlags::SYMLINK_NOFOLLOW)
    }

    /// Asks about the volume of this location, with one of two forms of a system call.
    pub(super) fn ask_volume<T>(
        &self,
        by_path: impl Fn(&Path) -> Result<T, Errno>,
        by_handle: impl Fn(BorrowedFd<'_>) -> Result<T, Errno>,
    ) -> Result<T, Errno> {
        let Some(anchor) = &self.anchor else { return by_path(self.path) };
        if self.path == Path::new(".") {
            return by_handle(anchor.as_fd());
        }

        // A subdirectory may be a mount point.
        match self.directory_handle() {
            Ok(dir) => by_handle(dir.as_fd()),
            Err(_) => by_handle(anchor.as_fd()),
        }
    }

    pub(super) fn create_dir(&self) -> Result<(), Errno> {
        match ForeignName::of(self) {
            Some(name) => name.create_dir(DIR_MODE),
            None => rustix::fs::mkdirat(self.base(), self.path, DIR_MODE),
        }
    }

    /// Creates the missing directories up to the anchor. Existing ones keep their mode.
    pub(super) fn create_dir_all(&self) -> Result<(), Errno> {
        let dirs = self.path.ancestors().filter(|dir| !dir.as_os_str().is_empty());
        let dirs: Vec<Self> = dirs.map(|path| self.with_path(path)).collect();
        let is_missing = |dir: &&Self| dir.stat().err() == Some(Errno::NOENT);
        let missing_parents = dirs.iter().skip(1).take_while(is_missing).count();

        for dir in dirs.iter().take(1 + missing_parents).rev() {
            match dir.create_dir() {
                Err(_) if dir.stat().is_ok_and(|found| kind(&found) == FileType::Directory) => {}
                other => other?,
            }
        }
        Ok(())
    }

    pub(super) fn unlink(&self, flags: AtFlags) -> io::Result<()> {
        Ok(rustix::fs::unlinkat(self.base(), self.path, flags)?)
    }
}

/// Compares `file` with the file at `path`. Both are looked up each time, because some file systems
/// change an inode number with a rename.
pub(super) fn name_status(file: impl AsFd, anchors: &OsAnchors, path: &Path) -> NameStatus {
    let Ok(open) = file_identity(file.as_fd(), Path::new("")) else { return NameStatus::Kept };
    let named = Location::of(anchors, path).and_then(|at| file_identity(at.base(), at.path));
    let is_kept = match named {
        Ok(named) => named == open,
        Err(errno) => !matches!(errno, Errno::NOENT | Errno::NOTDIR),
    };

    if is_kept {
        NameStatus::Kept
    } else if rustix::fs::fstat(&file).is_ok_and(|open| open.st_nlink == 0) {
        NameStatus::Deleted
    } else {
        NameStatus::Elsewhere
    }
}

pub(super) fn is_same(one: &Stat, other: &Stat) -> bool {
    (one.st_dev, one.st_ino) == (other.st_dev, other.st_ino)
}

pub(super) fn kind(stat: &Stat) -> FileType {
    FileType::from_raw_mode(stat.st_mode)
}
