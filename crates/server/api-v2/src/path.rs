//! Decodes and normalizes request paths like etcd's HTTP router.
//!
//! A path is percent-decoded first and then cleaned. A request with an unclean path is redirected,
//! so no handler sees `..` or `//`.

use quoin_gocompat::{canonical_path, clean_path, escape_path, unescape};

/// The store directory that holds client keys.
pub(super) const KEYS_PREFIX: &str = "/1";

/// Percent-decodes a path. Returns `None` if an escape is malformed.
pub fn decode(raw: &str) -> Option<Vec<u8>> {
    unescape(raw.as_bytes(), false).ok()
}

/// Joins `path` to the clean path `prefix` and cleans the result.
pub(super) fn join(prefix: &str, path: &[u8]) -> Vec<u8> {
    let mut joined = Vec::with_capacity(prefix.len() + 1 + path.len());
    joined.extend_from_slice(prefix.as_bytes());
    joined.push(b'/');
    joined.extend_from_slice(path);
    clean_path(&joined)
}

/// Returns the redirect target for an unclean path, or `None` if the path is clean. Keeps a
/// trailing slash.
pub fn redirect(path: &[u8], query: Option<&str>) -> Option<String> {
    if is_clean(path) {
        return None;
    }
    let wanted = canonical_path(path);
    if wanted == path {
        return None;
    }
    let mut location = escape_path(&wanted);
    if let Some(query) = query {
        location.push('?');
        location.push_str(query);
    }
    Some(location)
}

/// Returns whether `path` is absolute and has no `.`, `..` or empty segment. A trailing slash is
/// allowed.
fn is_clean(path: &[u8]) -> bool {
    let Some(inner) = path.strip_prefix(b"/") else { return false };
    let inner = inner.strip_suffix(b"/").unwrap_or(inner);
    path.len() == 1
        || inner.split(|byte| *byte == b'/').all(|part| !matches!(part, b"" | b"." | b".."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_clean_agrees_with_clean() {
        for path in
            ["/", "/a", "/a/", "/a/b.c/..d", "", "a", "//", "/a//", "/./a", "/a/..", "/a//b"]
        {
            let path = path.as_bytes();
            assert_eq!(is_clean(path), canonical_path(path) == path, "{path:?}");
        }
    }

    #[test]
    fn percent_escapes_are_decoded() {
        assert_eq!(decode("/a%20b%2Fc+d"), Some(b"/a b/c+d".to_vec()));
        assert_eq!(decode("/%ff"), Some(vec![b'/', 0xff]));
        assert_eq!(decode("/%z1"), None);
        assert_eq!(unescape(b"a+b%2", true), Err(&b"%2"[..]));
        assert_eq!(unescape(b"a+b", true), Ok(b"a b".to_vec()));
    }

    #[test]
    fn unclean_path_is_redirected() {
        let check = |path: &str, query: Option<&str>, location: Option<&str>| {
            assert_eq!(redirect(path.as_bytes(), query).as_deref(), location, "{path}");
        };
        check("/v2/keys", None, None);
        check("/v2/keys/", None, None);
        check("/", None, None);
        check("//v2/keys/a b?", Some("x=1"), Some("/v2/keys/a%20b%3F?x=1"));
        check("/v2/./keys/../auth//", None, Some("/v2/auth/"));
        check("/..", None, Some("/"));
    }

    #[test]
    fn join_cleans_the_prefixed_key() {
        assert_eq!(join("/1", b""), b"/1");
        assert_eq!(join("/1", b"/"), b"/1");
        assert_eq!(join("/1", b"/a/b/"), b"/1/a/b");
    }
}
