//! Test restores. Each restores a snapshot, replays the log after it, writes the result as a
//! checkpoint and reloads it. The reloaded state must equal the next snapshot.

use std::path::Path;

use crate::batch::LogBatch;
use crate::error::Error;
use crate::lineage::find_fork;
use crate::names::Point;
use crate::plan::Goal;
use crate::repository::Repository;
use crate::restore::TimelineReplay;
use crate::scratch::Scratch;
use crate::snapshot::{Manifest, digest};
use crate::timeline::Timeline;

/// Maximum number of unreadable batches to report. With a wrong key, every batch fails.
const PROBLEMS_MAX: usize = 20;

/// Reads every object of a timeline, test-restores every snapshot, and returns the problems found.
/// Creates and removes the directory `scratch`.
pub fn verify(repository: &Repository, timeline: &Timeline, scratch: &Path) -> Vec<Error> {
    let Timeline { id, snapshots, verified, batches } = timeline;
    let mut problems: Vec<Error> =
        timeline.gaps().into_iter().map(|gap| timeline.missing(gap)).collect();
    let lost = verified.keys().filter(|snapshot| !snapshots.contains(snapshot));
    problems.extend(lost.map(|snapshot| Error::corrupt(id.manifest(*snapshot), "is missing")));
    let fork = find_fork(repository, timeline).transpose();
    problems.extend(fork.map(|fork| fork.map_or_else(|error| error, |it| it.error(timeline))));
    // Decode all batches separately, because a restore skips empty batches and stops at the first
    // corrupt one.
    let names = batches.iter().map(|batch| id.batch(*batch));
    let read = names.clone().zip(repository.read_all(names));
    let decoded = read.map(|(name, payload)| LogBatch::decode(&name, payload?));
    problems.extend(decoded.filter_map(Result::err).take(PROBLEMS_MAX));
    for snapshot in snapshots {
        let restore = |scratch| test_restore(repository, timeline, &scratch, *snapshot);
        let problem = Scratch::create(scratch).and_then(restore).err();
        let is_new = |new: &Error| problems.iter().all(|old| old.to_string() != new.to_string());
        problems.extend(problem.filter(is_new));
    }
    problems
}

/// Replays from `snapshot` to the next snapshot and compares the digests. Without a next snapshot,
/// replays to the end of the timeline.
pub(crate) fn test_restore(
    repository: &Repository,
    timeline: &Timeline,
    scratch: &Scratch,
    snapshot: Point,
) -> Result<(), Error> {
    let next = timeline.snapshots.iter().find(|next| **next > snapshot).copied();
    let mut replay = TimelineReplay::start(repository, timeline, scratch, snapshot)?;
    replay.run_to(Goal::Entry(next.unwrap_or_else(|| timeline.end()).index))?;
    let restored = digest(&replay.reload()?.view())?;
    match next {
        Some(next) if Manifest::read(repository, timeline.id, next)?.digest != restored => {
            let problem = "differs from the state restored from the previous snapshot and the log";
            Err(Error::corrupt(timeline.id.manifest(next), problem))
        }
        Some(_) | None => Ok(()),
    }
}
