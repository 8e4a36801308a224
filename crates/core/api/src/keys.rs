//! Ranges of the keys that begin with the same bytes, and keys as paths.

use bytes::Bytes;

/// Returns the first key behind all keys with the prefix, or a zero, which as the end of a range
/// means that there is none.
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        // No byte follows 255, so the one before it counts up instead.
        if let Some(next) = last.checked_add(1) {
            end.push(next);
            return end.into();
        }
    }
    Bytes::from_static(b"\0")
}

/// Returns `key` and `range_end` of a request for all keys with a prefix, which may be empty.
pub fn prefix_range(prefix: &[u8]) -> (Bytes, Bytes) {
    let key = if prefix.is_empty() { b"\0" } else { prefix };
    (Bytes::copy_from_slice(key), prefix_end(prefix))
}

/// Returns the offsets after each separator of a key, beyond its first `prefix_len` bytes. Without
/// a prefix, a leading separator is skipped: nobody wants to see `/` as the only directory.
///
/// # Panics
/// If the separator is empty.
pub fn directory_ends(
    key: &[u8],
    prefix_len: usize,
    separator: &[u8],
) -> impl Iterator<Item = usize> {
    let has_root = prefix_len == 0 && key.starts_with(separator);
    let mut end = if has_root { separator.len() } else { prefix_len.min(key.len()) };
    std::iter::from_fn(move || {
        let at = key[end..].windows(separator.len()).position(|window| window == separator)?;
        end += at + separator.len();
        Some(end)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ends_of_prefixes() {
        assert_eq!(prefix_end(b"a"), "b");
        assert_eq!(prefix_end(b"a\xff\xff"), "b");
        assert_eq!(prefix_end(b"\xff"), "\0");
    }
}
