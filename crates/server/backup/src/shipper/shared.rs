//! State shared by the backup threads, and their retry loop.
//!
//! One mutex guards the state. No thread holds it during a request to the object store or to the
//! member, so an outage of one does not block the threads that need only the other.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};
use quoin_log as log;
use quoin_raft::{EntryId, Index};
use quoin_vfs::FileSystem;
use quoin_wal::Tailer;

use crate::batch::Anchor;
use crate::clock::{BackupClock, Timestamp};
use crate::error::Error;
use crate::marks::{Mark, Marks};
use crate::metrics::BackupMetrics;
use crate::names::{Point, TimelineId};
use crate::prune::RetentionPolicy;
use crate::repository::Repository;
use crate::source::{BackupSource, Observation};

/// The interval between marks, which determines the precision of a restore to a time.
const TICK: Duration = Duration::from_millis(200);
/// The minimum for the configurable log and snapshot intervals.
const INTERVAL_MIN: Duration = Duration::from_millis(10);
const RETENTION_MIN: Duration = Duration::from_secs(1);
/// An idle member ships an empty batch after this many log intervals, to record that there were no
/// writes.
pub(super) const IDLE_INTERVALS: u32 = 6;
/// A new timeline starts if the clock falls more than this behind the current timeline's newest
/// object.
pub(super) const CLOCK_SKEW_MAX: Duration = Duration::from_secs(60);
/// Minimum interval between warnings about a task that keeps failing.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Configuration of a continuous backup.
#[derive(Clone, Debug)]
pub struct BackupSettings {
    /// The member's WAL directory.
    pub wal_dir: PathBuf,
    /// The parent of the scratch directory.
    pub scratch_dir: PathBuf,
    /// The maximum delay before a committed entry is shipped.
    pub log_interval: Duration,
    /// The interval between snapshots.
    pub snapshot_interval: Duration,
    /// How far back restores must be possible. Zero disables pruning.
    pub retention: Duration,
    /// Whether to run a test restore after each snapshot.
    pub verifies: bool,
}

impl BackupSettings {
    /// Validates the intervals and the retention period.
    ///
    /// # Errors
    /// Fails if one of them is too short.
    pub fn checked(self) -> Result<Self, Error> {
        if self.log_interval.min(self.snapshot_interval) < INTERVAL_MIN {
            let what = "the log interval and the snapshot interval of a backup";
            return Err(Error::Settings(format!("{what} must be at least {INTERVAL_MIN:?}")));
        }

        // A bare number in the configuration file means nanoseconds, and that mistake would delete
        // backups.
        if !self.retention.is_zero() && self.retention < RETENTION_MIN {
            let what = "the retention of a backup";
            return Err(Error::Settings(format!("{what} must be 0 or at least {RETENTION_MIN:?}")));
        }
        Ok(self)
    }

    pub(super) fn retention(&self) -> RetentionPolicy {
        let batch_time_max = self.log_interval.saturating_mul(2 * IDLE_INTERVALS);
        RetentionPolicy { time: self.retention, batch_time_max }
    }
}

/// The dependencies and the mutable state that all backup threads share.
pub(super) struct ShipperContext {
    pub(super) repository: Repository,
    pub(super) source: Box<dyn BackupSource>,
    pub(super) settings: BackupSettings,
    pub(super) metrics: Arc<BackupMetrics>,
    pub(super) clock: Box<dyn BackupClock>,
    /// The file system that holds the member's WAL.
    pub(super) fs: Arc<dyn FileSystem>,
    state: Mutex<ShipperState>,
    changed: Condvar,
}

#[derive(Default)]
pub(super) struct ShipperState {
    /// The latest observation of the member.
    pub(super) observed: Option<MarkedObservation>,
    /// Marks that the log thread has not consumed yet.
    pub(super) marks: Marks,
    /// The progress of the timeline being written.
    pub(super) current: Option<TimelineProgress>,
    pub(super) is_stopping: bool,
    /// Set when the log thread exits: whether it shipped the remaining entries.
    pub(super) is_flushed: Option<bool>,
}

/// An observation of the member, and the mark derived from it.
#[derive(Clone, Copy, Debug)]
pub(super) struct MarkedObservation {
    pub(super) observation: Observation,
    pub(super) mark: Mark,
}

/// The shipping progress of a timeline.
#[derive(Clone, Copy, Debug)]
pub(super) struct TimelineProgress {
    pub(super) id: TimelineId,
    /// The end point of the last uploaded batch.
    pub(super) shipped: Point,
    /// When the log thread last confirmed that the member's WAL matches this timeline.
    pub(super) checked: Instant,
    /// The index up to which a pending snapshot needs the log to be shipped.
    pub(super) wanted: u64,
    pub(super) has_snapshot: bool,
    /// Set by the snapshot thread to request a new timeline. Holds the reason.
    pub(super) restart_reason: Option<&'static str>,
}

impl ShipperContext {
    pub(super) fn new(
        repository: Repository,
        source: Box<dyn BackupSource>,
        settings: BackupSettings,
        clock: Box<dyn BackupClock>,
        fs: Arc<dyn FileSystem>,
    ) -> Self {
        let metrics = BackupMetrics {
            verifies: settings.verifies,
            prunes: !settings.retention.is_zero(),
            ..BackupMetrics::default()
        };

        Self {
            repository,
            source,
            settings,
            metrics: Arc::new(metrics),
            clock,
            fs,
            state: Mutex::default(),
            changed: Condvar::new(),
        }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, ShipperState> {
        self.state.lock()
    }

    /// Changes the state and wakes the threads that wait on it.
    pub(super) fn update(&self, change: impl FnOnce(&mut ShipperState)) {
        change(&mut self.state());
        self.changed.notify_all();
    }

    /// Updates the progress of timeline `id`. Does nothing if that timeline is no longer current.
    pub(super) fn advance(&self, id: TimelineId, change: impl FnOnce(&mut TimelineProgress)) {
        self.update(|state| {
            let current = state.current.as_mut().filter(|progress| progress.id == id);
            let Some(progress) = current else { return };
            change(progress);

            // Batches cannot be restored without a snapshot, so do not report progress that would
            // silence an alert.
            if progress.has_snapshot {
                let Point { time, revision, .. } = progress.shipped;
                self.metrics.shipped_ms.store(time.0, Ordering::Relaxed);
                self.metrics.shipped_revision.store(revision, Ordering::Relaxed);
            }
        });
    }

    /// Blocks until `is_done` returns true or `timeout` elapses.
    pub(super) fn wait(
        &self,
        timeout: Duration,
        is_done: impl Fn(&ShipperState) -> bool,
    ) -> MutexGuard<'_, ShipperState> {
        let mut state = self.state();
        self.changed.wait_while_for(&mut state, |state| !is_done(state), timeout);
        state
    }

    /// Runs `step` once per tick until the backup stops, with exponential backoff on failure.
    pub(super) fn repeat(
        &self,
        task: &'static str,
        backoff_max: Duration,
        mut step: impl FnMut() -> Result<(), Error>,
    ) {
        let tick = TICK.min(self.settings.log_interval);
        let mut pause = Duration::ZERO;
        let mut warned: Option<Instant> = None;

        while !self.wait(pause, |state| state.is_stopping).is_stopping {
            let Err(error) = step() else {
                if warned.take().is_some() {
                    log::info!("backup task recovered", "task" => task);
                }
                pause = tick;
                continue;
            };

            if warned.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
                warned = Some(Instant::now());
                log::warn!("backup failed; retrying", "task" => task, "error" => error.to_string());
            }
            self.metrics.failures.fetch_add(1, Ordering::Relaxed);

            // Cap the backoff during an object store outage, where retries are cheap. Retrying any
            // other snapshot failure costs a pass over the whole database.
            let is_outage = matches!(error, Error::Store(_));
            let max = if is_outage { backoff_max.min(WARNING_INTERVAL) } else { backoff_max };
            pause = (pause * 2).clamp(tick, max);
        }
    }

    /// Opens a WAL reader positioned after `index`, which must not exceed `committed`. The returned
    /// anchor is `None` if the WAL does not contain that entry.
    pub(super) fn open_log_after(
        &self,
        index: Index,
        committed: EntryId,
    ) -> Result<(Tailer, Option<Anchor>), Error> {
        let before = Index(index.0.saturating_sub(1));
        let mut tailer = Tailer::open(&*self.fs, &self.settings.wal_dir, before)?;

        let next = tailer.next(&*self.fs, committed)?;
        let found = next.filter(|tailed| tailed.entry.index == index);
        Ok((tailer, found.as_ref().map(Anchor::of)))
    }

    /// Polls the member and queues a mark for its current position.
    pub(super) fn mark(&self) -> Result<(), Error> {
        let requested_at = self.clock.now();
        let observation = self.source.observe()?;
        // Round up, so that no write in the observed state is later than `seen`.
        let seen = Timestamp(self.clock.now().0 + 1);

        let Observation { committed, revision, state_hash, is_current, .. } = observation;
        let mut state = self.state();
        let before = state.observed.map(|observed| observed.mark.complete).unwrap_or_default();
        let complete = if is_current { requested_at } else { before };
        let mark = Mark { index: committed.index.0, revision, state_hash, seen, complete };
        state.marks.push(mark);
        state.observed = Some(MarkedObservation { observation, mark });
        Ok(())
    }
}
