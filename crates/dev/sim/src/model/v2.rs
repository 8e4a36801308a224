//! A reference model of the v2 store, built on one ordered map.
//!
//! It supports only the requests that the workload generates. Of the cluster's internal keys it
//! tracks only the count, because each change to them advances the v2 index.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quoin_api::etcdserverpb::Request;
use quoin_store::{V2Action, V2Error, V2ErrorCode, V2Event, V2Node, V2Outcome};

/// The directory that holds client keys. It always exists.
const ROOT: &str = "/1";

/// The v2 nodes below [`ROOT`], keyed by path. No name contains a byte that sorts before `/`, so a
/// directory directly precedes its contents.
pub(crate) type V2ModelTree = BTreeMap<Bytes, V2Node>;

/// The reference v2 store, with its full history.
#[derive(Debug, Default)]
pub(crate) struct V2Model {
    index: u64,
    tree: V2ModelTree,
    /// The v2 index and tree after each entry that changed them, keyed by log index.
    history: BTreeMap<usize, (u64, Arc<V2ModelTree>)>,
    /// Number of membership keys: one per member for peer URLs, one per named member for
    /// attributes, and one per removed member.
    member_files: u64,
    has_version: bool,
    /// Whether a client has modified the v2 store.
    is_used: bool,
}

type Changed = Result<V2Event, V2Error>;

impl V2Model {
    /// Records the addition of a member that has `files` membership keys.
    pub(crate) fn member_added(&mut self, files: u64, entry: usize) {
        self.member_files += files;
        self.index += 1;
        self.record_state(entry);
    }

    /// Records the promotion of a learner, which rewrites its membership key.
    pub(crate) fn member_promoted(&mut self, entry: usize) {
        self.index += 1;
        self.record_state(entry);
    }

    /// Records the removal of a member, which replaces its `files` keys with one removal marker.
    pub(crate) fn member_removed(&mut self, files: u64, entry: usize) {
        self.member_files += 1;
        self.member_files -= files;
        self.index += 2;
        self.record_state(entry);
    }

    /// Records that the cluster version was set to one that implies an all-quoin cluster.
    pub(crate) fn version_set(&mut self, entry: usize) {
        self.has_version = true;
        self.index += 1;
        self.record_state(entry);
    }

    /// Executes the v2 request at index `entry` and returns the expected response.
    pub(crate) fn execute(
        &mut self,
        request: &Request,
        entry: usize,
    ) -> Result<V2Outcome, V2Error> {
        if request.method == "QGET" {
            return Ok(V2Outcome::Read);
        }
        if request.method == "SYNC" {
            while self.expire_one(request.time) {}
            self.record_state(entry);
            return Ok(V2Outcome::None);
        }

        // Until the first client write, members derive the v2 index from the replicated membership.
        if self.has_version && !self.is_used {
            // The cluster version has a key too.
            self.index = self.member_files + 1;
        }

        let changed = match request.method.as_str() {
            "POST" => {
                let name = format!("{}/{:020}", text(&request.path), self.index + 1);
                self.insert(&Request { path: name.into(), ..request.clone() }, V2Action::Create)
            }
            "PUT" => self.put(request),
            "DELETE" => self.delete(request),
            method => unreachable!("the workload makes no {method}"),
        };

        self.is_used |= changed.is_ok();
        self.record_state(entry);
        changed.map(|event| V2Outcome::Event(Arc::new(event)))
    }

    /// Returns the v2 index and tree after `entry`.
    pub(crate) fn after(&self, entry: usize) -> (u64, Arc<V2ModelTree>) {
        let last = self.history.range(..=entry).next_back();
        last.map(|(_, state)| state.clone()).unwrap_or_default()
    }

    /// Returns a v2 node whose expiration time is before `before_ns`, if any.
    pub(crate) fn due(&self, before_ns: i64) -> Option<&V2Node> {
        self.tree.values().find(|node| node.expiration_ns.is_some_and(|end| end < before_ns))
    }

    fn record_state(&mut self, entry: usize) {
        self.history.insert(entry, (self.index, Arc::new(self.tree.clone())));
    }

    fn put(&mut self, request: &Request) -> Changed {
        let compares = request.prev_index > 0 || !request.prev_value.is_empty();
        match request.prev_exist {
            Some(false) => self.insert(request, V2Action::Create),
            Some(true) if !compares => self.replace(request, V2Action::Update),
            _ if compares => self.replace(request, V2Action::CompareAndSwap),
            _ => self.set(request),
        }
    }

    fn set(&mut self, request: &Request) -> Changed {
        let refresh = request.refresh == Some(true);
        let mut request = request.clone();
        let before = match self.lookup(&request.path) {
            Ok(node) => Some(node),
            Err(error) if refresh || error.code != V2ErrorCode::KeyNotFound => return Err(error),
            Err(_) => None,
        };
        if refresh {
            let value = before.as_ref().and_then(|node| node.value.clone());
            request.val = value.unwrap_or_default();
        }
        let event = self.insert(&request, V2Action::Set)?;
        Ok(V2Event { prev_node: before, refresh, ..event })
    }

    /// Creates a node and its missing parent directories. A set overwrites an existing file.
    fn insert(&mut self, request: &Request, action: V2Action) -> Changed {
        let path = &request.path;
        let index = self.index + 1;

        let mut missing = Vec::new();
        for above in above(path) {
            match self.tree.get(&above) {
                Some(node) if node.dir => {}
                Some(_) => return Err(self.error(V2ErrorCode::NotDir, above)),
                None => missing.push(above),
            }
        }
        match self.tree.get(path) {
            Some(_) if action == V2Action::Create => {
                return Err(self.error(V2ErrorCode::NodeExists, path.clone()));
            }
            Some(node) if node.dir => return Err(self.error(V2ErrorCode::NotFile, path.clone())),
            Some(_) | None => {}
        }

        let new = |key: Bytes| V2Node {
            key,
            modified_index: index,
            created_index: index,
            ..V2Node::default()
        };
        for key in missing {
            self.tree.insert(key.clone(), V2Node { dir: true, ..new(key) });
        }

        let node = V2Node {
            value: (!request.dir).then(|| request.val.clone()),
            dir: request.dir,
            expiration_ns: (request.expiration != 0).then_some(request.expiration),
            ..new(path.clone())
        };
        self.tree.insert(path.clone(), node.clone());
        self.index = index;
        Ok(V2Event { action, node, prev_node: None, refresh: false })
    }

    /// Executes an update or a compare-and-swap.
    fn replace(&mut self, request: &Request, action: V2Action) -> Changed {
        let before = self.lookup(&request.path)?;
        if before.dir && (action == V2Action::CompareAndSwap || !request.val.is_empty()) {
            return Err(self.error(V2ErrorCode::NotFile, before.key));
        }
        if action == V2Action::CompareAndSwap {
            self.compare(request, &before)?;
        }

        let refresh = request.refresh == Some(true);
        self.index += 1;
        let mut node = before.clone();
        node.expiration_ns = (request.expiration != 0).then_some(request.expiration);
        if let Some(value) = &mut node.value {
            node.modified_index = self.index;
            if !refresh {
                *value = request.val.clone();
            }
        }
        self.tree.insert(node.key.clone(), node.clone());

        // A directory keeps its modified index, but the event carries the new one.
        node.modified_index = self.index;
        Ok(V2Event { action, node, prev_node: Some(before), refresh })
    }

    fn delete(&mut self, request: &Request) -> Changed {
        let compares = request.prev_index > 0 || !request.prev_value.is_empty();
        let before = self.lookup(&request.path)?;
        if compares {
            if before.dir {
                return Err(self.error(V2ErrorCode::NotFile, before.key));
            }
            self.compare(request, &before)?;
            return Ok(self.remove(before, V2Action::CompareAndDelete));
        }
        if before.dir && !request.recursive {
            if !request.dir {
                return Err(self.error(V2ErrorCode::NotFile, before.key));
            }
            if self.tree.keys().any(|key| is_below(key, &before.key)) {
                return Err(self.error(V2ErrorCode::DirNotEmpty, before.key));
            }
        }
        Ok(self.remove(before, V2Action::Delete))
    }

    fn remove(&mut self, before: V2Node, action: V2Action) -> V2Event {
        self.index += 1;
        self.tree.retain(|key, _| *key != before.key && !is_below(key, &before.key));
        let node = V2Node {
            key: before.key.clone(),
            dir: before.dir,
            modified_index: self.index,
            created_index: before.created_index,
            ..V2Node::default()
        };
        V2Event { action, node, prev_node: Some(before), refresh: false }
    }

    fn expire_one(&mut self, time_ns: i64) -> bool {
        let is_expired = |node: &&V2Node| node.expiration_ns.is_some_and(|end| end <= time_ns);
        let due = self.tree.values().filter(is_expired);
        let first = due.min_by_key(|node| (node.expiration_ns, node.key.clone())).cloned();
        first.map(|node| self.remove(node, V2Action::Expire)).is_some()
    }

    fn compare(&self, request: &Request, node: &V2Node) -> Result<(), V2Error> {
        let Request { prev_value, prev_index, .. } = request;
        let value = node.value.clone().unwrap_or_default();
        let has_value = prev_value.is_empty() || *prev_value == value;
        let has_index = *prev_index == 0 || *prev_index == node.modified_index;
        let values = format!("[{} != {}]", text(prev_value), text(&value));
        let indexes = format!("[{prev_index} != {}]", node.modified_index);
        let cause = match (has_value, has_index) {
            (true, true) => return Ok(()),
            (true, false) => indexes,
            (false, true) => values,
            (false, false) => format!("{values} {indexes}"),
        };
        Err(self.error(V2ErrorCode::TestFailed, cause))
    }

    fn lookup(&self, path: &Bytes) -> Result<V2Node, V2Error> {
        for above in above(path) {
            match self.tree.get(&above) {
                Some(node) if node.dir => {}
                Some(_) => return Err(self.error(V2ErrorCode::NotDir, above)),
                None => return Err(self.error(V2ErrorCode::KeyNotFound, above)),
            }
        }
        let found = self.tree.get(path).cloned();
        found.ok_or_else(|| self.error(V2ErrorCode::KeyNotFound, path.clone()))
    }

    fn error(&self, code: V2ErrorCode, cause: impl Into<Bytes>) -> V2Error {
        V2Error { code, cause: cause.into(), index: self.index }
    }
}

/// Returns the ancestor directories of `path` below the root, outermost first.
fn above(path: &Bytes) -> Vec<Bytes> {
    let inner = path.iter().enumerate().skip(ROOT.len() + 1);
    inner.filter(|(_, byte)| **byte == b'/').map(|(at, _)| path.slice(..at)).collect()
}

fn is_below(key: &Bytes, directory: &Bytes) -> bool {
    key.strip_prefix(&directory[..]).is_some_and(|rest| rest.first() == Some(&b'/'))
}

fn text(bytes: &Bytes) -> &str {
    std::str::from_utf8(bytes).expect("the workload writes text")
}
