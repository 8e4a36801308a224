//! Builds `Ready` values and processes the driver's reports of durable writes.
//!
//! See the fields of [`Ready`] for the driver's obligations.

use crate::notice::Notice;
use crate::raft::Raft;
use crate::ready::{Ready, SoftState};
use crate::types::HardState;

impl Raft {
    /// Returns the next batch of work, or `None` if there is none until the next input. Each item
    /// is returned only once.
    pub fn ready(&mut self) -> Option<Ready> {
        // Build appends only now, so that all proposals and commits since the last `Ready` share
        // one message per follower, and all reads share one heartbeat round.
        if let Some(mut leader) = self.as_leader() {
            leader.update_space();
            leader.update_grants();
            leader.send_appends();
            leader.send_due_round();
        }
        self.relay_entries();

        let term = self.ballot.term();
        let vote = self.ballot.vote();
        let hard_state = HardState { term, vote, commit: self.log.commit() };
        let soft_state = SoftState { leader: self.leader(), role: self.role() };
        let number = self.writes.next_number();
        let previous = self.writes.last();

        let committed = self.log.next_committed(self.config.max_committed_bytes_per_ready);
        let mut ready = Ready { number, committed, ..Ready::default() };
        if hard_state != previous {
            ready.hard_state = Some(hard_state);
        }
        if soft_state != self.last_soft_state {
            ready.soft_state = Some(soft_state);
        }
        self.outbox.empty_into(&mut ready);

        ready.is_probe = self.writes.take_probe();
        if ready.needs_write() || self.log.has_unwritten() {
            (ready.snapshot, ready.entries) = self.log.next_unwritten(number);
        }
        if ready.is_empty() {
            return None;
        }

        // A commit index lost in a crash is relearned from the leader, so it needs no sync. See
        // `Ready::must_sync` for the one exception.
        ready.must_sync = !ready.entries.is_empty()
            || ready.snapshot.is_some()
            || ready.is_probe
            || term != previous.term
            || vote != previous.vote
            || self.log.has_conf_change(previous.commit, hard_state.commit);
        if ready.needs_write() {
            self.writes.push(hard_state, ready.must_sync);
        }

        if let Some(mut leader) = self.as_leader() {
            leader.release_uncommitted(&ready.committed);
        }
        self.writes.issue(hard_state);
        self.last_soft_state = soft_state;
        Some(ready)
    }

    /// Makes the next `Ready` test the disk, if it has completed no sync for `idle_ticks`. A stall
    /// then shows without any proposal.
    pub fn probe_disk_if_idle(&mut self, idle_ticks: u64) {
        self.writes.probe_if_idle(idle_ticks);
    }

    /// Reports that the writes of all `Ready` values up to `number` are durable, or just written if
    /// [`Ready::must_sync`] was false. Reporting a `Ready` without writes is optional.
    ///
    /// Only now does a candidate count its own vote, and a leader its own copy of the entries.
    ///
    /// # Panics
    /// Panics if no `Ready` with this number was returned.
    pub fn persisted(&mut self, number: u64) {
        self.writes.persisted(number);
        self.log.written_to(number);
        if !self.log.is_installing() {
            self.membership.installed();
        }

        self.finish_refilling_if_caught_up();
        self.count_durable_vote();

        // Do this after counting the vote, which may have just made this node the leader.
        if let Some(mut leader) = self.as_leader() {
            leader.abort_transfer_if_recovered();
            leader.acknowledge_own_log();
            leader.advance_commit();
        }
    }

    /// Returns the notices produced since the last call, in order.
    pub fn take_notices(&mut self) -> Vec<Notice> {
        self.outbox.take_notices()
    }
}
