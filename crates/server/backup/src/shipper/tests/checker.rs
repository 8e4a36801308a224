//! Checks the simulation's invariants against the recorded origin of each object.
//!
//! - A restored state is a state that some cluster actually had.
//! - A restored state contains every shipped write, or the omission report names the timeline that
//!   has the missing writes.
//! - A restore to `latest` fails rather than return less than the highest revision in the store.
//! - Pruning makes a state unrestorable only if the pruning member's own history superseded that
//!   state more than the retention period ago.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use quoin_api::etcdserverpb::RangeRequest;
use quoin_store::Store;

use super::bucket::Contents;
use super::member::{History, WriteId};
use crate::names::{BatchId, LOG, SNAPSHOTS};
use crate::{Omission, Point, TimelineId};

#[derive(Debug, Default)]
pub(super) struct Checker {
    writes: Vec<Write>,
    origins: BTreeMap<String, Origin>,
}

#[derive(Debug)]
struct Write {
    parent: Option<WriteId>,
    at: Duration,
}

/// The ground truth about the content of an uploaded batch or manifest.
#[derive(Debug)]
struct Origin {
    timeline: TimelineId,
    end: Point,
    is_snapshot: bool,
    /// The log index and state at each position that the object covers.
    states: Vec<(u64, Option<WriteId>)>,
}

impl Checker {
    pub(super) fn write(&mut self, history: &mut History, at: Duration) {
        self.writes.push(Write { parent: history.writes.last().copied(), at });
        history.writes.push(self.writes.len() - 1);
    }

    /// Records `history` as the origin of the objects uploaded since the last call.
    pub(super) fn record_uploads(&mut self, contents: &mut Contents, history: &History) {
        for name in contents.uploads.drain(..) {
            let [timeline, folder, file] = name.split('/').collect::<Vec<_>>()[..] else {
                panic!("unexpected object {name}");
            };
            let BatchId { start, end } = match folder {
                LOG => BatchId::parse(file).unwrap(),
                SNAPSHOTS => Point::parse(file).map(|it| BatchId { start: it, end: it }).unwrap(),
                _ => continue,
            };
            let states = (start.index..=end.index).map(|it| (it, history.state_at(it))).collect();
            let (timeline, is_snapshot) = (TimelineId::parse(timeline).unwrap(), folder != LOG);
            self.origins.insert(name, Origin { timeline, end, is_snapshot, states });
        }
    }

    /// Returns the states that can be restored from intact snapshots and batches.
    pub(super) fn restorable(&self, contents: &Contents) -> BTreeSet<WriteId> {
        let intact = self.origins.iter().filter(|(name, _)| contents.is_intact(name));
        let mut origins: Vec<&Origin> = intact.map(|(_, origin)| origin).collect();
        origins.retain(|it| !it.is_snapshot || contents.is_intact(&it.timeline.part(it.end, 0)));
        origins.sort_by_key(|it| (!it.is_snapshot, it.states[0].0));
        let mut reached = BTreeSet::new();
        for origin in origins {
            let mut is_reached = origin.is_snapshot;
            for state in &origin.states {
                is_reached |= reached.contains(&(origin.timeline, *state));
                reached.extend(is_reached.then_some((origin.timeline, *state)));
            }
        }
        reached.into_iter().filter_map(|(_, (_, write))| write).collect()
    }

    /// Checks that a member with `history` was allowed to prune `state`. Writes before the time
    /// `expired` are outside the retention period.
    pub(super) fn check_pruned(
        &self,
        state: WriteId,
        history: &History,
        expired: Duration,
    ) -> Result<(), String> {
        let Some(position) = history.writes.iter().position(|write| *write == state) else {
            return Err(format!("pruned state {state} of another history"));
        };
        match history.writes.get(position + 1) {
            Some(next) if self.writes[*next].at <= expired => Ok(()),
            Some(_) | None => Err(format!("pruned state {state} within the retention time")),
        }
    }

    /// Returns the writes in a restored store. Fails if they do not form a single history.
    pub(super) fn history_of(&self, store: &Store) -> Result<Vec<WriteId>, String> {
        let (key, range_end) = (Bytes::from_static(&[0]), Bytes::from_static(&[0]));
        let all = store.view().range(&RangeRequest { key, range_end, ..Default::default() });
        let parse = |value: &[u8]| str::from_utf8(value).unwrap().parse().unwrap();
        let writes: Vec<WriteId> = all.unwrap().kvs.iter().map(|it| parse(&it.value)).collect();
        let parents = [None].into_iter().chain(writes.iter().copied().map(Some));
        if !writes.iter().map(|it| self.writes[*it].parent).eq(parents.take(writes.len())) {
            return Err(format!("the restore mixes histories: {writes:?}"));
        }
        Ok(writes)
    }

    /// Checks that `omissions` names every timeline with writes missing from `restored`, including
    /// writes in corrupt objects.
    pub(super) fn check_reported(
        &self,
        contents: &Contents,
        restored: &[WriteId],
        omissions: &[Omission],
    ) -> Result<(), String> {
        for (name, origin) in self.present(contents) {
            let last = origin.states.last().and_then(|(_, write)| *write);
            let is_named = omissions.iter().any(|it| it.timeline == origin.timeline);
            if !is_named && last.is_some_and(|write| !restored.contains(&write)) {
                return Err(format!("the restore lacks {name}, and reports only {omissions:?}"));
            }
        }
        Ok(())
    }

    pub(super) fn check_latest(&self, contents: &Contents, revision: i64) -> Result<(), String> {
        match self.present(contents).find(|(_, origin)| origin.end.revision > revision) {
            Some((name, _)) => Err(format!("revision {revision} is not the latest: {name}")),
            None => Ok(()),
        }
    }

    fn present(&self, contents: &Contents) -> impl Iterator<Item = (&String, &Origin)> {
        self.origins.iter().filter(|(name, _)| contents.objects.contains_key(*name))
    }
}
