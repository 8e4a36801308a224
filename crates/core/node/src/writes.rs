//! Writes on their way: proposals that no leader has taken yet, and who waits for which entry.
//!
//! Invariants:
//! - A proposal that is still here was never made, so its client can be told that for certain.
//! - A waiter is answered exactly once: by its entry, by its deadline, or when the node stops.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::by_id::ById;
use crate::waiters::Waiters;

/// Writes that may wait for their entry to be applied. Beyond, a proposal is refused at once.
const WAITING_MAX: usize = 64 * 1024;
/// Bytes of proposals that may wait for a leader.
const PROPOSALS_BYTES_MAX: usize = 64 << 20;
/// Timed-out writes whose entry is still looked for. Beyond, the oldest is forgotten.
const LATE_MAX: usize = 64 * 1024;

/// Whether a write may take the places that are kept for what brings an overloaded cluster back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Urgency {
    /// It is refused when there is much to do.
    Usual,
    /// It frees something, or an operator waits for it: the end of a lease, a compaction, an alarm,
    /// a change of members.
    Urgent,
}

impl Urgency {
    /// Returns how much may wait before a write like this is refused, where usual ones are refused
    /// at `max`.
    #[must_use]
    pub fn limit(self, max: usize) -> usize {
        match self {
            Self::Usual => max,
            Self::Urgent => max + max / 8,
        }
    }
}

/// The writes of one node, from arrival to answer.
#[derive(Debug)]
pub(crate) struct Writes<W> {
    /// Encoded requests that no leader has taken, by their IDs.
    proposals: ById<Bytes>,
    proposals_bytes: usize,
    waiters: Waiters<W>,
    /// Waiters without a deadline, for writes that timed out and may still commit.
    late: BTreeMap<u64, W>,
}

/// A write whose deadline has come.
#[derive(Debug)]
pub(crate) struct Expired<W> {
    pub(crate) id: u64,
    pub(crate) waiter: W,
    /// False if it was never made.
    pub(crate) was_proposed: bool,
}

impl<W> Writes<W> {
    pub(crate) fn new() -> Self {
        Self {
            proposals: ById::new(),
            proposals_bytes: 0,
            waiters: Waiters::new(),
            late: BTreeMap::new(),
        }
    }

    /// Whether there is no room for a proposal of so many bytes.
    pub(crate) fn is_full(&self, bytes: usize, urgency: Urgency) -> bool {
        self.waiters.len() >= urgency.limit(WAITING_MAX)
            || self.proposals_bytes.saturating_add(bytes) > urgency.limit(PROPOSALS_BYTES_MAX)
    }

    /// Takes a proposal. Returns the waiter that had the ID before, if any: it will never be
    /// answered by its own entry.
    pub(crate) fn push(&mut self, id: u64, data: Bytes, deadline: u64, waiter: W) -> Option<W> {
        self.proposals_bytes += data.len();
        if let Some(replaced) = self.proposals.insert(id, data) {
            self.proposals_bytes -= replaced.len();
        }
        self.waiters.insert(id, deadline, waiter)
    }

    /// Takes the waiter of a request that was proposed elsewhere. Returns the one that had the ID
    /// before, as [`Writes::push`] does.
    pub(crate) fn wait(&mut self, id: u64, deadline: u64, waiter: W) -> Option<W> {
        self.waiters.insert(id, deadline, waiter)
    }

    /// Takes a waiter for the entry of a write that has timed out. It may never be answered.
    pub(crate) fn wait_late(&mut self, id: u64, waiter: W) {
        self.late.insert(id, waiter);
        if self.late.len() > LATE_MAX {
            self.late.pop_first();
        }
    }

    /// Whether a proposal waits for a leader.
    pub(crate) fn has_proposals(&self) -> bool {
        self.proposals.len() > 0
    }

    /// Offers all proposals to the leader at once. `propose` returns whether it took them.
    pub(crate) fn offer(&mut self, propose: impl FnOnce(Vec<Bytes>) -> bool) {
        // Refused as a whole while leadership moves or too much is uncommitted: the batch stays and
        // is offered again next turn, until its waiters expire.
        if propose(self.proposals.values().cloned().collect()) {
            self.proposals.clear();
            self.proposals_bytes = 0;
        }
    }

    /// How many writes wait for their entry to be applied.
    pub(crate) fn waiting(&self) -> usize {
        self.waiters.len()
    }

    /// Whether somebody waits for this request.
    pub(crate) fn is_awaited(&self, id: u64) -> bool {
        self.waiters.contains(id) || self.late.contains_key(&id)
    }

    /// Takes the waiter of a request that was applied.
    pub(crate) fn take(&mut self, id: u64) -> Option<W> {
        self.waiters.take(id).or_else(|| self.late.remove(&id))
    }

    /// Takes a write whose deadline has come. One that no leader has taken will never be proposed.
    pub(crate) fn take_expired(&mut self, now: u64) -> Option<Expired<W>> {
        let (id, waiter) = self.waiters.take_expired(now)?;
        let proposal = self.proposals.remove(id);
        self.proposals_bytes -= proposal.as_ref().map_or(0, Bytes::len);
        Some(Expired { id, waiter, was_proposed: proposal.is_none() })
    }

    /// Takes all who wait, oldest first.
    pub(crate) fn drain(&mut self) -> impl Iterator<Item = W> + use<W> {
        self.waiters.drain()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_waiters_are_found_once_and_are_bounded() {
        let mut writes = Writes::new();
        (0..=LATE_MAX as u64).for_each(|id| writes.wait_late(id, id));
        assert!(!writes.is_awaited(0) && writes.is_awaited(1));
        assert_eq!([writes.take(1), writes.take(1)], [Some(1), None]);
        assert!(!writes.is_full(1, Urgency::Usual), "they do not hold up new writes");
    }

    #[test]
    fn urgent_writes_have_places_when_all_others_are_taken() {
        let mut writes = Writes::new();
        let is_full = |writes: &Writes<()>, bytes| {
            [Urgency::Usual, Urgency::Urgent].map(|urgency| writes.is_full(bytes, urgency))
        };
        let large = Bytes::from(vec![0; PROPOSALS_BYTES_MAX]);
        assert!(writes.push(0, large, 1, ()).is_none());
        assert_eq!(is_full(&writes, 1), [true, false]);
        assert_eq!(is_full(&writes, PROPOSALS_BYTES_MAX), [true, true]);
        writes.offer(|_| true);
        assert_eq!(is_full(&writes, 1), [false, false]);
        for id in 1..WAITING_MAX as u64 {
            assert!(writes.wait(id, 1, ()).is_none());
        }
        assert_eq!(is_full(&writes, 1), [true, false]);
    }
}
