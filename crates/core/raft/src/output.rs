//! What a node hands out, and how it learns that it was written.
//!
//! Not here: what the parts of a [`Ready`] oblige the driver to, which its fields say.

use crate::notice::Notice;
use crate::raft::Raft;
use crate::ready::{Ready, SoftState};
use crate::types::HardState;

impl Raft {
    /// Returns the next batch of work, or `None` if there is none until the next input. What it
    /// contains counts as handed out: it is not repeated.
    pub fn ready(&mut self) -> Option<Ready> {
        // Appends are composed this late so that all proposals and commits since the last Ready
        // share one message for each follower, and all reads one round of heartbeats.
        if let Some(mut leader) = self.as_leader() {
            leader.send_appends();
            leader.send_due_round();
        }
        let (term, vote) = (self.ballot.term(), self.ballot.vote());
        let hard_state = HardState { term, vote, commit: self.log.commit() };
        let soft_state = SoftState { leader: self.leader(), role: self.role() };
        let (number, previous) = (self.writes.next_number(), self.writes.last());
        let mut ready = Ready {
            number,
            hard_state: (hard_state != previous).then_some(hard_state),
            committed: self.log.next_committed(self.config.max_committed_bytes_per_ready),
            soft_state: (soft_state != self.last_soft_state).then_some(soft_state),
            ..Ready::default()
        };
        self.outbox.empty_into(&mut ready);
        if ready.hard_state.is_some() || self.log.has_unwritten() {
            (ready.snapshot, ready.entries) = self.log.next_unwritten(number);
            self.writes.push(hard_state);
        }
        if ready.is_empty() {
            return None;
        }
        // A commit index that is lost in a crash is learned again from the leader, so it is not
        // worth a sync, with the one exception that `Ready::must_sync` explains.
        ready.must_sync = !ready.entries.is_empty()
            || ready.snapshot.is_some()
            || (term, vote) != (previous.term, previous.vote)
            || self.log.has_conf_change(previous.commit, hard_state.commit);
        if let Some(mut leader) = self.as_leader() {
            leader.release_uncommitted(&ready.committed);
        }
        self.writes.hand_out(hard_state);
        self.last_soft_state = soft_state;
        Some(ready)
    }

    /// Reports that everything that the Readys up to `number` asked to be written is durable
    /// (or written, where [`Ready::must_sync`] was not set). Readys without a write may be
    /// reported or skipped. It is then that a candidate counts its own vote and a leader its
    /// own copy of the log.
    ///
    /// # Panics
    /// If no such Ready was handed out.
    pub fn persisted(&mut self, number: u64) {
        self.writes.persisted(number);
        self.log.written_to(number);
        if !self.log.is_installing() {
            self.membership.installed();
        }
        self.end_refilling_if_due();
        self.count_durable_vote();
        // After the vote, because that may have made this node the leader, whose log counts at
        // once.
        if let Some(mut leader) = self.as_leader() {
            leader.end_stall();
            leader.acknowledge_own_log();
            leader.advance_commit();
        }
    }

    /// Returns what happened since the last call, in order.
    pub fn take_notices(&mut self) -> Vec<Notice> {
        self.outbox.take_notices()
    }
}
