//! Brings the database up to date, by appending the changed pages or by replacing the file.
//!
//! Invariants:
//! - Only the meta pages are ever overwritten, after the pages that they refer to are durable. A
//!   copy that starts at any moment is therefore a whole database.
//! - A file with a second link is replaced, because that link is someone's backup.

use std::path::Path;

use quoin_bbolt::{Origin, PageIndex, Stamp};
use quoin_store::{AppliedEntry, DbUpdate, ReceivedId, View};
use quoin_vfs::{File, OpenMode};

use super::policy::{Refreshed, has_few_dead_pages, suits_quota};
use super::{EtcdDb, EtcdDbError, failed};

/// Bytes written between syncs. This bounds the data that a WAL sync can queue behind.
const STEP_BYTES: u64 = 1 << 20;

/// The progress of a refresh.
#[derive(Clone, Copy, Debug)]
pub struct RefreshProgress {
    /// Bytes written and synced so far.
    pub written: u64,
    /// The bytes of free space that the whole refresh needs.
    pub total: u64,
}

/// A database that this process wrote.
#[derive(Debug)]
pub(super) struct WrittenDb {
    index: PageIndex,
    stamp: Stamp,
}

/// The state that a refresh writes.
struct TargetState<'a> {
    view: &'a View,
    update: DbUpdate<'a>,
    stamp: Stamp,
    /// The size of a file that has this state and no dead pages.
    compact_bytes: u64,
}

/// Receives the number of bytes that have been written.
type StepObserver<'a> = &'a mut dyn FnMut(u64) -> Result<(), EtcdDbError>;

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
        let target = self.target(view, now_ms)?;
        let append = self.plan_append(&target)?;
        self.write_compactly(&target, append, proceed)
    }

    /// Like [`Self::refresh`], but accepts many dead pages if that saves half of the writing.
    ///
    /// # Errors
    /// Fails as a refresh does.
    pub fn refresh_quickly(
        &mut self,
        view: &View,
        now_ms: u64,
        proceed: &mut dyn FnMut(RefreshProgress) -> Result<(), EtcdDbError>,
    ) -> Result<Refreshed, EtcdDbError> {
        let target = self.target(view, now_ms)?;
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
        let target = self.target(view, now_ms)?;
        self.write_new(&target, proceed)
    }

    /// Prepares to write `view`, or cancels the refresh if `view` must not be written yet.
    fn target<'a>(&self, view: &'a View, now_ms: u64) -> Result<TargetState<'a>, EtcdDbError> {
        let AppliedEntry { index, term } = view.applied();
        // A snapshot from the leader is published before the WAL records it, and keeps its
        // provisional name until then. Writing it now would put the database ahead of the log.
        let received = ReceivedId::list(self.fs.as_ref(), &self.dir.store()).unwrap_or_default();
        if received.iter().any(|id| (id.index, id.term) == (index, term)) {
            return Err(EtcdDbError::Canceled);
        }

        let stamp = Stamp { index, term, written_ms: now_ms };
        let update = DbUpdate::new(view);
        let compact_bytes = update.compact_bytes()?;
        Ok(TargetState { view, update, stamp, compact_bytes })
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
        Ok(Some(Refreshed { file_bytes, written_bytes }))
    }

    /// Carries out the planned `append` if it wastes little space, or if a rewrite does not fit.
    ///
    /// Otherwise writes a new file. A call of `proceed` with nothing written probes for space.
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
        let mut fits = |total| proceed(RefreshProgress { written: 0, total }).is_ok();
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
        let mut step = |written| proceed(RefreshProgress { written, total: append.written_bytes });
        match self.append(&target.update, target.stamp, &mut step) {
            Ok(()) => Ok(append),
            Err(EtcdDbError::NoSpace | EtcdDbError::Io { .. }) => {
                self.written = None;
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
        let TargetState { stamp, compact_bytes, .. } = *target;
        let mut step = |written| proceed(RefreshProgress { written, total: compact_bytes });
        step(0)?;

        let mut index = PageIndex::default();
        self.replace(|file, path| {
            index = write_whole(file, path, &target.update, stamp, &mut step)?;
            Ok(())
        })?;
        self.written = Some(WrittenDb { index, stamp });
        Ok(Refreshed { file_bytes: compact_bytes, written_bytes: compact_bytes })
    }

    /// Returns the database if it is as this process left it, and `view` continues its state.
    fn appendable(&self, view: &View) -> Option<&WrittenDb> {
        let old = self.written.as_ref()?;
        let is_untouched = self.has_one_link()
            && self.origin() == Some(Origin::Copy(old.stamp))
            && self.bytes() >= old.index.file_bytes();
        if is_untouched && view.continues(old.stamp.index) { Some(old) } else { None }
    }

    /// Returns true if the locked file is still at its path and has no other hard link. Another
    /// link is someone's backup, which must not change in place.
    fn has_one_link(&self) -> bool {
        self.lock.as_ref().is_some_and(|lock| lock.is_only_link(&self.path()))
    }

    /// Appends the changed pages, and then commits them by overwriting the meta pages.
    fn append(
        &mut self,
        update: &DbUpdate<'_>,
        stamp: Stamp,
        step: StepObserver<'_>,
    ) -> Result<(), EtcdDbError> {
        debug_assert!(self.lock.is_some(), "the database changes in place only under its lock");
        let old = self.written.as_ref().expect("the database is appendable");
        let path = self.path();
        step(0)?;

        let file = self.fs.open(&path, OpenMode::ReadWrite).map_err(failed(&path))?;
        // Another process may have put its own file at the path while `step` waited.
        if !self.has_one_link() {
            return Err(EtcdDbError::Canceled);
        }

        let index = write_pages(file.as_ref(), &path, update, &old.index, step)?;
        file.sync_data().map_err(failed(&path))?;
        // A link that was made meanwhile is a backup, whose meta pages must not change.
        if !self.has_one_link() {
            return Err(EtcdDbError::Canceled);
        }

        file.write_at(&index.head(stamp), 0).map_err(failed(&path))?;
        file.sync_data().map_err(failed(&path))?;
        self.written = Some(WrittenDb { index, stamp });
        Ok(())
    }
}

/// Writes a database to an empty file. The caller must sync it.
pub(super) fn write_whole(
    file: &dyn File,
    path: &Path,
    update: &DbUpdate<'_>,
    stamp: Stamp,
    step: StepObserver<'_>,
) -> Result<PageIndex, EtcdDbError> {
    let index = write_pages(file, path, update, &PageIndex::default(), step)?;
    file.write_at(&index.head(stamp), 0).map_err(failed(path))?;
    Ok(index)
}

/// Appends the pages that the layout `old` lacks, and returns the new layout. The caller writes the
/// meta pages.
///
/// Syncs in steps, so that a WAL sync never queues behind much data. After each, `step` gets the
/// bytes written so far and can throttle or cancel the write.
fn write_pages(
    file: &dyn File,
    path: &Path,
    update: &DbUpdate<'_>,
    old: &PageIndex,
    step: StepObserver<'_>,
) -> Result<PageIndex, EtcdDbError> {
    let mut written = 0;
    let mut synced = 0;
    update.write(old, |chunk| {
        file.write_at(chunk, old.file_bytes() + written).map_err(failed(path))?;
        written += chunk.len() as u64;
        if written - synced >= STEP_BYTES {
            file.sync_data().map_err(failed(path))?;
            synced = written;
            step(written)?;
        }
        Ok(())
    })
}
