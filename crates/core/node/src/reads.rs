//! Batches linearizable reads into read index rounds.
//!
//! All reads that are waiting share one round. Rounds are numbered, and a confirmation counts for
//! its own round and all earlier ones. A retry is a new round without reads, so a confirmation that
//! takes longer than the retry interval still counts. Once confirmed, a read waits until the store
//! has applied the confirmed index.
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
    first_context: u64,
    /// The number of rounds that have started.
    started: u64,
}

#[derive(Debug)]
pub(crate) struct WaitingRead<W> {
    pub(crate) deadline: u64,
    pub(crate) waiter: W,
}

#[derive(Debug)]
struct ReadIndexRound<W> {
    number: u64,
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
            first_context,
            started: 0,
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
        self.rounds.push_back(ReadIndexRound { number: self.started, retry_at, reads });
        Some(self.next_context())
    }

    /// Starts a round for all unconfirmed reads if the retry time of one has passed, and returns
    /// its context.
    ///
    /// The reads stay in their rounds, because a confirmation also counts for all earlier rounds.
    pub(crate) fn retry_rounds(&mut self, now: u64, retry_at: u64) -> Option<Bytes> {
        if self.rounds.front()?.retry_at > now {
            return None;
        }

        for round in &mut self.rounds {
            round.retry_at = retry_at;
        }
        Some(self.next_context())
    }

    /// Counts a new read index round, and returns the context that identifies its confirmation.
    fn next_context(&mut self) -> Bytes {
        let context = self.first_context.wrapping_add(self.started);
        self.started += 1;
        Bytes::copy_from_slice(&context.to_be_bytes())
    }

    /// Confirms the read index round with `context`, and all earlier rounds, at `index`. Returns
    /// false if no read was waiting for that.
    pub(crate) fn confirm(&mut self, context: &[u8], index: Index) -> bool {
        let Ok(context) = <[u8; 8]>::try_from(context) else { return false };
        let number = u64::from_be_bytes(context).wrapping_sub(self.first_context);
        // The context is from another member or an earlier run.
        if number >= self.started {
            return false;
        }

        debug_assert!(
            self.rounds.iter().is_sorted_by_key(|round| round.number),
            "rounds are in the order in which they started"
        );
        let count = self.rounds.partition_point(|round| round.number <= number);
        let reads = self.rounds.drain(..count).flat_map(|round| round.reads);
        self.confirmed.extend(reads.map(|read| (index, read)));
        count > 0
    }

    /// Removes and returns the reads that are ready, given their confirmed index.
    pub(crate) fn take_ready(&mut self, is_ready: impl Fn(Index, &W) -> bool) -> Vec<W> {
        // Scan all reads, because another leader may have confirmed a later round at a lower index.
        let ready = self.confirmed.extract_if(.., |(index, read)| is_ready(*index, &read.waiter));
        ready.map(|(_, read)| read.waiter).collect()
    }

    /// Abandons the rounds in flight after a leader change. The unconfirmed reads for which `stays`
    /// is true join the next round, and the others are removed and returned.
    pub(crate) fn restart(&mut self, stays: impl Fn(&W) -> bool) -> Vec<W> {
        self.arrived.extend(self.rounds.drain(..).flat_map(|round| round.reads));
        let removed = self.arrived.extract_if(.., |read| !stays(&read.waiter));
        removed.map(|read| read.waiter).collect()
    }

    /// Drops the reads, at any stage, for which `stays` returns false.
    pub(crate) fn retain(&mut self, mut stays: impl FnMut(&mut W) -> bool) {
        self.arrived.retain_mut(|read| stays(&mut read.waiter));
        for round in &mut self.rounds {
            round.reads.retain_mut(|read| stays(&mut read.waiter));
        }
        self.rounds.retain(|round| !round.reads.is_empty());
        self.confirmed.retain_mut(|(_, read)| stays(&mut read.waiter));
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
        // Drop empty rounds, which would count against the limit.
        self.rounds.retain(|round| !round.reads.is_empty());

        let confirmed = self.confirmed.extract_if(.., |(_, read)| read.deadline <= now);
        taken.extend(confirmed.map(|(_, read)| read));
        taken.into_iter().map(|read| read.waiter).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_confirmation_counts_for_earlier_reads_only() {
        let mut reads = PendingReads::new(u64::MAX);
        reads.push(99, "first");
        let first = reads.start_round(5).unwrap();
        reads.push(99, "second");
        reads.start_round(6).unwrap();
        let retry = reads.retry_rounds(5, 10).unwrap();
        reads.push(99, "third");
        reads.start_round(11).unwrap();

        assert!(!reads.confirm(&(u64::MAX - 1).to_be_bytes(), Index(1)));
        assert!(reads.confirm(&first, Index(1)));
        assert_eq!(reads.take_ready(|_, _| true), ["first"]);
        assert!(reads.confirm(&retry, Index(1)));
        assert_eq!(reads.take_ready(|_, _| true), ["second"]);
    }
}
