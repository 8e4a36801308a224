//! The snapshot thread: takes a snapshot when one is due, verifies it, and only then prunes.
//!
//! The schedule is derived from the object store's listing. It therefore survives restarts, and a
//! snapshot deleted from the store is replaced.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use quoin_log as log;
use quoin_raft::{EntryId, Index};
use quoin_vfs::UnnamedFs;

use super::shared::{CLOCK_SKEW_MAX, ShipperContext, ShipperState, TimelineProgress};
use crate::ancestry::find_fork;
use crate::error::Error;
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

/// The state of the snapshot thread.
pub(super) struct Snapshots {
    shared: Arc<ShipperContext>,
    idle: Option<IdlePeriod>,
    /// The snapshot whose test restore found corruption. A new snapshot is taken to make the
    /// current state restorable again.
    corrupt: Option<Point>,
    /// The newest snapshot at the time of the last pruning run.
    pruned: Option<Point>,
}

/// A period in which a timeline needs no snapshot work.
#[derive(Clone, Copy)]
struct IdlePeriod {
    timeline: TimelineId,
    until: Instant,
}

impl Snapshots {
    pub(super) fn new(shared: Arc<ShipperContext>) -> Self {
        Self { shared, idle: None, corrupt: None, pruned: None }
    }

    /// Does the snapshot work that is due for the current timeline.
    pub(super) fn step(&mut self, wait: Wait<'_>) -> Result<(), Error> {
        let Some(TimelineProgress { id, .. }) = self.shared.state().current else { return Ok(()) };
        if let Some(idle) = self.idle
            && idle.timeline == id
            && self.shared.clock.monotonic() < idle.until
        {
            return Ok(());
        }

        let timeline = Timeline::list_snapshots(&self.shared.repository, id)?;
        let newest = timeline.snapshots.last().copied();
        self.report(id, newest);

        if let Some(newest) = newest
            && newest.time.since(self.shared.clock.now()) > CLOCK_SKEW_MAX
        {
            // Start a new timeline. Otherwise no snapshot would be due until the clock caught up.
            self.request_restart(id, "the clock was set back");
            return Ok(());
        }
        if let Some(at) = timeline.verified.values().max() {
            self.shared.metrics.verified_ms.store(at.0, Ordering::Relaxed);
        }

        let newest = match newest {
            Some(newest) if !self.needs_successor(newest) => newest,
            Some(_) | None => self.take(&timeline, wait)?,
        };
        self.verify_once(&timeline, newest)?;
        self.prune_once(id, newest)?;

        let until = self.shared.clock.monotonic() + self.next_due_in(newest).min(LIST_INTERVAL);
        self.idle = Some(IdlePeriod { timeline: id, until });
        Ok(())
    }

    fn needs_successor(&self, newest: Point) -> bool {
        self.next_due_in(newest).is_zero() || self.corrupt == Some(newest)
    }

    /// Returns the time until the snapshot after `newest` is due.
    fn next_due_in(&self, newest: Point) -> Duration {
        let age = self.shared.clock.now().since(newest.time);
        self.shared.settings.snapshot_interval.saturating_sub(age)
    }

    /// Test-restores `newest`, unless it has passed before or test restores are disabled.
    fn verify_once(&mut self, timeline: &Timeline, newest: Point) -> Result<(), Error> {
        if !self.shared.settings.verifies || timeline.verified.contains_key(&newest) {
            return Ok(());
        }

        let verified = self.verify(timeline.id, newest);
        let is_corrupt = matches!(verified, Err(Error::Corrupt { .. }));
        self.corrupt = is_corrupt.then_some(newest);
        if is_corrupt {
            // Count corruption as a gap, because the next snapshot hides it from all other metrics.
            self.shared.metrics.gaps.fetch_add(1, Ordering::Relaxed);
        }
        verified
    }

    /// Prunes the timeline, unless that was done since `newest` or pruning is disabled.
    fn prune_once(&mut self, id: TimelineId, newest: Point) -> Result<(), Error> {
        let ShipperContext { repository, settings, metrics, clock, .. } = &*self.shared;
        if settings.retention.is_zero() || self.pruned == Some(newest) {
            return Ok(());
        }

        let timeline = self.list_without_fork(id)?;
        let objects = prune(repository, &timeline, settings.retention())?;

        metrics.pruned_ms.store(clock.now().0, Ordering::Relaxed);
        if objects > 0 {
            log::info!("backup pruned", "deleted-objects" => objects);
        }
        self.pruned = Some(newest);
        Ok(())
    }

    /// Takes a snapshot, uploads it after the log that precedes it, and returns its point.
    fn take(&self, timeline: &Timeline, wait: Wait<'_>) -> Result<Point, Error> {
        let ShipperContext { repository, source, metrics, .. } = &*self.shared;
        let id = timeline.id;
        let started = Instant::now();

        // Clean up parts of interrupted uploads. Ignore errors, so that a store that forbids
        // deletes still receives snapshots.
        delete_orphaned_parts(repository, id, &timeline.snapshots).ok();

        let scratch = self.scratch(id)?;
        // Read the checksum early, because the WAL may drop the entry during a long export.
        let mut checksum = None;
        let mut begin = |last: EntryId| checksum = self.log_checksum(last.index, last);
        let mut file = source.snapshot(&scratch, &mut begin)?;

        // Snapshots are ordered by time, so this snapshot would be mistaken for an older one.
        let earliest = timeline.snapshots.last().map_or(id.started, |newest| newest.time);
        if file.point.time < earliest {
            return Err(Error::local("the clock was set back during a snapshot"));
        }

        self.wait_for_log(id, file.point.index, wait)?;
        file.manifest.log_checksum = checksum.or_else(|| {
            let observed = self.shared.state().observed?;
            self.log_checksum(Index(file.point.index), observed.observation.committed)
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
        let is_shipped = |TimelineProgress { checked, shipped, .. }| {
            checked > now && shipped.index >= index && shipped.time > id.started
        };

        wait(&|state| current(state).is_none_or(is_shipped));
        if current(&self.shared.state()).is_some_and(is_shipped) {
            return Ok(());
        }
        Err(Error::Local(format!("the log of timeline {id} did not reach the snapshot")))
    }

    /// Returns the running WAL checksum at `index`, or `None` if the WAL no longer has that entry.
    fn log_checksum(&self, index: Index, committed: EntryId) -> Option<u32> {
        let (_, anchor) = self.shared.open_log_after(index, committed).ok()?;
        anchor?.known_checksum()
    }

    /// Test-restores the newest snapshot, and also the previous snapshot plus the log between the
    /// two.
    fn verify(&self, id: TimelineId, newest: Point) -> Result<(), Error> {
        let ShipperContext { repository, metrics, clock, .. } = &*self.shared;
        let started = Instant::now();

        let timeline = self.list_without_fork(id)?;
        let previous = timeline.snapshots.iter().rfind(|snapshot| **snapshot < newest);
        for snapshot in [&newest].into_iter().chain(previous) {
            let scratch = self.scratch(id)?;
            test_restore(repository, &timeline, &scratch, *snapshot)?;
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

        self.request_restart(id, "another copy of this member wrote to it");
        Err(fork.error(&timeline))
    }

    /// Asks the log thread to start a new timeline.
    fn request_restart(&self, id: TimelineId, reason: &'static str) {
        self.shared.advance(id, |progress| progress.restart_reason = Some(reason));
    }

    /// Publishes the newest snapshot to the metrics and to the timeline's progress.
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
        let scratch =
            Scratch::create_in(Arc::new(UnnamedFs::new(Arc::clone(&self.shared.fs))), &path)?;
        Ok(scratch.with_reserve(self.shared.source.reserved_bytes(&path)))
    }
}
