//! From a data-dir to a node, and from nothing to a data-dir.
//!
//! ```text
//! <data-dir>/member/wal/    the log, in etcd's format <data-dir>/member/store/  checkpoints
//! <data-dir>/member/snap/   what an etcd left, until there is a checkpoint of it (see `import`)
//! <data-dir>/member/rebuild a note, while a member whose files were damaged is refilled
//! (`rebuild`)
//! ```
//!
//! The log may be in a directory of its own. So that a member which does not find it there is not
//! taken for a new one, the directory of checkpoints has a file that says that a log was begun.
//!
//! The state is the newest checkpoint, then every committed entry behind it. The log must name the
//! checkpoint, by its entry or by the record of a snapshot. A state that came from the leader lies
//! beside the checkpoints until the log names it; if a crash comes between, recovery finishes that
//! (`received`).
//!
//! Invariants:
//! - Recovery never invents. It either continues exactly where the synced bytes end, or refuses
//!   with the name of the file that is in the way.
//! - No file alone says what the state is: only the log does.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use quoin_api::raftpb;
use quoin_raft::{
    ConfState, Config, Entry, EntryId, EntryKind, HardState, Index, NodeId, Raft, RestoreError,
    Restored, SnapshotMeta, Term,
};
use quoin_store::{Checkpoint, CheckpointError, EntryData, Fatal, Loaded, Member, Store};
use quoin_vfs::FileSystem;
use quoin_wal::{Metadata, Repair, Replay, Wal, WalError};
use thiserror::Error;

use crate::{Clients, DataDir, Node, Options};

mod alone;
mod import;
pub mod rebuild;
mod received;
#[cfg(test)]
pub(crate) mod tests;

pub use import::{Imported, TakeoverError};
pub use rebuild::{Rebuild, RebuildError};
pub use received::Settled;

/// How a member without a log begins.
#[derive(Clone, Debug)]
pub struct Bootstrap {
    /// Who this member is.
    pub metadata: Metadata,
    /// The members of a new cluster. Empty when joining one that exists: the leader sends all.
    pub members: Vec<Member>,
}

/// A member, ready for its first turn.
#[derive(Debug)]
pub struct Recovered<C: Clients> {
    /// The node. Its first turns apply what the log holds behind the checkpoint.
    pub node: Node<C>,
    /// The log, open for appending.
    pub wal: Wal,
    /// Who this member is. A log that exists decides, whatever the flags say.
    pub metadata: Metadata,
    /// The bytes that a crash left behind the last synced record, if any were cut off.
    pub repaired: Option<Repair>,
    /// The database of an etcd that was taken over, if this was the first start after it.
    pub imported: Option<Imported>,
    /// What became of states that other members had sent before the last stop.
    pub received: Settled,
    /// How far the log was known to be committed before the others were removed from it.
    pub forced_from: Option<Index>,
    /// What is known of the time before the damage, if the log is being refilled.
    pub rebuild: Option<Rebuild>,
}

/// Whom a member that has run before goes on with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Others {
    /// The members that its log names.
    Kept,
    /// Nobody: the log is made to say that all others were removed.
    Removed,
}

/// Why a data-dir cannot be recovered.
#[derive(Debug, Error)]
pub enum RecoverError {
    /// The log is damaged or taken.
    #[error(transparent)]
    Wal(#[from] WalError),
    /// A checkpoint is damaged.
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    /// What an etcd left cannot be taken over.
    #[error(transparent)]
    Takeover(#[from] TakeoverError),
    /// There is a state, or there was a log, but the log is not where it should be. A member that
    /// began anew would have forgotten its votes and what it acknowledged.
    #[error(
        "{store} belongs to a member whose log is not in {wal}: start it with the directory that \
         its log was written to (--wal-dir), or remove the member and its data directory"
    )]
    NoLog {
        /// The checkpoints.
        store: PathBuf,
        /// Where the log should be.
        wal: PathBuf,
    },
    /// The member found damage while it ran.
    #[error("{path}: {reason}")]
    Condemned {
        /// The file that says so.
        path: PathBuf,
        /// Which file is damaged, and where.
        reason: String,
    },
    /// The others are to be left out, but this member has not got its data back from them.
    #[error(
        "this member is being rebuilt from the others, and has less than it had: to go on alone, \
         give the directories {wal}.damaged and {store}.damaged their old names and remove {note}"
    )]
    Unfinished {
        /// Where the log is.
        wal: PathBuf,
        /// Where the checkpoints are.
        store: PathBuf,
        /// The note that says so.
        note: PathBuf,
    },
    /// The files of a damaged member cannot be put aside.
    #[error("cannot rebuild this member: {0}")]
    Rebuild(#[from] RebuildError),
    /// Log and checkpoint contradict each other.
    #[error("the log does not continue the state: {0}")]
    Restore(#[from] RestoreError),
    /// A directory cannot be made.
    #[error("failed to create {path}: {source}")]
    Directory {
        /// The directory.
        path: PathBuf,
        /// Why.
        source: std::io::Error,
    },
}

impl RecoverError {
    /// Returns true if files are not what was written. Other members may have what is lost; see
    /// [`rebuild`].
    #[must_use]
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Wal(error) => error.is_damage(),
            Self::Checkpoint(error) => error.is_damage(),
            Self::Restore(error) => !matches!(error, RestoreError::Config(_)),
            Self::Condemned { .. } => true,
            // An operator who moves a member can put right what is wrong with it. A log that is
            // not there may be on a disk that is not mounted.
            Self::Takeover(_)
            | Self::NoLog { .. }
            | Self::Unfinished { .. }
            | Self::Rebuild(_)
            | Self::Directory { .. } => false,
        }
    }
}

/// Recovers the member in a data-dir, or begins one.
///
/// # Errors
/// If a file is damaged or in use. Nothing has been changed then, except that a torn tail of the
/// log may have been cut off.
pub fn recover<C: Clients>(
    fs: &Arc<dyn FileSystem>,
    dir: &DataDir,
    wal_options: &quoin_wal::Options,
    options: Options,
    bootstrap: &Bootstrap,
) -> Result<Recovered<C>, RecoverError> {
    recover_with(fs, dir, wal_options, options, bootstrap, Others::Kept)
}

/// The same, with the others or without them. A member that begins is never without them.
///
/// # Errors
/// As [`recover`].
pub fn recover_with<C: Clients>(
    fs: &Arc<dyn FileSystem>,
    dir: &DataDir,
    wal_options: &quoin_wal::Options,
    options: Options,
    bootstrap: &Bootstrap,
    others: Others,
) -> Result<Recovered<C>, RecoverError> {
    // First, because it decides which files are those of the member.
    let mut rebuild = rebuild::settle(fs.as_ref(), dir)?;
    if rebuild.is_some() && others == Others::Removed {
        // Alone it would count as complete, and the files of before would be removed: the last
        // copy of what they hold.
        let (wal, store, note) = (dir.wal(), dir.store(), rebuild::note_path(dir));
        return Err(RecoverError::Unfinished { wal, store, note });
    }
    // The log makes its own directory, but not those above it. If a crash took one of these away,
    // all that was synced below it would go too, and the member would begin again with an identity
    // that has voted.
    let parent = dir.wal().parent().map(Path::to_owned).unwrap_or_default();
    for path in [parent, dir.store()] {
        let made = create_durably(fs.as_ref(), &path);
        made.map_err(|source| RecoverError::Directory { path, source })?;
    }
    if let Some((path, reason)) = rebuild::condemned(fs.as_ref(), dir)? {
        return Err(RecoverError::Condemned { path, reason });
    }
    // Before the log is opened: what an etcd left must fit to its log as etcd left it.
    let imported = import::import(fs, dir)?;
    let has_run = Wal::exists(fs.as_ref(), &dir.wal())?;
    if !has_run {
        // A disk that is not mounted looks like a new member. One that began again could vote a
        // second time in a term, and its acknowledged entries would be gone.
        if has_begun(fs.as_ref(), dir)? {
            return Err(RecoverError::NoLog { store: dir.store(), wal: dir.wal() });
        }
        // A member that is rebuilt keeps its identity, whatever the flags say by now.
        let metadata = rebuild.as_ref().map_or(bootstrap.metadata, |rebuild| rebuild.metadata);
        let wal = Wal::create(Arc::clone(fs), &dir.wal(), &metadata, wal_options)?;
        drop(wal);
    }
    // After the log is durable and before anything is promised by it.
    note_begun(fs.as_ref(), dir)?;
    // Before the newest checkpoint is looked for, because that may be the state that is settled
    // here.
    let received = received::settle(fs.as_ref(), dir)?;
    let loaded = newest_checkpoint(fs, dir)?;
    // The log is read from the checkpoint on, and says whether it continues exactly there.
    let mark = loaded.as_ref().map(|(_, meta)| meta);
    let (mut wal, mut replay) = Wal::open(Arc::clone(fs), &dir.wal(), mark, wal_options)?;
    let untouched = replay.hard_state == HardState::default();
    let founds = bootstrap.members.iter().any(|member| member.id == replay.metadata.node.0);
    if untouched && loaded.is_none() && founds && rebuild.is_none() {
        // Also after a crash between the creation of the log and its first entries, or among them.
        begin(&mut wal, &mut replay, &bootstrap.members)?;
    }
    let mut forced_from = None;
    if has_run && others == Others::Removed {
        forced_from = Some(replay.hard_state.commit);
        let start = loaded.as_ref().map(|(_, meta)| meta.clone()).unwrap_or_default();
        alone::remove_others(&mut wal, &mut replay, &start)?;
    }
    // What the log says of this member goes before any flag: its votes were given under that ID.
    let metadata = replay.metadata;
    let repaired = replay.repaired.take();
    let lost_log = rebuild.as_ref().map(|rebuild| rebuild.term);
    let node = node_of(Options { id: metadata.node, ..options }, loaded, replay, lost_log)?;
    if !node.raft().is_refilling() && rebuild.take().is_some() {
        // A stop came between the last entry and the news of it.
        rebuild::finish(fs.as_ref(), dir)?;
    }
    // Who founds the cluster is in the log, and not yet applied. Without the list a damaged member
    // may need an operator, and so it does without a disk that takes it.
    let membership = node.store().membership();
    let founders = bootstrap.members.iter().filter(|_| membership.members().next().is_none());
    let members = membership.members().chain(founders);
    match rebuild::remember(fs.as_ref(), dir, metadata, members) {
        Err(source) if source.kind() != std::io::ErrorKind::StorageFull => {
            return Err(RecoverError::Directory { path: dir.store(), source });
        }
        Ok(()) | Err(_) => {}
    }
    Ok(Recovered { node, wal, metadata, repaired, imported, received, forced_from, rebuild })
}

/// The file that says that the member has begun a log. It has no content.
const LOG_BEGUN: &str = "log-begun";

/// Whether the member has begun a log, wherever that is.
fn has_begun(fs: &dyn FileSystem, dir: &DataDir) -> Result<bool, RecoverError> {
    let mark = dir.store().join(LOG_BEGUN);
    let is_marked = fs.exists(&mark);
    let is_marked = is_marked.map_err(|source| RecoverError::Directory { path: mark, source })?;
    // Directories of earlier builds have no mark, but most of them a checkpoint.
    Ok(is_marked || !Checkpoint::list(fs, &dir.store())?.is_empty())
}

/// Notes that the member has begun a log, before it promises anything.
fn note_begun(fs: &dyn FileSystem, dir: &DataDir) -> Result<(), RecoverError> {
    let mark = dir.store().join(LOG_BEGUN);
    let noted = || {
        if fs.exists(&mark)? {
            return Ok(());
        }
        fs.create(&mark)?.sync_all()?;
        fs.sync_dir(&dir.store())
    };
    noted().map_err(|source| RecoverError::Directory { path: mark.clone(), source })
}

/// Creates a directory that a crash does not take away again: whatever becomes durable in it is
/// lost with its name, or with the name of one above it.
fn create_durably(fs: &dyn FileSystem, path: &Path) -> std::io::Result<()> {
    // A directory is durable once the one that has its name is synced, so each level that may be
    // new is remembered with its parent.
    let mut unsynced = Vec::new();
    for (depth, dir) in path.ancestors().enumerate() {
        // A start that was cut off may have left the last two, which are ours, and not synced them.
        if depth >= 2 && fs.exists(dir)? {
            break;
        }
        unsynced.extend(dir.parent());
    }
    fs.create_dir_all(path)?;
    // The parent of a relative path's first part is the working directory.
    let named =
        |dir: &'_ Path| if dir.as_os_str().is_empty() { Path::new(".") } else { dir }.to_owned();
    // From the top down: a name below a directory that is lost is lost with it.
    unsynced.into_iter().rev().try_for_each(|dir| fs.sync_dir(&named(dir)))
}

/// Loads the newest checkpoint.
fn newest_checkpoint(
    fs: &Arc<dyn FileSystem>,
    dir: &DataDir,
) -> Result<Option<(Store, SnapshotMeta)>, RecoverError> {
    Ok(Checkpoint::load_newest(fs.as_ref(), &dir.store())?.map(with_meta))
}

/// Loads what a start would begin with, and changes nothing.
pub(crate) fn newest_state(
    fs: &Arc<dyn FileSystem>,
    dir: &DataDir,
) -> Result<Option<(Store, SnapshotMeta)>, RecoverError> {
    match received::named(fs.as_ref(), dir)? {
        Some(id) => Ok(Some(with_meta(id.load(fs.as_ref(), &dir.store())?))),
        None => newest_checkpoint(fs, dir),
    }
}

fn with_meta(loaded: Loaded) -> (Store, SnapshotMeta) {
    let ids = |ids: Vec<u64>| ids.into_iter().map(NodeId).collect();
    let meta = SnapshotMeta {
        index: Index(loaded.index),
        term: Term(loaded.term),
        conf: ConfState { voters: ids(loaded.conf.voters), learners: ids(loaded.conf.learners) },
    };
    (loaded.store, meta)
}

/// Writes the first entries of a new cluster: one addition per member, in ascending order of
/// their IDs, committed in term 1. Every member writes the same.
fn begin(wal: &mut Wal, replay: &mut Replay, members: &[Member]) -> Result<(), WalError> {
    // Each operator may list the members in another order, but all logs must begin with the same
    // entries.
    let mut members: Vec<&Member> = members.iter().collect();
    members.sort_by_key(|member| member.id);
    let entries = (1..).zip(members).map(|(index, member)| Entry {
        kind: EntryKind::ConfChange,
        term: Term(1),
        index: Index(index),
        data: addition(member),
    });
    replay.entries = entries.collect();
    let commit = Index(replay.entries.len() as u64);
    replay.hard_state = HardState { term: Term(1), vote: NodeId::NONE, commit };
    // Together in one sync: with a part of these entries a member would count other voters than the
    // rest.
    wal.append(Some(&replay.hard_state), &replay.entries)?;
    wal.sync()
}

fn addition(member: &Member) -> Bytes {
    let change = raftpb::ConfChange {
        r#type: raftpb::ConfChangeType::ConfChangeAddNode.into(),
        node_id: member.id,
        context: Bytes::from(member.to_json(None)),
        id: 0,
    };
    Bytes::from(change.encode_to_vec())
}

/// What the store is to apply of an entry.
pub fn data_of(entry: &Entry) -> Result<EntryData<'_>, Fatal> {
    match entry.kind {
        EntryKind::Normal => Ok(EntryData::Normal(&entry.data)),
        EntryKind::ConfChange => Ok(EntryData::ConfChange(&entry.data)),
        EntryKind::ConfChangeV2 => {
            let what = "a joint change, which no etcd proposes".to_owned();
            Err(Fatal::NotUnderstood { index: entry.index.0, what })
        }
    }
}

/// Builds the node that continues a checkpoint with the entries behind it.
fn node_of<C: Clients>(
    options: Options,
    loaded: Option<(Store, SnapshotMeta)>,
    replay: Replay,
    lost_log: Option<Term>,
) -> Result<Node<C>, RestoreError> {
    let (store, meta) = loaded.unwrap_or_else(|| (Store::new(), SnapshotMeta::default()));
    let Replay { hard_state, entries, .. } = replay;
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
    let (conf, applied) = (meta.conf, meta.index);
    let restored = Restored { hard_state, conf, first, entries, applied, lost_log };
    Ok(Node::new(options, Raft::new(config, restored)?, store))
}

/// Bytes of entries in one append, as in etcd.
const MESSAGE_BYTES_MAX: u64 = 1 << 20;
/// Appends under way to one follower, as in etcd.
const MESSAGES_IN_FLIGHT_MAX: usize = 512;
/// Bytes of entries applied in one turn: a few hundred small writes. Their responses leave while
/// the next ones are applied, so that the network threads do not stand idle meanwhile.
const COMMITTED_BYTES_MAX: u64 = 128 << 10;
/// Bytes of entries that may wait for their commit.
const UNCOMMITTED_BYTES_MAX: u64 = 256 << 20;
