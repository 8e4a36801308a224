//! The mutable v2 store and the primitives that keep its structures consistent.
//!
//! Invariants:
//! - All ancestors of a node exist and are directories.
//! - `expirations` has exactly one entry for each node with a TTL.
//! - Every index increment has exactly one event.

use std::sync::Arc;

use bytes::Bytes;

use super::history::V2History;
use super::node::V2TreeNode;
use super::view::V2View;
use super::{V2Event, V2Notice, V2Stats, path};
use crate::tree::Tree;

/// The v2 key tree and event history, which are part of the replicated state.
#[derive(Clone)]
pub struct V2Store {
    pub(super) state: V2View,
    /// Expiration queue, keyed by time and node key. Views omit it because readers do not need it.
    expirations: Tree<()>,
    notices: Vec<V2Notice>,
}

/// Length of the timestamp prefix of a key in `expirations`.
const TIME_BYTES: usize = 8;

impl Default for V2Store {
    fn default() -> Self {
        Self::new()
    }
}

impl std::fmt::Debug for V2Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let notices = self.notices.len();
        f.debug_struct("V2Store").field("state", &self.state).field("notices", &notices).finish()
    }
}

impl V2Store {
    /// Creates a store at index 0 with the empty directories `/0` and `/1`.
    #[must_use]
    pub fn new() -> Self {
        let mut nodes = Tree::default();
        for path in [&b"/"[..], b"/0", b"/1"] {
            nodes.upsert(&path::encode(path), |_: &mut V2TreeNode| ());
        }
        Self::with_nodes(nodes, 0, V2Stats::default(), V2History::default())
    }

    /// Builds a store with the content of `view`.
    pub(crate) fn from_view(view: V2View) -> Self {
        Self::with_nodes(view.nodes, view.index, view.stats, Arc::unwrap_or_clone(view.history))
    }

    /// Builds a store from nodes that the caller has validated.
    pub(super) fn with_nodes(
        nodes: Tree<V2TreeNode>,
        index: u64,
        stats: V2Stats,
        history: V2History,
    ) -> Self {
        let mut expirations = Tree::default();
        // In this tree, "live" nodes are those with a TTL.
        for slot in nodes.iter().live_only() {
            if let Some(time_ns) = slot.value().expiration_ns {
                expirations.upsert(&expiration_key(time_ns, &slot.key()), |()| ());
            }
        }

        let size = nodes.iter().map(|slot| slot.value().size(&slot.key())).sum();
        let sum =
            nodes.iter().map(|slot| slot.value().hash(&slot.key())).fold(0, u64::wrapping_add);
        let state = V2View { nodes, size, sum, index, stats, history: Arc::new(history) };
        Self { state, expirations, notices: Vec::new() }
    }

    /// Returns the index of the last change.
    #[must_use]
    pub fn index(&self) -> u64 {
        self.state.index()
    }

    /// Returns whether any node has a TTL, in which case the leader must propose SYNC requests.
    #[must_use]
    pub fn has_expiring(&self) -> bool {
        self.state.has_expiring()
    }

    /// Returns whether a client has written to the store: there is a node under `/1` or `/2`, or
    /// the history has an event outside `/0`.
    #[must_use]
    pub fn is_used(&self) -> bool {
        self.state.is_used()
    }

    /// Drains the events recorded since the last call, oldest first.
    pub fn take_notices(&mut self) -> Vec<V2Notice> {
        std::mem::take(&mut self.notices)
    }

    /// Returns an immutable view of the store for readers.
    #[must_use]
    pub fn view(&self) -> V2View {
        self.state.clone()
    }

    /// Returns the hash that members compare to detect divergence. See [`V2View::hash`].
    pub(crate) fn hash(&self) -> u64 {
        self.state.hash()
    }

    pub(super) fn history(&self) -> Arc<V2History> {
        Arc::clone(&self.state.history)
    }

    /// Inserts or replaces the node at `key`, which is an encoded path. Updates the size, the
    /// state hash and the expiration queue, but records no event.
    pub(super) fn put(&mut self, key: &[u8], node: V2TreeNode) {
        let parent = || self.state.nodes.get(&key[..path::directory_length(key)]);
        debug_assert!(
            parent().is_some_and(|parent| parent.is_directory()),
            "all ancestors of a node exist and are directories"
        );

        let new_ns = node.expiration_ns;
        self.state.size += node.size(key);
        self.state.sum = self.state.sum.wrapping_add(node.hash(key));

        let count = self.state.nodes.count().total;
        let old = self.state.nodes.upsert(key, |slot| std::mem::replace(slot, node));
        let is_replacement = self.state.nodes.count().total == count;
        if is_replacement {
            self.state.size -= old.size(key);
            self.state.sum = self.state.sum.wrapping_sub(old.hash(key));
        }

        // Most changes keep the expiration time, so the queue needs no update.
        if old.expiration_ns == new_ns {
            return;
        }
        self.remove_expiration(key, old.expiration_ns);
        if let Some(time_ns) = new_ns {
            self.expirations.upsert(&expiration_key(time_ns, key), |()| ());
        }
    }

    /// Replaces a file's value without recording an event or advancing the index. Does nothing if
    /// the file does not exist.
    pub(crate) fn overwrite_file(&mut self, path: &str, value: &str) {
        let key = path::encode(path.as_bytes());
        if let Some(node) = self.state.nodes.get(&key).filter(|node| !node.is_directory()) {
            let value = Some(Bytes::copy_from_slice(value.as_bytes()));
            self.put(&key, V2TreeNode { value, ..node });
        }
    }

    /// Removes a node and its descendants. Returns their paths, children before their directory.
    pub(super) fn remove_subtree(&mut self, key: &[u8]) -> Vec<Bytes> {
        // Collect the keys first, because the tree cannot be modified during iteration.
        let (from, end) = path::descendant_range(key);
        let mut keys = vec![key.to_vec()];
        keys.extend(self.state.nodes.range(&from, Some(&end)).map(|slot| slot.key()));

        for key in &keys {
            if let Some(node) = self.state.nodes.remove(key) {
                self.state.size -= node.size(key);
                self.state.sum = self.state.sum.wrapping_sub(node.hash(key));
                self.remove_expiration(key, node.expiration_ns);
            }
        }
        keys.iter().rev().map(|key| path::decode(key)).collect()
    }

    fn remove_expiration(&mut self, key: &[u8], time_ns: Option<i64>) {
        if let Some(time_ns) = time_ns {
            let entry = self.expirations.remove(&expiration_key(time_ns, key));
            debug_assert!(entry.is_some(), "a node with a TTL is in the expiration queue");
        }
    }

    /// Returns the key of the earliest node that expires at or before `time_ns`. On a tie, a
    /// directory precedes its descendants.
    pub(super) fn first_expired(&self, time_ns: i64) -> Option<Bytes> {
        let first = self.expirations.iter().next()?.key();
        let (time, key) = first.split_at(TIME_BYTES);
        if time <= &ordered(time_ns)[..] { Some(Bytes::copy_from_slice(key)) } else { None }
    }

    /// Creates the missing ancestors of `key`, with the index of the current change. If an ancestor
    /// is a file, fails with the length of that file's key.
    pub(super) fn make_directories(&mut self, key: &[u8]) -> Result<(), usize> {
        let above = &key[..path::directory_length(key)];
        // Fast path: if the parent exists, all ancestors do.
        if self.state.nodes.get(above).is_some_and(|node| node.is_directory()) {
            return Ok(());
        }

        let index = self.state.index + 1;
        for length in path::prefix_lengths(above) {
            let step = &above[..length];
            match self.state.nodes.get(step) {
                Some(node) if node.is_directory() => {}
                Some(_) => return Err(length),
                // All deeper ancestors are missing too, so no error can follow a partial creation.
                None => self.put(step, V2TreeNode::directory(index)),
            }
        }
        Ok(())
    }

    /// Advances the index, adds `event` to the history and queues it for watchers.
    ///
    /// `removed` lists the paths that a delete or expiration removed, whose watchers also get it.
    pub(super) fn record(&mut self, event: V2Event, removed: Vec<Bytes>) -> Arc<V2Event> {
        self.state.index += 1;
        debug_assert_eq!(
            self.expirations.count().total,
            self.state.nodes.count().live,
            "the expiration queue has one entry for each node with a TTL"
        );
        debug_assert_eq!(event.index(), self.state.index, "every index has one event");

        let event = Arc::new(event);
        // Copy-on-write: existing views keep their history, and the copy shares its chunks.
        Arc::make_mut(&mut self.state.history).push(Arc::clone(&event));
        self.notices.push(V2Notice { event: Arc::clone(&event), removed });
        event
    }
}

/// Returns the key in `expirations` for the node `key` that expires at `time_ns`.
fn expiration_key(time_ns: i64, key: &[u8]) -> Vec<u8> {
    [&ordered(time_ns)[..], key].concat()
}

/// Encodes a timestamp so that byte order matches numeric order.
fn ordered(time_ns: i64) -> [u8; TIME_BYTES] {
    ((time_ns as u64) ^ (1 << 63)).to_be_bytes()
}
