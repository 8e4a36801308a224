//! Decides whether objects belong to the same history.
//!
//! Cluster ID, index and term do not identify a history: a cluster that is wiped, rolled back or
//! restored from a snapshot file repeats them all. The entries do. Every request carries an ID
//! that is made from its member and the time, so two logs with the same request at the same index
//! are the same log up to that index. This holds across members and for every format version.
//!
//! Not here: the checksums that link the snapshots and batches of one timeline (`batch`).

use quoin_raft::{Entry, EntryKind};

use crate::batch::Batch;
use crate::error::Error;
use crate::names::BatchId;
use crate::planted::Bug;
use crate::repository::Repository;
use crate::timeline::Timeline;

/// Pairs of batches that are searched for a request. Only elections and membership changes write
/// other entries.
const BATCH_PAIRS_MAX: usize = 32;

/// How the histories of two timelines relate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Relation {
    /// Both have the same entries, as far as the shorter one goes.
    Same,
    /// Each has writes that the other lacks, or the clocks suggest it.
    Different,
    /// They have no readable request in common.
    Unknown,
}

/// Two batches of one timeline that disagree. Two copies of a member wrote to it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fork {
    /// The first entry that is known to differ.
    pub(crate) index: u64,
    batches: [BatchId; 2],
}

/// Compares two timelines up to an entry, or as a whole if that is inconclusive.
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
    if relation == Relation::Unknown && (went_back(left, right) || went_back(right, left)) {
        return Ok(Relation::Different);
    }
    Ok(relation)
}

/// Compares a timeline with a history, given as timelines that are known to share it. The first of
/// them must be the longest, and none may end before `other` does unless it passes `up_to`.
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

/// Finds the first entry that has two versions in a timeline.
///
/// Batches also overlap harmlessly, when the upload of a killed process arrives late.
pub(crate) fn find_fork(
    repository: &Repository,
    timeline: &Timeline,
) -> Result<Option<Fork>, Error> {
    if Bug::JoinByIndex.is_planted() {
        return Ok(None);
    }
    let mut batches = timeline.batches.clone();
    batches.retain(|batch| batch.has_entries());
    batches.sort_by_key(|batch| batch.start.index);
    let Some((&(mut furthest), rest)) = batches.split_first() else { return Ok(None) };
    for &batch in rest {
        let last = batch.end.index.min(furthest.end.index);
        if batch.start.index < last
            && let Some(left) = entries(repository, timeline, furthest, batch.start.index, last)?
            && let Some(right) = entries(repository, timeline, batch, batch.start.index, last)?
            && let Some((entry, _)) = left.iter().zip(&right).find(|(left, right)| left != right)
        {
            return Ok(Some(Fork { index: entry.index.0, batches: [furthest, batch] }));
        }
        if batch.end.index > furthest.end.index {
            furthest = batch;
        }
    }
    Ok(None)
}

impl Fork {
    pub(crate) fn error(self, timeline: &Timeline) -> Error {
        let [left, right] = self.batches.map(|batch| timeline.id.batch(batch));
        let index = self.index;
        let problem = format!(
            "and {right} have different histories from entry {index} on; restore an earlier entry \
             or another timeline, or move the objects of the unwanted history away"
        );
        Error::damaged(left, problem)
    }
}

/// Compares entries from `last` backwards until a request decides.
fn compare_entries(
    repository: &Repository,
    left: &Timeline,
    right: &Timeline,
    mut last: u64,
) -> Result<Relation, Error> {
    for _ in 0..BATCH_PAIRS_MAX {
        let Some((ours, theirs)) = left.batch_with(last).zip(right.batch_with(last)) else { break };
        let after = ours.start.index.max(theirs.start.index);
        let Some(ours) = entries(repository, left, ours, after, last)? else { break };
        let Some(theirs) = entries(repository, right, theirs, after, last)? else { break };
        if ours != theirs {
            return Ok(Relation::Different);
        }
        if ours.iter().any(|entry| entry.kind == EntryKind::Normal && !entry.data.is_empty()) {
            return Ok(Relation::Same);
        }
        last = after;
    }
    Ok(Relation::Unknown)
}

/// The entries of a batch in `after + 1..=last`, or none if it is corrupt or needs another key.
fn entries(
    repository: &Repository,
    timeline: &Timeline,
    batch: BatchId,
    after: u64,
    last: u64,
) -> Result<Option<Vec<Entry>>, Error> {
    let name = timeline.id.batch(batch);
    let read = || {
        let batch = Batch::decode(&name, repository.read(&name)?)?;
        let mut entries: Vec<Entry> = batch.entries(&name).collect::<Result<_, _>>()?;
        entries.retain(|entry| after < entry.index.0 && entry.index.0 <= last);
        Ok(entries)
    };
    match read() {
        Ok(entries) => Ok(Some(entries)),
        Err(Error::Damaged { .. } | Error::Settings(_)) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Whether the names show that `later` does not continue `earlier`.
fn went_back(earlier: &Timeline, later: &Timeline) -> bool {
    let end = earlier.end();
    // A timeline begins at a linearizable read, and so after every acknowledged write.
    let began_later = later.id.began > end.time;
    // The revision of a snapshot is exact; that of a batch is only a lower bound.
    let mut snapshots = later.snapshots.iter();
    snapshots.any(|it| it.revision < end.revision && (began_later || it.index >= end.index))
        || (began_later && later.start().index < end.index)
}
