//! Generates request IDs, which match an applied entry to its waiting client.
//!
//! ```text
//! | low 16 bits of the member ID | 40 bits of milliseconds since the epoch | 8-bit counter |
//! ```
//!
//! The counter carries into the milliseconds. A restarted member therefore does not repeat an ID
//! unless its previous run averaged more than 256 IDs per millisecond.

use std::sync::atomic::{AtomicU64, Ordering};

use quoin_raft::NodeId;

const COUNTER_BITS: u32 = 8;
const SUFFIX_BITS: u32 = 48;
const SUFFIX_MASK: u64 = (1 << SUFFIX_BITS) - 1;

/// Generates request IDs for one member. IDs increase, so a lower ID means an earlier request.
#[derive(Debug)]
pub struct RequestIds {
    prefix: u64,
    suffix: AtomicU64,
}

impl RequestIds {
    /// Returns a generator for a member that started at `start_ms` (milliseconds since the epoch).
    #[must_use]
    pub fn new(member: NodeId, start_ms: u64) -> Self {
        // The clock can step back across a restart, but rarely by as much as the previous uptime.
        let suffix = (start_ms << COUNTER_BITS) & SUFFIX_MASK;
        Self { prefix: member.0 << SUFFIX_BITS, suffix: AtomicU64::new(suffix) }
    }

    /// Returns the next ID. Safe to call from any thread.
    pub fn next(&self) -> u64 {
        // `Relaxed` is enough: the IDs only need to be unique, and do not synchronize other memory.
        let suffix = self.suffix.fetch_add(1, Ordering::Relaxed).wrapping_add(1);
        self.prefix | (suffix & SUFFIX_MASK)
    }
}
