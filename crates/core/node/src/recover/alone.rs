//! A member that goes on without the others (`--force-new-cluster`), because most of them are lost.
//!
//! As in etcd, the log is made to say that the others were removed: one entry for each, committed
//! by this member alone. So the state stays what the log says, and no other place has to know.
//!
//! Entries that were not known to be committed are kept. A client may have been told that one of
//! them was, and who could say otherwise is gone.
//!
//! The flag acts once. A start with it leaves the empty file `member/forced`, and while that exists
//! the flag is ignored: left in a configuration, it would remove the members that were added since.
//! A start without the flag removes the file, and so can the operator.

use std::collections::BTreeMap;
use std::path::PathBuf;

use prost::Message as _;
use quoin_api::raftpb::{ConfChange, ConfChangeType};
use quoin_raft::{Entry, EntryKind, Index, NodeId, SnapshotMeta, Term};
use quoin_store::Member;
use quoin_vfs::FileSystem;
use quoin_wal::{Replay, Wal, WalError};

use super::error::{RecoverError, io_error};
use super::files::{remove_file, touch};
use crate::{DataDir, MemberChange};

/// Whom a member that has run before goes on with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Others {
    /// The members that its log names.
    Kept,
    /// Nobody: the log is made to say that all others were removed. Acts once; see `alone`.
    Removed,
}

/// Where a member is said to be that the log does not know, until its operator says better. It is
/// etcd's choice.
const PEER_URL: &str = "http://localhost:2380";

/// Returns the path of the file that makes a start ignore [`Others::Removed`].
#[must_use]
pub fn forced_path(dir: &DataDir) -> PathBuf {
    // Not in the store, which a rebuild replaces.
    dir.store().with_file_name("forced")
}

/// Returns true if this start removes the other members.
pub(super) fn is_forced(
    fs: &dyn FileSystem,
    dir: &DataDir,
    others: Others,
) -> Result<bool, RecoverError> {
    let path = forced_path(dir);
    let is_forced = match others {
        Others::Kept => remove_file(fs, &path).map(|()| false),
        Others::Removed => fs.exists(&path).map(|exists| !exists),
    };
    is_forced.map_err(io_error(&path))
}

/// Records a forced start, also that of a new member, whose next start would otherwise remove the
/// others. `damage` is the file that asks for a rebuild, which is no longer possible.
pub(super) fn record(
    fs: &dyn FileSystem,
    dir: &DataDir,
    damage: Option<PathBuf>,
) -> Result<(), RecoverError> {
    if let Some(path) = damage {
        remove_file(fs, &path).map_err(io_error(&path))?;
    }
    let path = forced_path(dir);
    touch(fs, &path).map_err(io_error(&path))
}

/// Removes all others from the log behind the state at `start`.
pub(super) fn remove_others(
    wal: &mut Wal,
    replay: &mut Replay,
    start: &SnapshotMeta,
) -> Result<(), WalError> {
    let own = replay.metadata.node;
    let members = members(start, &replay.entries);
    let last = replay.entries.last().map_or(start.id(), |entry| entry.id());
    // This member first, because there must always be a voter.
    let mut changes = match members.get(&own) {
        Some(Role::Voter) => Vec::new(),
        Some(Role::Learner) => vec![MemberChange::Promote(own.0)],
        None => {
            let peer_urls = vec![PEER_URL.to_owned()];
            vec![MemberChange::Add(Member { id: own.0, peer_urls, ..Member::default() })]
        }
    };
    let others = members.keys().filter(|id| **id != own);
    changes.extend(others.map(|id| MemberChange::Remove(id.0)));
    let term = replay.hard_state.term.max(last.term).max(Term(1));
    let entry = |(index, change): (Index, MemberChange)| Entry {
        kind: EntryKind::ConfChange,
        term,
        index,
        data: change.encode(0),
    };
    let indexes = (last.index.0 + 1..).map(Index);
    let entries: Vec<Entry> = indexes.zip(changes).map(entry).collect();
    replay.hard_state.term = term;
    replay.hard_state.commit = entries.last().map_or(last.index, |entry| entry.index);
    // In one sync: with a part of them the next start would still need others.
    wal.append(Some(&replay.hard_state), &entries)?;
    wal.sync()?;
    replay.entries.extend(entries);
    Ok(())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Voter,
    Learner,
}

/// Returns the members at the end of the log. One whose change is refused when it is applied may be
/// among them, and removing it does nothing.
fn members(start: &SnapshotMeta, entries: &[Entry]) -> BTreeMap<NodeId, Role> {
    let voters = start.conf.voters.iter().map(|id| (*id, Role::Voter));
    let learners = start.conf.learners.iter().map(|id| (*id, Role::Learner));
    let mut members: BTreeMap<NodeId, Role> = voters.chain(learners).collect();
    for entry in entries.iter().filter(|entry| entry.kind == EntryKind::ConfChange) {
        // Whoever applies the entry will say what is wrong with it.
        let Ok(change) = ConfChange::decode(entry.data.clone()) else { continue };
        let id = NodeId(change.node_id);
        match change.r#type() {
            ConfChangeType::ConfChangeAddNode => {
                members.insert(id, Role::Voter);
            }
            ConfChangeType::ConfChangeAddLearnerNode => {
                members.insert(id, Role::Learner);
            }
            ConfChangeType::ConfChangeRemoveNode => {
                members.remove(&id);
            }
            ConfChangeType::ConfChangeUpdateNode => {}
        }
    }
    members
}
