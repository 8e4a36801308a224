//! Keeps the files behind the log while the applied state is ahead of it.
//!
//! A committed entry is applied whether or not this member has synced it, so that clients wait for
//! a quorum's disks only. A crash takes the member back to its durable log, and it admits clients
//! again only after it has applied a new entry of its own, which follows all that it lost.
//!
//! Invariant: no file reflects an unsynced entry. These wait for the local log:
//!
//! | what | where it waits |
//! |---|---|
//! | acknowledgments and votes | `LogWork::messages` |
//! | membership changes, with the entries after them | `raft::log` |
//! | a received snapshot, with the entries after it | `raft::log` |
//! | entries beyond the bound in bytes | `raft::log`, until `withdrawal` sends clients elsewhere |
//! | discarding entries from memory, since backfill reads them from the WAL | `retention` |
//! | checkpoints, with their lineage, `.snap` files, member list and values in the WAL | here |
//! | `member/snap/db`, backups, the times of revisions, and markers | `runtime::log_barrier` |
//!
//! A read replica that a follower feeds waits for its own disk until it falls back to the leader.
//! Under a leader that runs etcd, a follower gets at most 512 messages ahead of its disk.

use crate::node::Node;
use crate::unwritten::UNWRITTEN_DIVISOR;
use crate::{ClientWaiters, NodeEvent};

impl<C: ClientWaiters> Node<C> {
    /// Returns true if the member no longer keeps up with the cluster, and its disk is a whole
    /// request timeout behind.
    pub(crate) fn is_blocked_by_disk(&self) -> bool {
        self.apply_lag.has_lasted(self.options.election_ticks)
            && self.raft.is_disk_behind(self.options.request_timeout_ticks)
    }

    /// Returns true if a crash could lose some of the applied state.
    #[must_use]
    pub fn is_ahead_of_log(&self) -> bool {
        self.applied() > self.raft.durable_index()
    }

    /// Bounds the unsynced entries by memory and by the disk's `headroom`. Entries that do not fit
    /// on the disk would hold back the checkpoint that frees space for them.
    pub(crate) fn limit_unsynced(&mut self, headroom: u64) {
        let in_memory = self.options.memory.unsynced_bytes() as u64;
        self.raft.set_unsynced_bytes_max(in_memory.min(headroom / UNWRITTEN_DIVISOR));
    }

    /// Returns the request to write the captured checkpoint, once the log has all of its entries.
    pub(crate) fn take_durable_checkpoint(&mut self) -> Option<NodeEvent> {
        let durable = self.raft.durable_index();
        let (meta, checkpoint) = self.unsynced_checkpoint.take_if(|(it, _)| it.index <= durable)?;
        Some(NodeEvent::Checkpoint(meta, checkpoint))
    }
}
