//! Reads past events with a watch. Unlike a range read, this also finds deleted keys.

use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use quoin_api::etcdserverpb::WatchCreateRequest;
use quoin_api::etcdserverpb::watch_create_request::FilterType;
use quoin_api::mvccpb::KeyValue;
use quoin_api::mvccpb::event::EventType;
use quoin_client::{Client, Error, WatchUpdate};
use tokio::time::timeout;

/// The timeout for one replay.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait for a watch response before requesting a progress notification.
const PROGRESS_PERIOD: Duration = Duration::from_millis(50);
/// The number of consecutive progress notifications that show a watch to be current. One is not
/// enough: etcd 3.4 responds immediately, but syncs watchers only every 100 ms.
const PROGRESS_COUNT: usize = 5;

/// A request for the past events of a key range.
#[derive(Debug)]
pub(in crate::command) struct EventReplay {
    pub(in crate::command) key: Bytes,
    /// Empty for a single key.
    pub(in crate::command) range_end: Bytes,
    pub(in crate::command) revisions: RangeInclusive<i64>,
    pub(in crate::command) deletions_only: bool,
}

/// The way in which a replay finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::command) enum ReplayEnd {
    Complete,
    /// Events may be missing, because the history starts at this later revision.
    Compacted(i64),
}

impl EventReplay {
    /// Calls `visit` for each event, oldest first.
    pub(in crate::command) async fn run(
        &self,
        client: &Client,
        visit: impl FnMut(EventType, KeyValue),
    ) -> Result<ReplayEnd, Error> {
        if self.revisions.is_empty() {
            return Ok(ReplayEnd::Complete);
        }
        let end = timeout(REPLAY_TIMEOUT, self.watch(client, visit)).await;
        end.unwrap_or(Err(Error::Deadline { unreachable: None }))
    }

    async fn watch(
        &self,
        client: &Client,
        mut visit: impl FnMut(EventType, KeyValue),
    ) -> Result<ReplayEnd, Error> {
        let start_revision = *self.revisions.start();
        let until = *self.revisions.end();
        let is_filtered = self.deletions_only && !reports_progress_early(client).await;
        let request = WatchCreateRequest {
            key: self.key.clone(),
            range_end: self.range_end.clone(),
            start_revision,
            filters: Vec::from_iter(is_filtered.then_some(FilterType::Noput.into())),
            ..WatchCreateRequest::default()
        };
        let watcher = client.watcher();
        let mut watch = watcher.watch(request).await;

        let mut progress = 0;
        while progress < PROGRESS_COUNT {
            let Ok(update) = timeout(PROGRESS_PERIOD, watch.next()).await else {
                // A server sends a progress notification only once the watch has caught up.
                watcher.request_progress().await;
                continue;
            };
            let Some(WatchUpdate { response, error }) = update else {
                return Err(Error::Deadline { unreachable: None });
            };
            if response.compact_revision > start_revision {
                return Ok(ReplayEnd::Compacted(response.compact_revision));
            }
            if let Some(error) = error {
                return Err(error);
            }

            let is_progress = response.events.is_empty() && !response.created;
            let is_current = response.header.is_some_and(|header| header.revision >= until);
            progress = if is_progress && is_current { progress + 1 } else { 0 };

            let mut last = 0;
            for event in response.events {
                let (kind, pair) = (event.r#type(), event.kv.unwrap_or_default());
                last = pair.mod_revision;
                if last <= until && (kind == EventType::Delete || !self.deletions_only) {
                    visit(kind, pair);
                }
            }
            // The events of one revision arrive in one response.
            if last >= until {
                break;
            }
        }
        Ok(ReplayEnd::Complete)
    }
}

/// Before 3.6, etcd reports progress while a watcher is still lagging. Only the events show that
/// it is still reading the history, so they must not be filtered.
async fn reports_progress_early(client: &Client) -> bool {
    let version = client.any_status().await.map(|status| status.version).unwrap_or_default();
    version.is_empty() || ["3.3.", "3.4.", "3.5."].iter().any(|it| version.starts_with(it))
}
