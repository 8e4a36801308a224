//! `history`: lists the uncompacted changes of a key, newest first.
//!
//! Each previous value is found by reading the key at `mod_revision - 1`. A deleted key has no
//! `mod_revision` to follow, so the revisions of deletions come from a watch.

use bytes::Bytes;
use quoin_api::mvccpb::KeyValue;
use quoin_cli::exit::Exit;
use quoin_cli::flags::Flag;
use quoin_cli::output;
use quoin_gocompat::{hex_escape, quote};

use super::scan::{ClusterStore, is_compacted, newest, read_error, read_one};
use crate::action::{CtlAction, CtlCommand, CtlInvocation, group};
use crate::globals::Globals;
use crate::printer::json::{self, JsonObjectBuilder};
use crate::printer::rows::{Rows, StreamedRow};

static FLAGS: &[Flag] = &[
    Flag::int("limit", "maximum number of changes to show (0 means no limit)"),
    Flag::int("rev", "newest revision to show (0 means the latest)"),
];

const HELP: &str = "\
Shows the changes of a key, newest first, with their revision, version, size and value.

The list goes back as far as the last compaction. Long values are truncated; use -w json or
`get --rev` to see them in full.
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

pub(super) async fn run(invocation: &CtlInvocation) -> Result<(), Exit> {
    let [key] = invocation.arguments.as_slice() else {
        return Err(Exit::bad_arguments("history command needs one argument as key"));
    };
    let flags = &invocation.flags;
    let limit = u64::try_from(flags.int("limit")).ok().filter(|&limit| limit > 0);
    let globals = Globals::read(invocation).await?;
    let mut rows = Rows::new("changes", globals.printer)?;
    // Do not log failed attempts: the walk normally stops at a compaction error.
    let client = globals.silent_client().await?;
    let mut history =
        HistoryPager::new(&client, Bytes::copy_from_slice(key), flags.int("rev")).await?;
    output::with(|output| rows.begin(output, history.next))?;
    for shown in 0..limit.unwrap_or(u64::MAX) {
        let Some(change) = history.next().await? else {
            if shown == 0 {
                let key = quote(key);
                output::eprint(&format!("{key} never existed, or its history is compacted\n"));
            }
            break;
        };
        output::with(|output| rows.write(output, &[change]))?;
    }
    output::with(|output| rows.end(output, JsonObjectBuilder::new()))
}

/// A put or a delete of the key.
#[derive(Debug, PartialEq)]
struct KeyVersion {
    /// For a deletion, only `key` and `mod_revision` are set.
    pair: KeyValue,
    is_deletion: bool,
}

impl StreamedRow for KeyVersion {
    fn line(&self, hex: bool) -> Vec<u8> {
        let KeyValue { mod_revision, version, value, .. } = &self.pair;
        if self.is_deletion {
            return format!("revision {mod_revision}: deleted\n").into_bytes();
        }
        let cut = &value[..value.len().min(SHOWN_BYTES)];
        let text = if hex { hex_escape(cut) } else { quote(cut) };
        let dots = if cut.len() < value.len() { "..." } else { "" };
        let size = value.len();
        format!("revision {mod_revision}: version {version}, {size} bytes, {text}{dots}\n")
            .into_bytes()
    }

    fn json(&self) -> String {
        let name = if self.is_deletion { "DELETE" } else { "PUT" };
        JsonObjectBuilder::new().text("type", name).with("kv", &json::pair(&self.pair)).end()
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
            Ok(Some(pair)) => Some(KeyVersion { pair, is_deletion: false }),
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
            KeyVersion { pair, is_deletion: true }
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
    async fn unknown_key_has_no_history() {
        assert_eq!(lines(&FakeStore::default(), 0).await, "");
    }
}
