//! Handles membership changes on the leader, including the leader's own removal.
//!
//! A leader that applies its own removal stays in place until a majority of the remaining voters
//! knows that the removal is committed. It then sends `TimeoutNow` to the most up-to-date voter. If
//! it stopped immediately and its last messages were lost, the others might still need its vote to
//! elect a leader.
//!
//! One case remains, as in etcd. If the leader of a two-voter group applies its own removal and
//! crashes before the other voter learns of the commit, that voter is stuck until the crashed node
//! returns. Operators should transfer leadership before removing a leader.

use super::removal::LeaderRemoval;
use super::{Leader, LeaderOutcome};
use crate::message::Body;
use crate::progress::Progress;
use crate::types::NodeId;

impl Leader<'_> {
    /// Updates the leader's state after applying a membership change that added, removed, promoted
    /// or demoted `node`.
    pub(crate) fn apply_membership_change(&mut self, node: NodeId) {
        self.track(node);
        if !self.conf.is_voter(self.state.transferee()) {
            self.state.transfer = None;
        }

        // With fewer voters, the smaller quorum may already have acknowledged entries or read
        // rounds.
        self.advance_commit();
        self.confirm_reads();

        if !self.conf.is_voter(self.config.id) && self.state.removal.is_none() {
            self.state.removal = Some(LeaderRemoval::new(self.log.commit()));
            // Give the voters a full election timeout to learn of the removal.
            self.state.check_elapsed = 0;
            self.broadcast_heartbeat();
        }
    }

    /// Adds, updates or removes the progress of `node` to match the membership.
    fn track(&mut self, node: NodeId) {
        if !self.conf.contains(node) {
            self.state.progress.remove(&node);
            return;
        }

        let is_learner = !self.conf.is_voter(node);
        let next = self.log.last_index();
        let max_inflight = self.config.max_inflight_messages;
        let progress = self.state.progress.entry(node).or_insert_with(|| {
            let mut progress = Progress::new(next, is_learner, max_inflight);
            // Count a new member as active, because it has had no chance to respond before the next
            // quorum check.
            progress.set_recently_active(true);
            progress
        });
        progress.set_learner(is_learner);
    }

    /// Records that `from` acknowledged heartbeat `round`, and resigns if a majority now knows of
    /// this leader's removal.
    pub(super) fn resign_if_removal_is_known(&mut self, from: NodeId, round: u64) -> LeaderOutcome {
        if let Some(removal) = &mut self.state.removal {
            removal.record_ack(from, round);
        }

        if let Some(removal) = &self.state.removal
            && self.quorum().is_majority(|node| removal.is_known_by(node))
        {
            return self.resign();
        }
        LeaderOutcome::Continue
    }

    /// Sends `TimeoutNow` to the most up-to-date voter and steps down.
    pub(super) fn resign(&mut self) -> LeaderOutcome {
        let voters = self.state.progress.iter().filter(|(_, progress)| !progress.is_learner());
        // Without this, the group would have no leader for a full election timeout.
        if let Some((&best, _)) = voters.max_by_key(|(_, progress)| progress.match_index()) {
            self.send(best, Body::TimeoutNow);
        }
        LeaderOutcome::StepDown
    }
}
