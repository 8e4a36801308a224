//! A short, sorted, prefix-compressed list of keys in one buffer.

use std::cmp::Ordering;

/// Growth steps for the list's buffers. They waste less memory than doubling.
const GROW_KEYS: usize = 8;
const GROW_BYTES: usize = 1024;

/// A prefix-compressed list of sorted keys. Callers keep the keys unique by searching before they
/// insert.
#[derive(Clone, Debug, Default)]
pub(crate) struct PackedKeys {
    /// The common prefix, followed by each key's suffix in order.
    bytes: Vec<u8>,
    /// Length of the prefix that all keys share.
    prefix_len: u32,
    /// End offset of each suffix in `bytes`.
    ends: Vec<u32>,
}

impl PackedKeys {
    /// Packs `keys`, which must be sorted.
    pub(crate) fn pack(keys: &[Vec<u8>]) -> Self {
        debug_assert!(keys.is_sorted_by(|left, right| left < right), "keys are unique and ascend");
        let (Some(first), Some(last)) = (keys.first(), keys.last()) else {
            return Self::default();
        };

        // The keys are sorted, so the common prefix of the first and last is common to all.
        let shared = common_prefix(first, last);
        let suffixes: usize = keys.iter().map(|key| key.len() - shared).sum();
        let mut packed = Self {
            bytes: Vec::with_capacity(shared + suffixes),
            prefix_len: offset(shared),
            ends: Vec::with_capacity(keys.len()),
        };

        packed.bytes.extend_from_slice(&first[..shared]);
        for key in keys {
            packed.bytes.extend_from_slice(&key[shared..]);
            packed.ends.push(offset(packed.bytes.len()));
        }
        packed
    }

    pub(crate) fn len(&self) -> usize {
        self.ends.len()
    }

    /// Returns the packed size of the keys in bytes.
    pub(crate) fn size(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the packed size in bytes after inserting `key`, which may shorten the common prefix.
    pub(crate) fn size_with(&self, key: &[u8]) -> usize {
        if self.ends.is_empty() {
            return key.len();
        }

        let shared = common_prefix(self.prefix(), key);
        self.unpacked_size() + key.len() - shared * self.len()
    }

    /// Returns the packed size in bytes of the concatenation of both lists.
    pub(crate) fn joint_size(left: &Self, right: &Self) -> usize {
        if left.ends.is_empty() || right.ends.is_empty() {
            return left.size() + right.size();
        }

        let shared = common_prefix(&left.key(0), &right.key(right.len() - 1));
        let others = left.len() + right.len() - 1;
        left.unpacked_size() + right.unpacked_size() - shared * others
    }

    /// Returns the total size of the keys without prefix compression.
    fn unpacked_size(&self) -> usize {
        self.size() + self.prefix_len as usize * self.len().saturating_sub(1)
    }

    /// Binary-searches for `key`. Returns `Ok` with its position, or `Err` with the insertion
    /// point.
    pub(crate) fn search(&self, key: &[u8]) -> Result<usize, usize> {
        let prefix = self.prefix();
        // A key without the common prefix sorts before or after all keys in the list.
        let Some(rest) = key.strip_prefix(prefix) else {
            let below = key.cmp(prefix) == Ordering::Less;
            return Err(if below { 0 } else { self.len() });
        };

        let wanted = head(rest, rest.len()).unwrap_or_else(|| short_head(rest));
        let mut low = 0;
        let mut high = self.len();
        while low < high {
            let middle = low + (high - low) / 2;
            let start = self.start(middle);
            let end = self.ends[middle] as usize;
            // Hot path for every read and write: compare the first eight bytes as an integer, which
            // usually decides.
            let order = match head(&self.bytes[start..], end - start) {
                Some(head) if head != wanted => head.cmp(&wanted),
                Some(_) | None => self.bytes[start..end].cmp(rest),
            };
            match order {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return Ok(middle),
                Ordering::Greater => high = middle,
            }
        }
        Err(low)
    }

    /// Returns the number of keys less than `key`.
    pub(crate) fn lower_bound(&self, key: &[u8]) -> usize {
        match self.search(key) {
            Ok(at) | Err(at) => at,
        }
    }

    /// Returns the number of keys less than or equal to `key`.
    pub(crate) fn upper_bound(&self, key: &[u8]) -> usize {
        match self.search(key) {
            Ok(at) => at + 1,
            Err(at) => at,
        }
    }

    /// Inserts `key` at position `at`, which must be the insertion point returned by `search`.
    pub(crate) fn insert(&mut self, at: usize, key: &[u8]) {
        // The first key is stored entirely as the prefix. Later inserts shorten the prefix as
        // needed.
        if self.ends.is_empty() {
            self.bytes = key.to_vec();
            self.prefix_len = offset(key.len());
            self.ends = vec![self.prefix_len];
            return;
        }

        let shared = common_prefix(self.prefix(), key);
        self.shorten_prefix(shared);
        let suffix = &key[shared..];
        let start = self.start(at);

        // Grow in small steps instead of doubling. There is one list per leaf, so spare capacity
        // adds up to a significant share of memory.
        if self.bytes.capacity() - self.bytes.len() < suffix.len() {
            self.bytes.reserve_exact(suffix.len().max(GROW_BYTES.min(suffix.len() * GROW_KEYS)));
        }
        self.bytes.splice(start..start, suffix.iter().copied());

        if self.ends.len() == self.ends.capacity() {
            self.ends.reserve_exact(GROW_KEYS);
        }
        self.ends.insert(at, offset(start));
        for end in &mut self.ends[at..] {
            *end = offset(*end as usize + suffix.len());
        }
    }

    /// Removes the key at `at`.
    pub(crate) fn remove(&mut self, at: usize) {
        let start = self.start(at);
        let length = self.ends[at] as usize - start;
        self.bytes.drain(start..start + length);

        self.ends.remove(at);
        for end in &mut self.ends[at..] {
            *end = offset(*end as usize - length);
        }

        if self.ends.is_empty() {
            *self = Self::default();
        }
    }

    /// Removes and returns the keys from position `at` on.
    pub(crate) fn split_off(&mut self, at: usize) -> Self {
        // Repack both halves, since each may have a longer common prefix than the whole.
        let keys = self.to_keys();
        *self = Self::pack(&keys[..at]);
        Self::pack(&keys[at..])
    }

    /// Concatenates two lists. All keys of `right` must be greater than those of `left`.
    pub(crate) fn concat(left: &Self, right: &Self) -> Self {
        let mut keys = left.to_keys();
        keys.extend(right.to_keys());
        Self::pack(&keys)
    }

    /// Returns a copy of the key at position `at`.
    pub(crate) fn key(&self, at: usize) -> Vec<u8> {
        [self.prefix(), self.suffix(at)].concat()
    }

    /// Returns the length in bytes of the key at position `at`.
    pub(crate) fn key_len(&self, at: usize) -> usize {
        self.prefix().len() + self.suffix(at).len()
    }

    fn to_keys(&self) -> Vec<Vec<u8>> {
        (0..self.len()).map(|at| self.key(at)).collect()
    }

    pub(super) fn prefix(&self) -> &[u8] {
        &self.bytes[..self.prefix_len as usize]
    }

    /// Returns the offset in `bytes` of the suffix of key `at`. The common prefix comes first.
    fn start(&self, at: usize) -> usize {
        match at.checked_sub(1) {
            Some(before) => self.ends[before] as usize,
            None => self.prefix_len as usize,
        }
    }

    pub(super) fn suffix(&self, at: usize) -> &[u8] {
        &self.bytes[self.start(at)..self.ends[at] as usize]
    }

    /// Shortens the common prefix to `shared` bytes, moving the rest of it into each suffix.
    fn shorten_prefix(&mut self, shared: usize) {
        let prefix_len = self.prefix_len as usize;
        if shared == prefix_len {
            return;
        }

        // The prefix grows again only when the leaf is split or merged. Extending it on removal
        // would repack the leaf every time.
        let moved = prefix_len - shared;
        let mut bytes = Vec::with_capacity(self.bytes.len() + moved * self.len());
        let mut ends = Vec::with_capacity(self.ends.capacity());

        bytes.extend_from_slice(&self.bytes[..shared]);
        for at in 0..self.len() {
            bytes.extend_from_slice(&self.bytes[shared..prefix_len]);
            bytes.extend_from_slice(self.suffix(at));
            ends.push(offset(bytes.len()));
        }

        *self = Self { bytes, prefix_len: offset(shared), ends };
    }
}

/// Returns the shortest key that is greater than `left` and at most `right`.
pub(crate) fn separator(left: &[u8], right: &[u8]) -> Vec<u8> {
    debug_assert!(left < right, "keys are ascending");
    right[..right.len().min(common_prefix(left, right) + 1)].to_vec()
}

/// Returns the first eight bytes of a key as a big-endian integer, zero-padded if the key's
/// `length` is less. `bytes` starts with the key and may extend past it. Returns `None` if `bytes`
/// is shorter than eight.
fn head(bytes: &[u8], length: usize) -> Option<u64> {
    let word = u64::from_be_bytes(*bytes.first_chunk()?);
    Some(if length < 8 { word & !(u64::MAX >> (8 * length)) } else { word })
}

/// Returns a key shorter than eight bytes as a zero-padded big-endian integer.
fn short_head(key: &[u8]) -> u64 {
    key.iter().zip(1_u32..).fold(0, |head, (&byte, at)| head | u64::from(byte) << (64 - 8 * at))
}

fn common_prefix(left: &[u8], right: &[u8]) -> usize {
    left.iter().zip(right).take_while(|(left, right)| left == right).count()
}

/// Converts a buffer offset to 32 bits. It always fits, because leaves split at a far smaller size
/// and the message size limits a single key.
fn offset(at: usize) -> u32 {
    u32::try_from(at).expect("a leaf holds less than 4 GiB of keys")
}
