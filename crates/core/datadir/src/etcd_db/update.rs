//! Brings the database up to date, in place if possible, and otherwise as a new file.
//!
//! Invariants:
//! - The meta pages change only after the pages that they refer to are durable.
//! - A page is reused only if this process has written it, or has compared it with its state.
//! - The budget knows how much more space the file needs, and whether it waits for space.

use std::io;
use std::path::Path;
use std::sync::Arc;

use quoin_bbolt::{Db, Origin, Stamp};
use quoin_store::{AppliedEntry, CompactionHash, DbContents, DbOutput, ReceivedId, View};
use quoin_vfs::{File, NameStatus, OpenMode};

use super::rules::{FileSizes, PlaceholderReason, Placement};
use super::{EtcdDb, EtcdDbError, failed};
use crate::budget::{Budget, Writer};

/// Bytes written between syncs in a running member. A WAL sync can queue behind that much.
const SYNC_BYTES: u64 = 4 << 20;
/// A write of this size goes to the device at once, so that a sync has little left to write.
const WRITEBACK_BYTES: u64 = 64 << 10;

/// The effect of an update.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Updated {
    /// The file needed no change.
    Nothing,
    /// The file has changed.
    InPlace,
    /// The file is new.
    Replaced,
    /// The file is new, and was a placeholder meanwhile for lack of space.
    Rebuilt,
}

/// A database whose pages this process knows.
#[derive(Debug)]
pub(super) struct KnownDb {
    contents: DbContents,
    stamp: Stamp,
    /// The size of the store that the file holds.
    stored_bytes: u64,
    /// The bytes that have become free since the file last started to shrink.
    freed_bytes: u64,
}

/// The state that an update writes.
pub(super) struct TargetState<'a> {
    pub(super) view: &'a View,
    pub(super) now_ms: u64,
    pub(super) budget: Option<Arc<Budget>>,
    pub(super) proceed: &'a dyn Fn() -> bool,
}

struct DbWriter<'a> {
    file: &'a dyn File,
    path: &'a Path,
    target: &'a TargetState<'a>,
    /// The size of the store that the file could hold before this update.
    capacity_bytes: u64,
    written_bytes: u64,
    synced_bytes: u64,
    has_begun_commit: bool,
}

impl EtcdDb {
    /// Charges the file to `budget`. `quota_bytes` is the quota of an etcd that would start from
    /// the file, or negative.
    pub fn set_limits(&mut self, budget: Arc<Budget>, quota_bytes: i64) {
        self.budget = Some(budget);
        self.quota_bytes = u64::try_from(quota_bytes).unwrap_or(u64::MAX);
    }

    /// Atomically changes the file to a database with the state of `view`, whose entries must be in
    /// the durable log. `now_ms` is the Unix time, and `proceed` returns false to cancel.
    ///
    /// # Errors
    /// Fails if it is canceled, or if a record or the file fails. The file is then still whole.
    pub fn update(
        &mut self,
        view: &View,
        now_ms: u64,
        proceed: &dyn Fn() -> bool,
    ) -> Result<Updated, EtcdDbError> {
        let target = self.target(view, now_ms, proceed)?;
        let updated = self.update_or_replace(&target);
        if let Some(budget) = &target.budget {
            budget.gauge().set_database_capacity(self.capacity_bytes());
            budget.gauge().set_database_waiting(matches!(updated, Err(EtcdDbError::NoSpace)));
        }
        updated
    }

    /// Updates the file with the view before each of `compactions` whose records it lacks. A later
    /// update could otherwise not drop those in small steps. That update also reports a failure.
    pub fn follow_compactions(
        &mut self,
        compactions: Vec<CompactionHash>,
        now_ms: u64,
        proceed: &dyn Fn() -> bool,
    ) {
        for compaction in compactions {
            let (view, revision) = (compaction.view(), compaction.revision());
            if self.known.as_ref().is_some_and(|it| it.contents.lacks_records(view, revision)) {
                self.update(view, now_ms, proceed).ok();
            }
        }
    }

    /// Like [`Self::update`], but leaves no compacted value in the file. It writes a new one, which
    /// disturbs no copy, or else overwrites the free pages.
    ///
    /// # Errors
    /// Fails as an update does.
    pub fn rewrite(
        &mut self,
        view: &View,
        now_ms: u64,
        proceed: &dyn Fn() -> bool,
    ) -> Result<Updated, EtcdDbError> {
        let target = self.target(view, now_ms, proceed)?;
        if self.placement_of(view) == Placement::NextToOld {
            match self.write_new(&target) {
                // The store replaces its own files at the same time.
                Err(EtcdDbError::NoSpace) => {}
                other => return other,
            }
        }

        // Each update of a sweep passes at least one leaf.
        let mut updated = self.update(view, now_ms, proceed)?;
        while self.is_sweeping() {
            self.known_mut().contents.space().release(|_, _| true);
            updated = self.update(view, now_ms, proceed)?;
        }
        self.erase_free_pages().map_err(failed(&self.path()))?;
        Ok(updated)
    }

    fn erase_free_pages(&mut self) -> io::Result<()> {
        let file = self.fs.open(&self.path(), OpenMode::ReadWrite)?;
        let space = self.known_mut().contents.space();
        space.release(|_, _| true);
        file.set_len(space.needed_bytes())?;

        let zeros = vec![0; WRITEBACK_BYTES as usize];
        for gap in space.gaps() {
            for offset in gap.clone().step_by(zeros.len()) {
                file.write_at(&zeros[..WRITEBACK_BYTES.min(gap.end - offset) as usize], offset)?;
            }
        }
        file.sync_data()
    }

    fn known_mut(&mut self) -> &mut KnownDb {
        self.known.as_mut().expect("an update has succeeded")
    }

    /// Returns whether the next update continues to drop compacted records or to shrink the file.
    #[must_use]
    pub fn is_sweeping(&self) -> bool {
        self.known.as_ref().is_some_and(|known| known.contents.is_sweeping())
    }

    /// Prepares to write `view`, or cancels the update if `view` must not be written yet.
    fn target<'a>(
        &self,
        view: &'a View,
        now_ms: u64,
        proceed: &'a dyn Fn() -> bool,
    ) -> Result<TargetState<'a>, EtcdDbError> {
        let AppliedEntry { index, term } = view.applied();
        // A snapshot from the leader is published before the WAL records it, and keeps its
        // provisional name until then. Writing it now would put the database ahead of the log.
        let is_unrecorded = || {
            let received = ReceivedId::list(self.fs.as_ref(), &self.dir.store());
            received.unwrap_or_default().iter().any(|id| (id.index, id.term) == (index, term))
        };
        let is_continued = self.known.as_ref().is_some_and(|it| it.contents.is_continued_by(view));

        // After a crash, the file can have entries that the member does not know to be committed.
        if index < self.inherited_index || (!is_continued && is_unrecorded()) {
            return Err(EtcdDbError::Canceled);
        }
        Ok(TargetState { view, now_ms, budget: self.budget.clone(), proceed })
    }

    fn update_or_replace(&mut self, target: &TargetState<'_>) -> Result<Updated, EtcdDbError> {
        // Another link is someone's backup. It changes only if no new file fits, as on etcd.
        let fits = |budget: &Arc<Budget>| budget.store_space().fits_database(self.bytes());
        if !self.has_one_link() && self.budget.as_ref().is_none_or(fits) {
            match self.write_new(target) {
                Err(EtcdDbError::NoSpace) => {}
                other => return other,
            }
        }

        if self.know(target)? {
            match self.update_in_place(target) {
                Err(EtcdDbError::NoSpace | EtcdDbError::Io { .. }) => {}
                other => return other,
            }
        }

        match self.placement_of(target.view) {
            Placement::NextToOld => self.write_new(target),
            Placement::InsteadOfOld => {
                self.replace_with_placeholder(PlaceholderReason::Pending)?;
                self.write_new(target).map(|_| Updated::Rebuilt)
            }
            Placement::Nowhere => Err(EtcdDbError::NoSpace),
        }
    }

    /// Learns which pages are reusable, after a start or a snapshot from the leader. Returns false
    /// if the file cannot be updated in place.
    fn know(&mut self, target: &TargetState<'_>) -> Result<bool, EtcdDbError> {
        let path = self.path();
        let is_locked =
            self.lock.as_ref().is_some_and(|it| it.name_status(&path) == NameStatus::Kept);
        let Some(Origin::Copy(stamp)) = self.origin().filter(|_| is_locked) else {
            self.known = None;
            return Ok(false);
        };

        let bytes = self.bytes();
        self.known.take_if(|KnownDb { contents, stamp: known, .. }| {
            let is_untouched = *known == stamp && bytes >= contents.space().needed_bytes();
            !is_untouched || !contents.is_continued_by(target.view)
        });
        if self.known.is_some() {
            return Ok(true);
        }

        // The version on the device must be the one that is read, or its pages could be reused.
        let synced = self.fs.open(&path, OpenMode::ReadWrite).and_then(|file| file.sync_data());
        let db = synced.ok().and_then(|()| Db::open(self.fs.as_ref(), &path).ok());
        let read = |db| DbContents::read(&db, target.view, target.now_ms, target.proceed);
        self.known = db.and_then(read).map(|contents| KnownDb::new(contents, stamp, 0));
        if (target.proceed)() { Ok(self.known.is_some()) } else { Err(EtcdDbError::Canceled) }
    }

    fn update_in_place(&mut self, target: &TargetState<'_>) -> Result<Updated, EtcdDbError> {
        let path = self.path();
        let file_bytes = self.bytes();
        let capacity_bytes = self.capacity_bytes();
        let fs = self.metered_fs(Writer::Database);
        let open = || fs.open(&path, OpenMode::ReadWrite).map_err(failed(&path));

        let known = self.known.as_mut().expect("the file is known");
        let sizes = known.free_pages(target, self.quota_bytes);
        let needed_bytes = known.contents.space().needed_bytes();
        if sizes.is_wasteful(file_bytes - needed_bytes) {
            open()?.set_len(needed_bytes).map_err(failed(&path))?;
        }
        if known.contents.is_settled(target.view) {
            return Ok(Updated::Nothing);
        }

        let file = open()?;
        let mut writer = DbWriter::new(file.as_ref(), &path, target, capacity_bytes);
        let updated = known.contents.update(target.view, target.stamp(), &mut writer);
        if updated.is_ok() {
            known.stamp = target.stamp();
            known.stored_bytes = target.view.size() as u64;
        } else if writer.has_begun_commit {
            self.known = None;
        }
        updated.map(|()| Updated::InPlace)
    }

    fn write_new(&mut self, target: &TargetState<'_>) -> Result<Updated, EtcdDbError> {
        let mut contents = DbContents::default();
        let capacity_bytes = self.capacity_bytes();
        self.replace(self.metered_fs(Writer::Database).as_ref(), |file, path| {
            target.write_whole(&mut contents, file, path, capacity_bytes)
        })?;

        self.known = Some(KnownDb::new(contents, target.stamp(), target.view.size() as u64));
        Ok(Updated::Replaced)
    }

    fn placement_of(&self, view: &View) -> Placement {
        let Some(budget) = &self.budget else { return Placement::NextToOld };
        let old_bytes = if self.has_one_link() { self.bytes() } else { 0 };
        Placement::find(&budget.store_space(), DbContents::estimate(view), old_bytes)
    }

    /// Returns the size of the store that the file can hold without growing.
    fn capacity_bytes(&mut self) -> u64 {
        let bytes = self.bytes();
        match self.known.as_mut().filter(|known| known.stored_bytes > 0) {
            Some(it) => it.stored_bytes + bytes.saturating_sub(it.contents.space().used_bytes()),
            None => bytes,
        }
    }

    fn has_one_link(&self) -> bool {
        self.lock.as_ref().is_some_and(|lock| lock.is_only_link(&self.path()))
    }
}

impl KnownDb {
    fn new(contents: DbContents, stamp: Stamp, stored_bytes: u64) -> Self {
        Self { contents, stamp, stored_bytes, freed_bytes: 0 }
    }

    /// Frees the held pages that are due, and starts to shrink the file if many pages are free.
    fn free_pages(&mut self, target: &TargetState<'_>, quota_bytes: u64) -> FileSizes {
        let space = self.contents.space();
        let sizes = FileSizes {
            used_bytes: space.used_bytes(),
            high_water_bytes: space.high_water_bytes(),
            quota_bytes,
            is_disk_low: target.budget.as_ref().is_some_and(|it| it.store_space().is_low()),
        };
        let may_reuse = |since_ms, bytes| sizes.may_reuse(target.now_ms.abs_diff(since_ms), bytes);
        self.freed_bytes += space.release(may_reuse);

        // Gaps that the last attempt has left may be too small for any page.
        let gap_bytes = space.gap_bytes().min(self.freed_bytes);
        if sizes.is_wasteful(gap_bytes) && self.contents.start_shrinking(target.view) {
            self.freed_bytes = 0;
        }
        sizes
    }
}

impl TargetState<'_> {
    /// Writes the state to the empty `file`, which `contents` then describes.
    pub(super) fn write_whole(
        &self,
        contents: &mut DbContents,
        file: &dyn File,
        path: &Path,
        capacity_bytes: u64,
    ) -> Result<(), EtcdDbError> {
        contents.update(
            self.view,
            self.stamp(),
            &mut DbWriter::new(file, path, self, capacity_bytes),
        )
    }

    fn stamp(&self) -> Stamp {
        let AppliedEntry { index, term } = self.view.applied();
        Stamp { index, term, written_ms: self.now_ms }
    }
}

impl<'a> DbWriter<'a> {
    fn new(
        file: &'a dyn File,
        path: &'a Path,
        target: &'a TargetState<'a>,
        capacity_bytes: u64,
    ) -> Self {
        let (written_bytes, synced_bytes, has_begun_commit) = Default::default();
        Self { file, path, target, capacity_bytes, written_bytes, synced_bytes, has_begun_commit }
    }
}

impl DbOutput for DbWriter<'_> {
    type Error = EtcdDbError;

    fn write(&mut self, pages: &[u8], offset: u64) -> Result<(), EtcdDbError> {
        if !(self.target.proceed)() {
            return Err(EtcdDbError::Canceled);
        }

        let bytes = pages.len() as u64;
        self.file.write_at(pages, offset).map_err(failed(self.path))?;
        self.written_bytes += bytes;
        if bytes >= WRITEBACK_BYTES {
            self.file.start_writeback(offset, bytes);
        }

        let Some(budget) = &self.target.budget else { return Ok(()) };
        budget.gauge().set_database_capacity(self.capacity_bytes + self.written_bytes);
        if self.written_bytes - self.synced_bytes >= SYNC_BYTES {
            self.file.sync_data().map_err(failed(self.path))?;
            self.synced_bytes = self.written_bytes;
        }
        Ok(())
    }

    fn commit(&mut self, head: &[u8]) -> Result<(), EtcdDbError> {
        self.file.sync_data().map_err(failed(self.path))?;
        self.has_begun_commit = true;
        self.file.write_at(head, 0).map_err(failed(self.path))?;
        self.file.sync_data().map_err(failed(self.path))
    }
}
