//! The free space of a volume, and space that is allocated in advance.
//!
//! Root's free space includes the blocks that ext4 reserves for root, but not those that `tune2fs`
//! reserves for another user or group.
//!
//! On btrfs, overwrites need new blocks, so a few hundred deletes use up a reserve while another
//! process takes every freed block. At the quota of a subvolume, such a process can also take the 1
//! MB that is held for shrinking the reserve. The member then withdraws until 2 MB are free.

use std::fs;
use std::io;
use std::ops::Range;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::LazyLock;

use quoin_platform::unnamed_file;
use rustix::fs::{FallocateFlags, StatVfs, fallocate, fstatfs, fstatvfs, statfs, statvfs};
use rustix::process::geteuid;

use super::location::Location;
use crate::{ReservedSpace, is_full};

/// The unit of `st_blocks`.
const STAT_BLOCK_BYTES: u64 = 512;
/// Each allocation adds this fraction to the reserved space, up to a multiple of the smallest
/// piece.
const PIECE_DIVISOR: u64 = 64;
const PIECE_BYTES_MIN: u64 = 64 << 10;
/// The size of a [`Leeway`].
const LEEWAY_BYTES: u64 = 1 << 20;

/// The values of `f_type` for ext2, ext3 and ext4, and for an overlay, which reports the space of
/// its upper file system.
const EXT_TYPE: i128 = 0xef53;
const OVERLAY_TYPE: i128 = 0x794c_7630;
/// The low bits of btrfs's `f_type`, which is negative where it has 32 bits.
const BTRFS_TYPE: u32 = 0x9123_683e;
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

/// Returns an empty reservation on the volume of the directory `at`. Its files have no names.
pub(super) fn reserve(at: &Location<'_>) -> io::Result<Box<dyn ReservedSpace>> {
    let file = unnamed_file(at.base(), at.path)?;

    let is_btrfs = fstatfs(&file).is_ok_and(|found| i128::from(found.f_type) as u32 == BTRFS_TYPE);
    let leeway =
        if is_btrfs { Some(Leeway { dir: at.directory_handle()?, file: None }) } else { None };
    Ok(Box::new(OsReservedSpace { file, bytes: 0, leeway }))
}

#[derive(Debug)]
struct OsReservedSpace {
    file: fs::File,
    bytes: u64,
    leeway: Option<Leeway>,
}

/// The space that truncating the reserve takes.
///
/// At the quota of a subvolume, btrfs truncates no file, but still frees one that is closed.
/// Closing the reserve itself would expose all of it to other processes.
#[derive(Debug)]
struct Leeway {
    dir: OwnedFd,
    file: Option<fs::File>,
}

impl ReservedSpace for OsReservedSpace {
    fn resize(&mut self, bytes: u64) -> io::Result<()> {
        if bytes <= self.bytes {
            self.truncate(bytes)?;
        } else if let Err(error) = self.extend(bytes) {
            self.truncate(self.bytes)?;
            return Err(error);
        }
        self.bytes = bytes;
        Ok(())
    }
}

impl OsReservedSpace {
    /// Extends the file to `bytes`. A failure can leave a part of the range allocated.
    fn extend(&mut self, bytes: u64) -> io::Result<()> {
        self.keep_leeway(bytes);
        allocate(&self.file, self.bytes..bytes)
    }

    fn truncate(&mut self, bytes: u64) -> io::Result<()> {
        // btrfs would also refuse a call that changes nothing.
        let mut result =
            if has_size(&self.file, bytes)? { Ok(()) } else { self.file.set_len(bytes) };
        if let Some(leeway) = &mut self.leeway
            && result.as_ref().is_err_and(is_full)
        {
            leeway.file = None;
            result = self.file.set_len(bytes);
        }

        self.keep_leeway(bytes);
        result
    }

    /// Allocates as much leeway for a reserve of `bytes` as the volume grants.
    fn keep_leeway(&mut self, bytes: u64) {
        let Some(Leeway { dir, file }) = &mut self.leeway else { return };
        if bytes == 0 {
            *file = None;
            return;
        }

        // A volume that is full without a quota needs none, and its last bytes are the reserve's.
        let shown = fstatvfs(&self.file).map_or(0, |it| it.f_bavail.saturating_mul(it.f_frsize));
        let growth = bytes.saturating_sub(self.bytes);
        if shown < growth.saturating_add(2 * LEEWAY_BYTES) {
            return;
        }

        *file = file.take().or_else(|| unnamed_file(dir.as_fd(), Path::new(".")).ok());
        if let Some(file) = file
            && let Ok(found) = file.metadata()
        {
            allocate(file, found.len()..LEEWAY_BYTES).ok();
        }
    }
}

/// Allocates `range` at the end of `file`. A failure can leave a part of it allocated.
fn allocate(file: &fs::File, range: Range<u64>) -> io::Result<()> {
    // btrfs frees only whole extents, and makes one for each call. So the file is allocated in
    // pieces, which are small near its start, where the last bytes count.
    let mut offset = range.start;
    while offset < range.end {
        let piece = (offset / PIECE_DIVISOR).max(1);
        let end = (offset + piece).next_multiple_of(PIECE_BYTES_MIN).min(range.end);
        fallocate(file, FallocateFlags::empty(), offset, end - offset)?;
        offset = end;
    }

    // ZFS only checks the free space, and extends the file with a hole.
    let allocated = file.metadata()?.blocks().saturating_mul(STAT_BLOCK_BYTES);
    if allocated < range.end { Err(io::ErrorKind::Unsupported.into()) } else { Ok(()) }
}

/// Returns whether `file` has the length `bytes`, and no blocks beyond. A refused truncation can
/// shorten a file on btrfs without freeing them.
fn has_size(file: &fs::File, bytes: u64) -> io::Result<bool> {
    let found = file.metadata()?;
    let allocated = found.blocks().saturating_mul(STAT_BLOCK_BYTES);
    Ok(found.len() == bytes && allocated <= bytes.next_multiple_of(found.blksize().max(1)))
}
