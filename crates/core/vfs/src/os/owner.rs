//! Decides who gets the files and directories that root creates, and gives them to that user.
//! Otherwise one run as root would leave files that the member's own user cannot open.
//!
//! A new entry goes to the owner of the directory that holds it, if that is the owner of the
//! existing data directory or a system account. Any other directory, such as a home, does not show
//! who runs the member.
//!
//! That user can change the directory at any time. So only an entry that was created here changes
//! its owner, through its handle, and never one that existed or that a symbolic link points to.

use std::fs;
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::Path;
use std::sync::OnceLock;

use quoin_platform::FIRST_LOGIN_UID;
use rustix::fs::{Access, AtFlags, CWD, Gid, Mode, OFlags, Stat, Uid};
use rustix::io::{Errno, retry_on_intr};

use super::location::Location;

/// The IDs that a user namespace or NFS shows for an owner that it cannot map.
const OVERFLOW_UIDS: [u32; 2] = [65534, u32::MAX - 1];

static FIRST_HEIR: OnceLock<u32> = OnceLock::new();

/// A user who gets the files that root creates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Heir {
    user: Uid,
    group: Gid,
}

/// A name in a directory of an [`Heir`], as root sees it.
pub(super) struct ForeignName<'a> {
    dir: OwnedFd,
    name: &'a Path,
    heir: Heir,
}

impl Heir {
    /// Returns who gets a data directory that root fills: its owner, or else that of its nearest
    /// existing parent, if that is a system account.
    #[must_use]
    pub fn of_data_dir(dir: &Path) -> Option<Self> {
        let dir = std::path::absolute(dir).ok()?;
        let parent = dir.ancestors().skip(1).find_map(|dir| rustix::fs::stat(dir).ok());
        Self::of_existing(&dir).or(parent.and_then(|parent| Self::of(&parent, None)))
    }

    /// Returns the ID of the user to whom this process has given its first file, if any.
    #[must_use]
    pub fn first() -> Option<u32> {
        FIRST_HEIR.get().copied()
    }

    /// Gives `path` to this user. Follows no symbolic link.
    ///
    /// # Errors
    /// Fails if the system forbids that.
    pub fn give(self, path: &Path) -> io::Result<()> {
        let flags = AtFlags::SYMLINK_NOFOLLOW;
        rustix::fs::chownat(CWD, path, Some(self.user), Some(self.group), flags)?;
        FIRST_HEIR.get_or_init(|| self.user.as_raw());
        Ok(())
    }

    /// Returns the owner of a data directory, if that exists.
    pub(super) fn of_existing(data_dir: &Path) -> Option<Self> {
        let status = rustix::fs::stat(data_dir).ok()?;
        // Such an ID is a real user only if a member has already run as that one.
        let has_run =
            rustix::fs::stat(data_dir.join("member")).is_ok_and(|it| it.st_uid == status.st_uid);
        let is_known = has_run || !OVERFLOW_UIDS.contains(&status.st_uid);
        Self::of(&status, is_known.then(|| Uid::from_raw(status.st_uid)))
    }

    /// Returns the owner of a directory, if this process is root and the owner inherits its files.
    fn of(dir: &Stat, member_user: Option<Uid>) -> Option<Self> {
        let user = Uid::from_raw(dir.st_uid);
        let is_service = dir.st_uid < FIRST_LOGIN_UID || member_user == Some(user);
        // All users share a sticky directory, such as `/tmp`.
        let is_shared = Mode::from_raw_mode(dir.st_mode).contains(Mode::SVTX);

        let inherits =
            rustix::process::geteuid().is_root() && is_service && !user.is_root() && !is_shared;
        inherits.then_some(Self { user, group: Gid::from_raw(dir.st_gid) })
    }
}

impl<'a> ForeignName<'a> {
    /// Returns `None` unless this process is root and the directory of `at` is an [`Heir`]'s.
    pub(super) fn of(at: &Location<'a>) -> Option<Self> {
        if !rustix::process::geteuid().is_root() {
            return None;
        }

        let name = Path::new(at.path.file_name()?);
        let dir = at.with_path(crate::names::parent(at.path)).directory_handle().ok()?;
        let heir = Heir::of(&rustix::fs::fstat(&dir).ok()?, at.member.map(|member| member.user))?;
        Some(Self { dir, name, heir })
    }

    /// Returns the user who gets the entry.
    pub(super) fn user(&self) -> Uid {
        self.heir.user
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
        if rustix::fs::fchown(created, Some(self.heir.user), Some(self.heir.group)).is_err() {
            return;
        }

        // Without `CAP_DAC_OVERRIDE`, root would be locked out of its own file.
        let access = Access::READ_OK | Access::WRITE_OK;
        let checked = rustix::fs::accessat(self.dir.as_fd(), self.name, access, AtFlags::empty());
        if checked == Err(Errno::ACCESS) {
            rustix::fs::fchown(created, Some(Uid::ROOT), None).ok();
        } else {
            FIRST_HEIR.get_or_init(|| self.heir.user.as_raw());
        }
    }
}
