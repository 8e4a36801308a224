//! Notices that a member completes no write, although it has a leader and serves reads.
//!
//! A read needs no disk, so it succeeds while the disks of a quorum hang.

use quoin_raft::Index;

/// The time for which entries have waited while none was applied.
#[derive(Debug, Default)]
pub(crate) struct WriteStall {
    applied: Index,
    ticks: u64,
}

impl WriteStall {
    /// Counts a tick of a member whose log reaches `last`.
    pub(crate) fn tick(&mut self, applied: Index, last: Index) {
        let is_waiting = last > applied && applied == self.applied;
        self.ticks = if is_waiting { self.ticks.saturating_add(1) } else { 0 };
        self.applied = applied;
    }

    /// Returns true if the member has been at `applied` for at least `ticks`, with entries waiting.
    pub(crate) fn has_lasted(&self, applied: Index, ticks: u64) -> bool {
        applied == self.applied && self.ticks >= ticks
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_waiting_entries_without_progress_are_a_stall() {
        let is_stalled = |position: fn(u64) -> [u64; 2]| {
            let mut stall = WriteStall::default();
            for [applied, last] in (0..20).map(position) {
                stall.tick(Index(applied), Index(last));
            }
            stall.has_lasted(Index(position(19)[0]), 10)
        };
        assert!(is_stalled(|tick| [3, 4 + tick]));
        assert!(!is_stalled(|_| [3, 3]));
        assert!(!is_stalled(|tick| [tick / 8, 100]));
    }
}
