//! What happened to a node that an operator wants to read about: elections, votes, who was notified
//! of what.
//!
//! They are values, because this crate writes no log. They change nothing, so a driver that does
//! not want them may leave them: a node keeps at most [`NOTICES_MAX`] and drops what comes after.
//!
//! Not here: the texts, which are the server's.

use crate::status::Role;
use crate::types::{EntryId, Index, NodeId, Term};

/// Notices that are kept for who takes them. A turn makes a handful; only a flood of messages with
/// terms that have passed makes more, and nobody misses the rest of that.
pub const NOTICES_MAX: usize = 256;

/// Something that happened to a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// The node began, as a follower in this term.
    Started {
        /// The members as of the entries that were applied.
        peers: Vec<NodeId>,
        /// The term it restored.
        term: Term,
        /// The highest index it knows to be committed.
        commit: Index,
        /// The highest index that is applied.
        applied: Index,
        /// The last entry of its log.
        last: EntryId,
    },
    /// It campaigns, or asks first whether it should; the term is the one before.
    ElectionStarted {
        /// The term in which nobody led.
        term: Term,
    },
    /// It plays another part, or the same part in another term.
    Became {
        /// The part.
        role: Role,
        /// Its term.
        term: Term,
    },
    /// It asked for a vote.
    VoteRequested {
        /// What was asked.
        poll: Poll,
        /// Who was asked.
        to: NodeId,
        /// The last entry of its log.
        last: EntryId,
        /// Its term.
        term: Term,
    },
    /// It got an answer to such a request, its own included.
    VoteReceived {
        /// What was asked.
        poll: Poll,
        /// Who answered.
        from: NodeId,
        /// Whether the vote is for this node.
        granted: bool,
        /// Its term.
        term: Term,
    },
    /// It counted the answers.
    VotesCounted {
        /// What was asked.
        poll: Poll,
        /// Votes for this node.
        granted: usize,
        /// Votes against it.
        rejected: usize,
    },
    /// Another node asked for its vote.
    VoteAnswered {
        /// What was asked.
        poll: Poll,
        /// What it answered.
        answer: VoteAnswer,
        /// Who asked.
        candidate: NodeId,
        /// The last entry of the candidate's log.
        candidate_last: EntryId,
        /// The last entry of its own log.
        last: EntryId,
        /// Whom it had voted for, or none.
        vote: NodeId,
        /// Its term.
        term: Term,
    },
    /// A message told it that its term has passed.
    LaterTerm {
        /// The message in etcd's words.
        kind: &'static str,
        /// Who sent it.
        from: NodeId,
        /// The term of the message.
        message_term: Term,
        /// The term it was in until then.
        term: Term,
    },
    /// A message from a term that has passed was dropped.
    EarlierTerm {
        /// The message in etcd's words.
        kind: &'static str,
        /// Who sent it.
        from: NodeId,
        /// The term of the message.
        message_term: Term,
        /// Its term.
        term: Term,
    },
    /// As the leader it has not heard of a majority, so it does not lead any more.
    QuorumLost,
    /// Other members count from now on.
    Configured {
        /// Those who vote.
        voters: Vec<NodeId>,
        /// Those who learn.
        learners: Vec<NodeId>,
    },
    /// As the leader it began to hand over.
    TransferStarted {
        /// To whom.
        to: NodeId,
        /// Its term.
        term: Term,
    },
    /// As the leader it takes no more proposals, because its disk hangs, and hands over.
    DiskStalled {
        /// To whom.
        to: NodeId,
        /// Its term.
        term: Term,
    },
    /// It told the next leader to campaign.
    TimeoutNowSent {
        /// The next leader.
        to: NodeId,
        /// Whether the next leader had the whole log from the start.
        at_once: bool,
    },
    /// The leader told it to campaign.
    TimeoutNowReceived {
        /// The leader.
        from: NodeId,
        /// Its term.
        term: Term,
    },
    /// The log that it had lost is there again: it votes from now on.
    Refilled {
        /// The last entry of its log.
        last: EntryId,
    },
    /// A snapshot came from the leader.
    SnapshotReceived {
        /// Whether it is taken. If not, the log holds it already.
        taken: bool,
        /// The last entry that the snapshot contains.
        id: EntryId,
        /// The commit index afterwards.
        commit: Index,
    },
}

/// What a candidate asks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Poll {
    /// Whether the other one would vote for it.
    Pre,
    /// For the vote.
    Real,
}

/// What became of a request for a vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoteAnswer {
    /// The candidate got it.
    Cast,
    /// The candidate did not get it.
    Rejected,
    /// There is a leader, which was heard of so recently that nobody should depose it.
    InLease {
        /// Ticks until that is long ago.
        remaining_ticks: u32,
    },
}
