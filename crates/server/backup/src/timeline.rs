//! What the store holds of one timeline, as far as names tell. No object is read here.

use std::collections::BTreeMap;

use crate::clock::Timestamp;
use crate::error::Error;
use crate::names::{BatchId, LOG, Point, SNAPSHOTS, TimelineId, VERIFIED};
use crate::repository::Repository;

/// The listing of a timeline.
#[derive(Clone, Debug)]
pub struct Timeline {
    /// Its name.
    pub id: TimelineId,
    /// Its complete snapshots, oldest first.
    pub snapshots: Vec<Point>,
    /// The snapshots that passed a test restore, and when.
    pub verified: BTreeMap<Point, Timestamp>,
    /// Ordered by their ends.
    pub(crate) batches: Vec<BatchId>,
}

/// A stretch of a timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// Where it begins.
    pub from: Point,
    /// Where it ends.
    pub to: Point,
}

impl Timeline {
    /// Lists all timelines that hold something, oldest first.
    ///
    /// # Errors
    /// If the store fails.
    pub fn list_all(repository: &Repository) -> Result<Vec<Self>, Error> {
        let listed = repository.timelines()?.into_iter().map(|id| Self::list(repository, id));
        let mut all: Vec<Self> = listed.collect::<Result<_, _>>()?;
        all.retain(|timeline| !timeline.snapshots.is_empty() || !timeline.batches.is_empty());
        Ok(all)
    }

    pub(crate) fn list(repository: &Repository, id: TimelineId) -> Result<Self, Error> {
        let mut timeline = Self::list_snapshots(repository, id)?;
        timeline.batches = repository.list(id, LOG, BatchId::parse)?;
        if !timeline.gaps().is_empty() {
            // The listing of a directory can skip a file that is added while it is read.
            let end = timeline.end().index;
            let mut batches = repository.list(id, LOG, BatchId::parse)?;
            batches.retain(|batch| batch.start.index < end);
            let (snapshots, verified) = Default::default();
            return Ok(timeline.merged(Self { id, snapshots, verified, batches }));
        }
        Ok(timeline)
    }

    /// For decisions that one incomplete listing must not change.
    pub(crate) fn list_twice(repository: &Repository, id: TimelineId) -> Result<Self, Error> {
        Ok(Self::list(repository, id)?.merged(Self::list(repository, id)?))
    }

    /// The objects that are in either of two listings.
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

    /// Lists everything but the log, which can have many objects.
    pub(crate) fn list_snapshots(repository: &Repository, id: TimelineId) -> Result<Self, Error> {
        let verified = repository.list(id, VERIFIED, Point::parse_with_number)?;
        let verified = verified.into_iter().map(|(point, at)| (point, Timestamp(at))).collect();
        let snapshots = repository.list(id, SNAPSHOTS, Point::parse)?;
        Ok(Self { id, snapshots, verified, batches: Vec::new() })
    }

    /// From the oldest snapshot to the end; none without a snapshot. There may be [`Self::gaps`].
    pub fn span(&self) -> Option<Span> {
        Some(Span { from: *self.snapshots.first()?, to: self.end() })
    }

    /// The oldest point.
    pub(crate) fn start(&self) -> Point {
        let starts = self.batches.first().map(|batch| &batch.start).into_iter();
        let start = starts.chain(self.snapshots.first()).min_by_key(|point| point.index);
        start.copied().unwrap_or_default()
    }

    /// The batch that reaches furthest.
    pub(crate) fn last_batch(&self) -> Option<BatchId> {
        self.batches.iter().copied().max_by_key(|batch| (batch.end.index, batch.end.time))
    }

    /// A batch that has this entry.
    pub(crate) fn batch_with(&self, index: u64) -> Option<BatchId> {
        self.batches.iter().copied().rfind(|it| it.start.index < index && index <= it.end.index)
    }

    /// The newest point.
    pub fn end(&self) -> Point {
        let last = self.last_batch();
        let ends = last.as_ref().map(|batch| &batch.end).into_iter().chain(&self.snapshots);
        let start = Point { time: self.id.began, ..Point::default() };
        let end = ends.copied().max_by_key(|point| (point.index, point.time)).unwrap_or(start);
        // A member without a quorum takes snapshots too. Only the log says how new they are.
        let logged = last.filter(|batch| batch.end.index == end.index);
        Point { time: logged.map_or(end.time, |batch| batch.end.time), ..end }
    }

    /// The stretches after the oldest snapshot whose batches are missing.
    pub fn gaps(&self) -> Vec<Span> {
        let Some(oldest) = self.snapshots.first() else { return Vec::new() };
        let needed = self.batches.iter().filter(|batch| batch.start.index > oldest.index);
        let inner = needed.filter_map(|batch| self.before(*batch).err());
        let at_end = Some(self.unlogged_end()).filter(|it| it.from.index < it.to.index);
        inner.chain(at_end).collect()
    }

    /// From the end of the log to the end of the timeline. A snapshot is written after the log
    /// before it, so there are entries here only if batches were lost.
    pub(crate) fn unlogged_end(&self) -> Span {
        let logged = self.last_batch().map(|batch| batch.end).into_iter();
        let from = logged.chain(self.snapshots.first().copied()).max_by_key(|point| point.index);
        Span { from: from.unwrap_or_default(), to: self.end() }
    }

    /// The batches that lead from a snapshot to the end of `last`, in order.
    ///
    /// They are found from the end. An upload of a killed process can arrive after its successor
    /// has begun, so two batches may start at one point; but only one ends at a point.
    pub(crate) fn chain(&self, snapshot: Point, last: BatchId) -> Result<Vec<BatchId>, Error> {
        let (mut chain, mut first) = (vec![last], last);
        while first.start.index > snapshot.index {
            first = self.before(first).map_err(|gap| self.missing(gap))?;
            chain.push(first);
        }
        chain.reverse();
        Ok(chain)
    }

    /// The batch before this one, or the gap where it should be.
    pub(crate) fn before(&self, batch: BatchId) -> Result<BatchId, Span> {
        let earlier = &self.batches[..self.batches.partition_point(|it| it.end <= batch.start)];
        let from = match earlier.last() {
            // Batches without entries may be missing: they only say that time has passed.
            Some(previous) if previous.end.index == batch.start.index => return Ok(*previous),
            Some(previous) => previous.end,
            None => self.snapshots.first().copied().unwrap_or_default(),
        };
        Err(Span { from, to: batch.start })
    }

    /// The error for a gap.
    pub fn missing(&self, gap: Span) -> Error {
        let Span { from, to } = gap;
        Error::damaged(format!("{}/{LOG}", self.id), format!("is missing from {from} to {to}"))
    }
}
