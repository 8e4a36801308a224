//! Decides whether backup objects belong to the same [history](quoin_api::history).
//!
//! Cluster ID, index and term do not identify a history: a cluster that is wiped, rolled back or
//! restored from a snapshot file reuses all three. Entry contents do identify it. Every request has
//! an ID derived from the proposing member and the time, so two logs with the same request at the
//! same index are identical up to that index. This holds across members and for every format
//! version. Timelines without a common entry are distinguished by their snapshots' history IDs.
//!
//! See `batch` for the checksums that link the snapshots and batches within one timeline.

use quoin_api::history::HistoryId;
use quoin_raft::{Entry, EntryKind};

use crate::batch::LogBatch;
use crate::error::Error;
use crate::names::BatchId;
use crate::planted::InjectedBackupBug;
use crate::repository::Repository;
use crate::snapshot::Manifest;
use crate::timeline::Timeline;

/// Maximum number of batch pairs to search for an entry that contains a request. Only elections and
/// membership changes write entries without one.
const BATCH_PAIRS_MAX: usize = 32;

/// The result of comparing the histories of two timelines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Relation {
    /// The timelines have identical entries up to the end of the shorter one.
    Same,
    /// Each timeline has writes that the other lacks, or their timestamps suggest so.
    Different,
    /// The timelines have no readable request in common.
    Unknown,
}

/// Two batches of one timeline with different entries at the same index, caused by two copies of a
/// member writing to that timeline.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fork {
    /// The index of the first entry known to differ.
    pub(crate) index: u64,
    batches: [BatchId; 2],
}

/// Compares the histories of two timelines up to index `up_to`. If that is inconclusive, compares
/// them up to their last common index.
pub(crate) fn compare(
    repository: &Repository,
    left: &Timeline,
    right: &Timeline,
    up_to: u64,
) -> Result<Relation, Error> {
    if left.id.cluster != right.id.cluster {
        return Ok(Relation::Different);
    }

    let last = left.end().index.min(right.end().index);
    let mut relation = compare_entries(repository, left, right, last.min(up_to))?;
    if relation == Relation::Unknown && up_to < last {
        relation = compare_entries(repository, left, right, last)?;
    }
    if relation != Relation::Unknown {
        return Ok(relation);
    }

    // Without a common request, names and manifests can only show a difference.
    let has_rollback = is_rolled_back(left, right) || is_rolled_back(right, left);
    if has_rollback || have_other_ids(repository, left, right)? {
        return Ok(Relation::Different);
    }
    Ok(Relation::Unknown)
}

/// Compares `other` with `history`, a set of timelines known to share one history.
///
/// The first timeline in `history` must be the longest, and each one must reach the end of `other`
/// or extend past `up_to`.
pub(crate) fn compare_with_history(
    repository: &Repository,
    history: &[&Timeline],
    other: &Timeline,
    up_to: u64,
) -> Result<Relation, Error> {
    let mut relation = Relation::Unknown;
    for known in history {
        match compare(repository, known, other, up_to)? {
            Relation::Same => return Ok(Relation::Same),
            Relation::Different => relation = Relation::Different,
            Relation::Unknown => {}
        }
    }
    Ok(relation)
}

/// Finds the first index at which two batches of a timeline have different entries.
///
/// Overlap alone is not a fork: it also occurs when an upload from a killed process arrives late.
pub(crate) fn find_fork(
    repository: &Repository,
    timeline: &Timeline,
) -> Result<Option<Fork>, Error> {
    if InjectedBackupBug::JoinByIndex.is_planted() {
        return Ok(None);
    }

    let mut batches = timeline.batches.clone();
    batches.retain(|batch| batch.has_entries());
    batches.sort_by_key(|batch| batch.start.index);
    let Some((first, rest)) = batches.split_first() else { return Ok(None) };

    // Compare each batch with the earlier batch that reaches furthest.
    let mut furthest = *first;
    for &batch in rest {
        if let Some(index) = first_difference(repository, timeline, furthest, batch)? {
            return Ok(Some(Fork { index, batches: [furthest, batch] }));
        }
        if batch.end.index > furthest.end.index {
            furthest = batch;
        }
    }
    Ok(None)
}

/// Returns the first index at which two batches have different entries. Returns `None` if they do
/// not overlap, or if one is unreadable.
fn first_difference(
    repository: &Repository,
    timeline: &Timeline,
    earlier: BatchId,
    later: BatchId,
) -> Result<Option<u64>, Error> {
    let after = later.start.index;
    let last = later.end.index.min(earlier.end.index);
    if after >= last {
        return Ok(None);
    }

    let Some(left) = entries(repository, timeline, earlier, after, last)? else { return Ok(None) };
    let Some(right) = entries(repository, timeline, later, after, last)? else { return Ok(None) };

    let differing = left.iter().zip(&right).find(|(left, right)| left != right);
    Ok(differing.map(|(entry, _)| entry.index.0))
}

impl Fork {
    pub(crate) fn error(self, timeline: &Timeline) -> Error {
        let [left, right] = self.batches.map(|batch| timeline.id.batch(batch));
        let index = self.index;
        let problem = format!(
            "and {right} have different histories from entry {index} on; restore an earlier entry \
             or another timeline, or move the objects of the unwanted history away"
        );
        Error::corrupt(left, problem)
    }
}

/// Compares entries backward from index `last`, until they differ or both logs contain the same
/// request.
fn compare_entries(
    repository: &Repository,
    left: &Timeline,
    right: &Timeline,
    mut last: u64,
) -> Result<Relation, Error> {
    for _ in 0..BATCH_PAIRS_MAX {
        let Some(left_batch) = left.batch_with(last) else { break };
        let Some(right_batch) = right.batch_with(last) else { break };

        let after = left_batch.start.index.max(right_batch.start.index);
        let Some(left_log) = entries(repository, left, left_batch, after, last)? else { break };
        let Some(right_log) = entries(repository, right, right_batch, after, last)? else { break };

        if left_log != right_log {
            return Ok(Relation::Different);
        }
        if left_log.iter().any(is_request) {
            return Ok(Relation::Same);
        }
        last = after;
    }
    Ok(Relation::Unknown)
}

fn is_request(entry: &Entry) -> bool {
    entry.kind == EntryKind::Normal && !entry.data.is_empty()
}

/// Reads the entries of a batch in `after + 1..=last`. Returns `None` if the batch is corrupt or
/// needs a different encryption key.
fn entries(
    repository: &Repository,
    timeline: &Timeline,
    batch: BatchId,
    after: u64,
    last: u64,
) -> Result<Option<Vec<Entry>>, Error> {
    let name = timeline.id.batch(batch);
    let read = || {
        let batch = LogBatch::decode(&name, repository.read(&name)?)?;
        let mut entries: Vec<Entry> = batch.entries(&name).collect::<Result<_, _>>()?;
        entries.retain(|entry| after < entry.index.0 && entry.index.0 <= last);
        Ok(entries)
    };

    match read() {
        Ok(entries) => Ok(Some(entries)),
        Err(Error::Corrupt { .. } | Error::Settings(_)) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns whether the snapshots of two timelines name different histories.
fn have_other_ids(
    repository: &Repository,
    left: &Timeline,
    right: &Timeline,
) -> Result<bool, Error> {
    let left = history_ids(repository, left)?;
    let right = history_ids(repository, right)?;
    if left.is_empty() || right.is_empty() {
        return Ok(false);
    }

    let differs = |id: &HistoryId| right.iter().all(|other| id.conflicts_with(*other));
    Ok(left.iter().all(differs))
}

/// Returns the known histories of the oldest and the newest snapshot. They differ if the member was
/// started with `--force-new-cluster` in between.
fn history_ids(repository: &Repository, timeline: &Timeline) -> Result<Vec<HistoryId>, Error> {
    let mut ids = Vec::new();
    for point in timeline.snapshots.first().into_iter().chain(timeline.snapshots.last()) {
        match Manifest::read(repository, timeline.id, *point) {
            Ok(manifest) => ids.push(manifest.history_id()),
            Err(Error::Corrupt { .. } | Error::Settings(_)) => {}
            Err(error) => return Err(error),
        }
    }

    ids.retain(|id| id.name.is_some());
    Ok(ids)
}

/// Returns whether the object names alone show that `later` does not continue `earlier`.
fn is_rolled_back(earlier: &Timeline, later: &Timeline) -> bool {
    let end = earlier.end();
    // A timeline starts with a linearizable read, so it includes every write acknowledged before
    // its start.
    let started_later = later.id.started > end.time;
    if started_later && later.start().index < end.index {
        return true;
    }

    // A snapshot's revision is exact, while a batch's revision is only a lower bound.
    later.snapshots.iter().any(|snapshot| {
        let follows_end = started_later || snapshot.index >= end.index;
        follows_end && snapshot.revision < end.revision
    })
}
