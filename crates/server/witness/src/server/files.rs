//! The records in a data directory, one file each. Every read goes to the file, so memory use does
//! not grow with the number of records.
//!
//! Invariants:
//! - A read returns only durable state. After a change whose durability is unknown, all operations
//!   fail until the directory is opened again, which syncs it.
//! - A corrupt record counts as missing. An I/O error never does.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quoin_log as log;
use quoin_vfs::{FileSystem, Lock, OpenMode, create_locked, publish};

use super::format::{self, FILE_BYTES_MAX, RecordFormatError, StoredRecord};

/// Maximum number of records. A cluster uses one, and briefly a few more.
pub(crate) const RECORDS_MAX: usize = 4096;

const RECORD_SUFFIX: &str = ".record";
const LOCK_FILE: &str = "lock";
const TEMPORARY_FILE: &str = "write.tmp";

#[derive(Debug, thiserror::Error)]
pub(crate) enum RecordFilesError {
    #[error("the witness holds its maximum of {RECORDS_MAX} records; delete unused ones")]
    Full,
    #[error("the record has format version {0}; upgrade the witness")]
    Unsupported(u32),
    /// The operation failed and changed no record.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// A change may be visible without being durable.
    #[error("a change may not be durable: {0}")]
    Halted(String),
}

/// A locked data directory. Callers must pass valid record names.
#[derive(Debug)]
pub(crate) struct RecordFiles {
    fs: Arc<dyn FileSystem>,
    dir: PathBuf,
    /// The records whose corruption has been logged. Members read theirs continually.
    corrupt: BTreeSet<String>,
    /// The error that left the directory's durability unknown.
    failure: Option<String>,
    /// The lock file works on NFS, and the directory's lock still holds if that file is deleted.
    _locks: [Box<dyn Lock>; 2],
}

impl RecordFiles {
    /// Opens or creates the directory at the absolute path `dir`. Fails with `WouldBlock` if it is
    /// in use.
    pub(crate) fn open(fs: Arc<dyn FileSystem>, dir: &Path) -> io::Result<Self> {
        let created = dir.ancestors().take_while(|path| matches!(fs.exists(path), Ok(false)));
        let created_count = created.count();
        fs.create_dir_all(dir)?;
        let (_, file_lock) = create_locked(fs.as_ref(), &dir.join(LOCK_FILE))?;
        let locks = [file_lock, fs.lock(dir)?];
        // A previous process may have exited before it synced a rename or a new directory. Higher
        // ancestors may be unreadable or read-only, so their errors are ignored.
        for (depth, path) in dir.ancestors().enumerate() {
            match fs.sync_dir(path) {
                Err(error) if depth <= created_count => return Err(error),
                Ok(()) | Err(_) => {}
            }
        }
        Ok(Self { fs, dir: dir.to_owned(), corrupt: BTreeSet::new(), failure: None, _locks: locks })
    }

    pub(crate) fn read(&mut self, name: &str) -> Result<Option<StoredRecord>, RecordFilesError> {
        self.check()?;
        let path = self.path(name);
        let file = match self.fs.open(&path, OpenMode::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };

        // The extra byte makes an oversized file fail its checksum.
        let mut content = vec![0; file.len()?.min(FILE_BYTES_MAX as u64 + 1) as usize];
        file.read_exact_at(&mut content, 0)?;

        match format::decode(name, &content) {
            Ok(record) => Ok(Some(record)),
            Err(RecordFormatError::Unsupported(found)) => Err(RecordFilesError::Unsupported(found)),
            Err(RecordFormatError::Corrupt) => {
                if self.corrupt.len() < RECORDS_MAX && self.corrupt.insert(name.to_owned()) {
                    log::error!("a witness record is corrupt; reporting it as missing",
                        "path" => path.display().to_string());
                }
                Ok(None)
            }
        }
    }

    /// Durably creates or replaces a record, and returns its `ETag`.
    pub(crate) fn write(&mut self, name: &str, value: &[u8]) -> Result<String, RecordFilesError> {
        self.check()?;
        let (path, temporary) = (self.path(name), self.dir.join(TEMPORARY_FILE));
        if !self.fs.exists(&path)? && self.count()? >= RECORDS_MAX {
            return Err(RecordFilesError::Full);
        }
        let (content, etag) = format::encode(name, value);
        let mut file = self.fs.create(&temporary)?;
        file.write_at(&content, 0)?;
        file.sync_data()?;
        let renamed = publish(self.fs.as_ref(), &mut file, &temporary, &path);
        self.make_durable(name, renamed)?;
        Ok(etag)
    }

    /// Durably removes a record, if it exists.
    pub(crate) fn delete(&mut self, name: &str) -> Result<(), RecordFilesError> {
        self.check()?;
        match self.fs.remove(&self.path(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => self.make_durable(name, removed),
        }
    }

    fn count(&self) -> io::Result<usize> {
        Ok(self.fs.list(&self.dir)?.iter().filter(|file| file.ends_with(RECORD_SUFFIX)).count())
    }

    /// Fails if the durability of a change is unknown.
    pub(crate) fn check(&self) -> Result<(), RecordFilesError> {
        self.failure.clone().map_or(Ok(()), |failure| Err(RecordFilesError::Halted(failure)))
    }

    /// Syncs the directory after `change`. A failed change may have taken effect too.
    fn make_durable(&mut self, name: &str, change: io::Result<()>) -> Result<(), RecordFilesError> {
        self.corrupt.remove(name);
        if let Err(error) = change.and_then(|()| self.fs.sync_dir(&self.dir)) {
            self.failure = Some(error.to_string());
        }
        self.check()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{name}{RECORD_SUFFIX}"))
    }
}
