//! Basic Raft types: terms, indexes, node IDs, entries, hard state, membership and snapshots.
//!
//! They mirror raftpb field by field, so another crate can serialize them without loss.

use std::fmt;
use std::ops::{Add, Sub};

use bytes::Bytes;

/// An election term, which has at most one leader. Terms only increase, and 0 precedes the first
/// election.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Term(pub u64);

impl Term {
    /// Returns true if a log that stops in this term has no entry from an elected leader. Every
    /// founder writes the entries of term 1 itself.
    pub(crate) fn is_blank(self) -> bool {
        self.0 <= 1
    }

    /// The term before any election.
    pub const ZERO: Self = Self(0);

    /// Returns the next term.
    ///
    /// # Panics
    /// Panics on overflow. Terms from messages are range-checked before they are adopted.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.checked_add(1).expect("terms are exhausted"))
    }
}

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// A position in the log. The first entry has index 1; 0 is before the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Index(pub u64);

impl Index {
    /// The position before the first entry.
    pub const ZERO: Self = Self(0);

    /// Returns the next index.
    ///
    /// # Panics
    /// Panics on overflow. Indexes from messages are range-checked before they are used.
    #[must_use]
    pub fn next(self) -> Self {
        self + 1
    }

    /// Returns the previous index, saturating at 0.
    #[must_use]
    pub fn prev(self) -> Self {
        Self(self.0.saturating_sub(1))
    }
}

impl Add<u64> for Index {
    type Output = Self;

    fn add(self, count: u64) -> Self {
        Self(self.0.checked_add(count).expect("log indexes are exhausted"))
    }
}

impl Sub for Index {
    type Output = u64;

    /// Returns the distance between two indexes. Panics if `earlier` is greater than `self`.
    fn sub(self, earlier: Self) -> u64 {
        assert!(self >= earlier, "index {self} is before {earlier}");
        self.0 - earlier.0
    }
}

impl fmt::Display for Index {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// A node's ID in the Raft group, which is its member ID. Displayed in lowercase hexadecimal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u64);

impl NodeId {
    /// The absence of a node, such as an unknown leader or a vote that was not cast.
    pub const NONE: Self = Self(0);

    /// Returns true if this is `NodeId::NONE`.
    #[must_use]
    pub fn is_none(self) -> bool {
        self == Self::NONE
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::LowerHex::fmt(&self.0, f)
    }
}

/// The type of an entry. The discriminants match raftpb.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum EntryKind {
    /// A payload for the state machine, or a no-op if empty.
    #[default]
    Normal = 0,
    /// A single-node membership change, which takes effect when applied.
    ConfChange = 1,
    /// A raftpb `ConfChangeV2`. This crate replicates such entries but never proposes them.
    ConfChangeV2 = 2,
}

/// One entry of the replicated log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    /// The type of the payload.
    pub kind: EntryKind,
    /// The term of the leader that appended the entry.
    pub term: Term,
    /// The position in the log.
    pub index: Index,
    /// The payload, opaque to this crate.
    pub data: Bytes,
}

impl Entry {
    /// Bytes counted per entry in addition to its payload, so that size limits also bound empty
    /// entries.
    const OVERHEAD: u64 = 24;

    /// Returns the entry's index and term.
    #[must_use]
    pub fn id(&self) -> EntryId {
        EntryId { index: self.index, term: self.term }
    }

    /// Returns the size that counts against the message and batch limits.
    #[must_use]
    pub fn size(&self) -> u64 {
        Self::OVERHEAD + self.data.len() as u64
    }
}

/// An entry's index and term. Two logs that share an `EntryId` are identical up to that entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EntryId {
    /// The position in the log.
    pub index: Index,
    /// The term of the entry at that position.
    pub term: Term,
}

/// The term, vote and commit index, which a node must persist across restarts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The latest term seen.
    pub term: Term,
    /// The node voted for in that term, or none.
    pub vote: NodeId,
    /// The highest index known to be committed.
    pub commit: Index,
}

/// The members of the group. Both lists are sorted and disjoint. There is no joint configuration,
/// because only single-node changes are supported.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfState {
    /// The nodes that count toward the quorum.
    pub voters: Vec<NodeId>,
    /// The nodes that receive the log but do not count toward the quorum.
    pub learners: Vec<NodeId>,
}

impl ConfState {
    /// Returns true if the node is a voter or a learner.
    #[must_use]
    pub fn contains(&self, node: NodeId) -> bool {
        self.is_voter(node) || self.learners.binary_search(&node).is_ok()
    }

    /// Returns true if the node is a voter.
    #[must_use]
    pub fn is_voter(&self, node: NodeId) -> bool {
        self.voters.binary_search(&node).is_ok()
    }

    /// Returns voters and learners, sorted.
    pub(crate) fn members(&self) -> Vec<NodeId> {
        let mut members = [&*self.voters, &*self.learners].concat();
        members.sort_unstable();
        members
    }

    /// Sorts and deduplicates both lists. A node in both lists becomes a voter.
    pub(crate) fn normalize(&mut self) {
        self.voters.sort_unstable();
        self.voters.dedup();
        self.learners.sort_unstable();
        self.learners.dedup();

        let voters = &self.voters;
        self.learners.retain(|node| voters.binary_search(node).is_err());
    }
}

/// Describes a snapshot: the last entry that it covers, and the membership at that entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotMeta {
    /// The last index that the snapshot covers.
    pub index: Index,
    /// The term of the entry at that index.
    pub term: Term,
    /// The members as of that index.
    pub conf: ConfState,
}

impl SnapshotMeta {
    /// Returns the ID of the last entry that the snapshot covers.
    #[must_use]
    pub fn id(&self) -> EntryId {
        EntryId { index: self.index, term: self.term }
    }
}

/// A copy of the state machine that replaces a prefix of the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RaftSnapshot {
    /// The snapshot's index, term and membership.
    pub meta: SnapshotMeta,
    /// The serialized state, opaque to this crate.
    pub data: Bytes,
}

/// The type of a membership change. The discriminants match raftpb.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ConfChangeKind {
    /// Add a voter, or promote a learner.
    AddVoter = 0,
    /// Remove a voter or a learner.
    Remove = 1,
    /// Update member attributes. This is a no-op for Raft.
    Update = 2,
    /// Add a learner, or demote a voter.
    AddLearner = 3,
}

/// A single-node membership change. With [`NodeId::NONE`] it is a no-op, which is how the
/// application applies a change that it rejects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConfChange {
    /// The type of the change.
    pub kind: ConfChangeKind,
    /// The affected node, or `NodeId::NONE`.
    pub node: NodeId,
}
