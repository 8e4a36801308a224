//! Counts the space that the files of a [`MemFs`] take, so that it can fill up.
//!
//! As on a real volume, a hole takes no space, and a removed file keeps its space while it is open.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::content::{BLOCK, FileContent};
use super::directory::Inode;
use super::{MemFs, MemFsState};
use crate::{Fault, ReservedSpace};

/// A handle that keeps a file's space allocated.
pub(super) type OpenContent = Arc<Arc<Mutex<FileContent>>>;

/// The capacity of a volume, and its users other than the named files.
#[derive(Default)]
pub(super) struct MemSpace {
    /// `None` if the volume is unlimited.
    pub(super) capacity: Option<u64>,
    open: Vec<Weak<Arc<Mutex<FileContent>>>>,
    reserved: u64,
    /// The free space that the volume reports beyond its capacity.
    hidden: u64,
    reserves_nothing: bool,
}

impl MemSpace {
    /// Registers a new handle of `content`.
    pub(super) fn open(&mut self, content: Arc<Mutex<FileContent>>) -> OpenContent {
        let handle = Arc::new(content);
        self.open.retain(|handle| handle.strong_count() > 0);
        self.open.push(Arc::downgrade(&handle));
        handle
    }
}

impl MemFs {
    /// Limits the volume to `bytes`, which may be less than it holds. The limit survives crashes.
    pub fn set_capacity(&self, bytes: u64) {
        self.state.lock().space.capacity = Some(bytes);
    }

    /// Makes the capacity a quota on a volume with `bytes` more free space, which is what
    /// [`available_bytes`](crate::FileSystem::available_bytes) reports. A crash undoes this.
    pub fn hide_quota(&self, bytes: u64) {
        self.state.lock().space.hidden = bytes;
    }

    /// Makes a [`ReservedSpace`] unable to grow, as on ZFS. A crash undoes this.
    pub fn reserve_nothing(&self) {
        self.state.lock().space.reserves_nothing = true;
    }

    /// Returns the space that files and [`ReservedSpace`] take.
    #[must_use]
    pub fn used_bytes(&self) -> u64 {
        self.state.lock().used_bytes()
    }
}

impl MemFsState {
    fn used_bytes(&self) -> u64 {
        let open = self.space.open.iter().filter_map(Weak::upgrade);
        let open = open.map(|file| Inode::File(Arc::clone(&file)));

        let mut by_file = BTreeMap::new();
        for node in open.chain(self.named_nodes()) {
            if let Inode::File(content) = &node {
                by_file.insert(node.identity(), content.lock().allocated());
            }
        }
        by_file.values().sum::<u64>() + self.space.reserved
    }

    pub(super) fn available_bytes(&self) -> u64 {
        self.free_bytes().saturating_add(self.space.hidden)
    }

    fn free_bytes(&self) -> u64 {
        self.space.capacity.map_or(u64::MAX, |capacity| capacity.saturating_sub(self.used_bytes()))
    }

    /// Returns how many of `len` bytes at `offset` of `content` fit on the volume.
    pub(super) fn fitting(&self, content: &Mutex<FileContent>, offset: u64, len: usize) -> usize {
        let allocated = content.lock().allocated();
        if offset.saturating_add(len as u64) <= allocated {
            return len;
        }
        let end = allocated.saturating_add(self.free_bytes());
        let end = end - end % BLOCK as u64;
        usize::try_from(end.saturating_sub(offset)).map_or(len, |fitting| fitting.min(len))
    }
}

#[derive(Debug)]
pub(super) struct MemReservedSpace {
    pub(super) fs: MemFs,
    pub(super) bytes: u64,
}

impl ReservedSpace for MemReservedSpace {
    fn resize(&mut self, bytes: u64) -> io::Result<()> {
        let mut state = self.fs.state.lock();
        if state.space.reserves_nothing && bytes > self.bytes {
            return Err(io::ErrorKind::Unsupported.into());
        }
        if bytes.saturating_sub(self.bytes) > state.free_bytes() {
            return Err(Fault::NoSpace.error());
        }
        state.space.reserved = state.space.reserved - self.bytes + bytes;
        self.bytes = bytes;
        Ok(())
    }
}

impl Drop for MemReservedSpace {
    fn drop(&mut self) {
        self.fs.state.lock().space.reserved -= self.bytes;
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::{FileSystem, is_full};

    #[test]
    fn volume_fills_up_and_frees_a_removed_file_when_it_is_closed() {
        let fs = MemFs::new();
        let path = Path::new("/file");
        fs.set_capacity(4096);
        let mut reserved = fs.reserve_space(Path::new("/")).unwrap();
        reserved.resize(1024).unwrap();

        let file = fs.create(path).unwrap();
        file.set_len(8192).unwrap();
        assert_eq!(fs.available_bytes(path), 3072, "a hole takes no space");
        assert!(is_full(&file.write_at(&[1; 4096], 0).unwrap_err()));
        assert_eq!(fs.available_bytes(path), 0, "the part that fits is written");
        assert!(is_full(&reserved.resize(2048).unwrap_err()));

        fs.remove(path).unwrap();
        drop(reserved);
        assert_eq!(fs.available_bytes(path), 1024);
        drop(file);
        assert_eq!(fs.available_bytes(path), 4096);
    }
}
