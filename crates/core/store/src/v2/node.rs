//! The stored form of a v2 node. Its path is its key in the tree, and its children's keys follow
//! it.

use bytes::Bytes;

use super::{V2Node, V2View};
use crate::state_hash::mix;
use crate::tree::TreeValue;

/// A stored v2 node, without its path. The default is a directory created at index 0.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct V2TreeNode {
    pub(super) created_index: u64,
    pub(super) modified_index: u64,
    pub(super) expiration_ns: Option<i64>,
    /// `None` for a directory.
    pub(super) value: Option<Bytes>,
}

/// The tree's "live" count and filter select the nodes that have a TTL.
impl TreeValue for V2TreeNode {
    type Column = Vec<Self>;

    /// Marks the nodes with a TTL as "live", so that the tree counts and finds them without a scan.
    fn is_live(&self) -> bool {
        self.expiration_ns.is_some()
    }
}

impl V2TreeNode {
    /// Returns a directory that is created at `index`, as an implicit parent of a new node.
    pub(super) fn directory(index: u64) -> Self {
        Self { created_index: index, modified_index: index, ..Self::default() }
    }

    /// Returns the bytes that this node counts toward the quota: 0 unless it is under `/1` (keys)
    /// or `/2` (users and roles). `key` is the path with zero bytes for slashes.
    pub(super) fn size(&self, key: &[u8]) -> usize {
        match key {
            [0, b'1' | b'2', 0, ..] => {
                V2View::NODE_BYTES + key.len() + self.value.as_ref().map_or(0, Bytes::len)
            }
            _ => 0,
        }
    }

    /// Returns this node's term in the state hash that members compare: 0 unless `key` is under
    /// `/1` (keys) or `/2` (users and roles).
    pub(super) fn hash(&self, key: &[u8]) -> u64 {
        if self.size(key) == 0 {
            return 0;
        }

        let key = crc32c::crc32c(key).into();
        let value = self.value.as_ref().map_or(u64::MAX, |value| crc32c::crc32c(value).into());
        let expiration = self.expiration_ns.unwrap_or(0) as u64;
        mix([key, value, self.created_index, self.modified_index, expiration])
    }

    pub(super) fn is_directory(&self) -> bool {
        self.value.is_none()
    }

    /// Converts the node to the form used in events and listings, with `key` as its path.
    pub(super) fn to_v2_node(&self, key: Bytes) -> V2Node {
        V2Node {
            key,
            value: self.value.clone(),
            dir: self.is_directory(),
            expiration_ns: self.expiration_ns,
            modified_index: self.modified_index,
            created_index: self.created_index,
        }
    }
}
