//! MVCC revisions.

/// Identifies one key change. The main revision counts the requests that modified keys, and the sub
/// revision counts the changes within one request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Revision {
    /// The revision of the request, as clients see it. The first write to a new store gets 2.
    pub main: i64,
    /// The zero-based index of the change within the request.
    pub sub: u32,
}

impl Revision {
    /// Returns the revision of the first change in main revision `main`.
    pub fn first_of(main: i64) -> Self {
        Self { main, sub: 0 }
    }

    /// Encodes the revision as a key of etcd's `key` bucket: the big-endian main revision, `_`, the
    /// big-endian sub revision, and a trailing `t` for a tombstone. KV hashes cover these bytes.
    pub(crate) fn row_key(self, tombstone: bool) -> RowKey {
        let mut bytes = [0; 18];
        bytes[..8].copy_from_slice(&self.main.to_be_bytes());
        bytes[8] = b'_';
        // etcd's format uses eight bytes for the sub revision, although `sub` has only four.
        bytes[9..17].copy_from_slice(&u64::from(self.sub).to_be_bytes());
        bytes[17] = b't';
        RowKey { bytes, length: if tombstone { 18 } else { 17 } }
    }
}

/// A revision encoded as a key of etcd's `key` bucket. See [`Revision::row_key`].
pub(crate) struct RowKey {
    bytes: [u8; 18],
    length: usize,
}

impl RowKey {
    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.length]
    }
}
