//! Deletes objects older than the retention period. Every deletion needs positive evidence:
//!
//! | claim | evidence |
//! |---|---|
//! | a snapshot has expired | the batches shipped after it cover the retention period |
//! | older objects are not needed | the snapshot was just read and is intact |
//! | another timeline is superseded | same history, and two listings stop before the snapshot |
//! | parts are orphaned | a direct read of their manifest returns "not found" |
//!
//! Invariants:
//! - The newest [`SNAPSHOTS_MIN`] snapshots are kept.
//! - A manifest is deleted before its parts and batches, so an interrupted run leaves no broken
//!   snapshot.
//! - Timelines with a different history are never modified.

use std::cmp::Reverse;
use std::time::Duration;

use quoin_log as log;

use crate::ancestry::{Relation, compare_with_history, find_fork};
use crate::error::Error;
use crate::names::{BatchId, PARTS, Point, TimelineId};
use crate::planted::InjectedBackupBug;
use crate::repository::Repository;
use crate::snapshot::SnapshotFile;
use crate::timeline::Timeline;

const SNAPSHOTS_MIN: usize = 2;

/// The retention policy for pruning.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RetentionPolicy {
    /// The retention period.
    pub(crate) time: Duration,
    /// The maximum age that a single batch contributes. A running member ships batches more often
    /// than this, so a longer batch spans an outage or a clock jump.
    pub(crate) batch_time_max: Duration,
}

/// Prunes the member's own timeline and deletes the timelines that it supersedes. Returns the
/// number of deleted objects.
///
/// The caller must have checked that `timeline` has no fork.
pub(crate) fn prune(
    repository: &Repository,
    timeline: &Timeline,
    retention: RetentionPolicy,
) -> Result<usize, Error> {
    let Some(base) = base_snapshot(repository, timeline, retention)? else { return Ok(0) };

    // Delete superseded timelines first, oldest first: the ancestry proof for each depends on
    // objects that are deleted after it.
    let mut deleted = 0;
    for inactive in superseded(repository, timeline, base)?.iter().rev() {
        deleted += delete_before(repository, inactive, None)?;
        repository.remove_folders(inactive.id);
    }

    deleted += delete_before(repository, timeline, Some(base))?;
    Ok(deleted)
}

/// Returns the newest intact snapshot that is at least as old as the retention period.
fn base_snapshot(
    repository: &Repository,
    timeline: &Timeline,
    retention: RetentionPolicy,
) -> Result<Option<Point>, Error> {
    let Some(cutoff) = cutoff(timeline, retention) else { return Ok(None) };
    let is_expired =
        |snapshot: &&Point| snapshot.time <= cutoff.time && snapshot.index <= cutoff.index;

    let candidates = timeline.snapshots.iter().rev().skip(SNAPSHOTS_MIN - 1);
    for &snapshot in candidates.filter(is_expired) {
        match SnapshotFile::check(repository, timeline.id, snapshot) {
            Err(Error::Corrupt { .. }) if InjectedBackupBug::TrustBaseSnapshot.is_planted() => {}
            Err(Error::Corrupt { .. } | Error::Settings(_)) => continue,
            checked => checked?,
        }
        return Ok(Some(snapshot));
    }
    Ok(None)
}

/// Returns the newest point after which the shipped batches cover the whole retention period.
fn cutoff(timeline: &Timeline, retention: RetentionPolicy) -> Option<Point> {
    let RetentionPolicy { time, batch_time_max } = retention;
    let batch_time_max =
        if InjectedBackupBug::PruneByClock.is_planted() { time } else { batch_time_max };

    let mut age = Duration::ZERO;
    let mut counted_from = timeline.batches.last()?.end.time;
    for BatchId { start, end } in timeline.batches.iter().rev() {
        // Batches can overlap, so count each time interval only once.
        let uncounted = end.time.min(counted_from).since(start.time);
        age += uncounted.min(batch_time_max);
        counted_from = counted_from.min(start.time);
        if age >= time {
            return Some(*start);
        }
    }
    None
}

/// Returns the timelines that share the history of `own` and stop before `base`, newest first.
fn superseded(
    repository: &Repository,
    own: &Timeline,
    base: Point,
) -> Result<Vec<Timeline>, Error> {
    let mut superseded: Vec<Timeline> = Vec::new();
    for timeline in inactive_timelines(repository, own.id, base)? {
        let history: Vec<&Timeline> = [own].into_iter().chain(&superseded).collect();
        let relation = compare_with_history(repository, &history, &timeline, u64::MAX)?;
        let is_proved = relation == Relation::Same && find_fork(repository, &timeline)?.is_none();

        if is_proved || InjectedBackupBug::PruneWithoutAncestry.is_planted() {
            superseded.push(timeline);
        } else {
            log::info!("backup keeps an inactive timeline with a different or unknown history",
                "timeline" => timeline.id.to_string(), "end" => timeline.end().to_string());
        }
    }
    Ok(superseded)
}

/// Returns the other timelines of the cluster of `own` that stop before `base`, newest first.
fn inactive_timelines(
    repository: &Repository,
    own: TimelineId,
    base: Point,
) -> Result<Vec<Timeline>, Error> {
    let mut inactive = Vec::new();
    for id in repository.timelines()? {
        if id == own || id.cluster != own.cluster {
            continue;
        }

        // The snapshot listing is enough to skip the timelines of live members, which avoids
        // listing their many batches.
        if Timeline::list_snapshots(repository, id)?.end().index >= base.index {
            continue;
        }

        let timeline = Timeline::list_twice(repository, id)?;
        if timeline.end().index < base.index {
            inactive.push(timeline);
        }
    }

    inactive.sort_by_cached_key(|timeline| Reverse(timeline.end().index));
    Ok(inactive)
}

/// Deletes snapshot parts that have no manifest. Skips the `listed` snapshots, which are known to
/// have one.
pub(crate) fn delete_orphaned_parts(
    repository: &Repository,
    id: TimelineId,
    listed: &[Point],
) -> Result<usize, Error> {
    let mut parts = repository.list(id, PARTS, Point::parse_with_number)?;
    parts.retain(|(snapshot, _)| !listed.contains(snapshot));

    let mut deleted = 0;
    for snapshot_parts in parts.chunk_by(|(left, _), (right, _)| left == right) {
        let (snapshot, _) = snapshot_parts[0];
        let is_orphaned = InjectedBackupBug::TrustListing.is_planted()
            || !repository.exists(&id.manifest(snapshot))?;
        if is_orphaned {
            let names = snapshot_parts.iter().map(|(_, number)| id.part(snapshot, *number));
            deleted += repository.delete(names)?;
        }
    }
    Ok(deleted)
}

/// Deletes the objects of a timeline that precede the snapshot `base`, or all objects if `base` is
/// `None`.
fn delete_before(
    repository: &Repository,
    timeline: &Timeline,
    base: Option<Point>,
) -> Result<usize, Error> {
    let id = timeline.id;
    let is_old =
        |point: &Point| base.is_none_or(|base| point.time < base.time && point.index <= base.index);
    let (old, kept): (Vec<Point>, Vec<Point>) =
        timeline.snapshots.iter().copied().partition(is_old);
    let verified = timeline.verified.iter().filter(|(snapshot, _)| is_old(snapshot));

    // Keep two batches. The last batch dates the state of any later snapshots (see
    // `Timeline::end`). The batch with the base snapshot's entry is the ancestry proof for
    // timelines that stop at that entry.
    let spared = base.map(|base| [timeline.last_batch(), timeline.batch_with(base.index)]);
    let is_spared = |batch: BatchId| spared.is_some_and(|spared| spared.contains(&Some(batch)));
    let batches = timeline.batches.iter().filter(|batch| is_old(&batch.end) && !is_spared(**batch));

    let mut deleted = repository.delete(verified.map(|(point, at)| id.verified(*point, *at)))?;
    deleted += repository.delete(old.iter().map(|snapshot| id.manifest(*snapshot)))?;
    deleted += delete_orphaned_parts(repository, id, &kept)?;
    deleted += repository.delete(batches.map(|batch| id.batch(*batch)))?;
    Ok(deleted)
}
