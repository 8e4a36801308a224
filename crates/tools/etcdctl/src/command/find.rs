//! `find`: the keys below all paths that match a pattern.
//!
//! The pattern is compared part by part. The first part that does not match says where the next
//! match can be at the earliest, and the scan jumps there.

use bytes::Bytes;
use quoin_cli::exit::Exit;
use quoin_cli::output;
use quoin_cli::progress::{self, Measure};

use super::list::{Entry, FIRST_PAGE_KEYS, LIMIT, NAME, REV, SEPARATOR, is_like, place};
use super::scan::{PAGE_KEYS_MAX, Scan, Store};
use crate::action::{Action, Command, Invocation, group};
use crate::globals::Globals;
use crate::printer::json::Object;
use crate::printer::rows::Rows;

const HELP: &str = "\
Lists the keys that match a pattern, and all keys in directories that match it.

In each part of the pattern, * stands for any bytes and ? for one; neither matches a separator.
Directories that cannot match are not read. --name compares the last part of each key that is left.

$ find '/registry/*/kube-system'
/registry/pods/kube-system/dns
/registry/secrets/kube-system/token
";

pub(crate) const COMMAND: Command = Command {
    arguments: "[options] [pattern]",
    short: "Lists the keys that match a pattern",
    long: HELP,
    group: group::LOOKING,
    flags: &[SEPARATOR, NAME, LIMIT, REV],
    needs_whole_name: true,
    ..Command::new("find", Action::Find)
};

pub(super) async fn run(invocation: &Invocation) -> Result<(), Exit> {
    let (pattern, separator) = place(invocation)?;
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
        keys.retain(|key| is_like(parts(key, &separator).last().unwrap_or(key), name.as_bytes()));
        let entry = |path| Entry { path, is_directory: false };
        let entries: Vec<Entry> = keys.into_iter().take(left).map(entry).collect();
        output::with(|output| rows.write(output, &entries))?;
        left -= entries.len();
        page = if left == 0 { None } else { search.next().await? };
    }
    output::with(|output| rows.end(output, Object::new()))
}

struct Search<'a, S> {
    scan: Scan<'a, S>,
    pattern: Vec<&'a [u8]>,
    separator: &'a [u8],
}

impl<'a, S: Store> Search<'a, S> {
    fn new(store: &'a S, pattern: &'a [u8], separator: &'a [u8], revision: i64) -> Self {
        let mut scan = Scan::of_prefix(store, literal_head(pattern), revision);
        scan.page_keys = FIRST_PAGE_KEYS;
        let mut pattern: Vec<&[u8]> = parts(pattern, separator).collect();
        if let Some(last @ []) = pattern.last_mut() {
            *last = b"*";
        }
        Self { scan, pattern, separator }
    }

    /// Reads a page and returns its keys that match; none after the last page.
    async fn next(&mut self) -> Result<Option<Vec<Bytes>>, Exit> {
        let page = self.scan.page(true).await?;
        if page.is_empty() {
            return Ok(None);
        }
        progress::advance(page.len() as u64);
        let (mut keys, mut needed) = (Vec::new(), 0);
        for pair in page {
            match self.compare(&pair.key) {
                Verdict::Match => keys.push(pair.key),
                Verdict::Mismatch => needed += 1,
                Verdict::Seek(key) => self.scan.seek(key.into()),
                Verdict::Skip(length) => self.scan.skip(&pair.key[..length]),
            }
        }
        // Pages grow where no jump would have saved reading their keys.
        let needed = needed + keys.len() as i64;
        self.scan.page_keys = (needed * 4).clamp(FIRST_PAGE_KEYS, PAGE_KEYS_MAX);
        Ok(Some(keys))
    }

    fn compare(&self, key: &[u8]) -> Verdict {
        let (mut names, mut start) = (parts(key, self.separator), 0);
        for pattern in &self.pattern {
            let Some(name) = names.next() else { return Verdict::Mismatch };
            let end = start + name.len() + self.separator.len();
            if is_like(name, pattern) {
                start = end;
                continue;
            }
            let (head, rest) = (literal_head(pattern), &key[start..]);
            return if rest < head {
                Verdict::Seek([&key[..start], head].concat())
            } else if !rest.starts_with(head) {
                Verdict::Skip(start)
            } else if end <= key.len() {
                Verdict::Skip(end)
            } else {
                Verdict::Mismatch
            };
        }
        Verdict::Match
    }
}

/// Whether a key matches, and what follows for the keys after it.
enum Verdict {
    Match,
    Mismatch,
    /// No key before this one matches.
    Seek(Vec<u8>),
    /// No later key matches that shares this many bytes with the key.
    Skip(usize),
}

/// What stands before the first wildcard.
fn literal_head(pattern: &[u8]) -> &[u8] {
    pattern.split(|byte| b"*?".contains(byte)).next().unwrap_or_default()
}

fn parts<'a>(path: &'a [u8], separator: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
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
    use crate::command::fake::Fake;

    /// The keys that are found, and how many pages it takes.
    async fn find(store: &Fake, pattern: &str) -> (Vec<Bytes>, usize) {
        let mut search = Search::new(store, pattern.as_bytes(), b"/", 0);
        let mut pages = Vec::new();
        while let Some(keys) = search.next().await.unwrap() {
            pages.push(keys);
        }
        (pages.concat(), pages.len())
    }

    #[tokio::test]
    async fn jumps_miss_no_key() {
        let mut random = fastrand::Rng::with_seed(14);
        let mut word = |letters: &[u8]| -> String {
            let length = random.usize(1..7);
            (0..length).map(|_| char::from(*random.choice(letters).unwrap())).collect()
        };
        let store = Fake::default();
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
                    |part: &str| names.next().is_some_and(|it| is_like(it, part.as_bytes()));
                whole.split('/').all(is_next)
            });
            let expected: Vec<Bytes> = expected.cloned().collect();
            assert_eq!(find(&store, &pattern).await.0, expected, "{pattern}");
        }
    }

    #[tokio::test]
    async fn what_cannot_match_is_not_read() {
        let store = Fake::default();
        for number in 0..600 {
            store.put(&format!("/{}/{:03}/k", number % 2, number / 2), "");
        }
        let (keys, pages) = find(&store, "/*/150").await;
        assert_eq!(keys, ["/0/150/k", "/1/150/k"]);
        assert_eq!(pages, 4);
    }
}
