//! `restore`: restores the keys with a prefix from a backup into a running cluster.
//!
//! `etcdutl` reads the backup (`spool`), because `etcdctl` does not link the store. Its keys are
//! compared by value with the cluster's, since the backup's revisions may be another history's.
//! The preview, the confirmation and the guarded writes are those of `undo`.

mod location;
mod spool;

use std::cmp::Ordering;
use std::path::PathBuf;

use quoin_api::etcdserverpb::{RangeRequest, ResponseHeader};
use quoin_api::history::HistoryId;
use quoin_cli::exit::Exit;
use quoin_cli::flags::{Flag, FlagValues};
use quoin_cli::moment::{RESTORED_REVISION, restore_point};
use quoin_cli::output;
use quoin_gocompat::quote;

use super::diff::KeyCursor;
use super::history_id::history_of;
use super::scan::{ClusterStore, Scan};
use super::throttle::Throttled;
use super::undo::{LeaseChooser, RestoredRange, Rollback, Step, StepSource, flag};
use crate::action::{CtlAction, CtlCommand, CtlInvocation, group};
use crate::errors::rpc_error;
use crate::globals::Globals;
use crate::printer::rows::Rows;
use spool::{KeySpool, SpoolCursor};

static FLAGS: &[Flag] = &[
    Flag::text("from", "backup URL or snapshot file (default: the members' --backup-to)"),
    Flag::text("prefix", "prefix of the keys to restore"),
    Flag::text("at", "state to restore: 10m (ago), 2026-03-01T14:30:00Z, a revision or latest"),
    RESTORED_REVISION,
    Flag::text("key-file", "file with the backup's encryption keys"),
    Flag::text("timeline", "use only this timeline of the backup"),
    Flag::text("scratch-dir", "directory for temporary files").with_default("/var/tmp"),
    flag::DRY_RUN,
    flag::YES,
    flag::RESTORE_EXPIRED,
    flag::KEEP_NEW,
    flag::UNCHANGED_SINCE,
    flag::MAX_TXN_OPS,
];

const HELP: &str = "\
Restores the keys with a prefix from a continuous backup or a snapshot file, into the running
cluster. Other keys stay as they are. If the old revision is not compacted yet, `undo` is faster.

The command first shows the changes: '+' marks a key to recreate, '~' a key to revert and '-' a key
to delete. It then asks for confirmation; without a terminal, --yes is required.

If a key is modified after the changes are shown, the command stops with an error instead of
overwriting it. Before its first write, it prints the flags that resume an interrupted run.

Leases are handled as in `undo`. The leases in a snapshot file or in a backup of another cluster
count as expired.

Without --from, the command asks the members for their backup's URL, which needs the root role. It
runs etcdutl, which restores the backup into --scratch-dir on this machine.

$ restore --prefix=/app/ --at=10m
$ restore --from=s3://bucket/production --prefix=/app/ --at=2026-03-01T14:30:00Z
";

pub(crate) const COMMAND: CtlCommand = CtlCommand {
    arguments: "--prefix=<prefix> --at=<time> [options]",
    short: "Restores the keys with a prefix from a backup",
    long: HELP,
    group: group::INSPECTION,
    flags: FLAGS,
    exact_match_only: true,
    ..CtlCommand::new("restore", CtlAction::Restore)
};

pub(super) async fn run(invocation: &CtlInvocation) -> Result<(), Exit> {
    let flags = &invocation.flags;
    if !invocation.arguments.is_empty() || !flags.is_set("prefix") {
        return Err(Exit::bad_arguments(
            "restore command needs `--prefix=PREFIX`, and no other arguments; to restore a whole \
             cluster, use `etcdutl restore` or `etcdutl snapshot restore`",
        ));
    }
    Rollback::check_flags(flags)?;
    let mut options = etcdutl_options(flags)?;
    let globals = Globals::read(invocation).await?;
    let rows = Rows::new("changes", globals.printer)?;
    let client = Throttled(globals.client().await?);
    let range = RestoredRange { key: super::key::prefix_flag(flags, "prefix")?, is_prefix: true };
    // Fail before a long download if the cluster is unreachable or denies access.
    current_header(&client, &range).await?;
    if !flags.is_set("from") {
        options.push(format!("--from={}", location::ask(&globals).await?));
    }

    let (dir, prefix) = (PathBuf::from(flags.text("scratch-dir")), range.key.clone());
    // Wait on a blocking thread, so that the runtime can keep the connection alive.
    let spool = tokio::task::spawn_blocking(move || KeySpool::fetch(&dir, prefix, options));
    let spool = spool.await.map_err(Exit::failure)??;
    let revision = spool.header.revision;
    if spool.is_empty {
        return Err(Exit::failure(format!(
            "nothing was changed: the backup has no key with the prefix {} at revision \
             {revision}; check --from, --prefix and --at, or delete the keys with `del --prefix`",
            quote(&range.key)
        )));
    }
    let current = current_header(&client, &range).await?;
    let history = history_of(&globals).await?;
    let is_foreign = is_foreign(&spool, current.cluster_id, history, flags)?;
    let leases = LeaseChooser::new(flags.bool("restore-expired"), is_foreign);
    let rerun = match spool.timeline.as_str() {
        "" => format!(" with --at={revision}"),
        timeline => format!(" with --timeline={timeline} --at={revision}"),
    };
    let (seen, target) = (current.revision, format!("revision {revision} of the backup"));
    let (client, flags, range) = (&client, &globals.flags, &range);
    let rollback = Rollback { client, flags, range, seen, target, rerun, announces_resume: true };
    let steps = || BackupSteps {
        store: client,
        leases: &leases,
        old: spool.cursor(),
        now: KeyCursor::with_values(Scan::of_prefix(client, &range.key, seen)),
    };
    rollback.run(rows, steps).await
}

/// Returns whether the backup may be of another cluster than this one, and warns if it is.
fn is_foreign(
    spool: &KeySpool,
    cluster_id: u64,
    history: HistoryId,
    flags: &FlagValues,
) -> Result<bool, Exit> {
    let saved = spool.header.cluster_id;
    if saved != cluster_id {
        // A `file://` URL of the members can lead to another backup on this machine.
        if !flags.is_set("from") {
            return Err(Exit::failure(format!(
                "nothing was changed: the backup is of cluster {saved:x}, but this is cluster \
                 {cluster_id:x}; to use it, name it with --from"
            )));
        }
        if saved != 0 {
            output::eprint(&format!(
                "Warning: the backup is of cluster {saved:x}, but this is cluster {cluster_id:x}. \
                 Its leases count as expired.\n"
            ));
        }
        return Ok(true);
    }

    // Clusters from one template have the same ID, so nothing else shows the mistake.
    let has_other_history = spool.history.conflicts_with(history);
    if has_other_history && !flags.is_set("timeline") {
        return Err(Exit::failure(format!(
            "nothing was changed: the backup has history {}, but this cluster has {history}. It is \
             of another cluster, or from before a recovery; to use it, add --timeline={}",
            spool.history, spool.timeline
        )));
    }
    Ok(has_other_history)
}

/// Converts the flags to those of `etcdutl backup keys`.
fn etcdutl_options(flags: &FlagValues) -> Result<Vec<String>, Exit> {
    // An unset shell variable must not select another backup.
    if flags.is_set("from") && flags.text("from").is_empty() {
        return Err(Exit::bad_arguments("--from is empty"));
    }

    // There is no default for a continuous backup, whose latest state usually has the mistake.
    let has_point = flags.is_set("at") || flags.is_set("rev");
    let is_continuous = !flags.is_set("from") || flags.text("from").contains("://");
    if is_continuous && !has_point {
        return Err(Exit::bad_arguments(
            "restore command needs `--at`: a time, a revision or `latest`; `etcdutl backup list` \
             shows what the backup covers",
        ));
    }
    let names = ["from", "prefix", "key-file", "timeline", "scratch-dir"].into_iter();
    let given = names.filter(|name| flags.is_set(name));
    let mut options: Vec<String> = given.map(|it| format!("--{it}={}", flags.text(it))).collect();
    if has_point {
        options.push(format!("--at={}", restore_point(flags)?));
    }
    options.push("--with-history".to_owned());
    Ok(options)
}

/// Returns the cluster's ID and latest revision.
async fn current_header(client: &Throttled, range: &RestoredRange) -> Result<ResponseHeader, Exit> {
    let (key, range_end) = range.bounds();
    let request = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
    Ok(client.range(request).await.map_err(rpc_error)?.header.unwrap_or_default())
}

/// Merges the backup's keys with the cluster's.
struct BackupSteps<'a, S> {
    store: &'a S,
    leases: &'a LeaseChooser,
    old: SpoolCursor<'a>,
    now: KeyCursor<'a, S>,
}

impl<S: ClusterStore> StepSource for BackupSteps<'_, S> {
    async fn next(&mut self) -> Result<Option<Step>, Exit> {
        // Each iteration consumes a key.
        loop {
            let order = match (self.old.peek()?, self.now.peek().await?) {
                (None, None) => return Ok(None),
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (Some(old), Some(now)) => old.key.cmp(&now.key),
            };
            let old = if order.is_le() { self.old.take() } else { None };
            let now = if order.is_ge() { self.now.take() } else { None };
            let step = match old {
                Some(old) => Step::put(self.store, self.leases, old, now).await?,
                None => now.map(Step::delete),
            };
            if step.is_some() {
                return Ok(step);
            }
        }
    }
}
