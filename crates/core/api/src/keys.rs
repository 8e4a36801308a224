//! Helpers for key prefixes and for treating keys as paths.

use bytes::Bytes;

/// Returns the exclusive `range_end` that covers all keys with `prefix`. If no such key exists,
/// returns `\0`, which means "no upper bound".
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        // A trailing 0xff cannot be incremented, so drop it and carry into the previous byte.
        if let Some(next) = last.checked_add(1) {
            end.push(next);
            return end.into();
        }
    }
    Bytes::from_static(b"\0")
}

/// Returns the `key` and `range_end` that select all keys with `prefix`, which may be empty.
pub fn prefix_range(prefix: &[u8]) -> (Bytes, Bytes) {
    let key = if prefix.is_empty() { b"\0" } else { prefix };
    (Bytes::copy_from_slice(key), prefix_end(prefix))
}

/// Returns the offset just past each `separator` in `key`, skipping the first `prefix_len` bytes.
/// With no prefix, a leading separator is skipped so that `/` does not appear as the only
/// directory.
///
/// # Panics
/// Panics if `separator` is empty.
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
    fn prefix_end_increments_last_byte_below_0xff() {
        assert_eq!(prefix_end(b"a"), "b");
        assert_eq!(prefix_end(b"a\xff\xff"), "b");
        assert_eq!(prefix_end(b"\xff"), "\0");
    }
}
