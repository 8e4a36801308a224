//! Brings the database up to date, by appending the changed pages or by replacing the file.
//!
//! Invariants:
//! - Only the meta pages are ever overwritten, after the pages that they refer to are durable. A
//!   copy that starts at any moment is therefore a whole database.
//! - A file with a second link is replaced, because that link is someone's backup.
//! - A page is reused only if this process has written it, or has compared it with its state.

use std::path::Path;

use quoin_bbolt::{Db, Origin, PageIndex, Stamp};
use quoin_store::{AppliedEntry, DbUpdate, ReceivedId, View};
use quoin_vfs::{File, OpenMode};

use super::policy::{Refreshed, has_few_dead_pages, suits_quota};
use super::{EtcdDb, EtcdDbError, failed};

/// Bytes read or written between two reports of progress.
const STEP_BYTES: u64 = DbUpdate::CHUNK_BYTES as u64;
/// Bytes written between syncs. This bounds the data that a WAL sync can queue behind.
const SYNC_BYTES: u64 = 4 << 20;
/// The same while the WAL is closed. This only bounds the wait for a canceled refresh.
pub(super) const UNSHARED_SYNC_BYTES: u64 = 64 << 20;

/// The progress of a refresh.
#[derive(Clone, Copy, Debug)]
pub struct RefreshProgress {
    /// Bytes read or written since the last report.
    pub step_bytes: u64,
    /// Bytes written so far.
    pub written: u64,
    /// The bytes of free space that the whole refresh needs.
    pub total: u64,
}

/// A database whose pages this process knows.
#[derive(Debug)]
pub(super) struct KnownDb {
    index: PageIndex,
    stamp: Stamp,
    /// The applied index of the state that `index` was written or read for.
    applied: u64,
}

/// The state that a refresh writes.
pub(super) struct TargetState<'a> {
    view: &'a View,
    update: DbUpdate<'a>,
    stamp: Stamp,
    /// The size of a file that has this state and no dead pages.
    compact_bytes: u64,
    /// The bytes to write between syncs.
    sync_bytes: u64,
}

/// Receives the bytes that have been written in the last step, and in total.
type StepObserver<'a> = &'a mut dyn FnMut(u64, u64) -> Result<(), EtcdDbError>;

impl RefreshProgress {
    /// Asks whether `total` bytes fit.
    fn probe(total: u64) -> Self {
        Self { step_bytes: 0, written: 0, total }
    }
}

impl<'a> TargetState<'a> {
    pub(super) fn new(view: &'a View, now_ms: u64, sync_bytes: u64) -> Result<Self, EtcdDbError> {
        let AppliedEntry { index, term } = view.applied();
        let stamp = Stamp { index, term, written_ms: now_ms };
        let update = DbUpdate::new(view);
        let compact_bytes = update.compact_bytes()?;
        Ok(Self { view, update, stamp, compact_bytes, sync_bytes })
    }

    /// Describes the file with the pages `index`, once it holds this state.
    fn written(&self, index: PageIndex) -> KnownDb {
        KnownDb { index, stamp: self.stamp, applied: self.stamp.index }
    }
}

impl EtcdDb {
    /// Sets the quota of an etcd that would start from the file. A negative value disables it.
    pub fn set_quota(&mut self, bytes: i64) {
        self.quota_bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
    }

    /// Atomically changes the file to a database with the state of `view`.
    ///
    /// The file's stamp records `now_ms`. `proceed` is called to probe for space, and before each
    /// step. It can block to throttle the write, or fail to cancel it. After `NoSpace`, an append
    /// and a rewrite each fall back on the other.
    ///
    /// # Errors
    /// Fails if `proceed`, the export or the write fails. The database is then still whole.
    pub fn refresh(
        &mut self,
        view: &View,
        now_ms: u64,
        proceed: &mut dyn FnMut(RefreshProgress) -> Result<(), EtcdDbError>,
    ) -> Result<Refreshed, EtcdDbError> {
        let target = self.target(view, now_ms, SYNC_BYTES)?;
        self.read_if_unknown(&target, proceed)?;
        let append = self.plan_append(&target)?;
        self.write_compactly(&target, append, proceed)
    }

    /// Like [`Self::refresh`], for a member whose WAL is closed. It syncs rarely, and accepts many
    /// dead pages if that saves half of the writing.
    ///
    /// # Errors
    /// Fails as a refresh does.
    pub fn refresh_quickly(
        &mut self,
        view: &View,
        now_ms: u64,
        proceed: &mut dyn FnMut(RefreshProgress) -> Result<(), EtcdDbError>,
    ) -> Result<Refreshed, EtcdDbError> {
        let target = self.target(view, now_ms, UNSHARED_SYNC_BYTES)?;
        self.read_if_unknown(&target, proceed)?;
        match self.plan_append(&target)? {
            Some(append) if append.written_bytes <= target.compact_bytes / 2 => {
                self.append_or_replace(&target, append, proceed)
            }
            append => self.write_compactly(&target, append, proceed),
        }
    }

    /// Like [`Self::refresh`], but reuses no page.
    ///
    /// # Errors
    /// Fails as a refresh does. The next refresh can then still append to the old file.
    pub fn rewrite(
        &mut self,
        view: &View,
        now_ms: u64,
        proceed: &mut dyn FnMut(RefreshProgress) -> Result<(), EtcdDbError>,
    ) -> Result<Refreshed, EtcdDbError> {
        let target = self.target(view, now_ms, SYNC_BYTES)?;
        self.write_new(&target, proceed)
    }

    /// Prepares to write `view`, or cancels the refresh if `view` must not be written yet.
    fn target<'a>(
        &self,
        view: &'a View,
        now_ms: u64,
        sync_bytes: u64,
    ) -> Result<TargetState<'a>, EtcdDbError> {
        let AppliedEntry { index, term } = view.applied();
        // A snapshot from the leader is published before the WAL records it, and keeps its
        // provisional name until then. Writing it now would put the database ahead of the log.
        let received = ReceivedId::list(self.fs.as_ref(), &self.dir.store()).unwrap_or_default();
        if received.iter().any(|id| (id.index, id.term) == (index, term)) {
            return Err(EtcdDbError::Canceled);
        }

        TargetState::new(view, now_ms, sync_bytes)
    }

    /// Learns which pages of a copy are reusable, after a start or a snapshot from the leader.
    ///
    /// Fails only if `proceed` does. A file that cannot be read stays unknown, and is replaced.
    fn read_if_unknown(
        &mut self,
        target: &TargetState<'_>,
        proceed: &mut dyn FnMut(RefreshProgress) -> Result<(), EtcdDbError>,
    ) -> Result<(), EtcdDbError> {
        if self.appendable(target.view).is_some() {
            return Ok(());
        }

        // A file with this many dead pages is replaced anyway, if its replacement fits.
        let compact_bytes = target.compact_bytes;
        let is_oversized = !has_few_dead_pages(self.bytes(), compact_bytes);
        if is_oversized && proceed(RefreshProgress::probe(compact_bytes)).is_ok() {
            return Ok(());
        }

        let Some((db, stamp)) = self.open_copy() else { return Ok(()) };

        let mut step_bytes = 0;
        let mut proceeded = Ok(());
        let index = target.update.read_index(&db, |pair_bytes| {
            step_bytes += pair_bytes as u64;
            if step_bytes >= STEP_BYTES {
                proceeded = proceed(RefreshProgress { step_bytes, written: 0, total: 0 });
                step_bytes = 0;
            }
            proceeded.is_ok()
        });

        self.known = index.map(|index| KnownDb { index, stamp, applied: target.stamp.index });
        proceeded
    }

    /// Opens the file, if it is a copy that quoin wrote and that may change in place.
    fn open_copy(&self) -> Option<(Db, Stamp)> {
        let db = Db::open(self.fs.as_ref(), &self.path()).ok()?;
        match Origin::of(db.file().as_ref()).ok()? {
            Origin::Copy(stamp) if self.has_one_link() => Some((db, stamp)),
            Origin::Copy(_) | Origin::Placeholder | Origin::Other => None,
        }
    }

    /// Returns the sizes that appending the changed pages would yield. Returns `None` if the file
    /// must be replaced: it cannot be appended to, or its dead pages would take too much quota.
    fn plan_append(&self, target: &TargetState<'_>) -> Result<Option<Refreshed>, EtcdDbError> {
        let Some(old) = self.appendable(target.view) else { return Ok(None) };
        let file_bytes = target.update.bytes_after(&old.index)?;
        if !suits_quota(file_bytes, target.compact_bytes, self.quota_bytes) {
            return Ok(None);
        }

        let written_bytes = file_bytes - old.index.file_bytes();
        Ok(Some(Refreshed { file_bytes, written_bytes, compact_bytes: target.compact_bytes }))
    }

    /// Carries out the planned `append` if it wastes little space, or if a rewrite does not fit.
    ///
    /// Otherwise writes a new file.
    fn write_compactly(
        &mut self,
        target: &TargetState<'_>,
        append: Option<Refreshed>,
        proceed: &mut dyn FnMut(RefreshProgress) -> Result<(), EtcdDbError>,
    ) -> Result<Refreshed, EtcdDbError> {
        let Some(append) = append else { return self.write_new(target, proceed) };

        // Dead pages must not take the space of the file that will replace this one. If that space
        // is already gone, only an append can keep the database current.
        let compact_bytes = target.compact_bytes;
        let mut fits = |total| proceed(RefreshProgress::probe(total)).is_ok();
        let prevents_rewrite = !fits(append.written_bytes + compact_bytes) && fits(compact_bytes);
        if !prevents_rewrite && has_few_dead_pages(append.file_bytes, compact_bytes) {
            return self.append_or_replace(target, append, proceed);
        }

        // Any other failure must reach the caller, which reports it and delays the next attempt.
        match self.write_new(target, proceed) {
            Err(EtcdDbError::NoSpace) if self.appendable(target.view).is_some() => {
                self.append_or_replace(target, append, proceed)
            }
            replaced => replaced,
        }
    }

    /// Carries out the planned `append`, and replaces the file if the disk rejects that.
    fn append_or_replace(
        &mut self,
        target: &TargetState<'_>,
        append: Refreshed,
        proceed: &mut dyn FnMut(RefreshProgress) -> Result<(), EtcdDbError>,
    ) -> Result<Refreshed, EtcdDbError> {
        let total = append.written_bytes;
        let mut step =
            |step_bytes, written| proceed(RefreshProgress { step_bytes, written, total });
        match self.append(target, &mut step) {
            Ok(()) => Ok(append),
            Err(EtcdDbError::NoSpace | EtcdDbError::Io { .. }) => {
                self.known = None;
                self.write_new(target, proceed)
            }
            Err(error) => Err(error),
        }
    }

    /// Replaces the database with a new file that has no dead pages, and remembers its page layout
    /// for later appends. `proceed` can throttle or cancel the write.
    fn write_new(
        &mut self,
        target: &TargetState<'_>,
        proceed: &mut dyn FnMut(RefreshProgress) -> Result<(), EtcdDbError>,
    ) -> Result<Refreshed, EtcdDbError> {
        let total = target.compact_bytes;
        let mut step =
            |step_bytes, written| proceed(RefreshProgress { step_bytes, written, total });
        step(0, 0)?;

        let mut index = PageIndex::default();
        self.replace(|file, path| {
            index = write_whole(file, path, target, &mut step)?;
            Ok(())
        })?;
        self.known = Some(target.written(index));
        Ok(Refreshed { file_bytes: total, written_bytes: total, compact_bytes: total })
    }

    /// Returns the database if it is as this process knows it, and `view` has the same records.
    fn appendable(&self, view: &View) -> Option<&KnownDb> {
        let old = self.known.as_ref()?;
        let is_untouched = self.has_one_link()
            && self.origin() == Some(Origin::Copy(old.stamp))
            && self.bytes() >= old.index.file_bytes();
        if is_untouched && view.continues(old.applied) { Some(old) } else { None }
    }

    /// Returns true if the locked file is still at its path and has no other hard link. Another
    /// link is someone's backup, which must not change in place.
    fn has_one_link(&self) -> bool {
        self.lock.as_ref().is_some_and(|lock| lock.is_only_link(&self.path()))
    }

    /// Appends the changed pages, and then commits them by overwriting the meta pages.
    fn append(
        &mut self,
        target: &TargetState<'_>,
        step: StepObserver<'_>,
    ) -> Result<(), EtcdDbError> {
        debug_assert!(self.lock.is_some(), "the database changes in place only under its lock");
        let old = self.known.as_ref().expect("the database is appendable");
        let path = self.path();
        step(0, 0)?;

        let file = self.fs.open(&path, OpenMode::ReadWrite).map_err(failed(&path))?;
        // Another process may have put its own file at the path while `step` waited.
        if !self.has_one_link() {
            return Err(EtcdDbError::Canceled);
        }

        let index = write_pages(file.as_ref(), &path, target, &old.index, step)?;
        file.sync_data().map_err(failed(&path))?;
        // A link that was made meanwhile is a backup, whose meta pages must not change.
        if !self.has_one_link() {
            return Err(EtcdDbError::Canceled);
        }

        file.write_at(&index.head(target.stamp), 0).map_err(failed(&path))?;
        file.sync_data().map_err(failed(&path))?;
        self.known = Some(target.written(index));
        Ok(())
    }
}

/// Writes a database to an empty file. The caller must sync it.
pub(super) fn write_whole(
    file: &dyn File,
    path: &Path,
    target: &TargetState<'_>,
    step: StepObserver<'_>,
) -> Result<PageIndex, EtcdDbError> {
    let index = write_pages(file, path, target, &PageIndex::default(), step)?;
    file.write_at(&index.head(target.stamp), 0).map_err(failed(path))?;
    Ok(index)
}

/// Appends the pages that the layout `old` lacks, and returns the new layout. The caller writes the
/// meta pages.
///
/// Each step goes to the device at once, so that a sync has little left to write. `step` can then
/// throttle or cancel the write.
fn write_pages(
    file: &dyn File,
    path: &Path,
    target: &TargetState<'_>,
    old: &PageIndex,
    step: StepObserver<'_>,
) -> Result<PageIndex, EtcdDbError> {
    let mut written = 0;
    let mut synced = 0;
    target.update.write(old, |chunk| {
        let offset = old.file_bytes() + written;
        let step_bytes = chunk.len() as u64;
        file.write_at(chunk, offset).map_err(failed(path))?;
        written += step_bytes;

        // Only the last chunk is short, and the caller's sync follows it.
        if step_bytes < STEP_BYTES {
            return Ok(());
        }

        file.start_writeback(offset, step_bytes);
        if written - synced >= target.sync_bytes {
            file.sync_data().map_err(failed(path))?;
            synced = written;
        }
        step(step_bytes, written)
    })
}
