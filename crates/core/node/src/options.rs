//! The settings of a node.

use quoin_raft::NodeId;

/// The settings of one node. Durations are in ticks.
#[derive(Clone, Debug)]
pub struct Options {
    /// This member.
    pub id: NodeId,
    /// Ticks without a leader until a follower campaigns.
    pub election_ticks: u32,
    /// Ticks between heartbeats.
    pub heartbeat_ticks: u32,
    /// The length of a tick, by which the time of leases is counted.
    pub tick_ms: u64,
    /// Ticks between two entries that say what is left of a lease, at least.
    pub lease_checkpoint_ticks: u64,
    /// False if this member, as the leader, proposes no such entries.
    pub lease_checkpoints: bool,
    /// Ticks until a waiting request is answered with a timeout.
    pub request_timeout_ticks: u64,
    /// Ticks until an unconfirmed read round is replaced.
    pub read_retry_ticks: u64,
    /// Applied entries after which a checkpoint is due.
    pub snapshot_count: u64,
    /// Bytes of stored records that may stay in memory although they are in files.
    pub memory_budget: usize,
    /// Applied entries kept in memory for followers.
    pub catchup_entries: u64,
    /// True to ask the others before campaigning.
    pub pre_vote: bool,
    /// Seed of everything random here.
    pub seed: u64,
    /// When this life of the member began, in milliseconds since the epoch: no two lives of any
    /// member use the same context for a read.
    pub start_ms: u64,
}

impl Options {
    /// Returns the shortest time to live of a lease, in seconds: one and a half election timeouts,
    /// as in etcd, so that its holder can renew it after the leader has failed.
    #[must_use]
    pub fn min_lease_ttl_s(&self) -> i64 {
        let ticks = u64::from(self.election_ticks).saturating_mul(3) / 2;
        let seconds = ticks.saturating_mul(self.tick_ms).div_ceil(1000);
        i64::try_from(seconds).unwrap_or(i64::MAX)
    }
}
