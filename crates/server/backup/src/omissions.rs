//! Reports to the operator which backed-up writes a restore leaves out.

use std::cmp::Reverse;
use std::fmt;

use crate::ancestry::{Relation, compare_with_history, find_fork};
use crate::names::{Point, TimelineId};
use crate::repository::Repository;
use crate::timeline::Timeline;

/// A range of a timeline that is, or may be, missing from a restored state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Omission {
    pub(crate) timeline: TimelineId,
    kind: OmissionKind,
    from: Point,
    to: Point,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OmissionKind {
    /// The timeline continues after the restored state.
    Later,
    /// The timeline has a different history or cluster ID.
    OtherHistory,
    /// The timeline stops before the restored state, but there is no proof that it has the same
    /// history.
    Unproven,
}

/// Returns the ranges of the timelines in `all` that are missing from the state restored from
/// `chosen`.
pub fn omissions(
    repository: &Repository,
    all: &[Timeline],
    chosen: &Timeline,
    restored: Point,
) -> Vec<Omission> {
    let mut timelines: Vec<&Timeline> = all.iter().collect();
    timelines.sort_by_cached_key(|timeline| Reverse(timeline.end().index));

    // The timelines that are known to share the history of `chosen`.
    let mut history = vec![chosen];
    let mut omissions = Vec::new();
    for timeline in timelines {
        let relation = if timeline.id == chosen.id {
            Relation::Same
        } else if matches!(find_fork(repository, timeline), Ok(Some(_))) {
            Relation::Different
        } else {
            // An unreadable timeline must not block restoring another one, so it is only reported.
            compare_with_history(repository, &history, timeline, restored.index)
                .unwrap_or(Relation::Unknown)
        };
        if relation == Relation::Same && timeline.id != chosen.id {
            history.push(timeline);
        }

        let start = timeline.start();
        let to = timeline.end();
        let is_later = to.index > restored.index || to.revision > restored.revision;
        let (kind, from) = match relation {
            Relation::Different => (OmissionKind::OtherHistory, start),
            Relation::Same | Relation::Unknown if is_later => (OmissionKind::Later, restored),
            Relation::Unknown => (OmissionKind::Unproven, start),
            Relation::Same => continue,
        };
        omissions.push(Omission { timeline: timeline.id, kind, from, to });
    }
    omissions
}

impl fmt::Display for Omission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { timeline, kind, from, to } = self;
        let first = from.revision;
        let last = to.revision;

        match kind {
            OmissionKind::Later if first < last => {
                write!(f, "Not restored: revisions {} to {last} of timeline {timeline}", first + 1)
            }
            OmissionKind::Later => {
                let first = from.index + 1;
                let last = to.index;
                write!(f, "Not restored: entries {first} to {last} of timeline {timeline}")
            }
            OmissionKind::OtherHistory => write!(
                f,
                "Not restored: timeline {timeline}, which has a different history or \
                 cluster ID (revisions {first} to {last})"
            ),
            OmissionKind::Unproven => write!(
                f,
                "Possibly not restored: timeline {timeline}, which shares no readable entry with \
                 this history (revisions {first} to {last})"
            ),
        }
    }
}
