//! Creates an empty log atomically: a crash leaves either a complete log or none.
//!
//! The first segment is written under a temporary name and renamed. The directory is never renamed:
//! it may be a mount point, and SMB does not rename a directory while a file in it is open.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quoin_raft::{HardState, Index, SnapshotMeta};
use quoin_vfs::{FileSystem, Lock, rename_open};

use crate::error::IoContext as _;
use crate::mark::MarkFile;
use crate::open::lock_dir;
use crate::record::{self, WalRecordEncoder};
use crate::segment::{SegmentName, Tail};
use crate::wal::SpareState;
use crate::{Wal, WalError, WalMetadata, WalOptions};

const FIRST: SegmentName = SegmentName { sequence: 0, first: Index::ZERO };
/// Temporary name of the first segment.
const TEMP_SEGMENT_NAME: &str = "first.tmp";

impl Wal {
    /// Returns true if `dir` exists and is empty, apart from `lost+found` and the temporary file of
    /// an interrupted creation.
    ///
    /// # Errors
    /// Fails if the directory is unreadable.
    pub fn is_vacant(fs: &dyn FileSystem, dir: &Path) -> Result<bool, WalError> {
        let is_harmless = |name: &String| name == "lost+found" || name == TEMP_SEGMENT_NAME;
        Ok(fs.exists(dir).context("look for", dir)?
            && fs.list(dir).context("list", dir)?.iter().all(is_harmless))
    }

    /// Creates an empty log in `dir`, which must be missing or vacant. Its parent must exist.
    ///
    /// # Errors
    /// Returns [`WalError::Exists`] if a log already exists, [`WalError::Locked`] if another
    /// process is creating one, or an I/O error.
    pub fn create(
        fs: Arc<dyn FileSystem>,
        dir: &Path,
        metadata: &WalMetadata,
        options: &WalOptions,
    ) -> Result<Self, WalError> {
        if Self::exists(&*fs, dir)? {
            return Err(WalError::Exists { dir: dir.to_owned() });
        }
        if fs.exists(dir).context("look for", dir)? && !Self::is_vacant(&*fs, dir)? {
            return Err(io::Error::from(io::ErrorKind::DirectoryNotEmpty))
                .context("create a log in", dir);
        }

        fs.create_dir_all(dir).context("create", dir)?;
        quoin_vfs::sync_name(fs.as_ref(), dir).context("sync the directory of", dir)?;
        Self::create_in_place(fs, dir, metadata, options)
    }

    fn create_in_place(
        fs: Arc<dyn FileSystem>,
        dir: &Path,
        metadata: &WalMetadata,
        options: &WalOptions,
    ) -> Result<Self, WalError> {
        let lock = lock_dir(&*fs, dir)?;
        // Another process may have created a log and exited before this one took the lock.
        if Self::exists(&*fs, dir)? {
            return Err(WalError::Exists { dir: dir.to_owned() });
        }

        let temp_path = dir.join(TEMP_SEGMENT_NAME);
        if fs.exists(&temp_path).context("look for", &temp_path)? {
            fs.remove(&temp_path).context("remove", &temp_path)?;
        }

        let mut wal = Self::begin(fs, temp_path.clone(), lock, metadata, options)?;
        wal.sync()?;
        wal.tail.path = FIRST.path(dir);
        let renamed = rename_open(&*wal.fs, &*wal.tail.file, &temp_path, &wal.tail.path);
        renamed.context("rename", &temp_path)?;
        wal.fs.sync_dir(dir).context("sync", dir)?;

        // Create the synced mark last, because a mark without a segment indicates a lost log.
        wal.mark = Some(MarkFile::create(&*wal.fs, dir)?);
        wal.write_mark()?;
        wal.fs.sync_dir(dir).context("sync", dir)?;
        Ok(wal)
    }

    /// Creates the first segment at `path` and buffers its header records.
    fn begin(
        fs: Arc<dyn FileSystem>,
        path: PathBuf,
        lock: Arc<dyn Lock>,
        metadata: &WalMetadata,
        options: &WalOptions,
    ) -> Result<Self, WalError> {
        let file = fs.create(&path).context("create", &path)?;
        let tail_lock = file.lock().context("lock", &path)?;

        let mut wal = Self {
            fs,
            dir: path.parent().unwrap_or(&path).to_owned(),
            lock,
            tail_lock,
            previous_lock: None,
            growth: options.into(),
            metadata: record::encode_metadata(metadata),
            segments: vec![FIRST],
            tail: Tail { path, file, end: 0, zeroed: 0 },
            encoder: WalRecordEncoder::new(0),
            mark: None,
            durable: crate::DurablePosition::default(),
            hard_state: HardState::default(),
            last: Index::ZERO,
            unsynced: 0,
            segments_min: 1,
            space: crate::LogSpace::Ample,
            is_previous_small: false,
            segments_pinned: 0,
            is_seal_requested: false,
            failed: false,
            written: 0,
            spare: SpareState::default(),
        };

        // etcd requires a record for the snapshot that it starts from. A member without a snapshot
        // starts from this empty one.
        wal.encoder.put_checksum();
        wal.encoder.put_metadata(&wal.metadata);
        wal.encoder.put_snapshot(&SnapshotMeta::default());
        Ok(wal)
    }
}
