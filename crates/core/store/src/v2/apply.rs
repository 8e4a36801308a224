//! Applies v2 requests to the store, following the semantics and statistics of etcd 3.4.

use std::sync::Arc;

use bytes::Bytes;
use quoin_api::etcdserverpb::Request;

use super::node::Node;
use super::refusal::{Cause, Comparison, Refusal};
use super::store::V2Store;
use super::{V2Action, V2Error, V2ErrorCode, V2Event, V2Node, V2Outcome, V2Stats, path};

/// The start of the year 2000, in nanoseconds since the epoch. A new node with an earlier
/// expiration time never expires.
const MIN_EXPIRATION_NS: i64 = 946_684_800_000_000_000;

/// The parameters of a request that modifies one node.
struct Change<'a> {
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

type Changed = Result<Arc<V2Event>, Refusal>;

/// Selects the success and failure counters of an operation.
type Counts = fn(&mut V2Stats) -> (&mut u64, &mut u64);

impl<'a> Change<'a> {
    fn new(request: &'a Request) -> Self {
        // Copy the value, so that the stored node does not pin the whole log entry in memory.
        let value = Bytes::copy_from_slice(&request.val);
        Self {
            dir: request.dir,
            prev_value: request.prev_value.clone(),
            prev_index: request.prev_index,
            expiration_ns: (request.expiration != 0).then_some(request.expiration),
            refresh: request.refresh == Some(true),
            ..Self::of_file(&request.path, value)
        }
    }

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
    fn compare(&self, node: &Node) -> Result<(), Cause> {
        let comparison = Comparison {
            wanted_value: self.prev_value.clone(),
            wanted_index: self.prev_index,
            value: node.value.clone().unwrap_or_default(),
            modified_index: node.modified_index,
        };
        if comparison.holds() { Ok(()) } else { Err(Cause::Comparison(Box::new(comparison))) }
    }
}

impl V2Store {
    /// Applies a v2 request from the log. As in etcd, an unknown method is a no-op.
    pub fn apply(&mut self, request: &Request) -> Result<V2Outcome, V2Error> {
        self.run(request).map_err(|refusal| refusal.to_error())
    }

    /// Like `apply`, but returns the error without formatting its cause.
    pub(crate) fn run(&mut self, request: &Request) -> Result<V2Outcome, Refusal> {
        let changed = match &request.method[..] {
            "POST" => self.create(Change::new(request).in_order(self.state.index + 1)),
            "PUT" => self.apply_put(request),
            "DELETE" => {
                let change = Change::new(request);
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

    fn apply_put(&mut self, request: &Request) -> Changed {
        let change = Change::new(request);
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
    pub(crate) fn create_file(&mut self, path: &str, value: &str) -> Result<(), Refusal> {
        self.create(cluster_file(path, value)).map(drop)
    }

    /// Creates or replaces a cluster metadata file.
    pub(crate) fn set_file(&mut self, path: &str, value: &str) -> Result<(), Refusal> {
        self.set(cluster_file(path, value)).map(drop)
    }

    /// Updates the value of an existing cluster metadata file.
    pub(crate) fn update_file(&mut self, path: &str, value: &str) -> Result<(), Refusal> {
        self.update(cluster_file(path, value)).map(drop)
    }

    /// Recursively removes a cluster metadata node.
    pub(crate) fn remove(&mut self, path: &str) -> Result<(), Refusal> {
        self.delete(&cluster_file(path, ""), true).map(drop)
    }

    fn create(&mut self, change: Change<'_>) -> Changed {
        let result = self.insert(&change, V2Action::Create);
        let result = result.map(|event| self.record(event, Vec::new()));
        self.counted(result, |stats| (&mut stats.create_success, &mut stats.create_fail))
    }

    fn set(&mut self, change: Change<'_>) -> Changed {
        let result = self.try_set(change);
        self.counted(result, |stats| (&mut stats.set_success, &mut stats.set_fail))
    }

    fn try_set(&mut self, mut change: Change<'_>) -> Changed {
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
        event.prev_node = before.map(|node| node.shown(raw_path));
        event.refresh = change.refresh;
        Ok(self.record(event, Vec::new()))
    }

    /// Inserts a new node. A set may also replace an existing file. Does not advance the index.
    fn insert(&mut self, change: &Change<'_>, action: V2Action) -> Result<V2Event, Refusal> {
        let Change { path, key, .. } = change;
        if path::is_read_only(path) {
            return Err(self.read_only());
        }
        // Check before creating the parent directories, which would not be rolled back.
        if !path::is_within_bounds(path) {
            let cause = Cause::Text(Bytes::from_static(b"the path is too long or too deep"));
            return Err(self.state.refusal(V2ErrorCode::InvalidField, cause));
        }
        if let Err(file) = self.make_directories(key) {
            // etcd counts this as a failed set, regardless of the operation.
            let fail = &mut self.state.stats.set_fail;
            *fail = fail.wrapping_add(1);
            let file = Cause::Node(key.slice(..file));
            return Err(self.state.refusal(V2ErrorCode::NotDir, file));
        }
        if let Some(node) = self.state.nodes.get(key) {
            // Only a set may replace a node, and only a file: replacing a directory would drop its
            // children without an event.
            if action != V2Action::Set {
                return Err(self.refusal(V2ErrorCode::NodeExists, change));
            }
            if node.is_directory() {
                return Err(self.refusal(V2ErrorCode::NotFile, change));
            }
        }
        let index = self.state.index + 1;
        // etcd treats a time before 2000 as no expiration, because an unset time can become such a
        // time after a JSON round trip.
        let node = Node {
            expiration_ns: change.expiration_ns.filter(|time_ns| *time_ns >= MIN_EXPIRATION_NS),
            value: (!change.dir).then(|| change.value.clone()),
            ..Node::directory(index)
        };
        let shown = node.shown(path.clone());
        self.put(key, node);
        Ok(V2Event { action, node: shown, prev_node: None, refresh: false })
    }

    fn update(&mut self, change: Change<'_>) -> Changed {
        let result = self.try_update(&change);
        self.counted(result, |stats| (&mut stats.update_success, &mut stats.update_fail))
    }

    fn try_update(&mut self, change: &Change<'_>) -> Changed {
        self.check_writable(change)?;
        let node = self.state.lookup(&change.key)?;
        // An update without a value only changes the TTL, which is valid for directories too.
        if node.is_directory() && !change.value.is_empty() {
            return Err(self.refusal(V2ErrorCode::NotFile, change).counted_as_success());
        }
        Ok(self.replace(change, node, V2Action::Update))
    }

    fn compare_and_swap(&mut self, change: Change<'_>) -> Changed {
        let result = self.try_compare_and_swap(&change);
        self.counted(result, |stats| {
            (&mut stats.compare_and_swap_success, &mut stats.compare_and_swap_fail)
        })
    }

    fn try_compare_and_swap(&mut self, change: &Change<'_>) -> Changed {
        self.check_writable(change)?;
        let node = self.state.lookup(&change.key)?;
        if node.is_directory() {
            return Err(self.refusal(V2ErrorCode::NotFile, change));
        }
        if let Err(cause) = change.compare(&node) {
            return Err(self.state.refusal(V2ErrorCode::TestFailed, cause));
        }
        Ok(self.replace(change, node, V2Action::CompareAndSwap))
    }

    /// Replaces the value and TTL of an existing node. For a directory, only the TTL changes, and
    /// the modified index stays the same.
    fn replace(&mut self, change: &Change<'_>, before: Node, action: V2Action) -> Arc<V2Event> {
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
        let shown = V2Node { modified_index: index, ..node.shown(change.path.clone()) };
        self.put(&change.key, node);
        let prev_node = Some(before.shown(change.path.clone()));
        let refresh = change.refresh;
        self.record(V2Event { action, node: shown, prev_node, refresh }, Vec::new())
    }

    fn delete(&mut self, change: &Change<'_>, recursive: bool) -> Changed {
        let result = self.try_delete(change, recursive);
        self.counted(result, |stats| (&mut stats.delete_success, &mut stats.delete_fail))
    }

    fn try_delete(&mut self, change: &Change<'_>, recursive: bool) -> Changed {
        self.check_writable(change)?;
        let node = self.state.lookup(&change.key)?;
        if node.is_directory() && !recursive {
            let (from, end) = path::below(&change.key);
            // etcd requires `dir=true` to delete a directory, even an empty one.
            if !change.dir {
                return Err(self.refusal(V2ErrorCode::NotFile, change));
            }
            if self.state.nodes.range(&from, Some(&end)).next().is_some() {
                return Err(self.refusal(V2ErrorCode::DirNotEmpty, change));
            }
        }
        Ok(self.remove_node(&change.key, &node, V2Action::Delete))
    }

    fn compare_and_delete(&mut self, change: &Change<'_>) -> Changed {
        let result = self.try_compare_and_delete(change);
        self.counted(result, |stats| {
            (&mut stats.compare_and_delete_success, &mut stats.compare_and_delete_fail)
        })
    }

    /// Applies a compare-and-delete. It needs no read-only check, because it rejects all
    /// directories.
    fn try_compare_and_delete(&mut self, change: &Change<'_>) -> Changed {
        let node = self.state.lookup(&change.key)?;
        if node.is_directory() {
            return Err(self.refusal(V2ErrorCode::NotFile, change).counted_as_success());
        }
        if let Err(cause) = change.compare(&node) {
            let refusal = self.state.refusal(V2ErrorCode::TestFailed, cause);
            return Err(refusal.counted_as_success());
        }
        Ok(self.remove_node(&change.key, &node, V2Action::CompareAndDelete))
    }

    /// Removes all nodes that expire at or before `time_ns`, with one event per expiration.
    fn expire(&mut self, time_ns: i64) {
        // Expire in a deterministic order, by time and then by key, so that all members assign the
        // same indexes. An expiring directory removes its subtree.
        while let Some(key) = self.first_ended(time_ns) {
            let Ok(node) = self.state.lookup(&key) else { return };
            self.remove_node(&key, &node, V2Action::Expire);
            let count = &mut self.state.stats.expire_count;
            *count = count.wrapping_add(1);
        }
    }

    /// Removes a node and its descendants, and records the event.
    fn remove_node(&mut self, key: &[u8], before: &Node, action: V2Action) -> Arc<V2Event> {
        let path = path::decode(key);
        let node = V2Node {
            key: path.clone(),
            dir: before.is_directory(),
            modified_index: self.state.index + 1,
            created_index: before.created_index,
            ..V2Node::default()
        };
        // Watchers of the removed descendants also receive this event, so keep their paths.
        let removed = self.take_away(key);
        let prev_node = Some(before.shown(path));
        self.record(V2Event { action, node, prev_node, refresh: false }, removed)
    }

    fn check_writable(&self, change: &Change<'_>) -> Result<(), Refusal> {
        if path::is_read_only(&change.path) {
            return Err(self.read_only().counted_as_success());
        }
        Ok(())
    }

    /// Returns an error whose cause is the request's path.
    fn refusal(&self, code: V2ErrorCode, change: &Change<'_>) -> Refusal {
        self.state.refusal(code, Cause::Text(change.path.clone()))
    }

    /// Returns the read-only error. etcd reports `/` as the cause for any of its root directories.
    fn read_only(&self) -> Refusal {
        self.state.refusal(V2ErrorCode::RootReadOnly, Cause::Text(Bytes::from_static(b"/")))
    }

    /// Increments the success or failure counter for `changed` and passes the result through.
    fn counted(&mut self, changed: Changed, counts: Counts) -> Changed {
        // The counters are replicated state and appear in snapshots, so they must match etcd's,
        // even where etcd counts a failure as a success.
        let (success, fail) = counts(&mut self.state.stats);
        let is_success =
            changed.as_ref().map_or_else(|refusal| refusal.counts_as_success, |_| true);
        count(is_success, success, fail);
        changed
    }
}

fn cluster_file<'a>(path: &'a str, value: &str) -> Change<'a> {
    Change::of_file(path.as_bytes(), Bytes::copy_from_slice(value.as_bytes()))
}

/// Increments one of the two counters, wrapping on overflow as in etcd.
fn count(is_success: bool, success: &mut u64, fail: &mut u64) {
    let counted = if is_success { success } else { fail };
    *counted = counted.wrapping_add(1);
}
