//! The terminal form of `tree`: branch lines, key counts and folded directories.
//!
//! The walk is depth first and holds one page for each open directory. It reads one entry ahead, to
//! know which is the last. Folded entries are never read: their keys are the directory's count
//! minus the counts that were shown.

use std::collections::VecDeque;

use bytes::Bytes;
use quoin_api::etcdserverpb::RangeRequest;
use quoin_api::keys::prefix_range;
use quoin_cli::exit::Exit;
use quoin_cli::plural::counted;

use super::{Entry, Listing, directory};
use crate::command::scan::{ClusterStore, read_error};
use crate::printer::rows::format_key;

const BRANCH: &str = "\u{251c}\u{2500}\u{2500} ";
const LAST_BRANCH: &str = "\u{2514}\u{2500}\u{2500} ";
const TRUNK: &str = "\u{2502}   ";
const NO_TRUNK: &str = "    ";

/// The settings of a walk.
#[derive(Debug)]
pub(super) struct BranchOptions {
    pub(super) separator: Vec<u8>,
    pub(super) depth: usize,
    /// The number of entries to show of the top directory.
    pub(super) top_fold: usize,
    /// The number of entries to show of every other directory.
    pub(super) fold: usize,
    /// The revision to read at, or 0. With 0, counts are read at the latest revision, because a
    /// count at a past revision visits every key.
    pub(super) revision: i64,
    pub(super) hex: bool,
}

/// A walk that yields one line at a time.
pub(super) struct BranchWalk<'a, S> {
    store: &'a S,
    options: BranchOptions,
    open: Vec<OpenDirectory<'a, S>>,
}

struct OpenDirectory<'a, S> {
    listing: Listing<'a, S>,
    entries: VecDeque<Entry>,
    /// The text before the branch of each entry.
    indent: String,
    /// The number of entries that may still be shown.
    entries_left: usize,
    /// The number of keys that no line has covered yet.
    keys_left: u64,
}

impl<'a, S: ClusterStore> BranchWalk<'a, S> {
    /// Starts a walk of the directory `given`, and returns it with its first line.
    pub(super) async fn start(
        store: &'a S,
        given: &[u8],
        options: BranchOptions,
    ) -> Result<(Self, String), Exit> {
        let mut walk = Self { store, options, open: Vec::new() };
        let BranchOptions { separator, revision, top_fold, .. } = &walk.options;
        let prefix = directory(given, separator);
        let mut listing = Listing::new(store, given, separator.clone(), 1, *revision);
        let entries = VecDeque::from(listing.next().await?);
        if let Some(key) = entries.front().filter(|entry| !entry.path.starts_with(&prefix)) {
            let line = format!("{}\n", walk.name(&key.path));
            return Ok((walk, line));
        }
        let keys_left = walk.count(&prefix).await?;
        let name = if prefix.is_empty() { ".".to_owned() } else { walk.name(&prefix) };
        let (indent, entries_left) = (String::new(), *top_fold);
        walk.open.push(OpenDirectory { listing, entries, indent, entries_left, keys_left });
        Ok((walk, format!("{name}  ({})\n", counted(keys_left, "key"))))
    }

    /// Returns the next line, or `None` after the last one.
    pub(super) async fn next(&mut self) -> Result<Option<String>, Exit> {
        while let Some(mut parent) = self.open.pop() {
            let Some(entry) = parent.entries.pop_front() else { continue };
            if parent.entries_left == 0 {
                let more = counted(parent.keys_left.max(1), "more key");
                return Ok(Some(format!("{}{LAST_BRANCH}... {more}\n", parent.indent)));
            }

            parent.entries_left -= 1;
            if parent.entries.is_empty() {
                parent.entries = parent.listing.next().await?.into();
            }

            let (branch, trunk) =
                if parent.entries.is_empty() { (LAST_BRANCH, NO_TRUNK) } else { (BRANCH, TRUNK) };
            let name = self.name(entry.path.get(parent.listing.paths.prefix_len..).unwrap_or(b""));
            let mut line = format!("{}{branch}{name}", parent.indent);

            let keys = if entry.is_directory { self.count(&entry.path).await? } else { 1 };
            parent.keys_left = parent.keys_left.saturating_sub(keys);
            let indent = parent.indent.clone() + trunk;
            let revision = parent.listing.revision();
            self.open.push(parent);
            if entry.is_directory {
                line += &format!("  ({})", counted(keys, "key"));
            }

            if entry.is_directory && self.open.len() < self.options.depth {
                let separator = self.options.separator.clone();
                let mut listing = Listing::new(self.store, &entry.path, separator, 1, revision);
                let entries = listing.next().await?.into();
                let entries_left = self.options.fold;
                let keys_left = keys;
                self.open.push(OpenDirectory { listing, entries, indent, entries_left, keys_left });
            }
            return Ok(Some(line + "\n"));
        }
        Ok(None)
    }

    async fn count(&self, prefix: &[u8]) -> Result<u64, Exit> {
        let (key, range_end): (Bytes, Bytes) = prefix_range(prefix);
        let revision = self.options.revision.max(0);
        let request =
            RangeRequest { key, range_end, revision, count_only: true, ..RangeRequest::default() };
        let response = self.store.range(request).await;
        Ok(u64::try_from(response.map_err(|error| read_error(error, revision))?.count).unwrap_or(0))
    }

    /// Formats a path segment. It is empty for a key that equals its directory's prefix.
    fn name(&self, segment: &[u8]) -> String {
        match segment {
            [] => "\"\"".to_owned(),
            _ => String::from_utf8_lossy(&format_key(segment, self.options.hex)).into_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::fake::FakeStore;

    /// Returns the tree, with ASCII branches.
    async fn draw(store: &FakeStore, given: &str, depth: usize, revision: i64) -> String {
        let separator = b"/".to_vec();
        let options =
            BranchOptions { separator, depth, top_fold: 9, fold: 2, revision, hex: false };
        let (mut walk, mut text) =
            BranchWalk::start(store, given.as_bytes(), options).await.expect("the store responds");
        while let Some(line) = walk.next().await.expect("the store responds") {
            text += &line;
        }
        text.replace(BRANCH, "+ ").replace(LAST_BRANCH, "` ").replace(TRUNK, "| ")
    }

    #[tokio::test]
    async fn large_directories_are_folded() {
        let store = FakeStore::default();
        for key in ["/a/", "/a/x", "/c/d/e", "/f"] {
            store.put(key, "");
        }
        for number in 0..50 {
            store.put(&format!("/b/{number:02}"), "");
        }
        let expected = "\
/  (54 keys)
+ a/  (2 keys)
| + \"\"
| ` x
+ b/  (50 keys)
| + 00
| + 01
| ` ... 48 more keys
+ c/  (1 key)
| ` d/  (1 key)
|     ` e
` f
";
        assert_eq!(draw(&store, "/", 64, 0).await, expected);
        assert_eq!(draw(&store, "", 1, 3).await, ".  (2 keys)\n` /a/  (2 keys)\n");
        assert_eq!(draw(&store, "/f", 64, 0).await, "/f\n");
        assert_eq!(draw(&store, "/none", 64, 0).await, "/none/  (0 keys)\n");
    }
}
