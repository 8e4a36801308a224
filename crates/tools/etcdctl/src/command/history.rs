//! `history`: lists the uncompacted changes of a key or a prefix, newest first.
//!
//! Each previous value is found by reading the key at `mod_revision - 1`. A deleted key has no
//! `mod_revision` to follow, so the revisions of deletions come from a watch.

mod prefix;
mod times;

use std::io::IsTerminal;

use bytes::Bytes;
use quoin_api::keys::prefix_range;
use quoin_api::mvccpb::KeyValue;
use quoin_api::mvccpb::event::EventType;
use quoin_api::quoinpb::RevisionTime;
use quoin_cli::exit::Exit;
use quoin_cli::flags::{Flag, FlagValues};
use quoin_cli::moment::PastState;
use quoin_cli::output;
use quoin_gocompat::{hex_escape, one_line, quote};

use super::scan::{ClusterStore, is_compacted, newest, read_error, read_one};
use crate::action::{CtlAction, CtlCommand, CtlInvocation, group};
use crate::globals::Globals;
use crate::printer::json::{self, JsonObjectBuilder};
use crate::printer::rows::{Rows, StreamedRow};
use prefix::PrefixPager;

pub(super) use times::{AT, MemberClocks};

static FLAGS: &[Flag] = &[
    Flag::int("limit", "maximum number of changes to show (0 means no limit)"),
    Flag::int("rev", "newest revision to show (0 means the latest)"),
    AT,
    Flag::bool("prefix", "show the changes of all keys with the given prefix"),
    Flag::bool("diff", "show the changed lines of each value"),
    Flag::bool("times", "show the time of each change (the default on a terminal)"),
];

const HELP: &str = "\
Shows the changes of a key, newest first, with their revision, version, size and value.

The list goes back as far as the last compaction. Long values are truncated; use -w json or
`get --rev` to see them in full.

Times are in UTC. A time followed by (+45s) means that the change was made up to 45 seconds later.
etcd keeps no times.
";

pub(crate) const COMMAND: CtlCommand = CtlCommand {
    arguments: "[options] <key>",
    short: "Shows the changes of a key, newest first",
    long: HELP,
    group: group::INSPECTION,
    flags: FLAGS,
    exact_match_only: true,
    ..CtlCommand::new("history", CtlAction::History)
};

/// The maximum number of value bytes to print per line.
const SHOWN_BYTES: usize = 60;
/// The times of up to this many changes, or of this many bytes of values, are requested at once.
const BATCH_CHANGES: usize = 256;
const BATCH_BYTES: usize = 4 << 20;

pub(super) async fn run(invocation: &CtlInvocation) -> Result<(), Exit> {
    let [key] = invocation.arguments.as_slice() else {
        return Err(Exit::bad_arguments("history command needs one argument as key"));
    };
    let flags = &invocation.flags;
    let limit = u64::try_from(flags.int("limit")).ok().filter(|&limit| limit > 0);
    let at = PastState::read(flags, "at", "rev")?;

    let globals = Globals::read(invocation).await?;
    let rows = Rows::new("changes", globals.printer)?;
    // Do not log failed attempts: the walk normally stops at a compaction error.
    let client = globals.silent_client().await?;

    let is_prefix = flags.bool("prefix");
    let first = if is_prefix { prefix_range(key).0 } else { Bytes::copy_from_slice(key) };
    let clocks = MemberClocks::new(&client, &globals.endpoints);
    let revision = clocks.revision_of(at, &first, ["at", "rev"]).await?;
    let mut history = HistoryPager::new(&client, first, revision).await?;
    let mut prefix = is_prefix.then(|| PrefixPager::new(&client, key, history.next));

    output::with(|output| rows.begin(output, history.next))?;
    let mut printer = ChangePrinter::new(rows, clocks, flags);
    for shown in 0..limit.unwrap_or(u64::MAX) {
        let next = match &mut prefix {
            Some(prefix) => prefix.next().await?.map(|(kind, pair)| KeyVersion::new(kind, pair)),
            None => history.next().await?,
        };
        let Some(mut change) = next else {
            if shown == 0 {
                let what = if is_prefix { "a key with the prefix " } else { "" };
                let key = quote(key);
                let line = format!("{what}{key} never existed, or its history is compacted\n");
                output::eprint(&line);
            }
            break;
        };

        change.shows_key = is_prefix;
        if flags.bool("diff") {
            change.previous = Some(change.read_previous(&client).await?);
        }
        printer.push(change).await?;
    }

    printer.flush().await?;
    output::with(|output| printer.rows.end(output, JsonObjectBuilder::new()))
}

/// Prints changes, in batches if it must request their times.
struct ChangePrinter {
    rows: Rows,
    /// `None` if times are not shown.
    clocks: Option<MemberClocks>,
    /// Whether it is an error if the members report no times.
    needs_times: bool,
    batch: Vec<KeyVersion>,
    batch_bytes: usize,
}

impl ChangePrinter {
    fn new(rows: Rows, clocks: MemberClocks, flags: &FlagValues) -> Self {
        let needs_times = flags.bool("times");
        let is_default = !flags.is_set("times") && !rows.is_json && std::io::stdout().is_terminal();
        let clocks = (needs_times || is_default).then_some(clocks);
        Self { rows, clocks, needs_times, batch: Vec::new(), batch_bytes: 0 }
    }

    async fn push(&mut self, change: KeyVersion) -> Result<(), Exit> {
        self.batch_bytes +=
            change.pair.value.len() + change.previous_value().map_or(0, <[u8]>::len);
        self.batch.push(change);
        let is_full = self.batch.len() == BATCH_CHANGES || self.batch_bytes >= BATCH_BYTES;
        if is_full || self.clocks.is_none() {
            self.flush().await?;
        }
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), Exit> {
        let mut batch = std::mem::take(&mut self.batch);
        self.batch_bytes = 0;
        if let Some(clocks) = self.clocks.as_mut().filter(|_| !batch.is_empty()) {
            let revisions: Vec<i64> = batch.iter().map(|it| it.pair.mod_revision).collect();
            match clocks.times_of(&revisions).await {
                Ok(times) => batch.iter_mut().zip(times).for_each(|(it, at)| it.time = Some(at)),
                Err(error) if self.needs_times => return Err(error),
                Err(_) => self.clocks = None,
            }
        }
        output::with(|output| self.rows.write(output, &batch))
    }
}

/// A put or a delete of a key.
#[derive(Debug, PartialEq)]
struct KeyVersion {
    /// For a deletion, only `key` and `mod_revision` are set.
    pair: KeyValue,
    is_deletion: bool,
    shows_key: bool,
    time: Option<RevisionTime>,
    /// Set only for `--diff`.
    previous: Option<PreviousValue>,
}

/// The state of a key before a change.
#[derive(Debug, PartialEq)]
enum PreviousValue {
    Absent,
    Compacted,
    Pair(KeyValue),
}

impl KeyVersion {
    fn new(kind: EventType, pair: KeyValue) -> Self {
        let is_deletion = kind == EventType::Delete;
        Self { pair, is_deletion, shows_key: false, time: None, previous: None }
    }

    async fn read_previous(&self, store: &impl ClusterStore) -> Result<PreviousValue, Exit> {
        if !self.is_deletion && self.pair.version == 1 {
            return Ok(PreviousValue::Absent);
        }
        let revision = self.pair.mod_revision - 1;
        match read_one(store, self.pair.key.clone(), revision, false).await {
            Ok(pair) => Ok(pair.map_or(PreviousValue::Absent, PreviousValue::Pair)),
            Err(error) if is_compacted(&error) => Ok(PreviousValue::Compacted),
            Err(error) => Err(read_error(error, revision)),
        }
    }

    fn previous_pair(&self) -> Option<&KeyValue> {
        match &self.previous {
            Some(PreviousValue::Pair(pair)) => Some(pair),
            Some(PreviousValue::Absent | PreviousValue::Compacted) | None => None,
        }
    }

    fn previous_value(&self) -> Option<&[u8]> {
        self.previous_pair().map(|pair| &pair.value[..])
    }
}

impl StreamedRow for KeyVersion {
    fn line(&self, hex: bool) -> Vec<u8> {
        let KeyValue { key, mod_revision, version, value, .. } = &self.pair;
        let mut line = self.time.map(|time| times::format_time(time) + " ").unwrap_or_default();
        line += &format!("revision {mod_revision}: ");
        if self.shows_key {
            line += &format!("{}: ", if hex { hex_escape(key) } else { one_line(key) });
        }
        line += &match self.is_deletion {
            true => "deleted".to_owned(),
            false => format!("version {version}, {} bytes", value.len()),
        };

        if let Some(previous) = &self.previous {
            let is_compacted = *previous == PreviousValue::Compacted;
            line += if is_compacted { " (the previous value is compacted)\n" } else { "\n" };
            let new = (!self.is_deletion).then_some(&value[..]);
            return (line + &quoin_kubernetes::difference(self.previous_value(), new)).into_bytes();
        }

        if !self.is_deletion {
            let cut = &value[..value.len().min(SHOWN_BYTES)];
            let text = if hex { hex_escape(cut) } else { quote(cut) };
            let dots = if cut.len() < value.len() { "..." } else { "" };
            line += &format!(", {text}{dots}");
        }
        (line + "\n").into_bytes()
    }

    fn json(&self) -> String {
        let name = if self.is_deletion { "DELETE" } else { "PUT" };
        let time = self.time.unwrap_or_default();
        JsonObjectBuilder::new()
            .text("type", name)
            .with("kv", &json::pair(&self.pair))
            .with_some("prev_kv", self.previous_pair().map(json::pair))
            .number("earliest_unix_ms", time.earliest_unix_ms)
            .number("latest_unix_ms", time.latest_unix_ms)
            .end()
    }
}

struct HistoryPager<'a, S> {
    store: &'a S,
    key: Bytes,
    /// The revision to read next, or 0 once the history is exhausted.
    next: i64,
    /// The revisions at which the key was deleted, fetched on first use.
    deletions: Option<Vec<i64>>,
}

impl<'a, S: ClusterStore> HistoryPager<'a, S> {
    /// Starts at `revision`, or at the latest revision if it is 0.
    async fn new(store: &'a S, key: Bytes, revision: i64) -> Result<Self, Exit> {
        let revision = revision.max(0);
        let newest = newest(store, key.clone(), revision).await;
        let newest = newest.map_err(|error| read_error(error, revision))?;
        let next = if revision > 0 { revision } else { newest };
        Ok(Self { store, key, next, deletions: None })
    }

    /// Returns the next older change, or `None` once the history is exhausted or compacted.
    async fn next(&mut self) -> Result<Option<KeyVersion>, Exit> {
        if self.next <= 0 {
            return Ok(None);
        }
        let change = match read_one(self.store, self.key.clone(), self.next, false).await {
            Ok(Some(pair)) => Some(KeyVersion::new(EventType::Put, pair)),
            Ok(None) => self.deletion().await?,
            Err(error) if is_compacted(&error) => None,
            Err(error) => return Err(read_error(error, self.next)),
        };
        // Always move backward, so that the walk terminates even if a server returns a later
        // revision.
        let before = change.as_ref().map_or(0, |change| change.pair.mod_revision - 1);
        self.next = before.min(self.next - 1);
        Ok(change)
    }

    /// Returns the latest deletion at or before revision `self.next`.
    async fn deletion(&mut self) -> Result<Option<KeyVersion>, Exit> {
        if self.deletions.is_none() {
            let found = self.store.deletions(self.key.clone(), self.next).await;
            self.deletions = Some(found.map_err(|error| read_error(error, self.next))?);
        }
        let deletions = self.deletions.iter().flatten().copied();
        let last = deletions.filter(|&revision| revision <= self.next).max();
        Ok(last.map(|mod_revision| {
            let pair = KeyValue { key: self.key.clone(), mod_revision, ..KeyValue::default() };
            KeyVersion::new(EventType::Delete, pair)
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::fake::FakeStore;

    async fn lines(store: &FakeStore, revision: i64) -> String {
        let mut history = HistoryPager::new(store, "k".into(), revision).await.unwrap();
        let mut lines = Vec::new();
        while let Some(change) = history.next().await.unwrap() {
            lines.extend(change.line(false));
        }
        String::from_utf8(lines).unwrap()
    }

    #[tokio::test]
    async fn history_spans_all_generations_of_a_key() {
        let store = FakeStore::default();
        for value in ["one", "two"] {
            store.put("k", value);
        }
        store.delete("k");
        store.put("other", "");
        store.put("k", &"3".repeat(61));
        store.delete("k");
        store.put("other", "");
        let long = format!("revision 6: version 1, 61 bytes, \"{}\"...\n", "3".repeat(60));
        let first = "revision 2: version 1, 3 bytes, \"one\"\n";
        let before = "revision 4: deleted\nrevision 3: version 2, 3 bytes, \"two\"\n";
        let expected = format!("revision 7: deleted\n{long}{before}{first}");
        assert_eq!(lines(&store, 0).await, expected);
        assert_eq!(lines(&store, 5).await, format!("{before}{first}"));
        store.compact(3);
        let expected = format!("revision 7: deleted\n{long}{before}");
        assert_eq!(lines(&store, 0).await, expected, "the history stops at the compaction");
        let gone = HistoryPager::new(&store, "k".into(), 2).await;
        assert!(gone.is_err(), "a compacted start revision is an error");
    }

    #[tokio::test]
    async fn diff_compares_with_the_previous_value() {
        let store = FakeStore::default();
        for value in ["one", "two", "three"] {
            store.put("k", value);
        }
        store.delete("k");
        store.compact(3);
        let mut history = HistoryPager::new(&store, "k".into(), 0).await.unwrap();
        let mut lines = Vec::new();
        while let Some(mut change) = history.next().await.unwrap() {
            change.previous = Some(change.read_previous(&store).await.unwrap());
            lines.extend(change.line(false));
        }
        let expected = "revision 5: deleted\n- three\nrevision 4: version 3, 5 bytes\n- two\n\
            + three\nrevision 3: version 2, 3 bytes (the previous value is compacted)\n+ two\n";
        assert_eq!(String::from_utf8(lines).unwrap(), expected);
    }

    #[tokio::test]
    async fn unknown_key_has_no_history() {
        assert_eq!(lines(&FakeStore::default(), 0).await, "");
    }
}
