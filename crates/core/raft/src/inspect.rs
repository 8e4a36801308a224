//! What a node reports about itself. Nothing here changes anything.

use std::collections::BTreeMap;

use crate::lost_log::LostLog;
use crate::progress::Progress;
use crate::raft::Raft;
use crate::status::{PeerStatus, Role, Status};
use crate::types::{ConfState, Entry, EntryId, Index, NodeId, Term};

impl Raft {
    /// Returns the leader that the node knows of, or [`NodeId::NONE`].
    #[must_use]
    pub fn leader(&self) -> NodeId {
        match self.role() {
            Role::Leader => self.config.id,
            Role::Follower | Role::PreCandidate | Role::Candidate => self.role.followed(),
        }
    }

    /// Returns the node's term.
    #[must_use]
    pub fn term(&self) -> Term {
        self.ballot.term()
    }

    /// Returns true if this node leads and is transferring leadership.
    #[must_use]
    pub fn is_transferring(&self) -> bool {
        self.role.leadership().is_some_and(|own| !own.transferee().is_none())
    }

    /// Returns the part that the node plays in its term.
    #[must_use]
    pub fn role(&self) -> Role {
        self.role.role()
    }

    /// Returns true if the node has lost its log and does not hold again what it acknowledged
    /// before that. It gives no vote then.
    #[must_use]
    pub fn is_refilling(&self) -> bool {
        self.lost_log != LostLog::No
    }

    /// Returns the highest index known to be committed.
    #[must_use]
    pub fn commit(&self) -> Index {
        self.log.commit()
    }

    /// Returns the members that count now: those as of the last membership change that was
    /// applied or the last snapshot that was received.
    #[must_use]
    pub fn conf(&self) -> &ConfState {
        self.membership.conf()
    }

    /// Returns the first index that the log holds, or would hold: the one after what was
    /// compacted.
    #[must_use]
    pub fn first_index(&self) -> Index {
        self.log.first_index()
    }

    /// Returns the entry before the first one that the log holds.
    #[must_use]
    pub fn last_compacted(&self) -> EntryId {
        self.log.base()
    }

    /// Returns where the log of a follower that waits for a snapshot probably ends.
    #[must_use]
    pub fn stalled_at(&self, follower: NodeId) -> Option<Index> {
        self.role.leadership()?.progress().get(&follower)?.stalled_at()
    }

    /// Returns the last entry of the log.
    #[must_use]
    pub fn last_entry(&self) -> EntryId {
        self.log.last()
    }

    /// Returns the term of the entry at `index`, if the log holds it or has just compacted it.
    #[must_use]
    pub fn term_at(&self, index: Index) -> Option<Term> {
        self.log.term(index)
    }

    /// Returns entries of the log from `from` on, at least one if there is one, then up to
    /// `max_bytes`. What was compacted is skipped.
    #[must_use]
    pub fn entries_from(&self, from: Index, max_bytes: u64) -> Vec<Entry> {
        self.log.slice(from.max(self.log.first_index()), max_bytes)
    }

    /// Iterates over the membership changes in the log that are not applied, committed or not.
    pub fn unapplied_conf_changes(&self) -> impl Iterator<Item = &Entry> {
        self.log.conf_changes(self.log.applied(), self.log.last_index())
    }

    /// Returns true if a membership change may be pending, as far as this node knows. Another one
    /// would become an empty entry now.
    #[must_use]
    pub fn is_conf_change_pending(&self) -> bool {
        match self.role.leadership() {
            Some(own) => own.pending_conf_index() > self.log.applied(),
            None => self.unapplied_conf_changes().next().is_some(),
        }
    }

    /// Returns a picture of the node's state.
    #[must_use]
    pub fn status(&self) -> Status {
        let (transferee, progress) = match self.role.leadership() {
            Some(own) => {
                let peers = own.progress().iter().map(|(&node, it)| (node, peer_status(it)));
                (own.transferee(), peers.collect())
            }
            None => (NodeId::NONE, BTreeMap::new()),
        };
        Status {
            id: self.config.id,
            term: self.ballot.term(),
            vote: self.ballot.vote(),
            role: self.role(),
            leader: self.leader(),
            commit: self.log.commit(),
            applied: self.log.applied(),
            compacted: self.log.base().index,
            last_index: self.log.last_index(),
            persisted: self.log.persisted(),
            transferee,
            progress,
        }
    }
}

fn peer_status(progress: &Progress) -> PeerStatus {
    PeerStatus {
        match_index: progress.match_index(),
        next_index: progress.next_index(),
        state: progress.state(),
        paused: progress.is_paused(),
        recent_active: progress.is_recently_active(),
        is_learner: progress.is_learner(),
    }
}
