//! Deletes what is older than the retention time. Every deletion needs positive evidence:
//!
//! | claim | evidence |
//! |---|---|
//! | a snapshot is old | the batches shipped after it add up to the retention time |
//! | what precedes it is not needed | the snapshot was just read, and is intact |
//! | another timeline is superseded | in two listings it stops before that snapshot, with our log |
//! | parts belong to no snapshot | a read of their manifest finds none |
//!
//! Invariants:
//! - The newest [`SNAPSHOTS_MIN`] snapshots stay.
//! - A manifest goes before its parts and its log, so an interrupted run leaves no broken snapshot.
//! - Timelines of other histories are never touched.

use std::cmp::Reverse;
use std::time::Duration;

use quoin_log as log;

use crate::error::Error;
use crate::lineage::{Relation, compare_with_history, find_fork};
use crate::names::{BatchId, PARTS, Point, TimelineId};
use crate::planted::Bug;
use crate::repository::Repository;
use crate::snapshot::SnapshotFile;
use crate::timeline::Timeline;

const SNAPSHOTS_MIN: usize = 2;

/// How much history is kept.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Retention {
    pub(crate) time: Duration,
    /// The most that one batch counts for. A running member ships batches more often, so a longer
    /// one spans an outage or a jump of the clock.
    pub(crate) batch_time_max: Duration,
}

/// Prunes a member's own timeline, which must have no fork, and deletes the timelines that it
/// supersedes. Returns how many objects were deleted.
pub(crate) fn prune(
    repository: &Repository,
    timeline: &Timeline,
    retention: Retention,
) -> Result<usize, Error> {
    let Some(base) = base_snapshot(repository, timeline, retention)? else { return Ok(0) };
    let mut deleted = 0;
    // These go first and oldest first, because the proof for each is in what is deleted after it.
    for ended in superseded(repository, timeline, base)?.iter().rev() {
        deleted += delete_before(repository, ended, None)?;
        repository.remove_folders(ended.id);
    }
    Ok(deleted + delete_before(repository, timeline, Some(base))?)
}

/// The newest intact snapshot that is at least as old as the retention time.
fn base_snapshot(
    repository: &Repository,
    timeline: &Timeline,
    retention: Retention,
) -> Result<Option<Point>, Error> {
    let Some(cutoff) = cutoff(timeline, retention) else { return Ok(None) };
    let candidates = timeline.snapshots.iter().rev().skip(SNAPSHOTS_MIN - 1);
    for &snapshot in candidates.filter(|it| it.time <= cutoff.time && it.index <= cutoff.index) {
        match SnapshotFile::check(repository, timeline.id, snapshot) {
            Err(Error::Damaged { .. }) if Bug::TrustBaseSnapshot.is_planted() => {}
            Err(Error::Damaged { .. } | Error::Settings(_)) => continue,
            checked => checked?,
        }
        return Ok(Some(snapshot));
    }
    Ok(None)
}

/// The newest point after which the member has shipped its log for the whole retention time.
fn cutoff(timeline: &Timeline, retention: Retention) -> Option<Point> {
    let Retention { time, batch_time_max } = retention;
    let batch_time_max = if Bug::PruneByClock.is_planted() { time } else { batch_time_max };
    let (mut age, mut counted_from) = (Duration::ZERO, timeline.batches.last()?.end.time);
    for BatchId { start, end } in timeline.batches.iter().rev() {
        // Batches can overlap, and no time counts twice.
        age += end.time.min(counted_from).since(start.time).min(batch_time_max);
        counted_from = counted_from.min(start.time);
        if age >= time {
            return Some(*start);
        }
    }
    None
}

/// The timelines that have the history of `own` and end before `base`, newest first.
fn superseded(
    repository: &Repository,
    own: &Timeline,
    base: Point,
) -> Result<Vec<Timeline>, Error> {
    let mut ended = Vec::new();
    for id in repository.timelines()? {
        // The snapshots identify the timelines of live members, without listing their logs.
        if id == own.id
            || id.cluster != own.id.cluster
            || Timeline::list_snapshots(repository, id)?.end().index >= base.index
        {
            continue;
        }
        let timeline = Timeline::list_twice(repository, id)?;
        if timeline.end().index < base.index {
            ended.push(timeline);
        }
    }
    ended.sort_by_cached_key(|timeline| Reverse(timeline.end().index));
    let mut superseded: Vec<Timeline> = Vec::new();
    for timeline in ended {
        let history: Vec<&Timeline> = [own].into_iter().chain(&superseded).collect();
        let relation = compare_with_history(repository, &history, &timeline, u64::MAX)?;
        if (relation == Relation::Same && find_fork(repository, &timeline)?.is_none())
            || Bug::PruneWithoutLineage.is_planted()
        {
            superseded.push(timeline);
        } else {
            log::info!("backup keeps an ended timeline of another or unknown history",
                "timeline" => timeline.id.to_string(), "end" => timeline.end().to_string());
        }
    }
    Ok(superseded)
}

/// Deletes the parts that have no manifest. The `listed` snapshots are known to have one.
pub(crate) fn delete_orphaned_parts(
    repository: &Repository,
    id: TimelineId,
    listed: &[Point],
) -> Result<usize, Error> {
    let mut parts = repository.list(id, PARTS, Point::parse_with_number)?;
    parts.retain(|(snapshot, _)| !listed.contains(snapshot));
    let mut deleted = 0;
    for parts in parts.chunk_by(|left, right| left.0 == right.0) {
        if Bug::TrustListing.is_planted() || !repository.exists(&id.manifest(parts[0].0))? {
            deleted += repository.delete(parts.iter().map(|(it, number)| id.part(*it, *number)))?;
        }
    }
    Ok(deleted)
}

/// Deletes everything before a snapshot, or everything.
fn delete_before(
    repository: &Repository,
    timeline: &Timeline,
    base: Option<Point>,
) -> Result<usize, Error> {
    let id = timeline.id;
    let is_old = |it: &Point| base.is_none_or(|base| it.time < base.time && it.index <= base.index);
    let (old, kept): (Vec<Point>, Vec<Point>) =
        timeline.snapshots.iter().copied().partition(is_old);
    let verified = timeline.verified.iter().filter(|(snapshot, _)| is_old(snapshot));
    // Only the last batch says how new the snapshots after it are (`Timeline::end`). The batch with
    // the snapshot's own entry is the proof for timelines that end with that entry.
    let spared = base.map(|base| [timeline.last_batch(), timeline.batch_with(base.index)]);
    let is_spared = |it: BatchId| spared.is_some_and(|spared| spared.contains(&Some(it)));
    let batches = timeline.batches.iter().filter(|it| is_old(&it.end) && !is_spared(**it));
    let mut deleted = repository.delete(verified.map(|(point, at)| id.verified(*point, *at)))?;
    deleted += repository.delete(old.iter().map(|snapshot| id.manifest(*snapshot)))?;
    deleted += delete_orphaned_parts(repository, id, &kept)?;
    deleted += repository.delete(batches.map(|batch| id.batch(*batch)))?;
    Ok(deleted)
}
