//! A bounded history of recent v2 events, for watches that start at a past index.
//!
//! Invariants:
//! - Events are sorted by index, and there are at most [`MAX_EVENTS`].
//! - Every chunk is full, so an event's chunk can be computed from its position.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use super::{V2Action, V2Event, path};

/// Maximum number of events in the history, as in etcd.
pub(super) const MAX_EVENTS: usize = 1000;
/// Number of events per shared chunk. When a view shares the history, a write copies only the chunk
/// pointers and the tail.
const CHUNK: usize = 32;

/// The most recent events, oldest first.
#[derive(Clone, Debug, Default)]
pub(super) struct V2History {
    chunks: VecDeque<Arc<[Arc<V2Event>]>>,
    /// The newest events, which do not fill a chunk yet.
    tail: Vec<Arc<V2Event>>,
    /// Number of evicted events at the start of the first chunk.
    skipped: usize,
    /// Number of events outside `/0`, which are caused by clients.
    client_events: usize,
}

impl V2History {
    pub(super) fn push(&mut self, event: Arc<V2Event>) {
        // Evict first: the ring in a snapshot has exactly `MAX_EVENTS` slots.
        if self.len() == MAX_EVENTS {
            self.drop_oldest();
        }

        if is_client_event(&event) {
            self.client_events += 1;
        }
        self.tail.push(event);
        if self.tail.len() == CHUNK {
            self.chunks.push_back(Arc::from(std::mem::take(&mut self.tail)));
        }
        debug_assert!(self.len() <= MAX_EVENTS, "the history has at most `MAX_EVENTS` events");
    }

    fn drop_oldest(&mut self) {
        let oldest = self.at(0).expect("the history is full");
        if is_client_event(oldest) {
            self.client_events -= 1;
        }

        // Views share the chunks, so skip the event instead of mutating the chunk, and drop the
        // chunk once all its events are skipped.
        self.skipped += 1;
        if self.skipped == CHUNK {
            self.chunks.pop_front();
            self.skipped = 0;
        }
    }

    pub(super) fn len(&self) -> usize {
        self.chunks.len() * CHUNK + self.tail.len() - self.skipped
    }

    /// Returns whether any event in the history was caused by a client.
    pub(super) fn has_client_events(&self) -> bool {
        self.client_events > 0
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Arc<V2Event>> {
        self.chunks.iter().flat_map(|chunk| &**chunk).chain(&self.tail).skip(self.skipped)
    }

    /// Returns the event at `position`, where 0 is the oldest. The first chunk still starts with
    /// `skipped` evicted events.
    fn at(&self, position: usize) -> Option<&Arc<V2Event>> {
        let position = position + self.skipped;
        debug_assert!(
            self.chunks.get(position / CHUNK).is_none_or(|chunk| chunk.len() == CHUNK),
            "every chunk is full"
        );

        match self.chunks.get(position / CHUNK) {
            Some(chunk) => chunk.get(position % CHUNK),
            None => self.tail.get(position - self.chunks.len() * CHUNK),
        }
    }

    /// Returns the index of the oldest event, or 0 if the history is empty.
    pub(super) fn start_index(&self) -> u64 {
        self.at(0).map_or(0, |event| event.index())
    }

    /// Returns the index of the newest event, or 0 if the history is empty.
    pub(super) fn last_index(&self) -> u64 {
        self.len().checked_sub(1).and_then(|last| self.at(last)).map_or(0, |event| event.index())
    }

    /// Returns the first event at or after index `since` that matches the normalized `path`. Fails
    /// with etcd's error text if `since` is older than the history.
    pub(super) fn scan(
        &self,
        path: &[u8],
        recursive: bool,
        since: u64,
    ) -> Result<Option<Arc<V2Event>>, Bytes> {
        let start = self.start_index();
        // The matching event may have been evicted, so searching the rest could skip it.
        if since < start {
            let cause = format!("the requested history has been cleared [{start}/{since}]");
            return Err(Bytes::from(cause));
        }

        let mut position = self.position(since);
        while let Some(event) = self.at(position) {
            // Skip refreshes, as live watchers do, so that both see the same events.
            if !event.refresh && matches_watch(event, path, recursive) {
                return Ok(Some(Arc::clone(event)));
            }
            position += 1;
        }
        Ok(None)
    }

    /// Returns the position of the first event whose index is at least `index`.
    fn position(&self, index: u64) -> usize {
        let mut low = 0;
        let mut high = self.len();
        while low < high {
            let middle = low + (high - low) / 2;
            if self.at(middle).is_some_and(|event| event.index() < index) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }
}

/// Returns whether the event is outside the cluster's `/0` subtree.
fn is_client_event(event: &V2Event) -> bool {
    !path::is_cluster_path(&event.node.key)
}

/// Returns whether a watch on `path` matches `event`: a change of the node, of a descendant if
/// `recursive`, or the removal of a directory above it.
fn matches_watch(event: &V2Event, path: &[u8], recursive: bool) -> bool {
    let key = &event.node.key[..];
    let is_below =
        || path == b"/" || key.strip_prefix(path).is_some_and(|rest| rest.first() == Some(&b'/'));
    let is_removal = matches!(event.action, V2Action::Delete | V2Action::Expire);
    // etcd uses a plain prefix match here, so removing directory `/1/a` also matches a watch on
    // `/1/ab`.
    let contains_path = |node: &super::V2Node| node.dir && path.starts_with(&node.key);
    key == path
        || (recursive && is_below())
        || (is_removal && event.prev_node.as_ref().is_some_and(contains_path))
}
