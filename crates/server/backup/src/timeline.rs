//! The contents of a timeline, derived from object names alone. This module reads no objects.

use std::collections::BTreeMap;

use crate::clock::Timestamp;
use crate::error::Error;
use crate::names::{BatchId, LOG, Point, SNAPSHOTS, TimelineId, VERIFIED};
use crate::repository::Repository;

/// The listing of a timeline's objects.
#[derive(Clone, Debug)]
pub struct Timeline {
    /// The timeline's ID.
    pub id: TimelineId,
    /// The complete snapshots, oldest first.
    pub snapshots: Vec<Point>,
    /// The snapshots that passed a test restore, with the time of the test.
    pub verified: BTreeMap<Point, Timestamp>,
    /// The log batches, ordered by end point.
    pub(crate) batches: Vec<BatchId>,
}

/// A range of a timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimelineRange {
    /// The start point.
    pub from: Point,
    /// The end point.
    pub to: Point,
}

impl Timeline {
    /// Lists all non-empty timelines, oldest first.
    ///
    /// # Errors
    /// Fails if a request to the object store fails.
    pub fn list_all(repository: &Repository) -> Result<Vec<Self>, Error> {
        let listed = repository.timelines()?.into_iter().map(|id| Self::list(repository, id));
        let mut all: Vec<Self> = listed.collect::<Result<_, _>>()?;
        all.retain(|timeline| !timeline.snapshots.is_empty() || !timeline.batches.is_empty());
        Ok(all)
    }

    pub(crate) fn list(repository: &Repository, id: TimelineId) -> Result<Self, Error> {
        let mut timeline = Self::list_snapshots(repository, id)?;
        timeline.batches = repository.list(id, LOG, BatchId::parse)?;
        if timeline.gaps().is_empty() {
            return Ok(timeline);
        }

        // List again to confirm the gap: a directory listing can miss a file that is added
        // concurrently.
        let end = timeline.end().index;
        let mut batches = repository.list(id, LOG, BatchId::parse)?;
        batches.retain(|batch| batch.start.index < end);

        let second = Self { id, snapshots: Vec::new(), verified: BTreeMap::new(), batches };
        Ok(timeline.merged(second))
    }

    /// Merges two listings, for decisions that a single incomplete listing must not affect.
    pub(crate) fn list_twice(repository: &Repository, id: TimelineId) -> Result<Self, Error> {
        let first = Self::list(repository, id)?;
        let second = Self::list(repository, id)?;
        Ok(first.merged(second))
    }

    /// Returns the union of two listings.
    fn merged(mut self, other: Self) -> Self {
        fn merge<T: Ord>(into: &mut Vec<T>, from: Vec<T>) {
            into.extend(from);
            into.sort_unstable();
            into.dedup();
        }

        merge(&mut self.snapshots, other.snapshots);
        merge(&mut self.batches, other.batches);
        self.verified.extend(other.verified);
        self
    }

    /// Lists the snapshots and verification records, but not the batches, which can be numerous.
    pub(crate) fn list_snapshots(repository: &Repository, id: TimelineId) -> Result<Self, Error> {
        let verified = repository.list(id, VERIFIED, Point::parse_with_number)?;
        let verified = verified.into_iter().map(|(point, at)| (point, Timestamp(at))).collect();
        let snapshots = repository.list(id, SNAPSHOTS, Point::parse)?;
        Ok(Self { id, snapshots, verified, batches: Vec::new() })
    }

    /// Returns the range from the oldest snapshot to the end, or `None` if there is no snapshot.
    /// The range may contain [`Self::gaps`].
    pub fn span(&self) -> Option<TimelineRange> {
        Some(TimelineRange { from: *self.snapshots.first()?, to: self.end() })
    }

    /// Returns the oldest point.
    pub(crate) fn start(&self) -> Point {
        let logged = self.batches.first().map(|batch| batch.start);
        let snapshot = self.snapshots.first().copied();
        logged.into_iter().chain(snapshot).min_by_key(|point| point.index).unwrap_or_default()
    }

    /// Returns the batch with the highest end index.
    pub(crate) fn last_batch(&self) -> Option<BatchId> {
        self.batches.iter().copied().max_by_key(|batch| (batch.end.index, batch.end.time))
    }

    /// Returns a batch that contains the entry at `index`.
    pub(crate) fn batch_with(&self, index: u64) -> Option<BatchId> {
        let contains = |batch: &BatchId| batch.start.index < index && index <= batch.end.index;
        self.batches.iter().copied().rfind(contains)
    }

    /// Returns the newest point.
    pub fn end(&self) -> Point {
        let logged = self.last_batch().map(|batch| batch.end);
        let ends = logged.into_iter().chain(self.snapshots.iter().copied());
        let Some(end) = ends.max_by_key(|point| (point.index, point.time)) else {
            return Point { time: self.id.started, ..Point::default() };
        };

        // Prefer the batch's time. A member without a quorum still takes snapshots, so a snapshot's
        // time does not show how recent its state is.
        match logged {
            Some(logged) if logged.index == end.index => Point { time: logged.time, ..end },
            Some(_) | None => end,
        }
    }

    /// Returns the ranges after the oldest snapshot whose batches are missing.
    pub fn gaps(&self) -> Vec<TimelineRange> {
        let Some(oldest) = self.snapshots.first() else { return Vec::new() };

        let needed = self.batches.iter().filter(|batch| batch.start.index > oldest.index);
        let mut gaps: Vec<_> = needed.filter_map(|batch| self.before(*batch).err()).collect();

        let at_end = self.unlogged_end();
        if at_end.from.index < at_end.to.index {
            gaps.push(at_end);
        }
        gaps
    }

    /// Returns the range from the end of the last batch to the end of the timeline. A snapshot is
    /// uploaded after the log that precedes it, so this range has entries only if batches were
    /// lost.
    pub(crate) fn unlogged_end(&self) -> TimelineRange {
        let logged = self.last_batch().map(|batch| batch.end);
        let snapshot = self.snapshots.first().copied();
        let from = logged.into_iter().chain(snapshot).max_by_key(|point| point.index);
        TimelineRange { from: from.unwrap_or_default(), to: self.end() }
    }

    /// Returns the batches from `snapshot` up to and including `last`, in order.
    ///
    /// The search runs backward. An upload from a killed process can arrive after its successor has
    /// started, so two batches may share a start point, but never an end point.
    pub(crate) fn chain(&self, snapshot: Point, last: BatchId) -> Result<Vec<BatchId>, Error> {
        let mut chain = vec![last];
        let mut first = last;
        while first.start.index > snapshot.index {
            first = self.before(first).map_err(|gap| self.missing(gap))?;
            chain.push(first);
        }

        chain.reverse();
        Ok(chain)
    }

    /// Returns the predecessor of `batch`, or the gap if the predecessor is missing.
    pub(crate) fn before(&self, batch: BatchId) -> Result<BatchId, TimelineRange> {
        let earlier_count = self.batches.partition_point(|other| other.end <= batch.start);
        let from = match self.batches[..earlier_count].last() {
            // Match by index only: empty batches may be missing, because they only record elapsed
            // time.
            Some(previous) if previous.end.index == batch.start.index => return Ok(*previous),
            Some(previous) => previous.end,
            None => self.snapshots.first().copied().unwrap_or_default(),
        };
        Err(TimelineRange { from, to: batch.start })
    }

    /// Returns the error that reports `gap` as missing.
    pub fn missing(&self, gap: TimelineRange) -> Error {
        let TimelineRange { from, to } = gap;
        Error::corrupt(format!("{}/{LOG}", self.id), format!("is missing from {from} to {to}"))
    }
}
