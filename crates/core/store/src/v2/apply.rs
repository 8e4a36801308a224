//! Applies v2 requests to the store, following the semantics and statistics of etcd 3.4.

use std::sync::Arc;

use bytes::Bytes;
use quoin_api::etcdserverpb::Request;

use super::node::V2TreeNode;
use super::rejection::{Comparison, RejectionCause, V2ApplyError};
use super::store::V2Store;
use super::{V2Action, V2Error, V2ErrorCode, V2Event, V2Node, V2Outcome, V2Stats, path};

/// The start of the year 2000, in nanoseconds since the epoch. A new node with an earlier
/// expiration time never expires.
const MIN_EXPIRATION_NS: i64 = 946_684_800_000_000_000;

/// The parameters of a request that modifies one node.
struct NodeChange<'a> {
    /// The path as sent. `path` is its normalized form, and `key` is the tree key for `path`.
    raw_path: &'a [u8],
    path: Bytes,
    key: Bytes,
    dir: bool,
    value: Bytes,
    /// The comparison operands. An empty `prev_value` or a zero `prev_index` is not compared.
    prev_value: Bytes,
    prev_index: u64,
    expiration_ns: Option<i64>,
    /// Whether to update only the TTL, keeping the value and notifying no watchers.
    refresh: bool,
}

type NodeChangeResult = Result<Arc<V2Event>, V2ApplyError>;

/// Selects the success and failure counters of an operation.
type CounterSelector = fn(&mut V2Stats) -> (&mut u64, &mut u64);

impl<'a> NodeChange<'a> {
    fn new(request: &'a Request) -> Self {
        // Copy the value, so that the stored node does not pin the whole log entry in memory.
        let value = Bytes::copy_from_slice(&request.val);
        Self {
            dir: request.dir,
            prev_value: request.prev_value.clone(),
            prev_index: request.prev_index,
            expiration_ns: if request.expiration == 0 { None } else { Some(request.expiration) },
            refresh: request.refresh == Some(true),
            ..Self::of_file(&request.path, value)
        }
    }

    /// Creates an unconditional change that writes `value` to a file, without a TTL.
    fn of_file(raw_path: &'a [u8], value: Bytes) -> Self {
        let path = Bytes::from(path::clean(raw_path));
        Self {
            raw_path,
            key: Bytes::from(path::encode(&path)),
            path,
            dir: false,
            value,
            prev_value: Bytes::new(),
            prev_index: 0,
            expiration_ns: None,
            refresh: false,
        }
    }

    /// Returns whether the request has a `prevIndex` or `prevValue` condition.
    fn compares(&self) -> bool {
        self.prev_index > 0 || !self.prev_value.is_empty()
    }

    /// Appends the zero-padded `index` to the path, to create an in-order key.
    fn in_order(self, index: u64) -> Self {
        let below = [self.raw_path, format!("/{index:020}").as_bytes()].concat();
        let path = Bytes::from(path::clean(&below));
        Self { key: Bytes::from(path::encode(&path)), path, ..self }
    }

    /// Evaluates `prev_value` and `prev_index` against `node`. The error holds the mismatch.
    fn compare(&self, node: &V2TreeNode) -> Result<(), RejectionCause> {
        let comparison = Comparison {
            wanted_value: self.prev_value.clone(),
            wanted_index: self.prev_index,
            value: node.value.clone().unwrap_or_default(),
            modified_index: node.modified_index,
        };
        if comparison.holds() {
            Ok(())
        } else {
            Err(RejectionCause::Comparison(Box::new(comparison)))
        }
    }
}

impl V2Store {
    /// Applies a v2 request from the log. As in etcd, an unknown method is a no-op.
    pub fn apply(&mut self, request: &Request) -> Result<V2Outcome, V2Error> {
        self.run(request).map_err(|rejection| rejection.to_error())
    }

    /// Applies a v2 request from the log. Leaves the error unformatted, because only the member
    /// that responds to the client needs its text.
    pub(crate) fn run(&mut self, request: &Request) -> Result<V2Outcome, V2ApplyError> {
        let changed = match &request.method[..] {
            "POST" => self.create(NodeChange::new(request).in_order(self.state.index + 1)),
            "PUT" => self.apply_put(request),
            "DELETE" => {
                let change = NodeChange::new(request);
                if change.compares() {
                    self.compare_and_delete(&change)
                } else {
                    self.delete(&change, request.recursive)
                }
            }
            "QGET" => {
                let key = Bytes::from(path::encode(&path::clean(&request.path)));
                // Only update the statistics, which are replicated. The member that serves the
                // client reads the result from a view.
                let found = self.state.lookup(&key).is_ok();
                let stats = &mut self.state.stats;
                count(found, &mut stats.get_success, &mut stats.get_fail);
                return Ok(V2Outcome::Read);
            }
            // Members' clocks differ, so the leader replicates its time, and only that expires
            // nodes.
            "SYNC" => {
                self.expire(request.time);
                return Ok(V2Outcome::None);
            }
            _ => return Ok(V2Outcome::None),
        };
        changed.map(V2Outcome::Event)
    }

    fn apply_put(&mut self, request: &Request) -> NodeChangeResult {
        let change = NodeChange::new(request);
        match request.prev_exist {
            // As in etcd 3.4, `prevExist=false` means create and ignores any other comparison.
            Some(false) => self.create(change),
            Some(true) if !change.compares() => self.update(change),
            Some(true) => self.compare_and_swap(change),
            None if change.compares() => self.compare_and_swap(change),
            None => self.set(change),
        }
    }

    /// Creates a cluster metadata file and any missing parent directories.
    pub(crate) fn create_file(&mut self, path: &str, value: &str) -> Result<(), V2ApplyError> {
        self.create(cluster_file(path, value)).map(drop)
    }

    /// Creates or replaces a cluster metadata file.
    pub(crate) fn set_file(&mut self, path: &str, value: &str) -> Result<(), V2ApplyError> {
        self.set(cluster_file(path, value)).map(drop)
    }

    /// Updates the value of an existing cluster metadata file.
    pub(crate) fn update_file(&mut self, path: &str, value: &str) -> Result<(), V2ApplyError> {
        self.update(cluster_file(path, value)).map(drop)
    }

    /// Recursively removes a cluster metadata node.
    pub(crate) fn remove(&mut self, path: &str) -> Result<(), V2ApplyError> {
        self.delete(&cluster_file(path, ""), true).map(drop)
    }

    fn create(&mut self, change: NodeChange<'_>) -> NodeChangeResult {
        let result = self.try_create(&change);
        self.counted(result, |stats| (&mut stats.create_success, &mut stats.create_fail))
    }

    /// Creates a node that must not exist yet, and records the event. The caller counts the result.
    fn try_create(&mut self, change: &NodeChange<'_>) -> NodeChangeResult {
        let event = self.insert(change, V2Action::Create)?;
        Ok(self.record(event, Vec::new()))
    }

    fn set(&mut self, change: NodeChange<'_>) -> NodeChangeResult {
        let result = self.try_set(change);
        self.counted(result, |stats| (&mut stats.set_success, &mut stats.set_fail))
    }

    /// Creates a node or replaces a file, and records the event. A refresh keeps the old value.
    fn try_set(&mut self, mut change: NodeChange<'_>) -> NodeChangeResult {
        let before = match self.state.lookup(&change.key) {
            Ok(node) => Some(node),
            // A refresh needs an existing node. Other sets tolerate a missing node, but not an
            // ancestor that is a file.
            Err(error) if change.refresh || error.code != V2ErrorCode::KeyNotFound => {
                return Err(error);
            }
            Err(_) => None,
        };
        if let Some(node) = &before
            && change.refresh
        {
            change.value = node.value.clone().unwrap_or_default();
        }

        let mut event = self.insert(&change, V2Action::Set)?;
        // etcd reports the previous node under the unnormalized request path.
        let raw_path = Bytes::copy_from_slice(change.raw_path);
        event.prev_node = before.map(|node| node.to_v2_node(raw_path));
        event.refresh = change.refresh;
        Ok(self.record(event, Vec::new()))
    }

    /// Inserts a new node. A set may also replace an existing file. Does not advance the index.
    fn insert(
        &mut self,
        change: &NodeChange<'_>,
        action: V2Action,
    ) -> Result<V2Event, V2ApplyError> {
        let NodeChange { path, key, .. } = change;
        if path::is_read_only(path) {
            return Err(self.read_only());
        }
        // Check before creating the parent directories, which would not be rolled back.
        if !path::is_within_bounds(path) {
            let cause =
                RejectionCause::Text(Bytes::from_static(b"the path is too long or too deep"));
            return Err(self.state.rejection(V2ErrorCode::InvalidField, cause));
        }

        if let Err(file) = self.make_directories(key) {
            // etcd counts this as a failed set, regardless of the operation.
            let fail = &mut self.state.stats.set_fail;
            *fail = fail.wrapping_add(1);
            let file = RejectionCause::Node(key.slice(..file));
            return Err(self.state.rejection(V2ErrorCode::NotDir, file));
        }
        if let Some(node) = self.state.nodes.get(key) {
            // Only a set may replace a node, and only a file: replacing a directory would drop its
            // children without an event.
            if action != V2Action::Set {
                return Err(self.rejection(V2ErrorCode::NodeExists, change));
            }
            if node.is_directory() {
                return Err(self.rejection(V2ErrorCode::NotFile, change));
            }
        }

        let index = self.state.index + 1;
        // etcd treats a time before 2000 as no expiration, because an unset time can become such a
        // time after a JSON round trip.
        let node = V2TreeNode {
            expiration_ns: change.expiration_ns.filter(|time_ns| *time_ns >= MIN_EXPIRATION_NS),
            value: if change.dir { None } else { Some(change.value.clone()) },
            ..V2TreeNode::directory(index)
        };
        let shown = node.to_v2_node(path.clone());
        self.put(key, node);
        Ok(V2Event { action, node: shown, prev_node: None, refresh: false })
    }

    fn update(&mut self, change: NodeChange<'_>) -> NodeChangeResult {
        let result = self.try_update(&change);
        self.counted(result, |stats| (&mut stats.update_success, &mut stats.update_fail))
    }

    /// Updates the value and TTL of an existing node. etcd's statistics count a value for a
    /// directory as a success, although the request fails.
    fn try_update(&mut self, change: &NodeChange<'_>) -> NodeChangeResult {
        self.check_writable(change)?;
        let node = self.state.lookup(&change.key)?;
        // An update without a value only changes the TTL, which is valid for directories too.
        if node.is_directory() && !change.value.is_empty() {
            return Err(self.rejection(V2ErrorCode::NotFile, change).counted_as_success());
        }

        Ok(self.replace(change, node, V2Action::Update))
    }

    fn compare_and_swap(&mut self, change: NodeChange<'_>) -> NodeChangeResult {
        let result = self.try_compare_and_swap(&change);
        self.counted(result, |stats| {
            (&mut stats.compare_and_swap_success, &mut stats.compare_and_swap_fail)
        })
    }

    fn try_compare_and_swap(&mut self, change: &NodeChange<'_>) -> NodeChangeResult {
        self.check_writable(change)?;
        let node = self.state.lookup(&change.key)?;
        if node.is_directory() {
            return Err(self.rejection(V2ErrorCode::NotFile, change));
        }
        if let Err(cause) = change.compare(&node) {
            return Err(self.state.rejection(V2ErrorCode::TestFailed, cause));
        }

        Ok(self.replace(change, node, V2Action::CompareAndSwap))
    }

    /// Replaces the value and TTL of an existing node. For a directory, only the TTL changes, and
    /// the modified index stays the same.
    fn replace(
        &mut self,
        change: &NodeChange<'_>,
        before: V2TreeNode,
        action: V2Action,
    ) -> Arc<V2Event> {
        let index = self.state.index + 1;
        // A request without a TTL clears the node's TTL.
        let mut node = before.clone();
        node.expiration_ns = change.expiration_ns;
        if let Some(value) = &mut node.value {
            node.modified_index = index;
            if !change.refresh {
                *value = change.value.clone();
            }
        }

        // The event gets the new index even for a directory, because watchers resume from the
        // event's index.
        let shown = V2Node { modified_index: index, ..node.to_v2_node(change.path.clone()) };
        self.put(&change.key, node);
        let prev_node = Some(before.to_v2_node(change.path.clone()));
        let refresh = change.refresh;
        self.record(V2Event { action, node: shown, prev_node, refresh }, Vec::new())
    }

    fn delete(&mut self, change: &NodeChange<'_>, recursive: bool) -> NodeChangeResult {
        let result = self.try_delete(change, recursive);
        self.counted(result, |stats| (&mut stats.delete_success, &mut stats.delete_fail))
    }

    fn try_delete(&mut self, change: &NodeChange<'_>, recursive: bool) -> NodeChangeResult {
        self.check_writable(change)?;
        let node = self.state.lookup(&change.key)?;
        if node.is_directory() && !recursive {
            let (from, end) = path::descendant_range(&change.key);
            // etcd requires `dir=true` to delete a directory, even an empty one.
            if !change.dir {
                return Err(self.rejection(V2ErrorCode::NotFile, change));
            }
            if self.state.nodes.range(&from, Some(&end)).next().is_some() {
                return Err(self.rejection(V2ErrorCode::DirNotEmpty, change));
            }
        }

        Ok(self.remove_node(&change.key, &node, V2Action::Delete))
    }

    fn compare_and_delete(&mut self, change: &NodeChange<'_>) -> NodeChangeResult {
        let result = self.try_compare_and_delete(change);
        self.counted(result, |stats| {
            (&mut stats.compare_and_delete_success, &mut stats.compare_and_delete_fail)
        })
    }

    /// Applies a compare-and-delete. It needs no read-only check, because it rejects all
    /// directories.
    ///
    /// etcd's statistics count a directory or a mismatch as a success, although the request fails.
    fn try_compare_and_delete(&mut self, change: &NodeChange<'_>) -> NodeChangeResult {
        let node = self.state.lookup(&change.key)?;
        if node.is_directory() {
            return Err(self.rejection(V2ErrorCode::NotFile, change).counted_as_success());
        }
        if let Err(cause) = change.compare(&node) {
            let rejection = self.state.rejection(V2ErrorCode::TestFailed, cause);
            return Err(rejection.counted_as_success());
        }

        Ok(self.remove_node(&change.key, &node, V2Action::CompareAndDelete))
    }

    /// Removes all nodes that expire at or before `time_ns`, with one event per expiration.
    fn expire(&mut self, time_ns: i64) {
        // Expire in a deterministic order, by time and then by key, so that all members assign the
        // same indexes. An expiring directory removes its subtree.
        while let Some(key) = self.first_expired(time_ns) {
            let Ok(node) = self.state.lookup(&key) else { return };
            self.remove_node(&key, &node, V2Action::Expire);
            let count = &mut self.state.stats.expire_count;
            *count = count.wrapping_add(1);
        }
    }

    /// Removes a node and its descendants, and records the event.
    fn remove_node(&mut self, key: &[u8], before: &V2TreeNode, action: V2Action) -> Arc<V2Event> {
        let path = path::decode(key);
        let node = V2Node {
            key: path.clone(),
            dir: before.is_directory(),
            modified_index: self.state.index + 1,
            created_index: before.created_index,
            ..V2Node::default()
        };

        // Watchers of the removed descendants also receive this event, so keep their paths.
        let removed = self.remove_subtree(key);
        let prev_node = Some(before.to_v2_node(path));
        self.record(V2Event { action, node, prev_node, refresh: false }, removed)
    }

    /// Rejects a change to `/`, `/0` or `/1`. etcd's statistics count this failure as a success.
    fn check_writable(&self, change: &NodeChange<'_>) -> Result<(), V2ApplyError> {
        if path::is_read_only(&change.path) {
            return Err(self.read_only().counted_as_success());
        }
        Ok(())
    }

    /// Returns an error whose cause is the request's path.
    fn rejection(&self, code: V2ErrorCode, change: &NodeChange<'_>) -> V2ApplyError {
        self.state.rejection(code, RejectionCause::Text(change.path.clone()))
    }

    /// Returns the read-only error. etcd reports `/` as the cause for any of its root directories.
    fn read_only(&self) -> V2ApplyError {
        self.state
            .rejection(V2ErrorCode::RootReadOnly, RejectionCause::Text(Bytes::from_static(b"/")))
    }

    /// Increments the success or failure counter for `changed` and passes the result through.
    fn counted(&mut self, changed: NodeChangeResult, counts: CounterSelector) -> NodeChangeResult {
        // The counters are replicated state and appear in snapshots, so they must match etcd's,
        // even where etcd counts a failure as a success.
        let (success, fail) = counts(&mut self.state.stats);
        let is_success = match &changed {
            Ok(_) => true,
            Err(rejection) => rejection.counts_as_success,
        };
        count(is_success, success, fail);
        changed
    }
}

/// Returns an unconditional change of a membership or cluster version node under `/0`.
fn cluster_file<'a>(path: &'a str, value: &str) -> NodeChange<'a> {
    NodeChange::of_file(path.as_bytes(), Bytes::copy_from_slice(value.as_bytes()))
}

/// Increments one of the two counters, wrapping on overflow as in etcd.
fn count(is_success: bool, success: &mut u64, fail: &mut u64) {
    let counted = if is_success { success } else { fail };
    *counted = counted.wrapping_add(1);
}
