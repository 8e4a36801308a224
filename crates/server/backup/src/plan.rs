//! Resolves a restore target to a timeline and a position in it.
//!
//! The members of a cluster write timelines with the same history, so a restore can use any of
//! them. If the target is ambiguous or the best timeline is corrupt, planning fails and the
//! operator must choose. The latest state is determined by log index and ancestry, never by
//! wall-clock time.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use crate::ancestry::{Relation, compare};
use crate::batch::LogBatch;
use crate::clock::Timestamp;
use crate::error::Error;
use crate::names::{BatchId, Point};
use crate::planted::InjectedBackupBug;
use crate::repository::Repository;
use crate::timeline::{Timeline, TimelineRange};

/// A restore to a time is rejected if writes older than this, relative to that time, could be
/// missing.
const UNCERTAINTY_MAX: Duration = Duration::from_secs(5);

/// The state to restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoreTarget {
    /// The newest state in the backup.
    Latest,
    /// The state created by this revision.
    Revision(i64),
    /// The newest state known to contain no write made after this time.
    Time(Timestamp),
    /// The state after the log entry with this index.
    Entry(u64),
}

/// A resolved restore target: the timeline to use and the position at which replay stops.
#[derive(Debug)]
pub struct RestorePlan<'a> {
    /// The timeline that contains the target.
    pub timeline: &'a Timeline,
    /// The restored state includes every write acknowledged before this time. `None` if unknown.
    pub complete: Option<Timestamp>,
    pub(crate) goal: Goal,
}

/// The log index or revision at which a replay stops.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Goal {
    Entry(u64),
    Revision(i64),
}

impl<'a> RestorePlan<'a> {
    /// Resolves the target `to` against the timelines in `all`.
    ///
    /// # Errors
    /// Fails if no timeline contains the target, if timelines with different histories contain it,
    /// or if the best timeline is corrupt.
    pub fn new(
        repository: &Repository,
        all: &'a [Timeline],
        to: RestoreTarget,
    ) -> Result<Self, Error> {
        let mut plans = Vec::new();
        let mut failure = Error::NotCovered(to.to_string());
        for timeline in candidates(repository, all, to)? {
            match Self::within(repository, timeline, to) {
                Ok(plan) => plans.push(plan),
                // A member that was down at the target time has the entries but no marks for them.
                // Another timeline may have both.
                Err(error @ Error::Target(_)) => failure = error,
                Err(error) => return Err(error),
            }
        }

        if let RestoreTarget::Time(_) = to {
            plans.sort_by_key(|plan| plan.complete);
        }
        plans.pop().ok_or(failure)
    }

    /// Resolves the target `to` in one timeline.
    fn within(
        repository: &Repository,
        timeline: &'a Timeline,
        to: RestoreTarget,
    ) -> Result<Self, Error> {
        let plan = |goal, complete| Self { timeline, complete, goal };
        match to {
            RestoreTarget::Latest => Self::latest(repository, timeline),
            RestoreTarget::Revision(revision) => Ok(plan(Goal::Revision(revision), None)),
            RestoreTarget::Entry(index) => Ok(plan(Goal::Entry(index), None)),
            RestoreTarget::Time(time) => {
                let point = point_at(repository, timeline, time)?;
                Ok(plan(Goal::Entry(point.index), Some(point.time)))
            }
        }
    }

    /// Plans a restore to the end of `timeline`.
    fn latest(repository: &Repository, timeline: &'a Timeline) -> Result<Self, Error> {
        let end = timeline.end();
        if let Some(lost) = timeline.verified.keys().find(|snapshot| snapshot.index > end.index) {
            let problem = "is missing, and so is the log before it";
            return Err(Error::corrupt(timeline.id.manifest(*lost), problem));
        }

        // Read the batch to authenticate it: anyone with write access to the store can forge an
        // object's name, but not its content.
        let last = timeline.last_batch();
        if let Some(batch) = last {
            let name = timeline.id.batch(batch);
            LogBatch::decode(&name, repository.read(&name)?)?;
        }

        let complete = last.map(|batch| batch.end.time);
        Ok(Self { timeline, complete, goal: Goal::Entry(end.index) })
    }
}

impl RestoreTarget {
    fn is_within(self, range: TimelineRange) -> bool {
        let TimelineRange { from, to } = range;
        match self {
            Self::Latest => true,
            Self::Revision(at) => from.revision <= at && at <= to.revision,
            Self::Time(at) => from.time <= at && at <= to.time,
            Self::Entry(at) => from.index <= at && at <= to.index,
        }
    }
}

impl Goal {
    /// Returns whether `point` is before, at or after the goal.
    pub(crate) fn compare(self, point: Point) -> std::cmp::Ordering {
        match self {
            Self::Entry(index) => point.index.cmp(&index),
            Self::Revision(revision) => point.revision.cmp(&revision),
        }
    }
}

/// Returns the timelines that may restore `target`, with the preferred one last.
fn candidates<'a>(
    repository: &Repository,
    all: &'a [Timeline],
    target: RestoreTarget,
) -> Result<Vec<&'a Timeline>, Error> {
    let holds_target =
        |timeline: &&Timeline| timeline.span().is_some_and(|span| target.is_within(span));
    let mut found: Vec<&Timeline> = all.iter().filter(holds_target).collect();
    found.sort_by_cached_key(|timeline| timeline.end().time);

    if target != RestoreTarget::Latest {
        check_one_history(repository, &found, target)?;
        return Ok(found);
    }

    if InjectedBackupBug::FallBackOnCorruption.is_planted() {
        furthest(repository, all)?;
        found.retain(|timeline| RestorePlan::within(repository, timeline, target).is_ok());
        found.sort_by_key(|timeline| timeline.end().index);
        return Ok(found);
    }
    if InjectedBackupBug::LatestByTime.is_planted() {
        return Ok(found);
    }

    Ok(Vec::from_iter(furthest(repository, all)?))
}

/// Returns the timeline with the highest log index. Fails if another timeline is known to have
/// writes that this one lacks.
fn furthest<'a>(
    repository: &Repository,
    all: &'a [Timeline],
) -> Result<Option<&'a Timeline>, Error> {
    // A restore bumps the revision past that of all earlier clusters, so the highest revision
    // identifies the newest cluster.
    let Some(newest) = all.iter().max_by_key(|timeline| timeline.end().revision) else {
        return Ok(None);
    };
    let in_cluster = || all.iter().filter(|timeline| timeline.id.cluster == newest.id.cluster);

    let rank = |timeline: &&Timeline| {
        let end = timeline.end();
        let has_snapshot = timeline.span().is_some();
        (end.index, has_snapshot, end.time)
    };
    let Some(best) = in_cluster().max_by_key(rank) else { return Ok(None) };
    let id = best.id;
    let end = best.end();

    let start_times = in_cluster().map(|timeline| timeline.id.started);
    let cluster_started = start_times.fold(id.started, Timestamp::min);
    for other in all.iter().filter(|timeline| timeline.id != id) {
        let is_superseded = match compare(repository, best, other, u64::MAX)? {
            Relation::Same => true,
            // An outage can leave a timeline of unknown ancestry. The restore reports it as an
            // omission.
            Relation::Unknown => other.end().revision <= end.revision,
            // If the two clusters ran concurrently, the operator may want to restore either.
            Relation::Different => {
                other.id.cluster != id.cluster && other.end().time < cluster_started
            }
        };
        if !is_superseded {
            return Err(ambiguous(best, other, RestoreTarget::Latest));
        }
    }

    if best.span().is_none() {
        return Err(Error::Target(format!(
            "the newest timeline, {id}, reaches {end} but has no snapshot; choose an older one \
             with --timeline"
        )));
    }
    Ok(Some(best))
}

/// Fails if two of `timelines` have different histories at or before `target`.
fn check_one_history(
    repository: &Repository,
    timelines: &[&Timeline],
    target: RestoreTarget,
) -> Result<(), Error> {
    for (position, later) in timelines.iter().enumerate() {
        for earlier in &timelines[..position] {
            // Histories that diverge only after the target yield the same state, so compare only up
            // to the target.
            let up_to = index_bound(earlier, target).max(index_bound(later, target));
            if compare(repository, earlier, later, up_to)? == Relation::Different {
                return Err(ambiguous(earlier, later, target));
            }
        }
    }
    Ok(())
}

/// Returns a log index at or after the target.
fn index_bound(timeline: &Timeline, target: RestoreTarget) -> u64 {
    let mut ends = timeline.batches.iter().map(|batch| batch.end);
    let end = match target {
        RestoreTarget::Entry(index) => return index,
        RestoreTarget::Latest => None,
        RestoreTarget::Revision(revision) => ends.find(|end| end.revision >= revision),
        RestoreTarget::Time(time) => ends.find(|end| end.time >= time),
    };
    end.map_or(u64::MAX, |end| end.index)
}

fn ambiguous(left: &Timeline, right: &Timeline, target: RestoreTarget) -> Error {
    let describe = |timeline: &Timeline| {
        format!("{} (up to revision {})", timeline.id, timeline.end().revision)
    };
    let left = describe(left);
    let right = describe(right);

    Error::Ambiguous(format!(
        "timelines {left} and {right} have different histories, and both hold {target}; choose one \
         with --timeline"
    ))
}

/// Returns the newest point that includes no write made after `time`.
fn point_at(repository: &Repository, timeline: &Timeline, time: Timestamp) -> Result<Point, Error> {
    let snapshot = timeline.snapshots.iter().rfind(|snapshot| snapshot.time <= time);
    let snapshot = snapshot.copied().unwrap_or_default();
    let mut point = Point { time: timeline.id.started, ..snapshot };

    // Search backward, from the batch that covers `time`, for the last mark at or before it.
    let covering = timeline.batches.iter().find(|batch| batch.end.time >= time);
    let mut next: Option<BatchId> = covering.or(timeline.batches.last()).copied();
    while let Some(id) = next {
        let name = timeline.id.batch(id);
        let marks = LogBatch::decode(&name, repository.read(&name)?)?.marks.0;
        if let Some(mark) = marks.iter().rfind(|mark| mark.seen <= time) {
            point.time = mark.complete.min(time);
            point.index = point.index.max(mark.index);
            point.revision = point.revision.max(mark.revision);
            break;
        }

        point.time = id.start.time;
        next = match timeline.before(id) {
            Ok(previous) => Some(previous),
            Err(_) if id.start.index <= snapshot.index => None,
            Err(gap) => return Err(timeline.missing(gap)),
        };
    }

    if time.since(point.time) > UNCERTAINTY_MAX {
        return Err(Error::Target(format!(
            "timeline {} cannot determine the state at {time}: the member was down, had \
             no quorum or a very slow disk, or was not being backed up. The last known point is \
             {point}; restore that revision or a later one",
            timeline.id
        )));
    }
    Ok(point)
}

impl FromStr for RestoreTarget {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        if text == "latest" {
            return Ok(Self::Latest);
        }
        if let Some(index) = text.strip_prefix("entry:")
            && let Ok(index) = index.parse()
        {
            return Ok(Self::Entry(index));
        }
        if let Ok(revision) = text.parse() {
            return Ok(Self::Revision(revision));
        }
        if let Some(time) = Timestamp::parse(text) {
            return Ok(Self::Time(time));
        }

        Err(Error::Settings(format!(
            "{text:?} is not `latest`, a revision, or a time with its zone such as \
             2026-03-01T14:30:00Z"
        )))
    }
}

impl fmt::Display for RestoreTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Latest => f.write_str("a latest state"),
            Self::Revision(revision) => write!(f, "revision {revision}"),
            Self::Time(time) => write!(f, "the time {time}"),
            Self::Entry(index) => write!(f, "entry {index}"),
        }
    }
}
