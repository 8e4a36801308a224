//! From a data-dir to a node, and from nothing to a data-dir.
//!
//! ```text
//! <data-dir>/member/wal/     the log, in etcd's format
//! <data-dir>/member/store/   checkpoints and their lineage (`lineage`)
//! <data-dir>/member/snap/    etcd's database (`import`), or our copy of the state in its format
//! <data-dir>/member/rebuild  a note, while a member whose files were damaged is refilled
//! <data-dir>/member/forced   the last start had `--force-new-cluster` (`alone`)
//! ```
//!
//! The log may be in a directory of its own. So that a member which does not find it there is not
//! taken for a new one, the directory of checkpoints has a file that says that a log was begun.
//!
//! The state is the newest checkpoint, then every committed entry behind it. The log must
//! continue the checkpoint (`base`). A state that came from the leader lies
//! beside the checkpoints until the log names it; if a crash comes between, recovery finishes that
//! (`received`).
//!
//! Invariants:
//! - Recovery never invents. It either continues exactly where the synced bytes end, or refuses
//!   with the name of the file that is in the way.
//! - No file alone says what the state is: only the log does.

use std::path::Path;
use std::sync::Arc;

use quoin_raft::{
    Config, EntryId, HardState, Index, Raft, RestoreError, Restored, SnapshotMeta, Term,
};
use quoin_store::{Member, Store};
use quoin_vfs::FileSystem;
use quoin_wal::{Metadata, Repair, Replay, Wal, WalError};

use crate::{Clients, DataDir, Node, Options};

mod alone;
mod base;
mod convert;
mod error;
mod files;
mod import;
pub(crate) mod lineage;
pub mod rebuild;
mod received;
pub mod restored;
#[cfg(test)]
pub(crate) mod tests;

pub use alone::Others;
pub use alone::forced_path;
use base::Base;
pub(crate) use base::newest_state;
pub use convert::data_of;
use error::io_error;
pub use error::{MismatchError, RecoverError};
use files::LOG_BEGUN;
pub use files::kept_directories;
pub use import::{Imported, TakeoverError};
pub use lineage::write_checkpoint;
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
    let is_forced = alone::is_forced(fs.as_ref(), dir, others)?;
    if rebuild.is_some() && is_forced {
        // Alone it would count as complete, although the files that are aside hold more.
        let (wal, store, snap) = (dir.wal(), dir.store(), dir.snap());
        return Err(RecoverError::Unfinished { wal, store, snap, note: rebuild::note_path(dir) });
    }
    base::check_same_member(fs.as_ref(), dir)?;
    let condemned = rebuild::condemned(fs.as_ref(), dir)?;
    // A forced start has no other members to rebuild from, and serves what is intact.
    if let Some((path, reason)) = condemned.clone().filter(|_| !is_forced) {
        return Err(RecoverError::Condemned { path, reason });
    }
    // A member that is rebuilt keeps its identity, whatever the flags say by now.
    let metadata = rebuild.as_ref().map_or(bootstrap.metadata, |rebuild| rebuild.metadata);
    let has_run = find_or_create_log(fs, dir, wal_options, metadata, rebuild.is_some())?;
    // No running member or etcd may own the files that the next steps change.
    let lock = Wal::lock(fs.as_ref(), &dir.wal())?;
    check_refilled_log(fs.as_ref(), dir, rebuild.as_ref())?;
    // Before the newest checkpoint is looked for, because that may be the state that is settled
    // here.
    let received = received::settle(fs.as_ref(), dir)?;
    let explain = |error| base::explain(fs.as_ref(), dir, error);
    let base = Base::choose(fs, dir).map_err(explain)?;
    drop(lock);
    // The log is read from the checkpoint on, and says whether it continues exactly there.
    let mark = base.state.as_ref().map(|(_, meta)| meta);
    let opened = Wal::open(Arc::clone(fs), &dir.wal(), mark, wal_options);
    let (mut wal, mut replay) = opened.map_err(|error| explain(error.into()))?;
    base.confirm(fs.as_ref(), dir, &mut wal, &replay)?;
    // After the log is durable and before anything is promised by it.
    let begun = dir.store().join(LOG_BEGUN);
    files::touch(fs.as_ref(), &begun).map_err(io_error(&begun))?;
    let Base { state: loaded, imported, .. } = base;
    let untouched = replay.hard_state == HardState::default();
    let founds = bootstrap.members.iter().any(|member| member.id == replay.metadata.node.0);
    if untouched && loaded.is_none() && founds && rebuild.is_none() {
        // Also after a crash between the creation of the log and its first entries, or among them.
        begin(&mut wal, &mut replay, &bootstrap.members)?;
    }
    let mut forced_from = None;
    if has_run && is_forced {
        forced_from = Some(replay.hard_state.commit);
        let start = loaded.as_ref().map(|(_, meta)| meta.clone()).unwrap_or_default();
        alone::remove_others(&mut wal, &mut replay, &start)?;
    }
    if is_forced {
        alone::record(fs.as_ref(), dir, condemned.map(|(path, _)| path))?;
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
    remember_members(fs.as_ref(), dir, metadata, node.store(), &bootstrap.members)?;
    Ok(Recovered { node, wal, metadata, repaired, imported, received, forced_from, rebuild })
}

/// Refuses a log from before the rebuild, which would count as complete. A refilled log is in a
/// later term.
fn check_refilled_log(
    fs: &dyn FileSystem,
    dir: &DataDir,
    rebuild: Option<&Rebuild>,
) -> Result<(), RecoverError> {
    let Some(rebuild) = rebuild else { return Ok(()) };
    let term = quoin_wal::remains(fs, &dir.wal()).term;
    if Term::ZERO < term && term <= rebuild.term {
        let reason = "the log of this rebuild was replaced by an older one".to_owned();
        return Err(RecoverError::Condemned { path: dir.wal(), reason });
    }
    Ok(())
}

/// Writes the list of members. Without it a corrupt member may need an operator, which is no reason
/// to refuse a start on a full disk.
fn remember_members(
    fs: &dyn FileSystem,
    dir: &DataDir,
    metadata: Metadata,
    store: &Store,
    founders: &[Member],
) -> Result<(), RecoverError> {
    // The founders are in the log, and not yet applied.
    let membership = store.membership();
    let founders = founders.iter().filter(|_| membership.members().next().is_none());
    match rebuild::remember(fs, dir, metadata, membership.members().chain(founders)) {
        Err(error) if error.kind() == std::io::ErrorKind::StorageFull => Ok(()),
        other => other.map_err(io_error(&dir.store())),
    }
}

/// The prefixes of the files in the store that prove that there was a log.
const WRITTEN: [&str; 5] = [LOG_BEGUN, "members", "checkpoint-", "segment-", "lineage-"];

/// Creates the log unless it exists or ever existed. Returns true if it exists already.
fn find_or_create_log(
    fs: &Arc<dyn FileSystem>,
    dir: &DataDir,
    wal_options: &quoin_wal::Options,
    metadata: Metadata,
    is_rebuilt: bool,
) -> Result<bool, RecoverError> {
    // The log makes its own directory, but not those above it. If a crash took one of these away,
    // all that was synced below it would go too, and the member would begin again with an identity
    // that has voted.
    let (disk, wal, store) = (fs.as_ref(), dir.wal(), dir.store());
    for path in [wal.parent().unwrap_or(Path::new("")), &store] {
        files::create_durably(disk, path).map_err(io_error(path))?;
    }
    if Wal::exists(disk, &wal)? {
        return Ok(true);
    }
    // A disk that is not mounted looks like a new member. One that began again could vote a second
    // time in a term, and its acknowledged entries would be gone.
    let names = disk.list(&store).map_err(io_error(&store))?;
    let is_written = |name: &String| WRITTEN.iter().any(|prefix| name.starts_with(prefix));
    if names.iter().any(is_written) {
        return Err(RecoverError::NoLog { store, wal });
    }
    if !is_rebuilt {
        if base::database_proves_log(disk, dir) {
            return Err(RecoverError::NoLog { store: dir.snap(), wal });
        }
        // Refuses a database of etcd that has data.
        import::import(fs, dir)?;
    }
    Wal::create(Arc::clone(fs), &wal, &metadata, wal_options)?;
    Ok(false)
}

/// Writes the first entries of a new cluster. Every member writes the same.
fn begin(wal: &mut Wal, replay: &mut Replay, members: &[Member]) -> Result<(), WalError> {
    (replay.hard_state, replay.entries) = restored::first_entries(members);
    // Together in one sync: with a part of these entries a member would count other voters than the
    // rest.
    wal.append(Some(&replay.hard_state), &replay.entries)?;
    wal.sync()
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
