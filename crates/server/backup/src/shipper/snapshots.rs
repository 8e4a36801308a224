//! The snapshot thread: takes a snapshot when one is due, verifies it, and only then prunes.
//!
//! The schedule is derived from the object store's listing. It therefore survives restarts, and a
//! snapshot deleted from the store is replaced.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use quoin_log as log;
use quoin_raft::{EntryId, Index};

use super::shared::{CLOCK_SKEW_MAX, ShipperContext, ShipperState, TimelineProgress};
use crate::error::Error;
use crate::lineage::find_fork;
use crate::names::{Point, TimelineId};
use crate::prune::{delete_orphaned_parts, prune};
use crate::scratch::Scratch;
use crate::timeline::Timeline;
use crate::verify::test_restore;

/// Maximum interval between listings of the snapshots.
const LIST_INTERVAL: Duration = Duration::from_secs(60);

/// A callback that blocks until a condition on the shared state holds, or until a timeout. The
/// simulation runs the other threads' steps instead.
pub(super) type Wait<'a> = &'a mut dyn FnMut(&dyn Fn(&ShipperState) -> bool);

pub(super) struct Snapshots {
    shared: Arc<ShipperContext>,
    /// The timeline that needs no snapshot work, and the time until which that holds.
    idle: Option<(TimelineId, Instant)>,
    /// The snapshot whose test restore found corruption. A new snapshot is taken to make the
    /// current state restorable again.
    corrupt: Option<Point>,
    /// The newest snapshot at the time of the last pruning run.
    pruned: Option<Point>,
}

impl Snapshots {
    pub(super) fn new(shared: Arc<ShipperContext>) -> Self {
        Self { shared, idle: None, corrupt: None, pruned: None }
    }

    pub(super) fn step(&mut self, wait: Wait<'_>) -> Result<(), Error> {
        let ShipperContext { repository, settings, metrics, clock, .. } = &*self.shared;
        let Some(TimelineProgress { id, .. }) = self.shared.state().current else { return Ok(()) };
        if self.idle.is_some_and(|(idle, until)| idle == id && clock.monotonic() < until) {
            return Ok(());
        }
        let timeline = Timeline::list_snapshots(repository, id)?;
        let newest = timeline.snapshots.last().copied();
        self.report(id, newest);
        if newest.is_some_and(|it| it.time.since(clock.now()) > CLOCK_SKEW_MAX) {
            // Start a new timeline. Otherwise no snapshot would be due until the clock caught up.
            self.shared
                .advance(id, |progress| progress.restart_reason = Some("the clock was set back"));
            return Ok(());
        }
        if let Some(at) = timeline.verified.values().max() {
            metrics.verified_ms.store(at.0, Ordering::Relaxed);
        }
        let due_in = |snapshot: Point| {
            settings.snapshot_interval.saturating_sub(clock.now().since(snapshot.time))
        };
        let newest = match newest {
            Some(newest) if !due_in(newest).is_zero() && self.corrupt != Some(newest) => newest,
            Some(_) | None => self.take(&timeline, wait)?,
        };
        if settings.verifies && !timeline.verified.contains_key(&newest) {
            let verified = self.verify(id, newest);
            self.corrupt = matches!(verified, Err(Error::Corrupt { .. })).then_some(newest);
            // Count corruption as a gap, because the next snapshot hides it from all other metrics.
            metrics.gaps.fetch_add(u64::from(self.corrupt.is_some()), Ordering::Relaxed);
            verified?;
        }
        if !settings.retention.is_zero() && self.pruned != Some(newest) {
            let objects = prune(repository, &self.list_without_fork(id)?, settings.retention())?;
            metrics.pruned_ms.store(clock.now().0, Ordering::Relaxed);
            if objects > 0 {
                log::info!("backup pruned", "deleted-objects" => objects);
            }
            self.pruned = Some(newest);
        }
        self.idle = Some((id, clock.monotonic() + due_in(newest).min(LIST_INTERVAL)));
        Ok(())
    }

    fn take(&self, timeline: &Timeline, wait: Wait<'_>) -> Result<Point, Error> {
        let ShipperContext { repository, source, metrics, .. } = &*self.shared;
        let (id, started) = (timeline.id, Instant::now());
        // Clean up parts of interrupted uploads. Ignore errors, so that a store that forbids
        // deletes still receives snapshots.
        delete_orphaned_parts(repository, id, &timeline.snapshots).ok();
        let scratch = self.scratch(id)?;
        // Read the checksum early, because the WAL may drop the entry during a long export.
        let mut checksum = None;
        let mut file = source
            .snapshot(&scratch, &mut |last| checksum = self.log_checksum(last.index, last))?;
        // Snapshots are ordered by time, so this snapshot would be mistaken for an older one.
        if file.point.time < timeline.snapshots.last().map_or(id.started, |newest| newest.time) {
            return Err(Error::local("the clock was set back during a snapshot"));
        }
        self.wait_for_log(id, file.point.index, wait)?;
        file.manifest.log_checksum = checksum.or_else(|| {
            let (observation, _) = self.shared.state().observed?;
            self.log_checksum(Index(file.point.index), observation.committed)
        });
        let bytes = file.upload(repository, id)?;
        metrics.uploaded_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.report(id, Some(file.point));
        log::info!("backup snapshot saved", "timeline" => id.to_string(),
            "revision" => file.point.revision, "bytes" => bytes, "took" => started.elapsed());
        Ok(file.point)
    }

    /// Waits until the log thread has shipped `index` and has rechecked the member's WAL. This
    /// proves that a snapshot taken before this call has the timeline's history.
    fn wait_for_log(&self, id: TimelineId, index: u64, wait: Wait<'_>) -> Result<(), Error> {
        let now = self.shared.clock.monotonic();
        self.shared.advance(id, |progress| progress.wanted = index);
        let current = |state: &ShipperState| state.current.filter(|progress| progress.id == id);
        // Also require one shipped batch: a timeline without batches cannot be resumed after a
        // restart.
        let is_shipped = |it: TimelineProgress| {
            it.checked > now && it.shipped.index >= index && it.shipped.time > id.started
        };
        wait(&|state| current(state).is_none_or(is_shipped));
        if current(&self.shared.state()).is_some_and(is_shipped) {
            return Ok(());
        }
        Err(Error::Local(format!("the log of timeline {id} did not reach the snapshot")))
    }

    /// Returns the running WAL checksum at `index`, or `None` if the WAL no longer has that entry.
    fn log_checksum(&self, index: Index, committed: EntryId) -> Option<u32> {
        self.shared.open_log_after(index, committed).ok()?.1?.known_checksum()
    }

    /// Test-restores the newest snapshot, and also the previous snapshot plus the log between the
    /// two.
    fn verify(&self, id: TimelineId, newest: Point) -> Result<(), Error> {
        let ShipperContext { repository, metrics, clock, .. } = &*self.shared;
        let started = Instant::now();
        let timeline = self.list_without_fork(id)?;
        let previous = timeline.snapshots.iter().rfind(|snapshot| **snapshot < newest);
        for snapshot in [&newest].into_iter().chain(previous) {
            test_restore(repository, &timeline, &self.scratch(id)?, *snapshot)?;
        }
        let now = clock.now();
        repository.put(&id.verified(newest, now), &[])?;
        metrics.verified_ms.store(now.0, Ordering::Relaxed);
        log::info!("backup passed a test restore", "timeline" => id.to_string(),
            "revision" => timeline.end().revision, "took" => started.elapsed());
        Ok(())
    }

    /// Lists the whole timeline. If it has a fork, requests a new timeline and fails.
    fn list_without_fork(&self, id: TimelineId) -> Result<Timeline, Error> {
        let timeline = Timeline::list_twice(&self.shared.repository, id)?;
        let Some(fork) = find_fork(&self.shared.repository, &timeline)? else {
            return Ok(timeline);
        };
        let reason = "another copy of this member wrote to it";
        self.shared.advance(id, |progress| progress.restart_reason = Some(reason));
        Err(fork.error(&timeline))
    }

    fn report(&self, id: TimelineId, newest: Option<Point>) {
        if let Some(newest) = newest {
            self.shared.metrics.snapshot_ms.store(newest.time.0, Ordering::Relaxed);
        }
        self.shared.advance(id, |progress| progress.has_snapshot = newest.is_some());
    }

    /// Returns the scratch directory. The path is stable across restarts, so files left by a crash
    /// get removed.
    fn scratch(&self, id: TimelineId) -> Result<Scratch, Error> {
        let path = self.shared.settings.scratch_dir.join(format!("backup-{:x}.tmp", id.member));
        let scratch = Scratch::create_in(Arc::clone(&self.shared.fs), &path)?;
        Ok(scratch.with_reserve(self.shared.source.reserved_bytes(&path)))
    }
}
