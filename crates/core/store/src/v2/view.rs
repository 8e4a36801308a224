//! Read access to the v2 store.

use std::sync::Arc;

use bytes::Bytes;

use super::history::V2History;
use super::node::V2TreeNode;
use super::rejection::{RejectionCause, V2ApplyError};
use super::{V2Error, V2ErrorCode, V2Event, V2Listing, V2Row, V2Stats, path};
use crate::state_hash::mix;
use crate::tree::Tree;

/// An immutable view of the v2 store: its tree, index, statistics and history. Cheap to clone, and
/// holding it does not force the writer to copy the whole tree or history.
#[derive(Clone)]
pub struct V2View {
    /// The nodes, by encoded path. All ancestors of a node are present.
    pub(super) nodes: Tree<V2TreeNode>,
    /// The sum of [`V2TreeNode::size`] over `nodes`.
    pub(super) size: usize,
    /// The wrapping sum of [`V2TreeNode::hash`] over `nodes`.
    pub(super) sum: u64,
    pub(super) index: u64,
    pub(super) stats: V2Stats,
    pub(super) history: Arc<V2History>,
}

impl std::fmt::Debug for V2View {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let nodes = self.nodes.count().total;
        f.debug_struct("V2View").field("index", &self.index).field("nodes", &nodes).finish()
    }
}

impl V2View {
    /// The fixed overhead accounted for each node, in addition to its path and value.
    pub const NODE_BYTES: usize = 64;

    /// Returns the size in bytes of keys, users and roles, which counts toward the quota. Excludes
    /// the membership.
    #[must_use]
    pub fn size(&self) -> usize {
        self.size
    }

    /// Returns the index of the last change.
    #[must_use]
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Returns whether any node has a TTL. The tree counts exactly those nodes as "live".
    #[must_use]
    pub fn has_expiring(&self) -> bool {
        self.nodes.count().live > 0
    }

    /// Returns whether the store contains keys, users or roles, and not only the membership.
    #[must_use]
    pub fn has_content(&self) -> bool {
        [&b"/1"[..], b"/2/users", b"/2/roles"].into_iter().any(|directory| {
            let (from, end) = path::descendant_range(&path::encode(directory));
            self.nodes.range(&from, Some(&end)).next().is_some()
        })
    }

    /// Returns whether a client has written to the store: there is a node under `/1` or `/2`, or
    /// the history has an event outside `/0`.
    #[must_use]
    pub fn is_used(&self) -> bool {
        let has_nodes = |directory: &[u8]| {
            let (from, end) = path::descendant_range(&path::encode(directory));
            self.nodes.range(&from, Some(&end)).next().is_some()
        };
        self.history.has_client_events() || has_nodes(b"/1") || has_nodes(b"/2")
    }

    /// Returns a hash of the keys, users, roles and index, or 0 if the store is unused. The index
    /// of an unused store may differ between members, because the first write resets it.
    pub(crate) fn hash(&self) -> u64 {
        if self.size == 0 && !self.history.has_client_events() {
            return 0;
        }
        mix([self.sum, self.index, 0, 0, 0]).max(1)
    }

    /// Returns the counters of applied requests. They exclude local reads, which bypass the log.
    #[must_use]
    pub fn stats(&self) -> V2Stats {
        self.stats
    }

    /// Returns up to the last 1000 events, oldest first.
    pub fn history(&self) -> impl Iterator<Item = &Arc<V2Event>> {
        self.history.iter()
    }

    /// Reads the node at `path`. A directory's listing is always sorted, whether or not the request
    /// asks for sorting.
    pub fn get(&self, path: &[u8], recursive: bool) -> Result<V2Listing, V2Error> {
        let key = Bytes::from(path::encode(&path::clean(path)));
        let node = self.lookup(&key).map_err(|rejection| rejection.to_error())?;
        let below = if node.is_directory() { self.list(&key, recursive) } else { Vec::new() };
        // etcd returns the path as requested, without normalizing it.
        Ok(V2Listing { node: node.to_v2_node(Bytes::copy_from_slice(path)), descendants: below })
    }

    /// Lists the children of `directory`, or all its descendants if `recursive`, omitting hidden
    /// nodes.
    fn list(&self, directory: &[u8], recursive: bool) -> Vec<super::V2Node> {
        let (from, end) = path::descendant_range(directory);
        let mut cursor = self.nodes.range(&from, Some(&end));
        let mut listed = Vec::new();
        while let Some(slot) = cursor.next() {
            let key = slot.key();
            let node = slot.value();
            let path = path::decode(&key);
            let is_hidden = path::is_hidden(&path);
            // Seek past the subtree, so that the cost does not depend on nodes that are not listed.
            if node.is_directory() && (is_hidden || !recursive) {
                cursor = self.nodes.range(&path::subtree_end(&key), Some(&end));
            }
            if !is_hidden {
                listed.push(node.to_v2_node(path));
            }
        }
        listed
    }

    /// Returns the nodes in key order, each directory before its children, starting at or after
    /// path `from`.
    pub fn rows(&self, from: Option<&[u8]>) -> impl Iterator<Item = V2Row> + '_ {
        let from = from.map_or_else(Vec::new, |path| path::encode(&path::clean(path)));
        self.keyed_rows(&from).map(|(_, row)| row)
    }

    /// Returns the keys of the nodes that were created, changed or deleted since `old`.
    pub(crate) fn changes_since<'a>(&'a self, old: &'a Self) -> impl Iterator<Item = Vec<u8>> + 'a {
        self.nodes.changes_since(&old.nodes, V2TreeNode::eq)
    }

    /// Returns the nodes with the key that each is sorted by, from the key `from` on.
    pub(crate) fn keyed_rows(
        &self,
        from: &[u8],
    ) -> impl Iterator<Item = (Vec<u8>, V2Row)> + use<'_> {
        self.nodes.range(from, None).map(|slot| {
            let V2TreeNode { created_index, modified_index, expiration_ns, value } = slot.value();
            let key = slot.key();
            let path = path::decode(&key);
            (key, V2Row { path, created_index, modified_index, expiration_ns, value })
        })
    }

    /// Returns the node at `key`, or etcd's error for a missing node.
    pub(super) fn lookup(&self, key: &Bytes) -> Result<V2TreeNode, V2ApplyError> {
        if let Some(node) = self.nodes.get(key) {
            return Ok(node);
        }

        // etcd walks from the root and reports the first component that fails, not the full path.
        for length in path::prefix_lengths(key) {
            let code = match self.nodes.get(&key[..length]) {
                None => V2ErrorCode::KeyNotFound,
                Some(node) if !node.is_directory() => V2ErrorCode::NotDir,
                Some(_) => continue,
            };
            return Err(self.rejection(code, RejectionCause::Node(key.slice(..length))));
        }
        Err(self.rejection(V2ErrorCode::KeyNotFound, RejectionCause::Node(key.clone())))
    }

    /// Returns an error at the current v2 index, which the statistics count as a failure.
    pub(super) fn rejection(&self, code: V2ErrorCode, cause: RejectionCause) -> V2ApplyError {
        V2ApplyError { code, cause, index: self.index, counts_as_success: false }
    }
}
