//! Test restores. Each restores a snapshot, replays the log after it, writes the result as a
//! checkpoint and reloads it. The reloaded state must equal the next snapshot.

use std::path::Path;

use crate::ancestry::find_fork;
use crate::batch::LogBatch;
use crate::error::Error;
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
    let mut problems = missing_objects(timeline);
    match find_fork(repository, timeline) {
        Ok(None) => {}
        Ok(Some(fork)) => problems.push(fork.error(timeline)),
        Err(error) => problems.push(error),
    }
    problems.extend(unreadable_batches(repository, timeline));

    for snapshot in &timeline.snapshots {
        let restore = |scratch| test_restore(repository, timeline, &scratch, *snapshot);
        let Err(problem) = Scratch::create(scratch).and_then(restore) else { continue };

        let text = problem.to_string();
        if problems.iter().all(|known| known.to_string() != text) {
            problems.push(problem);
        }
    }
    problems
}

/// Returns an error for each gap in the log, and for each verified snapshot without a manifest.
fn missing_objects(timeline: &Timeline) -> Vec<Error> {
    let mut problems = Vec::new();
    for gap in timeline.gaps() {
        problems.push(timeline.missing(gap));
    }

    for snapshot in timeline.verified.keys() {
        if !timeline.snapshots.contains(snapshot) {
            problems.push(Error::corrupt(timeline.id.manifest(*snapshot), "is missing"));
        }
    }
    problems
}

/// Decodes all batches and returns the first errors. The test restores do not cover this, because a
/// restore skips empty batches and stops at the first corrupt one.
fn unreadable_batches(repository: &Repository, timeline: &Timeline) -> Vec<Error> {
    let names = timeline.batches.iter().map(|batch| timeline.id.batch(*batch));
    let payloads = names.clone().zip(repository.read_all(names));
    let decoded = payloads.map(|(name, payload)| LogBatch::decode(&name, payload?));
    decoded.filter_map(Result::err).take(PROBLEMS_MAX).collect()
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
    let end = next.unwrap_or_else(|| timeline.end());

    let mut replay = TimelineReplay::start(repository, timeline, scratch, snapshot)?;
    replay.run_to(Goal::Entry(end.index))?;
    let restored = digest(&replay.reload()?.view())?;

    let Some(next) = next else { return Ok(()) };
    let manifest = Manifest::read(repository, timeline.id, next)?;
    if manifest.digest != restored {
        let problem = "differs from the state restored from the previous snapshot and the log";
        return Err(Error::corrupt(timeline.id.manifest(next), problem));
    }
    Ok(())
}
