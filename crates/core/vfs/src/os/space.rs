//! The free space of a volume, and space that is allocated in advance.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;

use rustix::fs::{FallocateFlags, StatVfs, fallocate};

use crate::HeldSpace;

/// The unit of `st_blocks`.
const STAT_BLOCK_BYTES: u64 = 512;

/// Returns the free space in the result of `statvfs` or `fstatvfs`, or `u64::MAX` if it is unknown.
pub(super) fn available_bytes(volume: rustix::io::Result<StatVfs>) -> u64 {
    let space = volume.ok().filter(|space| space.f_blocks > 0);
    space.map_or(u64::MAX, |space| space.f_bavail.saturating_mul(space.f_frsize))
}

/// Returns a holder that allocates its space in `file`, which is empty and has no name.
pub(super) fn hold(file: fs::File) -> Box<dyn HeldSpace> {
    Box::new(OsHeldSpace { file, bytes: 0 })
}

#[derive(Debug)]
struct OsHeldSpace {
    file: fs::File,
    bytes: u64,
}

impl OsHeldSpace {
    /// Extends the file to `bytes`. A failure can leave a part of the range allocated.
    fn allocate(&self, bytes: u64) -> io::Result<()> {
        // Some file systems want free space for the whole range, even for its allocated part.
        fallocate(&self.file, FallocateFlags::empty(), self.bytes, bytes - self.bytes)?;

        // ZFS only checks the free space, and extends the file with a hole.
        let allocated = self.file.metadata()?.blocks().saturating_mul(STAT_BLOCK_BYTES);
        if allocated < bytes { Err(io::ErrorKind::Unsupported.into()) } else { Ok(()) }
    }
}

impl HeldSpace for OsHeldSpace {
    fn resize(&mut self, bytes: u64) -> io::Result<()> {
        if bytes <= self.bytes {
            self.file.set_len(bytes)?;
        } else if let Err(error) = self.allocate(bytes) {
            self.file.set_len(self.bytes)?;
            return Err(error);
        }
        self.bytes = bytes;
        Ok(())
    }
}
