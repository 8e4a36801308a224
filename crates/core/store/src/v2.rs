//! The v2 store: a tree of directories and files, with a history of recent events.
//!
//! Paths have the prefixes used in etcd's log: `/0` for cluster state, `/1` for client keys, and
//! `/2` for users and roles. Every change increments the v2 index, including changes to cluster
//! state.
//!
//! Applying a request is a pure function of the store and the request. Nodes expire only when a
//! SYNC request carries a time at or after their expiration.

use std::sync::Arc;

use bytes::Bytes;

mod apply;
mod export;
mod history;
mod hub;
mod import;
mod json;
mod node;
mod path;
mod rejection;
mod restore;
mod store;
#[cfg(test)]
mod tests;
mod time;
mod view;

pub use hub::V2WatchHub;
pub use json::push_json_string;
pub(crate) use rejection::V2ApplyError;
pub use store::V2Store;
pub use view::V2View;

/// The v2 API error codes that the store can return.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u16)]
pub enum V2ErrorCode {
    /// The node does not exist.
    KeyNotFound = 100,
    /// A `prevValue` or `prevIndex` comparison failed.
    TestFailed = 101,
    /// The operation requires a file, but the node is a directory.
    NotFile = 102,
    /// An ancestor in the path is a file.
    NotDir = 104,
    /// The node already exists.
    NodeExists = 105,
    /// The path is a read-only root directory.
    RootReadOnly = 107,
    /// The directory is not empty.
    DirNotEmpty = 108,
    /// The path is too deep or too long. etcd has no such limit.
    InvalidField = 209,
    /// The requested index is older than the event history.
    EventIndexCleared = 401,
}

/// The error for a rejected v2 API request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct V2Error {
    /// The v2 API error code.
    pub code: V2ErrorCode,
    /// The path or the failed comparison, formatted as in etcd. Paths include their prefix
    /// (`/1/a`).
    pub cause: Bytes,
    /// The v2 index at the time of the error.
    pub index: u64,
}

/// The operation that a v2 event describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum V2Action {
    /// A read. It appears only in responses, never in the history.
    Get,
    /// A node was created.
    Create,
    /// A node was created or replaced.
    Set,
    /// A node's value or TTL was updated.
    Update,
    /// A node was removed.
    Delete,
    /// A file was updated by a successful compare-and-swap.
    CompareAndSwap,
    /// A file was removed by a successful compare-and-delete.
    CompareAndDelete,
    /// A node's TTL expired.
    Expire,
}

impl V2Action {
    /// All actions.
    pub(crate) const ALL: [Self; 8] = [
        Self::Get,
        Self::Create,
        Self::Set,
        Self::Update,
        Self::Delete,
        Self::CompareAndSwap,
        Self::CompareAndDelete,
        Self::Expire,
    ];

    /// Returns the name used in responses and snapshots, such as `compareAndSwap`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::Create => "create",
            Self::Set => "set",
            Self::Update => "update",
            Self::Delete => "delete",
            Self::CompareAndSwap => "compareAndSwap",
            Self::CompareAndDelete => "compareAndDelete",
            Self::Expire => "expire",
        }
    }
}

/// A node as it appears in an event or a listing, without its children.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct V2Node {
    /// The full path, including its prefix (`/1/a`).
    pub key: Bytes,
    /// The value, or `None` for a directory or a deleted node.
    pub value: Option<Bytes>,
    /// Whether the node is a directory.
    pub dir: bool,
    /// The expiration time, in nanoseconds since the epoch.
    pub expiration_ns: Option<i64>,
    /// The v2 index of the node's last modification.
    pub modified_index: u64,
    /// The v2 index at which the node was created.
    pub created_index: u64,
}

/// A change to one v2 node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct V2Event {
    /// The operation that caused the change.
    pub action: V2Action,
    /// The node after the change.
    pub node: V2Node,
    /// The node before the change, if it existed.
    pub prev_node: Option<V2Node>,
    /// Whether the change only refreshed the TTL. Watchers are not notified of refreshes.
    pub refresh: bool,
}

impl V2Event {
    /// Returns the v2 index of the change.
    #[must_use]
    pub fn index(&self) -> u64 {
        self.node.modified_index
    }

    /// Returns whether the event created a node, in which case the HTTP status is 201.
    #[must_use]
    pub fn is_created(&self) -> bool {
        self.action == V2Action::Create
            || (self.action == V2Action::Set && self.prev_node.is_none())
    }
}

/// An event to dispatch to v2 watchers, with the paths that it removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct V2Notice {
    /// The event.
    pub event: Arc<V2Event>,
    /// The paths of all nodes that a delete or expiration removed, in etcd's notification order
    /// (children before their directory). Empty for other events.
    pub removed: Vec<Bytes>,
}

/// The result of applying a v2 request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum V2Outcome {
    /// The request changed a node.
    Event(Arc<V2Event>),
    /// The request is a quorum read, which the caller must evaluate on the resulting view.
    Read,
    /// The request has no response.
    None,
}

/// Operation counters, as reported by `/v2/stats/store`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct V2Stats {
    /// Number of successful gets.
    pub get_success: u64,
    /// Number of failed gets.
    pub get_fail: u64,
    /// Number of successful sets.
    pub set_success: u64,
    /// Number of failed sets.
    pub set_fail: u64,
    /// Number of successful deletes.
    pub delete_success: u64,
    /// Number of failed deletes.
    pub delete_fail: u64,
    /// Number of successful updates.
    pub update_success: u64,
    /// Number of failed updates.
    pub update_fail: u64,
    /// Number of successful creates.
    pub create_success: u64,
    /// Number of failed creates.
    pub create_fail: u64,
    /// Number of successful compare-and-swap operations.
    pub compare_and_swap_success: u64,
    /// Number of failed compare-and-swap operations.
    pub compare_and_swap_fail: u64,
    /// Number of successful compare-and-delete operations.
    pub compare_and_delete_success: u64,
    /// Number of failed compare-and-delete operations.
    pub compare_and_delete_fail: u64,
    /// Number of expired nodes.
    pub expire_count: u64,
}

/// The result of a v2 read: a node and the requested descendants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct V2Listing {
    /// The requested node.
    pub node: V2Node,
    /// A directory's children, or all its descendants if the read is recursive. They are in path
    /// order, with parents first. Hidden nodes and their subtrees are omitted.
    pub descendants: Vec<V2Node>,
}

/// A v2 node in the form that checkpoints store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct V2Row {
    /// The full path, including its prefix (`/1/a`).
    pub path: Bytes,
    /// The v2 index at which the node was created.
    pub created_index: u64,
    /// The v2 index of the node's last modification.
    pub modified_index: u64,
    /// The expiration time, in nanoseconds since the epoch.
    pub expiration_ns: Option<i64>,
    /// The value, or `None` for a directory.
    pub value: Option<Bytes>,
}

/// The parameters of a v2 watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct V2WatchOptions {
    /// The path to watch, including its prefix.
    pub path: Bytes,
    /// Whether to also watch the path's descendants.
    pub recursive: bool,
    /// Whether the watcher stays registered after its first event.
    pub stream: bool,
    /// The lowest event index to deliver, or 0 to start after `view_index`.
    pub since: u64,
}

/// Identifies a watcher in a [`V2WatchHub`].
pub type V2WatcherId = u64;

/// The result of starting a v2 watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum V2Watch {
    /// The history already has a matching event. As in etcd, no watcher is registered, even with
    /// `stream`.
    Found(Arc<V2Event>),
    /// A watcher was registered and is waiting for an event.
    Waiting(V2WatcherId),
}

/// An event addressed to one watcher. As in etcd, a streaming watcher receives the removal of its
/// own node twice.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct V2Delivery {
    /// The watcher to notify.
    pub watcher: V2WatcherId,
    /// The event to deliver.
    pub event: Arc<V2Event>,
}
