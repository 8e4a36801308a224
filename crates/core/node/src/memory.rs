//! Divides a member's memory limit among the buffers that fill up in normal operation.
//!
//! Each buffer gets a fixed fraction of the limit, but no more than it has without one. A smaller
//! buffer only costs speed: writes wait for a checkpoint, large reads wait for each other, and a
//! lagging follower gets a snapshot sooner.
//!
//! Invariant: the shares leave more than a third of the limit to the key index, the connections and
//! the requests in flight.

const RETAINED_BYTES_MAX: usize = 256 << 20;
const RESPONSE_BYTES_MAX: usize = 256 << 20;

/// The memory that a member may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryBudget {
    limit_bytes: usize,
}

impl MemoryBudget {
    /// The budget of a member without a limit.
    pub const UNLIMITED: Self = Self::new(usize::MAX);

    /// Creates the budget of a process that is killed beyond `limit_bytes`.
    #[must_use]
    pub const fn new(limit_bytes: usize) -> Self {
        Self { limit_bytes }
    }

    /// Returns the most that applied entries may take, in total for all lagging followers.
    #[must_use]
    pub fn retained_bytes(self) -> usize {
        RETAINED_BYTES_MAX.min(self.limit_bytes / 8)
    }

    /// Returns the most that large responses may take together.
    #[must_use]
    pub fn response_bytes(self) -> usize {
        RESPONSE_BYTES_MAX.min(self.limit_bytes / 8)
    }

    /// Returns the most that the records may take which no checkpoint has flushed.
    #[must_use]
    pub fn unflushed_bytes(self) -> usize {
        self.limit_bytes / 4
    }

    /// Returns the most that the cache of flushed records may take by default.
    #[must_use]
    pub fn cache_bytes(self) -> usize {
        self.limit_bytes / 16
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_leave_a_third_of_any_limit() {
        for limit in (20..40).map(|bits| 1_usize << bits) {
            let it = MemoryBudget::new(limit);
            let buffers = it.retained_bytes() + it.response_bytes();
            assert!(buffers + it.unflushed_bytes() + it.cache_bytes() < limit / 3 * 2, "{limit}");
        }
    }
}
