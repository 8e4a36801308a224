//! Receives etcd's events, and skips a backlog that would burden etcd.
//!
//! For every 1,000 revisions that etcd sends to a watch that is behind, it reads all the later ones
//! into memory, and its writes wait meanwhile. So the trial watches only while a recent status of
//! etcd shows a short backlog. The watch stream cannot show that, because its responses may be old.

use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use quoin_api::etcdserverpb::{WatchCreateRequest, WatchResponse};
use quoin_api::mvccpb::Event;
use quoin_api::mvccpb::event::EventType;
use quoin_client::Client;
use tokio::sync::mpsc::Sender;
use tokio::time::{sleep, timeout};

use crate::keys::ALL_KEYS;
use crate::record::{KeyRecord, RevisionEvents, Skip};

/// The revisions that the watch may be behind etcd.
const BACKLOG_REVISIONS_MAX: i64 = 5_000;
/// The bytes that the watch may be behind etcd. One response can carry all of them.
const BACKLOG_BYTES_MAX: i64 = 32 << 20;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The age at which a check is too old, because etcd or the trial is stalled.
const CHECK_AGE_MAX: Duration = Duration::from_secs(3);

/// The size of etcd's store at some time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StoreSize {
    pub(crate) revision: i64,
    /// The bytes that are in use in the database.
    pub(crate) bytes: i64,
}

/// Estimates the bytes of a backlog from the growth of the database. A compaction can hide some.
struct Backlog {
    /// A size whose revision the watch has reached.
    reached: StoreSize,
    /// The size that replaces `reached` once the watch has reached it too.
    ahead: StoreSize,
}

impl Backlog {
    fn after(start: StoreSize) -> Self {
        Self { reached: start, ahead: start }
    }

    /// Returns whether etcd, at the size `now`, has too much after the revision `received`.
    fn is_long(&mut self, received: i64, now: StoreSize) -> bool {
        if received >= now.revision {
            *self = Self::after(now);
        } else if received >= self.ahead.revision {
            *self = Self { reached: self.ahead, ahead: now };
        }

        let revisions = now.revision - received;
        let bytes = now.bytes - self.reached.bytes;
        revisions > BACKLOG_REVISIONS_MAX || bytes > BACKLOG_BYTES_MAX
    }
}

/// Sends the revisions after `start`, until the receiver is dropped.
pub(crate) async fn watch(client: Client, start: StoreSize, sender: Sender<RevisionEvents>) {
    let received = AtomicI64::new(start.revision);
    let mut backlog = Backlog::after(start);

    while !sender.is_closed() {
        match store_size(&client).await {
            Some(now) if backlog.is_long(received.load(Relaxed), now) => {
                received.store(now.revision, Relaxed);
                backlog = Backlog::after(now);
                // This can wait for long, so check the backlog again afterward.
                sender.send(RevisionEvents::skipped(now.revision, Skip::Backlog)).await.ok();
                continue;
            }
            // The checks go first, so that a trial that wakes up reads no further.
            Some(_) => tokio::select! {
                biased;
                () = check_backlog(&client, &received, &mut backlog) => {}
                () = forward_events(&client, &received, &sender) => {}
            },
            None => {}
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Returns once the backlog is long or unknown.
async fn check_backlog(client: &Client, received: &AtomicI64, backlog: &mut Backlog) {
    let next_size = || async {
        sleep(CHECK_INTERVAL).await;
        store_size(client).await
    };
    while let Ok(Some(now)) = timeout(CHECK_AGE_MAX, next_size()).await {
        if backlog.is_long(received.load(Relaxed), now) {
            return;
        }
    }
}

/// Returns `None` if the request fails, or its response is read too late.
async fn store_size(client: &Client) -> Option<StoreSize> {
    let asked = Instant::now();
    let status = client.any_status().await.ok()?;
    let size = StoreSize { revision: status.header?.revision, bytes: status.db_size_in_use };
    (asked.elapsed() < CHECK_AGE_MAX).then_some(size)
}

/// Sends the revisions after `received`, until the watch ends. A cancellation loses none, because
/// `received` advances only after each is sent.
async fn forward_events(client: &Client, received: &AtomicI64, sender: &Sender<RevisionEvents>) {
    let request = WatchCreateRequest {
        key: ALL_KEYS.into(),
        range_end: ALL_KEYS.into(),
        start_revision: received.load(Relaxed) + 1,
        ..WatchCreateRequest::default()
    };
    let mut watch = client.watcher().watch(request).await;

    while let Some(update) = watch.next().await {
        for events in revisions_of(update.response) {
            let revision = events.revision;
            if sender.send(events).await.is_err() {
                return;
            }
            received.fetch_max(revision, Relaxed);
        }
    }
}

/// Consumes the response, so that its values are freed before the queue has room.
fn revisions_of(response: WatchResponse) -> Vec<RevisionEvents> {
    let revision_of = |event: &Event| event.kv.as_ref().map_or(0, |it| it.mod_revision);
    let by_revision = response.events.chunk_by(|a, b| revision_of(a) == revision_of(b));
    let mut revisions: Vec<RevisionEvents> = by_revision
        .map(|events| RevisionEvents {
            revision: revision_of(&events[0]),
            records: events.iter().filter_map(record_of).collect(),
            skip: None,
        })
        .collect();

    if response.compact_revision > 0 {
        revisions.push(RevisionEvents::skipped(response.compact_revision, Skip::Compacted));
    }
    revisions
}

fn record_of(event: &Event) -> Option<KeyRecord> {
    Some(KeyRecord::new(event.kv.as_ref()?, event.r#type() == EventType::Delete))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn size(revision: i64, mebibytes: i64) -> StoreSize {
        StoreSize { revision, bytes: mebibytes << 20 }
    }

    #[test]
    fn a_backlog_is_long_by_revisions_or_by_bytes() {
        let is_long = |now| Backlog::after(size(10, 100)).is_long(10, now);
        assert!(!is_long(size(5_010, 132)));
        assert!(is_long(size(5_011, 100)));
        assert!(is_long(size(11, 133)));
    }

    #[test]
    fn only_growth_that_the_watch_has_not_reached_counts() {
        let mut backlog = Backlog::after(size(10, 0));
        for step in 2..10 {
            assert!(!backlog.is_long(step * 10 - 1, size(step * 10, step * 15)), "{step}");
        }
        assert!(!backlog.is_long(100, size(100, 500)));

        assert!(!backlog.is_long(105, size(110, 520)));
        assert!(backlog.is_long(105, size(120, 540)));
    }
}
