//! Proposals of other members that arrive while leadership moves.
//!
//! Raft drops them, and their clients would wait for the request timeout. The node holds them until
//! a leader takes proposals again. Each is passed on at most once.

use std::collections::VecDeque;

use bytes::Bytes;

/// Further proposals are dropped, as if the network had lost them.
const BYTES_MAX: usize = 64 << 20;
const BATCHES_MAX: usize = 16 << 10;

/// Batches with their deadlines, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Forwarded {
    batches: VecDeque<(u64, Vec<Bytes>)>,
    bytes: usize,
}

impl Forwarded {
    /// Holds a batch until the tick `deadline`, if there is capacity.
    pub(crate) fn push(&mut self, batch: Vec<Bytes>, deadline: u64) {
        if self.bytes < BYTES_MAX && self.batches.len() < BATCHES_MAX {
            self.bytes += batch.iter().map(Bytes::len).sum::<usize>();
            self.batches.push_back((deadline, batch));
        }
    }

    /// Drops expired batches and offers the others, until `propose` refuses one.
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
    fn a_batch_is_passed_on_once_and_only_before_its_deadline() {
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
