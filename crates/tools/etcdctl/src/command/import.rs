//! `import`: writes the keys of a file of JSON lines.
//!
//! Invariants:
//! - Nothing is written until the whole file has been validated and compared with the cluster.
//! - Each write succeeds only if the key is unchanged since that comparison.
//! - Keys that already match are skipped, so rerunning the command resumes it.

mod reader;

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Seek as _, Write as _};

use bytes::Bytes;
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
use quoin_cli::exit::Exit;
use quoin_cli::flags::Flag;
use quoin_cli::output;
use quoin_cli::plural::counted;
use quoin_cli::progress::{self, Measure, ProgressGuard};
use quoin_gocompat::one_line;
use quoin_limits::RULES_PREFIX;

use self::reader::{ImportReader, ImportedKey};
use super::batch::TxnBatcher;
use super::key::{mod_revision_equals, prefix_flag};
use super::scan::{ClusterStore, newest, read_all, read_error};
use super::throttle::Throttled;
use super::user::single_argument;
use crate::action::{CtlAction, CtlCommand, CtlInvocation, group};
use crate::errors::rpc_error;
use crate::globals::Globals;
use crate::input_line::read_line;

static FLAGS: &[Flag] = &[
    Flag::text("prefix", "import only the keys with this prefix"),
    Flag::text("dest-prefix", "prefix that replaces --prefix in the cluster"),
    Flag::bool("overwrite", "replace keys that exist with another value"),
    Flag::bool("skip-existing", "keep keys that exist with another value"),
    Flag::bool("leased", "also import keys that had a lease, as permanent keys"),
    Flag::bool("dry-run", "check the file and count the changes without writing"),
    Flag::int("max-txn-ops", "maximum number of keys per transaction").with_default("128"),
];

const HELP: &str = "\
Writes the keys of a file from `export`, or of standard input if the file is '-'. Each line is a
JSON object such as {\"key\":\"/app/name\",\"value\":\"shop\"}.

Nothing is written if the file has an error, or if a key exists with another value and neither
--overwrite nor --skip-existing is set. No key is deleted. If the command fails partway, run it
again to continue.

Keys that had a lease are skipped, unless --leased is set. Limits are imported only with
--prefix=__quoin/limits/.

$ import --prefix=/app/ --dest-prefix=/staging/app/ app.jsonl
";

pub(crate) const COMMAND: CtlCommand = CtlCommand {
    arguments: "[options] <file>",
    short: "Writes the keys of a file of JSON lines",
    long: HELP,
    group: group::INSPECTION,
    flags: FLAGS,
    exact_match_only: true,
    ..CtlCommand::new("import", CtlAction::Import)
};

pub(super) async fn run(invocation: &CtlInvocation) -> Result<(), Exit> {
    let name = single_argument(&invocation.arguments, "import command needs one argument as file")?;
    let flags = &invocation.flags;
    let overwrites = flags.bool("overwrite");
    let skips = flags.bool("skip-existing");
    if overwrites && skips {
        let message = "`--overwrite` and `--skip-existing` cannot be set at the same time";
        return Err(Exit::bad_arguments(message));
    }

    let file = open(&name).map_err(|error| Exit::failure(format!("{name}: {error}")))?;
    let client = Throttled(Globals::read(invocation).await?.client().await?);
    let new_prefix = if flags.is_set("dest-prefix") { "dest-prefix" } else { "prefix" };
    let mut import = Import {
        store: &client,
        name: &name,
        file,
        prefix: prefix_flag(flags, "prefix")?,
        new_prefix: prefix_flag(flags, new_prefix)?,
        overwrites,
        takes_leased: flags.bool("leased"),
        ops_max: usize::try_from(flags.int("max-txn-ops")).unwrap_or(0).max(1),
        seen: 0,
    };

    let comparing = ProgressGuard::start("comparing", Measure::Time);
    let counts = import.pass(Pass::Compare).await?;
    drop(comparing);
    if let Some((line, key)) = counts.first_conflict.as_ref().filter(|_| !overwrites && !skips) {
        return Err(Exit::failure(format!(
            "{name}:{line}: {} exists with another value ({} in all), so nothing was imported: \
             pass `--overwrite` or `--skip-existing`",
            one_line(key),
            counted(counts.different, "key"),
        )));
    }
    counts.warn();

    let (replaced, kept) = if overwrites { (counts.different, 0) } else { (0, counts.different) };
    let is_dry_run = flags.bool("dry-run");
    if !is_dry_run && counts.created + replaced > 0 {
        let _progress =
            ProgressGuard::start("importing", Measure::KeysOf(counts.created + replaced));
        import.pass(Pass::Write).await?;
    }

    output::print(&format!(
        "{}{} created, {replaced} overwritten, {} unchanged\n",
        if is_dry_run { "Dry run: " } else { "" },
        counted(counts.created, "key"),
        counts.equal + kept,
    ))
}

/// Opens the input for two passes. A pipe is copied to an anonymous temporary file.
fn open(name: &str) -> io::Result<File> {
    let source: Box<dyn io::Read> = match name {
        "-" => Box::new(io::stdin()),
        path => match File::open(path)? {
            file if file.metadata()?.is_file() => return Ok(file),
            pipe => Box::new(pipe),
        },
    };

    let mut source = BufReader::new(source);
    let mut copy = BufWriter::new(tempfile::tempfile()?);
    loop {
        let line = read_line(&mut source).map_err(io::Error::other)?;
        if line.is_empty() {
            return Ok(copy.into_inner()?);
        }
        copy.write_all(&line)?;
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    Compare,
    Write,
}

/// The keys of the file, by how they compare with the cluster.
#[derive(Default)]
struct ImportCounts {
    created: u64,
    equal: u64,
    different: u64,
    /// The line and key of the first key that has another value.
    first_conflict: Option<(u64, Bytes)>,
    leased: u64,
    limits: u64,
}

impl ImportCounts {
    fn warn(&self) {
        for (count, advice) in [
            (self.leased, "with a lease. Use `--leased` to import such keys as permanent keys"),
            (self.limits, "of limits. Use `--prefix=__quoin/limits/` to import them"),
        ] {
            if count > 0 {
                output::eprint(&format!("Warning: skipped {} {advice}.\n", counted(count, "key")));
            }
        }
    }
}

struct Import<'a, S> {
    store: &'a S,
    name: &'a str,
    file: File,
    prefix: Bytes,
    /// The prefix that replaces `prefix` in the cluster.
    new_prefix: Bytes,
    overwrites: bool,
    takes_leased: bool,
    ops_max: usize,
    /// The revision that both passes compare with. Zero until the first read.
    seen: i64,
}

impl<S: ClusterStore> Import<'_, S> {
    async fn pass(&mut self, pass: Pass) -> Result<ImportCounts, Exit> {
        self.file.rewind()?;
        let mut reader = ImportReader::new(self.name, BufReader::new(self.file.try_clone()?));
        let mut counts = ImportCounts::default();
        let mut batcher = TxnBatcher::new(self.ops_max);
        while let Some(mut pair) = reader.next()? {
            let Some(rest) = pair.key.strip_prefix(&self.prefix[..]) else { continue };
            pair.key = [&self.new_prefix[..], rest].concat().into();
            if pair.key.is_empty() {
                let (name, line) = (self.name, pair.line);
                return Err(Exit::failure(format!(
                    "{name}:{line}: the key is empty without its prefix"
                )));
            } else if pair.is_leased && !self.takes_leased {
                counts.leased += 1;
            } else if pair.key.starts_with(RULES_PREFIX)
                && !self.new_prefix.starts_with(RULES_PREFIX)
            {
                counts.limits += 1;
            } else {
                // The key appears in both the comparison and the request.
                let size = pair.key.len() * 2 + pair.value.len();
                if let Some(batch) = batcher.push(pair, size) {
                    self.handle(batch, pass, &mut counts).await?;
                }
            }
        }

        self.handle(batcher.finish(), pass, &mut counts).await?;
        Ok(counts)
    }

    /// Compares a batch with the cluster and, in the second pass, writes the keys that differ.
    async fn handle(
        &mut self,
        batch: Vec<ImportedKey>,
        pass: Pass,
        counts: &mut ImportCounts,
    ) -> Result<(), Exit> {
        let Some(first) = batch.first() else { return Ok(()) };
        let place = format!("{}:{}", self.name, first.line);

        if self.seen == 0 {
            self.seen = newest(self.store, first.key.clone(), 0).await.map_err(rpc_error)?;
        }
        let keys = batch.iter().map(|pair| (pair.key.clone(), self.seen)).collect();
        let current = read_all(self.store, keys).await.map_err(|it| read_error(it, self.seen))?;
        if current.len() != batch.len() {
            return Err(Exit::failure("the server did not respond to every read"));
        }

        let mut txn = TxnRequest::default();
        for (ImportedKey { line, key, value, .. }, current) in batch.into_iter().zip(current) {
            let is_due = match &current {
                None => {
                    counts.created += 1;
                    true
                }
                Some(current) if current.value == value => {
                    counts.equal += 1;
                    false
                }
                Some(_) => {
                    counts.different += 1;
                    counts.first_conflict.get_or_insert_with(|| (line, key.clone()));
                    self.overwrites
                }
            };

            if is_due && pass == Pass::Write {
                // The owner of a leased key relies on the key expiring with its lease.
                let current = current.unwrap_or_default();
                txn.compare.push(mod_revision_equals(&key, current.mod_revision));
                let put = PutRequest { key, value, lease: current.lease, ..PutRequest::default() };
                txn.success.push(RequestOp { request: Some(Request::RequestPut(put)) });
            }
        }

        self.write(txn, &place).await
    }

    /// Sends the writes of one batch. `place` is the file and line of its first key.
    async fn write(&self, txn: TxnRequest, place: &str) -> Result<(), Exit> {
        assert_eq!(txn.compare.len(), txn.success.len(), "every write has a guard");
        let count = txn.success.len() as u64;
        if count == 0 {
            return Ok(());
        }

        let stopped = |reason: &str| {
            Exit::failure(format!(
                "{place}: {reason}; the keys before this line are imported, and running the \
                 command again continues here"
            ))
        };
        match self.store.txn(txn).await {
            Ok(response) if response.succeeded => {
                progress::advance(count);
                Ok(())
            }
            Ok(_) => Err(stopped("a key changed during the import, and was not overwritten")),
            Err(error) => Err(stopped(&error.to_string()).caused_by(error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::fake::FakeStore;
    use crate::command::scan::read_one;

    #[test]
    fn endless_line_is_not_copied() {
        assert!(open("/dev/zero").unwrap_err().to_string().contains("the line is longer"));
    }

    #[tokio::test]
    async fn key_that_changes_after_the_comparison_is_not_overwritten() {
        let store = FakeStore::default();
        store.put("b", "old");
        let mut file = tempfile::tempfile().unwrap();
        write!(file, "{{\"key\":\"a\",\"value\":\"1\"}}\n{{\"key\":\"b\",\"value\":\"2\"}}")
            .unwrap();
        let (prefix, new_prefix) = Default::default();
        let mut import = Import {
            store: &store,
            name: "f",
            file,
            prefix,
            new_prefix,
            overwrites: true,
            takes_leased: false,
            ops_max: 1,
            seen: 0,
        };
        let counts = import.pass(Pass::Compare).await.unwrap();
        assert_eq!((counts.created, counts.different, store.revision()), (1, 1, 2));
        store.put("b", "newer");
        let error = import.pass(Pass::Write).await.err().unwrap();
        assert!(format!("{error:?}").contains("f:2: a key changed"), "{error:?}");
        for (key, value) in [("a", "1"), ("b", "newer")] {
            assert_eq!(read_one(&store, key.into(), 0, false).await.unwrap().unwrap().value, value);
        }
    }
}
