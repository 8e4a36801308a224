//! Read-only accessors for a node's state.

use std::collections::BTreeMap;

use crate::lost_log::LostLog;
use crate::progress::Progress;
use crate::raft::Raft;
use crate::status::{FollowerLag, PeerStatus, RaftStatus, Role};
use crate::types::{ConfState, Entry, EntryId, Index, NodeId, Term};

/// A voter lags if it takes more election timeouts than this to store an entry.
const LAG_TIMEOUTS: u32 = 2;

impl Raft {
    /// Returns true if the other voters for which `is_included` holds could elect a leader.
    #[must_use]
    pub fn could_do_without(&self, is_included: impl Fn(NodeId) -> bool) -> bool {
        self.quorum().could_elect(|voter| voter != self.config.id && is_included(voter))
    }

    /// Returns true if this node has missed a heartbeat, or as the leader a quorum's responses.
    #[must_use]
    pub fn misses_heartbeats(&self) -> bool {
        let ticks = self.config.heartbeat_ticks;
        let Some(state) = self.role.leadership() else {
            return self.leader().is_none() || self.timer.elapsed() > ticks;
        };

        let is_heard =
            |node| state.progress().get(&node).is_some_and(|it| it.is_heard_within(ticks));
        !self.quorum().is_majority(|node| node == self.config.id || is_heard(node))
    }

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

    /// Returns true if this node is the leader and is transferring leadership.
    #[must_use]
    pub fn is_transferring(&self) -> bool {
        self.role.leadership().is_some_and(|leader_state| !leader_state.transferee().is_none())
    }

    /// Returns the node's current role.
    #[must_use]
    pub fn role(&self) -> Role {
        self.role.role()
    }

    /// Returns true if the node lost its log and has not yet recovered the entries that it had
    /// acknowledged. It does not vote in this state.
    #[must_use]
    pub fn is_refilling(&self) -> bool {
        self.lost_log != LostLog::Intact
    }

    /// Returns the highest index that every member has acknowledged. Only a leader knows one.
    #[must_use]
    pub fn replicated_to_all(&self) -> Index {
        let Some(leader_state) = self.role.leadership() else { return Index::ZERO };
        leader_state.progress().values().map(Progress::match_index).min().unwrap_or_default()
    }

    /// Returns the highest index known to be committed.
    #[must_use]
    pub fn commit(&self) -> Index {
        self.log.commit()
    }

    /// Returns the index up to which this node's log is durable.
    #[must_use]
    pub fn durable_index(&self) -> Index {
        self.log.persisted()
    }

    /// Returns the last durable entry. Its term is zero while a snapshot replaces the log.
    #[must_use]
    pub fn durable_entry(&self) -> EntryId {
        let index = self.log.persisted();
        EntryId { index, term: self.log.term(index).unwrap_or(Term::ZERO) }
    }

    /// Returns the memory for the entries that are delivered for applying, but not yet durable.
    #[must_use]
    pub fn unsynced_bytes(&self) -> u64 {
        self.log.unsynced_bytes()
    }

    /// Returns the duration of the write in progress or of the last sync, whichever is longer.
    #[must_use]
    pub fn disk_latency_ticks(&self) -> u64 {
        self.writes.latency_ticks()
    }

    /// Returns true if a write has been in flight for at least `ticks`.
    #[must_use]
    pub fn is_disk_behind(&self, ticks: u64) -> bool {
        self.writes.has_waited(ticks)
    }

    /// Returns the membership in effect, as of the last applied membership change or the last
    /// accepted snapshot.
    #[must_use]
    pub fn conf(&self) -> &ConfState {
        self.membership.conf()
    }

    /// Returns the index that follows the last compacted entry, even if the log is empty.
    #[must_use]
    pub fn first_index(&self) -> Index {
        self.log.first_index()
    }

    /// Returns the ID of the last compacted entry, which precedes the first entry in the log.
    #[must_use]
    pub fn last_compacted(&self) -> EntryId {
        self.log.base()
    }

    /// Returns the estimated last index of `follower`, if this node is the leader and that follower
    /// is waiting for a snapshot.
    #[must_use]
    pub fn stalled_at(&self, follower: NodeId) -> Option<Index> {
        self.role.leadership()?.progress().get(&follower)?.stalled_at()
    }

    /// Returns the ID of the last log entry.
    #[must_use]
    pub fn last_entry(&self) -> EntryId {
        self.log.last()
    }

    /// Returns the term at `index`, if that entry is in the log or is the last compacted entry.
    #[must_use]
    pub fn term_at(&self, index: Index) -> Option<Term> {
        self.log.term(index)
    }

    /// Returns the entries starting at `from`, skipping compacted ones, up to `max_bytes` in total.
    /// The first entry is included regardless of its size.
    #[must_use]
    pub fn entries_from(&self, from: Index, max_bytes: u64) -> Vec<Entry> {
        self.log.slice(from.max(self.log.first_index()), max_bytes)
    }

    /// Iterates over the unapplied membership changes in the log, whether committed or not.
    pub fn unapplied_conf_changes(&self) -> impl Iterator<Item = &Entry> {
        self.log.conf_changes(self.log.applied(), self.log.last_index())
    }

    /// Returns true if a membership change may be pending, as far as this node knows. A new change
    /// proposed now would be replaced by an empty entry.
    #[must_use]
    pub fn is_conf_change_pending(&self) -> bool {
        match self.role.leadership() {
            Some(leader_state) => leader_state.pending_conf_index() > self.log.applied(),
            None => self.unapplied_conf_changes().next().is_some(),
        }
    }

    /// Returns the voters that could not take over as leader: those that store entries too slowly,
    /// and those that the witness may refuse to vote for. Empty unless this node is the leader.
    #[must_use]
    pub fn follower_lag(&self) -> FollowerLag {
        let Some(state) = self.role.leadership() else { return FollowerLag::default() };
        let limit = self.config.election_ticks.saturating_mul(LAG_TIMEOUTS);

        let mut lagging = Vec::new();
        for (&node, progress) in state.progress() {
            let stored = progress.match_index();
            let keeps_up = stored > Index::ZERO && progress.pace.is_within(limit);
            let has_caught_up = stored == self.log.last_index() && progress.pace.is_responding();
            let sits_out = self.space.sits_out(progress.lacks_space());
            let is_fit = (keeps_up || has_caught_up) && !sits_out;
            if node != self.config.id && !progress.is_learner() && !is_fit {
                lagging.push(node);
            }
        }
        FollowerLag { lagging, excluded: state.excluded().to_vec() }
    }

    /// Returns a copy of the node's current status.
    #[must_use]
    pub fn status(&self) -> RaftStatus {
        let mut transferee = NodeId::NONE;
        let mut progress = BTreeMap::new();
        if let Some(leader_state) = self.role.leadership() {
            transferee = leader_state.transferee();
            for (&node, peer) in leader_state.progress() {
                progress.insert(node, peer_status(peer));
            }
        }

        RaftStatus {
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
