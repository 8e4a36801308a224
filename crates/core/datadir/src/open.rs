//! Opens a data directory, or bootstraps a new one.
//!
//! ```text
//! <data-dir>/member/wal/     the WAL, in etcd's format
//! <data-dir>/member/store/   checkpoints and their lineage files (`lineage`)
//! <data-dir>/member/snap/    etcd's database (`import`), or quoin's copy in that format
//! <data-dir>/member/rebuild  exists while a corrupted member is being rebuilt from its peers
//! <data-dir>/member/forced   exists if the last startup had `--force-new-cluster`
//! (`force_new_cluster`)
//! ```
//!
//! The WAL may be in a separate directory. A marker file in the checkpoint directory records that a
//! WAL was created, so a member whose WAL is missing is not mistaken for a new member.
//!
//! The recovered state is the newest checkpoint plus all committed entries after it. The WAL must
//! continue that checkpoint (see `base`). A snapshot from the leader is stored next to the
//! checkpoints and becomes one once the WAL records it. Recovery completes this step if a crash
//! interrupted it (see `received`).
//!
//! Invariants:
//! - Recovery never guesses. It either resumes exactly at the end of the synced data, or fails and
//!   names the offending file.
//! - The WAL determines the state. No other file is authoritative on its own.

use std::path::Path;
use std::sync::Arc;

use quoin_raft::{HardState, Index, SnapshotMeta, Term};
use quoin_store::{Member, Store};
use quoin_vfs::FileSystem;
use quoin_wal::{Replay, Wal, WalError, WalMetadata, WalOptions};

use crate::base::{self, ReplayBase};
use crate::budget::{Budget, Writer};
use crate::error::io_error;
use crate::files::{self, WAL_CREATED_MARKER};
use crate::{DataDir, Imported, OtherMembers, Rebuild, RecoverError, RecoveredSnapshots};
use crate::{autopilot, force_new_cluster, import, rebuild, received, restored};

/// The initial configuration for a member that has no WAL yet.
#[derive(Clone, Debug)]
pub struct Bootstrap {
    /// The member and cluster IDs.
    pub metadata: WalMetadata,
    /// The initial members of a new cluster. Empty when joining an existing cluster, whose leader
    /// replicates the membership.
    pub members: Vec<Member>,
}

/// A data directory that is ready for a member to run on.
#[derive(Debug)]
pub struct Opened {
    /// The state that the log continues.
    pub store: Store,
    /// The last entry and the configuration of `store`.
    pub base: SnapshotMeta,
    /// The log after `base`.
    pub replay: Replay,
    /// The WAL, open for appending.
    pub wal: Wal,
    /// The disk budget, which `wal` already uses.
    pub budget: Arc<Budget>,
    /// The etcd database that this startup imported, if any.
    pub imported: Option<Imported>,
    /// The received snapshots that recovery adopted or deleted.
    pub received: RecoveredSnapshots,
    /// The commit index before `--force-new-cluster` removed the other members, if this startup did
    /// so.
    pub forced_from: Option<Index>,
    /// The rebuild in progress, if any.
    pub rebuild: Option<Rebuild>,
}

/// Opens the member in `dir`, or bootstraps a new member if there is none.
///
/// # Errors
/// Fails if a file is corrupt or in use.
pub fn open(
    fs: &Arc<dyn FileSystem>,
    dir: &DataDir,
    wal_options: &WalOptions,
    bootstrap: &Bootstrap,
    others: OtherMembers,
) -> Result<Opened, RecoverError> {
    let budget = Budget::new(fs, dir, wal_options);
    // Resume any rebuild first, because it determines which files are the member's current ones.
    let rebuild = rebuild::resume(fs.as_ref(), dir)?;
    let is_forced = force_new_cluster::is_forced(fs.as_ref(), dir, others)?;
    if rebuild.is_some() && is_forced {
        // A forced start would treat the partial log as complete, although the quarantined files
        // hold more data.
        let (wal, store, snap) = (dir.wal(), dir.store(), dir.snap());
        return Err(RecoverError::RebuildInProgress {
            wal,
            store,
            snap,
            note: rebuild::marker_path(dir),
        });
    }
    base::check_same_member(fs.as_ref(), dir)?;
    let corruption_marker = rebuild::read_corruption_marker(fs.as_ref(), dir)?;
    // A forced start has no peers to rebuild from, so it serves the data that is intact.
    if let Some((path, reason)) = corruption_marker.clone().filter(|_| !is_forced) {
        return Err(RecoverError::MarkedCorrupt { path, reason });
    }
    // A rebuilt member keeps its original IDs, regardless of the current flags.
    let metadata = rebuild.as_ref().map_or(bootstrap.metadata, |rebuild| rebuild.metadata);
    let has_run = find_or_create_log(fs, dir, wal_options, metadata, rebuild.is_some())?;
    // Ensure that no running quoin or etcd owns the files that the next steps modify.
    let lock = Wal::lock(fs.as_ref(), &dir.wal())?;
    check_refilled_log(fs.as_ref(), dir, rebuild.as_ref())?;
    // Adopt a received snapshot before choosing the base, because it may become the newest
    // checkpoint.
    let received = received::resolve(fs.as_ref(), dir)?;
    let explain = |error| base::detect_rollback(fs.as_ref(), dir, error);
    let base = ReplayBase::choose(fs, dir).map_err(explain)?;
    drop(lock);
    // Opening the WAL at the checkpoint also verifies that the WAL continues from that entry.
    let mark = base.state.as_ref().map(|(_, meta)| meta);
    let opened = Wal::open(budget.fs(Writer::Log), &dir.wal(), mark, wal_options);
    let (mut wal, mut replay) = opened.map_err(|error| explain(error.into()))?;
    base.confirm(fs.as_ref(), dir, &mut wal, &mut replay)?;
    // Write the marker after the WAL is durable, and before the member votes or acknowledges.
    let marker = dir.store().join(WAL_CREATED_MARKER);
    files::touch(fs.as_ref(), &marker).map_err(io_error(&marker))?;
    let ReplayBase { state: loaded, imported, .. } = base;
    let untouched = replay.hard_state == HardState::default();
    let is_initial_member =
        bootstrap.members.iter().any(|member| member.id == replay.metadata.node.0);
    if untouched && loaded.is_none() && is_initial_member && rebuild.is_none() {
        // This also covers a crash after the WAL was created but before all initial entries were
        // written.
        write_initial_entries(&mut wal, &mut replay, &bootstrap.members)?;
    }
    let mut forced_from = None;
    if has_run && is_forced {
        forced_from = Some(replay.hard_state.commit);
        let start = loaded.as_ref().map(|(_, meta)| meta.clone()).unwrap_or_default();
        force_new_cluster::remove_others(&mut wal, &mut replay, &start)?;
    }
    if is_forced {
        force_new_cluster::record(fs.as_ref(), dir, corruption_marker.map(|(path, _)| path))?;
    }
    autopilot::forget_newcomer(fs.as_ref(), dir)?;
    let (store, base) = loaded.unwrap_or_else(|| (Store::new(), SnapshotMeta::default()));
    save_member_list(fs.as_ref(), dir, replay.metadata, &store, &bootstrap.members)?;
    Ok(Opened { store, base, replay, wal, budget, imported, received, forced_from, rebuild })
}

/// Rejects a WAL from before the rebuild, which would be mistaken for a fully restored log. A log
/// restored by the leader always has a later term.
fn check_refilled_log(
    fs: &dyn FileSystem,
    dir: &DataDir,
    rebuild: Option<&Rebuild>,
) -> Result<(), RecoverError> {
    let Some(rebuild) = rebuild else { return Ok(()) };
    let term = quoin_wal::summarize_corrupt_log(fs, &dir.wal()).term;
    if Term::ZERO < term && term <= rebuild.term {
        let reason = "the log of this rebuild was replaced by an older one".to_owned();
        return Err(RecoverError::MarkedCorrupt { path: dir.wal(), reason });
    }
    Ok(())
}

/// Writes the member list that a later rebuild uses to find its peers. A full disk is ignored:
/// without the list a rebuild may need an operator, but that must not block startup.
fn save_member_list(
    fs: &dyn FileSystem,
    dir: &DataDir,
    metadata: WalMetadata,
    store: &Store,
    initial_members: &[Member],
) -> Result<(), RecoverError> {
    // In a new cluster, the initial members are in the log but not yet applied.
    let membership = store.membership();
    let initial_members = initial_members.iter().filter(|_| membership.members().next().is_none());
    match rebuild::save_member_list(fs, dir, metadata, membership.members().chain(initial_members))
    {
        Err(error) if quoin_vfs::is_full(&error) => Ok(()),
        other => other.map_err(io_error(&dir.store())),
    }
}

/// Name prefixes of the files in the store directory that prove a WAL once existed.
const WAL_EVIDENCE_PREFIXES: [&str; 7] =
    [WAL_CREATED_MARKER, "members", "checkpoint-", "segment-", "values-", "keys-", "lineage-"];

/// Creates the WAL for a new member, or returns true if it already exists. Fails if the WAL is
/// missing but other files show that it once existed.
fn find_or_create_log(
    fs: &Arc<dyn FileSystem>,
    dir: &DataDir,
    wal_options: &WalOptions,
    metadata: WalMetadata,
    is_rebuilt: bool,
) -> Result<bool, RecoverError> {
    // The WAL creates its own directory but not the parents. If a crash lost a parent, all synced
    // data under it would be lost too, and the member would restart empty under an ID that has
    // already voted.
    let (disk, wal, store) = (fs.as_ref(), dir.wal(), dir.store());
    for path in [wal.parent().unwrap_or(Path::new("")), &store] {
        files::create_durably(disk, path).map_err(io_error(path))?;
    }
    if Wal::exists(disk, &wal)? {
        return Ok(true);
    }
    if is_rebuilt {
        check_store_is_new(disk, dir)?;
    } else {
        check_no_log_lost(disk, dir)?;
        // Fails if there is a nonempty etcd database, which requires a WAL.
        import(fs, dir)?;
    }
    Wal::create(Arc::clone(fs), &wal, &metadata, wal_options)?;
    Ok(false)
}

/// Checks that a data directory without a WAL has never had one.
///
/// An unmounted WAL disk looks like a new member. Bootstrapping again would lose acknowledged
/// entries and could vote twice in one term.
///
/// # Errors
/// Fails if other files show that a WAL existed, or if they cannot be listed.
pub fn check_no_log_lost(fs: &dyn FileSystem, dir: &DataDir) -> Result<(), RecoverError> {
    check_store_is_new(fs, dir)?;
    if base::database_proves_log(fs, dir) {
        return Err(RecoverError::NoLog { store: dir.snap(), wal: dir.wal() });
    }
    Ok(())
}

fn check_store_is_new(fs: &dyn FileSystem, dir: &DataDir) -> Result<(), RecoverError> {
    let store = dir.store();
    let names = match fs.list(&store) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        listed => listed.map_err(io_error(&store))?,
    };
    let is_written =
        |name: &String| WAL_EVIDENCE_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
    if names.iter().any(is_written) {
        return Err(RecoverError::NoLog { store, wal: dir.wal() });
    }
    Ok(())
}

/// Writes the initial entries of a new cluster, which are identical on every member.
fn write_initial_entries(
    wal: &mut Wal,
    replay: &mut Replay,
    members: &[Member],
) -> Result<(), WalError> {
    (replay.hard_state, replay.entries) = restored::first_entries(members);
    // Use one sync: a member with only some of these entries would disagree about the voters.
    wal.append(Some(&replay.hard_state), &replay.entries)?;
    wal.sync()
}
