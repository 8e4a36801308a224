//! Tracks read index requests until a majority confirms this node's leadership.
//!
//! Each confirmation round has a number that is never reused while the node runs. Heartbeats carry
//! the latest round number, and followers echo it. A read is confirmed only by responses to its own
//! round or a later one, never by a response to a heartbeat sent before the read arrived.
//!
//! See `leader::reads` for how confirmed reads are delivered.

use std::collections::{BTreeMap, VecDeque};
use std::mem;

use bytes::Bytes;

use crate::types::{Index, NodeId};

/// Maximum pending read requests on a leader. Callers batch their reads, so a small limit is
/// enough.
const MAX_WAITING_READS: usize = 4096;

/// A read index request from this node or a follower.
#[derive(Clone, Debug)]
pub(crate) struct ReadIndexRequest {
    /// The requesting node.
    pub(crate) from: NodeId,
    /// An opaque ID that the requester chose for the read.
    pub(crate) context: Bytes,
}

/// A read waiting for its round to be confirmed.
#[derive(Clone, Debug)]
pub(crate) struct QueuedReadIndex {
    round: u64,
    /// The commit index when the read's round started.
    pub(crate) index: Index,
    pub(crate) request: ReadIndexRequest,
}

/// A leader's pending read index requests.
#[derive(Clone, Debug)]
pub(crate) struct ReadOnly {
    /// The number of the latest round.
    round: u64,
    /// Whether the latest round has started but its heartbeats have not been sent.
    is_round_due: bool,
    /// Reads waiting for confirmation, in round order.
    unconfirmed: VecDeque<QueuedReadIndex>,
    /// Requests waiting for the leader's first commit in this term.
    postponed: Vec<ReadIndexRequest>,
    /// The latest round that each follower has acknowledged.
    acked: BTreeMap<NodeId, u64>,
}

impl ReadOnly {
    /// Creates an empty tracker whose round numbers continue after `last_round`, from this node's
    /// previous term as leader.
    pub(crate) fn new(last_round: u64) -> Self {
        Self {
            round: last_round,
            is_round_due: false,
            unconfirmed: VecDeque::new(),
            postponed: Vec::new(),
            acked: BTreeMap::new(),
        }
    }

    /// Starts a heartbeat round to confirm leadership. It is sent with the next batch of messages.
    pub(crate) fn start_round(&mut self) {
        self.round += 1;
        self.is_round_due = true;
    }

    /// Returns the number of the latest round.
    pub(crate) fn round(&self) -> u64 {
        self.round
    }

    /// Returns true if reads are waiting for a round whose heartbeats have not been sent.
    pub(crate) fn is_due(&self) -> bool {
        self.is_round_due && self.is_waiting()
    }

    /// Returns true if any read is waiting for confirmation.
    pub(crate) fn is_waiting(&self) -> bool {
        !self.unconfirmed.is_empty()
    }

    /// Records that heartbeats for the latest round were sent to all followers.
    pub(crate) fn round_sent(&mut self) {
        self.is_round_due = false;
    }

    /// Records a heartbeat response and returns the round in its `context`. Returns `None` for a
    /// context that this node cannot have sent.
    pub(crate) fn acked(&mut self, from: NodeId, context: &[u8]) -> Option<u64> {
        let round = u64::from_le_bytes(context.try_into().ok()?);
        // A future round would confirm reads that have not arrived yet.
        if round > self.round {
            return None;
        }

        // Responses can be reordered. The highest round also acknowledges all earlier rounds.
        let latest = self.acked.entry(from).or_default();
        *latest = round.max(*latest);
        Some(round)
    }

    /// Returns true if the limit on pending reads is reached.
    pub(crate) fn is_full(&self) -> bool {
        self.unconfirmed.len() + self.postponed.len() >= MAX_WAITING_READS
    }

    /// Queues a read until [`Self::start_postponed`] gives it an index, which the leader has only
    /// after its first commit in this term.
    pub(crate) fn postpone(&mut self, request: ReadIndexRequest) {
        self.postponed.push(request);
    }

    /// Returns true if any request is waiting to be started.
    pub(crate) fn has_postponed(&self) -> bool {
        !self.postponed.is_empty()
    }

    /// Starts one round for all postponed requests, with `index` as their read index.
    pub(crate) fn start_postponed(&mut self, index: Index) {
        debug_assert!(
            self.unconfirmed.back().is_none_or(|read| read.index <= index),
            "read indexes never decrease"
        );

        self.start_round();
        let round = self.round;
        let requests = mem::take(&mut self.postponed);
        self.unconfirmed.extend(requests.into_iter().map(|request| QueuedReadIndex {
            round,
            index,
            request,
        }));
    }

    /// Returns the latest round that a follower has acknowledged, or 0.
    pub(crate) fn acked_by(&self, node: NodeId) -> u64 {
        self.acked.get(&node).copied().unwrap_or(0)
    }

    /// Removes and returns the reads up to the round `confirmed`.
    pub(crate) fn take_confirmed(&mut self, confirmed: u64) -> Vec<QueuedReadIndex> {
        assert!(confirmed <= self.round, "a round is confirmed only after it has started");

        // Rounds start at 1 and only increase, so the confirmed reads form a prefix.
        let count = self.unconfirmed.partition_point(|read| read.round <= confirmed);
        self.unconfirmed.drain(..count).collect()
    }
}
