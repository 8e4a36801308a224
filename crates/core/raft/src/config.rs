//! The inputs for starting a node: its settings and its persisted state.

use crate::types::{ConfState, Entry, EntryId, HardState, Index, NodeId, Term};

/// The settings of a node.
#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// This node's ID.
    pub id: NodeId,
    /// The minimum election timeout T, in ticks. The actual timeout is drawn from `[T, 2T)`. T is
    /// also the duration of the leader lease and the timeout of a leadership transfer.
    pub election_ticks: u32,
    /// Ticks between a leader's heartbeats. Must be less than `election_ticks`.
    pub heartbeat_ticks: u32,
    /// Maximum bytes of entries in one append message. A single larger entry is still sent.
    pub max_size_per_message: u64,
    /// Maximum number of unacknowledged append messages per follower.
    pub max_inflight_messages: usize,
    /// Maximum bytes of committed entries that are delivered to the driver but not yet applied. A
    /// single larger entry is still delivered.
    pub max_committed_bytes_per_ready: u64,
    /// Maximum payload bytes of uncommitted entries on a leader. A larger batch is still accepted
    /// if nothing else is uncommitted.
    pub max_uncommitted_bytes: u64,
    /// Whether to run a pre-vote before each election, so that a node returning from a partition
    /// does not depose a healthy leader.
    pub pre_vote: bool,
    /// Whether a leader steps down after `election_ticks` without contact from a majority. Also
    /// makes nodes ignore vote requests for that long after hearing from a leader.
    pub check_quorum: bool,
    /// Seed for this node's randomized election timeouts.
    pub seed: u64,
}

/// The durable state that a node starts from, loaded from storage and the state machine.
#[derive(Clone, Debug, Default)]
pub struct Restored {
    /// The most recently written hard state.
    pub hard_state: HardState,
    /// The membership as of `applied`.
    pub conf: ConfState,
    /// The last compacted entry, which precedes `entries`. Zero if the log was never compacted.
    pub first: EntryId,
    /// The log entries after `first`.
    pub entries: Vec<Entry>,
    /// The index up to which the state machine has applied the log.
    pub applied: Index,
    /// Set if the node lost an earlier log, including its votes and acknowledged entries. The value
    /// is the latest term known from before the loss, or zero.
    ///
    /// The driver must keep setting this until [`Raft::is_refilling`](crate::Raft::is_refilling)
    /// returns false. The other fields then describe only data written since the loss.
    pub lost_log: Option<Term>,
}
