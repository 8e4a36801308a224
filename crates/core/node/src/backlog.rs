//! Bounds the records that are held in memory until a checkpoint flushes them to segment files.
//!
//! A member can only delay the writes of its own clients. That bounds nothing if the records came
//! through other members, so its clients wait only once they have added a share themselves. Large
//! writes wait first, which leaves the last share of the limit to small ones.

/// A share is this fraction of the limit.
const SHARE_DIVISOR: usize = 8;

/// The unflushed records, and the thresholds that apply to them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    /// Total size of the unflushed records.
    pub bytes: usize,
    /// While they are flushed, the part of them that this member's own clients wrote.
    pub own_bytes: usize,
    /// Size that triggers a checkpoint.
    pub due_bytes: usize,
    /// Size above which writes wait.
    pub max_bytes: usize,
    /// Whether a checkpoint or its follow-up work is in progress.
    pub is_flushing: bool,
}

/// The writes of a member's clients that must wait for a checkpoint. Urgent writes never do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteDelay {
    /// No write waits.
    None,
    /// Only large writes wait.
    Large,
    /// Small writes wait too.
    All,
}

impl Backlog {
    /// Returns the writes that must wait for the backlog to shrink.
    #[must_use]
    pub fn delay(self) -> WriteDelay {
        let share_bytes = self.max_bytes / SHARE_DIVISOR;
        let is_nearly_full = self.is_flushing && self.bytes > self.max_bytes - share_bytes;

        if self.is_full() && self.own_bytes > 2 * share_bytes {
            WriteDelay::All
        } else if is_nearly_full && self.own_bytes > share_bytes {
            WriteDelay::Large
        } else {
            WriteDelay::None
        }
    }

    /// Returns true if the backlog exceeds its limit, and the work in progress will shrink it.
    pub(crate) fn is_full(self) -> bool {
        self.is_flushing && self.bytes > self.max_bytes
    }

    /// Returns the backlog as a multiple of the checkpoint threshold.
    pub(crate) fn factor(self) -> usize {
        self.bytes / self.due_bytes.max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backlog(bytes: usize, own_bytes: usize) -> Backlog {
        Backlog { bytes, own_bytes, due_bytes: 100, max_bytes: 800, is_flushing: true }
    }

    #[test]
    fn large_writes_wait_before_small_ones() {
        let delays = [700, 701, 800, 801].map(|bytes| backlog(bytes, bytes).delay());
        assert_eq!(
            delays,
            [WriteDelay::None, WriteDelay::Large, WriteDelay::Large, WriteDelay::All]
        );
    }

    /// A follower with a slow disk flushes a bulk load that went through the leader.
    #[test]
    fn clients_wait_only_for_a_backlog_that_they_added_to() {
        let delays = [0, 100, 101, 201].map(|own_bytes| backlog(5000, own_bytes).delay());
        assert_eq!(
            delays,
            [WriteDelay::None, WriteDelay::None, WriteDelay::Large, WriteDelay::All]
        );
    }

    #[test]
    fn nothing_waits_without_a_checkpoint_that_ends_the_wait() {
        let idle = Backlog { is_flushing: false, ..backlog(5000, 5000) };
        assert_eq!(idle.delay(), WriteDelay::None);
    }
}
