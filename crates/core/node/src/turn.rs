//! What one turn asks of the outside, and who gets which answer.
//!
//! Each kind of question has its own type of waiter, so that none can get the answer to another.
//!
//! Not here: in which order it is carried out (`driver`).

use std::fmt::Debug;
use std::sync::Arc;

use quoin_raft::{Index, Message, NodeId, Notice, SnapshotMeta, StepError, Term};
use quoin_store::{
    Applied, AuthChange, Checkpoint, CompactionHash, StatePoint, Tally, V2Changes, View,
};
use quoin_wal::Span;

use crate::LogWork;
use crate::lessor::LeaseTime;

/// What the outside must learn of.
#[derive(Debug)]
pub enum Event {
    /// The leader as this node knows it, or none.
    Leader(NodeId),
    /// The members changed: connect to them as the view says.
    Members,
    /// This member was removed from the cluster.
    Removed,
    /// A checkpoint of the state at this point is due. Write it and report it with
    /// [`Node::checkpointed`](crate::Node::checkpointed).
    Checkpoint(SnapshotMeta, Checkpoint),
    /// A follower needs the state: send the message with the checkpoint's bytes and report the
    /// end with [`Node::report_snapshot`](crate::Node::report_snapshot).
    SendSnapshot(Message, Checkpoint),
    /// A follower needs entries that memory has given up. Read them from the log and report them
    /// with [`Node::backfilled`](crate::Node::backfilled), also if that fails.
    Backfill(Span),
    /// A compaction was applied. Compute its hash: members compare them.
    Compacted(CompactionHash),
    /// The hash of the state after an entry at which members compare it.
    StateHashed(StatePoint),
    /// The log that had been lost is there again. Call [`finish`](crate::recover::rebuild::finish).
    Refilled,
    /// Users or roles changed, or a user gets a token.
    Auth(AuthChange),
}

/// Why a member cannot go on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fatal {
    /// An entry cannot be applied, so the state would no longer equal the other members'.
    Apply(String),
    /// Its log is not the one that it voted and acknowledged with.
    Log(StepError),
}

/// Everything one turn asks of the outside.
#[derive(Debug)]
pub struct Turn<C: Clients> {
    /// Messages to send at once.
    pub messages: Vec<Message>,
    /// Work for the log.
    pub log: LogWork,
    /// The states right before compactions, the oldest first, for those who follow all changes.
    pub passed: Vec<View>,
    /// The state after the last applied entry, if any was applied or garbage was collected. Publish
    /// it before answering.
    pub view: Option<View>,
    /// Answers to waiting clients.
    pub answers: Vec<Answer<C>>,
    /// News.
    pub events: Vec<Event>,
    /// The reason why the next entry cannot be applied. The member must stop.
    pub fatal: Option<Fatal>,
    /// What changed in the store of the v2 API, for those who watch it.
    pub v2: V2Changes,
    /// What consensus did that an operator wants to read about, in order. Nothing depends on it.
    pub notices: Vec<Notice>,
    /// What this node knows of its cluster after the turn.
    pub status: Status,
    /// What was done since the last turn.
    pub counts: Counts,
    /// True if nothing moved: no further turn is needed until there is new input.
    pub idle: bool,
}

/// What was done since the last turn: plain counts for whoever shows them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Entries that were applied.
    pub applied: u64,
    /// What they did.
    pub store: Tally,
    /// Rounds of reads that were confirmed after they had been given up, or whose reads timed out.
    pub slow_reads: u64,
    /// Rounds of reads that were lost with their leader.
    pub failed_reads: u64,
    /// Leases that ended because nobody renewed them, on the leader that ended them.
    pub leases_expired: u64,
    /// Turns in which proposals waited for a checkpoint.
    pub held_turns: u64,
}

/// What this node knows of its cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// The current term.
    pub term: Term,
    /// The leader, or none.
    pub leader: NodeId,
    /// The highest committed index.
    pub commit: Index,
    /// The highest applied index.
    pub applied: Index,
    /// True if this node leads.
    pub is_leader: bool,
    /// True if this node has lost its log and gives no vote until it is there again.
    pub is_refilling: bool,
}

/// How those who wait for a node are found again.
pub trait Clients: Debug {
    /// Waits until a write is applied.
    type Write: Debug;
    /// Waits for the permission of a linearizable read.
    type Read: Debug;
    /// Waits for the time of a lease.
    type Lease: Debug;
    /// Waits for the list of all leases.
    type LeaseList: Debug;

    /// Called when a proposed write times out. The returned waiter, if any, is answered only if the
    /// entry is applied after all.
    fn late_waiter(_id: u64, _timed_out: &Self::Write) -> Option<Self::Write> {
        None
    }
}

/// Nobody waits.
impl Clients for () {
    type Write = ();
    type Read = ();
    type Lease = ();
    type LeaseList = ();
}

/// The answer to a waiting client.
#[derive(Debug)]
pub enum Answer<C: Clients> {
    /// The entry was applied; this is what it returned. The reply is to be made, elsewhere.
    Write(C::Write, Result<Applied, Failure>),
    /// A linearizable read may be served from the view published with this turn, or a later one.
    Read(C::Read, Result<(), Failure>),
    /// The time of a lease, after a renewal all of it, or nothing if there is no such lease.
    Lease(C::Lease, Result<Option<LeaseTime>, Failure>),
    /// The leases, the one that ends first at the front.
    LeaseList(C::LeaseList, Result<Arc<[i64]>, Failure>),
}

/// Why a request has no answer. A write that failed may still take effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// There was no leader to take the proposal before the deadline; it was never proposed.
    NeverProposed,
    /// The deadline passed.
    Timeout,
    /// The deadline passed, and the leader failed meanwhile.
    LeaderFailed,
    /// The leader changed before the read was confirmed.
    LeaderChanged,
    /// Only the leader knows, and this is another member.
    NotLeader,
    /// Consensus cannot take a change of members now: there is no leader, or another change is
    /// pending. It was never proposed.
    ProposalDropped,
    /// The learner to promote has not caught up with the leader. Nothing was proposed.
    LearnerNotReady,
    /// Too much is waiting already.
    Overloaded,
    /// The node stops.
    Stopped,
}
