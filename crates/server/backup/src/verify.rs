//! Test restores. A snapshot is restored, the log after it is applied, and the result is written
//! as the files of a member and loaded again. It must equal the next snapshot.

use std::path::Path;

use crate::batch::Batch;
use crate::error::Error;
use crate::lineage::find_fork;
use crate::names::Point;
use crate::plan::Goal;
use crate::repository::Repository;
use crate::restore::Replay;
use crate::scratch::Scratch;
use crate::snapshot::{Manifest, digest};
use crate::timeline::Timeline;

/// Damaged batches that are named before the rest is skipped. A wrong key fails for all of them.
const PROBLEMS_MAX: usize = 20;

/// Reads and restores everything in a timeline, and returns what is wrong with it. The directory
/// `scratch` is created and removed.
pub fn verify(repository: &Repository, timeline: &Timeline, scratch: &Path) -> Vec<Error> {
    let Timeline { id, snapshots, verified, batches } = timeline;
    let mut problems: Vec<Error> =
        timeline.gaps().into_iter().map(|gap| timeline.missing(gap)).collect();
    let lost = verified.keys().filter(|snapshot| !snapshots.contains(snapshot));
    problems.extend(lost.map(|snapshot| Error::damaged(id.manifest(*snapshot), "is missing")));
    let fork = find_fork(repository, timeline).transpose();
    problems.extend(fork.map(|fork| fork.map_or_else(|error| error, |it| it.error(timeline))));
    // A restore skips batches without entries, and stops at the first damage.
    let names = batches.iter().map(|batch| id.batch(*batch));
    let read = names.clone().zip(repository.read_all(names));
    let decoded = read.map(|(name, payload)| Batch::decode(&name, payload?));
    problems.extend(decoded.filter_map(Result::err).take(PROBLEMS_MAX));
    for snapshot in snapshots {
        let problem = test_restore(repository, timeline, scratch, *snapshot).err();
        let is_new = |new: &Error| problems.iter().all(|old| old.to_string() != new.to_string());
        problems.extend(problem.filter(is_new));
    }
    problems
}

/// Restores from a snapshot up to the next one, or to the end of the timeline.
pub(crate) fn test_restore(
    repository: &Repository,
    timeline: &Timeline,
    scratch: &Path,
    snapshot: Point,
) -> Result<(), Error> {
    let scratch = Scratch::create(scratch)?;
    let next = timeline.snapshots.iter().find(|next| **next > snapshot).copied();
    let mut replay = Replay::start(repository, timeline, &scratch, snapshot)?;
    replay.run_to(Goal::Entry(next.unwrap_or_else(|| timeline.end()).index))?;
    let restored = digest(&replay.reload()?.view())?;
    match next {
        Some(next) if Manifest::read(repository, timeline.id, next)?.digest != restored => {
            let problem = "differs from the state that the snapshot and log before it lead to";
            Err(Error::damaged(timeline.id.manifest(next), problem))
        }
        Some(_) | None => Ok(()),
    }
}
