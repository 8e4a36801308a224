//! How a leader hands over: because it was asked to, or because its disk hangs.
//!
//! Heartbeats and commits need no disk of the leader, so nobody would notice a disk that hangs: the
//! others commit what the leader sends, and it continues to lead although it can apply nothing and
//! answer no client. It is the one that knows, so it hands over to a voter that is ahead of its
//! disk.
//!
//! Invariants:
//! - Nothing is decided here: the next leader is elected by the rules, with votes of a majority.
//! - A leader whose disk hangs hands over only while a majority without it holds more than its disk
//!   has taken. If all disks are slow, or the others are gone, it continues.

use super::{Leader, Transfer, TransferReason};
use crate::message::Body;
use crate::notice::Notice;
use crate::quorum::{self, VoteResult};
use crate::types::{Index, NodeId};

impl Leader<'_> {
    /// Hands over to a voter. This node as the target ends a transfer that is under way.
    pub(crate) fn transfer_to(&mut self, to: NodeId) {
        let is_under_way = self.own.transfer.is_some_and(|it| it.to == to);
        if !self.conf.is_voter(to) || self.own.removal.is_some() || is_under_way {
            return;
        }
        self.own.transfer = None;
        if to != self.config.id {
            self.start_transfer(to, TransferReason::Request);
        }
    }

    fn start_transfer(&mut self, to: NodeId, reason: TransferReason) {
        // The transferee gets a whole election timeout from now on.
        self.own.check_elapsed = 0;
        self.own.transfer = Some(Transfer { to, reason });
        self.outbox.notice(Notice::TransferStarted { to, term: self.term });
        self.hand_over_if_caught_up(to, true);
    }

    /// Sends the transferee the order to campaign as soon as it holds everything this leader holds.
    /// With less, it would lose the election, and the group its leader.
    pub(super) fn hand_over_if_caught_up(&mut self, node: NodeId, at_once: bool) {
        let Some(progress) = self.own.progress.get(&node) else { return };
        let is_transferee = self.own.transfer.is_some_and(|it| it.to == node);
        if is_transferee && progress.match_index() == self.log.last_index() {
            self.outbox.notice(Notice::TimeoutNowSent { to: node, at_once });
            self.send(node, Body::TimeoutNow);
        }
    }

    /// If the disk hangs, hands over to the voter that has the most of what the disk has not taken.
    /// It is tried again every election timeout.
    pub(super) fn hand_over_if_stalled(&mut self) {
        let is_busy = self.own.transfer.is_some() || self.own.removal.is_some();
        if is_busy || !self.writes.is_stalled() {
            return;
        }
        let Some(to) = self.successor() else { return };
        self.outbox.notice(Notice::DiskStalled { to, term: self.term });
        self.start_transfer(to, TransferReason::Stall);
    }

    /// Ends a transfer that has lost its reason, because the disk no longer hangs.
    pub(crate) fn end_stall(&mut self) {
        let is_stall = self.own.transfer.is_some_and(|it| it.reason == TransferReason::Stall);
        if is_stall && !self.writes.is_stalled() {
            self.own.transfer = None;
        }
    }

    /// Returns the voter to hand over to, if a majority without this node holds durably what this
    /// node does not. The first of equals is taken.
    fn successor(&self) -> Option<NodeId> {
        let persisted = self.log.persisted();
        let held_by = |node: NodeId| -> Option<Index> {
            let progress = self.own.progress.get(&node).filter(|_| node != self.config.id)?;
            let is_ahead = progress.is_recently_active() && progress.match_index() > persisted;
            is_ahead.then_some(progress.match_index())
        };
        // If only a minority is ahead, the disks of the others hang as well, and the next leader
        // would be no better off.
        let is_ahead = |node: NodeId| Some(held_by(node).is_some());
        if quorum::vote_result(&self.conf.voters, is_ahead) != VoteResult::Won {
            return None;
        }
        // Who holds the most needs the least to catch up before it may campaign.
        let most = self.conf.voters.iter().filter_map(|&voter| held_by(voter)).max()?;
        self.conf.voters.iter().copied().find(|&voter| held_by(voter) == Some(most))
    }
}
