//! The settings of a node.

use quoin_raft::NodeId;

use crate::memory::MemoryBudget;

/// The settings of one node. Durations are in ticks.
#[derive(Clone, Debug)]
pub struct NodeOptions {
    /// This member's ID.
    pub id: NodeId,
    /// Ticks without contact from a leader before a follower starts an election.
    pub election_ticks: u32,
    /// Ticks between heartbeats.
    pub heartbeat_ticks: u32,
    /// Duration of one tick, used to convert lease TTLs to ticks.
    pub tick_ms: u64,
    /// Minimum ticks between two checkpoints of a lease's remaining TTL.
    pub lease_checkpoint_ticks: u64,
    /// Whether this member proposes lease checkpoints while it is the leader.
    pub lease_checkpoints: bool,
    /// Ticks before a pending request times out.
    pub request_timeout_ticks: u64,
    /// Ticks before an unconfirmed read index round is retried.
    pub read_retry_ticks: u64,
    /// Number of applied entries that triggers a checkpoint.
    pub snapshot_count: u64,
    /// Bytes of records that may stay cached in memory after they are flushed to disk.
    pub memory_budget: usize,
    /// The memory limit, which bounds the retained entries and the unflushed records.
    pub memory: MemoryBudget,
    /// The size of the store's segments, with which the thresholds of checkpoints scale.
    pub segment_bytes: u64,
    /// Number of applied entries kept in memory for lagging followers.
    pub catchup_entries: u64,
    /// Whether to run a pre-vote before starting an election.
    pub pre_vote: bool,
    /// Seed for all of the node's randomness.
    pub seed: u64,
    /// Startup time in milliseconds since the Unix epoch. Keeps read contexts unique across
    /// restarts.
    pub start_ms: u64,
}

impl NodeOptions {
    /// Returns the minimum lease TTL in seconds. As in etcd, it is 1.5 election timeouts, so that a
    /// client can renew a lease after a leader failure.
    #[must_use]
    pub fn min_lease_ttl_s(&self) -> i64 {
        let ticks = u64::from(self.election_ticks).saturating_mul(3) / 2;
        let seconds = ticks.saturating_mul(self.tick_ms).div_ceil(1000);
        i64::try_from(seconds).unwrap_or(i64::MAX)
    }
}
