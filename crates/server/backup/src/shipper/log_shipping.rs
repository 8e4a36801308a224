//! Ships committed entries from the member's WAL files to its timeline.
//!
//! Invariants:
//! - At most one batch is in memory. During an object store outage, entries wait in the WAL.
//! - A failed upload is retried with an identical batch, because the first attempt may have
//!   succeeded.
//! - There is no local state: after a restart, the objects in the store determine where to resume.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use quoin_log as log;
use quoin_raft::{EntryId, Index, Term};
use quoin_wal::{Tailer, WalMetadata};

use super::shared::{
    CLOCK_SKEW_MAX, IDLE_INTERVALS, MarkedObservation, ShipperContext, TimelineProgress,
};
use crate::batch::{Anchor, LogBatch};
use crate::error::Error;
use crate::marks::{Mark, Marks};
use crate::names::{BatchId, Point, TimelineId};
use crate::source::Observation;
use crate::timeline::Timeline;

/// A batch is uploaded immediately once its entries reach this size.
const BATCH_BYTES: usize = 4 << 20;
/// Shipping reports an error if a committed entry is still not in the WAL after this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The state of the log thread.
pub(super) struct LogShipping {
    shared: Arc<ShipperContext>,
    writer: Option<TimelineWriter>,
    /// Whether the object store may hold a timeline to resume.
    may_resume: bool,
}

impl LogShipping {
    pub(super) fn new(shared: Arc<ShipperContext>) -> Self {
        Self { shared, writer: None, may_resume: true }
    }

    /// Ships the entries that are due. Abandons the timeline if it cannot be continued.
    pub(super) fn step(&mut self) -> Result<(), Error> {
        match self.ship() {
            Err(Error::Gap(reason)) if self.writer.is_some() || self.may_resume => {
                self.abandon_timeline(reason);
                Ok(())
            }
            outcome => outcome,
        }
    }

    /// Makes the next step start a new timeline.
    fn abandon_timeline(&mut self, reason: String) {
        log::warn!("backup has a gap; starting a new timeline", "reason" => reason);
        self.shared.metrics.gaps.fetch_add(1, Ordering::Relaxed);
        self.shared.metrics.failures.fetch_add(1, Ordering::Relaxed);

        self.shared.update(|state| {
            state.current = None;
            // Discard the last observation, which may belong to the old history.
            state.observed = None;
        });
        self.writer = None;
        self.may_resume = false;
    }

    /// Uploads all entries up to the newest mark.
    pub(super) fn flush(&mut self) -> Result<(), Error> {
        self.ship()?;
        self.writer.as_mut().map_or(Ok(()), TimelineWriter::upload)
    }

    fn ship(&mut self) -> Result<(), Error> {
        let observed = self.shared.state().observed;
        let Some(MarkedObservation { observation, mark }) = observed else { return Ok(()) };

        if self.may_resume {
            self.writer = TimelineWriter::resume(&self.shared, observation.identity)?;
            self.may_resume = false;
        }
        if self.writer.is_none() && observation.is_current {
            self.writer = Some(TimelineWriter::start(&self.shared, observation, mark)?);
        }

        self.writer.as_mut().map_or(Ok(()), TimelineWriter::step)
    }
}

/// Builds and uploads the batches of one timeline.
struct TimelineWriter {
    shared: Arc<ShipperContext>,
    id: TimelineId,
    tailer: Tailer,
    /// Marks whose entries have not been read from the WAL yet.
    marks: Marks,
    batch: LogBatch,
    batch_id: BatchId,
    /// Whether an upload of `batch` was attempted. If so, the batch must not change.
    is_sealed: bool,
    uploaded_at: Option<Instant>,
}

impl TimelineWriter {
    /// Resumes the member's newest timeline. Returns `None` if there is none to resume.
    fn resume(shared: &Arc<ShipperContext>, identity: WalMetadata) -> Result<Option<Self>, Error> {
        let repository = &shared.repository;
        let mut ids = repository.timelines()?;
        ids.retain(|id| id.belongs_to(identity));
        // Skip timelines with a start time in the future. They were created while the clock was
        // ahead, and only appear to be the newest.
        let newest = ids.iter().rfind(|id| id.started.since(shared.clock.now()) <= CLOCK_SKEW_MAX);
        let Some(&id) = newest.or(ids.last()) else { return Ok(None) };

        let timeline = Timeline::list_twice(repository, id)?;
        let Some(last) = timeline.last_batch() else { return Ok(None) };

        let reopened = Self::reopen_log(shared, &timeline, last);
        let (tailer, anchor) = reopened.map_err(|error| match error {
            // These errors may be transient, so they do not end the timeline.
            Error::Store(_) | Error::Local(_) => error,
            _ => gap_error(id, last.end, error),
        })?;

        log::info!("backup resumed its timeline",
            "timeline" => id.to_string(), "revision" => last.end.revision);
        Ok(Some(Self::new(shared, id, tailer, anchor, last.end)))
    }

    /// Opens the member's WAL after `last`, the timeline's last batch. Fails unless the WAL has the
    /// same anchor there.
    fn reopen_log(
        shared: &ShipperContext,
        timeline: &Timeline,
        last: BatchId,
    ) -> Result<(Tailer, Anchor), Error> {
        // If a snapshot is ahead of the last batch, there is no proof that it has the member's
        // history.
        if last.end.index < timeline.end().index {
            return Err(timeline.missing(timeline.unlogged_end()));
        }

        let name = timeline.id.batch(last);
        let anchor = LogBatch::decode(&name, shared.repository.read(&name)?)?.anchor;

        let entry = EntryId { index: Index(last.end.index), term: Term(anchor.term) };
        let (tailer, found) = shared.open_log_after(entry.index, entry)?;
        if found != Some(anchor) {
            return Err(Error::Gap("the member's WAL does not match the timeline".to_owned()));
        }
        Ok((tailer, anchor))
    }

    /// Starts a new timeline at the member's current state.
    fn start(
        shared: &Arc<ShipperContext>,
        observation: Observation,
        mark: Mark,
    ) -> Result<Self, Error> {
        let Observation { identity, committed, .. } = observation;
        let dir = &shared.settings.wal_dir;
        let (tailer, anchor) = match shared.open_log_after(committed.index, committed) {
            Ok((tailer, Some(anchor))) => (tailer, anchor),
            // The WAL lacks this entry if the member received its state as a snapshot from the
            // leader.
            _ => (Tailer::open(&*shared.fs, dir, committed.index)?, Anchor::default()),
        };

        let member = identity.node.0;
        if tailer.metadata() != Some(identity) {
            return Err(Error::Settings(format!("{dir:?} is not the log of member {member:x}")));
        }

        let id = TimelineId { started: mark.complete, cluster: identity.cluster, member };
        shared.state().marks = Marks([mark].into());
        log::info!("backup started a new timeline",
            "timeline" => id.to_string(), "revision" => mark.revision);

        let start = Point { time: mark.complete, index: mark.index, revision: mark.revision };
        Ok(Self::new(shared, id, tailer, anchor, start))
    }

    fn new(
        shared: &Arc<ShipperContext>,
        id: TimelineId,
        tailer: Tailer,
        anchor: Anchor,
        at: Point,
    ) -> Self {
        let progress = TimelineProgress {
            id,
            shipped: at,
            checked: shared.clock.monotonic(),
            wanted: 0,
            has_snapshot: false,
            restart_reason: None,
        };
        shared.update(|state| state.current = Some(progress));

        Self {
            shared: Arc::clone(shared),
            id,
            tailer,
            marks: Marks::default(),
            batch: LogBatch::after(anchor),
            batch_id: BatchId { start: at, end: at },
            is_sealed: false,
            uploaded_at: None,
        }
    }

    fn step(&mut self) -> Result<(), Error> {
        if self.is_sealed {
            self.upload()?;
        }

        let read = self.read();
        // Entries read before a read error are still valid, so upload them.
        if !self.is_sealed && (read.is_err() || self.is_due()) {
            self.upload()?;
        }

        read.map_err(|error| match error {
            Error::Gap(_) => gap_error(self.id, self.batch_id.end, error),
            _ => error,
        })
    }

    /// Reads entries up to the newest mark, and uploads each batch that fills up.
    fn read(&mut self) -> Result<(), Error> {
        let Some(observation) = self.take_marks() else { return Ok(()) };
        // Check after taking the marks, so that none of them can belong to a different history.
        self.check(observation)?;

        while let Some(&mark) = self.marks.0.front() {
            while self.batch_id.end.index < mark.index {
                if self.batch.entry_bytes() >= BATCH_BYTES {
                    self.upload()?;
                }

                let next = self.tailer.next(&*self.shared.fs, observation.committed)?;
                let Some(tailed) = next else { return self.check_stalled(mark) };
                self.batch.push(&tailed);
                self.batch_id.end.index = tailed.entry.index.0;
            }

            self.marks.0.pop_front();
            self.add_mark(mark);
        }
        Ok(())
    }

    /// Moves the new marks from the shared state to this writer. Returns the observation of the
    /// same moment.
    fn take_marks(&mut self) -> Option<Observation> {
        let mut state = self.shared.state();
        let marks = std::mem::take(&mut state.marks);
        let observed = state.observed;
        drop(state);

        for mark in marks.0 {
            self.marks.push(mark);
        }
        observed.map(|observed| observed.observation)
    }

    /// Adds a mark whose entries have been read to the batch.
    fn add_mark(&mut self, mark: Mark) {
        let end = &mut self.batch_id.end;
        // A member that has just restarted may report an index that is already shipped. Skip such
        // marks.
        if mark.index != end.index {
            return;
        }

        end.time = end.time.max(mark.complete);
        end.revision = end.revision.max(mark.revision);
        self.batch.marks.push(mark);
    }

    /// Checks that the timeline can continue: the member and its WAL are the same, and neither the
    /// log nor the clock has moved backward.
    fn check(&self, observation: Observation) -> Result<(), Error> {
        let checked = self.shared.clock.monotonic();
        let progress = self.shared.state().current;
        if let Some(reason) = progress.and_then(|progress| progress.restart_reason) {
            return Err(Error::Gap(reason.to_owned()));
        }
        self.tailer.check(&*self.shared.fs)?;

        if !self.id.belongs_to(observation.identity) {
            return Err(Error::Gap("the server's member ID or cluster ID changed".to_owned()));
        }
        if observation.is_current && observation.committed.index.0 < self.batch_id.end.index {
            return Err(Error::Gap("the cluster was rolled back to an earlier state".to_owned()));
        }
        // Times in a timeline never decrease, so they would stall until the clock caught up.
        if self.batch_id.end.time.since(self.shared.clock.now()) > CLOCK_SKEW_MAX {
            return Err(Error::Gap("the clock was set back".to_owned()));
        }

        self.shared.advance(self.id, |progress| progress.checked = checked);
        Ok(())
    }

    /// Fails if the entries up to `mark` have been missing from the WAL for too long.
    fn check_stalled(&self, mark: Mark) -> Result<(), Error> {
        if self.shared.clock.now().since(mark.seen) < STALL_TIMEOUT {
            return Ok(());
        }

        let dir = &self.shared.settings.wal_dir;
        let index = self.batch_id.end.index + 1;
        Err(Error::Local(format!("entry {index} is committed, but cannot be read from {dir:?}")))
    }

    /// Returns whether the batch should be uploaded, although it is not full.
    fn is_due(&self) -> bool {
        let BatchId { start, end } = self.batch_id;
        let wanted = self.shared.state().current.map_or(0, |progress| progress.wanted);
        let has_wanted_entry = start.index < wanted && wanted <= end.index;
        let is_first = start.time == self.id.started;
        if has_wanted_entry || is_first {
            return true;
        }

        let Some(uploaded_at) = self.uploaded_at else { return true };
        let is_idle = start.index == end.index && start.revision == end.revision;
        let intervals = if is_idle { IDLE_INTERVALS } else { 1 };
        let elapsed = self.shared.clock.monotonic() - uploaded_at;
        elapsed >= self.shared.settings.log_interval * intervals
    }

    /// Uploads the batch, unless it is empty, and starts the next one.
    fn upload(&mut self) -> Result<(), Error> {
        let BatchId { start, end } = self.batch_id;
        if start == end {
            return Ok(());
        }

        self.is_sealed = true;
        let name = self.id.batch(self.batch_id);
        let bytes = self.shared.repository.put(&name, &self.batch.encode())?;

        self.shared.metrics.uploaded_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.shared.advance(self.id, |progress| progress.shipped = end);

        self.batch = LogBatch::after(self.batch.anchor);
        self.batch_id.start = end;
        self.is_sealed = false;
        self.uploaded_at = Some(self.shared.clock.monotonic());
        Ok(())
    }
}

fn gap_error(id: TimelineId, end: Point, reason: Error) -> Error {
    Error::Gap(format!("timeline {id} stops at {end}: {reason}"))
}
