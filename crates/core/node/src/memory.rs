//! Divides a member's memory limit among the buffers that fill up in normal operation.
//!
//! Each buffer gets a fixed fraction of the limit, but no more than it has without one. A smaller
//! buffer only costs speed: writes wait for a checkpoint, large reads wait for each other, and a
//! lagging follower gets a snapshot sooner. Queued writes and received entries have no share,
//! because to reject them costs more than speed. They may take the memory that is free.
//!
//! Invariant: the buffers leave more than a third of the limit to the key index, the connections
//! and the queues.

const RETAINED_BYTES_MAX: usize = 256 << 20;
const RESPONSE_BYTES_MAX: usize = 256 << 20;
/// Half of the unflushed records that delay writes, because no checkpoint can flush these.
const UNSYNCED_BYTES_MAX: usize = 64 << 20;

/// Several of the largest requests must fit in a queue, however low the limit is.
const QUEUE_BYTES_MIN: usize = 8 << 20;
/// The most that stays free for the buffers that accepted entries will fill.
const RESERVE_BYTES_MAX: usize = 256 << 20;

/// The memory that a member may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryBudget {
    limit_bytes: usize,
    cache_bytes: usize,
}

impl MemoryBudget {
    /// The budget of a member without a limit.
    pub const UNLIMITED: Self = Self::new(usize::MAX);

    /// Creates the budget of a process that is killed beyond `limit_bytes`.
    #[must_use]
    pub const fn new(limit_bytes: usize) -> Self {
        Self { limit_bytes, cache_bytes: limit_bytes / 16 }
    }

    /// Returns this budget with a cache of `cache_bytes`, even if that exceeds its share.
    #[must_use]
    pub const fn with_cache(self, cache_bytes: usize) -> Self {
        Self { cache_bytes, ..self }
    }

    /// Returns the limit, if there is one.
    #[must_use]
    pub fn limit_bytes(self) -> Option<usize> {
        (self.limit_bytes != usize::MAX).then_some(self.limit_bytes)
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

    /// Returns the size of the unflushed records at which the member delays its own writes.
    #[must_use]
    pub fn unflushed_bytes(self) -> usize {
        self.limit_bytes / 8
    }

    /// Returns the most that entries may take that are applied before the local disk has them.
    #[must_use]
    pub fn unsynced_bytes(self) -> usize {
        UNSYNCED_BYTES_MAX.min(self.limit_bytes / 16)
    }

    /// Returns the most that the cache of flushed records may take.
    #[must_use]
    pub fn cache_bytes(self) -> usize {
        self.cache_bytes
    }

    /// Returns the most that the watch events of one thread may take while they are queued.
    #[must_use]
    pub fn event_bytes(self) -> usize {
        QUEUE_BYTES_MIN.max(self.limit_bytes / 16)
    }

    /// Returns how much more a follower may receive while the process uses `used_bytes`. Its
    /// reserve is small, because a follower that drops entries may need a snapshot.
    #[must_use]
    pub fn receivable_bytes(self, used_bytes: usize) -> usize {
        self.free_bytes(used_bytes, self.limit_bytes / 5)
    }

    /// Returns the most that queued writes may take while the process uses `other_bytes` besides.
    #[must_use]
    pub fn queued_writes_bytes(self, other_bytes: usize) -> usize {
        self.free_bytes(other_bytes, self.limit_bytes / 3).max(QUEUE_BYTES_MIN)
    }

    fn free_bytes(self, used_bytes: usize, reserve_bytes: usize) -> usize {
        (self.limit_bytes - reserve_bytes.min(RESERVE_BYTES_MAX)).saturating_sub(used_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_leave_a_third_of_any_limit() {
        for limit in (20..40).map(|bits| 1_usize << bits) {
            let it = MemoryBudget::new(limit);
            let buffers = it.retained_bytes() + it.response_bytes() + it.unsynced_bytes();
            // A long job's view keeps the records that were unflushed when it started.
            let unflushed = 2 * it.unflushed_bytes();
            assert!(buffers + unflushed + it.cache_bytes() < limit / 3 * 2, "{limit}");
        }
    }

    #[test]
    fn queued_writes_take_the_free_memory_except_a_reserve() {
        let room_mib = |limit_mib: usize, other_mib: usize| {
            MemoryBudget::new(limit_mib << 20).queued_writes_bytes(other_mib << 20) >> 20
        };
        assert_eq!([12, 60, 200].map(|other_mib| room_mib(120, other_mib)), [68, 20, 8]);
        assert_eq!(room_mib(4096, 3584), 256);
    }
}
