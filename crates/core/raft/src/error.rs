//! Errors of the Raft core. The caller can recover from all of them, except those for which
//! [`StepError::is_fatal`] returns true.

use std::error::Error;
use std::fmt;

use crate::types::{Index, NodeId};

/// An error that prevents a node from starting with the given settings and restored state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoreError {
    /// A setting is invalid.
    Config(&'static str),
    /// The entries do not follow the compacted prefix consecutively, or their terms decrease.
    Entries {
        /// The index of the first invalid entry.
        index: Index,
    },
    /// The hard state's commit index is beyond the last entry, so entries were lost.
    CommitBeyondLog {
        /// The commit index of the hard state.
        commit: Index,
        /// The last index of the log.
        last_index: Index,
    },
    /// The applied index is outside the log, so entries are missing.
    AppliedOutsideLog {
        /// The applied index.
        applied: Index,
        /// The last compacted index.
        first: Index,
        /// The last index of the log.
        last_index: Index,
    },
}

impl fmt::Display for RestoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Config(reason) => write!(f, "invalid raft configuration: {reason}"),
            Self::Entries { index } => write!(f, "the restored log is not consecutive at {index}"),
            Self::CommitBeyondLog { commit, last_index } => write!(
                f,
                "commit index {commit} is beyond the last index {last_index}: the log lost entries"
            ),
            Self::AppliedOutsideLog { applied, first, last_index } => write!(
                f,
                "applied index {applied} is outside of the log, which goes from {first} to \
                 {last_index}"
            ),
        }
    }
}

impl Error for RestoreError {}

/// The reason a message was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepError {
    /// The message is inconsistent or violates the protocol. It had no effect.
    Malformed(&'static str),
    /// The sender is not a member. The message had no effect.
    UnknownSender(NodeId),
    /// A forwarded proposal was dropped and had no effect.
    ProposalDropped(ProposalDropped),
    /// A forwarded read request was dropped and had no effect.
    ReadDropped(ReadDropped),
    /// This node acknowledged entries up to `commit` that are no longer in its log, so durable
    /// entries were lost. The commit index was not advanced.
    LogLost {
        /// The index that the leader believes this node holds.
        commit: Index,
        /// The last index of this node's log.
        last_index: Index,
    },
    /// The leader sent an entry that conflicts with a committed entry, so one of the two logs is
    /// corrupt. Nothing was appended.
    CommittedConflict {
        /// The index of the conflicting entry.
        index: Index,
    },
}

impl StepError {
    /// Returns true if the node must stop, because its log or the leader's log contradicts earlier
    /// votes or acknowledgments.
    #[must_use]
    pub fn is_fatal(&self) -> bool {
        match self {
            Self::LogLost { .. } | Self::CommittedConflict { .. } => true,
            Self::Malformed(_)
            | Self::UnknownSender(_)
            | Self::ProposalDropped(_)
            | Self::ReadDropped(_) => false,
        }
    }
}

impl fmt::Display for StepError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Malformed(reason) => write!(f, "malformed raft message: {reason}"),
            Self::UnknownSender(sender) => {
                write!(f, "the sender {sender} is not a member of this cluster")
            }
            Self::ProposalDropped(reason) => reason.fmt(f),
            Self::ReadDropped(reason) => reason.fmt(f),
            Self::LogLost { commit, last_index } => write!(
                f,
                "the leader's commit index {commit} is beyond the last index {last_index}: this \
                 node lost entries that it had acknowledged"
            ),
            Self::CommittedConflict { index } => {
                write!(f, "the leader's entry {index} contradicts a committed entry")
            }
        }
    }
}

impl Error for StepError {}

/// Why a proposal was dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposalDropped {
    /// No leader is known.
    NoLeader,
    /// A leadership transfer is in progress. The new leader will accept proposals.
    Transferring,
    /// The limit on uncommitted bytes was reached.
    Full,
    /// This leader was removed from the group and is about to step down.
    Removed,
    /// The change removes a voter while the remaining ones lack entries.
    Needed,
}

impl fmt::Display for ProposalDropped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NoLeader => "raft proposal dropped: no leader",
            Self::Transferring => "raft proposal dropped: leadership is being transferred",
            Self::Full => "raft proposal dropped: too many uncommitted bytes",
            Self::Removed => "raft proposal dropped: the leader was removed",
            Self::Needed => "raft proposal dropped: the other voters have not caught up",
        })
    }
}

impl Error for ProposalDropped {}

/// Why a read request was dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadDropped {
    /// No leader is known.
    NoLeader,
    /// Too many reads are waiting for confirmation.
    Full,
}

impl fmt::Display for ReadDropped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NoLeader => "read index dropped: no leader",
            Self::Full => "read index dropped: too many pending reads",
        })
    }
}

impl Error for ReadDropped {}
