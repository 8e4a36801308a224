//! Transfers leadership: on request, because the leader's disk has stalled or is full, or because
//! another voter has a greater [reach](crate::reach).
//!
//! Heartbeats and commits do not depend on the leader's disk, so followers cannot detect a stall.
//! Such a leader can neither apply a membership change nor read old entries for a follower, and
//! soon applies nothing. So it transfers leadership to a voter that is ahead of its disk.
//!
//! Invariants:
//! - A transfer only triggers an election. The new leader still needs a majority of votes.
//! - A stalled leader transfers only while a quorum, excluding itself, has durable entries beyond
//!   its own. If all disks are slow or the other voters are down, it remains the leader.
//! - The reach grows with each transfer for a broken link, so fixed links allow no cycle.
//! - A voter that ignores a transfer is asked again only after all other fit ones.

use std::cmp::Reverse;

use super::{Leader, Transfer, TransferReason};
use crate::message::Body;
use crate::notice::Notice;
use crate::types::{Index, NodeId};

/// A voter that returns connects to its peers one after another. A greater reach must therefore
/// last for this fraction of that voter's silence, up to `PATIENCE_TIMEOUTS` election timeouts.
const PATIENCE_DIVISOR: u32 = 4;
const PATIENCE_TIMEOUTS: u32 = 3;

impl Leader<'_> {
    /// Starts a leadership transfer to the voter `to`. Passing this node's own ID aborts a transfer
    /// in progress.
    pub(crate) fn transfer_to(&mut self, to: NodeId) {
        let is_in_progress = self.state.transfer.is_some_and(|it| it.to == to);
        if !self.conf.is_voter(to) || self.state.removal.is_some() || is_in_progress {
            return;
        }
        // It would never catch up, and this node would reject proposals until the timeout.
        if to != self.config.id && self.sits_out(to) {
            return;
        }

        self.state.transfer = None;
        if to != self.config.id {
            self.start_transfer(to, TransferReason::Request);
        }
    }

    fn start_transfer(&mut self, to: NodeId, reason: TransferReason) {
        debug_assert!(
            to != self.config.id && self.conf.is_voter(to),
            "leadership passes only to another voter"
        );

        // Give the transferee a full election timeout.
        self.state.check_elapsed = 0;
        self.state.transfer = Some(Transfer { to, reason });
        self.outbox.notice(Notice::TransferStarted { to, term: self.term });
        self.transfer_if_caught_up(to, true);
    }

    /// Sends `TimeoutNow` to `node` if it is the transferee and has the leader's whole log. With a
    /// shorter log it could lose the election and leave the group without a leader.
    ///
    /// `at_once` is true if the transfer has just started, and only affects the logged notice.
    pub(super) fn transfer_if_caught_up(&mut self, node: NodeId, at_once: bool) {
        let Some(progress) = self.state.progress.get(&node) else { return };
        let is_transferee = self.state.transfer.is_some_and(|it| it.to == node);
        if is_transferee && progress.match_index() == self.log.last_index() {
            self.outbox.notice(Notice::TimeoutNowSent { to: node, was_caught_up: at_once });
            self.send(node, Body::TimeoutNow);
        }
    }

    /// If the leader's disk has stalled, starts a transfer to the most up-to-date voter. A failed
    /// transfer is retried every election timeout.
    pub(super) fn transfer_if_stalled(&mut self) {
        let is_busy = self.state.transfer.is_some() || self.state.removal.is_some();
        if is_busy || !self.writes.is_stalled() {
            return;
        }

        let Some(to) = self.successor() else { return };
        self.outbox.notice(Notice::DiskStalled { to, term: self.term });
        self.start_transfer(to, TransferReason::Stall);
    }

    /// Starts a transfer to the most up-to-date voter that has disk space. A failed transfer is
    /// retried every election timeout.
    pub(super) fn transfer_for_space(&mut self) {
        if self.state.transfer.is_some() || self.state.removal.is_some() {
            return;
        }

        // A voter that has stored nothing in this term may have yet to report a full disk.
        let is_fit =
            |voter: &NodeId| self.has_space(*voter) && self.match_index(*voter) > Index::ZERO;
        let fit = self.conf.voters.iter().copied().filter(is_fit);
        if let Some(to) = self.best_transferee(fit) {
            self.start_transfer(to, TransferReason::Space);
        }
    }

    /// Records the number of voters that a follower reaches.
    pub(crate) fn handle_reach(&mut self, from: NodeId, reach: u64) {
        if let Some(progress) = self.follower_mut(from) {
            progress.reach = reach;
        }
    }

    /// Starts a transfer to the voter with the greatest reach, if that has exceeded this node's for
    /// a while.
    pub(super) fn transfer_if_outreached(&mut self) {
        let Some((to, silent_ticks)) = self.better_connected() else {
            self.state.outreached_ticks = 0;
            return;
        };

        self.state.outreached_ticks = self.state.outreached_ticks.saturating_add(1);
        let patience_max = self.config.election_ticks.saturating_mul(PATIENCE_TIMEOUTS);
        let patience = (silent_ticks / PATIENCE_DIVISOR).min(patience_max);
        let is_busy = self.state.transfer.is_some() || self.state.removal.is_some();
        if self.state.outreached_ticks < patience || is_busy || self.reach.is_resting() {
            return;
        }

        self.reach.start_rest(self.config);
        self.outbox.notice(Notice::Outreached { to, term: self.term });
        self.start_transfer(to, TransferReason::Reach);
    }

    /// Returns a voter that keeps up and reaches more voters than this node, and the shortest
    /// silence of those that this node misses.
    fn better_connected(&self) -> Option<(NodeId, u32)> {
        let timeout = self.config.election_ticks;
        let followers = self.state.progress.iter().filter(|(node, _)| **node != self.config.id);
        let followers = followers.filter(|(_, progress)| !progress.is_learner());

        let missed = followers.clone().filter(|(_, it)| !it.is_heard_within(timeout));
        let silent_ticks = missed.clone().map(|(_, it)| it.silent_ticks()).min()?;
        let own_reach = (self.conf.voters.len() - missed.count()) as u64;

        // The leader rejects proposals until the transferee has caught up.
        let fit = followers.filter(|(_, it)| it.is_heard_within(timeout));
        let fit = fit.filter(|(_, it)| it.pace.is_within(timeout) && it.reach > own_reach);
        let greatest = fit.clone().map(|(_, it)| it.reach).max()?;
        let best = fit.filter(|(_, it)| it.reach == greatest).map(|(node, _)| *node);
        Some((self.best_transferee(best)?, silent_ticks))
    }

    /// Aborts a transfer that did not finish within an election timeout, so that this leader
    /// accepts proposals again.
    pub(super) fn abort_overdue_transfer(&mut self) {
        let Some(Transfer { to, .. }) = self.state.transfer.take() else { return };
        let failed = &mut self.state.failed_transferees;
        failed.retain(|voter| *voter != to && self.conf.is_voter(*voter));
        failed.push(to);
    }

    /// Aborts a transfer caused by a disk stall if the disk has recovered.
    pub(crate) fn abort_transfer_if_recovered(&mut self) {
        let is_stall = self.state.transfer.is_some_and(|it| it.reason == TransferReason::Stall);
        if is_stall && !self.writes.is_stalled() {
            self.state.transfer = None;
        }
    }

    /// Returns the voter to transfer to, if a quorum excluding this node is ahead of this node's
    /// durable log.
    fn successor(&self) -> Option<NodeId> {
        let persisted = self.log.persisted();
        let is_ahead = |node: NodeId| {
            let progress = self.state.progress.get(&node).filter(|_| node != self.config.id);
            progress.is_some_and(|it| it.is_recently_active() && it.match_index() > persisted)
        };

        // If only a minority is ahead, the other disks are stalled too, and a new leader would not
        // help.
        if !self.quorum().could_elect(is_ahead) {
            return None;
        }

        let voters = self.conf.voters.iter().copied();
        self.best_transferee(voters.filter(|&voter| is_ahead(voter)))
    }

    /// Returns the voter among `fit` that has ignored no transfer, or else the oldest one. Of
    /// several, the most up-to-date one catches up soonest. Ties go to the lowest ID.
    fn best_transferee(&self, fit: impl Iterator<Item = NodeId>) -> Option<NodeId> {
        fit.min_by_key(|&voter| {
            let failure = self.state.failed_transferees.iter().position(|it| *it == voter);
            (failure, Reverse(self.match_index(voter)), voter)
        })
    }
}
