//! v2 paths and their encoding as tree keys.
//!
//! A key is a path with each slash replaced by a zero byte, so that a directory's descendants sort
//! directly after it. The root has the empty key. Zero and one bytes in names are escaped:
//!
//! | byte in a name | in the key |
//! |---|---|
//! | 0 | 1 1 |
//! | 1 | 1 2 |
//! | any other | unchanged |
//!
//! Invariants:
//! - Key order is a pre-order traversal of the tree, with siblings sorted by name.
//! - No function in this module is recursive.

use bytes::Bytes;
pub(super) use quoin_gocompat::clean_path as clean;

/// Maximum depth of a node. etcd's snapshots repeat the full path at each level, and Go's JSON
/// decoder rejects nesting beyond 10,000, so etcd could not load a much deeper tree.
pub(super) const MAX_DEPTH: usize = 1024;
/// Maximum path length in a request. Every implicitly created directory stores a prefix of the
/// path.
pub(super) const MAX_PATH_BYTES: usize = 64 * 1024;
/// Maximum path length when loading a store. JSON expands each invalid UTF-8 byte to three bytes.
pub(super) const MAX_READ_PATH_BYTES: usize = 3 * MAX_PATH_BYTES;

/// The byte that replaces a slash in a key.
const SEPARATOR: u8 = 0;
/// The escape byte for name bytes that equal `SEPARATOR` or `ESCAPE`.
const ESCAPE: u8 = 1;

/// Returns the length of an absolute path without its last slash and component.
fn parent_length(path: &[u8]) -> usize {
    path.iter().rposition(|byte| *byte == b'/').unwrap_or(0)
}

/// Returns whether `path` is within the length and depth limits for a new node.
pub(super) fn is_within_bounds(path: &[u8]) -> bool {
    path.len() <= MAX_PATH_BYTES && is_loadable(path)
}

/// Returns whether `path` is within the looser limits for a node loaded from a file.
pub(super) fn is_loadable(path: &[u8]) -> bool {
    // Limit the depth too, because a short path can have many components.
    let depth = path.iter().filter(|byte| **byte == b'/').count();
    path.len() <= MAX_READ_PATH_BYTES && depth <= MAX_DEPTH
}

/// Returns whether `path` is a root directory, which requests may not modify.
pub(super) fn is_read_only(path: &[u8]) -> bool {
    matches!(path, b"/" | b"/0" | b"/1")
}

/// Returns whether `path` is in the cluster metadata subtree `/0`.
pub(super) fn is_cluster_path(path: &[u8]) -> bool {
    // Match `/0` and its descendants, but not `/01`.
    path.strip_prefix(b"/0").is_some_and(|rest| rest.first().is_none_or(|byte| *byte == b'/'))
}

/// Returns the last component of `path`, which is empty for the root.
pub(super) fn name(path: &[u8]) -> &[u8] {
    &path[parent_length(path) + 1..]
}

/// Returns whether the last component of `path` starts with `_`.
pub(super) fn is_hidden(path: &[u8]) -> bool {
    name(path).first() == Some(&b'_')
}

/// Returns the offset of the last hidden component in `path`, or 0 if there is none. The node is
/// hidden from all ancestors whose paths are shorter than this offset.
pub(super) fn length_to_last_hidden(path: &[u8]) -> usize {
    path.windows(2).rposition(|pair| pair == b"/_").map_or(0, |slash| slash + 1)
}

/// Encodes a normalized path as a tree key.
pub(super) fn encode(path: &[u8]) -> Vec<u8> {
    let mut key = Vec::with_capacity(path.len());
    // The root has the empty key, which sorts first.
    if path != b"/" {
        push_names(&mut key, path);
    }
    key
}

/// Appends `path` with each slash as a zero byte, so that descendants sort directly after their
/// directory. Escapes the bytes 0 and 1 in names, preserving their order.
fn push_names(key: &mut Vec<u8>, path: &[u8]) {
    for byte in path {
        match *byte {
            b'/' => key.push(SEPARATOR),
            0 => key.extend([ESCAPE, 1]),
            1 => key.extend([ESCAPE, 2]),
            other => key.push(other),
        }
    }
}

/// Decodes a tree key into its path.
pub(super) fn decode(key: &[u8]) -> Bytes {
    if key.is_empty() {
        return Bytes::from_static(b"/");
    }

    let mut path = Vec::with_capacity(key.len());
    let mut bytes = key.iter();
    while let Some(byte) = bytes.next() {
        path.push(match *byte {
            SEPARATOR => b'/',
            ESCAPE => bytes.next().map_or(0, |escaped| escaped - 1),
            other => other,
        });
    }
    Bytes::from(path)
}

/// Returns the prefix lengths of `key` for each ancestor and for the node itself, excluding the
/// root.
pub(super) fn prefix_lengths(key: &[u8]) -> impl Iterator<Item = usize> + '_ {
    // Skip the leading separator, which does not terminate a component.
    let separators = key.iter().enumerate().skip(1);
    let inner = separators.filter(|(_, byte)| **byte == SEPARATOR).map(|(at, _)| at);
    let own = if key.is_empty() { None } else { Some(key.len()) };
    inner.chain(own)
}

/// Returns the length of the prefix of `key` that is its parent directory's key.
pub(super) fn directory_length(key: &[u8]) -> usize {
    key.iter().rposition(|byte| *byte == SEPARATOR).unwrap_or(0)
}

/// Returns the half-open key range of a node's descendants.
pub(super) fn descendant_range(key: &[u8]) -> (Vec<u8>, Vec<u8>) {
    ([key, &[SEPARATOR]].concat(), subtree_end(key))
}

/// Returns the smallest key that sorts after a node and all its descendants.
pub(super) fn subtree_end(key: &[u8]) -> Vec<u8> {
    [key, &[SEPARATOR + 1]].concat()
}
