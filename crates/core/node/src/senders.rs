//! Decides which senders' Raft messages this node accepts.
//!
//! A single message from a bogus leader can overwrite entries, raise the term or crash the process,
//! so the node rejects messages from non-members.
//!
//! However, a lagging node may not know the current leader, if that leader joined recently. The
//! node accepts a sender if its log has the entry that adds the sender, whether applied or not.
//! Failing that, the node's environment queries the known members and confirms the sender if one of
//! them lists it.

use std::collections::BTreeSet;

use prost::Message as _;
use quoin_api::raftpb;
use quoin_raft::{ConfChangeKind, NodeId, Raft};

use crate::wire;

/// Maximum number of confirmed senders, more than any cluster has members. Beyond it, new senders
/// are rejected until the log adds them.
const CONFIRMED_MAX: usize = 32;

/// Senders that are accepted although they are not in this node's applied membership.
#[derive(Debug, Default)]
pub(crate) struct ConfirmedSenders {
    confirmed: BTreeSet<NodeId>,
}

impl ConfirmedSenders {
    /// Returns true if messages from `from` may be passed to Raft.
    pub(crate) fn accepts(&self, raft: &Raft, from: NodeId) -> bool {
        raft.conf().contains(from) || self.confirmed.contains(&from) || is_being_added(raft, from)
    }

    /// Starts accepting messages from `sender`.
    pub(crate) fn confirm_sender(&mut self, sender: NodeId) {
        // Bound the set, because a sender can claim any ID.
        if self.confirmed.len() < CONFIRMED_MAX {
            self.confirmed.insert(sender);
        }
    }

    /// Revokes the confirmation of `sender`. Its messages are still accepted if it is a member.
    pub(crate) fn forget(&mut self, sender: NodeId) {
        self.confirmed.remove(&sender);
    }

    /// Revokes all confirmations. Called when a snapshot replaces the membership.
    pub(crate) fn clear(&mut self) {
        self.confirmed.clear();
    }
}

/// Returns true if an unapplied log entry adds `sender` to the cluster.
fn is_being_added(raft: &Raft, sender: NodeId) -> bool {
    raft.unapplied_conf_changes().any(|entry| {
        // An entry that cannot be decoded adds no member. Apply reports the error.
        let Ok(change) = raftpb::ConfChange::decode(entry.data.clone()) else { return false };
        let change = wire::conf_change(&change);
        match change.kind {
            ConfChangeKind::AddVoter | ConfChangeKind::AddLearner => change.node == sender,
            ConfChangeKind::Remove | ConfChangeKind::Update => false,
        }
    })
}
