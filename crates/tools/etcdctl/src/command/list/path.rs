//! Splits keys into path segments and matches names against glob patterns.

use bytes::Bytes;
use quoin_api::keys::directory_ends;

/// A listed key, or a directory whose contents are not listed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::command) struct Entry {
    /// The key, or the directory's prefix.
    pub(in crate::command) path: Bytes,
    pub(in crate::command) is_directory: bool,
}

/// The rules for splitting the keys under a prefix into directory entries.
#[derive(Clone, Debug)]
pub(in crate::command) struct PathSplitter {
    pub(in crate::command) prefix_len: usize,
    /// The path separator. Never empty.
    pub(in crate::command) separator: Vec<u8>,
    /// The number of levels to expand. Deeper keys are grouped into a directory at the last level.
    pub(in crate::command) depth: usize,
}

/// Returns the key prefix of a directory: `given` with a trailing separator, unless it is empty.
pub(in crate::command) fn directory(given: &[u8], separator: &[u8]) -> Vec<u8> {
    let mut prefix = given.to_vec();
    if !given.is_empty() && !given.ends_with(separator) {
        prefix.extend(separator);
    }
    prefix
}

impl PathSplitter {
    /// Returns the entry for `key`: the key itself, or its directory at the depth limit.
    pub(in crate::command) fn entry(&self, key: &Bytes) -> Entry {
        let level = self.depth.saturating_sub(1);
        match directory_ends(key, self.prefix_len, &self.separator).nth(level) {
            Some(end) => Entry { path: key.slice(..end), is_directory: true },
            None => Entry { path: key.clone(), is_directory: false },
        }
    }

    /// Returns the end offset of each segment of `path`. The listed directory counts as the first
    /// segment.
    pub(super) fn ends(&self, path: &[u8]) -> Vec<usize> {
        let mut ends: Vec<usize> =
            (self.prefix_len > 0).then_some(self.prefix_len).into_iter().collect();
        ends.extend(directory_ends(path, self.prefix_len, &self.separator));
        if ends.last() != Some(&path.len()) {
            ends.push(path.len());
        }
        ends
    }

    /// Returns the last segment of the entry's path, without a trailing separator.
    pub(super) fn name<'a>(&self, entry: &'a Entry) -> &'a [u8] {
        let path = &entry.path[..];
        let path = path.strip_suffix(&self.separator[..]).unwrap_or(path);
        let width = self.separator.len();
        let start = path.windows(width).rposition(|window| window == self.separator);
        start.map_or(path, |start| &path[start + width..])
    }
}

/// Returns whether `name` matches a glob `pattern`, where `*` matches any bytes and `?` one byte.
pub(in crate::command) fn glob_matches(name: &[u8], pattern: &[u8]) -> bool {
    let (mut at, mut next) = (0, 0);
    // The backtracking point: the index of the last `*`, and the offset in `name` up to which it
    // has matched.
    let mut star: Option<(usize, usize)> = None;
    while at < name.len() {
        match pattern.get(next) {
            Some(b'*') => {
                star = Some((next, at));
                next += 1;
            }
            Some(&byte) if byte == b'?' || byte == name[at] => {
                at += 1;
                next += 1;
            }
            Some(_) | None => {
                let Some((star_index, used)) = star else {
                    return false;
                };
                star = Some((star_index, used + 1));
                (at, next) = (used + 1, star_index + 1);
            }
        }
    }
    pattern[next..].iter().all(|&byte| byte == b'*')
}
