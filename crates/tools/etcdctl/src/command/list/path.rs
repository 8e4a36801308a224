//! Keys as paths: where their parts end, and how names are compared with a pattern.

use bytes::Bytes;
use quoin_api::keys::directory_ends;

use super::Entry;

/// How keys below a prefix are split.
#[derive(Clone, Debug)]
pub(in crate::command) struct Paths {
    pub(in crate::command) prefix_len: usize,
    /// Never empty.
    pub(in crate::command) separator: Vec<u8>,
    /// Levels that are opened; what is deeper belongs to a directory of the last one.
    pub(in crate::command) depth: usize,
}

/// Returns what all keys of a directory begin with.
pub(in crate::command) fn directory(given: &[u8], separator: &[u8]) -> Vec<u8> {
    let mut prefix = given.to_vec();
    if !given.is_empty() && !given.ends_with(separator) {
        prefix.extend(separator);
    }
    prefix
}

impl Paths {
    /// Returns the key, or the directory at the deepest level that it belongs to.
    pub(in crate::command) fn entry(&self, key: &Bytes) -> Entry {
        let level = self.depth.saturating_sub(1);
        match directory_ends(key, self.prefix_len, &self.separator).nth(level) {
            Some(end) => Entry { path: key.slice(..end), is_directory: true },
            None => Entry { path: key.clone(), is_directory: false },
        }
    }

    /// Returns where the parts of a path end, the directory that is listed first.
    pub(super) fn ends(&self, path: &[u8]) -> Vec<usize> {
        let mut ends: Vec<usize> =
            (self.prefix_len > 0).then_some(self.prefix_len).into_iter().collect();
        ends.extend(directory_ends(path, self.prefix_len, &self.separator));
        if ends.last() != Some(&path.len()) {
            ends.push(path.len());
        }
        ends
    }

    /// Returns the last part of a path, without its separator.
    pub(super) fn name<'a>(&self, entry: &'a Entry) -> &'a [u8] {
        let path = &entry.path[..];
        let path = path.strip_suffix(&self.separator[..]).unwrap_or(path);
        let width = self.separator.len();
        let start = path.windows(width).rposition(|window| window == self.separator);
        start.map_or(path, |start| &path[start + width..])
    }
}

/// Whether a name is like a pattern, in which `*` stands for any bytes and `?` for one.
pub(in crate::command) fn is_like(name: &[u8], pattern: &[u8]) -> bool {
    let (mut at, mut next) = (0, 0);
    // Where to try again: the last star, and how much of the name it stands for.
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
                let Some((behind, used)) = star else {
                    return false;
                };
                star = Some((behind, used + 1));
                (at, next) = (used + 1, behind + 1);
            }
        }
    }
    pattern[next..].iter().all(|&byte| byte == b'*')
}
