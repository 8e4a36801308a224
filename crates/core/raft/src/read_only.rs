//! Reads that wait until a majority has confirmed that this leader still leads.
//!
//! A confirmation round has a number that is used once in the life of a node. Heartbeats carry
//! the number of the latest round, followers return it, and a read is confirmed by responses to
//! the round it started or to a later one: never by a response to a heartbeat that was sent
//! before the read arrived.
//!
//! Not here: what a confirmed read does next.

use std::collections::{BTreeMap, VecDeque};
use std::mem;

use bytes::Bytes;

use crate::quorum;
use crate::types::{Index, NodeId};

/// How many reads may wait on a leader. Callers gather reads into rounds, so that few suffice.
const MAX_WAITING_READS: usize = 4096;

/// A read request of this node or of another one.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    /// Who asked.
    pub(crate) from: NodeId,
    /// The requester's identification of the read.
    pub(crate) context: Bytes,
}

/// A read that waits for its round.
#[derive(Clone, Debug)]
pub(crate) struct Read {
    round: u64,
    /// The commit index when the read arrived.
    pub(crate) index: Index,
    /// What was asked.
    pub(crate) request: Request,
}

/// The reads that wait on a leader.
#[derive(Clone, Debug)]
pub(crate) struct ReadOnly {
    /// The latest round.
    round: u64,
    /// The round has been started, but its heartbeats have not been sent.
    is_round_due: bool,
    /// Reads that wait for confirmation, by round.
    unconfirmed: VecDeque<Read>,
    /// Requests that wait for the first commit in this term.
    postponed: Vec<Request>,
    /// The latest round that each follower has answered.
    answered: BTreeMap<NodeId, u64>,
}

impl ReadOnly {
    /// Starts without reads, after the last round of earlier leaderships.
    pub(crate) fn new(last_round: u64) -> Self {
        Self {
            round: last_round,
            is_round_due: false,
            unconfirmed: VecDeque::new(),
            postponed: Vec::new(),
            answered: BTreeMap::new(),
        }
    }

    /// Starts a round whose heartbeats are sent with the next batch of messages.
    pub(crate) fn start_round(&mut self) {
        self.round += 1;
        self.is_round_due = true;
    }

    /// Returns the latest round.
    pub(crate) fn round(&self) -> u64 {
        self.round
    }

    /// Returns true if reads wait for a round whose heartbeats have not been sent.
    pub(crate) fn is_due(&self) -> bool {
        self.is_round_due && self.is_waiting()
    }

    /// Returns true if reads wait for confirmation.
    pub(crate) fn is_waiting(&self) -> bool {
        !self.unconfirmed.is_empty()
    }

    /// Records that heartbeats with the latest round are on their way to everybody.
    pub(crate) fn round_sent(&mut self) {
        self.is_round_due = false;
    }

    /// Records a response and returns its round. Contexts that this node cannot have sent are
    /// ignored.
    pub(crate) fn answered(&mut self, from: NodeId, context: &[u8]) -> Option<u64> {
        let round = u64::from_le_bytes(context.try_into().ok()?);
        // A round from the future would confirm reads that have not even arrived.
        if round > self.round {
            return None;
        }
        // Responses overtake each other; the latest counts for all rounds before it.
        let latest = self.answered.entry(from).or_default();
        *latest = round.max(*latest);
        Some(round)
    }

    /// Returns true if no more reads are taken.
    pub(crate) fn is_full(&self) -> bool {
        self.unconfirmed.len() + self.postponed.len() >= MAX_WAITING_READS
    }

    /// Keeps a request until it can be [started](Self::start_postponed).
    pub(crate) fn postpone(&mut self, request: Request) {
        self.postponed.push(request);
    }

    /// Returns true if requests wait to be started.
    pub(crate) fn has_postponed(&self) -> bool {
        !self.postponed.is_empty()
    }

    /// Starts a round for all postponed requests, which are to be served at `index`.
    pub(crate) fn start_postponed(&mut self, index: Index) {
        self.start_round();
        let round = self.round;
        let requests = mem::take(&mut self.postponed);
        self.unconfirmed.extend(requests.into_iter().map(|request| Read { round, index, request }));
    }

    /// Takes out the reads whose round a majority has answered. The leader answers itself.
    pub(crate) fn take_confirmed(&mut self, voters: &[NodeId], leader: NodeId) -> Vec<Read> {
        let answered = |node: NodeId| {
            if node == leader { self.round } else { self.answered.get(&node).copied().unwrap_or(0) }
        };
        let confirmed = quorum::reached_by_majority(voters, answered).unwrap_or(0);
        // Rounds start at 1 and only grow, so the confirmed ones are at the front.
        let count = self.unconfirmed.partition_point(|read| read.round <= confirmed);
        self.unconfirmed.drain(..count).collect()
    }
}
