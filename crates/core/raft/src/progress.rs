//! Tracks one follower's replication progress and flow control on the leader.
//!
//! - Probe: one append per heartbeat, until the follower's position is known.
//! - Replicate: appends are pipelined, up to a window of unacknowledged messages.
//! - Snapshot: no appends are sent until the snapshot transfer succeeds or fails.
//!
//! A follower with a slow disk acknowledges late, so its heartbeat responses carry a *receipt* for
//! the entries that it has applied. A receipt frees the window, but does not move `match_index`.
//!
//! Invariant: `match_index < next_index`. The entries between them are in flight.

use std::collections::VecDeque;

use crate::pace::Pace;
use crate::types::Index;

/// The mode in which a leader replicates to a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProgressState {
    /// The follower's position is unknown, so appends are sent one at a time.
    Probe,
    /// The follower's position is known, so appends are pipelined.
    Replicate,
    /// A snapshot is being sent to the follower.
    Snapshot,
}

#[derive(Clone, Debug)]
enum Flow {
    Probe,
    /// `inflight` holds the last index of each unacknowledged append, in order.
    Replicate {
        inflight: VecDeque<Index>,
    },
    Snapshot {
        /// The index of the snapshot being sent.
        pending: Index,
        /// The `prev_index` of the append that the snapshot replaced.
        stalled_at: Index,
    },
}

/// The leader's replication state for one follower.
#[derive(Clone, Debug)]
pub(crate) struct Progress {
    /// The follower's log is durable and matches the leader's up to this index.
    match_index: Index,
    /// The follower's latest receipt. Zero if it may have lost those entries since.
    received: Index,
    /// The next index to send.
    next_index: Index,
    /// Whether the follower has responded since the last quorum check.
    recent_active: bool,
    /// Whether the follower is a learner, which does not count toward the quorum.
    is_learner: bool,
    /// The highest commit index sent to the follower. Lowered when messages were probably lost.
    sent_commit: Index,
    /// Whether appends are paused until the follower responds again.
    paused: bool,
    /// Ticks for which a follower feeds this read replica, so that the leader sends no appends.
    fed_ticks: u32,
    /// Ticks since the follower last responded to a heartbeat.
    silent_ticks: u32,
    /// Whether the follower has reported that it lacks disk space.
    lacks_space: bool,
    /// The last entry that the follower gets although it lacks space.
    offered: Index,
    /// The number of voters that the follower has last reported to reach.
    pub(crate) reach: u64,
    pub(crate) pace: Pace,
    flow: Flow,
    max_inflight: usize,
}

impl Progress {
    /// Creates the progress in the probe state, with `next` as the next index to send.
    pub(crate) fn new(next: Index, is_learner: bool, max_inflight: usize) -> Self {
        Self {
            match_index: Index::ZERO,
            received: Index::ZERO,
            next_index: next.max(Index(1)),
            recent_active: false,
            is_learner,
            sent_commit: Index::ZERO,
            paused: false,
            fed_ticks: 0,
            silent_ticks: 0,
            lacks_space: false,
            offered: Index::ZERO,
            reach: 0,
            pace: Pace::new(next),
            flow: Flow::Probe,
            max_inflight,
        }
    }

    /// Returns the index up to which the follower's log is durable and matches the leader's.
    pub(crate) fn match_index(&self) -> Index {
        self.match_index
    }

    pub(crate) fn next_index(&self) -> Index {
        self.next_index
    }

    /// Returns true if the follower has responded since the last quorum check.
    pub(crate) fn is_recently_active(&self) -> bool {
        self.recent_active
    }

    /// Marks the follower as active, or clears the mark for the next quorum check.
    pub(crate) fn set_recently_active(&mut self, is_active: bool) {
        self.recent_active = is_active;
    }

    pub(crate) fn is_learner(&self) -> bool {
        self.is_learner
    }

    /// Records a promotion or demotion.
    pub(crate) fn set_learner(&mut self, is_learner: bool) {
        self.is_learner = is_learner;
    }

    /// Returns true if this learner gets its entries from a follower, so the leader sends it none.
    pub(crate) fn is_fed(&self) -> bool {
        self.fed_ticks > 0 && self.is_learner
    }

    /// Pauses appends for `ticks`, because a follower feeds this read replica.
    pub(crate) fn set_fed(&mut self, ticks: u32) {
        self.fed_ticks = ticks;
    }

    /// Advances the timers that measure the follower's lag and that pause appends to a read
    /// replica. `last_index` is the leader's.
    pub(crate) fn tick(&mut self, last_index: Index) {
        self.pace.tick(self.match_index, last_index);
        self.fed_ticks = self.fed_ticks.saturating_sub(1);
        self.silent_ticks = self.silent_ticks.saturating_add(1);
    }

    /// Counts the follower as silent and late, until it responds and keeps up again.
    pub(crate) fn assume_down(&mut self) {
        self.silent_ticks = u32::MAX;
        self.pace.assume_down();
    }

    /// Returns true if the follower has responded to a heartbeat in the last `ticks`, or is new.
    pub(crate) fn is_heard_within(&self, ticks: u32) -> bool {
        self.silent_ticks <= ticks
    }

    /// Returns the ticks since the follower last responded to a heartbeat.
    pub(crate) fn silent_ticks(&self) -> u32 {
        self.silent_ticks
    }

    pub(crate) fn lacks_space(&self) -> bool {
        self.lacks_space
    }

    /// Records the follower's report. After the first report of a full disk, the follower still
    /// gets one entry after those that were sent. It may have written them all before it noticed.
    pub(crate) fn set_lacks_space(&mut self, lacks_space: bool) {
        if lacks_space && !self.lacks_space {
            self.offered = match self.flow {
                Flow::Probe | Flow::Replicate { .. } => self.next_index,
                Flow::Snapshot { .. } => Index::ZERO,
            };
        }
        self.lacks_space = lacks_space;
    }

    /// Lets the follower have the entries up to `index` although it lacks space.
    pub(crate) fn offer(&mut self, index: Index) {
        self.offered = self.offered.max(index);
    }

    pub(crate) fn offered(&self) -> Index {
        self.offered
    }

    /// Returns true if the follower lacks offered entries, and needs none before `available`.
    pub(crate) fn has_offer(&self, available: Index) -> bool {
        self.match_index < self.offered && self.next_index >= available
    }

    /// Updates the leader's own progress with its durable index. Only the match index affects
    /// replication. The other fields are set for status reports.
    pub(crate) fn acknowledge_own(&mut self, persisted: Index, last_index: Index) {
        self.match_index = persisted;
        self.become_replicate();
        self.next_index = last_index.next();
        self.recent_active = true;
        debug_assert!(self.match_index < self.next_index, "the match index precedes the next one");
    }

    /// Returns the replication mode.
    pub(crate) fn state(&self) -> ProgressState {
        match self.flow {
            Flow::Probe => ProgressState::Probe,
            Flow::Replicate { .. } => ProgressState::Replicate,
            Flow::Snapshot { .. } => ProgressState::Snapshot,
        }
    }

    /// Returns true if no append may be sent, not even an empty one.
    pub(crate) fn is_paused(&self) -> bool {
        match self.flow {
            Flow::Probe | Flow::Replicate { .. } => self.paused || self.is_fed(),
            Flow::Snapshot { .. } => true,
        }
    }

    /// Returns true if an append may carry entries.
    ///
    /// With a full window, only empty appends are allowed. Their responses restart replication if
    /// all in-flight appends were lost.
    pub(crate) fn can_send_entries(&self) -> bool {
        match &self.flow {
            Flow::Probe => true,
            Flow::Replicate { inflight } => inflight.len() < self.max_inflight,
            Flow::Snapshot { .. } => false,
        }
    }

    /// Returns true if the last append has filled the window past its half, so that the follower
    /// should be asked for a receipt.
    pub(crate) fn wants_receipt(&self) -> bool {
        let Flow::Replicate { inflight } = &self.flow else { return false };
        inflight.len() == self.max_inflight / 2 + 1
    }

    /// Switches to probing after the match index, or after the pending snapshot or the receipt if
    /// that is later.
    pub(crate) fn become_probe(&mut self) {
        self.next_index = match self.flow {
            Flow::Snapshot { pending, .. } => self.match_index.max(pending).next(),
            Flow::Probe | Flow::Replicate { .. } => self.received_index().next(),
        };
        // In-flight appends may be lost, along with the commit indexes that they carried.
        self.sent_commit = self.sent_commit.min(self.next_index.prev());
        self.paused = false;
        self.flow = Flow::Probe;
    }

    /// Switches to pipelined replication, starting after the match index or a later receipt.
    pub(crate) fn become_replicate(&mut self) {
        self.next_index = self.received_index().next();
        self.paused = false;
        self.flow = Flow::Replicate { inflight: VecDeque::new() };
    }

    /// Pauses appends until the transfer of the snapshot at `index` succeeds or fails.
    pub(crate) fn become_snapshot(&mut self, index: Index) {
        self.flow = Flow::Snapshot { pending: index, stalled_at: self.next_index.prev() };
        self.next_index = index.next();
        self.sent_commit = index;
        self.paused = false;
    }

    /// Returns the estimated last index of the follower's log if it is waiting for a snapshot, and
    /// `None` otherwise.
    pub(crate) fn stalled_at(&self) -> Option<Index> {
        match self.flow {
            Flow::Snapshot { stalled_at, .. } => Some(stalled_at.max(self.match_index)),
            Flow::Probe | Flow::Replicate { .. } => None,
        }
    }

    /// Returns to probing after a snapshot that was never sent.
    ///
    /// Unlike a failed transfer, this keeps the estimated position, because a new leader has no
    /// match index to fall back to.
    pub(crate) fn defer_snapshot(&mut self) {
        if let Some(stalled_at) = self.stalled_at() {
            self.snapshot_finished(false);
            self.next_index = stalled_at.next();
        }
    }

    /// Returns to probing after a snapshot transfer. Appends resume when the follower next
    /// responds.
    pub(crate) fn snapshot_finished(&mut self, arrived: bool) {
        if let Flow::Snapshot { pending, .. } = &mut self.flow {
            // After a failure, probe from the match index instead of the snapshot index.
            if !arrived {
                *pending = Index::ZERO;
            }
            self.become_probe();
            // The report can arrive before the follower has installed the snapshot, and it cannot
            // accept entries until then.
            self.paused = true;
        }
    }

    /// Records that an append with `count` entries and the commit index `commit` was sent.
    pub(crate) fn sent_append(&mut self, count: u64, commit: Index) {
        debug_assert!(self.match_index < self.next_index, "appends start after the match index");
        debug_assert!(count == 0 || self.can_send_entries(), "entries fit the in-flight window");

        self.sent_commit = commit;
        match &mut self.flow {
            // Wait for the response: if the probe position is wrong, further entries would be
            // wasted.
            Flow::Probe => {
                if count > 0 {
                    self.paused = true;
                }
            }
            Flow::Replicate { inflight } => {
                if count > 0 {
                    self.next_index = self.next_index + count;
                    inflight.push_back(self.next_index.prev());
                }
                self.paused = inflight.len() >= self.max_inflight;
            }
            Flow::Snapshot { .. } => unreachable!("no append is sent during a snapshot transfer"),
        }
    }

    /// Records that a heartbeat with the commit index `commit` was sent.
    pub(crate) fn sent_heartbeat(&mut self, commit: Index) {
        self.sent_commit = self.sent_commit.max(commit);
    }

    /// Returns true if an empty append would advance the follower's commit index.
    pub(crate) fn can_bump_commit(&self, commit: Index) -> bool {
        commit > self.sent_commit && self.sent_commit < self.next_index.prev()
    }

    /// Records a heartbeat response, which allows one more append even if the follower was paused.
    pub(crate) fn record_heartbeat_response(&mut self) {
        self.recent_active = true;
        self.silent_ticks = 0;
        self.paused = false;
    }

    /// Handles an acknowledgment up to `index`. `available` is the first index still in the
    /// leader's log. Returns false if the acknowledgment is stale.
    pub(crate) fn accept(&mut self, index: Index, available: Index) -> bool {
        let advanced = index > self.match_index;
        // A probe at the match index does not advance it, but confirms the follower's position.
        let probe_succeeded = index == self.match_index && matches!(self.flow, Flow::Probe);
        if advanced {
            self.match_index = index;
            self.next_index = self.next_index.max(index.next());
            self.paused = false;
        }

        match &mut self.flow {
            Flow::Probe if advanced || probe_succeeded => self.become_replicate(),
            // Resume if the log can continue from `index`, regardless of how the follower got
            // there.
            Flow::Snapshot { .. } if advanced && index.next() >= available => {
                self.become_replicate()
            }
            // Acknowledgments are cumulative, so free the window slots of all earlier appends.
            Flow::Replicate { .. } => self.free_window(index),
            Flow::Probe | Flow::Snapshot { .. } => {}
        }
        advanced || probe_succeeded
    }

    /// Handles a receipt for the entries up to `index`.
    pub(crate) fn accept_receipt(&mut self, index: Index) {
        // A follower that has stopped applying repeats its receipt, and must not get more.
        if index <= self.received_index() {
            return;
        }

        self.received = index;
        match self.flow {
            Flow::Probe => self.become_replicate(),
            Flow::Replicate { .. } => self.free_window(index),
            Flow::Snapshot { .. } => {}
        }
    }

    /// Returns the last entry that the follower is known to hold, on disk or only in memory.
    fn received_index(&self) -> Index {
        self.match_index.max(self.received)
    }

    /// Frees the window slots of the appends up to `index`.
    fn free_window(&mut self, index: Index) {
        let Flow::Replicate { inflight } = &mut self.flow else { return };
        while inflight.front().is_some_and(|&last| last <= index) {
            inflight.pop_front();
            self.paused = false;
        }
    }

    /// Handles the rejection of an append whose `prev_index` was `rejected`. `hint` is the highest
    /// index at which the logs might match. Returns false if the rejection is stale.
    pub(crate) fn reject(&mut self, rejected: Index, hint: Index) -> bool {
        // Matched entries stay matched, so the rejection is stale, or the follower has lost its
        // log. Another probe would be the same one, and be rejected without end.
        if rejected <= self.match_index {
            return false;
        }

        match self.flow {
            Flow::Replicate { .. } => self.become_probe(),
            Flow::Probe => {
                // Only one probe is current. Any other rejection is for an older probe.
                if self.next_index.prev() != rejected {
                    return false;
                }

                // A crash loses the entries that the follower had only in memory.
                self.received = Index::ZERO;

                // Move back at least one entry regardless of the hint, so that probing terminates.
                let guess = Index(hint.0.saturating_add(1)).min(rejected);
                self.next_index = guess.max(self.match_index.next());
                self.sent_commit = self.sent_commit.min(self.next_index.prev());
                self.paused = false;
            }
            Flow::Snapshot { .. } => return false,
        }

        // The follower is further behind than the offer assumed, and the rest may not fit.
        let is_known = self.match_index > Index::ZERO;
        self.offered = self.offered.min(if is_known { self.next_index } else { Index::ZERO });
        true
    }
}

#[cfg(test)]
mod tests {
    use super::{Progress, ProgressState};
    use crate::types::Index;

    fn replicating(matched: u64, max_inflight: usize) -> Progress {
        let mut progress = Progress::new(Index(matched + 1), false, max_inflight);
        assert!(progress.accept(Index(matched), Index(1)) || matched == 0);
        progress.become_replicate();
        progress
    }

    #[test]
    fn probe_waits_for_response() {
        let mut progress = Progress::new(Index(6), false, 4);
        progress.sent_append(0, Index(0));
        assert!(!progress.is_paused(), "an empty probe does not pause");
        progress.sent_append(3, Index(0));
        assert!(progress.is_paused());
        progress.record_heartbeat_response();
        assert!(!progress.is_paused());
        assert!(progress.accept(Index(8), Index(1)));
        assert_eq!(progress.state(), ProgressState::Replicate);
        assert_eq!(progress.next_index, Index(9));
    }

    #[test]
    fn window_bounds_inflight_messages() {
        let mut progress = replicating(5, 2);
        progress.sent_append(1, Index(5));
        assert!(progress.can_send_entries() && !progress.is_paused());
        progress.sent_append(2, Index(5));
        assert!(!progress.can_send_entries() && progress.is_paused());
        progress.record_heartbeat_response();
        assert!(
            !progress.can_send_entries() && !progress.is_paused(),
            "only an empty append is allowed"
        );
        progress.sent_append(0, Index(5));
        assert!(progress.is_paused());
        assert!(progress.accept(Index(6), Index(1)));
        assert!(progress.can_send_entries() && !progress.is_paused());
        assert_eq!(progress.next_index, Index(9));
    }

    #[test]
    fn receipt_frees_the_window_but_matches_nothing() {
        let mut progress = replicating(5, 2);
        progress.sent_append(1, Index(5));
        assert!(!progress.wants_receipt());
        progress.sent_append(1, Index(6));
        assert!(progress.wants_receipt() && progress.is_paused());

        progress.accept_receipt(Index(6));
        assert!(progress.can_send_entries() && !progress.is_paused());
        assert_eq!((progress.match_index, progress.next_index), (Index(5), Index(8)));
    }

    #[test]
    fn receipt_ends_a_probe_once_and_is_forgotten_after_a_crash() {
        let mut progress = Progress::new(Index(6), false, 4);
        progress.accept_receipt(Index(8));
        assert_eq!((progress.state(), progress.next_index), (ProgressState::Replicate, Index(9)));

        progress.become_probe();
        progress.accept_receipt(Index(8));
        assert_eq!((progress.state(), progress.next_index), (ProgressState::Probe, Index(9)));

        assert!(progress.reject(Index(8), Index(5)));
        assert!(progress.accept(Index(6), Index(1)));
        assert_eq!((progress.state(), progress.next_index), (ProgressState::Replicate, Index(7)));
    }

    #[test]
    fn duplicate_ack_is_ignored() {
        let mut progress = replicating(5, 2);
        progress.sent_append(3, Index(5));
        assert!(!progress.accept(Index(5), Index(1)));
        assert!(!progress.accept(Index(2), Index(1)));
        assert_eq!((progress.match_index, progress.next_index), (Index(5), Index(9)));
    }

    #[test]
    fn rejection_lowers_next_index_but_not_below_match() {
        let mut progress = Progress::new(Index(10), false, 4);
        assert!(!progress.reject(Index(7), Index(3)), "the rejection is for another append");
        assert!(progress.reject(Index(9), Index(5)));
        assert_eq!(progress.next_index, Index(6));
        assert!(progress.reject(Index(5), Index(u64::MAX)));
        assert_eq!(progress.next_index, Index(5));
        progress.match_index = Index(3);
        assert!(progress.reject(Index(4), Index(0)));
        assert_eq!(progress.next_index, Index(4));
    }

    #[test]
    fn rejected_probe_at_match_index_is_not_repeated() {
        let mut progress = replicating(5, 4);
        progress.become_probe();
        progress.sent_append(2, Index(5));
        assert!(!progress.reject(Index(5), Index(2)));
        assert!(progress.is_paused());
    }

    #[test]
    fn rejection_starts_probing_unless_stale() {
        let mut progress = replicating(5, 4);
        progress.sent_append(4, Index(5));
        assert!(!progress.reject(Index(5), Index(2)));
        assert!(progress.reject(Index(9), Index(2)));
        assert_eq!(progress.state(), ProgressState::Probe);
        assert_eq!(progress.next_index, Index(6));
    }

    #[test]
    fn snapshot_pauses_appends_until_reported() {
        let mut progress = Progress::new(Index(3), false, 4);
        progress.become_snapshot(Index(20));
        progress.record_heartbeat_response();
        assert!(progress.is_paused());
        assert!(!progress.reject(Index(20), Index(2)));
        let mut failed = progress.clone();
        failed.snapshot_finished(false);
        assert!(failed.is_paused(), "paused until the follower responds");
        assert_eq!((failed.state(), failed.next_index), (ProgressState::Probe, Index(1)));
        let mut deferred = progress.clone();
        deferred.defer_snapshot();
        assert!(deferred.is_paused());
        assert_eq!((deferred.state(), deferred.next_index), (ProgressState::Probe, Index(3)));
        let mut arrived = progress.clone();
        arrived.snapshot_finished(true);
        assert_eq!((arrived.state(), arrived.next_index), (ProgressState::Probe, Index(21)));
        assert!(
            progress.accept(Index(10), Index(15)),
            "the acknowledged index is already compacted"
        );
        assert_eq!(progress.state(), ProgressState::Snapshot);
        assert!(progress.accept(Index(22), Index(15)));
        assert_eq!((progress.state(), progress.next_index), (ProgressState::Replicate, Index(23)));
    }

    #[test]
    fn commit_index_is_sent_once() {
        let mut progress = replicating(5, 4);
        assert!(progress.can_bump_commit(Index(5)));
        progress.sent_append(0, Index(5));
        assert!(!progress.can_bump_commit(Index(5)));
        assert!(!progress.can_bump_commit(Index(6)), "the follower could not commit it");
        progress.sent_append(1, Index(5));
        assert!(progress.can_bump_commit(Index(6)));
        progress.sent_heartbeat(Index(6));
        assert!(!progress.can_bump_commit(Index(6)));
        progress.sent_append(1, Index(6));
        progress.become_probe();
        assert!(!progress.can_bump_commit(Index(7)), "a probe may not go beyond what matched");
    }
}
