//! The real file system.
//!
//! Every sync goes through the standard library, which uses `F_FULLFSYNC` on macOS.

use std::fs;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use rustix::fs::{AtFlags, Dir, FileType, OFlags, Uid};
use rustix::io::Errno;

use crate::{File, FileSystem, Lock, NameStatus, OpenMode, ReservedSpace};

mod by_path;
mod location;
mod lock;
mod owner;
mod reclaim;
mod space;

pub use by_path::OsFs;
use location::{Location, OsAnchors, kind, name_status};
use owner::ForeignName;
pub use owner::Heir;
use reclaim::InUse;
pub use reclaim::Reclaimer;

/// The operating system's file system for a running member, which [anchors](FileSystem::anchor)
/// its directories. Clones share the anchors. Its locks also exclude etcd.
#[derive(Clone, Debug)]
pub struct AnchoredFs {
    anchors: OsAnchors,
    /// The owner of the data directory, if root works on another user's.
    member: Option<Heir>,
}

impl AnchoredFs {
    const UNANCHORED: Self = Self { anchors: OsAnchors::DISABLED, member: None };

    /// Returns the file system for one run of the member in `data_dir`, which need not exist.
    #[must_use]
    pub fn for_member(data_dir: &Path) -> Self {
        Self { anchors: OsAnchors::new(), member: Heir::of_existing(data_dir) }
    }

    /// Like [`Self::for_member`], but never anchors a directory, like [`OsFs`].
    #[must_use]
    pub fn for_tool(data_dir: &Path) -> Self {
        Self { member: Heir::of_existing(data_dir), ..Self::UNANCHORED }
    }

    fn locate<'a>(&self, path: &'a Path) -> Result<Location<'a>, Errno> {
        let mut at = Location::of(&self.anchors, path)?;
        at.member = self.member;
        Ok(at)
    }

    fn open_file(&self, path: &Path, flags: OFlags) -> io::Result<Box<dyn File>> {
        let file = self.locate(path)?.open(flags)?;
        let _in_use = InUse::register(&file)?;
        Ok(Box::new(OsFile { file, anchors: self.anchors.clone(), _in_use }))
    }
}

impl Default for AnchoredFs {
    fn default() -> Self {
        Self { anchors: OsAnchors::new(), member: None }
    }
}

impl FileSystem for AnchoredFs {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        Ok(self.locate(path)?.create_dir_all()?)
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn File>> {
        self.open_file(path, OFlags::RDWR | OFlags::CREATE | OFlags::TRUNC)
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>> {
        let flags = match mode {
            OpenMode::Read => OFlags::RDONLY,
            OpenMode::ReadWrite => OFlags::RDWR,
            OpenMode::OrCreate => OFlags::RDWR | OFlags::CREATE,
        };
        self.open_file(path, flags)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let from = self.locate(from)?;
        let to = self.locate(to)?;
        Ok(rustix::fs::renameat(from.base(), from.path, to.base(), to.path)?)
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        let from = self.locate(from)?;
        let to = self.locate(to)?;

        // A link to a symbolic link would not keep the data alive.
        if kind(&from.stat_entry()?) != FileType::RegularFile {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        Ok(rustix::fs::linkat(from.base(), from.path, to.base(), to.path, AtFlags::empty())?)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        // Do not follow symlinks: remove the link, not the directory that it points to.
        let at = self.locate(path)?;
        let entry = at.stat_entry()?;
        if kind(&entry) == FileType::Directory {
            at.unlink(AtFlags::REMOVEDIR)
        } else {
            reclaim::remove(&at, &entry)
        }
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in Dir::new(self.locate(dir)?.open(OFlags::RDONLY | OFlags::DIRECTORY)?)? {
            // quoin's file names are all UTF-8. Convert other names lossily, so that a stray file
            // matches nothing instead of preventing startup.
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }

        names.retain(|name| name != "." && name != "..");
        names.sort_unstable();
        Ok(names)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        // A directory is synced through a read-only descriptor.
        self.locate(dir)?.open(OFlags::RDONLY)?.sync_all()
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        // A failed lookup must be an error rather than `false`, or the caller would create a new
        // log or store in place of the existing one.
        match self.locate(path).and_then(|at| at.stat()) {
            Ok(_) => Ok(true),
            Err(Errno::NOENT) => Ok(false),
            Err(errno) => Err(errno.into()),
        }
    }

    fn is_owned(&self, path: &Path) -> io::Result<bool> {
        let at = self.locate(path)?;
        let entry = at.stat_entry()?;
        let owner = Uid::from_raw(entry.st_uid);

        let is_own = owner == rustix::process::geteuid();
        let is_given = ForeignName::of(&at).is_some_and(|name| name.user() == owner);
        Ok(kind(&entry) != FileType::Symlink && (is_own || is_given))
    }

    fn available_bytes(&self, path: &Path) -> u64 {
        self.locate(path).map_or(u64::MAX, |at| space::available_bytes(&at))
    }

    fn volume(&self, path: &Path) -> u64 {
        // The type of a device number differs between systems.
        let found = self.locate(path).and_then(|at| at.stat());
        found.map_or(0, |found| i128::from(found.st_dev) as u64)
    }

    fn reserve_space(&self, dir: &Path) -> io::Result<Box<dyn ReservedSpace>> {
        space::reserve(&self.locate(dir)?)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Lock>> {
        Ok(Box::new(lock::OsLock::acquire(&self.anchors, path)?))
    }

    fn anchor(&self, dir: &Path) -> io::Result<()> {
        if self.anchors.get(dir).is_none() {
            self.anchors.set(dir, Arc::new(self.locate(dir)?.directory_handle()?));
        }
        Ok(())
    }

    fn anchor_status(&self, dir: &Path) -> NameStatus {
        let Some(handle) = self.anchors.get(dir) else { return NameStatus::Kept };
        name_status(handle, &OsAnchors::DISABLED, dir)
    }

    fn recreate_dir(&self, dir: &Path) -> io::Result<()> {
        let (Some(parent), Some(name)) = (dir.parent(), dir.file_name()) else {
            return Err(io::ErrorKind::InvalidInput.into());
        };

        // `dir` itself would resolve to the deleted directory.
        let parent = self.locate(parent)?;
        let path = parent.path.join(name);
        let at = parent.with_path(&path);
        at.create_dir()?;
        self.anchors.set(dir, Arc::new(at.directory_handle()?));
        Ok(())
    }
}

#[derive(Debug)]
struct OsFile {
    file: fs::File,
    anchors: OsAnchors,
    _in_use: InUse,
}

impl File for OsFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.read_at(buf, offset)
    }

    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        // A single `pwrite` may be short, for example after a signal or on a nearly full disk.
        self.file.write_all_at(data, offset)
    }

    fn start_writeback(&self, offset: u64, len: u64) {
        quoin_platform::release_pages(&self.file, offset, len);
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.file.sync_all()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn lock(&self) -> io::Result<Box<dyn Lock>> {
        Ok(Box::new(lock::OsLock::of(self.file.try_clone()?, &self.anchors)?))
    }

    fn name_status(&self, path: &Path) -> NameStatus {
        name_status(&self.file, &self.anchors, path)
    }
}
