//! Buffers proposals forwarded by other members during a leadership change.
//!
//! Raft would drop them, and their clients would wait for the request timeout. The node holds them
//! until a leader accepts proposals again. Each batch is proposed at most once.

use std::collections::VecDeque;

use bytes::Bytes;

/// Buffer capacity. Proposals beyond it are dropped, as if the network had lost them.
const BYTES_MAX: usize = 64 << 20;
const BATCHES_MAX: usize = 16 << 10;

/// Forwarded proposal batches with their deadlines, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Forwarded {
    batches: VecDeque<(u64, Vec<Bytes>)>,
    bytes: usize,
}

impl Forwarded {
    /// Buffers a batch until the tick `deadline`, or drops it if the buffer is full.
    pub(crate) fn push(&mut self, batch: Vec<Bytes>, deadline: u64) {
        if self.bytes < BYTES_MAX && self.batches.len() < BATCHES_MAX {
            self.bytes += batch.iter().map(Bytes::len).sum::<usize>();
            self.batches.push_back((deadline, batch));
        }
    }

    /// Drops expired batches and passes the others to `propose` in order, until it returns false.
    pub(crate) fn offer(&mut self, now: u64, mut propose: impl FnMut(&[Bytes]) -> bool) {
        while let Some((deadline, batch)) = self.batches.front()
            && (*deadline <= now || propose(batch))
        {
            self.bytes -= batch.iter().map(Bytes::len).sum::<usize>();
            self.batches.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_is_proposed_once_and_only_before_deadline() {
        let mut forwarded = Forwarded::default();
        forwarded.push(vec!["late".into()], 5);
        forwarded.push(vec!["kept".into()], 9);
        forwarded.offer(4, |_| false);
        let mut proposed = Vec::new();
        for now in 5..7 {
            forwarded.offer(now, |batch| {
                proposed.extend_from_slice(batch);
                true
            });
        }
        assert_eq!((proposed, forwarded.bytes), (vec![Bytes::from("kept")], 0));
    }
}
