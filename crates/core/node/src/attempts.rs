//! Remembers fenced proposals in flight, so that those lost with their leader are proposed again.
//!
//! Only the leader of one term can append a fenced proposal, and terms in the log never decrease.
//! If this node has applied every entry up to one of a later term without seeing the proposal, the
//! proposal can never commit. Proposing it again therefore cannot apply it twice.
//!
//! Invariant: an attempt is forgotten when its entry is applied, when its waiter times out, and
//! when a snapshot skips entries that may include it.

use bytes::Bytes;
use quoin_raft::Term;

use crate::by_id::ById;

/// Maximum bytes of remembered proposals. Further ones time out if their leader fails.
const BYTES_MAX: usize = 64 << 20;

/// The fenced proposals in flight, with their terms, by request ID.
#[derive(Debug)]
pub(crate) struct Attempts {
    by_id: ById<(Term, Bytes)>,
    bytes: usize,
}

impl Attempts {
    pub(crate) fn new() -> Self {
        Self { by_id: ById::new(), bytes: 0 }
    }

    /// Records that request `id` was proposed with the fence `term`.
    #[inline]
    pub(crate) fn insert(&mut self, id: u64, term: Term, data: Bytes) {
        if self.bytes < BYTES_MAX {
            self.bytes += data.len();
            let replaced = self.by_id.insert(id, (term, data));
            self.bytes -= replaced.map_or(0, |(_, data)| data.len());
        }
    }

    #[inline]
    pub(crate) fn forget(&mut self, id: u64) {
        self.bytes -= self.by_id.remove(id).map_or(0, |(_, data)| data.len());
    }

    /// Removes and returns the proposals from before `term`.
    pub(crate) fn take_before(&mut self, term: Term) -> Vec<(u64, Bytes)> {
        let mut lost = Vec::new();
        for (id, (fence, data)) in std::mem::replace(self, Self::new()).by_id.drain() {
            if fence < term {
                lost.push((id, data));
            } else {
                self.insert(id, fence, data);
            }
        }
        lost
    }
}
