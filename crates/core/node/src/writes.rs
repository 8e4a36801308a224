//! Tracks pending writes: proposals that Raft has not accepted yet, and the clients waiting for
//! them.
//!
//! Invariants:
//! - A proposal that is still queued was never sent or can never commit, so its client can be
//!   certain that it has no effect.
//! - Each waiter completes exactly once: when its entry is applied, when its proposal is dropped,
//!   at its deadline, or at shutdown.
//! - A proposal that had to wait, or was lost with its leader, is dropped if its client has left.
//!   That client may have made a newer write since, through any member.
//! - A lost proposal is retried before this node's newer writes, or not at all.

use bytes::Bytes;
use quoin_raft::Term;

use crate::attempts::Attempts;
use crate::by_id::ById;
use crate::waiters::Waiters;

/// Maximum number of writes waiting to be applied. Further proposals are rejected immediately.
const WAITING_MAX: usize = 64 * 1024;
/// Maximum bytes of proposals queued for a leader, and therefore of one proposal.
pub const PROPOSALS_BYTES_MAX: usize = 64 << 20;
/// Maximum number of timed-out writes that are still tracked. Beyond it, the oldest is dropped.
const LATE_MAX: usize = 64 * 1024;

/// The priority of a write. Urgent writes can use capacity reserved for recovering from overload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Urgency {
    /// An ordinary write, which is rejected under overload.
    Normal,
    /// A write that frees resources or comes from an operator: a lease revocation, a compaction, an
    /// alarm or a membership change.
    Urgent,
}

impl Urgency {
    /// Returns the queue limit for this priority, given the limit `max` for ordinary writes.
    #[must_use]
    pub fn limit(self, max: usize) -> usize {
        match self {
            Self::Normal => max,
            Self::Urgent => max + max / 8,
        }
    }
}

/// A node's pending writes.
#[derive(Debug)]
pub(crate) struct PendingWrites<W> {
    /// Encoded requests that Raft has not accepted yet, by request ID.
    proposals: ById<Bytes>,
    proposals_bytes: usize,
    /// Whether a queued proposal has waited since an earlier turn.
    has_waited: bool,
    attempts: Attempts,
    waiters: Waiters<W>,
    /// Waiters without a deadline, for writes that timed out and may still commit.
    late: ById<W>,
}

/// A write that timed out.
#[derive(Debug)]
pub(crate) struct ExpiredWrite<W> {
    pub(crate) id: u64,
    pub(crate) waiter: W,
    /// False if the write was never passed to Raft.
    pub(crate) was_proposed: bool,
}

/// The writes that were lost with their leader.
#[derive(Debug)]
pub(crate) struct LostWrites<W> {
    /// The number of writes that are queued again.
    pub(crate) queued: u64,
    /// The waiters of the writes that a newer one overtook. The caller must fail them.
    pub(crate) overtaken: Vec<W>,
}

impl<W> PendingWrites<W> {
    pub(crate) fn new() -> Self {
        Self {
            proposals: ById::new(),
            proposals_bytes: 0,
            has_waited: false,
            attempts: Attempts::new(),
            waiters: Waiters::new(),
            late: ById::new(),
        }
    }

    /// Returns true if a proposal of `bytes` bytes would exceed the limits for its `urgency`.
    pub(crate) fn is_full(&self, bytes: usize, urgency: Urgency) -> bool {
        self.waiters.len() >= urgency.limit(WAITING_MAX)
            || self.proposals_bytes.saturating_add(bytes) > urgency.limit(PROPOSALS_BYTES_MAX)
    }

    /// Queues a proposal and registers its waiter. Returns any previous waiter with the same ID,
    /// which the caller must fail.
    pub(crate) fn push(&mut self, id: u64, data: Bytes, deadline: u64, waiter: W) -> Option<W> {
        self.enqueue(id, data);
        self.waiters.insert(id, deadline, waiter)
    }

    fn enqueue(&mut self, id: u64, data: Bytes) {
        self.proposals_bytes += data.len();
        if let Some(replaced) = self.proposals.insert(id, data) {
            self.proposals_bytes -= replaced.len();
        }
    }

    /// Removes the proposal of request `id` from the queue. Returns false if it is not queued.
    fn dequeue(&mut self, id: u64) -> bool {
        let Some(proposal) = self.proposals.remove(id) else { return false };
        self.proposals_bytes -= proposal.len();
        true
    }

    /// Returns whether a proposal from before `term` may still need a retry. Newer writes must wait
    /// until then, or the retry would overwrite them.
    pub(crate) fn may_retry_before(&self, term: Term) -> bool {
        self.attempts.has_before(term)
    }

    /// Queues the fenced proposals from before `term` again. The queue is ordered by request ID, so
    /// they precede newer writes. Call this when the first entry of `term` is applied.
    ///
    /// Only the leader of their own term could append them, so they cannot be applied twice. One
    /// that a newer write has overtaken is not retried, and the caller must fail its waiter.
    pub(crate) fn retry_before(&mut self, term: Term) -> LostWrites<W> {
        let mut lost = LostWrites { queued: 0, overtaken: Vec::new() };
        for attempt in self.attempts.take_before(term) {
            if attempt.is_overtaken {
                lost.overtaken.extend(self.waiters.take(attempt.id));
            } else {
                self.enqueue(attempt.id, attempt.data);
                self.has_waited = true;
                lost.queued += 1;
            }
        }
        lost
    }

    /// Records that the queued proposals must wait for a later turn, which then checks whether
    /// their clients have left.
    pub(crate) fn postpone(&mut self) {
        self.has_waited = true;
    }

    /// Drops the queued proposals whose clients have left, and returns their waiters. Does nothing
    /// unless a proposal has waited, which keeps `is_abandoned` off the hot path.
    pub(crate) fn take_abandoned(&mut self, is_abandoned: impl Fn(&W) -> bool) -> Vec<W> {
        if !self.has_waited {
            return Vec::new();
        }
        self.has_waited = false;
        self.take_queued(is_abandoned)
    }

    /// Drops the queued proposals whose waiters are `selected`, and returns those waiters.
    pub(crate) fn take_queued(&mut self, selected: impl Fn(&W) -> bool) -> Vec<W> {
        let is_selected = |id: &u64| self.waiters.get(*id).is_some_and(&selected);
        let ids: Vec<u64> = self.proposals.ids().filter(is_selected).collect();
        let mut taken = Vec::new();
        for id in ids {
            self.dequeue(id);
            taken.extend(self.waiters.take(id));
        }
        taken
    }

    /// Gives up on retrying the proposals in flight, because a snapshot may include them.
    pub(crate) fn forget_attempts(&mut self) {
        self.attempts = Attempts::new();
    }

    /// Registers a waiter for a request that was proposed without being queued here. Returns any
    /// previous waiter with the same ID, like [`PendingWrites::push`].
    pub(crate) fn wait(&mut self, id: u64, deadline: u64, waiter: W) -> Option<W> {
        self.waiters.insert(id, deadline, waiter)
    }

    /// Registers a waiter for a write that has timed out. It completes only if the entry is
    /// eventually applied.
    pub(crate) fn wait_late(&mut self, id: u64, waiter: W) {
        self.late.insert(id, waiter);
        if self.late.len() > LATE_MAX
            && let Some((oldest, _)) = self.late.first()
        {
            self.late.remove(oldest);
        }
    }

    /// Returns true if any proposal is queued.
    pub(crate) fn has_proposals(&self) -> bool {
        self.proposals.len() > 0
    }

    /// Passes all queued proposals to `propose` as one batch, and dequeues them if it returns true.
    ///
    /// `fence` is the only term in which they can be appended, if `propose` restricts that. They
    /// are then remembered for a retry after a leader change.
    pub(crate) fn offer(&mut self, fence: Option<Term>, propose: impl FnOnce(Vec<Bytes>) -> bool) {
        // Raft rejects the whole batch during a leadership transfer or when too many bytes are
        // uncommitted. The batch is then retried every turn until its waiters time out.
        if !propose(self.proposals.values().cloned().collect()) {
            self.postpone();
            return;
        }

        debug_assert_eq!(
            self.proposals.values().map(Bytes::len).sum::<usize>(),
            self.proposals_bytes,
            "only queued proposals count against the limit"
        );
        for (id, data) in self.proposals.drain() {
            if let Some(term) = fence {
                self.attempts.insert(id, term, data);
            }
        }
        self.proposals_bytes = 0;
    }

    /// Returns the number of writes waiting to be applied.
    pub(crate) fn waiting(&self) -> usize {
        self.waiters.len()
    }

    /// Returns true if request `id` has a waiter, including one that outlasts the request's
    /// timeout.
    pub(crate) fn is_awaited(&self, id: u64) -> bool {
        self.waiters.contains(id) || self.late.contains(id)
    }

    /// Removes and returns the waiter for the applied request `id`, including one that outlasts the
    /// request's timeout.
    pub(crate) fn take(&mut self, id: u64) -> Option<W> {
        self.attempts.applied(id);
        self.waiters.take(id).or_else(|| self.late.remove(id))
    }

    /// Removes and returns one write that has timed out. If its proposal is still queued, the
    /// proposal is dropped.
    pub(crate) fn take_expired(&mut self, now: u64) -> Option<ExpiredWrite<W>> {
        let (id, waiter) = self.waiters.take_expired(now)?;
        self.attempts.forget(id);
        let was_proposed = !self.dequeue(id);
        Some(ExpiredWrite { id, waiter, was_proposed })
    }

    /// Removes and returns the waiters of all writes that have not timed out, oldest first.
    pub(crate) fn drain(&mut self) -> impl Iterator<Item = W> + use<W> {
        self.waiters.drain()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_waiters_are_bounded_and_taken_once() {
        let mut writes = PendingWrites::new();
        (0..=LATE_MAX as u64).for_each(|id| writes.wait_late(id, id));
        assert!(!writes.is_awaited(0) && writes.is_awaited(1));
        assert_eq!([writes.take(1), writes.take(1)], [Some(1), None]);
        assert!(!writes.is_full(1, Urgency::Normal), "late waiters do not count against the limit");
    }

    #[test]
    fn only_awaited_fenced_proposals_of_earlier_terms_are_retried() {
        let mut writes = PendingWrites::new();
        let fences = [Some(2), Some(2), Some(2), None];
        for (id, fence) in (0..).zip(fences) {
            writes.push(id, Bytes::from(id.to_string()), 1 + id, ());
            writes.offer(fence.map(Term), |_| true);
        }
        assert!(writes.take_expired(1).is_some() && writes.take(1).is_some());
        assert_eq!([2, 3, 3].map(|term| writes.retry_before(Term(term)).queued), [0, 1, 0]);
        writes.offer(Some(Term(3)), |batch| batch == ["2"]);
        assert!(!writes.has_proposals());
        writes.forget_attempts();
        assert_eq!(writes.retry_before(Term(4)).queued, 0);
    }

    #[test]
    fn urgent_writes_have_reserved_capacity() {
        let mut writes = PendingWrites::new();
        let is_full = |writes: &PendingWrites<()>, bytes| {
            [Urgency::Normal, Urgency::Urgent].map(|urgency| writes.is_full(bytes, urgency))
        };
        let large = Bytes::from(vec![0; PROPOSALS_BYTES_MAX]);
        assert!(writes.push(0, large, 1, ()).is_none());
        assert_eq!(is_full(&writes, 1), [true, false]);
        assert_eq!(is_full(&writes, PROPOSALS_BYTES_MAX), [true, true]);
        writes.offer(None, |_| true);
        assert_eq!(is_full(&writes, 1), [false, false]);
        for id in 1..WAITING_MAX as u64 {
            assert!(writes.wait(id, 1, ()).is_none());
        }
        assert_eq!(is_full(&writes, 1), [true, false]);
    }
}
