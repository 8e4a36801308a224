//! Dispatches v2 events to watchers by path.
//!
//! Each watcher has one entry in each of two maps. An event looks up watchers only at its path, its
//! ancestors and the paths that it removed, so unrelated watchers add no cost.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::history::V2History;
use super::{
    V2Delivery, V2Error, V2ErrorCode, V2Event, V2Notice, V2Store, V2Watch, V2WatchOptions,
    V2WatcherId, path,
};

/// The v2 watchers of one member, and the event history for new watches. Not replicated.
#[derive(Debug)]
pub struct V2WatchHub {
    history: Arc<V2History>,
    watchers: BTreeMap<WatcherKey, V2Watcher>,
    keys_by_id: BTreeMap<V2WatcherId, WatcherKey>,
    last_id: V2WatcherId,
}

/// The sort key of a watcher. Watchers of the same path are adjacent, with the recursive ones last.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct WatcherKey {
    path: Bytes,
    recursive: bool,
    id: V2WatcherId,
}

#[derive(Debug)]
struct V2Watcher {
    since: u64,
    stream: bool,
}

impl V2WatchHub {
    /// Creates a hub without watchers, starting from the event history of `store`.
    pub fn new(store: &V2Store) -> Self {
        Self {
            history: store.history(),
            watchers: BTreeMap::new(),
            keys_by_id: BTreeMap::new(),
            last_id: 0,
        }
    }

    /// Replaces the event history after a snapshot is installed. As in etcd, existing watchers
    /// remain.
    pub fn replace_history(&mut self, store: &V2Store) {
        self.history = store.history();
    }

    /// Returns a matching event from the history, or else registers a watcher. `view_index` is the
    /// latest v2 index that the client may have seen.
    pub fn watch(&mut self, options: V2WatchOptions, view_index: u64) -> Result<V2Watch, V2Error> {
        let V2WatchOptions { path, recursive, stream, since } = options;
        let path = path::clean(&path);
        let since = if since == 0 { view_index.saturating_add(1) } else { since };
        let cleared =
            |cause| V2Error { code: V2ErrorCode::EventIndexCleared, cause, index: view_index };

        // As in etcd, a match in the history completes the watch immediately, even a streaming
        // watch.
        if let Some(event) = self.history.scan(&path, recursive, since).map_err(cleared)? {
            return Ok(V2Watch::Found(event));
        }

        self.last_id += 1;
        let id = self.last_id;
        let key = WatcherKey { path: Bytes::from(path), recursive, id };
        self.keys_by_id.insert(id, key.clone());
        self.watchers.insert(key, V2Watcher { since, stream });
        Ok(V2Watch::Waiting(id))
    }

    /// Removes a watcher. Does nothing if it is not registered.
    pub fn cancel(&mut self, watcher: V2WatcherId) {
        if let Some(key) = self.keys_by_id.remove(&watcher) {
            self.watchers.remove(&key);
        }
        debug_assert_eq!(self.watchers.len(), self.keys_by_id.len(), "a watcher is in both maps");
    }

    /// Records the next event and appends a delivery for each matching watcher. As in etcd, a
    /// non-streaming watcher is removed after its first event.
    pub fn notify(&mut self, notice: &V2Notice, deliveries: &mut Vec<V2Delivery>) {
        let V2Notice { event, removed } = notice;
        if !self.watchers.is_empty() && !event.refresh {
            // Notify in etcd's order: the removed paths, then the ancestors, then the node itself.
            for path in removed {
                self.notify_at(path, true, event, deliveries);
            }

            // Look up each ancestor separately, so that unrelated watchers add no cost.
            let path = &event.node.key;
            // Ancestors above a hidden path component are not notified.
            let visible_from = path::length_to_last_hidden(path);
            if visible_from == 0 {
                self.notify_at(&Bytes::from_static(b"/"), false, event, deliveries);
            }
            for (length, byte) in path.iter().enumerate().skip(visible_from.max(1)) {
                if *byte == b'/' {
                    self.notify_at(&path.slice(..length), false, event, deliveries);
                }
            }
            self.notify_at(path, true, event, deliveries);
        }

        // Record the event even without watchers: a client may request it later by index.
        Arc::make_mut(&mut self.history).push(Arc::clone(event));
    }

    /// Notifies the watchers of `path`: all of them if `all` is set, otherwise only the recursive
    /// ones.
    fn notify_at(
        &mut self,
        path: &Bytes,
        all: bool,
        event: &Arc<V2Event>,
        deliveries: &mut Vec<V2Delivery>,
    ) {
        let from = WatcherKey { path: path.clone(), recursive: !all, id: 0 };
        let end = WatcherKey { path: path.clone(), recursive: true, id: V2WatcherId::MAX };
        let matching = self.watchers.range(from..=end);
        let matching = matching.filter(|(_, watcher)| event.index() >= watcher.since);
        let mut matching: Vec<(V2WatcherId, bool)> =
            matching.map(|(key, watcher)| (key.id, watcher.stream)).collect();

        // etcd notifies the watchers of a path in registration order.
        matching.sort_unstable();
        for (watcher, stream) in matching {
            deliveries.push(V2Delivery { watcher, event: Arc::clone(event) });
            if !stream {
                self.cancel(watcher);
            }
        }
    }

    /// Returns the number of registered watchers.
    #[must_use]
    pub fn len(&self) -> usize {
        self.keys_by_id.len()
    }

    /// Returns whether there are no registered watchers.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.keys_by_id.is_empty()
    }
}
