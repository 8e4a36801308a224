//! Compares the events of each revision with those of a watch on all of etcd's keys.
//!
//! Every revision has an event, and both sides number their revisions without holes. So a revision
//! that the watch skips is a gap, and never a fault of quoin.

use std::collections::VecDeque;
use std::time::Duration;

use quoin_api::etcdserverpb::{RangeRequest, WatchCreateRequest};
use quoin_api::mvccpb::Event;
use quoin_api::mvccpb::event::EventType;
use quoin_client::Client;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::keys::ALL_KEYS;
use super::record::{KeyRecord, differences};
use super::verdict::{Difference, Verdict};
use crate::remote_member::RemoteMember;

/// The revisions that the watch may be ahead of the WAL.
const RECEIVED_REVISIONS_MAX: usize = 32 << 10;
/// The events that the WAL may be ahead of the watch.
const APPLIED_EVENTS_MAX: usize = 64 << 10;
/// The revisions that the watch may be behind etcd. For every 1,000 that etcd sends to such a
/// watch, it reads all the later ones, and its writes wait meanwhile.
const BACKLOG_MAX: i64 = 5_000;
const REWATCH_PAUSE: Duration = Duration::from_secs(1);

/// The events of one revision.
#[derive(Debug)]
pub(super) struct RevisionEvents {
    pub(super) revision: i64,
    /// Empty if the watch skips this revision and those before it.
    pub(super) records: Vec<KeyRecord>,
}

/// The events of both sides that are not yet compared.
pub(super) struct EventQueues {
    applied: VecDeque<RevisionEvents>,
    applied_events: usize,
    /// The oldest revision from the watch. The later ones are in `received`.
    next_received: Option<RevisionEvents>,
    received: mpsc::Receiver<RevisionEvents>,
    watch: JoinHandle<()>,
}

impl EventQueues {
    /// Starts watching the revisions after `revision`.
    pub(super) fn start(member: &RemoteMember, revision: i64) -> Self {
        let (sender, received) = mpsc::channel(RECEIVED_REVISIONS_MAX);
        let watch = member.runtime.spawn(watch(member.client.clone(), revision + 1, sender));
        Self { applied: VecDeque::new(), applied_events: 0, next_received: None, received, watch }
    }

    /// Adds the next revision of quoin's store.
    pub(super) fn push(&mut self, events: RevisionEvents) {
        self.applied_events += events.records.len();
        self.applied.push_back(events);
    }

    pub(super) fn is_full(&self) -> bool {
        self.applied_events >= APPLIED_EVENTS_MAX
    }

    /// Returns whether every revision of quoin's store is compared, or in a gap.
    pub(super) fn is_settled(&self) -> bool {
        self.applied.is_empty()
    }

    /// Compares the revisions that both sides have. `is_compacted` returns whether etcd has
    /// compacted its history up to a revision.
    pub(super) fn compare(
        &mut self,
        verdict: &mut Verdict,
        is_compacted: impl Fn(i64) -> bool,
    ) -> Result<(), Vec<Difference>> {
        while let Some(revision) = self.applied.front().map(|events| events.revision) {
            self.receive_from(revision);
            let Some(etcd) = &self.next_received else { break };
            let quoin = self.applied.pop_front().expect("the queue has a first revision");
            self.applied_events -= quoin.records.len();

            // Some etcd releases omit the deletions at the revision of a compaction.
            let lacks_deletes = || {
                let puts = quoin.records.iter().filter(|record| !record.is_delete);
                etcd.records != quoin.records && puts.eq(&etcd.records) && is_compacted(revision)
            };
            if etcd.revision > revision || etcd.records.is_empty() || lacks_deletes() {
                verdict.open_gap("these revisions were compacted, or too far back to watch");
                verdict.last_revision = revision;
                if etcd.revision <= revision + i64::from(!etcd.records.is_empty()) {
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
    pub(super) fn surplus_after(&self, revision: i64) -> Vec<Difference> {
        let surplus = self.applied.iter().find(|events| events.revision > revision);
        surplus.map_or(Vec::new(), |it| differences("event", it.revision, &[], &it.records))
    }

    /// Returns etcd's events of `revision`, which quoin has not reached, once they have arrived.
    pub(super) fn missing_at(&mut self, revision: i64) -> Vec<Difference> {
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

impl Drop for EventQueues {
    fn drop(&mut self) {
        self.watch.abort();
    }
}

/// Sends the revisions from `next` on, until the receiver is dropped.
async fn watch(client: Client, mut next: i64, sender: mpsc::Sender<RevisionEvents>) {
    let watcher = client.watcher();
    while !sender.is_closed() {
        let Some(current) = current_revision(&client).await else {
            tokio::time::sleep(REWATCH_PAUSE).await;
            continue;
        };
        if current - next > BACKLOG_MAX {
            next = current + 1;
            // This can wait for long, so check the backlog again afterward.
            sender.send(RevisionEvents { revision: current, records: Vec::new() }).await.ok();
            continue;
        }

        let all = || vec![0].into();
        let request = WatchCreateRequest {
            key: all(),
            range_end: all(),
            start_revision: next,
            ..WatchCreateRequest::default()
        };
        let mut watch = watcher.watch(request).await;

        while let Some(update) = watch.next().await {
            let response = update.response;
            // The watch has resumed after an outage, or the trial is too slow.
            if response.header.as_ref().is_some_and(|it| it.revision - next > BACKLOG_MAX) {
                break;
            }

            let revision_of = |event: &Event| event.kv.as_ref().map_or(0, |it| it.mod_revision);
            let by_revision = response.events.chunk_by(|a, b| revision_of(a) == revision_of(b));
            let mut revisions: Vec<RevisionEvents> = by_revision
                .map(|events| RevisionEvents {
                    revision: revision_of(&events[0]),
                    records: events.iter().filter_map(record_of).collect(),
                })
                .collect();
            if response.compact_revision > 0 {
                let revision = response.compact_revision;
                revisions.push(RevisionEvents { revision, records: Vec::new() });
            }
            drop(response);

            for events in revisions {
                next = next.max(events.revision + 1);
                if sender.send(events).await.is_err() {
                    return;
                }
            }
        }
        drop(watch);
        tokio::time::sleep(REWATCH_PAUSE).await;
    }
}

async fn current_revision(client: &Client) -> Option<i64> {
    let request = RangeRequest { key: ALL_KEYS.into(), count_only: true, ..Default::default() };
    Some(client.range(request).await.ok()?.header?.revision)
}

fn record_of(event: &Event) -> Option<KeyRecord> {
    Some(KeyRecord::new(event.kv.as_ref()?, event.r#type() == EventType::Delete))
}
