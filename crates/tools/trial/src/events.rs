//! Compares the events of each revision with those of a watch on all of etcd's keys.
//!
//! Every revision has an event, and both sides number their revisions without holes. So a revision
//! that the watch skips is a gap, and never a fault of quoin.

use std::collections::VecDeque;

use quoin_backup::RemoteMember;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::record::{RevisionEvents, Skip, differences};
use crate::verdict::{Difference, Verdict};
use crate::watch::{StoreSize, watch};

/// The revisions that the watch may be ahead of the WAL.
const RECEIVED_REVISIONS_MAX: usize = 32 << 10;
/// The events that the WAL may be ahead of the watch.
const APPLIED_EVENTS_MAX: usize = 64 << 10;

/// The events of both sides that are not yet compared.
pub(crate) struct EventQueues {
    applied: VecDeque<RevisionEvents>,
    applied_events: usize,
    /// The oldest revision from the watch. The later ones are in `received`.
    next_received: Option<RevisionEvents>,
    received: mpsc::Receiver<RevisionEvents>,
    watch: JoinHandle<()>,
}

impl EventQueues {
    /// Starts watching the revisions after `start`.
    pub(crate) fn start(member: &RemoteMember, start: StoreSize) -> Self {
        let (sender, received) = mpsc::channel(RECEIVED_REVISIONS_MAX);
        let watch = member.runtime.spawn(watch(member.client.clone(), start, sender));
        Self { applied: VecDeque::new(), applied_events: 0, next_received: None, received, watch }
    }

    /// Adds the next revision of quoin's store.
    pub(crate) fn push(&mut self, events: RevisionEvents) {
        self.applied_events += events.records.len();
        self.applied.push_back(events);
    }

    pub(crate) fn is_full(&self) -> bool {
        self.applied_events >= APPLIED_EVENTS_MAX
    }

    /// Returns whether every revision of quoin's store is compared, or in a gap.
    pub(crate) fn is_settled(&self) -> bool {
        self.applied.is_empty()
    }

    /// Compares the revisions that both sides have. `is_compacted` returns whether etcd has
    /// compacted its history up to a revision.
    pub(crate) fn compare(
        &mut self,
        verdict: &mut Verdict,
        is_compacted: impl Fn(i64) -> bool,
    ) -> Result<(), Vec<Difference>> {
        while let Some(revision) = self.applied.front().map(|events| events.revision) {
            self.receive_from(revision);
            let Some(etcd) = &self.next_received else { break };
            let quoin = self.applied.pop_front().expect("the queue has a first revision");
            self.applied_events -= quoin.records.len();

            if let Some(skip) = skip_of(&quoin, etcd, &is_compacted) {
                verdict.open_gap(skip.reason());
                verdict.last_revision = revision;
                if etcd.revision <= revision + i64::from(etcd.skip.is_none()) {
                    verdict.continue_after(revision);
                }
                continue;
            }

            let found = differences("event", revision, &etcd.records, &quoin.records);
            if !found.is_empty() {
                return Err(found);
            }
            verdict.last_revision = revision;
            verdict.compared.revisions += 1;
            verdict.compared.events += quoin.records.len() as u64;
        }
        Ok(())
    }

    /// Returns the events of quoin's first revision after `revision`, which etcd has not reached.
    pub(crate) fn surplus_after(&self, revision: i64) -> Vec<Difference> {
        let surplus = self.applied.iter().find(|events| events.revision > revision);
        surplus.map_or(Vec::new(), |it| differences("event", it.revision, &[], &it.records))
    }

    /// Returns etcd's events of `revision`, which quoin has not reached, once they have arrived.
    pub(crate) fn missing_at(&mut self, revision: i64) -> Vec<Difference> {
        if !self.is_settled() {
            return Vec::new();
        }
        self.receive_from(revision);
        let missing = self.next_received.as_ref().filter(|events| events.revision == revision);
        missing.map_or(Vec::new(), |it| differences("event", revision, &it.records, &[]))
    }

    /// Discards the received revisions before `revision`.
    fn receive_from(&mut self, revision: i64) {
        while self.next_received.as_ref().is_none_or(|events| events.revision < revision) {
            self.next_received = self.received.try_recv().ok();
            if self.next_received.is_none() {
                return;
            }
        }
    }
}

/// Returns why the revision of `quoin` cannot be compared with `etcd`, the watch's next events.
fn skip_of(
    quoin: &RevisionEvents,
    etcd: &RevisionEvents,
    is_compacted: impl Fn(i64) -> bool,
) -> Option<Skip> {
    if etcd.skip.is_some() {
        return etcd.skip;
    }
    if etcd.revision > quoin.revision {
        return Some(if is_compacted(quoin.revision) { Skip::Compacted } else { Skip::Omitted });
    }

    // Some etcd releases omit the deletions at the revision of a compaction.
    let puts = quoin.records.iter().filter(|record| !record.is_delete);
    let lacks_deletes = etcd.records != quoin.records && puts.eq(&etcd.records);
    (lacks_deletes && is_compacted(quoin.revision)).then_some(Skip::Compacted)
}

impl Drop for EventQueues {
    fn drop(&mut self) {
        self.watch.abort();
    }
}

#[cfg(test)]
mod tests {
    use quoin_api::mvccpb::KeyValue;

    use super::super::record::KeyRecord;
    use super::*;

    fn put_at(revision: i64) -> RevisionEvents {
        let records = vec![KeyRecord::new(&KeyValue::default(), false)];
        RevisionEvents { revision, records, skip: None }
    }

    #[test]
    fn a_missing_revision_counts_as_compacted_only_if_etcd_has_compacted_it() {
        assert_eq!(skip_of(&put_at(5), &put_at(5), |_| true), None);
        assert_eq!(skip_of(&put_at(5), &put_at(6), |_| true), Some(Skip::Compacted));
        assert_eq!(skip_of(&put_at(5), &put_at(6), |_| false), Some(Skip::Omitted));

        let backlog = RevisionEvents::skipped(9, Skip::Backlog);
        assert_eq!(skip_of(&put_at(5), &backlog, |_| true), Some(Skip::Backlog));
    }
}
