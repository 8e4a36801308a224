//! The subscriptions that `replica_relay` maintains, and the batches that a source sends.

use std::collections::{BTreeMap, VecDeque};

use crate::config::Config;
use crate::log::Log;
use crate::message::Body;
use crate::types::{Index, NodeId};

/// While a batch is in flight, the next one waits until it has this many entries. A busy source
/// then sends few, large messages.
const BATCH_ENTRIES: u64 = 256;
/// Maximum number of unacknowledged batches per replica.
const INFLIGHT_MAX: usize = 16;

/// A node's state as a read replica and as a source.
#[derive(Clone, Debug, Default)]
pub(crate) struct RelayState {
    pub(crate) is_replica: bool,
    /// The follower that this replica subscribes to, or `NodeId::NONE`.
    pub(crate) source: NodeId,
    /// Number of sources tried so far.
    pub(crate) attempts: u64,
    /// Ticks since the source was chosen or last sent a batch.
    pub(crate) silent_ticks: u32,
    /// Whether the source has sent a batch.
    pub(crate) has_responded: bool,
    /// Ticks since this replica first asked the leader to forget its progress.
    pub(crate) reset_ticks: Option<u32>,
    pub(crate) subscribers: BTreeMap<NodeId, Subscriber>,
}

/// A source's state for one replica.
#[derive(Clone, Debug, Default)]
pub(crate) struct Subscriber {
    /// The last index that the replica reported.
    acknowledged: Index,
    /// The last index of each unacknowledged batch.
    inflight: VecDeque<Index>,
    /// Ticks since the replica's last message.
    silent_ticks: u32,
    /// Ticks for which batches have been in flight without any being acknowledged.
    stuck_ticks: u32,
    /// Whether a batch is due even if it is empty, to show that the feed works.
    is_due: bool,
}

/// Returns the ticks of silence after which a follower's feed to a read replica counts as broken.
pub(crate) fn relay_timeout(config: &Config) -> u32 {
    config.election_ticks / 2 + 1
}

impl Subscriber {
    /// Advances the timers. Returns false if the subscription has expired.
    pub(crate) fn tick(&mut self, timeout: u32) -> bool {
        self.silent_ticks += 1;
        if !self.inflight.is_empty() {
            self.stuck_ticks += 1;
        }

        // Resend before the replica switches to another source.
        if self.stuck_ticks > timeout / 2 {
            self.inflight.clear();
            self.stuck_ticks = 0;
        }

        // An idle read replica gets an empty batch as a keepalive.
        self.is_due = self.inflight.is_empty();
        self.silent_ticks <= timeout
    }

    /// Records that the read replica is alive and has the log up to `commit`.
    pub(crate) fn acknowledge(&mut self, commit: Index) {
        self.silent_ticks = 0;
        if commit > self.acknowledged {
            self.acknowledged = commit;
            self.stuck_ticks = 0;
            self.inflight.retain(|last| *last > commit);
        }
    }

    /// Returns the next committed entries to relay to this read replica, if a batch is due and the
    /// log still has them.
    ///
    /// An empty batch is a keepalive. While a batch is in flight, only a large one may follow.
    pub(crate) fn next_batch(&mut self, log: &Log, config: &Config) -> Option<Body> {
        let prev_index = self.inflight.back().copied().unwrap_or(self.acknowledged);
        let pending = log.commit().0.checked_sub(prev_index.0)?;
        let is_due = match self.inflight.len() {
            0 => pending > 0 || self.is_due,
            count => count < INFLIGHT_MAX && pending >= BATCH_ENTRIES,
        };
        if !is_due {
            return None;
        }

        let prev_term = log.term(prev_index)?;
        let mut entries = log.slice(prev_index.next(), config.max_size_per_message);
        entries.truncate(usize::try_from(pending).unwrap_or(usize::MAX));

        if let Some(last) = entries.last() {
            assert!(last.index <= log.commit(), "a source sends only committed entries");
            self.inflight.push_back(last.index);
        }
        self.is_due = false;
        Some(Body::Feed { prev_index, prev_term, entries })
    }
}
