//! MVCC revisions, and the limits of revisions and versions.
//!
//! A restore or an imported file can start a store at any revision or version, so both can reach
//! their limits.

/// The highest main revision. Loaders reject a higher one and apply stops writing at it, so the
/// revision after a stored one always fits in an `i64`.
pub(crate) const MAX_REVISION: i64 = i64::MAX - 1;
/// The highest version of a key. Further puts keep this version.
pub(crate) const MAX_VERSION: i64 = i64::MAX - 1;

/// Returns the main revision after `main`, which is at most [`MAX_REVISION`].
pub(crate) fn next_main(main: i64) -> i64 {
    main.checked_add(1).expect("a stored revision is at most MAX_REVISION")
}

/// Returns the main revision before `main`, which is a stored revision.
pub(crate) fn previous_main(main: i64) -> i64 {
    main.checked_sub(1).expect("a stored revision is not negative")
}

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

    /// Returns the lowest revision that is greater than this one.
    pub(crate) fn next(self) -> Self {
        match self.sub.checked_add(1) {
            Some(sub) => Self { sub, ..self },
            None => Self::first_of(next_main(self.main)),
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_sub_revision_is_followed_by_the_next_main_revision() {
        assert_eq!(Revision { main: 7, sub: 0 }.next(), Revision { main: 7, sub: 1 });
        assert_eq!(Revision { main: 7, sub: u32::MAX }.next(), Revision::first_of(8));
    }
}
