//! Keeps `member/snap/db` a valid etcd database, and holds its lock.
//!
//! The member reads this copy of its state only to start from a file backup. It exists because
//! installers treat a missing file as "no data", scripts copy it as a backup, and etcd starts from
//! it after a rollback.
//!
//! Invariants:
//! - The file is either a complete database or a *placeholder*: a small file that states why there
//!   is no database, and that etcd and all restore tools reject.
//! - The database is never ahead of the durable log. etcd replays what it lacks, so the WAL's
//!   record of a checkpoint waits for it ([`WaitingRecord`]).
//! - A new file is locked before it is renamed into place, so etcd, which waits for that lock,
//!   never runs concurrently with the member.
//!
//! The caller provides the thread and the clock.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quoin_store::{DbContents, ExportError, View};
use quoin_vfs::{File, FileSystem, Lock, OpenMode, create_locked, rename_open};
use quoin_wal::{Wal, WalError};
use thiserror::Error;

use crate::budget::Writer;
use crate::{Budget, DataDir, Rebuild};

mod rules;
mod snap_files;
mod update;

pub use quoin_bbolt::{Origin, Stamp};
pub use rules::{PlaceholderReason, WaitingRecord};
pub use snap_files::{add_snap_file, guard_version, write_snap_file};
pub use update::Updated;

/// Name prefix of temporary files. etcd also removes files with this prefix.
const TEMP_PREFIX: &str = "db.tmp";

/// The locked `member/snap/db` of a member.
#[derive(Debug)]
pub struct EtcdDb {
    fs: Arc<dyn FileSystem>,
    dir: DataDir,
    /// The file lock, or `None` while the file does not exist.
    lock: Option<Box<dyn Lock>>,
    /// The database in place, if this process has written or read it.
    known: Option<update::KnownDb>,
    /// The last entry of the copy that the member has started with, while that file is in place.
    inherited_index: u64,
    budget: Option<Arc<Budget>>,
    quota_bytes: u64,
}

/// Why `member/snap/db` cannot be locked or written.
#[derive(Debug, Error)]
pub enum EtcdDbError {
    /// Another process holds the lock.
    #[error("{path:?} is in use by another process; stop the etcd or quoin that uses it")]
    InUse {
        /// The path of the database.
        path: PathBuf,
    },
    /// Another process holds the WAL lock, or the WAL directory cannot be listed.
    #[error(transparent)]
    Wal(#[from] WalError),
    /// The store could not be exported.
    #[error(transparent)]
    Export(#[from] ExportError),
    /// The disk is full, or the write would leave too little free space.
    #[error("not enough free disk space; --snap-db-max-age=0 saves that of member/snap/db")]
    NoSpace,
    /// The caller canceled the update, or the view must not be written yet.
    #[error("the update was canceled")]
    Canceled,
    /// The file system failed.
    #[error("cannot write {path:?}: {source}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
}

impl EtcdDb {
    /// Locks the data directory. Call this before recovery, and [`Self::recovered`] after it.
    ///
    /// Writes an empty database for a new member. An existing data directory is not modified.
    ///
    /// The lock is that of `member/snap/db`, as in etcd. If an existing member lacks that file, no
    /// lock is held until it is written.
    ///
    /// # Errors
    /// Fails if another process uses the directory, or on an I/O error.
    pub fn lock(fs: &Arc<dyn FileSystem>, dir: &DataDir) -> Result<Self, EtcdDbError> {
        let mut db = Self {
            fs: Arc::clone(fs),
            dir: dir.clone(),
            lock: None,
            known: None,
            inherited_index: 0,
            budget: None,
            quota_bytes: u64::MAX,
        };

        let has_log = Wal::lock(fs.as_ref(), &dir.wal())?.is_some();
        let is_rebuilding = !matches!(Rebuild::read(fs.as_ref(), dir), Ok(None));
        let is_new = !has_log && !is_rebuilding && !db.exists(&dir.store())?;
        if is_new {
            create_snap_dir(fs.as_ref(), dir)?;
        } else if !db.exists(&db.path())? {
            return Ok(db);
        }

        let path = db.path();
        let lock = if is_new {
            create_locked(fs.as_ref(), &path).map(|(_, lock)| lock)
        } else {
            fs.lock(&path)
        };
        db.lock = Some(lock.map_err(lock_failed(&path))?);
        if is_new && db.bytes() == 0 {
            db.rewrite(&quoin_store::Store::new().view(), 0, &|| true)?;
        }
        Ok(db)
    }

    /// Removes temporary files left by a previous process, or writes a placeholder if the database
    /// is missing.
    ///
    /// Call this after recovery.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn recovered(&mut self) -> Result<(), EtcdDbError> {
        let snap = self.dir.snap();
        if !self.exists(&self.path())? {
            return self.replace_with_placeholder(PlaceholderReason::Pending);
        }
        if let Some(Origin::Copy(stamp)) = self.origin() {
            self.inherited_index = stamp.index;
        }

        for name in self.fs.list(&snap).map_err(failed(&snap))? {
            if name.starts_with(TEMP_PREFIX) {
                self.fs.remove(&snap.join(name)).map_err(failed(&snap))?;
            }
        }
        Ok(())
    }

    /// Returns the file system of the member.
    #[must_use]
    pub fn fs(&self) -> &Arc<dyn FileSystem> {
        &self.fs
    }

    /// Returns the locked directory.
    #[must_use]
    pub fn dir(&self) -> &DataDir {
        &self.dir
    }

    /// Returns the path of the database.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        self.dir.snap().join("db")
    }

    /// Returns what kind of file is in place (a quoin copy, a placeholder or another database), or
    /// `None` if it is missing or unreadable.
    #[must_use]
    pub fn origin(&self) -> Option<Origin> {
        Origin::read(self.fs.as_ref(), &self.path()).ok()
    }

    /// Returns the size of the file, or 0 if it is missing.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.fs.open(&self.path(), OpenMode::Read).and_then(|file| file.len()).unwrap_or(0)
    }

    /// Replaces the database with a placeholder if it must not be kept: because the operator has
    /// turned it off, or during a rebuild. Returns the reason then, and whether the file is new.
    ///
    /// # Errors
    /// Fails on an I/O error. If the disk stays full, the file consists of zeros instead.
    pub fn withhold(
        &mut self,
        is_enabled: bool,
    ) -> Result<Option<(PlaceholderReason, bool)>, EtcdDbError> {
        let reason = if !is_enabled {
            PlaceholderReason::Disabled
        } else if matches!(Rebuild::read(self.fs.as_ref(), &self.dir), Ok(Some(_))) {
            PlaceholderReason::Rebuilding
        } else {
            return Ok(None);
        };
        if let Some(budget) = &self.budget {
            budget.gauge().set_database_capacity(u64::MAX);
            budget.gauge().set_database_waiting(false);
        }

        // bbolt does not open a placeholder that is only a head.
        let is_whole = self.bytes() > Origin::replaced_head().len() as u64;
        let is_new = !is_whole || self.origin() != Some(Origin::Placeholder);
        if is_new {
            self.replace_with_placeholder(reason)?;
        }
        Ok(Some((reason, is_new)))
    }

    fn replace_with_placeholder(&mut self, reason: PlaceholderReason) -> Result<(), EtcdDbError> {
        let fs = self.metered_fs(Writer::Store);
        let fs = fs.as_ref();
        let placeholder = Origin::placeholder(reason.text());
        let write =
            |file: &dyn File, path: &Path| file.write_at(&placeholder, 0).map_err(failed(path));
        match self.replace(fs, write) {
            Err(EtcdDbError::NoSpace) => {}
            other => return other,
        }

        // A sparse file uses no blocks, and bbolt rejects its zeros. It frees those of the old
        // file, which is not truncated because a backup may be reading it or have a link to it.
        let bytes = placeholder.len() as u64;
        self.replace(fs, |file, path| file.set_len(bytes).map_err(failed(path)))?;
        self.replace(fs, write)
    }

    /// Atomically replaces `member/snap/db` with a file that `fill` writes, and moves the lock to
    /// it.
    fn replace(
        &mut self,
        fs: &dyn FileSystem,
        fill: impl FnOnce(&dyn File, &Path) -> Result<(), EtcdDbError>,
    ) -> Result<(), EtcdDbError> {
        let snap = self.dir.snap();
        create_snap_dir(fs, &self.dir)?;

        let path = self.path();
        let lock = publish(fs, &snap.join(TEMP_PREFIX), &path, &mut self.lock, fill)?;
        let old_lock = self.lock.replace(lock);
        self.known = None;
        self.inherited_index = 0;
        fs.sync_dir(&snap).map_err(failed(&snap))?;

        // A waiting etcd has the old file open and acquires its lock next, so invalidate that file.
        // This must follow the sync, because until then a crash can restore the old file.
        if let Some(old_lock) = old_lock {
            old_lock.invalidate_if_unlinked(&Origin::replaced_head()).map_err(failed(&snap))?;
        }
        Ok(())
    }

    fn metered_fs(&self, writer: Writer) -> Arc<dyn FileSystem> {
        self.budget.as_ref().map_or_else(|| Arc::clone(&self.fs), |budget| budget.fs(writer))
    }

    fn exists(&self, path: &Path) -> Result<bool, EtcdDbError> {
        self.fs.exists(path).map_err(failed(path))
    }
}

/// Locks a new data directory that a tool is about to populate.
///
/// # Errors
/// Fails if another process uses or has already populated the directory, or on an I/O error.
pub fn lock_new(fs: &dyn FileSystem, dir: &DataDir) -> Result<Box<dyn Lock>, EtcdDbError> {
    let path = dir.snap().join("db");
    create_snap_dir(fs, dir)?;
    let (file, lock) = create_locked(fs, &path).map_err(lock_failed(&path))?;

    let is_empty = file.is_empty().map_err(failed(&path))?;
    if is_empty { Ok(lock) } else { Err(EtcdDbError::InUse { path }) }
}

/// Writes the database and the `.snap` file for `view`. The caller must hold the lock from
/// [`lock_new`].
///
/// # Errors
/// Fails if the export or the write fails.
pub fn write_new(
    fs: &dyn FileSystem,
    dir: &DataDir,
    view: &View,
    now_ms: u64,
) -> Result<(), EtcdDbError> {
    write_snap_file(fs, dir, &view.snap_file())?;

    let snap = dir.snap();
    let target = update::TargetState { view, now_ms, budget: None, proceed: &|| true };
    publish(fs, &snap.join(TEMP_PREFIX), &snap.join("db"), &mut None, |file, path| {
        target.write_whole(&mut DbContents::default(), file, path, 0)
    })?;
    fs.sync_dir(&snap).map_err(failed(&snap))
}

/// Locks, writes and syncs the temporary file `draft`, then renames it to `path`. The caller must
/// sync the directory. `old_lock`, the lock on `path`, is released if it prevents the rename.
///
/// Returns the lock on the new file.
fn publish(
    fs: &dyn FileSystem,
    draft: &Path,
    path: &Path,
    old_lock: &mut Option<Box<dyn Lock>>,
    fill: impl FnOnce(&dyn File, &Path) -> Result<(), EtcdDbError>,
) -> Result<Box<dyn Lock>, EtcdDbError> {
    let (file, lock) = create_locked(fs, draft).map_err(lock_failed(draft))?;
    let write = || {
        // Truncate only under the lock, because another writer may have the same temporary name.
        file.set_len(0).map_err(failed(draft))?;
        fill(file.as_ref(), draft)?;
        file.sync_all().map_err(failed(draft))?;
        rename_over_locked(fs, file.as_ref(), draft, path, old_lock).map_err(failed(path))
    };

    if let Err(error) = write() {
        // If the removal also fails, the next startup removes the temporary file.
        fs.remove(draft).ok();
        return Err(error);
    }
    Ok(lock)
}

/// Renames `file` from `draft` to `path`, releasing the `lock` on `path` if it blocks the rename.
///
/// SMB cannot replace a file that is open. The WAL's lock keeps others out in the meantime.
fn rename_over_locked(
    fs: &dyn FileSystem,
    file: &dyn File,
    draft: &Path,
    path: &Path,
    lock: &mut Option<Box<dyn Lock>>,
) -> io::Result<()> {
    use io::ErrorKind::{PermissionDenied, ResourceBusy};
    match rename_open(fs, file, draft, path) {
        Err(error) if lock.is_some() && matches!(error.kind(), PermissionDenied | ResourceBusy) => {
        }
        other => return other,
    }

    *lock = None;
    let renamed = rename_open(fs, file, draft, path);
    if renamed.is_err() {
        *lock = fs.lock(path).ok();
    }
    renamed
}

fn lock_failed(path: &Path) -> impl Fn(io::Error) -> EtcdDbError {
    move |error| {
        if error.kind() == io::ErrorKind::WouldBlock {
            EtcdDbError::InUse { path: path.to_owned() }
        } else {
            failed(path)(error)
        }
    }
}

fn create_snap_dir(fs: &dyn FileSystem, dir: &DataDir) -> Result<(), EtcdDbError> {
    let snap = dir.snap();
    if fs.exists(&snap).map_err(failed(&snap))? {
        return Ok(());
    }

    fs.create_dir_all(&snap).map_err(failed(&snap))?;
    let member = snap.parent().expect("the directory is below `member`");
    fs.sync_dir(member).map_err(failed(member))
}

fn failed(path: &Path) -> impl Fn(io::Error) -> EtcdDbError {
    move |source| {
        if quoin_vfs::is_full(&source) {
            EtcdDbError::NoSpace
        } else {
            EtcdDbError::Io { path: path.to_owned(), source }
        }
    }
}
