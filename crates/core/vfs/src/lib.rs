//! A file system abstraction, so that durability can be tested without a disk.
//!
//! - [`OsFs`] uses the operating system. [`AnchoredFs`] does too, and can hold directories open.
//! - [`MemFs`] is in memory and tracks which bytes and directory entries have been synced.
//!   [`MemFs::crash`] returns the state that a power loss would leave.
//! - [`FaultFs`] wraps another file system and fails selected operations.
//! - [`UnnamedFs`] wraps one for files that must disappear with the process.
//! - A [`Threshold`] is a buffer or batch size that the simulator scales down.
//!
//! The traits promise only what all file systems guarantee: data is durable after
//! [`File::sync_data`], and directory entries are durable after [`FileSystem::sync_dir`].
//!
//! Another process can delete or replace any name at any time, and an open file does not notice.
//! So a new file is locked through its handle, and renamed with [`publish`] or [`rename_open`].
//! A process that outlives one command also [anchors](FileSystem::anchor) its directories.
//!
//! There is no caching or retrying, and errors are returned unchanged. After a failed write or
//! sync, a caller must not assume that a later success made the data durable.

use std::fmt;
use std::io;
use std::path::Path;

mod anchors;
mod fault;
mod mem;
mod names;
mod os;
#[cfg(test)]
mod tests;
mod threshold;
mod unnamed;

pub use fault::{Fault, FaultFs, OpKind};
pub use mem::{CrashMode, MemFs};
pub use names::{
    NameStatus, create_locked, publish, publish_copy, rename_open, sync_name, write_durably,
};
pub use os::{AnchoredFs, Heir, OsFs, Reclaimer};
pub use threshold::{Threshold, ThresholdCounts, with_small_thresholds};
pub use unnamed::UnnamedFs;

/// How [`FileSystem::open`] opens a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// For reading only.
    Read,
    /// For reading and writing. The file must exist and keeps its content.
    ReadWrite,
    /// For reading and writing. An existing file keeps its content, and a missing one is created
    /// with mode 0600.
    OrCreate,
}

/// A tree of directories and files. Used as `Arc<dyn FileSystem>`.
pub trait FileSystem: Send + Sync + fmt::Debug {
    /// Creates a directory and its missing ancestors with mode 0700.
    ///
    /// # Errors
    /// Returns any I/O error. An existing directory is not an error.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;

    /// Creates a file for reading and writing with mode 0600. Truncates an existing file.
    ///
    /// # Errors
    /// Returns any I/O error.
    fn create(&self, path: &Path) -> io::Result<Box<dyn File>>;

    /// Opens a file.
    ///
    /// # Errors
    /// Returns `NotFound` if the file does not exist and is not created, or any other I/O error.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>>;

    /// Renames a file or directory. Replaces an existing file at `to`, or an existing empty
    /// directory if `from` is a directory.
    ///
    /// # Errors
    /// Returns any I/O error.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Creates the hard link `to` for the file `from`. The link is durable once the file and the
    /// new directory entry are synced. The default fails, like a file system without hard links.
    ///
    /// # Errors
    /// Fails if `to` exists or is on another file system, or with any other I/O error.
    fn link(&self, _from: &Path, _to: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Removes a file or an empty directory.
    ///
    /// # Errors
    /// Returns any I/O error.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Returns the sorted names of the entries in `dir`.
    ///
    /// # Errors
    /// Returns any I/O error.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;

    /// Makes all creations, renames and removals in `dir` durable.
    ///
    /// # Errors
    /// Returns any I/O error, after which the durability of the directory's entries is unknown.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// Returns true if a file or directory exists at `path`.
    ///
    /// # Errors
    /// Fails if existence cannot be determined.
    fn exists(&self, path: &Path) -> io::Result<bool>;

    /// Returns false if `path` is a symbolic link, or has an owner that this process would not have
    /// given it.
    ///
    /// # Errors
    /// Returns any I/O error.
    fn is_owned(&self, _path: &Path) -> io::Result<bool> {
        Ok(true)
    }

    /// Returns the free space of the volume that holds `path`, or `u64::MAX` if it is unknown. A
    /// full disk then shows up as a failed write.
    fn available_bytes(&self, _path: &Path) -> u64 {
        u64::MAX
    }

    /// Returns a number that is the same for all paths on one volume.
    fn volume(&self, _path: &Path) -> u64 {
        0
    }

    /// Returns an empty reservation of space on the volume of `dir`. It has no name, so copies of
    /// the directory omit it, and its space returns when the process exits.
    ///
    /// # Errors
    /// Fails if the file system cannot reserve space.
    fn reserve_space(&self, _dir: &Path) -> io::Result<Box<dyn ReservedSpace>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Takes an exclusive lock on an existing file or directory without blocking. The lock follows
    /// the file through renames, and is released when the guard is dropped or the process exits.
    ///
    /// # Errors
    /// Returns `WouldBlock` if this or another process already holds the lock, and `NotFound` if
    /// `path` does not exist.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn Lock>>;

    /// Opens the directory `dir`, unless it is anchored already. From then on, `dir` and the paths
    /// that start with it refer to that directory, wherever another process moves it. If it is
    /// deleted, they are not found, and [`FileSystem::create_dir_all`] does not bring it back.
    ///
    /// Only [`AnchoredFs`] and [`MemFs::anchoring`] keep anchors. The default does nothing.
    ///
    /// # Errors
    /// Returns `NotFound` if `dir` does not exist, or any other I/O error.
    fn anchor(&self, _dir: &Path) -> io::Result<()> {
        Ok(())
    }

    /// Returns whether other processes still find the anchored directory at `dir`. A path without
    /// an anchor counts as kept.
    fn anchor_status(&self, _dir: &Path) -> NameStatus {
        NameStatus::Kept
    }

    /// Creates the deleted directory `dir` again in its parent, and moves any anchor to it.
    ///
    /// # Errors
    /// Returns `AlreadyExists` if its name is taken, and `NotFound` if the parent is gone too.
    fn recreate_dir(&self, dir: &Path) -> io::Result<()> {
        if self.exists(dir)? {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        if !self.exists(dir.parent().unwrap_or(dir))? {
            return Err(io::ErrorKind::NotFound.into());
        }
        self.create_dir_all(dir)
    }
}

/// An open file. All I/O is positional, so several threads can share one handle.
pub trait File: Send + Sync + fmt::Debug {
    /// Reads into `buf` at `offset` and returns the number of bytes read, which is 0 at the end of
    /// the file. Short reads are possible at any offset.
    ///
    /// # Errors
    /// Returns any I/O error.
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Writes all of `data` at `offset`. A gap after the previous end of the file reads as zeros.
    ///
    /// # Errors
    /// Returns any I/O error, in which case any part of `data` may have been written.
    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()>;

    /// Starts writing `len` bytes at `offset` to the device without waiting, so that the next sync
    /// is shorter. This is only a hint and guarantees nothing.
    fn start_writeback(&self, _offset: u64, _len: u64) {}

    /// Makes the file's content and length durable (`fdatasync`).
    ///
    /// # Errors
    /// Returns any I/O error. Data written since the last sync may then be lost, even if a later
    /// sync succeeds.
    fn sync_data(&self) -> io::Result<()>;

    /// Makes the file's content and all its metadata durable (`fsync`).
    ///
    /// # Errors
    /// Same as [`File::sync_data`].
    fn sync_all(&self) -> io::Result<()>;

    /// Truncates the file to `len` bytes, or extends it with zeros.
    ///
    /// # Errors
    /// Returns any I/O error.
    fn set_len(&self, len: u64) -> io::Result<()>;

    /// Returns the length of the file in bytes.
    ///
    /// # Errors
    /// Returns any I/O error.
    fn len(&self) -> io::Result<u64>;

    /// Locks this file like [`FileSystem::lock`], whatever its name is by now. The file must be
    /// open for writing, and each handle may be locked only once.
    ///
    /// # Errors
    /// Returns `WouldBlock` if this or another process already holds the lock.
    fn lock(&self) -> io::Result<Box<dyn Lock>>;

    /// Returns whether `path` names this file.
    fn name_status(&self, path: &Path) -> NameStatus;

    /// Returns true if the file is empty.
    ///
    /// # Errors
    /// Returns any I/O error.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Reads exactly `buf.len()` bytes at `offset`.
    ///
    /// # Errors
    /// Returns `UnexpectedEof` if the file is too short, or any error from [`File::read_at`].
    fn read_exact_at(&self, mut buf: &mut [u8], mut offset: u64) -> io::Result<()> {
        while !buf.is_empty() {
            match self.read_at(buf, offset) {
                // Zero bytes means end of file, so retrying would loop forever.
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(count) => {
                    buf = &mut buf[count..];
                    offset += count as u64;
                }
                // A signal interrupted the read before any data was transferred.
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// Allocated space that no other process can take, until it is dropped.
pub trait ReservedSpace: Send + Sync + fmt::Debug {
    /// Allocates or frees space, so that `bytes` bytes are reserved.
    ///
    /// # Errors
    /// Fails if the volume is full. The amount reserved is then unchanged, except on btrfs, which
    /// can also refuse to free space, including the part that a failed call has allocated.
    fn resize(&mut self, bytes: u64) -> io::Result<()>;
}

/// Returns true if `error` means that the volume, or the user's quota on it, is full.
#[must_use]
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// A lock taken by [`FileSystem::lock`] or [`File::lock`], held until it is dropped.
pub trait Lock: Send + Sync + fmt::Debug {
    /// Returns whether `path` names the locked file or directory.
    fn name_status(&self, path: &Path) -> NameStatus;

    /// Returns whether `path` is the locked file's only name, so that a change affects no backup.
    fn is_only_link(&self, _path: &Path) -> bool {
        true
    }

    /// Overwrites the start of the locked file with `head` if the file has been unlinked.
    ///
    /// Another process may have opened the file before it was replaced and be waiting for its lock.
    /// Overwriting the header keeps that process from using the obsolete file. The default does
    /// nothing, which suits file systems that other processes cannot access.
    ///
    /// # Errors
    /// Returns any I/O error.
    fn invalidate_if_unlinked(&self, _head: &[u8]) -> io::Result<()> {
        Ok(())
    }
}
