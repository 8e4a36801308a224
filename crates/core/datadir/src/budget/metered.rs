//! A file system whose writes are charged to the budget.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quoin_vfs::{File, FileSystem, Lock, NameStatus, OpenMode};

use super::{Budget, Writer};

#[derive(Clone, Debug)]
pub(super) struct MeteredFs {
    pub(super) budget: Arc<Budget>,
    pub(super) writer: Writer,
}

#[derive(Debug)]
struct MeteredFile {
    fs: MeteredFs,
    inner: Box<dyn File>,
    /// Writes beyond this offset take new space.
    end: AtomicU64,
}

impl MeteredFs {
    /// Runs an operation that may need a block for a directory entry.
    ///
    /// It is charged no bytes, but may draw on the budget's reserve if the disk is full.
    fn add_name<T>(&self, add: impl Fn(&dyn FileSystem) -> io::Result<T>) -> io::Result<T> {
        self.budget.spend(self.writer, 0, || add(self.budget.fs.as_ref()))
    }

    /// Wraps a file so that writes beyond offset `end` are charged to the disk budget.
    fn wrap(&self, inner: Box<dyn File>, end: u64) -> Box<dyn File> {
        Box::new(MeteredFile { fs: self.clone(), inner, end: AtomicU64::new(end) })
    }
}

impl FileSystem for MeteredFs {
    /// Charges the budget nothing, but may use its reserve on a full disk.
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.add_name(|fs| fs.create_dir_all(path))
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn File>> {
        Ok(self.wrap(self.add_name(|fs| fs.create(path))?, 0))
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>> {
        match mode {
            OpenMode::Read => self.budget.fs.open(path, mode),
            OpenMode::ReadWrite if self.writer == Writer::Database => {
                let file = self.budget.fs.open(path, mode)?;
                let end = file.len()?;
                Ok(self.wrap(file, end))
            }
            // Otherwise only the WAL extends an existing file, and it needs no permission.
            OpenMode::ReadWrite => Ok(self.wrap(self.budget.fs.open(path, mode)?, u64::MAX)),
            OpenMode::OrCreate => Ok(self.wrap(self.add_name(|fs| fs.open(path, mode))?, 0)),
        }
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.add_name(|fs| fs.rename(from, to))
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.add_name(|fs| fs.link(from, to))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.budget.fs.remove(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.budget.fs.list(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.budget.fs.sync_dir(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.budget.fs.exists(path)
    }

    fn available_bytes(&self, path: &Path) -> u64 {
        self.budget.fs.available_bytes(path)
    }

    fn volume(&self, path: &Path) -> u64 {
        self.budget.fs.volume(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Lock>> {
        self.budget.fs.lock(path)
    }

    fn anchor_status(&self, dir: &Path) -> NameStatus {
        self.budget.fs.anchor_status(dir)
    }

    fn recreate_dir(&self, dir: &Path) -> io::Result<()> {
        self.add_name(|fs| fs.recreate_dir(dir))
    }
}

impl File for MeteredFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        self.inner.read_at(buf, offset)
    }

    /// Writes `data`, and charges the disk budget only for the bytes that extend the file.
    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        let end = offset.saturating_add(data.len() as u64);
        let added = end.saturating_sub(self.end.load(Ordering::Relaxed));
        self.fs.budget.spend(self.fs.writer, added, || self.inner.write_at(data, offset))?;
        self.end.fetch_max(end, Ordering::Relaxed);
        Ok(())
    }

    fn start_writeback(&self, offset: u64, len: u64) {
        self.inner.start_writeback(offset, len);
    }

    fn sync_data(&self) -> io::Result<()> {
        self.inner.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.inner.sync_all()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        // A hole takes no space, but the call may still need the reserve on a full disk.
        self.fs.budget.spend(self.fs.writer, 0, || self.inner.set_len(len))
    }

    fn len(&self) -> io::Result<u64> {
        self.inner.len()
    }

    fn lock(&self) -> io::Result<Box<dyn Lock>> {
        self.inner.lock()
    }

    fn name_status(&self, path: &Path) -> NameStatus {
        self.inner.name_status(path)
    }
}
