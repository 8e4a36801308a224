//! A temporary local directory for staging snapshot uploads and downloads.
//!
//! By default, a write fails if it would leave less than [`RESERVED_BYTES`] free. The directory
//! often shares a disk with a member, whose disk budget may ask for more.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quoin_gocompat::size;
use quoin_vfs::{FileSystem, Lock, OsFs, UnnamedFs};

use crate::error::Error;

/// Name of the scratch directory inside a data directory that is being restored.
pub const RESTORE_SCRATCH: &str = "restore.tmp";

const RESERVED_BYTES: u64 = 512 << 20;
/// Files are synced after this many bytes, so that a WAL sync never waits behind one large flush.
const SYNC_BYTES: usize = 4 << 20;
/// Maximum directory depth that a cleanup removes. A restore creates three levels.
const DEPTH_MAX: usize = 16;

/// An exclusively locked temporary directory, removed on drop.
#[derive(Debug)]
pub struct Scratch {
    fs: Arc<dyn FileSystem>,
    path: PathBuf,
    reserved_bytes: u64,
    _lock: Box<dyn Lock>,
}

impl Scratch {
    /// Creates and locks the directory. Its files exist only in [`Self::fs`], so that a killed
    /// process leaves no data behind.
    ///
    /// # Errors
    /// Fails on I/O errors, or if another process holds the lock.
    pub fn create(path: &Path) -> Result<Self, Error> {
        Self::create_in(Arc::new(UnnamedFs::new(Arc::new(OsFs))), path)
    }

    /// Creates and locks the directory in `fs`. Empties it if a killed process left files behind.
    ///
    /// # Errors
    /// See [`Self::create`].
    pub fn create_in(fs: Arc<dyn FileSystem>, path: &Path) -> Result<Self, Error> {
        let lock = lock_empty_dir(fs.as_ref(), path).map_err(|error| failed(path, &error))?;
        Ok(Self { fs, path: path.to_owned(), reserved_bytes: RESERVED_BYTES, _lock: lock })
    }

    /// Disables the free space reserve. Restores use this, because no member is running on the disk
    /// yet.
    #[must_use]
    pub fn without_reserve(mut self) -> Self {
        self.reserved_bytes = 0;
        self
    }

    /// Keeps at least `bytes` free.
    #[must_use]
    pub fn with_reserve(mut self, bytes: u64) -> Self {
        self.reserved_bytes = self.reserved_bytes.max(bytes);
        self
    }

    /// Returns the path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the file system that has the files of the directory.
    pub fn fs(&self) -> &Arc<dyn FileSystem> {
        &self.fs
    }

    /// Checks that `bytes` more fit.
    ///
    /// # Errors
    /// Fails if they would leave less than the reserved free space.
    pub fn check_space(&self, bytes: u64) -> Result<(), Error> {
        let path = &self.path;
        let free = self.fs.available_bytes(path);
        if free >= bytes.saturating_add(self.reserved_bytes) {
            return Ok(());
        }

        let free = size(free);
        let needed = size(bytes);
        let reserved = size(self.reserved_bytes);
        Err(Error::Local(format!(
            "{path:?} has {free} free, but {needed} more are needed and {reserved} must stay free; \
             free some space or use another directory"
        )))
    }

    /// Writes `chunks` to the file `name` and returns its path.
    ///
    /// # Errors
    /// Fails with the first error of `chunks`, or if the file cannot be written or does not fit.
    pub fn write<B: AsRef<[u8]>>(
        &self,
        name: &str,
        chunks: impl Iterator<Item = Result<B, Error>>,
    ) -> Result<PathBuf, Error> {
        let path = self.path.join(name);
        let io = |error| failed(&path, &error);
        let file = self.fs.create(&path).map_err(io)?;

        let mut offset = 0;
        let mut unsynced_bytes = 0;
        for chunk in chunks {
            let chunk = chunk?;
            file.write_at(chunk.as_ref(), offset).map_err(io)?;
            offset += chunk.as_ref().len() as u64;
            unsynced_bytes += chunk.as_ref().len();

            if unsynced_bytes >= SYNC_BYTES {
                unsynced_bytes = 0;
                file.sync_data().map_err(io)?;
                self.check_space(SYNC_BYTES as u64)?;
            }
        }
        Ok(path)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // Ignore errors: the next `create` removes any leftovers.
        remove_contents(self.fs.as_ref(), &self.path, DEPTH_MAX).ok();
        self.fs.remove(&self.path).ok();
    }
}

/// Creates the directory if necessary, locks it and empties it.
fn lock_empty_dir(fs: &dyn FileSystem, path: &Path) -> io::Result<Box<dyn Lock>> {
    fs.create_dir_all(path)?;
    // In a shared temporary directory, another user could have created this path in advance.
    if !fs.is_owned(path)? {
        return Err(io::Error::other("it is a symbolic link or is owned by another user"));
    }

    let lock = fs.lock(path).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => io::Error::other("another process is using it"),
        _ => error,
    })?;
    remove_contents(fs, path, DEPTH_MAX)?;
    Ok(lock)
}

/// Empties `dir`, down to `depth` levels of subdirectories. Follows no symbolic link.
fn remove_contents(fs: &dyn FileSystem, dir: &Path, depth: usize) -> io::Result<()> {
    for name in fs.list(dir)? {
        let path = dir.join(name);
        match fs.remove(&path) {
            Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty && depth > 0 => {
                remove_contents(fs, &path, depth - 1)?;
                fs.remove(&path)?;
            }
            other => other?,
        }
    }
    Ok(())
}

pub(crate) fn failed(path: &Path, error: &io::Error) -> Error {
    Error::Local(format!("cannot use {path:?}: {error}"))
}
