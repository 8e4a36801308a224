//! `history`: the changes of a key, as far as compaction has left them, the newest first.
//!
//! A key knows the revision of its last change, so the value before it is one read away. Only where
//! a key was deleted is there nothing to go on from: a watch of its deletions says where it was.

use bytes::Bytes;
use quoin_api::mvccpb::KeyValue;
use quoin_cli::exit::Exit;
use quoin_cli::flags::Flag;
use quoin_cli::output;
use quoin_gocompat::{hex_escape, quote};

use super::scan::{Store, is_compacted, newest, read_one, unreadable};
use crate::action::{Action, Command, Invocation, group};
use crate::globals::Globals;
use crate::printer::json::{self, Object};
use crate::printer::rows::{Row, Rows};

static FLAGS: &[Flag] = &[
    Flag::int("limit", "largest number of changes to show (0 means all)"),
    Flag::int("rev", "show no change after this revision (0 means the newest)"),
];

const HELP: &str = "\
Shows the changes of a key, the newest first, with revision, version, length and value.

It ends where the history was compacted. A long value is cut; `get --rev` shows it whole, and so
does this command with -w json.
";

pub(crate) const COMMAND: Command = Command {
    arguments: "[options] <key>",
    short: "Shows the changes of a key, the newest first",
    long: HELP,
    group: group::LOOKING,
    flags: FLAGS,
    needs_whole_name: true,
    ..Command::new("history", Action::History)
};

/// Bytes of a value that a line shows.
const SHOWN_BYTES: usize = 60;

pub(super) async fn run(invocation: &Invocation) -> Result<(), Exit> {
    let [key] = invocation.arguments.as_slice() else {
        return Err(Exit::bad_arguments("history command needs one argument as key"));
    };
    let flags = &invocation.flags;
    let limit = u64::try_from(flags.int("limit")).ok().filter(|&limit| limit > 0);
    let globals = Globals::read(invocation).await?;
    let mut rows = Rows::new("changes", globals.printer)?;
    // The history ends with a read that fails.
    let client = globals.silent_client().await?;
    let mut history = History::new(&client, Bytes::copy_from_slice(key), flags.int("rev")).await?;
    output::with(|output| rows.begin(output, history.next))?;
    for shown in 0..limit.unwrap_or(u64::MAX) {
        let Some(change) = history.next().await? else {
            if shown == 0 {
                let key = quote(key);
                output::complain(&format!("{key} never existed, or its history is compacted\n"));
            }
            break;
        };
        output::with(|output| rows.write(output, &[change]))?;
    }
    output::with(|output| rows.end(output, Object::new()))
}

/// A change of a key.
#[derive(Debug, PartialEq)]
struct Change {
    /// After a deletion only the key and the revision.
    pair: KeyValue,
    is_deletion: bool,
}

impl Row for Change {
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
        Object::new().text("type", name).with("kv", &json::pair(&self.pair)).end()
    }
}

struct History<'a, S> {
    store: &'a S,
    key: Bytes,
    /// The revision to read next; 0 when nothing can be before.
    next: i64,
    /// The revisions at which the key was deleted, once they are needed.
    deletions: Option<Vec<i64>>,
}

impl<'a, S: Store> History<'a, S> {
    /// Begins at a revision, or at the newest if it is 0.
    async fn new(store: &'a S, key: Bytes, revision: i64) -> Result<Self, Exit> {
        let revision = revision.max(0);
        let newest = newest(store, key.clone(), revision).await;
        let newest = newest.map_err(|error| unreadable(error, revision))?;
        let next = if revision > 0 { revision } else { newest };
        Ok(Self { store, key, next, deletions: None })
    }

    /// Finds the change before the last one; none where the history ends.
    async fn next(&mut self) -> Result<Option<Change>, Exit> {
        if self.next <= 0 {
            return Ok(None);
        }
        let change = match read_one(self.store, self.key.clone(), self.next, false).await {
            Ok(Some(pair)) => Some(Change { pair, is_deletion: false }),
            Ok(None) => self.deletion().await?,
            Err(error) if is_compacted(&error) => None,
            Err(error) => return Err(unreadable(error, self.next)),
        };
        // A server that sends a later change than was asked for must not keep this going.
        let before = change.as_ref().map_or(0, |change| change.pair.mod_revision - 1);
        self.next = before.min(self.next - 1);
        Ok(change)
    }

    /// Finds the last deletion up to the next revision.
    async fn deletion(&mut self) -> Result<Option<Change>, Exit> {
        if self.deletions.is_none() {
            let found = self.store.deletions(self.key.clone(), self.next).await;
            self.deletions = Some(found.map_err(|error| unreadable(error, self.next))?);
        }
        let deletions = self.deletions.iter().flatten().copied();
        let last = deletions.filter(|&revision| revision <= self.next).max();
        Ok(last.map(|mod_revision| {
            let pair = KeyValue { key: self.key.clone(), mod_revision, ..KeyValue::default() };
            Change { pair, is_deletion: true }
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::fake::Fake;

    async fn lines(store: &Fake, revision: i64) -> String {
        let mut history = History::new(store, "k".into(), revision).await.unwrap();
        let mut lines = Vec::new();
        while let Some(change) = history.next().await.unwrap() {
            lines.extend(change.line(false));
        }
        String::from_utf8(lines).unwrap()
    }

    #[tokio::test]
    async fn all_lives_of_a_key() {
        let store = Fake::default();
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
        assert_eq!(lines(&store, 0).await, expected, "what compaction has left");
        let gone = History::new(&store, "k".into(), 2).await;
        assert!(gone.is_err(), "the user asked for a revision that is gone");
    }

    #[tokio::test]
    async fn a_key_that_never_was() {
        assert_eq!(lines(&Fake::default(), 0).await, "");
    }
}
