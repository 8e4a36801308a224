//! A local directory for snapshots on their way to and from the store.
//!
//! By default nothing is written that would leave less than [`RESERVED_BYTES`] free. The directory
//! often shares its disk with a member, which stops when it cannot write its log.

use std::fs::{File, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use quoin_gocompat::size;
use quoin_vfs::{FileSystem, OsFs};

use crate::error::Error;

/// The scratch directory within a data directory that is being restored.
pub const RESTORE_SCRATCH: &str = "restore.tmp";

const RESERVED_BYTES: u64 = 512 << 20;
/// Files are synced in steps of this size, so that no sync of a log waits behind a large one.
const SYNC_BYTES: usize = 4 << 20;

/// A directory that this process has to itself, and that is removed when this is dropped.
#[derive(Debug)]
pub struct Scratch {
    path: PathBuf,
    reserved_bytes: u64,
    _lock: File,
}

impl Scratch {
    /// Creates the directory, or empties one that a killed process left.
    ///
    /// # Errors
    /// If that fails, or another process uses it.
    pub fn create(path: &Path) -> Result<Self, Error> {
        let create = || {
            OsFs.create_dir_all(path)?;
            // In a shared temporary directory, another user could have prepared the name.
            let found = path.symlink_metadata()?;
            if found.is_symlink() || found.uid() != rustix::process::geteuid().as_raw() {
                return Err(io::Error::other("it is a link, or belongs to another user"));
            }
            let lock = File::open(path)?;
            lock.try_lock().map_err(|error| match error {
                TryLockError::WouldBlock => io::Error::other("another process uses it"),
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

    /// Lets it fill the disk, for a restore: no member runs there yet.
    #[must_use]
    pub fn without_reserve(mut self) -> Self {
        self.reserved_bytes = 0;
        self
    }

    /// The directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Fails unless so many bytes can be written.
    pub(crate) fn check_space(&self, bytes: u64) -> Result<(), Error> {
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

    /// Writes a file and returns its path.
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
        // What stays is removed by the next use.
        std::fs::remove_dir_all(&self.path).ok();
    }
}

pub(crate) fn failed(path: &Path, error: &io::Error) -> Error {
    Error::Local(format!("cannot use {path:?}: {error}"))
}
