//! Remembers fenced proposals in flight, so that those lost with their leader are proposed again.
//!
//! Only the leader of one term can append a fenced proposal, and terms in the log never decrease.
//! If this node has applied every entry up to one of a later term without seeing the proposal, the
//! proposal can never commit. Proposing it again therefore cannot apply it twice.
//!
//! Invariants:
//! - An attempt is forgotten when its entry is applied, when its waiter times out, and when a
//!   snapshot skips entries that may include it.
//! - All attempts have the same fence, because the node proposes no write in a later term until it
//!   knows their outcome.

use bytes::Bytes;
use quoin_raft::Term;

use crate::by_id::ById;

/// Maximum bytes of remembered proposals. Further ones time out if their leader fails.
const BYTES_MAX: usize = 64 << 20;

/// The fenced proposals in flight, by request ID.
#[derive(Debug)]
pub(crate) struct Attempts {
    by_id: ById<Attempt>,
    fence: Term,
    bytes: usize,
    /// The serial number of the latest attempt.
    serial: u64,
    /// The highest serial number of an applied attempt.
    applied_serial: u64,
}

#[derive(Debug)]
struct Attempt {
    /// The position in the order of proposing, which can differ from the order of request IDs.
    serial: u64,
    data: Bytes,
}

/// A proposal that can never commit.
#[derive(Debug)]
pub(crate) struct LostAttempt {
    pub(crate) id: u64,
    pub(crate) data: Bytes,
    /// Whether a write that this node proposed later has been applied.
    pub(crate) is_overtaken: bool,
}

impl Attempts {
    pub(crate) fn new() -> Self {
        Self { by_id: ById::new(), fence: Term::ZERO, bytes: 0, serial: 0, applied_serial: 0 }
    }

    /// Remembers request `id`, which only the leader of `term` may append, for a retry if that
    /// leader fails. Beyond `BYTES_MAX` it is not remembered, and would time out instead.
    pub(crate) fn insert(&mut self, id: u64, term: Term, data: Bytes) {
        assert!(!self.has_before(term), "attempts of earlier terms are resolved first");
        debug_assert!(self.by_id.len() == 0 || self.fence == term, "all attempts share one fence");
        if self.bytes >= BYTES_MAX {
            return;
        }

        self.fence = term;
        self.serial += 1;
        self.bytes += data.len();
        if let Some(replaced) = self.by_id.insert(id, Attempt { serial: self.serial, data }) {
            self.bytes -= replaced.data.len();
        }
    }

    /// Records that the entry of request `id` was applied.
    ///
    /// Earlier attempts then count as overtaken: a retry would reorder them after this write.
    pub(crate) fn applied(&mut self, id: u64) {
        if let Some(attempt) = self.remove(id) {
            self.applied_serial = self.applied_serial.max(attempt.serial);
        }
    }

    /// Stops retrying request `id`, whose waiter has timed out.
    pub(crate) fn forget(&mut self, id: u64) {
        self.remove(id);
    }

    /// Returns whether a proposal from before `term` is in flight.
    pub(crate) fn has_before(&self, term: Term) -> bool {
        self.by_id.len() > 0 && self.fence < term
    }

    /// Removes and returns the proposals from before `term`.
    ///
    /// Call this once an entry of `term` is applied, which proves that they can never commit. A
    /// proposal is overtaken if a later one of this node was applied, and must then not be retried.
    pub(crate) fn take_before(&mut self, term: Term) -> Vec<LostAttempt> {
        if !self.has_before(term) {
            return Vec::new();
        }

        self.bytes = 0;
        let lost = self.by_id.drain().map(|(id, Attempt { serial, data })| LostAttempt {
            id,
            data,
            is_overtaken: serial < self.applied_serial,
        });
        lost.collect()
    }

    fn remove(&mut self, id: u64) -> Option<Attempt> {
        let attempt = self.by_id.remove(id)?;
        self.bytes -= attempt.data.len();
        Some(attempt)
    }
}
