//! The real file system.
//!
//! Every sync goes through the standard library, which uses `F_FULLFSYNC` on macOS.

use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

use crate::{File, FileSystem, HeldSpace, Lock, NameStatus, OpenMode};

mod lock;
mod reclaim;
mod space;

use reclaim::InUse;
pub use reclaim::Reclaimer;

/// Only the owner may access a member's directories and files.
const DIR_MODE: u32 = 0o700;
const FILE_MODE: u32 = 0o600;

/// The operating system's file system. Its locks also exclude etcd.
#[derive(Clone, Copy, Debug, Default)]
pub struct OsFs;

impl FileSystem for OsFs {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        // The mode applies only to new directories. Existing ones keep the mode the operator chose.
        fs::DirBuilder::new().recursive(true).mode(DIR_MODE).create(path)
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn File>> {
        let mut options = fs::OpenOptions::new();
        options.read(true).write(true).create(true).truncate(true).mode(FILE_MODE);
        OsFile::open(&options, path)
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>> {
        let mut options = fs::OpenOptions::new();
        match mode {
            OpenMode::Read => options.read(true),
            OpenMode::ReadWrite => options.read(true).write(true),
            OpenMode::OrCreate => options.read(true).write(true).create(true).mode(FILE_MODE),
        };
        OsFile::open(&options, path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        // A link to a symbolic link would not keep the data alive.
        if !fs::symlink_metadata(from)?.is_file() {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        fs::hard_link(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        // Do not follow symlinks: remove the link, not the directory that it points to.
        let metadata = fs::symlink_metadata(path)?;
        if metadata.is_dir() { fs::remove_dir(path) } else { reclaim::remove(path, &metadata) }
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(dir)? {
            // quoin's file names are all UTF-8. Convert other names lossily, so that a stray file
            // matches nothing instead of preventing startup.
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        names.sort_unstable();
        Ok(names)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        // A directory is synced through a read-only descriptor.
        fs::File::open(dir)?.sync_all()
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        // A failed lookup must be an error rather than `false`, or the caller would create a new
        // log or store in place of the existing one.
        path.try_exists()
    }

    fn available_bytes(&self, path: &Path) -> u64 {
        space::available_bytes(rustix::fs::statvfs(path))
    }

    fn volume(&self, path: &Path) -> u64 {
        fs::metadata(path).map_or(0, |metadata| metadata.dev())
    }

    fn hold_space(&self, dir: &Path) -> io::Result<Box<dyn HeldSpace>> {
        Ok(space::hold(quoin_platform::unnamed_file(dir)?))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Lock>> {
        Ok(Box::new(lock::OsLock::acquire(path)?))
    }
}

#[derive(Debug)]
struct OsFile {
    file: fs::File,
    _in_use: InUse,
}

impl OsFile {
    fn open(options: &fs::OpenOptions, path: &Path) -> io::Result<Box<dyn File>> {
        let file = options.open(path)?;
        Ok(Box::new(Self { _in_use: InUse::register(&file)?, file }))
    }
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
        Ok(Box::new(lock::OsLock::of(self.file.try_clone()?)?))
    }

    fn name_status(&self, path: &Path) -> NameStatus {
        name_status(&self.file, path)
    }
}

/// Compares `file` with the file at `path`. Both are looked up each time, because some file systems
/// change an inode number with a rename.
fn name_status(file: &fs::File, path: &Path) -> NameStatus {
    use io::ErrorKind::{NotADirectory, NotFound};
    let Ok(open) = file.metadata() else { return NameStatus::Kept };
    let is_kept = match fs::metadata(path) {
        Ok(named) => (named.dev(), named.ino()) == (open.dev(), open.ino()),
        Err(error) => !matches!(error.kind(), NotFound | NotADirectory),
    };

    if is_kept {
        NameStatus::Kept
    } else if file.metadata().is_ok_and(|open| open.nlink() == 0) {
        NameStatus::Deleted
    } else {
        NameStatus::Elsewhere
    }
}
