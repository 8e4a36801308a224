//! Recovers a node from its data directory, or bootstraps a new data directory.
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

use quoin_raft::{
    Config, EntryId, HardState, Index, Raft, RestoreError, Restored, SnapshotMeta, Term,
};
use quoin_store::{Member, Store};
use quoin_vfs::FileSystem;
use quoin_wal::{Repair, Replay, Wal, WalError, WalMetadata};

use crate::{ClientWaiters, DataDir, Node, NodeOptions};

pub mod autopilot;
mod base;
mod convert;
mod error;
mod files;
mod force_new_cluster;
mod import;
pub(crate) mod lineage;
pub mod rebuild;
mod received;
pub mod restored;
#[cfg(test)]
pub(crate) mod tests;

use base::ReplayBase;
pub use base::newest_state;
pub use convert::data_of;
use error::io_error;
pub use error::{MismatchError, RecoverError};
use files::WAL_CREATED_MARKER;
pub use files::kept_directories;
pub use force_new_cluster::OtherMembers;
pub use force_new_cluster::forced_path;
pub use import::{Imported, TakeoverError};
pub use lineage::{scrub_checkpoint, write_checkpoint};
pub use rebuild::{Rebuild, RebuildError};
pub use received::RecoveredSnapshots;

/// The initial configuration for a member that has no WAL yet.
#[derive(Clone, Debug)]
pub struct Bootstrap {
    /// The member and cluster IDs.
    pub metadata: WalMetadata,
    /// The initial members of a new cluster. Empty when joining an existing cluster, whose leader
    /// replicates the membership.
    pub members: Vec<Member>,
}

/// A recovered member, ready for its first turn.
#[derive(Debug)]
pub struct Recovered<C: ClientWaiters> {
    /// The node. Its first turns replay the WAL entries after the checkpoint.
    pub node: Node<C>,
    /// The WAL, open for appending.
    pub wal: Wal,
    /// The member and cluster IDs. The IDs in an existing WAL take precedence over the flags.
    pub metadata: WalMetadata,
    /// The torn WAL tail that recovery truncated, if any.
    pub repaired: Option<Repair>,
    /// The etcd database that this startup imported, if any.
    pub imported: Option<Imported>,
    /// The received snapshots that recovery adopted or deleted.
    pub received: RecoveredSnapshots,
    /// The commit index before `--force-new-cluster` removed the other members, if this startup did
    /// so.
    pub forced_from: Option<Index>,
    /// The rebuild in progress, if the member is recovering its log from its peers.
    pub rebuild: Option<Rebuild>,
}

/// Recovers the member in `dir`, or bootstraps a new member if there is none.
///
/// # Errors
/// Fails if a file is corrupt or in use. The directory is then unchanged, except that a torn WAL
/// tail may have been truncated.
pub fn recover<C: ClientWaiters>(
    fs: &Arc<dyn FileSystem>,
    dir: &DataDir,
    wal_options: &quoin_wal::WalOptions,
    options: NodeOptions,
    bootstrap: &Bootstrap,
) -> Result<Recovered<C>, RecoverError> {
    recover_with(fs, dir, wal_options, options, bootstrap, OtherMembers::Kept)
}

/// Like `recover`, but `others` can remove all other members, as `--force-new-cluster` does. A
/// newly bootstrapped member always keeps its initial members.
///
/// # Errors
/// See [`recover`].
pub fn recover_with<C: ClientWaiters>(
    fs: &Arc<dyn FileSystem>,
    dir: &DataDir,
    wal_options: &quoin_wal::WalOptions,
    options: NodeOptions,
    bootstrap: &Bootstrap,
    others: OtherMembers,
) -> Result<Recovered<C>, RecoverError> {
    // Resume any rebuild first, because it determines which files are the member's current ones.
    let mut rebuild = rebuild::resume(fs.as_ref(), dir)?;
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
    let opened = Wal::open(Arc::clone(fs), &dir.wal(), mark, wal_options);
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
    // The IDs in the WAL override the flags, because the member voted under those IDs.
    let metadata = replay.metadata;
    let repaired = replay.repaired.take();
    let lost_log = rebuild.as_ref().map(|rebuild| rebuild.term);
    let node = build_node(NodeOptions { id: metadata.node, ..options }, loaded, replay, lost_log)?;
    if node.checkpoints.has_unlogged() {
        // The file must precede the checkpoint's WAL record. quoin does not need it, so an error
        // must not block startup. The server retries and reports it.
        crate::etcd_db::write_snap_file(fs.as_ref(), dir, &node.store().view()).ok();
    }
    if !node.raft().is_refilling() && rebuild.take().is_some() {
        // The member stopped after its log was restored but before the rebuild was marked finished.
        rebuild::finish(fs.as_ref(), dir)?;
    }
    save_member_list(fs.as_ref(), dir, metadata, node.store(), &bootstrap.members)?;
    Ok(Recovered { node, wal, metadata, repaired, imported, received, forced_from, rebuild })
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
        Err(error) if error.kind() == std::io::ErrorKind::StorageFull => Ok(()),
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
    wal_options: &quoin_wal::WalOptions,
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
        import::import(fs, dir)?;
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

/// Builds a node from a checkpoint and the WAL entries after it.
fn build_node<C: ClientWaiters>(
    options: NodeOptions,
    loaded: Option<(Store, SnapshotMeta)>,
    replay: Replay,
    lost_log: Option<Term>,
) -> Result<Node<C>, RestoreError> {
    let (store, meta) = loaded.unwrap_or_else(|| (Store::new(), SnapshotMeta::default()));
    let Replay { hard_state, entries, snapshots, .. } = replay;
    let config = Config {
        id: options.id,
        election_ticks: options.election_ticks,
        heartbeat_ticks: options.heartbeat_ticks,
        max_size_per_message: MESSAGE_BYTES_MAX,
        max_inflight_messages: MESSAGES_IN_FLIGHT_MAX,
        max_committed_bytes_per_ready: COMMITTED_BYTES_MAX,
        max_uncommitted_bytes: UNCOMMITTED_BYTES_MAX,
        pre_vote: options.pre_vote,
        check_quorum: true,
        seed: options.seed,
    };
    let first = EntryId { index: meta.index, term: meta.term };
    let (conf, applied) = (meta.conf.clone(), meta.index);
    let restored = Restored { hard_state, conf, first, entries, applied, lost_log };
    let mut node = Node::new(options, Raft::new(config, restored)?, store);
    let logged = snapshots.iter().map(|it| it.index).filter(|index| *index <= applied).max();
    node.checkpoints.resume(meta, logged.unwrap_or_default());
    Ok(node)
}

/// Maximum bytes of entries in one append message, as in etcd.
const MESSAGE_BYTES_MAX: u64 = 1 << 20;
/// Maximum in-flight append messages per follower, as in etcd.
const MESSAGES_IN_FLIGHT_MAX: usize = 512;
/// Maximum bytes of entries applied per turn, about a few hundred small writes. The network threads
/// send those responses while the next turn is applied, instead of idling.
const COMMITTED_BYTES_MAX: u64 = 128 << 10;
/// Maximum bytes of uncommitted entries.
const UNCOMMITTED_BYTES_MAX: u64 = 256 << 20;
