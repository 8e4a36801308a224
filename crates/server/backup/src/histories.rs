//! Groups timelines by history and names their members, for an operator who must choose one.
//!
//! The groups are for display only. A restore checks the [ancestry](crate::ancestry) itself.

use std::cmp::Reverse;

use quoin_api::history::HistoryId;

use crate::ancestry::{Relation, compare_with_history};
use crate::error::Error;
use crate::repository::Repository;
use crate::snapshot::Manifest;
use crate::timeline::Timeline;

/// Returns the timelines of each history, with the history that started first at the front.
///
/// A timeline whose last entry precedes a fork joins the longer side. A timeline forms its own
/// group unless it is proved to share the history of another.
///
/// # Errors
/// Fails if a request to the object store fails.
pub fn group_by_history(
    repository: &Repository,
    all: &[Timeline],
) -> Result<Vec<Vec<Timeline>>, Error> {
    // Each comparison then covers the whole of the timeline that is being placed.
    let mut longest_first: Vec<&Timeline> = all.iter().collect();
    longest_first.sort_by_cached_key(|timeline| Reverse(timeline.end().index));

    let mut groups: Vec<Vec<&Timeline>> = Vec::new();
    'timelines: for timeline in longest_first {
        for group in &mut groups {
            if belongs_to(repository, group, timeline)? {
                group.push(timeline);
                continue 'timelines;
            }
        }
        groups.push(vec![timeline]);
    }

    groups.sort_by_cached_key(|group| group.iter().map(|timeline| timeline.id).min());
    Ok(groups.into_iter().map(|group| group.into_iter().cloned().collect()).collect())
}

/// Returns the name of the member that wrote `timeline`, if its newest snapshot is readable and has
/// that name.
pub fn member_name(repository: &Repository, timeline: &Timeline) -> Option<String> {
    let mut manifest = Manifest::read(repository, timeline.id, *timeline.snapshots.last()?).ok()?;
    manifest.member_names.remove(&timeline.id.member).filter(|name| !name.is_empty())
}

/// Returns whether `timeline` is proved to share the history of `group`.
fn belongs_to(
    repository: &Repository,
    group: &[&Timeline],
    timeline: &Timeline,
) -> Result<bool, Error> {
    match compare_with_history(repository, group, timeline, u64::MAX)? {
        Relation::Same => Ok(true),
        Relation::Different => Ok(false),
        // The timelines of an idle cluster, or those around a gap, have no request in common.
        Relation::Unknown => {
            let Some(id) = newest_history_id(repository, timeline) else { return Ok(false) };
            let mut ids = group.iter().filter_map(|known| newest_history_id(repository, known));
            Ok(ids.any(|known| known.is_shared_with(id)))
        }
    }
}

/// Returns the history of the newest snapshot, or `None` if there is none or it is unreadable.
fn newest_history_id(repository: &Repository, timeline: &Timeline) -> Option<HistoryId> {
    let newest = *timeline.snapshots.last()?;
    let manifest = Manifest::read(repository, timeline.id, newest).ok()?;
    Some(manifest.history_id())
}
