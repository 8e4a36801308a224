//! Builds a node from the data directory that `quoin_datadir` has opened.

use std::sync::Arc;

use quoin_datadir::plan::TornCopy;
use quoin_datadir::{
    Bootstrap, Budget, DataDir, Imported, Opened, OtherMembers, Rebuild, RecoverError,
    RecoveredSnapshots, etcd_db, rebuild,
};
use quoin_raft::{Config, Index, Raft, RestoreError, Restored, SnapshotMeta, Term};
use quoin_store::Store;
use quoin_vfs::FileSystem;
use quoin_wal::{Repair, Replay, Wal, WalMetadata};

use crate::{ClientWaiters, Node, NodeOptions, RESTORED_BYTES_MAX};

/// A recovered member, ready for its first turn.
#[derive(Debug)]
pub struct Recovered<C: ClientWaiters> {
    /// The node. Its first turns replay the WAL entries after the checkpoint, and must run
    /// before it gets any input; see [`Node::is_reading_log`].
    pub node: Node<C>,
    /// The WAL, open for appending.
    pub wal: Wal,
    /// The disk budget, which `wal` already uses.
    pub budget: Arc<Budget>,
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
    /// The missing entries, if `--force-new-cluster` accepted a torn copy.
    pub torn: Option<TornCopy>,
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
    let Opened {
        store,
        base,
        mut replay,
        wal,
        budget,
        imported,
        received,
        forced_from,
        torn,
        mut rebuild,
    } = quoin_datadir::open(fs, dir, wal_options, bootstrap, others, options.seed)?;

    // The IDs in the WAL override the flags, because the member voted under those IDs.
    let metadata = replay.metadata;
    let options = NodeOptions { id: metadata.node, ..options };
    let repaired = replay.repaired.take();
    let lost_log = rebuild.as_ref().map(|rebuild| rebuild.term);
    let node = build_node(fs, options, store, base, replay, lost_log)?;

    budget.gauge().set_demand(node.disk_demand());
    if node.checkpoints.has_unlogged() {
        // The file must precede the checkpoint's WAL record. quoin does not need it, so an error
        // must not block startup. The server retries and reports it.
        etcd_db::add_snap_file(fs.as_ref(), dir, &node.store().view()).ok();
    }

    if rebuild.is_some() && !node.raft().is_refilling() {
        // The member stopped after its log was restored but before the rebuild was marked finished.
        rebuild::finish(fs.as_ref(), dir)?;
        rebuild = None;
    }

    Ok(Recovered {
        node,
        wal,
        budget,
        metadata,
        repaired,
        imported,
        received,
        forced_from,
        torn,
        rebuild,
    })
}

/// Builds a node from a checkpoint and the WAL entries after it.
///
/// `lost_log` is set while the member is rebuilt from its peers, to the last term that it knew.
fn build_node<C: ClientWaiters>(
    fs: &Arc<dyn FileSystem>,
    options: NodeOptions,
    store: Store,
    meta: SnapshotMeta,
    replay: Replay,
    lost_log: Option<Term>,
) -> Result<Node<C>, RecoverError> {
    let Replay { hard_state, entries: mut older, snapshots, .. } = replay;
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

    // Raft gets the newest entries, and all that a leader may still overwrite.
    let newest = older.split_off(older.fitting_after(RESTORED_BYTES_MAX).min(hard_state.commit));
    let entries = newest.load(fs.as_ref())?;
    if let Some(oldest) = older.first().filter(|oldest| oldest.term < meta.term) {
        return Err(RestoreError::Entries { index: oldest.index }.into());
    }

    let first = older.last().unwrap_or(meta.id());
    let conf = meta.conf.clone();
    let restored = Restored { hard_state, conf, first, entries, applied: first.index, lost_log };
    let mut node = Node::new(options, Raft::new(config, restored)?, store);
    node.start_reading_log(fs, older);

    // The member may have stopped before the WAL recorded the checkpoint.
    let logged = snapshots.iter().map(|it| it.index).filter(|index| *index <= meta.index).max();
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
