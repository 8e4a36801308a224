//! `find`: lists the keys at or under every path that matches a glob pattern.
//!
//! Keys are matched segment by segment. The first mismatching segment determines the earliest key
//! that could match next, and the scan seeks to it.

use bytes::Bytes;
use quoin_cli::exit::Exit;
use quoin_cli::output;
use quoin_cli::progress::{self, Measure};

use super::list::{
    Entry, FIRST_PAGE_KEYS, LIMIT, NAME, REV, SEPARATOR, directory_and_separator, glob_matches,
};
use super::scan::{ClusterStore, PAGE_KEYS_MAX, Scan};
use crate::action::{CtlAction, CtlCommand, CtlInvocation, group};
use crate::globals::Globals;
use crate::printer::json::JsonObjectBuilder;
use crate::printer::rows::Rows;

const HELP: &str = "\
Lists the keys that match a pattern, and all keys in directories that match it.

In each path segment of the pattern, * matches any sequence of bytes and ? matches one byte; neither
matches the separator. Directories that cannot match are skipped. --name further filters the results
by their last segment.

$ find '/registry/*/kube-system'
/registry/pods/kube-system/dns
/registry/secrets/kube-system/token
";

pub(crate) const COMMAND: CtlCommand = CtlCommand {
    arguments: "[options] [pattern]",
    short: "Lists the keys that match a pattern",
    long: HELP,
    group: group::INSPECTION,
    flags: &[SEPARATOR, NAME, LIMIT, REV],
    exact_match_only: true,
    ..CtlCommand::new("find", CtlAction::Find)
};

pub(super) async fn run(invocation: &CtlInvocation) -> Result<(), Exit> {
    let (pattern, separator) = directory_and_separator(invocation)?;
    let flags = &invocation.flags;
    let name = if flags.is_set("name") { flags.text("name") } else { "*".to_owned() };
    let limit = usize::try_from(flags.int("limit")).ok().filter(|&limit| limit > 0);

    let globals = Globals::read(invocation).await?;
    let mut rows = Rows::new("entries", globals.printer)?;
    let client = globals.client().await?;
    let mut search = Search::new(&client, &pattern, &separator, flags.int("rev"));
    let _progress = rows.progress("searching", Measure::Keys);

    let mut page = search.next().await?;
    output::with(|output| rows.begin(output, search.scan.revision()))?;

    let mut left = limit.unwrap_or(usize::MAX);
    while let Some(mut keys) = page {
        keys.retain(|key| {
            glob_matches(segments(key, &separator).last().unwrap_or(key), name.as_bytes())
        });
        let entry = |path| Entry { path, is_directory: false };
        let entries: Vec<Entry> = keys.into_iter().take(left).map(entry).collect();
        output::with(|output| rows.write(output, &entries))?;
        left -= entries.len();
        page = if left == 0 { None } else { search.next().await? };
    }

    output::with(|output| rows.end(output, JsonObjectBuilder::new()))
}

struct Search<'a, S> {
    scan: Scan<'a, S>,
    pattern: Vec<&'a [u8]>,
    separator: &'a [u8],
}

impl<'a, S: ClusterStore> Search<'a, S> {
    fn new(store: &'a S, pattern: &'a [u8], separator: &'a [u8], revision: i64) -> Self {
        let mut scan = Scan::of_prefix(store, literal_prefix(pattern), revision);
        scan.page_keys = FIRST_PAGE_KEYS;
        let mut pattern: Vec<&[u8]> = segments(pattern, separator).collect();
        if let Some(last @ []) = pattern.last_mut() {
            *last = b"*";
        }
        Self { scan, pattern, separator }
    }

    /// Reads a page and returns its matching keys, or `None` after the last page.
    async fn next(&mut self) -> Result<Option<Vec<Bytes>>, Exit> {
        let page = self.scan.page(true).await?;
        if page.is_empty() {
            return Ok(None);
        }
        progress::advance(page.len() as u64);
        let (mut keys, mut needed) = (Vec::new(), 0);
        for pair in page {
            match self.compare(&pair.key) {
                KeyMatch::Match => keys.push(pair.key),
                KeyMatch::Mismatch => needed += 1,
                KeyMatch::Seek(key) => self.scan.seek(key.into()),
                KeyMatch::Skip(length) => self.scan.skip(&pair.key[..length]),
            }
        }
        // Size the next page by the number of keys in this one that a seek could not have skipped.
        let needed = needed + keys.len() as i64;
        self.scan.page_keys = (needed * 4).clamp(FIRST_PAGE_KEYS, PAGE_KEYS_MAX);
        Ok(Some(keys))
    }

    fn compare(&self, key: &[u8]) -> KeyMatch {
        let mut names = segments(key, self.separator);
        let mut start = 0;
        for pattern in &self.pattern {
            let Some(name) = names.next() else { return KeyMatch::Mismatch };
            let end = start + name.len() + self.separator.len();
            if glob_matches(name, pattern) {
                start = end;
                continue;
            }

            let head = literal_prefix(pattern);
            let rest = &key[start..];
            return if rest < head {
                KeyMatch::Seek([&key[..start], head].concat())
            } else if !rest.starts_with(head) {
                KeyMatch::Skip(start)
            } else if end <= key.len() {
                KeyMatch::Skip(end)
            } else {
                KeyMatch::Mismatch
            };
        }
        KeyMatch::Match
    }
}

/// The result of matching a key, including how far the scan can skip ahead.
enum KeyMatch {
    Match,
    Mismatch,
    /// A mismatch. The next possible match is at or after this key.
    Seek(Vec<u8>),
    /// A mismatch. No later key that shares this many leading bytes with it can match.
    Skip(usize),
}

/// Returns the part of `pattern` before the first wildcard.
fn literal_prefix(pattern: &[u8]) -> &[u8] {
    pattern.split(|byte| b"*?".contains(byte)).next().unwrap_or_default()
}

fn segments<'a>(path: &'a [u8], separator: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
    let mut rest = Some(path);
    std::iter::from_fn(move || {
        let path = rest?;
        let at = path.windows(separator.len()).position(|window| window == separator);
        rest = at.map(|at| &path[at + separator.len()..]);
        Some(&path[..at.unwrap_or(path.len())])
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::fake::FakeStore;

    /// Returns the matching keys and the number of pages read.
    async fn find(store: &FakeStore, pattern: &str) -> (Vec<Bytes>, usize) {
        let mut search = Search::new(store, pattern.as_bytes(), b"/", 0);
        let mut pages = Vec::new();
        while let Some(keys) = search.next().await.unwrap() {
            pages.push(keys);
        }
        (pages.concat(), pages.len())
    }

    #[tokio::test]
    async fn seeking_misses_no_match() {
        let mut random = fastrand::Rng::with_seed(14);
        let mut word = |letters: &[u8]| -> String {
            let length = random.usize(1..7);
            (0..length).map(|_| char::from(*random.choice(letters).unwrap())).collect()
        };
        let store = FakeStore::default();
        for _ in 0..300 {
            store.put(&word(b"ab-//"), "");
        }
        let all = store.values(store.revision());
        for _ in 0..300 {
            let pattern = word(b"ab-//**?");
            let whole =
                if pattern.ends_with('/') { format!("{pattern}*") } else { pattern.clone() };
            let expected = all.keys().filter(|key| {
                let mut names = key.split(|byte| *byte == b'/');
                let is_next =
                    |part: &str| names.next().is_some_and(|it| glob_matches(it, part.as_bytes()));
                whole.split('/').all(is_next)
            });
            let expected: Vec<Bytes> = expected.cloned().collect();
            assert_eq!(find(&store, &pattern).await.0, expected, "{pattern}");
        }
    }

    #[tokio::test]
    async fn non_matching_directories_are_skipped() {
        let store = FakeStore::default();
        for number in 0..600 {
            store.put(&format!("/{}/{:03}/k", number % 2, number / 2), "");
        }
        let (keys, pages) = find(&store, "/*/150").await;
        assert_eq!(keys, ["/0/150/k", "/1/150/k"]);
        assert_eq!(pages, 4);
    }
}
