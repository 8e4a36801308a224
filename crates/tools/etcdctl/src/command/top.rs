//! `top`: ranks directories by write rate, with their sizes and main writers.
//!
//! Writes are sampled by watching the keys for a few seconds. The members name the clients
//! (`writers`), and Kubernetes objects name the manager that last changed them. Sizes are
//! estimates: the key count times the average size of the first few keys.
//!
//! See `watched` for `top --watched`.

mod keyboard;
mod watched;
mod writers;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quoin_api::etcdserverpb::{RangeRequest, WatchCreateRequest};
use quoin_api::keys::prefix_range;
use quoin_api::mvccpb::Event;
use quoin_cli::exit::Exit;
use quoin_cli::flags::Flag;
use quoin_cli::output;
use quoin_client::{Client, Watch, prefix_end};
use quoin_gocompat::one_line;
use quoin_gocompat::{json_string, size};
use quoin_kubernetes::last_writer;
use tokio::time::{Instant, timeout_at};

use super::list::{Entry, Listing, PathSplitter, directory, directory_and_separator, parse_depth};
use super::metric;
use crate::action::{CtlAction, CtlCommand, CtlInvocation, group};
use crate::errors::rpc_error;
use crate::globals::Globals;
use crate::printer::CtlFormat;
use crate::printer::json::{JsonObjectBuilder, base64};
use crate::printer::rows::{Rows, StreamedRow};

static FLAGS: &[Flag] = &[
    Flag::text("separator", "separator between the path segments of a key").with_default("/"),
    Flag::int("depth", "number of directory levels to report").with_default("2"),
    Flag::int("limit", "maximum number of directories to show").with_default("20"),
    Flag::duration("interval", "3s", "sampling time for each refresh"),
    Flag::bool("once", "print once and exit (the default if the output is not a terminal)"),
    Flag::bool("watched", "list the keys and ranges with the most watchers instead"),
];

const HELP: &str = "\
Shows the directories with the most writes, and their sizes.

The command samples writes for --interval and groups them by directory, along with each directory's
key count and estimated size. It names the client that wrote most, which needs the root role,
and for Kubernetes objects also the manager. On a terminal, the list refreshes until you press q.

$ top --once /registry
";

pub(crate) const COMMAND: CtlCommand = CtlCommand {
    arguments: "[options] [directory]",
    short: "Shows the directories with the most writes",
    long: HELP,
    group: group::INSPECTION,
    flags: FLAGS,
    exact_match_only: true,
    ..CtlCommand::new("top", CtlAction::Top)
};

/// The maximum number of directories measured up front, so that idle ones are listed too.
const DIRECTORIES_MAX: usize = 200;
/// The number of keys sampled to estimate a directory's size.
const MEASURED_KEYS: i64 = 8;
/// The maximum number of values per sample that are decoded to identify their writer.
const DECODED_MAX: u64 = 1000;
/// The metric for a server's watcher count.
const WATCHERS: &str = "etcd_debugging_mvcc_watcher_total";

pub(super) async fn run(invocation: &CtlInvocation) -> Result<(), Exit> {
    let (given, separator) = directory_and_separator(invocation)?;
    let flags = &invocation.flags;
    let limit = usize::try_from(flags.int("limit")).unwrap_or(0).max(1);
    let interval = Duration::from_nanos(u64::try_from(flags.int("interval")).unwrap_or(0));
    let depth = parse_depth(flags)?.max(1);
    let is_once = flags.bool("once") || !output::is_screen();
    let globals = Globals::read(invocation).await?;
    let prefix = directory(&given, &separator);
    if flags.bool("watched") {
        return watched::run(&globals, prefix.into(), limit).await;
    }
    let paths = PathSplitter { prefix_len: prefix.len(), separator, depth };
    let has_keyboard = !is_once && keyboard::is_available();
    let options = TopOptions { given, paths, limit, interval, is_once, has_keyboard };
    let work = refresh(&globals, options);
    if has_keyboard { keyboard::until_quit(work).await } else { work.await }
}

struct TopOptions {
    /// The directory argument.
    given: Vec<u8>,
    paths: PathSplitter,
    limit: usize,
    interval: Duration,
    is_once: bool,
    has_keyboard: bool,
}

/// Samples and prints the writes, once or until an error.
async fn refresh(globals: &Globals, options: TopOptions) -> Result<(), Exit> {
    let TopOptions { given, paths, limit, interval, is_once, has_keyboard } = options;
    let keys = if has_keyboard { "  (press q to quit)" } else { "" };
    if has_keyboard && globals.printer.format == CtlFormat::Simple {
        output::print(&format!("sampling writes{keys}\n"))?;
    }

    let client = globals.client().await?;
    let mut listing = Listing::new(&client, &given, paths.separator.clone(), paths.depth, 0);
    let mut known = measure_directories(&client, &mut listing).await?;

    let prefix = directory(&given, &paths.separator);
    let (key, range_end) = prefix_range(&prefix);
    let request = WatchCreateRequest { key, range_end, ..WatchCreateRequest::default() };
    let mut watch = client.watcher().watch(request).await;
    let mut revision = listing.revision();

    loop {
        let started = Instant::now();
        let mut sample = WriteSample::new(&paths, revision);
        sample.take(&mut watch, started + interval).await?;
        let seconds = started.elapsed().as_secs_f64();
        revision = sample.revision;

        let mut lines = sample.lines(&known, seconds);
        lines.truncate(limit);
        let notes = writers::name(&client, &prefix, &paths, started, &mut lines).await;
        for line in &mut lines {
            line.usage = DirectorySize::measure(&client, &line.entry).await?;
            known.insert(line.entry.path.clone(), line.usage);
        }

        let watchers = watchers(globals).await;
        let mut rows = Rows::new("directories", globals.printer)?;
        output::with(|output| {
            if !rows.is_json {
                if !is_once {
                    output::clear_screen()?;
                }
                let total = sample.total(seconds);
                let watchers =
                    watchers.map_or(String::new(), |count| format!(", {count} watchers"));
                writeln!(output, "{total}{watchers}{keys}")?;
                writeln!(output, "WRITES/S   BYTES/S       KEYS       SIZE  DIRECTORY")?;
            }

            rows.begin(output, sample.revision)?;
            rows.write(output, &lines)?;
            let watchers = JsonObjectBuilder::new().number("watchers", watchers.unwrap_or(0));
            rows.end(output, watchers.with("seconds", &format!("{seconds:.3}")))
        })?;
        notes.iter().for_each(|note| output::eprint(&format!("note: {note}\n")));

        if is_once {
            return Ok(());
        }
    }
}

/// Estimates the sizes of the directories in `listing`, until it has [`DIRECTORIES_MAX`] of them.
async fn measure_directories(
    client: &Client,
    listing: &mut Listing<'_, Client>,
) -> Result<BTreeMap<Bytes, DirectorySize>, Exit> {
    let mut known = BTreeMap::new();
    loop {
        let page = listing.next().await?;
        if page.is_empty() || known.len() >= DIRECTORIES_MAX {
            return Ok(known);
        }

        let directories = page.into_iter().filter(|entry| entry.is_directory);
        for entry in directories.take(DIRECTORIES_MAX) {
            let usage = DirectorySize::measure(client, &entry).await?;
            known.insert(entry.path, usage);
        }
    }
}

/// Returns the total watcher count of all endpoints, or `None` if any does not report it.
async fn watchers(globals: &Globals) -> Option<u64> {
    let mut all = 0;
    for endpoint in &globals.endpoints {
        all += metric::fetch_value(endpoint, globals.tls(), WATCHERS).await? as u64;
    }
    Some(all)
}

/// The key count and estimated size of a directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct DirectorySize {
    keys: u64,
    bytes: u64,
}

impl DirectorySize {
    async fn measure(client: &Client, entry: &Entry) -> Result<Self, Exit> {
        let range_end = if entry.is_directory { prefix_end(&entry.path) } else { Bytes::new() };
        let request = RangeRequest {
            key: entry.path.clone(),
            range_end,
            limit: MEASURED_KEYS,
            serializable: true,
            ..RangeRequest::default()
        };
        let response = client.range(request).await.map_err(rpc_error)?;
        let bytes = response.kvs.iter().map(|pair| (pair.key.len() + pair.value.len()) as u64);
        let (bytes, measured) = (bytes.sum::<u64>(), response.kvs.len().max(1) as u64);
        let keys = u64::try_from(response.count).unwrap_or(0);
        Ok(Self { keys, bytes: bytes.saturating_mul(keys) / measured })
    }
}

/// The writes to one directory during a sample.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Activity {
    pub(super) writes: u64,
    bytes: u64,
    /// The number of writes by each Kubernetes manager.
    pub(super) writers: BTreeMap<String, u64>,
}

/// The writes observed during one sampling interval.
pub(super) struct WriteSample<'a> {
    paths: &'a PathSplitter,
    /// The activity of each directory or plain key. The boolean is true for a directory.
    pub(super) activities: BTreeMap<Bytes, (bool, Activity)>,
    revision: i64,
    decoded: u64,
}

impl<'a> WriteSample<'a> {
    pub(super) fn new(paths: &'a PathSplitter, revision: i64) -> Self {
        Self { paths, activities: BTreeMap::new(), revision, decoded: 0 }
    }

    pub(super) async fn take(&mut self, watch: &mut Watch, end: Instant) -> Result<(), Exit> {
        while let Ok(update) = timeout_at(end, watch.next()).await {
            let update = update.ok_or_else(|| Exit::failure("the watch was closed"))?;
            if let Some(error) = update.error {
                return Err(rpc_error(error));
            }
            self.revision = update.response.header.map_or(self.revision, |header| header.revision);
            update.response.events.iter().for_each(|event| self.add(event));
        }
        Ok(())
    }

    fn add(&mut self, event: &Event) {
        let Some(pair) = &event.kv else { return };
        let Entry { path, is_directory } = self.paths.entry(&pair.key);
        let (_, activity) =
            self.activities.entry(path).or_insert_with(|| (is_directory, Activity::default()));
        activity.writes += 1;
        activity.bytes += (pair.key.len() + pair.value.len()) as u64;
        if self.decoded < DECODED_MAX {
            self.decoded += 1;
            if let Some(writer) = last_writer(&pair.value) {
                *activity.writers.entry(writer).or_default() += 1;
            }
        }
    }

    /// Returns one line per directory, sorted by write count and then by size, both descending.
    fn lines(&self, known: &BTreeMap<Bytes, DirectorySize>, seconds: f64) -> Vec<TopRow> {
        let line = |path: &Bytes, is_directory: bool, activity: &Activity| {
            let writer = activity.writers.iter().max_by_key(|(_, count)| **count);
            TopRow {
                entry: Entry { path: path.clone(), is_directory },
                writer: writer.map(|(name, _)| name.clone()).unwrap_or_default(),
                usage: known.get(path).copied().unwrap_or_default(),
                clients: Vec::new(),
                writes: activity.writes,
                bytes: activity.bytes,
                seconds,
            }
        };
        let written = self.activities.iter();
        let written = written.map(|(path, (is_directory, found))| line(path, *is_directory, found));
        let nothing = Activity::default();
        let quiet = known.keys().filter(|path| !self.activities.contains_key(*path));
        let quiet = quiet.map(|path| line(path, true, &nothing));
        let mut lines: Vec<TopRow> = written.chain(quiet).collect();
        lines.sort_by_key(|line| Reverse((line.writes, line.usage.bytes)));
        lines
    }

    fn total(&self, seconds: f64) -> String {
        let all = self.activities.values().map(|(_, activity)| (activity.writes, activity.bytes));
        let (writes, bytes) = all.fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1));
        let (writes, bytes) = (writes as f64 / seconds, (bytes as f64 / seconds) as u64);
        format!("{writes:.1} writes/s, {}/s", size(bytes))
    }
}

/// One row of the output.
#[derive(Debug)]
struct TopRow {
    entry: Entry,
    writes: u64,
    bytes: u64,
    seconds: f64,
    usage: DirectorySize,
    /// The most frequent Kubernetes manager, or an empty string if unknown.
    writer: String,
    /// The clients that are known to have written, the busiest first.
    clients: Vec<String>,
}

impl StreamedRow for TopRow {
    fn line(&self, _: bool) -> Vec<u8> {
        let writes = self.writes as f64 / self.seconds;
        let bytes = size((self.bytes as f64 / self.seconds) as u64);
        let (keys, all) = (self.usage.keys, size(self.usage.bytes));
        let writer = one_line(self.writer.as_bytes());
        let by = if writer.is_empty() { writer } else { format!("  by {writer}") };
        let from = match &self.clients[..] {
            [] => String::new(),
            [only] => format!("  from {only}"),
            [first, others @ ..] => format!("  from {first} and {} more", others.len()),
        };
        let path = one_line(&self.entry.path);
        format!("{writes:8.1} {bytes:>9} {keys:10} {all:>10}  {path}{by}{from}\n").into_bytes()
    }

    fn json(&self) -> String {
        JsonObjectBuilder::new()
            .with("key", &base64(&self.entry.path))
            .with("writes", &self.writes.to_string())
            .with("written_bytes", &self.bytes.to_string())
            .with("keys", &self.usage.keys.to_string())
            .with("bytes", &self.usage.bytes.to_string())
            .with("writer", &json_string(self.writer.as_bytes()))
            .texts("clients", &self.clients)
            .end()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quoin_api::mvccpb::KeyValue;

    fn put(key: &'static str, value: &'static str) -> Event {
        let pair = KeyValue { key: key.into(), value: value.into(), ..KeyValue::default() };
        Event { kv: Some(pair), ..Event::default() }
    }

    #[test]
    fn changes_are_counted_by_directory_and_writer() {
        let paths = PathSplitter { prefix_len: 0, separator: b"/".to_vec(), depth: 1 };
        let mut sample = WriteSample::new(&paths, 1);
        let object = r#"{"metadata":{"managedFields":[
            {"manager":"old","time":"2020-01-01T00:00:00Z"},
            {"manager":"new","time":"2020-01-02T00:00:00Z"}]}}"#;
        for event in [put("a/1", "12345"), put("b/1", object), put("b/2", object), put("c", "1")] {
            sample.add(&event);
        }
        let known = [("a/", 5), ("d/", 7), ("e/", 9)];
        let known =
            known.map(|(path, bytes)| (path.into(), DirectorySize { keys: 1, bytes })).into();
        let lines = sample.lines(&known, 2.0);
        let shown: Vec<(String, u64, &str)> = lines
            .iter()
            .map(|line| (one_line(&line.entry.path), line.writes, line.writer.as_str()))
            .collect();
        let expected =
            [("b/", 2, "new"), ("a/", 1, ""), ("c", 1, ""), ("e/", 0, ""), ("d/", 0, "")];
        assert_eq!(shown, expected.map(|(path, writes, by)| (path.to_owned(), writes, by)));
        let line = String::from_utf8(lines[1].line(false)).unwrap();
        assert_eq!(line, "     0.5       4 B          1        5 B  a/\n");
    }
}
