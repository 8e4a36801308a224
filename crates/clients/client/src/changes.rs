//! A watch as a stream of single events.
//!
//! The start revision is fixed before the stream is returned, so it contains every later write,
//! even if the server creates the watch after that write. See `watch` for resumption.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_util::{Stream, StreamExt as _};
use quoin_api::etcdserverpb as pb;
use quoin_api::mvccpb::event::EventType;
use quoin_api::mvccpb::{Event, KeyValue};

use crate::kv::{Kv, get_prefix_request, get_request, revision};
use crate::{Error, Watch};

/// A change of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// The key was created or updated.
    Put(KeyValue),
    /// The key was deleted. Only `key` and `mod_revision` are set.
    Delete(KeyValue),
}

impl Change {
    /// Returns the key that changed.
    pub fn key(&self) -> &[u8] {
        let (Self::Put(pair) | Self::Delete(pair)) = self;
        &pair.key
    }

    /// Returns the revision of the change. The changes of one transaction share a revision.
    pub fn revision(&self) -> i64 {
        let (Self::Put(pair) | Self::Delete(pair)) = self;
        pair.mod_revision
    }
}

/// A [`Stream`] of changes in revision order. Dropping it cancels the watch.
///
/// If its member fails or has no leader, the watch resumes on the next available one, and neither
/// misses nor repeats a change. It waits for as long as the cluster is unavailable. It finishes
/// only after an error, such as compaction or a missing permission.
///
/// Each watch has its own gRPC stream. To share one among many watches, use
/// [`Client::watcher`](crate::Client::watcher).
#[derive(Debug)]
pub struct Changes {
    watch: Watch,
    events: std::vec::IntoIter<Event>,
    compact_revision: Option<i64>,
}

impl Kv {
    /// Watches a key. The stream contains every change that is made after this call returns.
    pub async fn watch(&self, key: impl AsRef<[u8]>) -> Result<Changes, Error> {
        self.watch_from_now(get_request(key)).await
    }

    /// Like [`Self::watch`], for all keys with `prefix`. An empty prefix selects every key.
    pub async fn watch_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<Changes, Error> {
        self.watch_from_now(get_prefix_request(prefix)).await
    }

    /// Watches a key, starting with the changes at `revision`, which must be at least 1.
    pub async fn watch_from(&self, key: impl AsRef<[u8]>, revision: i64) -> Result<Changes, Error> {
        self.watch_range(get_request(key), revision).await
    }

    /// Like [`Self::watch_from`], for all keys with `prefix`.
    pub async fn watch_prefix_from(
        &self,
        prefix: impl AsRef<[u8]>,
        revision: i64,
    ) -> Result<Changes, Error> {
        self.watch_range(get_prefix_request(prefix), revision).await
    }

    async fn watch_from_now(&self, range: pb::RangeRequest) -> Result<Changes, Error> {
        let probe = pb::RangeRequest { count_only: true, ..get_request(&range.key) };
        let now = revision(self.client.range(probe).await?.header);
        self.watch_range(range, now.saturating_add(1)).await
    }

    async fn watch_range(
        &self,
        range: pb::RangeRequest,
        start_revision: i64,
    ) -> Result<Changes, Error> {
        if range.key.is_empty() {
            return Err(Error::invalid_argument("the key of a watch must not be empty"));
        }
        if start_revision < 1 {
            return Err(Error::invalid_argument("the revision of a watch must be at least 1"));
        }
        let request = pb::WatchCreateRequest {
            key: range.key,
            range_end: range.range_end,
            start_revision,
            // Advances an idle watch, so that it is less likely to resume at a compacted revision.
            progress_notify: true,
            ..Default::default()
        };
        let watch = self.client.watcher().watch(request).await;
        Ok(Changes { watch, events: Vec::new().into_iter(), compact_revision: None })
    }
}

impl Changes {
    /// Waits for the next change. Returns `None` only after an error. Cancel safe.
    ///
    /// Fails with [`Error::is_compacted`] if the next revision is no longer in the history. The
    /// caller may then have missed changes, and must read the keys again. The same applies to
    /// [`Error::is_history_changed`].
    pub async fn try_next(&mut self) -> Result<Option<Change>, Error> {
        self.next().await.transpose()
    }

    /// Returns the oldest revision in the history, if the watch failed because of compaction.
    pub fn compact_revision(&self) -> Option<i64> {
        self.compact_revision
    }
}

impl Stream for Changes {
    type Item = Result<Change, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        // Repeats only for updates without events, which the watch's queue bounds.
        loop {
            if let Some(change) = self.events.find_map(change) {
                return Poll::Ready(Some(Ok(change)));
            }
            let Some(update) = ready!(self.watch.poll_update(cx)) else {
                return Poll::Ready(None);
            };
            if let Some(error) = update.error {
                let oldest = update.response.compact_revision;
                self.compact_revision = error.is_compacted().then_some(oldest);
                return Poll::Ready(Some(Err(error)));
            }
            self.events = update.response.events.into_iter();
        }
    }
}

fn change(event: Event) -> Option<Change> {
    match event.r#type() {
        EventType::Put => event.kv.map(Change::Put),
        EventType::Delete => event.kv.map(Change::Delete),
    }
}
