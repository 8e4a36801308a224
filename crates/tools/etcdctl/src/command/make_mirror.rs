//! `make-mirror`: copies the keys of one cluster to another, then replicates every change.
//!
//! Invariants:
//! - Each source revision is applied in one destination transaction, unless it has more changes
//!   than `--max-txn-ops`.
//! - The initial copy reads at one revision and the watch starts at the next, so no change is
//!   missed.
//! - With `--resume-key`, each transaction also records the resume position, and succeeds only if
//!   no other client has written that key. The position is therefore never ahead of the data.
//! - The destination's limit rules change only if the destination prefix explicitly targets them.

mod position;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Once};
use std::time::Duration;

use bytes::Bytes;
use quoin_api::etcdserverpb::request_op::Request;
use quoin_api::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest,
};
use quoin_api::history::HistoryId;
use quoin_api::keys::prefix_range;
use quoin_api::mvccpb::event::EventType;
use quoin_cli::exit::Exit;
use quoin_cli::flags::{Flag, FlagValues};
use quoin_cli::output;
use quoin_cli::plural::counted;
use quoin_cli::progress::{self, Measure, ProgressGuard};
use quoin_client::Error;
use quoin_limits::RULES_PREFIX;
use tokio::time::{interval, timeout};

use super::batch::TxnBatcher;
use super::diff::Differences;
use super::history_id::history_of;
use super::key::{ZERO, mod_revision_equals, prefix_flag};
use super::scan::{ClusterStore as _, Scan, is_compacted, newest, read_one};
use super::throttle::Throttled;
use super::user::single_argument;
use crate::action::{CtlAction, CtlCommand, CtlInvocation, group};
use crate::errors::{connect_error, rpc_error};
use crate::globals::{Globals, destination};
use crate::key_spaces::{self, KeyUse};

use position::Position;

/// The number of keys per page of the initial copy.
const PAGE_KEYS: i64 = 1000;
/// How long the watch must be idle before `--once` checks whether it has caught up.
const IDLE_PERIOD: Duration = Duration::from_millis(200);
/// How often the command prints the number of keys written.
const REPORT_PERIOD: Duration = Duration::from_secs(30);

const HISTORY_CHANGED: &str = "the source was restored, forced or recreated";

static FLAGS: &[Flag] = &[
    Flag::text("prefix", "mirror only the keys with this prefix"),
    Flag::int("rev", "skip the initial copy and mirror changes from this revision"),
    Flag::int("max-txn-ops", "maximum operations per transaction at the destination")
        .with_default("128"),
    Flag::text("dest-prefix", "prefix that replaces --prefix at the destination"),
    Flag::bool("no-dest-prefix", "strip --prefix from the keys at the destination"),
    Flag::text("resume-key", "destination key that stores the position to resume from"),
    Flag::bool("once", "exit when the destination has the current state of the source"),
    destination::CONTEXT,
    destination::CERT,
    destination::KEY,
    destination::CACERT,
    destination::INSECURE_TRANSPORT,
    destination::USER,
    destination::PASSWORD,
];

const HELP: &str = "\
Copies the keys of a cluster to another cluster, then replicates every change.

The command runs until interrupted, and prints the number of keys written every 30 seconds. Leases
are not mirrored. Limits are mirrored only with --prefix=__quoin/limits/.

With --once, the command exits when it has copied the source's current state, and prints the
revision of that state. Keys that only the destination has are kept.

With --resume-key, rerunning the command resumes where it stopped, provided that the source has not
compacted that revision; --rev then applies only to the first run. A source key with the same name
as the resume key is not mirrored.
";

pub(crate) const COMMAND: CtlCommand = CtlCommand {
    arguments: "[options] <destination>",
    short: "Mirrors keys and their changes to another cluster",
    long: HELP,
    group: group::UTILITY,
    flags: FLAGS,
    ..CtlCommand::new("make-mirror", CtlAction::MakeMirror)
};

pub(super) async fn run(invocation: &CtlInvocation) -> Result<(), Exit> {
    let flags = &invocation.flags;
    let endpoint = match &invocation.arguments[..] {
        [] if flags.is_set("dest-context") => None,
        arguments => {
            Some(single_argument(arguments, "make-mirror takes one destination argument")?)
        }
    };
    let (prefix, new_prefix) = read_prefixes(flags)?;

    let globals = Globals::read(invocation).await?;
    let mut destination = globals.destination(endpoint).await?;
    destination.options.command_timeout = None;
    let target = Throttled(destination.client_without_timeout().await.map_err(connect_error)?);
    let source = Throttled(globals.client_without_timeout().await.map_err(connect_error)?);

    let ops_max = usize::try_from(flags.int("max-txn-ops")).unwrap_or(0).max(1);
    let written = Arc::default();
    let report = report(Arc::clone(&written));
    let history = history_of(&globals).await?;
    key_spaces::warn_of_v2(key_spaces::with_prefix(&prefix), KeyUse::Read).await;
    let mut mirror =
        Mirror { source, history, target, prefix, new_prefix, ops_max, written, resume: None };

    let saved = match Bytes::from(flags.text("resume-key")) {
        key if key.is_empty() => None,
        key => mirror.load_position(key).await?,
    };
    let position = saved.unwrap_or(match flags.int("rev") {
        // With `--rev`, assume that the destination already has the earlier keys.
        revision @ 2.. => Position::Watch { revision },
        _ => Position::Copy { revision: 0, key: Bytes::new() },
    });

    tokio::select! {
        finished = mirror.run(&globals, position, flags.bool("once")) => finished,
        failed = report => failed,
    }
}

/// Returns the prefixes in the source and in the destination. Fails if the flags conflict.
fn read_prefixes(flags: &FlagValues) -> Result<(Bytes, Bytes), Exit> {
    let prefix = prefix_flag(flags, "prefix")?;
    let given = prefix_flag(flags, "dest-prefix")?;
    if flags.bool("once") && flags.is_set("rev") {
        let message = "`--rev` skips the initial copy, so it cannot be set with `--once`; \
                       `export --rev` reads an earlier state";
        return Err(Exit::bad_arguments(message));
    }

    let new_prefix = match (given.is_empty(), flags.bool("no-dest-prefix")) {
        (false, true) => {
            let message = "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, \
                           choose one";
            return Err(Exit::bad_arguments(message));
        }
        (true, false) => prefix.clone(),
        (_, _) => given,
    };
    Ok((prefix, new_prefix))
}

/// Prints the number of keys written, every `REPORT_PERIOD`.
async fn report(written: Arc<AtomicU64>) -> Result<(), Exit> {
    let mut due = interval(REPORT_PERIOD);
    due.tick().await;
    loop {
        due.tick().await;
        output::print(&format!("{}\n", written.load(Ordering::Relaxed)))?;
    }
}

struct Mirror {
    source: Throttled,
    /// The source's history, which all revisions refer to.
    history: HistoryId,
    target: Throttled,
    prefix: Bytes,
    /// The prefix that replaces `prefix` at the destination.
    new_prefix: Bytes,
    ops_max: usize,
    /// The number of keys written so far.
    written: Arc<AtomicU64>,
    resume: Option<ResumeKey>,
}

/// The destination key that stores the [`Position`].
struct ResumeKey {
    key: Bytes,
    identity: String,
    /// The key's last known `mod_revision`, or 0 if it does not exist.
    mod_revision: i64,
}

impl Mirror {
    /// Enables position tracking under `key`, and returns the validated position already stored
    /// there, if any.
    async fn load_position(&mut self, key: Bytes) -> Result<Option<Position>, Exit> {
        if self.ops_max < 2 {
            return Err(Exit::bad_arguments("`--resume-key` needs `--max-txn-ops` of 2 or more"));
        }
        self.ops_max -= 1;

        let (first, _) = prefix_range(&self.prefix);
        let probe = RangeRequest { key: first, count_only: true, ..RangeRequest::default() };
        let source = self.source.range(probe).await.map_err(rpc_error)?.header.unwrap_or_default();
        let identity = position::identity(source.cluster_id, &self.prefix, &self.new_prefix);

        let saved = read_one(&self.target, key.clone(), 0, false).await.map_err(rpc_error)?;
        let mod_revision = saved.as_ref().map_or(0, |pair| pair.mod_revision);
        let position = saved.map(|pair| Position::decode(&pair.value, &identity));
        self.resume = Some(ResumeKey { key, identity, mod_revision });

        match position {
            None => Ok(None),
            Some(None) => Err(Exit::failure(
                "the resume key does not belong to a mirror of this source with these prefixes: \
                 check the flags, or choose another `--resume-key`",
            )),
            Some(Some((position, _))) if position.source_revision() > source.revision => {
                Err(cannot_resume("the source is at an earlier revision than the mirror"))
            }
            Some(Some((_, history))) if history.conflicts_with(self.history) => {
                Err(cannot_resume(HISTORY_CHANGED))
            }
            Some(Some((position, history))) => {
                if self.history == HistoryId::UNKNOWN {
                    self.history = history;
                }
                // Detect compaction with a read: older etcd versions let a watch start at the
                // compacted revision, but omit its deletions.
                let (key, _) = prefix_range(&self.prefix);
                let read = read_one(&self.source, key, position.source_revision(), true).await;
                read.map(|_| Some(position)).map_err(|error| self.source_error(error))
            }
        }
    }

    async fn run(
        &mut self,
        globals: &Globals,
        position: Position,
        is_once: bool,
    ) -> Result<(), Exit> {
        let until = if is_once {
            Some(newest(&self.source, prefix_range(&self.prefix).0, 0).await.map_err(rpc_error)?)
        } else {
            None
        };
        let from = match position {
            Position::Copy { revision, key } => self.copy(revision, key).await?,
            Position::Watch { revision } => revision,
        };
        let reached = self.follow(from, until).await?;
        // `--once` may finish without a watch, which would notice this.
        if history_of(globals).await?.conflicts_with(self.history) {
            return Err(cannot_resume(HISTORY_CHANGED));
        }
        let written = counted(self.written.load(Ordering::Relaxed), "key");
        output::print(&format!("{written} written; mirrored up to revision {reached}\n"))
    }

    /// Copies the keys at `revision` (0 for the latest), starting at the key `from`. Returns the
    /// revision to start watching at.
    async fn copy(&mut self, mut revision: i64, from: Bytes) -> Result<i64, Exit> {
        let (first, range_end) = prefix_range(&self.prefix);
        let mut progress = None;
        let mut key = first.max(from);
        loop {
            let (limit, range_end) = (PAGE_KEYS, range_end.clone());
            let page = RangeRequest { key, range_end, limit, revision, ..RangeRequest::default() };
            let mut page =
                self.source.range(page).await.map_err(|error| self.source_error(error))?;
            let keys = Measure::KeysOf(page.count.unsigned_abs());
            progress.get_or_insert_with(|| ProgressGuard::start("copying", keys));
            if revision == 0 {
                revision = page.header.map_or(0, |header| header.revision);
            }

            let mut batcher = TxnBatcher::new(self.ops_max);
            let last = page.kvs.last().filter(|_| page.more).map(|pair| pair.key.clone());
            page.kvs.retain(|pair| !self.is_skipped(&pair.key));
            for pair in page.kvs {
                let size = pair.key.len() + pair.value.len();
                if let Some(batch) = batcher.push(self.put(&pair.key, pair.value), size) {
                    self.write(batch, Position::Copy { revision, key: pair.key }).await?;
                }
            }

            let batch = batcher.finish();
            let Some(last) = last else {
                let revision = revision.saturating_add(1);
                self.write(batch, Position::Watch { revision }).await?;
                return Ok(revision);
            };
            key = [&last[..], ZERO].concat().into();
            self.write(batch, Position::Copy { revision, key: key.clone() }).await?;
        }
    }

    /// Watches the source from `start_revision` and applies each change to the destination.
    /// Returns the revision of the destination's state once that is at least `until`.
    async fn follow(&mut self, start_revision: i64, until: Option<i64>) -> Result<i64, Exit> {
        let (key, range_end) = prefix_range(&self.prefix);
        // Progress notifications advance the position of an idle prefix, so that compaction does
        // not overtake it.
        let progress_notify = self.resume.is_some();
        let request = WatchCreateRequest {
            key,
            range_end,
            start_revision,
            progress_notify,
            ..WatchCreateRequest::default()
        };
        let mut watch = self.source.0.watcher_in(self.history).watch(request).await;

        let mut next = start_revision;
        while until.is_none_or(|until| next <= until) {
            let Ok(update) = timeout(IDLE_PERIOD, watch.next()).await else {
                if let Some(until) = until
                    && self.is_unchanged(next - 1, until).await?
                {
                    next = until + 1;
                    self.write(Vec::new(), Position::Watch { revision: next }).await?;
                }
                continue;
            };

            let update =
                update.ok_or_else(|| Exit::failure("the watch on the source was closed"))?;
            if let Some(error) = update.error {
                return Err(self.source_error(error));
            }

            let response = update.response;
            let mut revision = response.header.map_or(0, |header| header.revision);
            let is_progress = response.events.is_empty() && !response.created && !response.canceled;
            let mut batch = Vec::new();
            for event in response.events {
                let is_deletion = event.r#type() == EventType::Delete;
                let pair = event.kv.unwrap_or_default();
                if self.is_skipped(&pair.key) {
                    continue;
                }

                let is_due = batch.len() == self.ops_max || pair.mod_revision != revision;
                revision = pair.mod_revision;
                if is_due && !batch.is_empty() {
                    // If this splits a revision, a restart replays that whole revision.
                    self.write(std::mem::take(&mut batch), Position::Watch { revision }).await?;
                }

                batch.push(if is_deletion {
                    let key = self.renamed(&pair.key);
                    Request::RequestDeleteRange(DeleteRangeRequest { key, ..Default::default() })
                } else {
                    self.put(&pair.key, pair.value)
                });
            }

            if !batch.is_empty() || (is_progress && revision >= next) {
                next = revision.saturating_add(1);
                self.write(batch, Position::Watch { revision: next }).await?;
            }
        }
        Ok(next - 1)
    }

    /// Returns whether the mirrored keys are the same at two revisions. A requested progress
    /// notification would be cheaper, but older etcd versions send it before the events.
    async fn is_unchanged(&self, from: i64, until: i64) -> Result<bool, Exit> {
        let scan = |revision| Scan::of_prefix(&self.source, &self.prefix, revision);
        let mut differences = Differences::new(scan(from), scan(until));
        while let Some(difference) = differences.next().await? {
            if difference.old.or(difference.new).is_some_and(|pair| !self.is_skipped(&pair.key)) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Writes a batch in one transaction. With `--resume-key`, also records `next` as the position.
    async fn write(&mut self, mut batch: Vec<Request>, next: Position) -> Result<(), Exit> {
        let count = batch.len() as u64;
        let mut compare = Vec::new();
        if let Some(resume) = &self.resume {
            compare.push(mod_revision_equals(&resume.key, resume.mod_revision));
            let key = resume.key.clone();
            let value = next.encode(&resume.identity, self.history).into();
            batch.push(Request::RequestPut(PutRequest { key, value, ..PutRequest::default() }));
        }
        if batch.is_empty() {
            return Ok(());
        }

        let success = batch.into_iter().map(|request| RequestOp { request: Some(request) });
        let txn = TxnRequest { compare, success: success.collect(), failure: Vec::new() };
        let response = self.target.txn(txn).await.map_err(rpc_error)?;
        if !response.succeeded {
            return Err(Exit::failure(
                "the resume key was changed by another client: make sure that only one mirror \
                 uses it, then run the command again",
            ));
        }

        if let Some(resume) = &mut self.resume {
            resume.mod_revision = response.header.map_or(0, |header| header.revision);
        }
        progress::advance(count);
        self.written.fetch_add(count, Ordering::Relaxed);
        Ok(())
    }

    fn is_skipped(&self, key: &[u8]) -> bool {
        static WARNING: Once = Once::new();
        let is_limit = self.renamed(key).starts_with(RULES_PREFIX);
        if is_limit && !self.new_prefix.starts_with(RULES_PREFIX) {
            WARNING.call_once(|| {
                output::eprint(
                    "Warning: limits are not mirrored. To copy them, run another mirror with \
                     --prefix=__quoin/limits/.\n",
                );
            });
            return true;
        }
        self.is_resume_key(key)
    }

    /// Returns whether `key` is, or maps to, the resume key. Mirroring it would overwrite the
    /// position or, within one cluster, loop forever.
    fn is_resume_key(&self, key: &[u8]) -> bool {
        self.resume.as_ref().is_some_and(|own| own.key == key || own.key == self.renamed(key))
    }

    fn source_error(&self, error: Error) -> Exit {
        if self.resume.is_some() && error.is_history_changed() {
            return cannot_resume(HISTORY_CHANGED);
        }
        if self.resume.is_some() && is_compacted(&error) {
            return cannot_resume("the source has compacted changes that were not mirrored");
        }
        rpc_error(error)
    }

    fn put(&self, key: &[u8], value: Bytes) -> Request {
        let key = self.renamed(key);
        Request::RequestPut(PutRequest { key, value, ..PutRequest::default() })
    }

    /// Maps a source key to its destination key.
    fn renamed(&self, key: &[u8]) -> Bytes {
        let rest = key.strip_prefix(&self.prefix[..]).unwrap_or(key);
        [&self.new_prefix[..], rest].concat().into()
    }
}

fn cannot_resume(reason: &str) -> Exit {
    Exit::failure(format!(
        "{reason}: to start over, delete the mirrored keys and the resume key at the destination"
    ))
}
