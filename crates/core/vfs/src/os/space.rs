//! The free space of a volume, and space that is allocated in advance.

use std::fs;
use std::io;

use rustix::fs::StatVfs;

use crate::HeldSpace;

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

impl HeldSpace for OsHeldSpace {
    fn resize(&mut self, bytes: u64) -> io::Result<()> {
        if bytes <= self.bytes {
            self.file.set_len(bytes)?;
        } else if let Err(errno) =
            rustix::fs::fallocate(&self.file, rustix::fs::FallocateFlags::empty(), 0, bytes)
        {
            // A failed allocation can leave a part of the range allocated.
            self.file.set_len(self.bytes)?;
            return Err(errno.into());
        }
        self.bytes = bytes;
        Ok(())
    }
}
