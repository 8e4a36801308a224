//! The free space of a volume, and space that is allocated in advance.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::LazyLock;

use rustix::fs::{FallocateFlags, StatVfs, fallocate, fstatfs, fstatvfs, statfs, statvfs};
use rustix::process::geteuid;

use super::location::Location;
use crate::ReservedSpace;

/// The unit of `st_blocks`.
const STAT_BLOCK_BYTES: u64 = 512;
/// Each allocation adds this fraction to the reserved space, up to a multiple of the smallest
/// piece.
const PIECE_DIVISOR: u64 = 64;
const PIECE_BYTES_MIN: u64 = 64 << 10;

/// The values of `f_type` for ext2, ext3 and ext4, and for an overlay, which reports the space of
/// its upper file system.
const EXT_TYPE: i128 = 0xef53;
const OVERLAY_TYPE: i128 = 0x794c_7630;
/// ext4 keeps this fraction of its blocks even from root, up to a maximum.
const EXT_INTERNAL_DIVISOR: u64 = 50;
const EXT_INTERNAL_BLOCKS_MAX: u64 = 4096;

/// Returns the space that this process can still write on the volume of `at`, or `u64::MAX` if it
/// is unknown.
pub(super) fn available_bytes(at: &Location<'_>) -> u64 {
    let volume = at.ask_volume(|path| statvfs(path), |dir| fstatvfs(dir));
    let Some(volume) = volume.ok().filter(|volume| volume.f_blocks > 0) else { return u64::MAX };

    let mut blocks = volume.f_bavail;
    if volume.f_bfree > blocks && is_root() && reserves_for_root(at, &volume) {
        let internal = (volume.f_blocks / EXT_INTERNAL_DIVISOR).min(EXT_INTERNAL_BLOCKS_MAX);
        blocks = blocks.max(volume.f_bfree.saturating_sub(internal));
    }
    blocks.saturating_mul(volume.f_frsize)
}

/// Returns whether root may use the free blocks that are not available to others. On btrfs and NFS
/// it may not.
fn reserves_for_root(at: &Location<'_>, volume: &StatVfs) -> bool {
    let Ok(found) = at.ask_volume(|path| statfs(path), |dir| fstatfs(dir)) else { return false };
    let kind = i128::from(found.f_type);
    // btrfs counts no inodes.
    kind == EXT_TYPE || (kind == OVERLAY_TYPE && volume.f_files > 0)
}

/// Returns whether this process is the host's root, unlike that of a rootless container.
fn is_root() -> bool {
    static IS_ROOT: LazyLock<bool> = LazyLock::new(|| {
        // The first range of a user namespace starts with the inner and the outer ID.
        let map = fs::read_to_string("/proc/self/uid_map").unwrap_or_default();
        geteuid().is_root() && map.split_whitespace().take(2).all(|id| id == "0")
    });
    *IS_ROOT
}

/// Returns a reservation that allocates its space in `file`, which is empty and has no name.
pub(super) fn reserve(file: fs::File) -> Box<dyn ReservedSpace> {
    Box::new(OsReservedSpace { file, bytes: 0 })
}

#[derive(Debug)]
struct OsReservedSpace {
    file: fs::File,
    bytes: u64,
}

impl OsReservedSpace {
    /// Extends the file to `bytes`. A failure can leave a part of the range allocated.
    fn allocate(&self, bytes: u64) -> io::Result<()> {
        // btrfs frees only whole extents, and makes one for each call. So the file is allocated in
        // pieces, which are small near its start, where the last bytes count.
        let mut offset = self.bytes;
        while offset < bytes {
            let piece = (offset / PIECE_DIVISOR).max(1);
            let end = (offset + piece).next_multiple_of(PIECE_BYTES_MIN).min(bytes);
            fallocate(&self.file, FallocateFlags::empty(), offset, end - offset)?;
            offset = end;
        }

        // ZFS only checks the free space, and extends the file with a hole.
        let allocated = self.file.metadata()?.blocks().saturating_mul(STAT_BLOCK_BYTES);
        if allocated < bytes { Err(io::ErrorKind::Unsupported.into()) } else { Ok(()) }
    }
}

impl ReservedSpace for OsReservedSpace {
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
