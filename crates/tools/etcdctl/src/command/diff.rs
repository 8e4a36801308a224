//! `diff`: lists the keys added, changed and deleted between two revisions or two clusters.
//!
//! The two states are scanned side by side in key order. Within one cluster the scan skips values
//! and compares `mod_revision`. Revisions of different clusters are unrelated, so there it compares
//! values.

use std::cmp::Ordering;
use std::vec::IntoIter;

use quoin_api::keys::prefix_range;
use quoin_api::mvccpb::KeyValue;
use quoin_cli::exit::Exit;
use quoin_cli::flags::Flag;
use quoin_cli::moment::PastState;
use quoin_cli::output;
use quoin_cli::progress::Measure;

use super::du::next_page_keys;
use super::history::{AT, MemberClocks};
use super::scan::{ClusterStore, Scan};
use crate::action::{CtlAction, CtlCommand, CtlInvocation, group};
use crate::globals::{Globals, destination};
use crate::printer::json::{JsonObjectBuilder, base64};
use crate::printer::rows::{Rows, StreamedRow, format_key};

static FLAGS: &[Flag] = &[
    Flag::int("rev", "revision to compare from"),
    Flag::int("to", "revision to compare to (0 means the latest)"),
    AT,
    Flag::bool("prefix", "no effect: the argument is always a prefix"),
    Flag::text("until", "time to use instead of --to, in the same form as --at"),
    Flag::text("dest", "endpoint of another cluster to compare with"),
    destination::CONTEXT,
    destination::CERT,
    destination::KEY,
    destination::CACERT,
    destination::INSECURE_TRANSPORT,
    destination::USER,
    destination::PASSWORD,
];

const HELP: &str = "\
Shows the keys under a prefix that changed between two revisions or times.

'+' marks an added key, '~' a rewritten key and '-' a deleted key. Use `history` to see the values
that one key has had.

$ diff --rev=5 /config
~ /config/limits
- /config/old

With --dest, the command compares values with another cluster: '+' marks a key that exists only in
the other cluster, and '-' one that exists only in this cluster. --rev then selects a revision of
this cluster and --to a revision of the other; both are optional.
";

pub(crate) const COMMAND: CtlCommand = CtlCommand {
    arguments: "(--rev=<revision> | --at=<time> | --dest=<endpoint>) [options] [prefix]",
    short: "Shows which keys differ between two revisions or clusters",
    long: HELP,
    group: group::INSPECTION,
    flags: FLAGS,
    exact_match_only: true,
    ..CtlCommand::new("diff", CtlAction::Diff)
};

pub(super) async fn run(invocation: &CtlInvocation) -> Result<(), Exit> {
    let prefix = match invocation.arguments.as_slice() {
        [] => &[][..],
        [prefix] => prefix,
        [..] => return Err(Exit::bad_arguments("diff command takes one argument as prefix")),
    };

    let flags = &invocation.flags;
    let from = PastState::read(flags, "at", "rev")?;
    let to = PastState::read(flags, "until", "to")?;
    let endpoint = flags.typed("dest").filter(|endpoint| !endpoint.is_empty());
    let has_destination = endpoint.is_some() || flags.is_set("dest-context");
    if from == PastState::Latest && !has_destination {
        return Err(Exit::bad_arguments(
            "diff command needs `--rev` (an earlier revision), `--at` (a time) or `--dest` \
             (another cluster)",
        ));
    }

    let globals = Globals::read(invocation).await?;
    let mut rows = Rows::new("changes", globals.printer)?;
    let client = globals.client().await?;
    let (other, other_endpoints) = if has_destination {
        let destination = globals.destination(endpoint).await?;
        (destination.client().await?, destination.endpoints)
    } else {
        (client.clone(), globals.endpoints.clone())
    };

    let (key, _) = prefix_range(prefix);
    let from = MemberClocks::new(&client, &globals.endpoints)
        .revision_of(from, &key, ["at", "rev"])
        .await?;
    let to =
        MemberClocks::new(&other, &other_endpoints).revision_of(to, &key, ["until", "to"]).await?;

    let old = Scan::of_prefix(&client, prefix, from);
    let new = Scan::of_prefix(&other, prefix, to);
    let mut differences =
        if has_destination { Differences::of_values(old, new) } else { Differences::new(old, new) };
    let _progress = rows.progress("comparing", Measure::Time);

    let mut next = differences.next().await?;
    output::with(|output| rows.begin(output, differences.revision()))?;
    while let Some(difference) = next {
        output::with(|output| rows.write(output, &[difference]))?;
        next = differences.next().await?;
    }

    let from = differences.old.scan.revision();
    output::with(|output| rows.end(output, JsonObjectBuilder::new().number("since_revision", from)))
}

/// A key that differs between two states. The pairs include values only if values were compared.
#[derive(Debug, PartialEq)]
pub(super) struct Difference {
    pub(super) old: Option<KeyValue>,
    pub(super) new: Option<KeyValue>,
}

impl Difference {
    pub(super) fn key(&self) -> &[u8] {
        self.old.as_ref().or(self.new.as_ref()).map_or(&[], |pair| &pair.key)
    }

    /// Returns the symbol for text output and the name for JSON output.
    fn kind(&self) -> (&'static str, &'static str) {
        match (&self.old, &self.new) {
            (None, _) => ("+", "added"),
            (Some(_), Some(_)) => ("~", "changed"),
            (Some(_), None) => ("-", "deleted"),
        }
    }
}

impl StreamedRow for Difference {
    fn line(&self, hex: bool) -> Vec<u8> {
        [self.kind().0.as_bytes(), b" ", &format_key(self.key(), hex), b"\n"].concat()
    }

    fn json(&self) -> String {
        let revision = |pair: &Option<KeyValue>| pair.as_ref().map_or(0, |pair| pair.mod_revision);
        JsonObjectBuilder::new()
            .text("change", self.kind().1)
            .with("key", &base64(self.key()))
            .number("old_mod_revision", revision(&self.old))
            .number("mod_revision", revision(&self.new))
            .end()
    }
}

/// An async iterator over the differences between two states, in key order.
pub(super) struct Differences<'a, S> {
    old: KeyCursor<'a, S>,
    new: KeyCursor<'a, S>,
}

impl<'a, S: ClusterStore> Differences<'a, S> {
    pub(super) fn new(old: Scan<'a, S>, new: Scan<'a, S>) -> Self {
        Self { old: KeyCursor::new(old), new: KeyCursor::new(new) }
    }

    /// Compares values instead of `mod_revision`, for states of two different clusters.
    fn of_values(old: Scan<'a, S>, new: Scan<'a, S>) -> Self {
        Self { old: KeyCursor::with_values(old), new: KeyCursor::with_values(new) }
    }

    /// Returns the revision of the new state. Valid after the first read.
    pub(super) fn revision(&self) -> i64 {
        self.new.scan.revision()
    }

    /// Returns the next difference, or `None` after the last one.
    pub(super) async fn next(&mut self) -> Result<Option<Difference>, Exit> {
        loop {
            let order = match (self.old.peek().await?, self.new.peek().await?) {
                (None, None) => return Ok(None),
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (Some(old), Some(new)) => old.key.cmp(&new.key),
            };
            let old = if order.is_le() { self.old.take() } else { None };
            let new = if order.is_ge() { self.new.take() } else { None };
            let is_same = match old.as_ref().zip(new.as_ref()) {
                Some((old, new)) if self.old.has_values => old.value == new.value,
                Some((old, new)) => old.mod_revision == new.mod_revision,
                None => false,
            };
            if !is_same {
                return Ok(Some(Difference { old, new }));
            }
        }
    }
}

/// A peekable cursor over the keys of a paginated scan.
pub(super) struct KeyCursor<'a, S> {
    scan: Scan<'a, S>,
    page: IntoIter<KeyValue>,
    head: Option<KeyValue>,
    has_values: bool,
}

impl<'a, S: ClusterStore> KeyCursor<'a, S> {
    fn new(scan: Scan<'a, S>) -> Self {
        Self { scan, page: Vec::new().into_iter(), head: None, has_values: false }
    }

    /// Creates a cursor that also reads values. It starts with one key, as their sizes are unknown.
    pub(super) fn with_values(mut scan: Scan<'a, S>) -> Self {
        scan.page_keys = 1;
        Self { has_values: true, ..Self::new(scan) }
    }

    /// Consumes the pair that [`Self::peek`] returned.
    pub(super) fn take(&mut self) -> Option<KeyValue> {
        self.head.take()
    }

    pub(super) async fn peek(&mut self) -> Result<Option<&KeyValue>, Exit> {
        if self.head.is_none() {
            if self.page.len() == 0 {
                let page = self.scan.page(!self.has_values).await?;
                let bytes = page.iter().map(|pair| (pair.key.len() + pair.value.len()) as u64);
                self.scan.page_keys = next_page_keys(page.len() as u64, bytes.sum());
                self.page = page.into_iter();
            }
            self.head = self.page.next();
        }
        Ok(self.head.as_ref())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::fake::FakeStore;

    async fn lines(store: &FakeStore, prefix: &str, from: i64, to: i64) -> String {
        let old = Scan::of_prefix(store, prefix.as_bytes(), from);
        let mut differences = Differences::new(old, Scan::of_prefix(store, prefix.as_bytes(), to));
        let mut lines = Vec::new();
        while let Some(difference) = differences.next().await.unwrap() {
            lines.extend(difference.line(false));
        }
        String::from_utf8(lines).unwrap()
    }

    #[tokio::test]
    async fn added_changed_and_deleted_keys_are_listed() {
        let store = FakeStore::default();
        for i in 0..2500 {
            store.put(&format!("k{i:04}"), "");
        }
        let before = store.revision();
        store.delete("k0000");
        store.put("k0999", "");
        store.put("k0999x", "");
        store.delete("k2499");
        store.put("l", "");
        store.put("k0001", "");
        store.delete("k0001");
        store.put("k0001", "");
        let expected = "- k0000\n~ k0001\n~ k0999\n+ k0999x\n- k2499\n";
        assert_eq!(lines(&store, "k", before, 0).await, expected);
        assert_eq!(lines(&store, "", before, before + 1).await, "- k0000\n");
        assert_eq!(lines(&store, "", before + 1, before).await, "+ k0000\n");
        assert_eq!(lines(&store, "", before, before).await, "");
    }
}
