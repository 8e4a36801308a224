//! The real file system for tools, which resolves each path on every call.

use std::io;
use std::path::Path;

use super::AnchoredFs;
use crate::{File, FileSystem, Lock, OpenMode, ReservedSpace};

/// The operating system's file system, without anchors. Its locks also exclude etcd.
#[derive(Clone, Copy, Debug, Default)]
pub struct OsFs;

impl FileSystem for OsFs {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        AnchoredFs::UNANCHORED.create_dir_all(path)
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn File>> {
        AnchoredFs::UNANCHORED.create(path)
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>> {
        AnchoredFs::UNANCHORED.open(path, mode)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        AnchoredFs::UNANCHORED.rename(from, to)
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        AnchoredFs::UNANCHORED.link(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        AnchoredFs::UNANCHORED.remove(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        AnchoredFs::UNANCHORED.list(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        AnchoredFs::UNANCHORED.sync_dir(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        AnchoredFs::UNANCHORED.exists(path)
    }

    fn is_owned(&self, path: &Path) -> io::Result<bool> {
        AnchoredFs::UNANCHORED.is_owned(path)
    }

    fn available_bytes(&self, path: &Path) -> u64 {
        AnchoredFs::UNANCHORED.available_bytes(path)
    }

    fn volume(&self, path: &Path) -> u64 {
        AnchoredFs::UNANCHORED.volume(path)
    }

    fn reserve_space(&self, dir: &Path) -> io::Result<Box<dyn ReservedSpace>> {
        AnchoredFs::UNANCHORED.reserve_space(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Lock>> {
        AnchoredFs::UNANCHORED.lock(path)
    }
}
