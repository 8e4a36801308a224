//! A file system whose new files have no name on disk, so that they disappear with the process.
//!
//! A file is removed as soon as it is created, and stays open. Its path exists only in memory.
//! Directories, and the files that others have created, are those of the underlying file system.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::{File, FileSystem, Lock, NameStatus, OpenMode};

type FilesByPath = Mutex<BTreeMap<PathBuf, Arc<dyn File>>>;

/// A wrapper for temporary copies of a cluster's data, which a killed process must not leave.
#[derive(Debug)]
pub struct UnnamedFs {
    inner: Arc<dyn FileSystem>,
    files: Arc<FilesByPath>,
}

impl UnnamedFs {
    /// Wraps `inner`.
    #[must_use]
    pub fn new(inner: Arc<dyn FileSystem>) -> Self {
        Self { inner, files: Arc::default() }
    }

    fn handle(&self, file: Arc<dyn File>) -> Box<dyn File> {
        Box::new(UnnamedFile { file, files: Arc::clone(&self.files) })
    }
}

impl FileSystem for UnnamedFs {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.inner.create_dir_all(path)
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn File>> {
        let file: Arc<dyn File> = self.inner.create(path)?.into();
        self.inner.remove(path)?;

        self.files.lock().insert(path.to_owned(), Arc::clone(&file));
        Ok(self.handle(file))
    }

    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>> {
        let known = self.files.lock().get(path).cloned();
        match known {
            Some(file) => Ok(self.handle(file)),
            None if mode == OpenMode::OrCreate && !self.inner.exists(path)? => self.create(path),
            None => self.inner.open(path, mode),
        }
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut files = self.files.lock();
        let file = files.remove(from).ok_or(io::ErrorKind::NotFound)?;
        files.insert(to.to_owned(), file);
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut files = self.files.lock();
        if files.remove(path).is_some() {
            return Ok(());
        }
        if files.keys().any(|file| file.starts_with(path)) {
            return Err(io::ErrorKind::DirectoryNotEmpty.into());
        }
        self.inner.remove(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = self.inner.list(dir)?;
        let files = self.files.lock();
        let unnamed = files.keys().filter(|path| path.parent() == Some(dir));
        names.extend(unnamed.filter_map(|path| Some(path.file_name()?.to_str()?.to_owned())));
        names.sort_unstable();
        Ok(names)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.inner.sync_dir(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        Ok(self.files.lock().contains_key(path) || self.inner.exists(path)?)
    }

    fn is_owned(&self, path: &Path) -> io::Result<bool> {
        self.inner.is_owned(path)
    }

    fn available_bytes(&self, path: &Path) -> u64 {
        self.inner.available_bytes(path)
    }

    fn volume(&self, path: &Path) -> u64 {
        self.inner.volume(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Lock>> {
        self.inner.lock(path)
    }
}

#[derive(Debug)]
struct UnnamedFile {
    file: Arc<dyn File>,
    files: Arc<FilesByPath>,
}

impl File for UnnamedFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.read_at(buf, offset)
    }

    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_at(data, offset)
    }

    fn start_writeback(&self, offset: u64, len: u64) {
        self.file.start_writeback(offset, len);
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.file.sync_all()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn lock(&self) -> io::Result<Box<dyn Lock>> {
        self.file.lock()
    }

    fn name_status(&self, path: &Path) -> NameStatus {
        let files = self.files.lock();
        match files.iter().find(|(_, file)| Arc::ptr_eq(file, &self.file)) {
            Some((name, _)) if name == path => NameStatus::Kept,
            Some(_) => NameStatus::Elsewhere,
            None => NameStatus::Deleted,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{MemFs, write_durably};

    #[test]
    fn files_exist_only_for_their_creator() {
        let dir = Path::new("/scratch");
        let [draft, path] = ["draft", "file"].map(|name| dir.join(name));
        let disk = Arc::new(MemFs::new());
        let fs = UnnamedFs::new(Arc::clone(&disk) as Arc<dyn FileSystem>);
        fs.create_dir_all(dir).unwrap();

        write_durably(&fs, &draft, &path, |file| file.write_at(b"secret", 0)).unwrap();
        assert_eq!(fs.list(dir).unwrap(), ["file"]);
        assert_eq!(fs.open(&path, OpenMode::Read).unwrap().len().unwrap(), 6);
        assert_eq!(disk.list(dir).unwrap(), [""; 0]);

        assert_eq!(fs.remove(dir).unwrap_err().kind(), io::ErrorKind::DirectoryNotEmpty);
        fs.remove(&path).unwrap();
        assert!(!fs.exists(&path).unwrap());
    }
}
