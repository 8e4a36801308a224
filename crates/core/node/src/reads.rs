//! Batches linearizable reads into read index rounds.
//!
//! All reads that are waiting share one round. Each round has a unique context, and a retry is a
//! new round with a new context, so a late confirmation can never satisfy a read that arrived after
//! its round started. Once confirmed, a read waits until the store has applied the confirmed index.
//!
//! Invariants:
//! - A read joins only rounds that start after it arrived.
//! - `confirmed` is in arrival order, not index order. Only its index determines when a read is
//!   released.

use std::collections::VecDeque;

use bytes::Bytes;
use quoin_raft::Index;

/// Maximum number of rounds in flight. More would only add heartbeats, because all reads that
/// arrive in the meantime share the next round.
const ROUNDS_MAX: usize = 4;

/// A node's pending linearizable reads.
#[derive(Debug)]
pub(crate) struct PendingReads<W> {
    /// Reads that have not joined a round yet.
    arrived: Vec<WaitingRead<W>>,
    /// Unconfirmed rounds, oldest first.
    rounds: VecDeque<ReadIndexRound<W>>,
    /// Confirmed reads, each waiting for its index to be applied.
    confirmed: Vec<(Index, WaitingRead<W>)>,
    next_context: u64,
}

#[derive(Debug)]
pub(crate) struct WaitingRead<W> {
    pub(crate) deadline: u64,
    pub(crate) waiter: W,
}

#[derive(Debug)]
struct ReadIndexRound<W> {
    context: u64,
    retry_at: u64,
    reads: Vec<WaitingRead<W>>,
}

impl<W> PendingReads<W> {
    /// Creates an empty queue. Round contexts count up from `first_context`, which must differ
    /// across restarts.
    pub(crate) fn new(first_context: u64) -> Self {
        Self {
            arrived: Vec::new(),
            rounds: VecDeque::new(),
            confirmed: Vec::new(),
            next_context: first_context,
        }
    }

    pub(crate) fn push(&mut self, deadline: u64, waiter: W) {
        self.arrived.push(WaitingRead { deadline, waiter });
    }

    pub(crate) fn len(&self) -> usize {
        let in_rounds: usize = self.rounds.iter().map(|round| round.reads.len()).sum();
        self.arrived.len() + in_rounds + self.confirmed.len()
    }

    /// Starts a round for the newly arrived reads and returns its context. Returns `None` if there
    /// are no such reads or too many rounds are in flight.
    pub(crate) fn start_round(&mut self, retry_at: u64) -> Option<Bytes> {
        // The limit rejects no reads: they all join the next round.
        if self.arrived.is_empty() || self.rounds.len() >= ROUNDS_MAX {
            return None;
        }
        let reads = std::mem::take(&mut self.arrived);
        Some(self.push_round(reads, retry_at))
    }

    /// Merges the rounds whose retry time has passed into one new round, and returns its context.
    pub(crate) fn retry_rounds(&mut self, now: u64, retry_at: u64) -> Option<Bytes> {
        let mut reads = Vec::new();
        self.rounds.retain_mut(|round| {
            let late = round.retry_at <= now;
            if late {
                reads.append(&mut round.reads);
            }
            !late
        });
        // Retry as a single round, because many small rounds would add load to a slow network.
        if reads.is_empty() { None } else { Some(self.push_round(reads, retry_at)) }
    }

    fn push_round(&mut self, reads: Vec<WaitingRead<W>>, retry_at: u64) -> Bytes {
        let context = self.next_context;
        self.next_context = self.next_context.wrapping_add(1);
        self.rounds.push_back(ReadIndexRound { context, retry_at, reads });
        Bytes::copy_from_slice(&context.to_be_bytes())
    }

    /// Records that the round with `context` was confirmed at `index`. Returns false, with no
    /// effect, if there is no such round, for example because it was retried or timed out.
    pub(crate) fn confirm(&mut self, context: &[u8], index: Index) -> bool {
        let Ok(context) = <[u8; 8]>::try_from(context) else { return false };
        let context = u64::from_be_bytes(context);
        let Some(at) = self.rounds.iter().position(|round| round.context == context) else {
            return false;
        };
        // Keep earlier rounds: their confirmations may still arrive and remain valid for their
        // reads.
        let round = self.rounds.remove(at).expect("the position was just found");
        self.confirmed.extend(round.reads.into_iter().map(|read| (index, read)));
        true
    }

    /// Removes and returns the reads whose confirmed index has been applied.
    pub(crate) fn take_ready(&mut self, applied: Index) -> Vec<W> {
        // Scan all reads, because another leader may have confirmed a later round at a lower index.
        let ready = self.confirmed.extract_if(.., |(index, _)| *index <= applied);
        ready.map(|(_, read)| read.waiter).collect()
    }

    /// Abandons the rounds in flight after a leader change. The unconfirmed reads for which `stays`
    /// is true join the next round, and the others are removed and returned.
    pub(crate) fn restart(&mut self, stays: impl Fn(&W) -> bool) -> Vec<W> {
        self.arrived.extend(self.rounds.drain(..).flat_map(|round| round.reads));
        let removed = self.arrived.extract_if(.., |read| !stays(&read.waiter));
        removed.map(|read| read.waiter).collect()
    }

    /// Removes and returns all reads. Used at shutdown.
    pub(crate) fn take_all(&mut self) -> Vec<W> {
        let mut waiters = self.restart(|_| false);
        waiters.extend(self.confirmed.drain(..).map(|(_, read)| read.waiter));
        waiters
    }

    /// Removes and returns the reads that have timed out, at any stage.
    pub(crate) fn take_expired(&mut self, now: u64) -> Vec<W> {
        let expired = |read: &mut WaitingRead<W>| read.deadline <= now;
        let mut taken: Vec<WaitingRead<W>> = self.arrived.extract_if(.., expired).collect();
        for round in &mut self.rounds {
            taken.extend(round.reads.extract_if(.., expired));
        }
        // Drop empty rounds, which would count against the limit until their retry time.
        self.rounds.retain(|round| !round.reads.is_empty());
        let confirmed = self.confirmed.extract_if(.., |(_, read)| read.deadline <= now);
        taken.extend(confirmed.map(|(_, read)| read));
        taken.into_iter().map(|read| read.waiter).collect()
    }
}
