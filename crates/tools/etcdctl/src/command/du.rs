//! `du`: reports the key count and size of each entry of a directory.
//!
//! A quoin member computes the totals itself. With any other server, or at a past revision, the
//! client reads every key under the directory page by page, and the history size is unknown.
//!
//! The sizes are logical. They exclude on-disk overhead such as the WAL and indexes.

mod ranking;

use bytes::Bytes;
use quoin_api::mvccpb::KeyValue;
use quoin_api::quoinpb::{UsageEntry, UsageRequest};
use quoin_cli::exit::Exit;
use quoin_cli::flags::Flag;
use quoin_cli::output;
use quoin_cli::progress::{self, Measure};
use quoin_client::{Client, Code};
use quoin_gocompat::size;

use super::list::{PathSplitter, directory, directory_and_separator, is_pretty, parse_depth};
use super::scan::{ClusterStore, PAGE_KEYS_MAX, Scan};
use crate::action::{CtlAction, CtlCommand, CtlInvocation, group};
use crate::errors::rpc_error;
use crate::globals::Globals;
use crate::printer::json::{JsonObjectBuilder, base64};
use crate::printer::rows::{Rows, StreamedRow, format_key};
use ranking::{ENTRIES_MAX, Ranking};

static FLAGS: &[Flag] = &[
    Flag::text("separator", "separator between the path segments of a key").with_default("/"),
    Flag::int("depth", "number of directory levels to report (0 means 1)"),
    Flag::bool("human-readable", "print sizes with units"),
    Flag::int("rev", "revision to read at (0 means the latest)"),
    Flag::text("sort", "order of the entries: size, history, keys or name"),
    Flag::int("limit", "show only this many entries, by default the largest (0 means all)"),
    Flag::bool("pretty", "print a table of the largest entries (the default on a terminal)"),
];

const HELP: &str = "\
Shows the key count and size of each entry of a directory.

On a terminal, it prints a table of the 20 largest entries. Otherwise it prints all entries by name,
in four tab-separated columns: the bytes of keys and values, the bytes of uncompacted history, the
number of keys, and the entry. The last line is the total.

A quoin member computes the sizes without reading values. With etcd, through a gRPC proxy, or with
--rev, the command reads all values and shows the history size as '-'.

$ du /registry
2340127\t901220\t1200\t/registry/pods/
81920\t0\t40\t/registry/services/
2422047\t901220\t1240\t/registry/
";

pub(crate) const COMMAND: CtlCommand = CtlCommand {
    arguments: "[options] [directory]",
    short: "Shows the key count and size of each entry of a directory",
    long: HELP,
    group: group::INSPECTION,
    flags: FLAGS,
    exact_match_only: true,
    ..CtlCommand::new("du", CtlAction::Du)
};

/// The key limit of the first page. It is small because the value sizes are still unknown.
const FIRST_PAGE_KEYS: i64 = 16;
/// The target page size, in bytes. A page may exceed it if values grow, but has at most twice as
/// many keys as the previous page.
const PAGE_BYTES: u64 = 1 << 20;

/// The key count and byte totals of one directory entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct DirectoryUsage {
    path: Bytes,
    keys: u64,
    key_bytes: u64,
    value_bytes: u64,
    /// `None` if the server does not report it.
    history_bytes: Option<u64>,
    is_human: bool,
}

impl DirectoryUsage {
    fn add(&mut self, pair: &KeyValue) {
        self.keys += 1;
        self.key_bytes += pair.key.len() as u64;
        self.value_bytes += pair.value.len() as u64;
    }

    fn add_entry(&mut self, entry: &UsageEntry) {
        self.keys = self.keys.saturating_add(entry.keys);
        self.key_bytes = self.key_bytes.saturating_add(entry.key_bytes);
        self.value_bytes = self.value_bytes.saturating_add(entry.value_bytes);
        let history_bytes = self.history_bytes.unwrap_or(0);
        self.history_bytes = Some(history_bytes.saturating_add(entry.history_bytes));
    }

    fn merge(&mut self, other: &Self) {
        self.keys = self.keys.saturating_add(other.keys);
        self.key_bytes = self.key_bytes.saturating_add(other.key_bytes);
        self.value_bytes = self.value_bytes.saturating_add(other.value_bytes);
        let before = self.history_bytes.unwrap_or(0);
        self.history_bytes = other.history_bytes.map(|bytes| before.saturating_add(bytes));
    }

    fn live_bytes(&self) -> u64 {
        self.key_bytes.saturating_add(self.value_bytes)
    }

    fn fields(&self) -> JsonObjectBuilder {
        JsonObjectBuilder::new()
            .with("key", &base64(&self.path))
            .with("keys", &self.keys.to_string())
            .with("key_bytes", &self.key_bytes.to_string())
            .with("value_bytes", &self.value_bytes.to_string())
            .with_some("history_bytes", self.history_bytes.map(|bytes| bytes.to_string()))
    }
}

impl StreamedRow for DirectoryUsage {
    fn line(&self, hex: bool) -> Vec<u8> {
        let text = |bytes: u64| if self.is_human { size(bytes) } else { bytes.to_string() };
        let live = text(self.live_bytes());
        let history = self.history_bytes.map_or_else(|| "-".to_owned(), text);
        let counts = format!("{live}\t{history}\t{}\t", self.keys);
        [counts.as_bytes(), &format_key(&self.path, hex), b"\n"].concat()
    }

    fn json(&self) -> String {
        self.fields().end()
    }
}

pub(super) async fn run(invocation: &CtlInvocation) -> Result<(), Exit> {
    let (given, separator) = directory_and_separator(invocation)?;
    let flags = &invocation.flags;
    let depth = parse_depth(flags)?.max(1);
    let is_human = flags.bool("human-readable");

    let globals = Globals::read(invocation).await?;
    let mut rows = Rows::new("entries", globals.printer)?;
    let is_table = is_pretty(flags) && !rows.is_json;
    let mut ranking = Ranking::of(flags, is_table)?;

    // etcd does not implement the `DirectoryUsage` RPC, so do not log that failure as a warning.
    let client = globals.silent_client().await?;
    let prefix = directory(&given, &separator);
    let paths = PathSplitter { prefix_len: prefix.len(), separator, depth };
    let mut count = UsageCounter::new(&client, &prefix, paths, flags.int("rev"), is_human);

    let progress = rows.progress("counting", Measure::Keys);
    let mut has_started = false;
    while let Some(usages) = count.next().await? {
        output::with(|output| {
            if !has_started {
                rows.begin(output, count.revision)?;
            }
            match &mut ranking {
                Some(ranking) => ranking.add(usages),
                None => rows.write(output, &usages)?,
            }
            Ok(())
        })?;
        has_started = true;
    }
    drop(progress);

    print_end(rows, ranking, count.total, is_table, globals.printer.style.hex)
}

/// Prints what must wait for the last entry: the ranking, if there is one, and the total.
fn print_end(
    mut rows: Rows,
    mut ranking: Option<Ranking>,
    total: DirectoryUsage,
    is_table: bool,
    hex: bool,
) -> Result<(), Exit> {
    let mut rest = JsonObjectBuilder::new().with("total", &total.json());
    if let Some(ranking) = &mut ranking {
        ranking.trim();
        if is_table {
            return output::print(&ranking.table(&total, hex));
        }

        if ranking.omitted > 0 && ranking.kept.len() == ENTRIES_MAX {
            output::eprint(&format!("Warning: only the first {ENTRIES_MAX} entries are shown\n"));
        }
        output::with(|output| rows.write(output, &ranking.kept))?;
        rest = rest.number("omitted", ranking.omitted);
    }

    output::with(|output| {
        if !rows.is_json {
            return rows.write(output, &[total]);
        }
        rows.end(output, rest)
    })
}

struct UsageCounter<'a, S> {
    scan: Scan<'a, S>,
    paths: PathSplitter,
    /// The entry that the client-side scan is accumulating.
    current: Option<DirectoryUsage>,
    total: DirectoryUsage,
    /// The start key of the next `DirectoryUsage` RPC, or `None` when scanning on the client or
    /// finished.
    server_start: Option<Bytes>,
    /// The revision of the latest page.
    revision: i64,
    is_done: bool,
}

impl UsageCounter<'_, Client> {
    /// Returns the next batch of entries, or `None` after the last one.
    async fn next(&mut self) -> Result<Option<Vec<DirectoryUsage>>, Exit> {
        let Some(start) = self.server_start.take() else { return self.scan_page().await };

        let request = UsageRequest {
            prefix: self.total.path.clone(),
            separator: self.paths.separator.clone().into(),
            depth: u32::try_from(self.paths.depth).unwrap_or(u32::MAX),
            start: start.clone(),
        };
        let page = match self.scan.store.usage(request).await {
            Ok(page) => page,
            // Fall back to a client-side scan. In a mixed cluster, this can happen on any page.
            Err(error) if error.code() == Some(Code::Unimplemented) => {
                self.total.history_bytes = None;
                self.scan.seek(start);
                return self.scan_page().await;
            }
            Err(error) => return Err(rpc_error(error)),
        };

        self.is_done = page.next.is_empty();
        if !self.is_done && page.next <= start {
            return Err(Exit::failure("the server sent keys outside of the range"));
        }
        self.server_start = (!self.is_done).then_some(page.next);
        self.revision = page.header.map_or(0, |header| header.revision);
        self.total.history_bytes.get_or_insert(0);

        let usages = page.entries.iter().map(|entry| {
            let path = entry.path.clone();
            let is_human = self.total.is_human;
            let mut usage = DirectoryUsage { path, is_human, ..DirectoryUsage::default() };
            usage.add_entry(entry);
            progress::advance(entry.keys);
            self.total.add_entry(entry);
            usage
        });
        Ok(Some(usages.collect()))
    }
}

impl<'a, S: ClusterStore> UsageCounter<'a, S> {
    fn new(
        store: &'a S,
        prefix: &[u8],
        paths: PathSplitter,
        revision: i64,
        is_human: bool,
    ) -> Self {
        let mut scan = Scan::of_prefix(store, prefix, revision);
        scan.page_keys = FIRST_PAGE_KEYS;
        let path = Bytes::copy_from_slice(prefix);
        let total = DirectoryUsage { path, is_human, ..DirectoryUsage::default() };
        let server_start = (revision <= 0).then(Bytes::new);
        Self { scan, paths, current: None, total, server_start, revision, is_done: false }
    }

    /// Scans one page of keys and returns the entries that it completed, or `None` after the last
    /// page.
    async fn scan_page(&mut self) -> Result<Option<Vec<DirectoryUsage>>, Exit> {
        if self.is_done {
            return Ok(None);
        }

        let pairs = self.scan.page(false).await?;
        self.revision = self.scan.revision();
        progress::advance(pairs.len() as u64);

        let mut completed = Vec::new();
        let mut bytes = 0;
        for pair in &pairs {
            bytes += (pair.key.len() + pair.value.len()) as u64;
            self.total.add(pair);
            let entry = self.paths.entry(&pair.key);
            if let Some(current) = &mut self.current
                && current.path == entry.path
            {
                current.add(pair);
                continue;
            }

            let path = entry.path;
            let is_human = self.total.is_human;
            let mut usage = DirectoryUsage { path, is_human, ..DirectoryUsage::default() };
            usage.add(pair);
            completed.extend(self.current.replace(usage));
        }

        if pairs.is_empty() {
            self.is_done = true;
            completed.extend(self.current.take());
        }
        self.scan.page_keys = next_page_keys(pairs.len() as u64, bytes);
        Ok(Some(completed))
    }
}

/// Returns the key limit for the next page, given the key count and byte size of the previous page.
pub(super) fn next_page_keys(keys: u64, bytes: u64) -> i64 {
    let fitting = keys.saturating_mul(PAGE_BYTES) / bytes.max(1);
    let fitting = fitting.min(keys.saturating_mul(2)).max(1);
    i64::try_from(fitting).unwrap_or(PAGE_KEYS_MAX).min(PAGE_KEYS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::fake::FakeStore;

    async fn lines(store: &FakeStore, prefix: &str, depth: usize) -> String {
        let paths = PathSplitter { prefix_len: prefix.len(), separator: b"/".to_vec(), depth };
        let mut count = UsageCounter::new(store, prefix.as_bytes(), paths, 0, false);
        let mut lines = Vec::new();
        while let Some(usages) = count.scan_page().await.unwrap() {
            lines.extend(usages.iter().flat_map(|usage| usage.line(false)));
        }
        lines.extend(count.total.line(false));
        String::from_utf8(lines).unwrap()
    }

    #[tokio::test]
    async fn usage_is_summed_per_entry() {
        let store = FakeStore::default();
        for i in 0..100 {
            store.put(&format!("/a/{i:02}"), "12345");
        }
        for key in ["/a", "/b/c/d", "/b/c/e", "/b/f"] {
            store.put(key, "1");
        }
        assert_eq!(
            lines(&store, "/", 1).await,
            "3\t-\t1\t/a\n1000\t-\t100\t/a/\n19\t-\t3\t/b/\n1022\t-\t104\t/\n"
        );
        assert_eq!(
            lines(&store, "/b/", 1).await,
            "14\t-\t2\t/b/c/\n5\t-\t1\t/b/f\n19\t-\t3\t/b/\n"
        );
        assert_eq!(lines(&store, "/none/", 1).await, "0\t-\t0\t/none/\n");
        assert_eq!(
            lines(&store, "", 1).await,
            "3\t-\t1\t/a\n1000\t-\t100\t/a/\n19\t-\t3\t/b/\n1022\t-\t104\t\n"
        );
    }

    #[test]
    fn pages_are_bounded_in_bytes() {
        assert_eq!(next_page_keys(16, 16 * 100), 32);
        assert_eq!(next_page_keys(1000, 1000 * 100), PAGE_KEYS_MAX);
        assert_eq!(next_page_keys(16, 16 << 20), 1);
        assert_eq!(next_page_keys(1, 1 << 20), 1);
        assert_eq!(next_page_keys(0, 0), 1);
    }
}
