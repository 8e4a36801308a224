//! `recover`: turns a stopped member into a one-member cluster, after the quorum is lost.
//!
//! The change is the one that `--force-new-cluster` makes, by the same code: it appends and commits
//! a removal for each other member. The member then needs no flag.
//!
//! Invariants:
//! - Nothing is modified before the user confirms, and the member cannot start in between.
//! - No log entry is discarded.
//! - After an interruption, a second run completes the change. After that, it changes nothing.

mod preview;
#[cfg(test)]
mod tests;

use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, BufRead as _, IsTerminal as _, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;

use quoin_cli::exit::Exit;
use quoin_cli::flags::Flag;
use quoin_cli::{output, progress};
use quoin_datadir::choice::force_again;
use quoin_datadir::etcd_db::{EtcdDb, EtcdDbError};
use quoin_datadir::export::ExportDirError;
use quoin_datadir::{Bootstrap, DataDir, Marker, OtherMembers};
use quoin_node::NodeOptions;
use quoin_node::recover::recover_with;
use quoin_vfs::FileSystem;
use quoin_wal::{Wal, WalError, WalMetadata, WalOptions};

use super::salvage::with_salvage_hint;
use crate::action::{UtlAction, UtlCommand, UtlInvocation, group};
use crate::config_file::{self, CONFIG_FILE};
use crate::files::{check_exists, failed, path_of};
use preview::RecoveryPreview;

const HELP: &str = "\
Turns a stopped member into a one-member cluster, after a majority of the members is lost for good.
The member then starts with its usual configuration.

Writes that only the other members had are lost. If several members survive, run --dry-run on each,
and recover the one whose last entry has the highest term, and then the highest index.

Stop the other members that still run. Any that start later stay out of service once they reach this
one. Add them back with `etcdctl member add` and empty data directories.
";

static FLAGS: &[Flag] = &[
    CONFIG_FILE,
    Flag::text("data-dir", "path to a stopped member's data directory (or use --config-file)"),
    Flag::text("wal-dir", "path to the member's WAL directory (default: inside --data-dir)"),
    Flag::bool("dry-run", "print the preview and change nothing"),
    Flag::bool("yes", "recover without asking for confirmation").letter('y'),
];

pub(super) const COMMAND: UtlCommand = UtlCommand {
    short: "Turns a stopped member into a one-member cluster after a lost quorum",
    long: HELP,
    flags: FLAGS,
    exact_match_only: true,
    group: group::RECOVERY,
    ..UtlCommand::new("recover", UtlAction::Recover)
};

const WARNING: &str = "
Writes that only the other members had are lost. Stop those that still run.
Any that start later stay out of service once they reach this member.
";

const DONE: &str = "
Recovered. Start the member with its usual configuration. To add a member back,
empty its data directory, run `etcdctl --endpoints=URL member add`, and start
it with the settings that `member add` prints.

A member with --config-file ignores those variables. Unless its file has
found-once, set these keys in it, or emptied members could found a second cluster:
  initial-cluster: <the ETCD_INITIAL_CLUSTER that `member add` prints>
  initial-cluster-state: existing
";

/// The longest reply to the prompt that is read.
const REPLY_BYTES_MAX: u64 = 1024;

pub(super) fn run(invocation: &UtlInvocation) -> Result<(), Exit> {
    let invocation = &config_file::complete(invocation)?;
    invocation.require(&["data-dir"])?;
    let fs = &invocation.fs;
    let flags = &invocation.flags;
    if !invocation.arguments.is_empty() || flags.text("data-dir").is_empty() {
        return Err(Exit::bad_arguments("expected a path in --data-dir, and no arguments"));
    }

    let dir = locate(invocation).map_err(Exit::failure)?;
    // `force` locks the WAL itself, so the database lock covers the time in between.
    let _database = EtcdDb::lock(fs, &dir).map_err(|error| match error {
        EtcdDbError::Wal(WalError::Locked { .. }) => {
            Exit::failure(ExportDirError::InUse { path: dir.wal() })
        }
        other => Exit::failure(other),
    })?;
    let log = Wal::lock(fs.as_ref(), &dir.wal()).map_err(Exit::failure)?;

    let preview = RecoveryPreview::read(fs, &dir).map_err(Exit::failure)?;
    output::print(&preview.to_string())?;
    if !preview.is_needed() {
        return output::print("\nNothing to do: this member is already a one-member cluster.\n");
    }

    output::print(WARNING)?;
    if flags.bool("dry-run") {
        return output::print("\nDry run: nothing was changed.\n");
    }

    check_owner(&dir).map_err(Exit::failure)?;
    if !flags.bool("yes") {
        confirm()?;
    }

    drop(log);
    force(fs, &dir, preview.metadata).map_err(Exit::failure)?;
    output::print(DONE)
}

/// Returns the member's directories. Fails unless they exist, because recovery would otherwise
/// create a member.
fn locate(invocation: &UtlInvocation) -> Result<DataDir, String> {
    let fs = invocation.fs.as_ref();
    let flags = &invocation.flags;
    let root = path_of(flags.text("data-dir").as_bytes());
    check_exists(fs, &root)?;
    let dir = invocation.data_dir();

    let exists = |path: &_| fs.exists(path).map_err(|error| failed("stat", path, &error));
    let has_store = exists(&dir.store())?;
    let has_database = exists(&dir.snap().join("db"))?;
    let root = root.display();
    if !has_store && has_database {
        return Err(format!(
            "{root} was written by etcd; start the member once with --force-new-cluster instead"
        ));
    }
    if !has_store {
        return Err(format!("{root} is not a data directory: it has no member/store"));
    }

    if !Wal::exists(fs, &dir.wal()).map_err(|error| error.to_string())? {
        let wal = dir.wal();
        return Err(format!("no WAL in {}; pass the member's --wal-dir", wal.display()));
    }
    Ok(dir)
}

/// Rejects a run as root on another user's directory. The member could not read the files that
/// recovery replaces.
fn check_owner(dir: &DataDir) -> Result<(), String> {
    let path = dir.store();
    let owner = path.metadata().map_err(|error| failed("stat", &path, &error))?.uid();
    if !rustix::process::geteuid().is_root() || owner == 0 {
        return Ok(());
    }
    Err(format!(
        "{} belongs to user {owner}; run this command as that user, with `sudo -u '#{owner}'`",
        path.display()
    ))
}

fn confirm() -> Result<(), Exit> {
    if !(io::stdin().is_terminal() && io::stdout().is_terminal()) {
        return Err(Exit::failure("nothing was changed; pass --yes to recover without a terminal"));
    }
    let mut reply = Vec::new();
    progress::suspend(|| {
        output::eprint("\nMake this member a one-member cluster? [y/N] ");
        io::stdin().lock().take(REPLY_BYTES_MAX).read_until(b'\n', &mut reply)
    })?;
    match reply.trim_ascii().to_ascii_lowercase().as_slice() {
        b"y" | b"yes" => Ok(()),
        _ => Err(Exit::failure("canceled; nothing was changed")),
    }
}

/// Removes the other members, as a start with `--force-new-cluster` does.
fn force(fs: &Arc<dyn FileSystem>, dir: &DataDir, metadata: WalMetadata) -> Result<(), String> {
    force_again(fs.as_ref(), dir)
        .map_err(|error| failed("remove", &Marker::Forced.path(dir), &error))?;
    let bootstrap = Bootstrap { metadata, members: Vec::new() };
    let (wal, options) = (WalOptions::default(), idle_options(metadata));
    let recovered = recover_with::<()>(fs, dir, &wal, options, &bootstrap, OtherMembers::Removed);
    match recovered.map_err(|error| with_salvage_hint(&error.into()))?.forced_from {
        Some(_) => Ok(()),
        None => Err("another process changed the directory; run the command again".to_owned()),
    }
}

/// Returns valid settings for a node that never runs.
fn idle_options(metadata: WalMetadata) -> NodeOptions {
    NodeOptions {
        id: metadata.node,
        election_ticks: 10,
        heartbeat_ticks: 1,
        tick_ms: 100,
        lease_checkpoint_ticks: 100,
        lease_checkpoints: false,
        request_timeout_ticks: 100,
        read_retry_ticks: 5,
        snapshot_count: 10_000,
        memory_budget: 64 << 20,
        memory: quoin_node::MemoryBudget::UNLIMITED,
        segment_bytes: 32 << 20,
        catchup_entries: 0,
        pre_vote: true,
        seed: RandomState::new().hash_one(metadata.node.0),
        start_ms: 0,
    }
}
