//! Implements `--force-new-cluster`, which lets one member continue after losing quorum.
//!
//! As in etcd, recovery appends one removal entry for each other member and marks those entries as
//! committed. The state therefore still follows from the log, and no other code needs a special
//! case. A last entry gives the new history its name.
//!
//! Entries not known to be committed are kept. They may have been acknowledged to a client, and the
//! members that would know are gone.
//!
//! A forced startup creates the empty file `member/forced`, and a startup without the flag deletes
//! it. While it exists, [`repeated_force`](crate::repeated_force) decides whether the flag takes
//! effect. Otherwise a flag left in the configuration would remove the members added since.

use std::collections::BTreeMap;

use prost::Message as _;
use quoin_api::raftpb::{ConfChange, ConfChangeType};
use quoin_raft::{Entry, EntryKind, HardState, Index, NodeId, SnapshotMeta, Term};
use quoin_store::{HistoryChange, Member, MemberChange, Store};
use quoin_vfs::FileSystem;
use quoin_wal::{Replay, Wal, WalError};

/// The request ID of a forced membership change. No proposal has it.
pub const FORCED_REQUEST_ID: u64 = 0;

/// Whether recovery keeps or removes the other members of an existing cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OtherMembers {
    /// Keep the membership recorded in the log.
    Kept,
    /// Keep the membership, and accept a [short log](crate::short_log).
    MayBeAhead,
    /// Remove all other members, as `--force-new-cluster` does. Has no effect while
    /// `member/forced` exists.
    Removed,
}

/// Returns the placeholder peer URL for a member that the log does not list. The operator must
/// update it. It is etcd's, unless a member in `base` has that one: URLs must be unique.
fn placeholder_url(base: Option<&Store>) -> String {
    let members = || base.into_iter().flat_map(|store| store.membership().members());
    let is_free = |url: &String| !members().any(|member| member.peer_urls.contains(url));
    let mut urls = (2380..=u16::MAX).map(|port| format!("http://localhost:{port}"));
    urls.find(is_free).expect("there are more ports than members")
}

/// Appends and commits entries that make this member the only member. `base` is the checkpoint
/// that `replay` continues, and `history_name` is a random number.
pub(crate) fn remove_others(
    fs: &dyn FileSystem,
    wal: &mut Wal,
    replay: &Replay,
    base: Option<&(Store, SnapshotMeta)>,
    history_name: u64,
) -> Result<(), WalError> {
    let start = base.map(|(_, meta)| meta.clone()).unwrap_or_default();
    let own = replay.metadata.node;
    let members = members(&start, &replay.entries.of_kind(EntryKind::ConfChange).load(fs)?);
    let last = replay.entries.last().unwrap_or(start.id());

    // Make this member a voter first, because the cluster must always have one.
    let mut changes = match members.get(&own) {
        Some(MemberRole::Voter) => Vec::new(),
        Some(MemberRole::Learner) => vec![MemberChange::Promote(own.0)],
        None => {
            let peer_urls = vec![placeholder_url(base.map(|(store, _)| store))];
            vec![MemberChange::Add(Member { id: own.0, peer_urls, ..Member::default() })]
        }
    };
    let others = members.keys().filter(|id| **id != own);
    changes.extend(others.map(|id| MemberChange::Remove(id.0)));
    changes.push(MemberChange::History(HistoryChange::Begin(history_name)));

    let term = replay.hard_state.term.max(last.term).max(Term(1));
    let entry = |(index, change): (Index, MemberChange)| Entry {
        kind: EntryKind::ConfChange,
        term,
        index,
        data: change.encode(FORCED_REQUEST_ID),
    };
    let indexes = (1..).map(|offset| last.index + offset);
    let entries: Vec<Entry> = indexes.zip(changes).map(entry).collect();

    let commit = entries.last().map_or(last.index, |entry| entry.index);
    // The missing vote shows that the member has not led since, however often it restarts.
    let hard_state = HardState { term: term.next(), vote: NodeId::NONE, commit };
    // Use one sync: with only some of the removals, the next startup would still lack a quorum.
    wal.append(Some(&hard_state), &entries)?;
    wal.sync()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MemberRole {
    Voter,
    Learner,
}

/// Returns the membership after the `ConfChange` entries `changes`. It may include a member whose
/// addition apply will reject, but removing such a member is a no-op.
pub(crate) fn members(start: &SnapshotMeta, changes: &[Entry]) -> BTreeMap<NodeId, MemberRole> {
    let voters = start.conf.voters.iter().map(|id| (*id, MemberRole::Voter));
    let learners = start.conf.learners.iter().map(|id| (*id, MemberRole::Learner));
    let mut members: BTreeMap<NodeId, MemberRole> = voters.chain(learners).collect();

    for entry in changes {
        // Apply reports entries that cannot be decoded.
        let Ok(change) = ConfChange::decode(entry.data.clone()) else { continue };
        let id = NodeId(change.node_id);
        match change.r#type() {
            ConfChangeType::ConfChangeAddNode => {
                members.insert(id, MemberRole::Voter);
            }
            ConfChangeType::ConfChangeAddLearnerNode => {
                members.insert(id, MemberRole::Learner);
            }
            ConfChangeType::ConfChangeRemoveNode => {
                members.remove(&id);
            }
            ConfChangeType::ConfChangeUpdateNode => {}
        }
    }
    members
}
