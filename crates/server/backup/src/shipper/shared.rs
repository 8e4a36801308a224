//! What the threads of a backup share, and how each of them repeats its work.

use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use quoin_log as log;
use quoin_raft::{EntryId, Index};
use quoin_vfs::FileSystem;
use quoin_wal::Tailer;

use crate::batch::Anchor;
use crate::clock::{Clock, Timestamp};
use crate::error::Error;
use crate::marks::{Mark, Marks};
use crate::metrics::Metrics;
use crate::names::{Point, TimelineId};
use crate::prune::Retention;
use crate::repository::Repository;
use crate::source::{Observation, Source};

/// The time between two marks, and so the precision of a restore to a time.
const TICK: Duration = Duration::from_millis(200);
/// The shortest interval that can be set.
const INTERVAL_MIN: Duration = Duration::from_millis(10);
const RETENTION_MIN: Duration = Duration::from_secs(1);
/// Without entries, a batch is shipped after so many intervals, to record that there were none.
pub(super) const IDLE_INTERVALS: u32 = 6;
/// A timeline ends if the clock falls further than this behind its objects.
pub(super) const CLOCK_SKEW_MAX: Duration = Duration::from_secs(60);
/// A task that keeps failing is logged once in this time.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// What is backed up how often.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The log of the member.
    pub wal_dir: PathBuf,
    /// In which directory a scratch directory is made.
    pub scratch_dir: PathBuf,
    /// The longest time that an entry waits before it is shipped.
    pub log_interval: Duration,
    /// The time between two snapshots.
    pub snapshot_interval: Duration,
    /// How far back a restore must be possible; zero to delete nothing.
    pub retention: Duration,
    /// Whether each snapshot is followed by a test restore.
    pub verifies: bool,
}

impl Settings {
    /// Checks the intervals.
    ///
    /// # Errors
    /// If one is too short.
    pub fn checked(self) -> Result<Self, Error> {
        if self.log_interval.min(self.snapshot_interval) < INTERVAL_MIN {
            let what = "the log interval and the snapshot interval of a backup";
            return Err(Error::Settings(format!("{what} must be at least {INTERVAL_MIN:?}")));
        }
        // The configuration file takes nanoseconds, and a mistake there would delete backups.
        if !self.retention.is_zero() && self.retention < RETENTION_MIN {
            let what = "the retention of a backup";
            return Err(Error::Settings(format!("{what} must be 0 or at least {RETENTION_MIN:?}")));
        }
        Ok(self)
    }

    pub(super) fn retention(&self) -> Retention {
        let batch_time_max = self.log_interval.saturating_mul(2 * IDLE_INTERVALS);
        Retention { time: self.retention, batch_time_max }
    }
}

pub(super) struct Shared {
    pub(super) repository: Repository,
    pub(super) source: Box<dyn Source>,
    pub(super) settings: Settings,
    pub(super) metrics: Arc<Metrics>,
    pub(super) clock: Box<dyn Clock>,
    /// Where the member's log is.
    pub(super) fs: Arc<dyn FileSystem>,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
pub(super) struct State {
    /// The newest observation, and its mark.
    pub(super) observed: Option<(Observation, Mark)>,
    /// The marks that the log thread has not taken yet.
    pub(super) marks: Marks,
    /// The timeline that is being written.
    pub(super) current: Option<Progress>,
    pub(super) is_stopping: bool,
    /// Whether the last entries were shipped, once the log thread has ended.
    pub(super) is_flushed: Option<bool>,
}

/// How far a timeline is.
#[derive(Clone, Copy, Debug)]
pub(super) struct Progress {
    pub(super) id: TimelineId,
    /// The end of its log in the store.
    pub(super) shipped: Point,
    /// When the member's log was last found to be that of this timeline.
    pub(super) checked: Instant,
    /// A snapshot waits until the log is shipped up to this entry.
    pub(super) wanted: u64,
    pub(super) has_snapshot: bool,
    /// Why the snapshot thread wants a new timeline.
    pub(super) must_end: Option<&'static str>,
}

impl Shared {
    pub(super) fn new(
        repository: Repository,
        source: Box<dyn Source>,
        settings: Settings,
        clock: Box<dyn Clock>,
        fs: Arc<dyn FileSystem>,
    ) -> Self {
        let (verifies, prunes) = (settings.verifies, !settings.retention.is_zero());
        let metrics = Metrics { verifies, prunes, ..Metrics::default() }.into();
        let (state, changed) = Default::default();
        Self { repository, source, settings, metrics, clock, fs, state, changed }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn update(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state());
        self.changed.notify_all();
    }

    /// Records the progress of a timeline, unless another one has begun.
    pub(super) fn advance(&self, id: TimelineId, change: impl FnOnce(&mut Progress)) {
        self.update(|state| {
            let Some(progress) = state.current.as_mut().filter(|it| it.id == id) else { return };
            change(progress);
            // A log without a snapshot restores nothing, so it must not silence an alert.
            if progress.has_snapshot {
                let Point { time, revision, .. } = progress.shipped;
                self.metrics.shipped_ms.store(time.0, Ordering::Relaxed);
                self.metrics.shipped_revision.store(revision, Ordering::Relaxed);
            }
        });
    }

    /// Waits until `is_done`, or until the time is over.
    pub(super) fn wait(
        &self,
        timeout: Duration,
        is_done: impl Fn(&State) -> bool,
    ) -> MutexGuard<'_, State> {
        let waited = self.changed.wait_timeout_while(self.state(), timeout, |it| !is_done(it));
        waited.unwrap_or_else(PoisonError::into_inner).0
    }

    /// Runs a step every tick until the backup stops, with growing pauses while it fails.
    pub(super) fn repeat(
        &self,
        task: &'static str,
        backoff_max: Duration,
        mut step: impl FnMut() -> Result<(), Error>,
    ) {
        let tick = TICK.min(self.settings.log_interval);
        let (mut pause, mut warned) = (Duration::ZERO, None::<Instant>);
        while !self.wait(pause, |state| state.is_stopping).is_stopping {
            let Err(error) = step() else {
                if warned.take().is_some() {
                    log::info!("backup works again", "task" => task);
                }
                pause = tick;
                continue;
            };
            if warned.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
                warned = Some(Instant::now());
                log::warn!("backup failed; retrying", "task" => task, "error" => error.to_string());
            }
            self.metrics.failures.fetch_add(1, Ordering::Relaxed);
            // An outage is over at some moment, and asking costs little. Other failures of a
            // snapshot cost a pass over the whole database each.
            let is_outage = matches!(error, Error::Store(_));
            let max = if is_outage { backoff_max.min(WARNING_INTERVAL) } else { backoff_max };
            pause = (pause * 2).clamp(tick, max);
        }
    }

    /// Opens the member's log after an entry that is not later than `committed`. Without an anchor,
    /// the log does not have the entry.
    pub(super) fn open_log_after(
        &self,
        index: Index,
        committed: EntryId,
    ) -> Result<(Tailer, Option<Anchor>), Error> {
        let before = Index(index.0.saturating_sub(1));
        let mut tailer = Tailer::open(&*self.fs, &self.settings.wal_dir, before)?;
        let found = tailer.next(&*self.fs, committed)?.filter(|found| found.entry.index == index);
        Ok((tailer, found.as_ref().map(Anchor::of)))
    }

    /// Looks at the member and queues a mark.
    pub(super) fn mark(&self) -> Result<(), Error> {
        let asked = self.clock.now();
        let observation = self.source.observe()?;
        // Rounded up, so that no write of the state is later.
        let seen = Timestamp(self.clock.now().0 + 1);
        let Observation { committed, revision, state_hash, is_current, .. } = observation;
        let mut state = self.state();
        let before = state.observed.map(|(_, mark)| mark.complete).unwrap_or_default();
        let complete = if is_current { asked } else { before };
        let mark = Mark { index: committed.index.0, revision, state_hash, seen, complete };
        state.marks.push(mark);
        state.observed = Some((observation, mark));
        Ok(())
    }
}
