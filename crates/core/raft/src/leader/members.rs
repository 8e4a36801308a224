//! How a leader follows changes of the membership, above all its own removal.
//!
//! A leader that applies its own removal stays until a majority of the remaining voters knows
//! that the removal is committed, and then tells the best of them to take over. If it stopped
//! at once and its last messages were lost, the others could be left with an election that
//! needs the vote of the node that was removed.
//!
//! One case remains, as in etcd: if the leader of a group of two voters removes itself and
//! crashes after it has applied that and before the other one knows, the other one waits until
//! the crashed node is back. An operator who removes a leader should transfer the leadership first.

use super::removal::Removal;
use super::{Leader, Outlook};
use crate::message::Body;
use crate::progress::Progress;
use crate::quorum::{self, VoteResult};
use crate::types::NodeId;

impl Leader<'_> {
    /// Brings the leader in line with a membership change that is applied: `node` was added,
    /// removed, promoted or demoted.
    pub(crate) fn adapt_to_members(&mut self, node: NodeId) {
        self.track(node);
        if !self.conf.is_voter(self.own.transferee()) {
            self.own.transfer = None;
        }
        // With fewer voters a smaller majority may already hold entries, or have answered reads.
        self.advance_commit();
        self.confirm_reads();
        if !self.conf.is_voter(self.config.id) && self.own.removal.is_none() {
            self.own.removal = Some(Removal::new(self.log.commit()));
            // The others have an election timeout from now on to learn it.
            self.own.check_elapsed = 0;
            self.broadcast_heartbeat();
        }
    }

    /// Brings the progress of a node in line with its membership.
    fn track(&mut self, node: NodeId) {
        if !self.conf.contains(node) {
            self.own.progress.remove(&node);
            return;
        }
        let is_learner = !self.conf.is_voter(node);
        let next = self.log.last_index();
        let max_inflight = self.config.max_inflight_messages;
        let progress = self.own.progress.entry(node).or_insert_with(|| {
            let mut progress = Progress::new(next, is_learner, max_inflight);
            // It had no chance to be heard of; the quorum check gives it one.
            progress.set_recently_active(true);
            progress
        });
        progress.set_learner(is_learner);
    }

    /// Handles the response to a heartbeat round, and resigns if a majority knows of the removal.
    pub(super) fn resign_if_removal_is_known(&mut self, from: NodeId, round: u64) -> Outlook {
        let Some(removal) = &mut self.own.removal else { return Outlook::Leads };
        removal.answered(from, round);
        let is_known = |node: NodeId| Some(removal.is_known_by(node));
        if quorum::vote_result(&self.conf.voters, is_known) != VoteResult::Won {
            return Outlook::Leads;
        }
        self.resign()
    }

    /// Hands over to the voter that has the most of this leader's log, and steps down.
    pub(super) fn resign(&mut self) -> Outlook {
        let voters = self.own.progress.iter().filter(|(_, progress)| !progress.is_learner());
        // Without this the others would be without a leader for a whole election timeout.
        if let Some((&best, _)) = voters.max_by_key(|(_, progress)| progress.match_index()) {
            self.send(best, Body::TimeoutNow);
        }
        Outlook::StepsDown
    }
}
