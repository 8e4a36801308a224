//! Deletes what is older than the retention time.
//!
//! Invariants:
//! - Every point since the cutoff stays restorable, and so do the newest [`SNAPSHOTS_MIN`]
//!   snapshots, whatever the clock says.
//! - A manifest goes before its parts and its log, so an interrupted run leaves no broken snapshot.
//! - Timelines of other clusters are never touched.

use crate::clock::Timestamp;
use crate::error::Error;
use crate::names::{PARTS, Point, TimelineId};
use crate::repository::Repository;
use crate::timeline::Timeline;

const SNAPSHOTS_MIN: usize = 2;

/// Prunes a member's own timeline, and those of its cluster that ended before the cutoff. Returns
/// how many objects were deleted.
pub(crate) fn prune(
    repository: &Repository,
    own: TimelineId,
    cutoff: Timestamp,
) -> Result<usize, Error> {
    let timeline = Timeline::list(repository, own)?;
    let mut old_enough = timeline.snapshots.iter().rev().skip(SNAPSHOTS_MIN - 1);
    let mut deleted = match old_enough.find(|snapshot| snapshot.time <= cutoff) {
        Some(base) => delete_before(repository, &timeline, Some(*base))?,
        None => 0,
    };
    // Time without a quorum ages nothing: other timelines may have what this member never got.
    let cutoff = cutoff.min(timeline.end().time);
    let mut ids = repository.timelines()?;
    ids.retain(|id| id.cluster == own.cluster && id.began < cutoff);
    // The retention time of a timeline counts from when a successor began. Otherwise a cluster
    // that starts empty after a long stop would delete the only backup of its data at once.
    let Some(successor) = newest_with_snapshot(repository, &ids, own.member)? else {
        return Ok(deleted);
    };
    for id in ids.iter().filter(|id| **id != own && **id != successor) {
        // Those of live members are told by their snapshots, without listing their logs.
        if Timeline::list_snapshots(repository, *id)?.end().time >= cutoff {
            continue;
        }
        let ended = Timeline::list(repository, *id)?;
        let end = ended.end();
        // Of a timeline that ran beside this one, it counts from when this one had come as far.
        let overtakes =
            |it: &Point| end.time < it.time && it.time <= cutoff && end.index <= it.index;
        let is_overtaken = successor == own && timeline.snapshots.iter().any(overtakes);
        let is_superseded = end.time < successor.began || is_overtaken;
        if end.time < cutoff && is_superseded {
            deleted += delete_before(repository, &ended, None)?;
            repository.remove_folders(*id);
        }
    }
    Ok(deleted)
}

/// The newest timeline of a member from which anything can be restored.
fn newest_with_snapshot(
    repository: &Repository,
    ids: &[TimelineId],
    member: u64,
) -> Result<Option<TimelineId>, Error> {
    for id in ids.iter().rev().filter(|id| id.member == member) {
        if !Timeline::list_snapshots(repository, *id)?.snapshots.is_empty() {
            return Ok(Some(*id));
        }
    }
    Ok(None)
}

/// Deletes the parts that belong to none of these snapshots.
pub(crate) fn delete_parts_except(
    repository: &Repository,
    id: TimelineId,
    snapshots: &[Point],
) -> Result<usize, Error> {
    let mut parts = repository.list(id, PARTS, Point::parse_with_number)?;
    parts.retain(|(snapshot, _)| !snapshots.contains(snapshot));
    repository.delete(parts.into_iter().map(|(snapshot, number)| id.part(snapshot, number)))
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
    // Only the last batch says how new the snapshots after it are (`Timeline::end`).
    let last = base.and(timeline.batches.last());
    let batches = timeline.batches.iter().filter(|it| is_old(&it.end) && Some(*it) != last);
    let mut deleted = repository.delete(verified.map(|(point, at)| id.verified(*point, *at)))?;
    deleted += repository.delete(old.iter().map(|snapshot| id.manifest(*snapshot)))?;
    deleted += delete_parts_except(repository, id, &kept)?;
    deleted += repository.delete(batches.map(|batch| id.batch(*batch)))?;
    Ok(deleted)
}
