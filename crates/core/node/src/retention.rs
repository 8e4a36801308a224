//! Decides how many applied entries stay in memory for lagging followers.
//!
//! A follower that needs a discarded entry receives a snapshot. The log keeps growing while that
//! snapshot is sent and installed. The entries after the snapshot must still be available
//! afterward, or the follower would need another snapshot, and so on indefinitely. A state transfer
//! that outlasts the byte limit is renewed at a later index (see `TransferStream::needs_renewal`).
//!
//! Invariants:
//! - Entries after a sent snapshot are retained until the follower is within the normal catch-up
//!   window, or makes no progress for [`RETENTION_MS`].
//! - The entries stay within their share of the memory budget, regardless of what followers need.
//!   Those that are not durable yet always stay, and have a share of their own.
//! - A leader retains at most [`REPLICATED_BYTES_MAX`] if every follower has the oldest entry.
//! - A single-member cluster retains nothing.

use std::collections::{BTreeMap, VecDeque};

use quoin_raft::{Index, NodeId, ProgressState, Raft};

use crate::options::NodeOptions;

/// Entries stop being retained for a snapshot recipient that makes no progress for this long.
const RETENTION_MS: u64 = 60_000;
/// A follower can need entries again, for example after its disk was rolled back. This much is
/// cheap to keep, and covers the whole catch-up window if the entries are small.
const REPLICATED_BYTES_MAX: usize = 4 << 20;

/// Tracks the applied entries that are still in memory.
#[derive(Debug)]
pub(crate) struct Retention {
    /// Number of entries that a follower may lag without needing a snapshot.
    catchup_entries: u64,
    retention_ticks: u64,
    /// Size of each retained entry, oldest first.
    sizes: VecDeque<usize>,
    bytes: usize,
    bytes_max: usize,
    /// Followers that need extra retention because of a snapshot or a backfill.
    receivers: BTreeMap<NodeId, LaggingFollower>,
}

#[derive(Debug)]
struct LaggingFollower {
    /// The follower has, or is about to receive, everything up to this index.
    retain_after: Index,
    /// The tick at which retention for this follower expires.
    until: u64,
}

impl Retention {
    pub(crate) fn new(options: &NodeOptions) -> Self {
        Self {
            catchup_entries: options.catchup_entries,
            retention_ticks: RETENTION_MS.div_ceil(options.tick_ms.max(1)),
            sizes: VecDeque::new(),
            bytes: 0,
            bytes_max: options.memory.retained_bytes(),
            receivers: BTreeMap::new(),
        }
    }

    /// Adjusts the bound to a new memory limit in `options`.
    pub(crate) fn fit_memory(&mut self, options: &NodeOptions) {
        self.bytes_max = options.memory.retained_bytes();
    }

    /// Records that an entry of `bytes` bytes was applied.
    pub(crate) fn applied(&mut self, bytes: usize) {
        self.sizes.push_back(bytes);
        self.bytes += bytes;
    }

    /// Resets all tracking after a snapshot replaces the log, or when a new history starts.
    pub(crate) fn clear(&mut self) {
        self.sizes.clear();
        self.bytes = 0;
        self.receivers.clear();
    }

    /// Returns how many bytes a backfill may read from the WAL. Half of the limit is reserved for
    /// entries written while the follower catches up.
    pub(crate) fn backfill_bytes(&self) -> usize {
        (self.bytes_max / 2).saturating_sub(self.bytes)
    }

    /// Records that backfilled entries with these sizes were prepended to the in-memory log.
    pub(crate) fn prepended(&mut self, sizes: &[usize]) {
        for &size in sizes.iter().rev() {
            self.sizes.push_front(size);
        }
        self.bytes += sizes.iter().sum::<usize>();
    }

    /// Retains the entries after `index` for follower `to`, which is receiving a snapshot at that
    /// index or a backfill from it.
    pub(crate) fn retain_after(&mut self, to: NodeId, index: Index, now: u64) {
        let until = now.saturating_add(self.retention_ticks);
        self.receivers.insert(to, LaggingFollower { retain_after: index, until });
    }

    /// Updates each tracked follower's progress, and stops tracking those that have caught up or
    /// stalled.
    pub(crate) fn tick(&mut self, raft: &Raft, applied: Index, now: u64) {
        if self.receivers.is_empty() {
            return;
        }

        let progress = raft.status().progress;
        self.receivers.retain(|node, receiver| {
            let Some(peer) = progress.get(node) else { return false };
            // Extend the deadline while the snapshot is in flight or the follower makes progress.
            let is_in_flight = peer.state == ProgressState::Snapshot;
            if is_in_flight || peer.match_index > receiver.retain_after {
                receiver.retain_after = receiver.retain_after.max(peer.match_index);
                receiver.until = now.saturating_add(self.retention_ticks);
            }

            let is_behind = is_in_flight
                || receiver.retain_after.0.saturating_add(self.catchup_entries) < applied.0;
            // A follower that has installed the snapshot and is within the catch-up window needs no
            // extra retention.
            let has_arrived = peer.match_index >= receiver.retain_after;
            (is_behind || !has_arrived) && now < receiver.until
        });
    }

    /// Stops tracking the entries that are no longer needed, and returns the index up to which Raft
    /// may compact its log.
    pub(crate) fn trim(&mut self, raft: &Raft, applied: Index) -> Index {
        // A sole member has no followers, and a new member receives a snapshot.
        let is_sole_member = raft.conf().voters.len() + raft.conf().learners.len() <= 1;
        let kept = if is_sole_member { 0 } else { self.catchup_entries };
        let needed = self.receivers.values().map(|receiver| receiver.retain_after.0).min();
        let wanted = applied.0.saturating_sub(kept).min(needed.unwrap_or(u64::MAX));
        let replicated = raft.replicated_to_all().0.min(needed.unwrap_or(u64::MAX));

        while let Some(&bytes) = self.sizes.front() {
            let oldest = applied.0 + 1 - self.sizes.len() as u64;
            // The byte limit overrides the followers' needs. One beyond it receives a snapshot.
            let bytes_max = if oldest <= replicated {
                self.bytes_max.min(REPLICATED_BYTES_MAX)
            } else {
                self.bytes_max
            };
            let is_needed = oldest > wanted && self.bytes <= bytes_max;
            if is_needed || oldest > raft.durable_index().0 {
                break;
            }

            self.sizes.pop_front();
            self.bytes -= bytes;
        }
        debug_assert!(!self.sizes.is_empty() || self.bytes == 0, "only retained entries count");
        debug_assert!(
            self.bytes <= self.bytes_max
                || applied.0 - self.sizes.len() as u64 >= raft.durable_index().0,
            "only entries that are not durable yet exceed the memory budget"
        );
        Index(applied.0 - self.sizes.len() as u64)
    }
}

#[cfg(test)]
mod tests;
