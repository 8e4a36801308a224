//! The output of a turn: messages, WAL work, events and client results.
//!
//! Each kind of request has its own waiter type, so a waiter cannot receive the wrong kind of
//! result. See `driver` for the order in which the effects are executed.

use std::fmt::Debug;
use std::sync::Arc;

use quoin_raft::{
    EntryId, Index, Message, NodeId, Notice, SnapshotMeta, StepError, Term, WitnessRequest,
};
use quoin_store::{
    Applied, AuthChange, Checkpoint, CompactionHash, StatePoint, Tally, V2Changes, View, Witness,
};
use quoin_wal::EntrySpan;

use crate::lessor::LeaseTime;
use crate::service::Service;
use crate::{Contact, LogWork, SnapshotToSend};

/// A notification or work request from the node to its environment.
#[derive(Debug)]
pub enum NodeEvent {
    /// The known leader changed to this member, or to `NodeId::NONE`.
    Leader(NodeId),
    /// The membership changed. Update the peer connections from the published view.
    Members,
    /// This member was removed from the cluster.
    Removed,
    /// A checkpoint is due. Write it and report the result with
    /// [`Node::checkpointed`](crate::Node::checkpointed).
    Checkpoint(SnapshotMeta, Checkpoint),
    /// A follower needs a snapshot. Send it and report the result with
    /// [`Node::report_snapshot`](crate::Node::report_snapshot).
    SendSnapshot(SnapshotToSend),
    /// A follower needs entries that are no longer in memory. Read them from the WAL and call
    /// [`Node::backfilled`](crate::Node::backfilled), even if the read fails.
    Backfill(EntrySpan),
    /// A request for the witness. Report the outcome, if there is one, with
    /// [`NodeInput::Witness`](crate::NodeInput::Witness).
    Witness(WitnessRequest),
    /// A membership change made a witness's record obsolete.
    WitnessRetired(RetiredRecord),
    /// A compaction was applied. Compute its hash, which members compare to detect corruption.
    Compacted(CompactionHash),
    /// The state hash at a log index where members compare their states.
    StateHashed(StatePoint),
    /// A rebuilt member has recovered its log from the leader. Call
    /// [`finish`](quoin_datadir::rebuild::finish).
    Refilled,
    /// Users or roles changed, or a user was issued a token.
    Auth(AuthChange),
}

/// An error that forces the member to stop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeFatal {
    /// An entry cannot be applied. Skipping it would make this member diverge from the others.
    Apply(String),
    /// The member's log contradicts its earlier votes or acknowledgments.
    Log(StepError),
}

/// The effects of one turn, for the environment to execute.
#[derive(Debug)]
pub struct Turn<C: ClientWaiters> {
    /// Messages to send immediately, without waiting for the WAL sync.
    pub messages: Vec<Message>,
    /// The WAL writes, and the messages that must wait for their sync.
    pub log: LogWork,
    /// The views from just before each compaction in this turn, oldest first. Watchers need them to
    /// see every change.
    pub pre_compaction_views: Vec<View>,
    /// The new view, if entries were applied or garbage was collected. Publish it before responding
    /// to clients.
    pub view: Option<View>,
    /// Results for waiting clients.
    pub completions: Vec<Completion<C>>,
    /// Events for the environment to handle.
    pub events: Vec<NodeEvent>,
    /// Set if an entry could not be applied. The member must stop.
    pub fatal: Option<NodeFatal>,
    /// Changes to the v2 store, for v2 watchers.
    pub v2: V2Changes,
    /// Raft events to log for the operator, in order. Correctness does not depend on them.
    pub notices: Vec<Notice>,
    /// The node's Raft status after the turn.
    pub status: NodeStatus,
    /// Metric counters accumulated since the previous turn.
    pub counts: TurnCounts,
    /// True if the turn made no progress. No further turn is needed until new input arrives.
    pub idle: bool,
}

/// Metric counters accumulated since the previous turn.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TurnCounts {
    /// Number of entries applied.
    pub applied: u64,
    /// The store operations that those entries performed.
    pub store: Tally,
    /// Read index rounds that timed out, or were confirmed only after being abandoned.
    pub slow_reads: u64,
    /// Number of leader changes that failed pending lease requests.
    pub failed_reads: u64,
    /// Writes that were queued for another attempt because their leader failed.
    pub retried_writes: u64,
    /// Expired leases that this member revoked as the leader.
    pub leases_expired: u64,
}

/// A node's Raft status.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeStatus {
    /// The current term.
    pub term: Term,
    /// The current leader, or `NodeId::NONE` if unknown.
    pub leader: NodeId,
    /// True if a leader has sent a message within the last election timeout.
    pub has_heard_leader: bool,
    /// The highest committed index.
    pub commit: Index,
    /// The highest applied index.
    pub applied: Index,
    /// The last entry of the log that would survive a crash.
    pub durable_entry: EntryId,
    /// True if this node is the leader.
    pub is_leader: bool,
    /// True if this node has known a leader since its start.
    pub has_had_leader: bool,
    /// Whether this node serves, votes and leads.
    pub service: Service,
    /// Whether this node is in touch with a quorum.
    pub contact: Contact,
    /// True if entries have waited for a whole request timeout, and none was applied.
    pub is_write_stalled: bool,
    /// How fast the local disk completes writes.
    pub disk: DiskPace,
    /// A voter that lacks disk space, if those with space are no quorum. No write may then
    /// add data.
    pub full_voter: NodeId,
    /// True if the latest published view is linearizable without a read index, until the next
    /// status is published. This holds for the only member of a cluster: no client can observe a
    /// write before this member publishes it.
    pub is_sole_and_current: bool,
}

/// The duration of a member's write in progress or of its last sync, whichever is longer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DiskPace {
    /// Less than an election timeout.
    #[default]
    Timely,
    /// At least an election timeout. Raft then starts no election, and hands over the leadership.
    Stalled,
    /// At least a request timeout, so that a client's write would fail if it needed this disk.
    Hung,
}

/// An obsolete record. Members that have missed the change must not use it.
#[derive(Debug)]
pub struct RetiredRecord {
    /// The witness before the change.
    pub witness: Witness,
    /// Whether the other voters were removed without their consent. The record is then replaced by
    /// a tombstone, and otherwise deleted.
    pub is_forced: bool,
}

/// The waiter types that an environment uses to match results to client requests.
pub trait ClientWaiters: Debug {
    /// Waiter for a write, completed when its entry is applied.
    type Write: Debug;
    /// Waiter for a linearizable read, completed when the read can be served.
    type Read: Debug;
    /// Waiter for a lease renewal or TTL query.
    type Lease: Debug;
    /// Waiter for the list of all leases.
    type LeaseList: Debug;

    /// Returns whether the client of a write has stopped waiting. The node asks before it proposes
    /// a write that had to wait or was lost with its leader, and drops the write if so.
    fn is_abandoned(_waiter: &Self::Write) -> bool {
        false
    }

    /// Returns whether the client of a write would send it to another member, after
    /// [`RequestFailure::NeverProposed`].
    fn is_retried(_waiter: &Self::Write) -> bool {
        false
    }

    /// Takes the reads of such clients out of `waiter`. Also returns whether any other remains.
    fn take_retried(_waiter: &mut Self::Read) -> (Option<Self::Read>, bool) {
        (None, true)
    }

    /// Called when a proposed write times out. The returned waiter, if any, is completed only if
    /// the entry is eventually applied.
    fn late_waiter(_id: u64, _timed_out: &Self::Write) -> Option<Self::Write> {
        None
    }
}

/// Unit waiters, for callers that do not need to match results to requests.
impl ClientWaiters for () {
    type Write = ();
    type Read = ();
    type Lease = ();
    type LeaseList = ();
}

/// The result of a client request, paired with its waiter.
#[derive(Debug)]
pub enum Completion<C: ClientWaiters> {
    /// The result of applying a write. The receiver builds the response from it, outside the turn.
    Write(C::Write, Result<Applied, RequestFailure>),
    /// A linearizable read may be served from the view published with this turn, or a later one.
    Read(C::Read, Result<(), RequestFailure>),
    /// The lease's TTL after a renewal or query, or `None` if the lease does not exist.
    Lease(C::Lease, Result<Option<LeaseTime>, RequestFailure>),
    /// All lease IDs, in expiry order.
    LeaseList(C::LeaseList, Result<Arc<[i64]>, RequestFailure>),
}

/// The reason a request failed. Unless noted otherwise, a failed write may still take effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestFailure {
    /// No leader accepted the proposal before the deadline, before its client left, or before a
    /// newer write overtook it. The write will not take effect. A stranded member also returns
    /// reads with this.
    NeverProposed,
    /// The deadline passed.
    Timeout,
    /// The deadline passed, and the leader changed shortly after the write was submitted.
    LeaderFailed,
    /// The leader changed before the lease request was confirmed.
    LeaderChanged,
    /// The request must be served by the leader, and this node is not the leader.
    NotLeader,
    /// Raft cannot accept a membership change now, because there is no leader or another change is
    /// pending. The change will not take effect.
    ProposalDropped,
    /// The learner to promote has not caught up with the leader. Nothing was proposed.
    LearnerNotReady,
    /// Too many requests are pending.
    Overloaded,
    /// The node is withdrawn from service. Nothing was proposed.
    Withdrawn,
    /// The node is shutting down.
    Stopped,
}
