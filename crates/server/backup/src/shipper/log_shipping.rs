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

use super::shared::{CLOCK_SKEW_MAX, IDLE_INTERVALS, ShipperContext, TimelineProgress};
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

    pub(super) fn step(&mut self) -> Result<(), Error> {
        match self.ship() {
            Err(Error::Gap(reason)) if self.writer.is_some() || self.may_resume => {
                log::warn!("backup has a gap; starting a new timeline", "reason" => reason);
                self.shared.metrics.gaps.fetch_add(1, Ordering::Relaxed);
                self.shared.metrics.failures.fetch_add(1, Ordering::Relaxed);
                // Discard the last observation, which may belong to the old history.
                self.shared.update(|state| (state.current, state.observed) = (None, None));
                (self.writer, self.may_resume) = (None, false);
                Ok(())
            }
            outcome => outcome,
        }
    }

    /// Uploads all entries up to the newest mark.
    pub(super) fn flush(&mut self) -> Result<(), Error> {
        self.ship()?;
        self.writer.as_mut().map_or(Ok(()), TimelineWriter::upload)
    }

    fn ship(&mut self) -> Result<(), Error> {
        let Some((observation, mark)) = self.shared.state().observed else { return Ok(()) };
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
        let open = || {
            // If a snapshot is ahead of the last batch, there is no proof that it has the member's
            // history.
            if last.end.index < timeline.end().index {
                return Err(timeline.missing(timeline.unlogged_end()));
            }
            let name = id.batch(last);
            let anchor = LogBatch::decode(&name, repository.read(&name)?)?.anchor;
            let entry = EntryId { index: Index(last.end.index), term: Term(anchor.term) };
            match shared.open_log_after(entry.index, entry)? {
                (tailer, Some(found)) if found == anchor => Ok((tailer, anchor)),
                _ => Err(Error::Gap("the member's WAL does not match the timeline".to_owned())),
            }
        };
        let (tailer, anchor) = open().map_err(|error| match error {
            Error::Store(_) | Error::Local(_) => error,
            _ => gap_error(id, last.end, error),
        })?;
        log::info!("backup resumed its timeline",
            "timeline" => id.to_string(), "revision" => last.end.revision);
        Ok(Some(Self::new(shared, id, tailer, anchor, last.end)))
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
        if tailer.metadata() != Some(identity) {
            let member = identity.node.0;
            return Err(Error::Settings(format!("{dir:?} is not the log of member {member:x}")));
        }
        let (cluster, member) = (identity.cluster, identity.node.0);
        let id = TimelineId { started: mark.complete, cluster, member };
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
        let (shared, checked) = (Arc::clone(shared), shared.clock.monotonic());
        let progress = TimelineProgress {
            id,
            shipped: at,
            checked,
            wanted: 0,
            has_snapshot: false,
            restart_reason: None,
        };
        shared.update(|state| state.current = Some(progress));
        let (batch, batch_id) = (LogBatch::after(anchor), BatchId { start: at, end: at });
        let marks = Marks::default();
        Self { shared, id, tailer, marks, batch, batch_id, is_sealed: false, uploaded_at: None }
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
        let (marks, observed) = {
            let mut state = self.shared.state();
            (std::mem::take(&mut state.marks), state.observed)
        };
        marks.0.into_iter().for_each(|mark| self.marks.push(mark));
        let Some((observation, _)) = observed else { return Ok(()) };
        // Check after taking the marks, so that none of them can belong to a different history.
        self.check(observation)?;
        while let Some(&mark) = self.marks.0.front() {
            while self.batch_id.end.index < mark.index {
                if self.batch.entry_bytes() >= BATCH_BYTES {
                    self.upload()?;
                }
                let Some(tailed) = self.tailer.next(&*self.shared.fs, observation.committed)?
                else {
                    return self.check_stalled(mark);
                };
                self.batch.push(&tailed);
                self.batch_id.end.index = tailed.entry.index.0;
            }
            self.marks.0.pop_front();
            let end = &mut self.batch_id.end;
            // A member that has just restarted may report an index that is already shipped. Skip
            // such marks.
            if mark.index == end.index {
                end.time = end.time.max(mark.complete);
                end.revision = end.revision.max(mark.revision);
                self.batch.marks.push(mark);
            }
        }
        Ok(())
    }

    /// Checks that the timeline can continue: the member and its WAL are the same, and neither the
    /// log nor the clock has moved backward.
    fn check(&self, observation: Observation) -> Result<(), Error> {
        let checked = self.shared.clock.monotonic();
        if let Some(reason) = self.shared.state().current.and_then(|it| it.restart_reason) {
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

    fn check_stalled(&self, mark: Mark) -> Result<(), Error> {
        if self.shared.clock.now().since(mark.seen) < STALL_TIMEOUT {
            return Ok(());
        }
        let (dir, index) = (&self.shared.settings.wal_dir, self.batch_id.end.index + 1);
        Err(Error::Local(format!("entry {index} is committed, but cannot be read from {dir:?}")))
    }

    fn is_due(&self) -> bool {
        let BatchId { start, end } = self.batch_id;
        let wanted = self.shared.state().current.map_or(0, |progress| progress.wanted);
        let is_idle = (start.index, start.revision) == (end.index, end.revision);
        let interval = self.shared.settings.log_interval * if is_idle { IDLE_INTERVALS } else { 1 };
        (start.index < wanted && wanted <= end.index)
            || start.time == self.id.started
            || self.uploaded_at.is_none_or(|at| self.shared.clock.monotonic() - at >= interval)
    }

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
        (self.is_sealed, self.uploaded_at) = (false, Some(self.shared.clock.monotonic()));
        Ok(())
    }
}

fn gap_error(id: TimelineId, end: Point, reason: Error) -> Error {
    Error::Gap(format!("timeline {id} stops at {end}: {reason}"))
}
