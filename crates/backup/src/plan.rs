//! From a target to a timeline and a place in it.
//!
//! Members of one cluster write timelines of the same history, and any of them will do. Timelines
//! of different histories can hold the same revision or time; then the operator has to choose.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use quoin_log as log;

use crate::batch::Batch;
use crate::clock::Timestamp;
use crate::error::Error;
use crate::names::{BatchId, Point};
use crate::repository::Repository;
use crate::timeline::{Span, Timeline};

/// A time is refused if writes from more than this before it could be missing.
const UNCERTAINTY_MAX: Duration = Duration::from_secs(5);
/// How far the clocks of members, and the ends of their timelines, are taken to differ at most.
pub(crate) const CLOCK_SKEW_MAX: Duration = Duration::from_secs(60);

/// Which state to restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The newest one.
    Latest,
    /// The one that this revision made.
    Revision(i64),
    /// The newest one that is known to have no write from after this time.
    Time(Timestamp),
    /// The one after this entry of the log.
    Entry(u64),
}

/// How a target is reached.
#[derive(Debug)]
pub struct Plan<'a> {
    /// The timeline that holds it.
    pub timeline: &'a Timeline,
    /// Every write that was acknowledged before this time is restored, if such a time is known.
    pub complete: Option<Timestamp>,
    pub(crate) goal: Goal,
}

/// Where a replay stops.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Goal {
    Entry(u64),
    Revision(i64),
}

impl<'a> Plan<'a> {
    /// Finds a target in these timelines.
    ///
    /// # Errors
    /// If none holds it, or timelines of different histories do.
    pub fn new(repository: &Repository, all: &'a [Timeline], to: Target) -> Result<Self, Error> {
        let holding = |holds: &dyn Fn(Span) -> bool| {
            all.iter().filter(|timeline| timeline.span().is_some_and(holds)).collect()
        };
        let mut found: Vec<&Timeline> = match to {
            Target::Latest => newest(all)?,
            Target::Revision(at) => holding(&|it| it.from.revision <= at && at <= it.to.revision),
            Target::Time(at) => holding(&|it| it.from.time <= at && at <= it.to.time),
            Target::Entry(at) => holding(&|it| it.from.index <= at && at <= it.to.index),
        };
        check_one_history(&found, to)?;
        // After --force-new-cluster the lost members may have other entries at the end. The
        // history that counts is the one that continued.
        found.sort_by_key(|timeline| timeline.end().time);
        if to == Target::Latest {
            found.sort_by_key(|timeline| (timeline.end().revision, timeline.end().index));
        }
        let (mut plans, mut failure) = (Vec::new(), Error::Target(format!("no backup holds {to}")));
        for timeline in found {
            match Self::within(repository, timeline, to) {
                Ok(plan) => plans.push(plan),
                Err(error) => failure = error,
            }
        }
        if let Target::Time(_) = to {
            // A member that was down at that time has the entries, but not their times.
            plans.sort_by_key(|plan| plan.complete);
        }
        plans.pop().ok_or(failure)
    }

    fn within(repository: &Repository, timeline: &'a Timeline, to: Target) -> Result<Self, Error> {
        let (goal, complete) = match to {
            Target::Latest => {
                let last = timeline.batches.last();
                // Anybody who can write to the store can make up a name, but not what is in it.
                if let Some(name) = last.map(|batch| timeline.id.batch(*batch)) {
                    Batch::decode(&name, repository.read(&name)?)?;
                }
                let complete = last.map(|batch| batch.end.time);
                (Goal::Entry(timeline.end().index), complete)
            }
            Target::Revision(revision) => (Goal::Revision(revision), None),
            Target::Entry(index) => (Goal::Entry(index), None),
            Target::Time(time) => {
                let point = point_at(repository, timeline, time)?;
                (Goal::Entry(point.index), Some(point.time))
            }
        };
        Ok(Self { timeline, complete, goal })
    }
}

impl Goal {
    /// How a point lies to the goal.
    pub(crate) fn compare(self, point: Point) -> std::cmp::Ordering {
        match self {
            Self::Entry(index) => point.index.cmp(&index),
            Self::Revision(revision) => point.revision.cmp(&revision),
        }
    }
}

/// The timelines that were written until the end, and can be restored.
fn newest(all: &[Timeline]) -> Result<Vec<&Timeline>, Error> {
    let Some(last) = all.iter().max_by_key(|it| it.end().time) else { return Ok(Vec::new()) };
    let (id, end) = (last.id, last.end());
    if all.len() > 1 && end.time.since(Timestamp::now()) > CLOCK_SKEW_MAX {
        return Err(Error::Target(format!(
            "timeline {id} ends in the future, at {end}, so a clock is or was wrong; choose a \
             timeline with --timeline"
        )));
    }
    let of_cluster = all.iter().filter(|it| it.id.cluster == id.cluster);
    let founded = of_cluster.map(|it| it.id.began).fold(id.began, Timestamp::min);
    let is_current = |timeline: &&Timeline| {
        let time = timeline.end().time;
        // Another cluster that ran at the same time is never passed over, however long ago it
        // stopped: it is probably the one that needs a restore.
        if timeline.id.cluster != id.cluster {
            return time >= founded;
        }
        timeline.id == id || (time >= id.began && end.time.since(time) <= CLOCK_SKEW_MAX)
    };
    let found: Vec<&Timeline> =
        all.iter().filter(is_current).filter(|it| it.span().is_some()).collect();
    let Some(furthest) =
        found.iter().filter(|it| it.id.cluster == id.cluster).map(|it| it.end().index).max()
    else {
        return Err(Error::Target(format!(
            "the newest timeline, {id}, reaches {end} but has no snapshot; choose an older one \
             with --timeline"
        )));
    };
    // Its member may have shipped its last entries late. But they may as well be those that
    // --force-new-cluster gave up, which only the operator knows.
    let has_more = |it: &&Timeline| {
        it.id.cluster == id.cluster && it.end().time >= id.began && it.end().index > furthest
    };
    for other in all.iter().filter(has_more) {
        log::warn!("a timeline that ends earlier has more entries; --timeline restores it",
            "timeline" => other.id.to_string(), "end" => other.end().to_string());
    }
    Ok(found)
}

fn check_one_history(timelines: &[&Timeline], target: Target) -> Result<(), Error> {
    for (position, later) in timelines.iter().enumerate() {
        for earlier in &timelines[..position] {
            // A cluster that is wiped, or restored from a snapshot file, keeps its ID.
            let end = earlier.end();
            let went_back = later.id.began > end.time
                && later
                    .snapshots
                    .iter()
                    .any(|it| it.index < end.index || it.revision < end.revision);
            if went_back || earlier.id.cluster != later.id.cluster {
                return Err(Error::Target(format!(
                    "timelines {} and {} have different histories, and both hold {target}; choose \
                     one with --timeline",
                    earlier.id, later.id
                )));
            }
        }
    }
    Ok(())
}

/// The newest point that has no write from after `time`.
fn point_at(repository: &Repository, timeline: &Timeline, time: Timestamp) -> Result<Point, Error> {
    let batches = &timeline.batches;
    let mut next: Option<BatchId> =
        batches.iter().find(|batch| batch.end.time >= time).or(batches.last()).copied();
    let snapshot = timeline.snapshots.iter().rfind(|snapshot| snapshot.time <= time);
    let snapshot = snapshot.copied().unwrap_or_default();
    let mut point = Point { time: timeline.id.began, ..snapshot };
    while let Some(id) = next {
        let name = timeline.id.batch(id);
        let marks = Batch::decode(&name, repository.read(&name)?)?.marks.0;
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
            "timeline {} does not know what was written up to {time}: the member was down, had no \
             quorum or was not backed up then. The last point before is {point}; restore that \
             revision or a later one",
            timeline.id
        )));
    }
    Ok(point)
}

impl FromStr for Target {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let target = match text.strip_prefix("entry:") {
            Some(index) => index.parse().ok().map(Self::Entry),
            None if text == "latest" => Some(Self::Latest),
            None => text.parse().ok().map(Self::Revision),
        };
        target.or_else(|| Timestamp::parse(text).map(Self::Time)).ok_or_else(|| {
            Error::Settings(format!(
                "{text:?} is not `latest`, a revision, or a time with its zone such as \
                 2026-03-01T14:30:00Z"
            ))
        })
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Latest => f.write_str("a latest state"),
            Self::Revision(revision) => write!(f, "revision {revision}"),
            Self::Time(time) => write!(f, "the time {time}"),
            Self::Entry(index) => write!(f, "entry {index}"),
        }
    }
}
