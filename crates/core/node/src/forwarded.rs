//! Buffers proposals forwarded by other members during a leadership change.
//!
//! Raft would drop them, and their clients would wait for the request timeout. The node holds them
//! until a leader accepts proposals again. Each batch is proposed at most once.
//!
//! A fenced batch is dropped when its term is over, because its sender then proposes it again.

use std::collections::VecDeque;

use bytes::Bytes;
use quoin_raft::Term;

/// Buffer capacity. Proposals beyond it are dropped, as if the network had lost them.
const BYTES_MAX: usize = 64 << 20;
const BATCHES_MAX: usize = 16 << 10;

/// Forwarded proposal batches, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Forwarded {
    batches: VecDeque<ForwardedBatch>,
    bytes: usize,
}

/// The proposals of one forwarded message.
#[derive(Debug)]
pub(crate) struct ForwardedBatch {
    pub(crate) proposals: Vec<Bytes>,
    /// The only term in which the batch may be appended, or `Term::ZERO` for any.
    pub(crate) fence: Term,
    /// The tick at which the batch is dropped.
    pub(crate) deadline: u64,
}

impl Forwarded {
    /// Buffers a batch, or drops it if the buffer is full.
    pub(crate) fn push(&mut self, batch: ForwardedBatch) {
        if self.bytes < BYTES_MAX && self.batches.len() < BATCHES_MAX {
            self.bytes += batch.proposals.iter().map(Bytes::len).sum::<usize>();
            self.batches.push_back(batch);
        }
    }

    /// Drops expired batches and passes the others to `propose` in order, until it returns false.
    /// `led_term` is the term in which this node is the leader, if it is.
    ///
    /// A batch with a nonzero `fence` is also dropped unless this node leads that term, because its
    /// sender then proposes it again.
    pub(crate) fn offer(
        &mut self,
        now: u64,
        led_term: Option<Term>,
        mut propose: impl FnMut(&[Bytes]) -> bool,
    ) {
        let is_fenced_off = |fence: Term| fence != Term::ZERO && Some(fence) != led_term;
        while let Some(batch) = self.batches.front() {
            let is_dropped = batch.deadline <= now || is_fenced_off(batch.fence);
            if !is_dropped && !propose(&batch.proposals) {
                break;
            }

            self.bytes -= batch.proposals.iter().map(Bytes::len).sum::<usize>();
            self.batches.pop_front();
        }
        debug_assert!(!self.batches.is_empty() || self.bytes == 0, "only buffered batches count");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_is_proposed_once_and_only_before_deadline_and_in_its_term() {
        let mut forwarded = Forwarded::default();
        for (data, fence, deadline) in [("late", 0, 5), ("fenced off", 2, 9), ("kept", 3, 9)] {
            let proposals = vec![data.into()];
            forwarded.push(ForwardedBatch { proposals, fence: Term(fence), deadline });
        }
        forwarded.offer(4, Some(Term(2)), |_| false);
        let mut proposed = Vec::new();
        for now in 5..7 {
            forwarded.offer(now, Some(Term(3)), |batch| {
                proposed.extend_from_slice(batch);
                true
            });
        }
        assert_eq!((proposed, forwarded.bytes), (vec![Bytes::from("kept")], 0));
    }
}
