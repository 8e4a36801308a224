//! A temporary local directory for staging snapshot uploads and downloads.
//!
//! By default, a write fails if it would leave less than [`RESERVED_BYTES`] free. The directory
//! often shares a disk with a member, whose disk budget may ask for more.

use std::fs::{File, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use quoin_gocompat::size;
use quoin_vfs::{FileSystem, OsFs};

use crate::error::Error;

/// Name of the scratch directory inside a data directory that is being restored.
pub const RESTORE_SCRATCH: &str = "restore.tmp";

const RESERVED_BYTES: u64 = 512 << 20;
/// Files are synced after this many bytes, so that a WAL sync never waits behind one large flush.
const SYNC_BYTES: usize = 4 << 20;

/// An exclusively locked temporary directory, removed on drop.
#[derive(Debug)]
pub struct Scratch {
    path: PathBuf,
    reserved_bytes: u64,
    _lock: File,
}

impl Scratch {
    /// Creates and locks the directory. Empties it if a killed process left files behind.
    ///
    /// # Errors
    /// Fails on I/O errors, or if another process holds the lock.
    pub fn create(path: &Path) -> Result<Self, Error> {
        let create = || {
            OsFs.create_dir_all(path)?;
            // In a shared temporary directory, another user could have created this path in
            // advance.
            let found = path.symlink_metadata()?;
            if found.is_symlink() || found.uid() != rustix::process::geteuid().as_raw() {
                return Err(io::Error::other("it is a symbolic link or is owned by another user"));
            }
            let lock = File::open(path)?;
            lock.try_lock().map_err(|error| match error {
                TryLockError::WouldBlock => io::Error::other("another process is using it"),
                TryLockError::Error(error) => error,
            })?;
            for entry in std::fs::read_dir(path)? {
                let left = entry?.path();
                std::fs::remove_file(&left).or_else(|_| std::fs::remove_dir_all(&left))?;
            }
            Ok(Self { path: path.to_owned(), reserved_bytes: RESERVED_BYTES, _lock: lock })
        };
        create().map_err(|error| failed(path, &error))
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

    /// Fails if writing `bytes` more would leave less than the reserved free space.
    ///
    /// # Errors
    /// Also fails if the free space cannot be determined.
    pub fn check_space(&self, bytes: u64) -> Result<(), Error> {
        let path = &self.path;
        let disk = rustix::fs::statvfs(path).map_err(|error| failed(path, &error.into()))?;
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        if free >= bytes.saturating_add(self.reserved_bytes) {
            return Ok(());
        }
        let (free, needed, reserved) = (size(free), size(bytes), size(self.reserved_bytes));
        Err(Error::Local(format!(
            "{path:?} has {free} free, but {needed} more are needed and {reserved} must stay free; \
             free some space or use another directory"
        )))
    }

    /// Writes `chunks` to the file `name` and returns its path.
    pub(crate) fn write<B: AsRef<[u8]>>(
        &self,
        name: &str,
        chunks: impl Iterator<Item = Result<B, Error>>,
    ) -> Result<PathBuf, Error> {
        let path = self.path.join(name);
        let io = |error| failed(&path, &error);
        let mut file = File::create(&path).map_err(io)?;
        let mut unsynced_bytes = 0;
        for chunk in chunks {
            let chunk = chunk?;
            file.write_all(chunk.as_ref()).map_err(io)?;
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
        std::fs::remove_dir_all(&self.path).ok();
    }
}

pub(crate) fn failed(path: &Path, error: &io::Error) -> Error {
    Error::Local(format!("cannot use {path:?}: {error}"))
}
