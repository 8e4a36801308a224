//! Gives each file and directory that root creates to the owner of the directory that holds it.
//! Otherwise one run as root would leave files that the member's own user cannot open.
//!
//! That user can change the directory at any time. So only an entry that was created here changes
//! its owner, through its handle, and never one that existed or that a symbolic link points to.

use std::fs;
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::Path;

use rustix::fs::{Access, AtFlags, Gid, Mode, OFlags, Uid};
use rustix::io::{Errno, retry_on_intr};

use super::location::Location;

/// A name in a directory of another user, as root sees it.
pub(super) struct ForeignName<'a> {
    dir: OwnedFd,
    name: &'a Path,
    pub(super) user: Uid,
    group: Gid,
}

impl<'a> ForeignName<'a> {
    /// Returns `None` unless this process is root and the directory of `at` is another user's.
    pub(super) fn of(at: &Location<'a>) -> Option<Self> {
        if !rustix::process::geteuid().is_root() {
            return None;
        }

        let name = Path::new(at.path.file_name()?);
        let dir = at.with_path(crate::names::parent(at.path)).directory_handle().ok()?;
        let status = rustix::fs::fstat(&dir).ok()?;
        let user = Uid::from_raw(status.st_uid);
        let group = Gid::from_raw(status.st_gid);

        // All users share a sticky directory, such as `/tmp`.
        let is_shared = Mode::from_raw_mode(status.st_mode).contains(Mode::SVTX);
        (!user.is_root() && !is_shared).then_some(Self { dir, name, user, group })
    }

    /// Creates and opens a file. Returns `None` if the name exists.
    pub(super) fn create_file(&self, flags: OFlags, mode: Mode) -> io::Result<Option<fs::File>> {
        match self.open(flags | OFlags::EXCL, mode) {
            Ok(file) => {
                self.give(&file);
                Ok(Some(file.into()))
            }
            Err(Errno::EXIST) => Ok(None),
            Err(errno) => Err(errno.into()),
        }
    }

    pub(super) fn create_dir(&self, mode: Mode) -> Result<(), Errno> {
        rustix::fs::mkdirat(&self.dir, self.name, mode)?;
        self.give(&self.open(OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW, mode)?);
        Ok(())
    }

    fn open(&self, flags: OFlags, mode: Mode) -> Result<OwnedFd, Errno> {
        retry_on_intr(|| rustix::fs::openat(&self.dir, self.name, flags | OFlags::CLOEXEC, mode))
    }

    /// Changes the owner if that is permitted. A container or an NFS server may forbid it.
    fn give(&self, created: &OwnedFd) {
        if rustix::fs::fchown(created, Some(self.user), Some(self.group)).is_err() {
            return;
        }

        // Without `CAP_DAC_OVERRIDE`, root would be locked out of its own file.
        let access = Access::READ_OK | Access::WRITE_OK;
        let checked = rustix::fs::accessat(self.dir.as_fd(), self.name, access, AtFlags::empty());
        if checked == Err(Errno::ACCESS) {
            rustix::fs::fchown(created, Some(Uid::ROOT), None).ok();
        }
    }
}
