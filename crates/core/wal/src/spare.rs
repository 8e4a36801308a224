//! Preallocates the next segment by zero-filling it in the background.
//!
//! The log has no threads. It returns a job, which the caller runs on another thread before passing
//! the result back.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quoin_vfs::{File, FileSystem, Lock, OpenMode, Threshold};

use crate::error::{IoContext, WalError};
use crate::reader::end_of_nonzero_bytes;
use crate::segment::write_zeros;

/// File name of the preallocated segment. etcd ignores `.tmp` files.
pub(crate) const FILE_NAME: &str = "spare.tmp";

/// Bytes written between syncs. The log's own syncs can queue behind this much I/O: 2 ms at 500
/// MB/s.
const SYNC_BYTES: Threshold<u64> = Threshold::new("wal: spare segment sync", 1024 * 1024, 5000);

/// Ties a preallocation job and its result to their log. It holds the directory lock, so that the
/// log cannot be reopened while the job may still write there.
#[derive(Debug)]
pub(crate) struct SpareToken {
    pub(crate) _lock: Arc<dyn Lock>,
}

/// A background job that preallocates the next segment.
#[derive(Debug)]
pub struct SpareJob {
    pub(crate) fs: Arc<dyn FileSystem>,
    pub(crate) dir: PathBuf,
    pub(crate) bytes: u64,
    pub(crate) token: Arc<SpareToken>,
}

/// A preallocated segment, to be passed to [`Wal::install_spare`](crate::Wal::install_spare).
#[derive(Debug)]
pub struct Spare {
    pub(crate) path: PathBuf,
    pub(crate) file: Box<dyn File>,
    pub(crate) len: u64,
    pub(crate) token: Arc<SpareToken>,
}

impl SpareJob {
    /// Zero-fills and syncs a full segment, unless an earlier process has left one. Blocks for as
    /// long as writing a segment takes.
    ///
    /// # Errors
    /// Fails on an I/O error, or if `fits` rejects the number of bytes that are still to be
    /// written. It then removes the file, so that the tail can use the space. The log creates the
    /// next segment on demand and issues another job later.
    pub fn run(self, fits: &dyn Fn(u64) -> bool) -> Result<Spare, WalError> {
        let path = self.dir.join(FILE_NAME);
        match self.reuse(&path).map_or_else(|| self.fill(&path, fits), Ok) {
            Ok(file) => Ok(Spare { path, file, len: self.bytes, token: self.token }),
            Err(error) => {
                self.fs.remove(&path).ok();
                Err(error)
            }
        }
    }

    /// Returns the file at `path` if it is a whole segment of zeros, which are then durable.
    fn reuse(&self, path: &Path) -> Option<Box<dyn File>> {
        let file = self.fs.open(path, OpenMode::ReadWrite).ok()?;
        // A second link belongs to a copy of the directory, whose member would write to it too.
        let is_own = file.lock().ok()?.is_only_link(path);
        if !is_own || file.len().ok()? != self.bytes {
            return None;
        }

        // An interrupted rotation leaves a header in the file.
        if end_of_nonzero_bytes(&*file, path, 0, self.bytes).ok()?.is_some() {
            return None;
        }

        file.sync_data().ok()?;
        Some(file)
    }

    /// Creates the next segment's file and fills it with zeros. Syncs in small steps, so that the
    /// log's own syncs never queue behind much I/O. `fits` gets the bytes still to write.
    fn fill(&self, path: &Path, fits: &dyn Fn(u64) -> bool) -> Result<Box<dyn File>, WalError> {
        // Do not truncate an old file, which may be a segment under another link.
        self.fs.remove(path).ok();
        let file = self.fs.create(path).context("create", path)?;

        let mut offset = 0;
        while offset < self.bytes {
            // Check at each step, because other files grow too.
            if !fits(self.bytes - offset) {
                let full = io::Error::new(io::ErrorKind::StorageFull, "too little free disk space");
                return Err(full).context("extend", path);
            }

            let end = offset + SYNC_BYTES.cap(self.bytes - offset);
            write_zeros(&*file, offset, end).context("extend", path)?;
            file.sync_data().context("sync", path)?;
            offset = end;
        }
        Ok(file)
    }
}
